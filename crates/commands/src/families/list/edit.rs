//! LSET key index element, LINSERT key BEFORE|AFTER pivot element, LREM key count element, LTRIM key start stop
//!
//! Changes a list in its middle. LREM removes up to `count` elements that are equal to `element`, from the tail if it is
//! negative, or all for 0. LTRIM keeps a range and removes the rest.
//!
//! > RPUSH letters a b a c a
//! (integer) 5
//! > LSET letters 1 B
//! OK
//! > LINSERT letters AFTER B x
//! (integer) 6
//! > LREM letters -2 a
//! (integer) 2
//! > LTRIM letters 1 -1
//! OK
//! > LRANGE letters 0 -1
//! 1) "B"
//! 2) "x"
//! 3) "c"

use annulet_store::value::{List, ListEdit, ListPositions};

use super::{position, range};
use crate::api::events::EventClass;
use crate::api::prelude::*;
use crate::api::sample::parse_signed_count;

pub(crate) const LSET: Spec = Spec {
    name: "lset",
    summary: "Replaces the element of a list at a position.",
    since: "1.0.0",
    group: Group::List,
    arity: Arity::Exactly(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::UPDATE),
    run: Run::Keys(set),
    extras: &Extras::NONE,
};

pub(crate) const LINSERT: Spec = Spec {
    name: "linsert",
    summary: "Inserts an element before or after another one.",
    since: "2.2.0",
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::INSERT),
    run: Run::Keys(insert),
    ..LSET
};

pub(crate) const LREM: Spec = Spec {
    name: "lrem",
    summary: "Removes some or all occurrences of an element from a list.",
    flags: Flags::WRITE.and(Flags::DELETE),
    run: Run::Keys(remove),
    ..LSET
};

pub(crate) const LTRIM: Spec = Spec {
    name: "ltrim",
    summary: "Removes all elements outside of a range.",
    flags: Flags::WRITE.and(Flags::DELETE),
    run: Run::Keys(trim),
    ..LSET
};

fn set(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut list = cx.edit::<List>(args.at(1))?;
    if list.view().is_empty() {
        return Err(Error::NoSuchKey);
    }
    let index = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let position =
        position(index, list.view().len()).ok_or_else(|| Error::other("ERR index out of range"))?;
    list.apply(ListEdit::Set { position, member: args.at(3) });
    reply.ok();
    Ok(())
}

fn insert(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let behind = match args.at(2) {
        word if word.eq_ignore_ascii_case(b"after") => 1,
        word if word.eq_ignore_ascii_case(b"before") => 0,
        _ => return Err(Error::Syntax),
    };
    let bytes = cx.value_bytes(args.at(1));
    cx.budget(Cost::Bytes(bytes))?;
    let mut list = cx.edit::<List>(args.at(1))?;
    if list.view().is_empty() {
        reply.integer(0);
        return Ok(());
    }
    let pivot = list.view().iter().position(|member| member == args.at(3));
    reply.integer(pivot.map_or(-1, |pivot| {
        list.apply(ListEdit::Insert { position: pivot + behind, member: args.at(4) }) as i64
    }));
    Ok(())
}

fn remove(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = parse_signed_count(args.at(2))?;
    let bytes = cx.value_bytes(args.at(1));
    cx.budget(Cost::Bytes(bytes))?;
    let Some(list) = cx.view::<List>(args.at(1))? else {
        reply.integer(0);
        return Ok(());
    };
    let max = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let equal = list.iter().enumerate().filter(|(_, member)| *member == args.at(3));
    let equal = equal.map(|(position, _)| position);
    let mut positions: Vec<usize> =
        if count < 0 { equal.rev().take(max).collect() } else { equal.take(max).collect() };
    positions.sort_unstable();
    if !positions.is_empty() {
        cx.budget(Cost::Lookups(positions.len()))?;
        let edit = ListEdit::RemoveEach(ListPositions::Given(&positions));
        cx.edit::<List>(args.at(1))?.apply(edit);
    }
    reply.integer(positions.len() as i64);
    Ok(())
}

fn trim(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let start = parse_integer(args.at(2));
    let stop = parse_integer(args.at(3));
    let (start, stop) = start.zip(stop).ok_or(Error::NotAnInteger)?;
    cx.budget_members::<List>(args.at(1), Cost::Members, |list| {
        list.len() - range(start, stop, list.len()).len()
    })?;
    let mut list = cx.edit::<List>(args.at(1))?;
    let len = list.view().len();
    let kept = range(start, stop, len);
    // The tail is removed first, which leaves the positions before it unchanged.
    for removed in [kept.end..len, 0..kept.start] {
        if !removed.is_empty() {
            let position = removed.start;
            let count = removed.len();
            list.remove(count, ListEdit::Remove { position, count });
        }
    }
    drop(list);
    if len > 0 && kept.len() == len {
        // As in Redis, also when every element is kept.
        cx.report_event(EventClass::List, "ltrim", args.at(1));
    }
    reply.ok();
    Ok(())
}
