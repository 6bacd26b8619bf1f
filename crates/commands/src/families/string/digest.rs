//! DIGEST key
//!
//! The 64-bit XXH3 hash of a string value in hexadecimal, or null when the key does not exist. SET and DELEX take it after IFDEQ
//! and IFDNE.
//!
//! > SET version 1
//! OK
//! > DIGEST version
//! "65cd25028f98f158"
//! > SET version 2 IFDEQ 65CD25028F98F158
//! OK
//! > DELEX version IFDEQ 65cd25028f98f158
//! (integer) 0
//! > SET version 3 GET IFDNE 65cd
//! (error) ERR must be exactly 16 hexadecimal characters

use crate::api::prelude::*;
use crate::api::value_condition::digest;

pub(crate) const SPEC: Spec = Spec {
    name: "digest",
    summary: "Returns the XXH3 hash of a string value.",
    since: "8.4.0",
    group: Group::String,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.bulk_or_null(digest(cx, args.at(1))?);
    Ok(())
}
