//! LPUSH key element [element ...], RPUSH, LPUSHX, RPUSHX
//!
//! Puts elements in front of a list, or after it; answers its new length. The list is created when there is none, but not by LPUSHX
//! and RPUSHX.
//!
//! > RPUSH letters b c
//! (integer) 2
//! > LPUSH letters a
//! (integer) 3
//! > LPUSHX nobody a
//! (integer) 0
//! > LRANGE letters 0 -1
//! 1) "a"
//! 2) "b"
//! 3) "c"

use annulet_store::value::{ByteStrings, List, ListEdit};
use smallvec::SmallVec;

use super::ends::ListEnd;
use crate::api::prelude::*;

pub(crate) const LPUSH: Spec = Spec {
    name: "lpush",
    summary: "Adds elements to the head of a list.",
    since: "1.0.0",
    group: Group::List,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::INSERT),
    run: Run::Keys(|cx, args, reply| push(cx, args, reply, ListEnd::Left)),
    extras: &Extras::NONE,
};

pub(crate) const RPUSH: Spec = Spec {
    name: "rpush",
    summary: "Adds elements to the tail of a list.",
    run: Run::Keys(|cx, args, reply| push(cx, args, reply, ListEnd::Right)),
    ..LPUSH
};

pub(crate) const LPUSHX: Spec = Spec {
    name: "lpushx",
    summary: "Adds elements to the head of a list that exists.",
    since: "2.2.0",
    run: Run::Keys(|cx, args, reply| push_if_exists(cx, args, reply, ListEnd::Left)),
    extras: &Extras { events: EventRule::Named("lpush"), ..Extras::NONE },
    ..LPUSH
};

pub(crate) const RPUSHX: Spec = Spec {
    name: "rpushx",
    summary: "Adds elements to the tail of a list that exists.",
    since: "2.2.0",
    run: Run::Keys(|cx, args, reply| push_if_exists(cx, args, reply, ListEnd::Right)),
    extras: &Extras { events: EventRule::Named("rpush"), ..Extras::NONE },
    ..LPUSH
};

fn push(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: ListEnd) -> Outcome {
    let members: SmallVec<&[u8], 8> = args.iter().skip(2).collect();
    let members = ByteStrings::Given(&members);
    let len = cx.edit::<List>(args.at(1))?.apply(match end {
        ListEnd::Left => ListEdit::PushFront(members),
        ListEnd::Right => ListEdit::PushBack(members),
    });
    reply.integer(len as i64);
    Ok(())
}

fn push_if_exists(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    end: ListEnd,
) -> Outcome {
    if cx.view::<List>(args.at(1))?.is_none() {
        reply.integer(0);
        return Ok(());
    }
    push(cx, args, reply, end)
}
