//! DBSIZE
//!
//! How many keys the selected database has, in the whole cluster. Expired keys count until they are removed.
//!
//! > DBSIZE
//! (integer) 0
//! > MSET one 1 two 2
//! OK
//! > DBSIZE
//! (integer) 2

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "dbsize",
    summary: "Returns the number of keys in the selected database.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::READ.and(Flags::FAST).and(Flags::KEYSPACE),
    run: Run::Slots {
        check: |_| Ok(None),
        selection: SlotSelection::CountOnly,
        slot,
        finish: Some(finish),
    },
    extras: &Extras::NONE,
};

fn slot(cx: &mut SlotContext<'_>, _args: Args<'_>, gather: &mut PartialResult) -> Option<u64> {
    // A walk goes on to its end, even if the hidden keys have been swept meanwhile.
    if cx.may_have_hidden_keys || cx.hash_slots.is_some() || cx.position > 0 {
        return cx.walk(|key, _| gather.count += i64::from(cx.covers(key)));
    }
    gather.count += cx.entries.len(cx.db) as i64;
    None
}

fn finish(gather: &PartialResult, _args: Args<'_>, reply: &mut Reply<'_>) {
    reply.integer(gather.count);
}
