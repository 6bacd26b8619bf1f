//! ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES], ZINTER ..., ZDIFF numkeys key [key ...]
//! [WITHSCORES], ZUNIONSTORE destination numkeys ..., ZINTERSTORE, ZDIFFSTORE, ZINTERCARD numkeys key [key ...] [LIMIT limit]
//!
//! The union, the intersection or the difference of sorted sets. Scores are multiplied by the weight of their set and
//! aggregated. Plain sets count as sorted ones whose scores are 1.
//!
//! > ZADD {z}a 1 x 2 y
//! (integer) 2
//! > ZADD {z}b 10 y 20 z
//! (integer) 2
//! > ZUNION 2 {z}a {z}b WEIGHTS 1 0.5 WITHSCORES
//! 1) "x"
//! 2) "1"
//! 3) "y"
//! 4) "7"
//! 5) "z"
//! 6) "10"
//! > ZINTERSTORE {z}c 2 {z}a {z}b AGGREGATE MAX
//! (integer) 1
//! > ZDIFF 2 {z}a {z}b
//! 1) "x"
//! > ZINTERCARD 2 {z}a {z}b
//! (integer) 1

use std::rc::Rc;

use annulet_store::Value;
use annulet_store::value::{Collection, ScoredMembers, Set, SortedSet, SortedSetEdit, Type};
use foldhash::HashMap;

use super::{score, write_members};
use crate::api::prelude::*;
use crate::families::set::{load_operands, parse_limit};
use crate::util::listpack_scores::with_stored_scores;

pub(crate) const ZUNION: Spec = Spec {
    name: "zunion",
    summary: "Returns the union of sorted sets.",
    since: "6.2.0",
    group: Group::SortedSet,
    arity: Arity::AtLeast(3),
    keys: Keys::Counted(1),
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| list(cx, args, reply, "zunion", SetOperation::Union)),
    extras: &Extras::NONE,
};

pub(crate) const ZINTER: Spec = Spec {
    name: "zinter",
    summary: "Returns the intersection of sorted sets.",
    run: Run::Keys(|cx, args, reply| list(cx, args, reply, "zinter", SetOperation::Intersection)),
    extras: &Extras { sources: SourceRule::Intersection, ..Extras::NONE },
    ..ZUNION
};

pub(crate) const ZDIFF: Spec = Spec {
    name: "zdiff",
    summary: "Returns the members of a sorted set that other sorted sets do not have.",
    run: Run::Keys(|cx, args, reply| list(cx, args, reply, "zdiff", SetOperation::Difference)),
    extras: &Extras { sources: SourceRule::Difference, ..Extras::NONE },
    ..ZUNION
};

pub(crate) const ZUNIONSTORE: Spec = Spec {
    name: "zunionstore",
    summary: "Stores the union of sorted sets in a key.",
    since: "2.0.0",
    arity: Arity::AtLeast(4),
    keys: Keys::IntoCounted,
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::OVERWRITE).and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| store(cx, args, reply, "zunionstore", SetOperation::Union)),
    extras: &Extras { misses: MissRule::Always, ..Extras::NONE },
    ..ZUNION
};

pub(crate) const ZINTERSTORE: Spec = Spec {
    name: "zinterstore",
    summary: "Stores the intersection of sorted sets in a key.",
    run: Run::Keys(|cx, args, reply| {
        store(cx, args, reply, "zinterstore", SetOperation::Intersection)
    }),
    extras: &Extras { sources: SourceRule::Intersection, ..*ZUNIONSTORE.extras },
    ..ZUNIONSTORE
};

pub(crate) const ZDIFFSTORE: Spec = Spec {
    name: "zdiffstore",
    summary: "Stores the members of a sorted set that other sorted sets do not have.",
    since: "6.2.0",
    run: Run::Keys(|cx, args, reply| {
        store(cx, args, reply, "zdiffstore", SetOperation::Difference)
    }),
    extras: &Extras { sources: SourceRule::Difference, ..*ZUNIONSTORE.extras },
    ..ZUNIONSTORE
};

pub(crate) const ZINTERCARD: Spec = Spec {
    name: "zintercard",
    summary: "Counts the members in the intersection of sorted sets.",
    since: "7.0.0",
    run: Run::Keys(count),
    ..ZINTER
};

/// About the memory that a member of a union takes while it is built, beside its own bytes.
const UNITED_MEMBER_BYTES: u64 = 80;

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetOperation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    /// The score of a member that has `a` so far and `b` in the next set. `b` may be NaN: a sum is 0 then, a minimum or maximum `a`.
    fn of(self, a: f64, b: f64) -> f64 {
        match self {
            // Infinities of both signs cancel out, as in Redis.
            Self::Sum if (a + b).is_nan() => 0.0,
            Self::Sum => a + b,
            Self::Min if b < a => b,
            Self::Max if b > a => b,
            Self::Min | Self::Max => a,
        }
    }
}

/// One of the combined sets. It does not borrow the slot: large ones share their pages.
enum InputSet {
    Sorted(SortedSet),
    Plain(Set),
}

impl InputSet {
    fn of(cx: &mut Context<'_>, key: &[u8]) -> Result<Self, Error> {
        match cx.value(key).map(Value::type_of) {
            Some(Type::Set) => cx.owned(key).map(Self::Plain),
            _ => cx.owned(key).map(Self::Sorted),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Sorted(set) => set.view().len(),
            Self::Plain(set) => set.view().len(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Sorted(set) => set.heap_bytes() as usize,
            Self::Plain(set) => set.heap_bytes() as usize,
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Sorted(set) => set.view().score(member),
            Self::Plain(set) => set.view().contains(member).then_some(1.0),
        }
    }

    fn for_each<'s>(&'s self, mut visit: impl FnMut(&'s [u8], f64) -> bool) {
        match self {
            Self::Sorted(set) => {
                let _ = set.view().iter().all(|(member, score)| visit(member, score));
            }
            Self::Plain(set) => {
                let _ = set.view().iter().all(|member| visit(member, 1.0));
            }
        }
    }
}

/// Reads `numkeys`, at position `at`, and loads the sets of the keys that follow it. `name` is the name of the command.
fn load_sources(
    cx: &mut Context<'_>,
    args: Args<'_>,
    at: usize,
    name: &str,
) -> Result<Vec<Rc<InputSet>>, Error> {
    let keys = parse_integer(args.at(at)).ok_or(Error::NotAnInteger)?;
    let keys = usize::try_from(keys).ok().filter(|keys| *keys > 0).ok_or_else(|| {
        Error::Other(format!("ERR at least 1 input key is needed for '{name}' command"))
    })?;
    if keys > args.len() - at - 1 {
        return Err(Error::Syntax);
    }
    load_operands(args.iter().skip(at + 1).take(keys), |key| InputSet::of(cx, key))
}

struct SetOperationArgs {
    /// The sets to combine, each with its weight.
    sources: Vec<(Rc<InputSet>, f64)>,
    aggregate: Aggregate,
    with_scores: bool,
}

impl SetOperationArgs {
    /// Reads the arguments; `at` is the position of the number of keys.
    fn parse(
        cx: &mut Context<'_>,
        args: Args<'_>,
        at: usize,
        name: &str,
        operation: SetOperation,
    ) -> Result<Self, Error> {
        let sources = load_sources(cx, args, at, name)?;
        let keys = sources.len();
        let sources = sources.into_iter().map(|source| (source, 1.0)).collect();
        let mut query = Self { sources, aggregate: Aggregate::Sum, with_scores: false };
        let mut words = args.iter().skip(at + 1 + keys);
        while let Some(word) = words.next() {
            match word.to_ascii_lowercase().as_slice() {
                b"weights" if operation != SetOperation::Difference => {
                    for (_, weight) in &mut query.sources {
                        let word = words.next().ok_or(Error::Syntax)?;
                        *weight = score(word)
                            .map_err(|_| Error::other("ERR weight value is not a float"))?;
                    }
                }
                b"aggregate" if operation != SetOperation::Difference => {
                    query.aggregate = match words.next().map(<[u8]>::to_ascii_lowercase).as_deref()
                    {
                        Some(b"sum") => Aggregate::Sum,
                        Some(b"min") => Aggregate::Min,
                        Some(b"max") => Aggregate::Max,
                        _ => return Err(Error::Syntax),
                    };
                }
                b"withscores" if at == 1 => query.with_scores = true,
                _ => return Err(Error::Syntax),
            }
        }
        if operation != SetOperation::Difference {
            // Redis puts scores together in this order, which decides how sums are rounded and where infinities cancel out.
            let mut keyed: Vec<_> = args.iter().skip(at + 1).zip(query.sources).collect();
            keyed.sort_by_key(|(key, (source, _))| source.len() + cx.omitted_members(key));
            query.sources = keyed.into_iter().map(|(_, source)| source).collect();
        }
        Ok(query)
    }

    /// Returns the members of the result with their scores, in the order of a sorted set.
    fn combine<'s>(
        &'s self,
        cx: &mut Context<'_>,
        operation: SetOperation,
    ) -> Result<Vec<(f64, &'s [u8])>, Error> {
        let total = |size: fn(&InputSet) -> usize| {
            let mut sizes = self.sources.iter().map(|(source, _)| size(source));
            if operation == SetOperation::Union {
                sizes.sum()
            } else {
                sizes.next().unwrap_or(0) * self.sources.len()
            }
        };
        cx.budget(Cost::Lookups(total(InputSet::len)))?;
        cx.budget(Cost::Bytes(total(InputSet::bytes)))?;
        let mut members = Vec::new();
        let mut bytes = 0;
        let bytes_max = cx.result_bytes_max();
        let mut add = |score: f64, member: &'s [u8]| {
            members.push((score, member));
            bytes += (member.len() + size_of::<(f64, &[u8])>()) as u64;
            bytes <= bytes_max
        };
        let weighted = |score: f64, weight: f64| match score * weight {
            score if score.is_nan() => 0.0,
            score => score,
        };
        match operation {
            SetOperation::Union => {
                let mut scores = HashMap::<&[u8], f64>::default();
                for (source, weight) in &self.sources {
                    source.for_each(|member, score| {
                        let score = weighted(score, *weight);
                        let joined = scores.entry(member);
                        joined.and_modify(|it| *it = self.aggregate.of(*it, score)).or_insert_with(
                            || {
                                bytes += member.len() as u64 + UNITED_MEMBER_BYTES;
                                score
                            },
                        );
                        bytes <= bytes_max
                    });
                }
                members.extend(scores.into_iter().map(|(member, score)| (score, member)));
            }
            SetOperation::Intersection => {
                let Some(((smallest, weight), others)) = self.sources.split_first() else {
                    return Ok(Vec::new());
                };
                smallest.for_each(|member, score| {
                    let first = weighted(score, *weight);
                    // That an infinite score times 0 is no number counts here, as in Redis.
                    let joined = others.iter().try_fold(first, |joined, (source, weight)| {
                        Some(self.aggregate.of(joined, source.score(member)? * weight))
                    });
                    joined.is_none_or(|score| add(score, member))
                });
            }
            SetOperation::Difference => {
                let Some(((first, _), others)) = self.sources.split_first() else {
                    return Ok(Vec::new());
                };
                first.for_each(|member, score| {
                    others.iter().any(|(it, _)| it.score(member).is_some()) || add(score, member)
                });
            }
        }
        cx.check_result(bytes)?;
        // The addition makes both zeros equal.
        members.sort_unstable_by(|a, b| {
            (a.0 + 0.0).total_cmp(&(b.0 + 0.0)).then_with(|| a.1.cmp(b.1))
        });
        Ok(members)
    }
}

fn list(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    name: &str,
    operation: SetOperation,
) -> Outcome {
    let query = SetOperationArgs::parse(cx, args, 1, name, operation)?;
    let members = query.combine(cx, operation)?.into_iter().map(|(score, member)| (member, score));
    write_members(members.len(), members, query.with_scores, reply);
    Ok(())
}

fn store(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    name: &str,
    operation: SetOperation,
) -> Outcome {
    let query = SetOperationArgs::parse(cx, args, 2, name, operation)?;
    let mut result = SortedSet::default();
    result.apply(SortedSetEdit::Add(ScoredMembers::Given(&query.combine(cx, operation)?)));
    cx.check_result(result.heap_bytes())?;
    reply.integer(result.view().len() as i64);
    cx.put_collection(args.at(1), with_stored_scores(result), Expiry::Never);
    Ok(())
}

fn count(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let sources = load_sources(cx, args, 1, "zintercard")?;
    let limit = parse_limit(args, 2 + sources.len())?;
    let mut count = 0_usize;
    if let Some(smallest) = sources.iter().min_by_key(|source| source.len()) {
        cx.budget(Cost::Lookups(smallest.len() * sources.len()))?;
        cx.budget(Cost::Bytes(smallest.bytes() * sources.len()))?;
        smallest.for_each(|member, _| {
            let has_member = |it| Rc::ptr_eq(it, smallest) || it.score(member).is_some();
            count += usize::from(sources.iter().all(has_member));
            count == 0 || count != limit
        });
    }
    reply.integer(count as i64);
    Ok(())
}
