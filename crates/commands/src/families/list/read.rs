//! LLEN key, LINDEX key index, LRANGE key start stop
//!
//! The length of a list, one of its elements, and a range of them. Negative positions count from the end.
//!
//! > RPUSH letters a b c d
//! (integer) 4
//! > LLEN letters
//! (integer) 4
//! > LINDEX letters -1
//! "d"
//! > LRANGE letters 1 2
//! 1) "b"
//! 2) "c"
//! > LRANGE letters 5 9
//! (empty array)

use annulet_store::value::{List, ListView};

use super::{position, range};
use crate::api::prelude::*;

pub(crate) const LLEN: Spec = Spec {
    name: "llen",
    summary: "Returns the length of a list.",
    since: "1.0.0",
    group: Group::List,
    arity: Arity::Exactly(2),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST),
    run: Run::Keys(|cx, args, reply| {
        let len = cx.view::<List>(args.at(1))?.map_or(0, ListView::len);
        reply.integer(len as i64);
        Ok(())
    }),
    extras: &Extras::NONE,
};

pub(crate) const LINDEX: Spec = Spec {
    name: "lindex",
    summary: "Returns the element of a list at a position.",
    arity: Arity::Exactly(3),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        let Some(list) = cx.view::<List>(args.at(1))? else {
            reply.null();
            return Ok(());
        };
        let index = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
        reply.bulk_or_null(position(index, list.len()).and_then(|position| list.get(position)));
        Ok(())
    }),
    ..LLEN
};

pub(crate) const LRANGE: Spec = Spec {
    name: "lrange",
    summary: "Returns a range of the elements of a list.",
    arity: Arity::Exactly(4),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        let start = parse_integer(args.at(2));
        let stop = parse_integer(args.at(3));
        let (start, stop) = start.zip(stop).ok_or(Error::NotAnInteger)?;
        cx.budget_members::<List>(args.at(1), Cost::Members, |list| {
            range(start, stop, list.len()).len()
        })?;
        let Some(list) = cx.view::<List>(args.at(1))? else {
            reply.array(0);
            return Ok(());
        };
        let members = list.range(range(start, stop, list.len()));
        reply.array(members.len());
        members.for_each(|member| reply.bulk(member));
        Ok(())
    }),
    ..LLEN
};
