//! XACK key group id [id ...]
//!
//! Acknowledges pending entries of a consumer group, and returns how many were pending.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XGROUP CREATE orders cooks 0
//! OK
//! > XREADGROUP GROUP cooks ann STREAMS orders >
//! 1) 1) "orders"
//!    2) 1) 1) "1-0"
//!          2) 1) "item"
//!             2) "tea"
//! > XACK orders cooks 1 2
//! (integer) 1

use annulet_store::value::{Stream, StreamEdit, StreamIds};

use super::ids;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xack",
    summary: "Acknowledges pending entries of a consumer group.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Silent, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let group = args.at(2);
    if cx.view::<Stream>(key)?.and_then(|stream| stream.group(group)).is_none() {
        reply.integer(0);
        return Ok(());
    }
    let ids = ids::parse_all(args, 3)?;
    let edit = StreamEdit::Acknowledge { group, ids: StreamIds::Given(&ids) };
    let acknowledged = cx.edit::<Stream>(key)?.apply(edit);
    reply.integer(acknowledged as i64);
    Ok(())
}
