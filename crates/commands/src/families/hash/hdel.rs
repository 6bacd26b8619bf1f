//! HDEL key field [field ...]
//!
//! Removes fields of a hash, and the hash with its last field. Returns how many there were.
//!
//! > HSET user name Ada born 1815
//! (integer) 2
//! > HDEL user name died name
//! (integer) 1
//! > HDEL user born
//! (integer) 1
//! > EXISTS user
//! (integer) 0

use annulet_store::value::{Hash, HashEdit};

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "hdel",
    summary: "Removes fields of a hash.",
    since: "2.0.0",
    group: Group::Hash,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::DELETE),
    run: Run::Keys(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let mut hash = cx.edit::<Hash>(args.at(1))?;
    let mut removed = 0;
    for field in args.iter().skip(2) {
        if hash.view().contains(now, field) {
            hash.apply(HashEdit::Remove { field });
            removed += 1;
        }
    }
    reply.integer(removed);
    Ok(())
}
