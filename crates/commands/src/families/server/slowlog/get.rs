//! SLOWLOG GET [count]
//!
//! The latest entries of the slow log, 10 unless a number is given; -1 means all.
//!
//! > SLOWLOG GET
//! (empty array)
//! > SLOWLOG GET -2
//! (error) ERR count should be greater than or equal to -1

use super::SLOWLOG_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "slowlog|get",
    summary: "Returns the latest entries of the slow log.",
    since: "2.2.12",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: SLOWLOG_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

/// Entries that are shown when no number is given.
const COUNT: usize = 10;

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = match args.get(2) {
        _ if args.len() > 3 => {
            return Err(Error::subcommand_arguments("slowlog", args));
        }
        None => COUNT,
        Some(b"-1") => usize::MAX,
        Some(word) => parse_usize(word)
            .ok_or_else(|| Error::other("ERR count should be greater than or equal to -1"))?,
    };
    let entries = cx.server.slow_commands(count);
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.integer(entry.id.cast_signed());
        reply.integer(entry.at_seconds.cast_signed());
        reply.integer(entry.micros.cast_signed());
        reply.array(entry.args.len());
        entry.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(entry.client.as_bytes());
        reply.bulk(&entry.client_name);
    }
    Ok(())
}
