//! FLUSHDB [ASYNC | SYNC]
//!
//! Removes every key of the selected database, in the whole cluster. Slot by slot: a key that is written while it runs
//! may stay. Memory is freed outside of every lock in either mode.
//!
//! > SET one 1
//! OK
//! > FLUSHDB
//! OK
//! > EXISTS one
//! (integer) 0
//! > FLUSHDB NOW
//! (error) ERR syntax error

use crate::api::prelude::*;
use crate::util::glob::Glob;

pub(crate) const SPEC: Spec = Spec {
    name: "flushdb",
    summary: "Removes every key of the selected database.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::WRITE
        .and(Flags::KEYSPACE)
        .and(Flags::DANGEROUS)
        .and(Flags::FLUSH)
        .and(Flags::VISITS_ALL_KEYS),
    run: Run::Slots { check, selection: SlotSelection::All, slot, finish: Some(finish) },
    extras: &Extras { events: EventRule::Silent, ..Extras::NONE },
};

/// Checks the options of FLUSHDB and FLUSHALL.
pub(super) fn check(args: Args<'_>) -> Result<Option<Glob<'_>>, Error> {
    match args.len() {
        1 => Ok(None),
        2 if args.at(1).eq_ignore_ascii_case(b"async") => Ok(None),
        2 if args.at(1).eq_ignore_ascii_case(b"sync") => Ok(None),
        _ => Err(Error::Syntax),
    }
}

/// Most keys of a slot that is flushed in one call although it has keys of other databases, which have to be filtered.
const KEYS_PER_STEP: usize = 4096;

fn slot(cx: &mut SlotContext<'_>, _args: Args<'_>, gather: &mut PartialResult) -> Option<u64> {
    let of_db = cx.entries.len(cx.db);
    let all = cx.entries.total_len();
    if of_db == 0 {
        return None;
    }
    if of_db == all || all <= KEYS_PER_STEP {
        gather.garbage.push(cx.entries.flush(Some(cx.db)));
        return None;
    }
    let mut keys: Vec<Vec<u8>> = Vec::new();
    let next = cx.walk(|key, _| keys.push(key.to_vec()));
    for key in keys {
        cx.entries.remove(cx.now, cx.db, &key);
    }
    next
}

fn finish(_gather: &PartialResult, _args: Args<'_>, reply: &mut Reply<'_>) {
    reply.ok();
}
