//! OBJECT FREQ key
//!
//! How often a key is used, as a logarithm from 0 to 255. Null when it does not exist. As in Redis, it is known under an LFU
//! policy only.
//!
//! > OBJECT FREQ nobody
//! (nil)

use super::OBJECT_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "object|freq",
    summary: "Returns how often a key is used.",
    since: "4.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::At(2),
    flags: OBJECT_FLAGS.and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras { misses: MissRule::Never, ..Extras::NONE },
};

const NOT_TRACKED: &str = "ERR An LFU maxmemory policy is not selected, so accesses are not counted; set maxmemory-policy to allkeys-lfu or volatile-lfu";

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(2);
    match (cx.exists(key), cx.frequency(key)) {
        (_, Some(frequency)) => reply.integer(i64::from(frequency)),
        (false, None) => reply.null(),
        (true, None) => return Err(Error::other(NOT_TRACKED)),
    }
    Ok(())
}
