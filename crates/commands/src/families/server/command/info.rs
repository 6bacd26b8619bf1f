//! COMMAND INFO [name ...]
//!
//! Ten facts on each command: name, arity, flags, first key, last key, distance between keys, access categories, tips,
//! key specifications, subcommands. Null for a name that is none; without names, every command.

use super::COMMAND_FLAGS;
use crate::api::key_spec::{BeginSearch, FindKeys, KeySpec};
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "command|info",
    summary: "Describes some commands, or all.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: COMMAND_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() == 2 {
        reply.array(cx.dispatcher.commands().len());
        cx.dispatcher.commands().into_iter().for_each(|spec| write(cx.dispatcher, spec, reply));
        return Ok(());
    }
    reply.array(args.len() - 2);
    for name in args.iter().skip(2) {
        match cx.dispatcher.find(name) {
            Some(spec) => write(cx.dispatcher, spec, reply),
            None => reply.null(),
        }
    }
    Ok(())
}

/// Writes the ten facts on one command.
pub(super) fn write(table: &dyn Dispatcher, spec: &'static Spec, reply: &mut Reply<'_>) {
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.integer(spec.arity.as_redis());
    let searches = KeySpec::all(spec.keys, spec.flags);
    write_flags(spec, &searches, reply);
    let (first, last, step) = range(&searches);
    reply.integer(first);
    reply.integer(last);
    reply.integer(step);
    write_names(spec.categories(), "@", reply);
    let tips = annulet_catalogue::find_name(spec.name).map_or(&[][..], |known| known.tips);
    reply.set(tips.len());
    tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    reply.set(searches.len());
    searches.iter().for_each(|search| write_key_spec(search, reply));

    let subcommands = table.subcommands(spec).iter().copied();
    match subcommands.len() {
        0 => reply.set(0),
        count => reply.array(count),
    }
    subcommands.for_each(|subcommand| write(table, subcommand, reply));
}

fn write_flags(spec: &Spec, searches: &[KeySpec], reply: &mut Reply<'_>) {
    // Clients that know only the range of positions do not find all keys.
    let is_movable = searches.iter().any(|search| search.range().is_none());
    let movable = is_movable.then_some("movablekeys");
    write_names(spec.flags.command_names().chain(movable), "", reply);
}

/// Returns the position of the first key, of the last (negative: from the end), and their distance, if they are fixed.
fn range(searches: &[KeySpec]) -> (i64, i64, i64) {
    let ranges = searches.iter().filter_map(KeySpec::range);
    let whole = ranges.reduce(|(first, _, step), (_, last, _)| (first, last, step));
    whole.unwrap_or((0, 0, 0))
}

/// Writes a set of simple strings.
pub(super) fn write_names<'n>(
    names: impl Iterator<Item = &'n str> + Clone,
    prefix: &str,
    reply: &mut Reply<'_>,
) {
    reply.set(names.clone().count());
    names.for_each(|name| reply.simple(&format!("{prefix}{name}")));
}

/// Writes a key specification.
fn write_key_spec(search: &KeySpec, reply: &mut Reply<'_>) {
    reply.map(3);
    reply.bulk(b"flags");
    write_names(search.access.key_names(), "", reply);

    reply.bulk(b"begin_search");
    match search.begin {
        BeginSearch::Index(position) => {
            write_kind("index", 1, reply);
            reply.integer_field("index", position.into());
        }
        BeginSearch::Keyword(word, from) => {
            write_kind("keyword", 2, reply);
            reply.bulk_field("keyword", word);
            reply.integer_field("startfrom", from.into());
        }
        BeginSearch::Unknown => write_kind("unknown", 0, reply),
    }

    reply.bulk(b"find_keys");
    match search.find {
        FindKeys::Range { last, step, limit } => {
            write_kind("range", 3, reply);
            reply.integer_field("lastkey", last.into());
            reply.integer_field("keystep", step.into());
            reply.integer_field("limit", limit.into());
        }
        FindKeys::Counted { step } => {
            write_kind("keynum", 3, reply);
            reply.integer_field("keynumidx", 0);
            reply.integer_field("firstkey", 1);
            reply.integer_field("keystep", step.into());
        }
        FindKeys::Unknown => write_kind("unknown", 0, reply),
    }
}

/// Writes the type of a search, and begins a map with `facts` entries.
fn write_kind(kind: &str, facts: usize, reply: &mut Reply<'_>) {
    reply.map(2);
    reply.bulk_field("type", kind);
    reply.bulk(b"spec");
    reply.map(facts);
}
