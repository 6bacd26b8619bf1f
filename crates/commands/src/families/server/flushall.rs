//! FLUSHALL [ASYNC | SYNC]
//!
//! Removes every key of every database, in the whole cluster. See FLUSHDB for the options.
//!
//! > SET one 1
//! OK
//! > FLUSHALL ASYNC
//! OK
//! > EXISTS one
//! (integer) 0

use super::flushdb::check;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "flushall",
    summary: "Removes every key of every database.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::WRITE
        .and(Flags::KEYSPACE)
        .and(Flags::DANGEROUS)
        .and(Flags::FLUSH)
        .and(Flags::ALL_DATABASES),
    run: Run::Slots { check, selection: SlotSelection::All, slot, finish: Some(finish) },
    extras: &Extras { events: EventRule::Silent, ..Extras::NONE },
};

fn slot(cx: &mut SlotContext<'_>, _args: Args<'_>, gather: &mut PartialResult) -> Option<u64> {
    if cx.entries.total_len() > 0 {
        gather.garbage.push(cx.entries.flush(None));
    }
    None
}

fn finish(_gather: &PartialResult, _args: Args<'_>, reply: &mut Reply<'_>) {
    reply.ok();
}
