//! HGET key field, HMGET key field [field ...], HEXISTS key field, HSTRLEN key field
//!
//! HGET returns the value of a field of a hash, null when there is no such field or hash, and HMGET those of several. HEXISTS
//! returns whether there is such a field, HSTRLEN how many bytes its value has, 0 without it.
//!
//! > HSET user name Ada
//! (integer) 1
//! > HGET user name
//! "Ada"
//! > HGET user age
//! (nil)
//! > HMGET user age name
//! 1) (nil)
//! 2) "Ada"
//! > HEXISTS user age
//! (integer) 0
//! > HSTRLEN user name
//! (integer) 3

use annulet_store::value::Hash;

use crate::api::prelude::*;

pub(crate) const HGET: Spec = Spec {
    name: "hget",
    summary: "Returns the value of a field of a hash.",
    since: "2.0.0",
    group: Group::Hash,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        reply.bulk_or_null(value(cx, args)?);
        Ok(())
    }),
    extras: &Extras::NONE,
};

pub(crate) const HMGET: Spec = Spec {
    name: "hmget",
    summary: "Returns the values of several fields of a hash.",
    arity: Arity::AtLeast(3),
    run: Run::Keys(values),
    ..HGET
};

pub(crate) const HEXISTS: Spec = Spec {
    name: "hexists",
    summary: "Returns whether a hash has a field.",
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Keys(|cx, args, reply| {
        reply.integer(value(cx, args)?.is_some().into());
        Ok(())
    }),
    ..HGET
};

pub(crate) const HSTRLEN: Spec = Spec {
    name: "hstrlen",
    summary: "Returns the length of the value of a field of a hash.",
    since: "3.2.0",
    run: Run::Keys(|cx, args, reply| {
        reply.integer(value(cx, args)?.map_or(0, <[u8]>::len) as i64);
        Ok(())
    }),
    ..HEXISTS
};

fn value<'c>(cx: &'c mut Context<'_>, args: Args<'_>) -> Result<Option<&'c [u8]>, Error> {
    let now = cx.now();
    Ok(cx.view::<Hash>(args.at(1))?.and_then(|hash| hash.get(now, args.at(2))))
}

fn values(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let now = cx.now();
    let hash = cx.view::<Hash>(args.at(1))?;
    reply.array(args.len() - 2);
    for field in args.iter().skip(2) {
        reply.bulk_or_null(hash.and_then(|hash| hash.get(now, field)));
    }
    Ok(())
}
