//! XINFO STREAM key [FULL [COUNT count]]
//!
//! What is known about a stream. `FULL` shows its entries, groups, consumers and what is pending, 10 of each unless `COUNT` says
//! otherwise.
//!
//! > XINFO STREAM nobody
//! (error) ERR no such key

use annulet_store::value::{Stream, StreamEntry, StreamId, StreamView};

use super::{full, view};
use crate::api::prelude::*;
use crate::families::stream::replies;

pub(crate) const SPEC: Spec = Spec {
    name: "xinfo|stream",
    summary: "Returns information about a stream.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    keys: Keys::At(2),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

/// Entries, and pending ones of each group and consumer, that FULL shows unless it is told otherwise.
const COUNT: i64 = 10;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if let Ok(Some(count)) = parse_full(args) {
        cx.budget_members::<Stream>(args.at(2), Cost::Lookups, |stream| full::size(stream, count))?;
    }
    let stream = view(cx, args.at(2))?;
    match parse_full(args)? {
        Some(count) => {
            reply.map(9);
            write_counters(stream, reply);
            full::write(stream, count, reply);
        }
        None => {
            reply.map(10);
            write_counters(stream, reply);
            reply.integer_field("groups", stream.groups_len() as i64);
            write_entry("first-entry", stream.first_entry(), reply);
            write_entry("last-entry", stream.last_entry(), reply);
        }
    }
    Ok(())
}

/// Reads how much FULL shows; `None` without it.
fn parse_full(args: Args<'_>) -> Result<Option<usize>, Error> {
    let is = |at: usize, word: &[u8]| args.at(at).eq_ignore_ascii_case(word);
    let count = match args.len() {
        3 => return Ok(None),
        4 if is(3, b"full") => COUNT,
        6 if is(3, b"full") && is(4, b"count") => {
            let count = parse_integer(args.at(5)).ok_or(Error::NotAnInteger)?;
            if count < 0 { COUNT } else { count }
        }
        _ => {
            return Err(Error::subcommand_arguments(super::SPEC.name, args));
        }
    };
    Ok(Some(replies::count_or_all(count)))
}

fn write_counters(stream: StreamView<'_>, reply: &mut Reply<'_>) {
    let id = |name: &str, id, reply: &mut Reply<'_>| {
        reply.bulk(name.as_bytes());
        replies::id(id, reply);
    };
    let first = stream.first_entry().map_or(StreamId::MIN, |entry| entry.id);
    reply.integer_field("length", stream.len() as i64);
    reply.integer_field("radix-tree-keys", stream.pages_len() as i64);
    reply.integer_field("radix-tree-nodes", (stream.pages_len() + 1) as i64);
    id("last-generated-id", stream.last_id(), reply);
    id("max-deleted-entry-id", stream.max_deleted_id(), reply);
    reply.integer_field("entries-added", stream.entries_added() as i64);
    id("recorded-first-entry-id", first, reply);
}

fn write_entry(name: &str, entry: Option<StreamEntry<'_>>, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    match entry {
        Some(entry) => replies::entry(entry, reply),
        None => reply.null(),
    }
}
