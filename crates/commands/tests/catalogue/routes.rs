//! Writes `crates/catalogue/src/commands.rs`: every command of Redis 7.2 and every other one of annulet, with the facts by
//! which clients route them.

use std::collections::BTreeMap;

use annulet_commands::{Run, TABLE};

use super::reference::Facts;
use crate::harness::Harness;

const HEAD: &str = "\
//! Every command of Redis 7.2 and every other one of annulet, sorted by name. Written by the tests of `annulet-commands`
//! (crates/commands/tests/catalogue): change nothing here.

use crate::keys::Keys;
use crate::route::{CommandRoute, Route, TWO, reads, writes};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[CommandRoute] = &[
";

/// Returns the text of the file.
pub(crate) fn text() -> String {
    // Redis's facts are preferred: they are equal, and include its tips.
    let mut commands: BTreeMap<String, Facts> = BTreeMap::new();
    let mut server = Harness::new();
    let ours = TABLE.iter().map(|spec| Facts::ours(&mut server, spec));
    for facts in ours.chain(Facts::all_of_redis()) {
        commands.insert(facts.name.clone(), facts);
    }
    let rows = commands.values().map(row);
    HEAD.to_owned() + &rows.collect::<String>() + "];\n"
}

fn row(facts: &Facts) -> String {
    let kind = if is_repeatable(facts) { "reads" } else { "writes" };
    let tips = facts.tips.trim_matches(['[', ']']).split(' ').filter(|tip| !tip.is_empty());
    let tips: Vec<String> = tips.map(|tip| format!("{tip:?}")).collect();
    let name = &facts.name;
    let keys = keys(facts);
    let route = route(facts);
    format!("    {kind}({name:?}, {keys}, {route}, &[{}]),\n", tips.join(", "))
}

/// Returns whether the command may run twice without harm.
fn is_repeatable(facts: &Facts) -> bool {
    let may_act = ["write", "admin", "pubsub", "noscript"].iter().any(|flag| facts.has(flag));
    facts.has("readonly") || !has_keys(facts) && !may_act
}

/// Returns whether the command works on keys. Channels are not keys.
fn has_keys(facts: &Facts) -> bool {
    facts.keys != "[]" && !facts.keys.contains("not_key")
}

/// Key specifications without what is done to the keys, and the variant of `Keys` that stands for them.
const KEYS: &[(&str, &str)] = &[
    ("index 1 range 0 1 0", "Keys::At(1)"),
    ("index 2 range 0 1 0", "Keys::At(2)"),
    ("index 1 range 1 1 0", "TWO"),
    ("index 1 range 0 1 0, index 2 range 0 1 0", "TWO"),
    ("index 1 range -1 1 0", "Keys::Every { first: 1, step: 1 }"),
    ("index 1 range -1 2 0", "Keys::Every { first: 1, step: 2 }"),
    ("index 1 range -2 1 0", "Keys::AllButLast"),
    ("index 1 keynum 0 1 1", "Keys::Counted(1)"),
    ("index 2 keynum 0 1 1", "Keys::Counted(2)"),
    ("index 1 keynum 0 1 2", "Keys::CountedPairs"),
    ("index 1 range 0 1 0, index 2 range -1 1 0", "Keys::Into(1)"),
    ("index 2 range 0 1 0, index 3 range -1 1 0", "Keys::Into(2)"),
    ("index 1 range 0 1 0, index 2 keynum 0 1 1", "Keys::IntoCounted"),
    ("keyword STREAMS 1 range -1 1 2", "Keys::Streams(1)"),
    ("keyword STREAMS 4 range -1 1 2", "Keys::Streams(4)"),
    ("index 1 range 0 1 0, unknown", "Keys::Sort { stores: false }"),
    ("index 1 range 0 1 0, unknown, unknown", "Keys::Sort { stores: true }"),
    (
        "index 1 range 0 1 0, keyword STORE 5 range 0 1 0, keyword STOREDIST 5 range 0 1 0",
        "Keys::Radius(5)",
    ),
    (
        "index 1 range 0 1 0, keyword STORE 6 range 0 1 0, keyword STOREDIST 6 range 0 1 0",
        "Keys::Radius(6)",
    ),
    // MIGRATE, which annulet does not have: one of the two ways to name its keys.
    ("index 3 range 0 1 0, keyword KEYS -2 range -1 1 0", "Keys::At(3)"),
];

fn keys(facts: &Facts) -> &'static str {
    if !has_keys(facts) {
        return "Keys::None";
    }
    let all =
        facts.keys.strip_prefix('[').and_then(|keys| keys.strip_suffix(']')).expect("brackets");
    let places: Vec<&str> = all
        .split(", ")
        .map(|search| search.split_once("] ").map_or("", |(_, place)| place))
        .map(|place| if place == "unknown unknown" { "unknown" } else { place })
        .collect();
    let places = places.join(", ");
    let found = KEYS.iter().find(|(known, _)| *known == places);
    found.unwrap_or_else(|| panic!("{}: no variant of Keys for \"{places}\"", facts.name)).1
}

fn route(facts: &Facts) -> &'static str {
    let spec = TABLE.iter().find(|spec| spec.name == facts.name);
    if matches!(spec.map(|spec| spec.run), Some(Run::Slots { .. } | Run::Scan)) {
        return "Route::Whole";
    }
    if is_about_connection(facts) {
        return "Route::Connection";
    }
    // XREAD and XREADGROUP wait for one of their options alone.
    if (facts.has("blocking") || facts.name.starts_with("wait")) && !facts.keys.contains("STREAMS")
    {
        return "Route::Waiting";
    }
    if has_keys(facts) { "Route::Owner" } else { "Route::Anywhere" }
}

/// Returns whether the command reads or changes the state of its connection, or takes the connection for itself.
fn is_about_connection(facts: &Facts) -> bool {
    match facts.group.as_str() {
        "connection" => !["ping", "echo"].contains(&facts.name.as_str()),
        "transactions" => true,
        "cluster" => facts.has("@connection"),
        "pubsub" => facts.has("noscript"),
        "server" => ["monitor", "psync", "replconf", "sync"].contains(&facts.name.as_str()),
        _ => false,
    }
}
