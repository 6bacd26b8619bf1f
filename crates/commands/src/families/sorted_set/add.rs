//! ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...], ZINCRBY key increment member
//!
//! Sets the scores of members of a sorted set. NX only adds, XX only changes; GT and LT only raise or lower scores. Returns how
//! many members are new, with CH also how many changed; with INCR, as ZINCRBY does, the new score of the member.
//!
//! > ZADD scores 1 ada 2 bob
//! (integer) 2
//! > ZADD scores CH GT 0.5 ada 3 bob
//! (integer) 1
//! > ZINCRBY scores 1.5 ada
//! "2.5"
//! > ZADD scores NX INCR 1 ada
//! (nil)

use annulet_store::value::{ScoredMembers, SortedSet, SortedSetEdit};
use smallvec::SmallVec;

use super::score;
use crate::api::prelude::*;
use crate::util::listpack_scores::{fits_listpack, is_negative_zero};

pub(crate) const ZADD: Spec = Spec {
    name: "zadd",
    summary: "Adds members to a sorted set, or updates their scores.",
    since: "1.2.0",
    group: Group::SortedSet,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::FAST).and(Flags::UPDATE),
    run: Run::Keys(add),
    extras: &Extras { events: EventRule::SortedSetAdd, ..Extras::NONE },
};

pub(crate) const ZINCRBY: Spec = Spec {
    name: "zincrby",
    summary: "Adds to the score of a member.",
    arity: Arity::Exactly(4),
    flags: ZADD.flags.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| {
        if [&b"nx"[..], b"xx", b"gt", b"lt", b"ch", b"incr"]
            .iter()
            .any(|option| args.at(2).eq_ignore_ascii_case(option))
        {
            return Err(Error::Syntax);
        }
        let pair = [(score(args.at(2))?, args.at(3))];
        let options = ZaddOptions { increments: true, ..ZaddOptions::default() };
        run(cx, args.at(1), &options, &pair, reply)
    }),
    extras: &Extras { events: EventRule::Named("zincr"), ..Extras::NONE },
    ..ZADD
};

/// Which scores may change, and what is returned.
#[derive(Default)]
pub(crate) struct ZaddOptions {
    only_new: bool,
    only_old: bool,
    only_greater: bool,
    only_less: bool,
    counts_changed: bool,
    increments: bool,
}

impl ZaddOptions {
    /// Returns the option that a word names.
    pub(crate) fn named(&mut self, word: &[u8]) -> Option<&mut bool> {
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        Some(match word.len() {
            2 if is("nx") => &mut self.only_new,
            2 if is("xx") => &mut self.only_old,
            2 if is("gt") => &mut self.only_greater,
            2 if is("lt") => &mut self.only_less,
            2 if is("ch") => &mut self.counts_changed,
            4 if is("incr") => &mut self.increments,
            _ => return None,
        })
    }

    /// Returns whether NX and XX were both given.
    pub(crate) fn contradict(&self) -> bool {
        self.only_new && self.only_old
    }

    /// Returns whether a change may depend on the score that the member has.
    fn depend_on_old_scores(&self) -> bool {
        self.only_new || self.only_old || self.only_greater || self.only_less || self.increments
    }

    /// Returns whether a member's score may change from `old` to `new`.
    fn allow(&self, old: Option<f64>, new: f64) -> bool {
        match old {
            None => !self.only_old,
            Some(old) => {
                !self.only_new
                    && (!self.only_greater || new > old)
                    && (!self.only_less || new < old)
            }
        }
    }
}

fn add(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut options = ZaddOptions::default();
    let mut at = 2;
    while let Some(word) = args.get(at) {
        let Some(option) = options.named(word) else { break };
        *option = true;
        at += 1;
    }
    let words = args.len() - at;
    if words == 0 || words % 2 == 1 {
        return Err(Error::Syntax);
    }
    if options.contradict() {
        return Err(Error::other("ERR XX and NX options at the same time are not compatible"));
    }
    let greater = options.only_greater;
    let less = options.only_less;
    if (greater && less) || (options.only_new && (greater || less)) {
        return Err(Error::other(
            "ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if options.increments && words > 2 {
        return Err(Error::other("ERR INCR option supports a single increment-element pair"));
    }
    let pairs = (at..args.len()).step_by(2).map(|at| Ok((score(args.at(at))?, args.at(at + 1))));
    let pairs: SmallVec<(f64, &[u8]), 4> = pairs.collect::<Result<_, Error>>()?;
    run(cx, args.at(1), &options, &pairs, reply)
}

/// Sets the scores of members, as far as the options allow it, and writes the reply.
pub(crate) fn run(
    cx: &mut Context<'_>,
    key: &[u8],
    options: &ZaddOptions,
    pairs: &[(f64, &[u8])],
    reply: &mut Reply<'_>,
) -> Outcome {
    let mut set = cx.edit::<SortedSet>(key)?;
    let mut added = 0;
    let mut updated = 0;
    let mut last = None;
    if !options.depend_on_old_scores() && !pairs.iter().any(|(score, _)| is_negative_zero(*score)) {
        let change = set.apply(SortedSetEdit::Add(ScoredMembers::Given(pairs)));
        drop(set);
        if change.added + change.updated == 0 {
            cx.discard_change_events();
        }
        let changed = if options.counts_changed { change.updated } else { 0 };
        reply.integer((change.added + changed) as i64);
        return Ok(());
    }
    for &(score, member) in pairs {
        let old = set.view().score(member);
        let new = old.filter(|_| options.increments).map_or(score, |old| old + score);
        if new.is_nan() {
            return Err(Error::other("ERR resulting score is not a number (NaN)"));
        }
        last = options.allow(old, new).then_some(new);
        if last.is_some() {
            let loses_sign = is_negative_zero(new) && {
                let members = set.view().iter().map(|(member, _)| member);
                fits_listpack(pairs.iter().map(|(_, member)| *member))
                    && fits_listpack(members.chain(old.is_none().then_some(member)))
            };
            let stored = if loses_sign { 0.0 } else { new };
            let edit = SortedSetEdit::Add(ScoredMembers::Given(&[(stored, member)]));
            let change = set.apply(edit);
            added += change.added;
            updated += change.updated;
        }
    }
    drop(set);
    if added + updated == 0 {
        cx.discard_change_events();
    }
    match (options.increments, last) {
        (true, Some(score)) => reply.double(score),
        (true, None) => reply.null(),
        (false, _) if options.counts_changed => reply.integer((added + updated) as i64),
        (false, _) => reply.integer(added as i64),
    }
    Ok(())
}
