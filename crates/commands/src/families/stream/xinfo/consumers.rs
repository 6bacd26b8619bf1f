//! XINFO CONSUMERS key group
//!
//! The consumers of a group: how much is pending with each, and how many milliseconds ago it has asked and got entries. One that never got
//! any is inactive for -1 ms.
//!
//! > XGROUP CREATE orders cooks $ MKSTREAM
//! OK
//! > XGROUP CREATECONSUMER orders cooks ann
//! (integer) 1
//! > XINFO CONSUMERS orders cooks
//! 1) 1) "name"
//!    2) "ann"
//!    3) "pending"
//!    4) (integer) 0
//!    5) "idle"
//!    6) (integer) 0
//!    7) "inactive"
//!    8) (integer) -1

use annulet_store::value::{Stream, StreamGroup};

use super::view;
use crate::api::prelude::*;
use crate::families::stream::replies;

pub(crate) const SPEC: Spec = Spec {
    name: "xinfo|consumers",
    summary: "Returns the consumers of a group.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::Exactly(4),
    keys: Keys::At(2),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(2);
    let name = args.at(3);
    let now = cx.now();
    cx.budget_members::<Stream>(key, Cost::Lookups, |stream| {
        stream.group(name).map_or(0, StreamGroup::consumers_len)
    })?;
    let group = view(cx, key)?.group(name).ok_or_else(|| replies::no_group_of_key(key, name))?;
    let since = |time: UnixMillis| now.0.saturating_sub(time.0);
    reply.array(group.consumers_len());
    for consumer in group.consumers() {
        reply.map(4);
        reply.bulk_field("name", consumer.name());
        reply.integer_field("pending", consumer.pending_len() as i64);
        reply.integer_field("idle", since(consumer.seen()) as i64);
        let inactive = consumer.active().map_or(-1, |active| since(active) as i64);
        reply.integer_field("inactive", inactive);
    }
    Ok(())
}
