//! ZCOUNT key min max, ZLEXCOUNT key min max, ZREMRANGEBYRANK key start stop, ZREMRANGEBYSCORE key min max, ZREMRANGEBYLEX key min max
//!
//! Counts the members of a range, or removes them.
//!
//! > ZADD scores 1 ada 2 bob 3 eve
//! (integer) 3
//! > ZCOUNT scores (1 +inf
//! (integer) 2
//! > ZREMRANGEBYRANK scores 0 0
//! (integer) 1
//! > ZREMRANGEBYSCORE scores 3 3
//! (integer) 1
//! > ZLEXCOUNT scores - +
//! (integer) 1

use annulet_store::value::{SortedSet, SortedSetEdit};

use super::bounds::{RangeKind, RangeLimits};
use crate::api::prelude::*;

pub(crate) const ZCOUNT: Spec = Spec {
    name: "zcount",
    summary: "Returns the number of members between two scores.",
    since: "2.0.0",
    group: Group::SortedSet,
    arity: Arity::Exactly(4),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::FAST).and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| count(cx, args, reply, RangeKind::Score)),
    extras: &Extras::NONE,
};

pub(crate) const ZLEXCOUNT: Spec = Spec {
    name: "zlexcount",
    summary: "Counts the members in a lexicographical range.",
    since: "2.8.9",
    run: Run::Keys(|cx, args, reply| count(cx, args, reply, RangeKind::Lex)),
    ..ZCOUNT
};

pub(crate) const ZREMRANGEBYRANK: Spec = Spec {
    name: "zremrangebyrank",
    summary: "Removes the members between two positions.",
    flags: Flags::WRITE.and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| remove(cx, args, reply, RangeKind::Rank)),
    ..ZCOUNT
};

pub(crate) const ZREMRANGEBYSCORE: Spec = Spec {
    name: "zremrangebyscore",
    summary: "Removes the members between two scores.",
    since: "1.2.0",
    run: Run::Keys(|cx, args, reply| remove(cx, args, reply, RangeKind::Score)),
    ..ZREMRANGEBYRANK
};

pub(crate) const ZREMRANGEBYLEX: Spec = Spec {
    name: "zremrangebylex",
    summary: "Removes the members in a lexicographical range.",
    since: "2.8.9",
    run: Run::Keys(|cx, args, reply| remove(cx, args, reply, RangeKind::Lex)),
    ..ZREMRANGEBYRANK
};

fn count(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, by: RangeKind) -> Outcome {
    let bounds = RangeLimits::parse(by, args.at(2), args.at(3))?;
    let set = cx.view::<SortedSet>(args.at(1))?;
    reply.integer(set.map_or(0, |set| bounds.positions(set, false).len()) as i64);
    Ok(())
}

fn remove(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, by: RangeKind) -> Outcome {
    let bounds = RangeLimits::parse(by, args.at(2), args.at(3))?;
    let mut set = cx.edit::<SortedSet>(args.at(1))?;
    let positions = if set.view().is_empty() { 0..0 } else { bounds.positions(set.view(), false) };
    let removed = positions.len();
    if Cost::Lookups(removed).is_high() {
        drop(set);
        cx.budget(Cost::Lookups(removed))?;
        set = cx.edit::<SortedSet>(args.at(1))?;
    }
    let mut range = set.view().range(positions);
    let owned = |(member, score): (&[u8], f64)| (score, member.to_vec());
    if let Some(first) = range.next().map(owned) {
        let last = range.next_back().map_or_else(|| first.clone(), owned);
        let first = (first.0, &first.1[..]);
        let last = (last.0, &last.1[..]);
        set.remove(removed, SortedSetEdit::RemoveBetween { first, last });
    }
    reply.integer(removed as i64);
    Ok(())
}
