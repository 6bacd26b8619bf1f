//! XDEL key id [id ...]
//!
//! Removes entries of a stream and answers how many there were. The stream stays, even without entries.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XDEL orders 1 2
//! (integer) 1
//! > EXISTS orders
//! (integer) 1

use annulet_store::value::{Stream, StreamEdit, StreamIds};

use super::ids;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xdel",
    summary: "Removes entries of a stream.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if cx.view::<Stream>(args.at(1))?.is_none() {
        reply.integer(0);
        return Ok(());
    }
    let ids = ids::parse_all(args, 2)?;
    let mut stream = cx.edit::<Stream>(args.at(1))?;
    let removed = stream.apply(StreamEdit::Remove { ids: StreamIds::Given(&ids) });
    drop(stream);
    if removed == 0 {
        cx.discard_change_events();
    }
    reply.integer(removed as i64);
    Ok(())
}
