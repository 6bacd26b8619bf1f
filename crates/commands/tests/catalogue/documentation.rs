//! Writes `docs/commands.md`.

use std::collections::BTreeMap;

use annulet_commands::{Spec, TABLE, find, unsupported_reason};

use super::reference::Facts;

const HEAD: &str = "\
# Commands

Every command of Redis 7.2, and whether annulet has it; also those that annulet has from later versions. A command that
annulet does not have is marked *No*, with the reason.

CLUSTER and ASKING work on the cluster port only. On the client port they are refused, as by a Redis that is not a cluster. Some
commands with several keys depend on the mode of the database: see [databases.md](databases.md#differences).

The tests of `annulet-commands` write this page, from the descriptions in the code of the commands.
";

/// The headings, by the names that COMMAND DOCS gives to the groups.
const GROUPS: [(&str, &str); 16] = [
    ("string", "Strings"),
    ("generic", "Keys of any type"),
    ("hash", "Hashes"),
    ("list", "Lists"),
    ("set", "Sets"),
    ("sorted-set", "Sorted sets"),
    ("stream", "Streams"),
    ("bitmap", "Bitmaps"),
    ("hyperloglog", "HyperLogLogs"),
    ("geo", "Geospatial"),
    ("transactions", "Transactions"),
    ("scripting", "Scripts and functions"),
    ("pubsub", "Pub/Sub"),
    ("connection", "Connections"),
    ("cluster", "Cluster"),
    ("server", "Server"),
];

/// Returns the text of the page.
pub(crate) fn text() -> String {
    let all: Vec<Facts> = Facts::all_of_redis().collect();
    let mut page = HEAD.to_owned();
    for (group, heading) in GROUPS {
        let mut rows: Vec<(String, String)> = all
            .iter()
            .filter(|facts| facts.group == group)
            .map(|facts| (facts.name.clone(), status(&facts.name)))
            .collect();
        let own = TABLE.iter().filter(|spec| spec.group.name() == group);
        let own = own.filter(|spec| all.iter().all(|facts| facts.name != spec.name));
        rows.extend(own.map(|spec| (spec.name.to_owned(), described(spec))));
        rows.sort();
        page += &format!("\n## {heading}\n\n| command | |\n|---|---|\n");
        for (name, status) in rows {
            page += &format!("| {} | {status} |\n", name.replace('|', " ").to_ascii_uppercase());
        }
    }
    page + &later_versions()
}

/// Returns the section on the commands of later versions that annulet does not have.
///
/// # Panics
/// If one of them is refused without a reason.
fn later_versions() -> String {
    let mut by_reason = BTreeMap::<&str, Vec<String>>::new();
    for name in include_str!("later-versions.txt").lines().filter(|line| !line.starts_with('#')) {
        let container = name.split_once('|').map(|(container, _)| container);
        if container.and_then(unsupported_reason).is_some() {
            continue;
        }
        match (find(name.as_bytes()), unsupported_reason(name)) {
            (Some(_), None) => {}
            (Some(_), Some(_)) => panic!("{name} exists: take it out of table/unsupported.rs"),
            (None, Some(reason)) => by_reason
                .entry(reason)
                .or_default()
                .push(name.replace('|', " ").to_ascii_uppercase()),
            (None, None) => panic!("{name} is missing: give the reason in table/unsupported.rs"),
        }
    }
    let mut rows: Vec<String> = by_reason
        .iter()
        .map(|(reason, names)| format!("| {} | *No.* {reason} |\n", names.join(", ")))
        .collect();
    rows.sort();
    "\n## Other commands of Redis 8.8 and Valkey 9.1\n\n| command | |\n|---|---|\n".to_owned()
        + &rows.concat()
}

/// Returns what the command does, or why there is none.
fn status(name: &str) -> String {
    let reason = unsupported_reason(name);
    match (TABLE.iter().find(|spec| spec.name == name), reason) {
        (Some(spec), None) => described(spec),
        (Some(_), Some(_)) => panic!("{name} exists: take it out of table/unsupported.rs"),
        (None, Some(reason)) => format!("*No.* {reason}"),
        (None, None) => {
            panic!("{name} is missing: build it, or give the reason in table/unsupported.rs")
        }
    }
}

fn described(spec: &Spec) -> String {
    spec.summary.replace('|', "\\|")
}
