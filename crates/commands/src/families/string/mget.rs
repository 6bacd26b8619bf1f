//! MGET key [key ...]
//!
//! The values of several keys, in order: null where a key does not exist or holds no string.
//!
//! > MSET one 1 two 2
//! OK
//! > MGET two nobody one
//! 1) "2"
//! 2) (nil)
//! 3) "1"

use crate::api::prelude::*;

/// With more keys, a reply that is too large is refused before it is built: they may all name one value.
const UNCHECKED_KEYS_MAX: usize = 1000;
/// More compressed values than this may take too long for a worker.
const UNCHECKED_COMPRESSED_KEYS_MAX: usize = 32;

pub(crate) const SPEC: Spec = Spec {
    name: "mget",
    summary: "Returns the string values of several keys.",
    since: "1.0.0",
    group: Group::String,
    arity: Arity::AtLeast(2),
    keys: Keys::Every { first: 1, step: 1 },
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS).and(Flags::PLAIN_CACHE),
    run: Run::Split { run, merge: MergePolicy::Values },
    extras: &Extras::NONE,
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > UNCHECKED_KEYS_MAX
        || args.len() > UNCHECKED_COMPRESSED_KEYS_MAX && cx.has_compressed_values()
    {
        let bytes = args.iter().skip(1).map(|key| cx.string_len(key)).sum();
        reply.check_room(bytes)?;
        cx.budget(Cost::Bytes(bytes))?;
    }
    reply.array(args.len() - 1);
    for key in args.iter().skip(1) {
        match cx.reply_string(key, reply) {
            Ok(_) => {}
            Err(Error::WrongType) => reply.null(),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
