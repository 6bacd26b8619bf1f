//! XLEN key
//!
//! The number of entries of a stream, 0 when there is none.
//!
//! > XADD orders 1 item tea
//! "1-0"
//! > XLEN orders
//! (integer) 1
//! > XLEN nobody
//! (integer) 0

use annulet_store::value::Stream;

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xlen",
    summary: "Returns the number of entries of a stream.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let stream = cx.view::<Stream>(args.at(1))?;
    reply.integer(stream.map_or(0, |stream| stream.len() as i64));
    Ok(())
}
