//! LPOP key [count], RPOP key [count]
//!
//! Removes the first or the last element of a list and returns it; with a count, up to that many, as an array.
//!
//! > RPUSH letters a b c d
//! (integer) 4
//! > LPOP letters
//! "a"
//! > RPOP letters 2
//! 1) "d"
//! 2) "c"
//! > LPOP nobody
//! (nil)

use super::ends::{ListEnd, pop, write_popped};
use crate::api::prelude::*;

pub(crate) const LPOP: Spec = Spec {
    name: "lpop",
    summary: "Pops the first elements of a list.",
    since: "1.0.0",
    group: Group::List,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::ACCESS).and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, ListEnd::Left)),
    extras: &Extras::NONE,
};

pub(crate) const RPOP: Spec = Spec {
    name: "rpop",
    summary: "Pops the last elements of a list.",
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, ListEnd::Right)),
    ..LPOP
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: ListEnd) -> Outcome {
    if args.len() > 3 {
        return Err(Error::WrongArity {
            command: if end == ListEnd::Left { LPOP.name } else { RPOP.name },
        });
    }
    let Some(count) = args.get(2) else {
        let found = pop(cx, args.at(1), end, 1, |_, members| write_popped(members, reply))?;
        if !found {
            reply.null();
        }
        return Ok(());
    };
    let count = parse_usize(count).ok_or(Error::NotPositive)?;
    let found = pop(cx, args.at(1), end, count, |count, members| {
        reply.array(count);
        write_popped(members, reply)
    })?;
    if !found {
        reply.null_array();
    }
    Ok(())
}
