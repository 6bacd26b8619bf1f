//! HLEN key
//!
//! How many fields a hash has, 0 when there is none.
//!
//! > HSET user name Ada born 1815
//! (integer) 2
//! > HLEN user
//! (integer) 2
//! > HLEN nobody
//! (integer) 0

use annulet_store::value::Hash;

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "hlen",
    summary: "Returns how many fields a hash has.",
    since: "2.0.0",
    group: Group::Hash,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let length = cx.view::<Hash>(args.at(1))?.map_or(0, |hash| hash.live_len(now));
    reply.integer(length as i64);
    Ok(())
}
