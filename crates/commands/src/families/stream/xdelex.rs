//! XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
//!
//! Removes entries of a stream. Answers for each id: 1 if the entry was removed, -1 if there is none, 2 if ACKED has kept it.
//!
//! - `KEEPREF`, the default: the ids stay pending in consumer groups, as after XDEL.
//! - `DELREF`: the ids are removed from the pending entries of every group.
//! - `ACKED`: only entries that every group has read and acknowledged are removed.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XGROUP CREATE orders cooks 0
//! OK
//! > XDELEX orders ACKED IDS 1 1
//! 1) (integer) 2
//! > XDELEX orders IDS 2 1 1
//! 1) (integer) 1
//! 2) (integer) -1

use super::deletion;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xdelex",
    summary: "Removes entries of a stream. Its options can keep entries that consumer groups have not acknowledged.",
    since: "8.2.0",
    group: Group::Stream,
    arity: Arity::AtLeast(5),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("xdel"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    deletion::run(cx, args, None, reply)
}
