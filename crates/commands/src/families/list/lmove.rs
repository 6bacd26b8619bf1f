//! LMOVE source destination LEFT|RIGHT LEFT|RIGHT, RPOPLPUSH source destination, BLMOVE ... timeout, BRPOPLPUSH ... timeout
//!
//! Moves an element from one end of a list to one end of another or the same list, and returns it. The variants that begin with
//! B wait for an element, up to `timeout` seconds, or without limit for 0.
//!
//! > RPUSH todo a b c
//! (integer) 3
//! > LMOVE todo {todo}done LEFT RIGHT
//! "a"
//! > RPOPLPUSH todo todo
//! "c"
//! > LRANGE todo 0 -1
//! 1) "c"
//! 2) "b"
//! > LMOVE nothing todo LEFT LEFT
//! (nil)

use annulet_store::value::{ByteStrings, List, ListEdit, Type};

use annulet_resp::encoded::string_of;

use super::ends::{ListEnd, pop};
use crate::api::pop_args::timeout;
use crate::api::prelude::*;

pub(crate) const LMOVE: Spec = Spec {
    name: "lmove",
    summary: "Pops an element from one list and pushes it to another list.",
    since: "6.2.0",
    group: Group::List,
    arity: Arity::Exactly(5),
    keys: Keys::Two(Flags::ACCESS.and(Flags::DELETE), Flags::INSERT),
    flags: Flags::WRITE.and(Flags::DENY_OOM),
    run: Run::Keys(move_named),
    extras: &Extras { events: EventRule::ListMove, plan: Some(plan), ..Extras::NONE },
};

pub(crate) const RPOPLPUSH: Spec = Spec {
    name: "rpoplpush",
    summary: "Moves the last element of a list to the head of another one.",
    since: "1.2.0",
    arity: Arity::Exactly(3),
    run: Run::Keys(move_to_head),
    ..LMOVE
};

pub(crate) const BLMOVE: Spec = Spec {
    name: "blmove",
    summary: "Works like LMOVE, but blocks while the source list is empty.",
    arity: Arity::Exactly(6),
    flags: LMOVE.flags.and(Flags::BLOCKING),
    run: Run::Blocking(BlockingSpec {
        run: move_named,
        timeout: |args| {
            // Wrong ends are reported before a wrong time.
            ends(args)?;
            timeout(args.at(5))
        },
        pin: None,
        awaits: WakeCondition::Source(Type::List),
    }),
    ..LMOVE
};

pub(crate) const BRPOPLPUSH: Spec = Spec {
    name: "brpoplpush",
    summary: "Works like RPOPLPUSH, but blocks while the source list is empty.",
    since: "2.2.0",
    arity: Arity::Exactly(4),
    flags: LMOVE.flags.and(Flags::BLOCKING),
    run: Run::Blocking(BlockingSpec {
        run: move_to_head,
        timeout: |args| timeout(args.at(3)),
        pin: None,
        awaits: WakeCondition::Source(Type::List),
    }),
    ..LMOVE
};

fn move_named(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (from, to) = ends(args)?;
    move_one(cx, args.at(1), args.at(2), from, to, reply)
}

fn ends(args: Args<'_>) -> Result<(ListEnd, ListEnd), Error> {
    Ok((ListEnd::parse(args.at(3))?, ListEnd::parse(args.at(4))?))
}

fn move_to_head(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    move_one(cx, args.at(1), args.at(2), ListEnd::Right, ListEnd::Left, reply)
}

fn move_one(
    cx: &mut Context<'_>,
    source: &[u8],
    destination: &[u8],
    from: ListEnd,
    to: ListEnd,
    reply: &mut Reply<'_>,
) -> Outcome {
    if cx.view::<List>(source)?.is_none() {
        reply.null();
        return Ok(());
    }
    if source == destination {
        return move_within(cx, source, from, to, reply);
    }
    // Refuses a destination of another type before anything is popped.
    cx.view::<List>(destination)?;
    let mut moved = Vec::new();
    pop(cx, source, from, 1, |_, members| {
        let member = members.next().unwrap_or_default();
        reply.check_room(Reply::bulk_bytes(member))?;
        moved = member.to_vec();
        Ok(())
    })?;
    cx.edit::<List>(destination)?.apply(push(to, &[&moved[..]]));
    reply.bulk(&moved);
    Ok(())
}

fn plan(cx: &mut Context<'_>, _: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    // RPOPLPUSH and BRPOPLPUSH have no words for the ends.
    let (from, to) = if args.len() > 4 { ends(args)? } else { (ListEnd::Right, ListEnd::Left) };
    let source = args.at(1);
    let (pop, index): (&[u8], &[u8]) =
        if from == ListEnd::Left { (b"LPOP", b"0") } else { (b"RPOP", b"-1") };
    let push = if to == ListEnd::Left { b"LPUSH" } else { b"RPUSH" };
    let found = plans::probe_move(cx, args, &[b"LINDEX", source, index], "list")?;
    let moved = found.as_deref().and_then(string_of);
    if let Some(moved) = moved {
        reply.check_room(Reply::bulk_bytes(moved))?;
        let calls = OwnerCalls::new(cx, OwnerCalls::WRITE).with(&[push, args.at(2), moved]);
        cx.write_all(calls.with(&[pop, source]))?;
    }
    reply.bulk_or_null(moved);
    Ok(())
}

/// Moves an element within a list, which must have one. It is added before it is removed: a key whose list is empty for a
/// moment loses its deadline.
fn move_within(
    cx: &mut Context<'_>,
    key: &[u8],
    from: ListEnd,
    to: ListEnd,
    reply: &mut Reply<'_>,
) -> Outcome {
    let mut list = cx.edit::<List>(key)?;
    let position = if from == ListEnd::Left { 0 } else { list.view().len() - 1 };
    let moved = list.view().get(position).unwrap_or_default().to_vec();
    reply.check_room(Reply::bulk_bytes(&moved))?;
    list.apply(push(to, &[&moved[..]]));
    let position = if to == ListEnd::Left { position + 1 } else { position };
    list.apply(ListEdit::Remove { position, count: 1 });
    reply.bulk(&moved);
    Ok(())
}

fn push<'a>(to: ListEnd, members: &'a [&'a [u8]]) -> ListEdit<'a> {
    match to {
        ListEnd::Left => ListEdit::PushFront(ByteStrings::Given(members)),
        ListEnd::Right => ListEdit::PushBack(ByteStrings::Given(members)),
    }
}
