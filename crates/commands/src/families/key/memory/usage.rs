//! MEMORY USAGE key [SAMPLES count]
//!
//! The bytes that a key and its value take. Null when the key does not exist. SAMPLES has no effect: the whole value is
//! counted.
//!
//! > SET greeting hello
//! OK
//! > MEMORY USAGE greeting
//! (integer) 30
//! > MEMORY USAGE nobody
//! (nil)

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory|usage",
    summary: "Returns the bytes that a key and its value take.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    keys: Keys::At(2),
    flags: Flags::READ,
    run: Run::Keys(run),
    extras: &Extras { misses: MissRule::Never, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut options = args.iter().skip(3);
    while let Some(option) = options.next() {
        let count = options.next().filter(|_| option.eq_ignore_ascii_case(b"samples"));
        if parse_integer(count.ok_or(Error::Syntax)?).ok_or(Error::NotAnInteger)? < 0 {
            return Err(Error::Syntax);
        }
    }
    match cx.memory_bytes(args.at(2)) {
        Some(bytes) => reply.integer(bytes as i64),
        None => reply.null(),
    }
    Ok(())
}
