//! XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
//!
//! Acknowledges pending entries of a consumer group, and removes them from the stream with the options of XDELEX. Answers for
//! each id: 1 if the entry was acknowledged and is gone, -1 if it was not pending, 2 if it was acknowledged and ACKED has kept it.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XGROUP CREATE orders cooks 0
//! OK
//! > XACKDEL orders cooks IDS 1 1
//! 1) (integer) -1
//! > XREADGROUP GROUP cooks ann STREAMS orders >
//! 1) 1) "orders"
//!    2) 1) 1) "1-0"
//!          2) 1) "item"
//!             2) "tea"
//! > XACKDEL orders cooks ACKED IDS 1 1
//! 1) (integer) 1
//! > XLEN orders
//! (integer) 0

use super::deletion;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xackdel",
    summary: "Acknowledges pending entries of a consumer group and removes them from the stream.",
    since: "8.2.0",
    group: Group::Stream,
    arity: Arity::AtLeast(6),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::UPDATE).and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Named("xdel"), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    deletion::run(cx, args, Some(args.at(2)), reply)
}
