//! ZPOPMIN key [count], ZPOPMAX key [count], ZMPOP numkeys key [key ...] MIN|MAX [COUNT count], BZPOPMIN key [key ...] timeout,
//! BZPOPMAX ..., BZMPOP timeout numkeys ...
//!
//! Removes the members with the lowest or the highest scores and returns them. The variants with several keys take the first
//! set that has any. Those that begin with B wait for a member, up to `timeout` seconds, or without limit for 0.
//!
//! > ZADD jobs 1 a 2 b 3 c 4 d
//! (integer) 4
//! > ZPOPMIN jobs
//! 1) "a"
//! 2) "1"
//! > ZMPOP 1 jobs MAX COUNT 2
//! 1) "jobs"
//! 2) 1) 1) "d"
//!       2) "4"
//!    2) 1) "c"
//!       2) "3"
//! > BZPOPMIN jobs 0
//! 1) "jobs"
//! 2) "b"
//! 3) "2"

use annulet_resp::Version;
use annulet_store::value::{SortedSet, SortedSetEdit, Type};
use smallvec::SmallVec;

use crate::api::pop_args::{PopArgs, optional_count, timeout};
use crate::api::prelude::*;

pub(crate) const ZPOPMIN: Spec = Spec {
    name: "zpopmin",
    summary: "Pops the members with the lowest scores.",
    since: "5.0.0",
    group: Group::SortedSet,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::ACCESS).and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| pop(cx, args, PopSide::Min, reply)),
    extras: &Extras::NONE,
};

pub(crate) const ZPOPMAX: Spec = Spec {
    name: "zpopmax",
    summary: "Pops the members with the highest scores.",
    run: Run::Keys(|cx, args, reply| pop(cx, args, PopSide::Max, reply)),
    ..ZPOPMIN
};

pub(crate) const BZPOPMIN: Spec = Spec {
    name: "bzpopmin",
    summary: "Pops the member with the lowest score. Blocks if all given sorted sets are empty.",
    arity: Arity::AtLeast(3),
    keys: Keys::AllButLast,
    flags: ZPOPMIN.flags.and(Flags::BLOCKING),
    run: Run::Blocking(BlockingSpec {
        run: |cx, args, reply| pop_one(cx, args, PopSide::Min, reply),
        timeout: |args| timeout(args.at(args.len() - 1)),
        pin: None,
        awaits: WakeCondition::Value(Type::SortedSet),
    }),
    extras: &Extras {
        events: EventRule::Named("zpopmin"),
        plan: Some(plans::first_pop),
        ..Extras::NONE
    },
    ..ZPOPMIN
};

pub(crate) const BZPOPMAX: Spec = Spec {
    name: "bzpopmax",
    summary: "Pops the member with the highest score. Blocks if all given sorted sets are empty.",
    run: Run::Blocking(BlockingSpec {
        run: |cx, args, reply| pop_one(cx, args, PopSide::Max, reply),
        timeout: |args| timeout(args.at(args.len() - 1)),
        pin: None,
        awaits: WakeCondition::Value(Type::SortedSet),
    }),
    extras: &Extras {
        events: EventRule::Named("zpopmax"),
        plan: Some(plans::first_pop),
        ..Extras::NONE
    },
    ..BZPOPMIN
};

pub(crate) const ZMPOP: Spec = Spec {
    name: "zmpop",
    summary: "Pops members from the first non-empty sorted set among the given keys.",
    since: "7.0.0",
    arity: Arity::AtLeast(4),
    keys: Keys::Counted(1),
    flags: Flags::WRITE.and(Flags::ACCESS).and(Flags::DELETE),
    run: Run::Keys(|cx, args, reply| pop_many(cx, args, 1, reply)),
    extras: &Extras {
        events: EventRule::SortedSetPop,
        plan: Some(plans::first_pop),
        ..Extras::NONE
    },
    ..ZPOPMIN
};

pub(crate) const BZMPOP: Spec = Spec {
    name: "bzmpop",
    summary: "Works like ZMPOP, but blocks while all given sorted sets are empty.",
    arity: Arity::AtLeast(5),
    keys: Keys::Counted(2),
    flags: ZMPOP.flags.and(Flags::BLOCKING),
    run: Run::Blocking(BlockingSpec {
        run: |cx, args, reply| pop_many(cx, args, 2, reply),
        timeout: |args| {
            // A wrong number of keys is reported before a wrong time.
            PopArgs::parse(args, 2, PopSide::parse)?;
            timeout(args.at(1))
        },
        pin: None,
        awaits: WakeCondition::Value(Type::SortedSet),
    }),
    ..ZMPOP
};

/// Most bytes that a score, and the pair around it, add to a reply.
const SCORE_BYTES_MAX: usize = 40;

/// Members with their scores. One short member needs no allocation.
type PoppedMembers = SmallVec<(SmallVec<u8, 48>, f64), 1>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum PopSide {
    Min,
    Max,
}

impl PopSide {
    /// Reads MIN or MAX.
    fn parse(word: &[u8]) -> Result<Self, Error> {
        match word.to_ascii_lowercase().as_slice() {
            b"min" => Ok(Self::Min),
            b"max" => Ok(Self::Max),
            _ => Err(Error::Syntax),
        }
    }
}

/// Pops up to `count` members, the outermost first; none when there is no such key, or if they would not fit into `reply`.
fn take(
    cx: &mut Context<'_>,
    key: &[u8],
    side: PopSide,
    count: usize,
    reply: &mut Reply<'_>,
) -> Result<PoppedMembers, Error> {
    if count > 1 {
        cx.budget_members::<SortedSet>(key, Cost::Lookups, |set| count.min(set.len()))?;
    }
    let mut set = cx.edit::<SortedSet>(key)?;
    let len = set.view().len();
    let count = count.min(len);
    let owned = |(member, score): (&[u8], f64)| (SmallVec::from(member), score);
    let taken: PoppedMembers = match side {
        PopSide::Min => set.view().range(0..count).map(owned).collect(),
        PopSide::Max => set.view().range(len - count..len).rev().map(owned).collect(),
    };
    let bytes = taken.iter().map(|(member, _)| Reply::bulk_bytes(member) + SCORE_BYTES_MAX);
    if let (Some(first), Some(last)) = (taken.first(), taken.last()) {
        reply.check_room(Reply::bulk_bytes(key) + bytes.sum::<usize>())?;
        // With their scores, the members are removed without a lookup by name.
        let ends = if side == PopSide::Min { [first, last] } else { [last, first] };
        let [first, last] = ends.map(|(member, score)| (*score, &member[..]));
        set.remove(taken.len(), SortedSetEdit::RemoveBetween { first, last });
    }
    Ok(taken)
}

fn pop(cx: &mut Context<'_>, args: Args<'_>, side: PopSide, reply: &mut Reply<'_>) -> Outcome {
    let count = optional_count(args)?;
    let taken = take(cx, args.at(1), side, count.unwrap_or(1), reply)?;
    let in_pairs = count.is_some() && reply.version() == Version::Resp3;
    reply.array(if in_pairs { taken.len() } else { 2 * taken.len() });
    for (member, score) in &taken {
        if in_pairs {
            reply.array(2);
        }
        reply.bulk(member);
        reply.double(*score);
    }
    Ok(())
}

fn pop_one(cx: &mut Context<'_>, args: Args<'_>, side: PopSide, reply: &mut Reply<'_>) -> Outcome {
    for key in args.iter().take(args.len() - 1).skip(1) {
        if let Some((member, score)) = take(cx, key, side, 1, reply)?.first() {
            reply.array(3);
            reply.bulk(key);
            reply.bulk(member);
            reply.double(*score);
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

/// Runs ZMPOP and BZMPOP; `at` is the position of the number of keys.
fn pop_many(cx: &mut Context<'_>, args: Args<'_>, at: usize, reply: &mut Reply<'_>) -> Outcome {
    let PopArgs { keys, side, count } = PopArgs::parse(args, at, PopSide::parse)?;
    for key in keys.map(|at| args.at(at)) {
        let taken = take(cx, key, side, count, reply)?;
        if taken.is_empty() {
            continue;
        }
        reply.array(2);
        reply.bulk(key);
        reply.array(taken.len());
        for (member, score) in &taken {
            reply.array(2);
            reply.bulk(member);
            reply.double(*score);
        }
        return Ok(());
    }
    reply.null_array();
    Ok(())
}
