//! HGETALL key, HKEYS key, HVALS key
//!
//! The fields of a hash with their values, the fields alone, or the values alone. The fields of a small hash come in the order in
//! which they were set.
//!
//! > HSET user name Ada born 1815
//! (integer) 2
//! > HGETALL user
//! 1) "name"
//! 2) "Ada"
//! 3) "born"
//! 4) "1815"
//! > HKEYS user
//! 1) "name"
//! 2) "born"
//! > HVALS user
//! 1) "Ada"
//! 2) "1815"
//! > HGETALL nobody
//! (empty array)

use annulet_store::value::{Field, Hash};

use crate::api::prelude::*;

pub(crate) const HGETALL: Spec = Spec {
    name: "hgetall",
    summary: "Returns all fields of a hash, with their values.",
    since: "2.0.0",
    group: Group::Hash,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        write_fields(
            cx,
            args,
            reply,
            |reply, fields| reply.map(fields),
            |field, reply| {
                reply.bulk(field.name);
                reply.bulk(field.value);
            },
        )
    }),
    extras: &Extras::NONE,
};

pub(crate) const HKEYS: Spec = Spec {
    name: "hkeys",
    summary: "Returns all fields of a hash.",
    run: Run::Keys(|cx, args, reply| {
        write_fields(
            cx,
            args,
            reply,
            |reply, fields| reply.array(fields),
            |field, reply| reply.bulk(field.name),
        )
    }),
    ..HGETALL
};

pub(crate) const HVALS: Spec = Spec {
    name: "hvals",
    summary: "Returns the values of all fields of a hash.",
    run: Run::Keys(|cx, args, reply| {
        write_fields(
            cx,
            args,
            reply,
            |reply, fields| reply.array(fields),
            |field, reply| reply.bulk(field.value),
        )
    }),
    ..HGETALL
};

/// Writes the length by `begin` and then each field by `write`.
fn write_fields(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    begin: fn(&mut Reply<'_>, usize),
    write: impl Fn(Field<'_>, &mut Reply<'_>),
) -> Outcome {
    cx.budget_members::<Hash>(args.at(1), Cost::Members, |hash| hash.len())?;
    let now = cx.now();
    match cx.view::<Hash>(args.at(1))? {
        Some(hash) => {
            begin(reply, hash.live_len(now));
            hash.iter(now).for_each(|field| write(field, reply));
        }
        None => begin(reply, 0),
    }
    Ok(())
}
