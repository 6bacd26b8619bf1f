//! ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES] and its older forms ZREVRANGE, ZRANGEBYSCORE,
//! ZREVRANGEBYSCORE, ZRANGEBYLEX, ZREVRANGEBYLEX; ZRANGESTORE destination key start stop ...
//!
//! The members of a range in ascending or descending order of their scores. ZRANGESTORE writes them to a key.
//!
//! > ZADD scores 1 ada 2 bob 3 eve
//! (integer) 3
//! > ZRANGE scores 0 1
//! 1) "ada"
//! 2) "bob"
//! > ZRANGE scores +inf (1 BYSCORE REV LIMIT 0 1 WITHSCORES
//! 1) "eve"
//! 2) "3"
//! > ZRANGEBYSCORE scores -inf 2
//! 1) "ada"
//! 2) "bob"
//! > ZRANGESTORE {scores}top scores -1 -1
//! (integer) 1

use std::ops::Range;

use annulet_store::value::{Collection, SortedSet, SortedSetView};

use super::bounds::{RangeKind, RangeLimits};
use super::write_members;
use crate::api::prelude::*;
use crate::util::listpack_scores::with_stored_scores;
use crate::util::sorted_set_builder::build_sorted_set;

pub(crate) const ZRANGE: Spec = Spec {
    name: "zrange",
    summary: "Returns a range of members, by rank, by score or in lexicographical order.",
    since: "1.2.0",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        list(cx, args, reply, ImpliedOptions { by: None, reversed: None })
    }),
    extras: &Extras::NONE,
};

const fn legacy(name: &'static str, summary: &'static str, since: &'static str) -> Spec {
    Spec { name, summary, since, ..ZRANGE }
}

pub(crate) const ZREVRANGE: Spec = Spec {
    run: Run::Keys(|cx, args, reply| {
        list(cx, args, reply, ImpliedOptions { by: Some(RangeKind::Rank), reversed: Some(true) })
    }),
    ..legacy(
        "zrevrange",
        "Returns the members in a range of positions, the highest score first.",
        "1.2.0",
    )
};

pub(crate) const ZRANGEBYSCORE: Spec = Spec {
    run: Run::Keys(|cx, args, reply| {
        list(cx, args, reply, ImpliedOptions { by: Some(RangeKind::Score), reversed: Some(false) })
    }),
    ..legacy("zrangebyscore", "Returns the members between two scores.", "1.0.5")
};

pub(crate) const ZREVRANGEBYSCORE: Spec = Spec {
    run: Run::Keys(|cx, args, reply| {
        list(cx, args, reply, ImpliedOptions { by: Some(RangeKind::Score), reversed: Some(true) })
    }),
    ..legacy(
        "zrevrangebyscore",
        "Returns the members between two scores, the highest first.",
        "2.2.0",
    )
};

pub(crate) const ZRANGEBYLEX: Spec = Spec {
    run: Run::Keys(|cx, args, reply| {
        list(cx, args, reply, ImpliedOptions { by: Some(RangeKind::Lex), reversed: Some(false) })
    }),
    ..legacy("zrangebylex", "Returns the members in a lexicographical range.", "2.8.9")
};

pub(crate) const ZREVRANGEBYLEX: Spec = Spec {
    run: Run::Keys(|cx, args, reply| {
        list(cx, args, reply, ImpliedOptions { by: Some(RangeKind::Lex), reversed: Some(true) })
    }),
    ..legacy(
        "zrevrangebylex",
        "Returns the members in a lexicographical range, in reverse order.",
        "2.8.9",
    )
};

pub(crate) const ZRANGESTORE: Spec = Spec {
    name: "zrangestore",
    summary: "Stores the result of a ZRANGE in another key.",
    since: "6.2.0",
    arity: Arity::AtLeast(5),
    keys: Keys::Two(Flags::OVERWRITE.and(Flags::UPDATE), Flags::READ.and(Flags::ACCESS)),
    flags: Flags::WRITE.and(Flags::DENY_OOM),
    run: Run::Keys(store),
    extras: &Extras { misses: MissRule::Always, sources: SourceRule::Selection, ..Extras::NONE },
    ..ZRANGE
};

/// The options that the name of a command implies.
#[derive(Clone, Copy)]
struct ImpliedOptions {
    by: Option<RangeKind>,
    reversed: Option<bool>,
}

struct RangeQuery<'a> {
    bounds: RangeLimits<'a>,
    reversed: bool,
    offset: i64,
    /// The limit; negative if there is none.
    count: i64,
    with_scores: bool,
}

impl<'a> RangeQuery<'a> {
    /// Reads the arguments; `at` is the position of the first bound.
    fn parse(
        args: Args<'a>,
        at: usize,
        implied: ImpliedOptions,
        may_have_scores: bool,
    ) -> Result<Self, Error> {
        let mut by = implied.by;
        let mut reversed = implied.reversed;
        let mut with_scores = false;
        let mut limit = None;
        let mut words = args.iter().skip(at + 2);
        while let Some(word) = words.next() {
            match word.to_ascii_lowercase().as_slice() {
                b"withscores" if may_have_scores => with_scores = true,
                b"limit" => {
                    let (offset, count) = words.next().zip(words.next()).ok_or(Error::Syntax)?;
                    let numbers = parse_integer(offset).zip(parse_integer(count));
                    limit = Some(numbers.ok_or(Error::NotAnInteger)?);
                }
                b"rev" if implied.reversed.is_none() => reversed = Some(true),
                b"byscore" if implied.by.is_none() => by = Some(RangeKind::Score),
                b"bylex" if implied.by.is_none() => by = Some(RangeKind::Lex),
                _ => return Err(Error::Syntax),
            }
        }
        let by = by.unwrap_or(RangeKind::Rank);
        let reversed = reversed.unwrap_or(false);
        // As in Redis, which takes a count of -1 for none.
        let limit = limit.filter(|(_, count)| by != RangeKind::Rank || *count != -1);
        if limit.is_some() && by == RangeKind::Rank {
            return Err(Error::other(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == RangeKind::Lex {
            return Err(Error::other(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let first = args.at(at);
        let second = args.at(at + 1);
        let is_swapped = reversed && by != RangeKind::Rank;
        let (low, high) = if is_swapped { (second, first) } else { (first, second) };
        let bounds = RangeLimits::parse(by, low, high)?;
        let (offset, count) = limit.unwrap_or((0, -1));
        Ok(Self { bounds, reversed, offset, count, with_scores })
    }

    fn budget(&self, cx: &mut Context<'_>, key: &[u8], cost: fn(usize) -> Cost) -> Outcome {
        cx.budget_members::<SortedSet>(key, cost, |set| self.positions(set).len())
    }

    fn positions(&self, set: SortedSetView<'_>) -> Range<usize> {
        let range = self.bounds.positions(set, self.reversed);
        let Ok(offset) = usize::try_from(self.offset) else { return 0..0 };
        let skipped = offset.min(range.len());
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(range.len() - skipped);
        if self.reversed {
            range.end - skipped - count..range.end - skipped
        } else {
            range.start + skipped..range.start + skipped + count
        }
    }
}

fn list(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    implied: ImpliedOptions,
) -> Outcome {
    let query = RangeQuery::parse(args, 2, implied, true)?;
    query.budget(cx, args.at(1), Cost::Lookups)?;
    let Some(set) = cx.view::<SortedSet>(args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let members = set.range(query.positions(set));
    if query.reversed {
        write_members(members.len(), members.rev(), query.with_scores, reply)
    } else {
        write_members(members.len(), members, query.with_scores, reply)
    }
    Ok(())
}

fn store(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let query = RangeQuery::parse(args, 3, ImpliedOptions { by: None, reversed: None }, false)?;
    query.budget(cx, args.at(2), Cost::Edits)?;
    let source: SortedSet = cx.owned(args.at(2))?;
    let set = source.view();
    let positions = if set.is_empty() { 0..0 } else { query.positions(set) };
    let stored = build_sorted_set(set.range(positions), |bytes| cx.check_foreign_result(bytes))?;
    reply.integer(stored.view().len() as i64);
    cx.put_collection(args.at(1), with_stored_scores(stored), Expiry::Never);
    Ok(())
}
