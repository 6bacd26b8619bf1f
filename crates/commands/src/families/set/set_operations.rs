//! SINTER key [key ...], SUNION, SDIFF, SINTERSTORE destination key [key ...], SUNIONSTORE, SDIFFSTORE,
//! SINTERCARD numkeys key [key ...] [LIMIT limit]
//!
//! The intersection, the union or the difference of sets. The variants with STORE write it to a key and return its size;
//! SINTERCARD returns the size alone.
//!
//! > SADD {s}a 1 2 3
//! (integer) 3
//! > SADD {s}b 2 3 4
//! (integer) 3
//! > SINTER {s}a {s}b
//! 1) "2"
//! 2) "3"
//! > SDIFF {s}a {s}b
//! 1) "1"
//! > SUNIONSTORE {s}c {s}a {s}b
//! (integer) 4
//! > SINTERCARD 2 {s}a {s}b LIMIT 1
//! (integer) 1

use std::rc::Rc;

use annulet_store::value::{Collection, Set, SetEdit, SetView};
use foldhash::HashSet;

use crate::api::prelude::*;

pub(crate) const SINTER: Spec = Spec {
    name: "sinter",
    summary: "Returns the intersection of sets.",
    since: "1.0.0",
    group: Group::Set,
    arity: Arity::AtLeast(2),
    keys: Keys::Every { first: 1, step: 1 },
    flags: Flags::READ.and(Flags::ACCESS),
    run: Run::Keys(|cx, args, reply| list(cx, args, reply, intersection)),
    extras: &Extras { sources: SourceRule::Intersection, ..Extras::NONE },
};

pub(crate) const SUNION: Spec = Spec {
    name: "sunion",
    summary: "Returns the union of sets.",
    run: Run::Keys(|cx, args, reply| list(cx, args, reply, union)),
    extras: &Extras::NONE,
    ..SINTER
};

pub(crate) const SDIFF: Spec = Spec {
    name: "sdiff",
    summary: "Returns the members of a set that other sets do not have.",
    run: Run::Keys(|cx, args, reply| list(cx, args, reply, difference)),
    extras: &Extras { sources: SourceRule::Difference, ..Extras::NONE },
    ..SINTER
};

pub(crate) const SINTERSTORE: Spec = Spec {
    name: "sinterstore",
    summary: "Stores the intersection of sets in a key.",
    arity: Arity::AtLeast(3),
    keys: Keys::Into(1),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| store(cx, args, reply, intersection)),
    extras: &Extras { misses: MissRule::Always, ..*SINTER.extras },
    ..SINTER
};

pub(crate) const SUNIONSTORE: Spec = Spec {
    name: "sunionstore",
    summary: "Stores the union of sets in a key.",
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::OVERWRITE).and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| store(cx, args, reply, all_members)),
    extras: &Extras { sources: SourceRule::Whole, ..*SINTERSTORE.extras },
    ..SINTERSTORE
};

pub(crate) const SDIFFSTORE: Spec = Spec {
    name: "sdiffstore",
    summary: "Stores the members of a set that other sets do not have.",
    flags: SUNIONSTORE.flags,
    run: Run::Keys(|cx, args, reply| store(cx, args, reply, difference)),
    extras: &Extras { sources: SourceRule::Difference, ..*SINTERSTORE.extras },
    ..SINTERSTORE
};

pub(crate) const SINTERCARD: Spec = Spec {
    name: "sintercard",
    summary: "Counts the members in the intersection of sets.",
    since: "7.0.0",
    arity: Arity::AtLeast(3),
    keys: Keys::Counted(1),
    run: Run::Keys(count),
    ..SINTER
};

/// About the memory that a member takes in the lists and tables of a command, beside its own bytes.
const LISTED_MEMBER_BYTES: u64 = 64;

/// One of the combined sets.
struct Operand {
    set: Set,
    /// See [`Context::omitted_members`].
    omitted_members: usize,
}

impl Operand {
    fn view(&self) -> SetView<'_> {
        self.set.view()
    }
}

/// Combines sets, empty ones for missing keys, and passes each member to `emit`, until that returns false. Fails before it
/// begins if it has to be offloaded.
type SetOperation = fn(&mut Context<'_>, &[Rc<Operand>], &mut dyn FnMut(&[u8]) -> bool) -> Outcome;

fn intersection(
    cx: &mut Context<'_>,
    sets: &[Rc<Operand>],
    emit: &mut dyn FnMut(&[u8]) -> bool,
) -> Outcome {
    let mut sets = sets.to_vec();
    sets.sort_by_key(|set| set.view().len() + set.omitted_members);
    let Some((smallest, others)) = sets.split_first() else { return Ok(()) };
    budget(cx, &sets[..1], sets.len())?;
    let _ = smallest
        .view()
        .iter()
        .all(|member| !others.iter().all(|set| set.view().contains(member)) || emit(member));
    Ok(())
}

fn union(
    cx: &mut Context<'_>,
    sets: &[Rc<Operand>],
    emit: &mut dyn FnMut(&[u8]) -> bool,
) -> Outcome {
    budget(cx, sets, 1)?;
    let mut seen = HashSet::default();
    let mut members = sets.iter().flat_map(|set| set.view().iter());
    let _ = members.all(|member| !seen.insert(member) || emit(member));
    Ok(())
}

/// The union for a result that drops duplicates by itself: it may pass a member to `emit` several times.
fn all_members(
    cx: &mut Context<'_>,
    sets: &[Rc<Operand>],
    emit: &mut dyn FnMut(&[u8]) -> bool,
) -> Outcome {
    budget(cx, sets, 1)?;
    let _ = sets.iter().flat_map(|set| set.view().iter()).all(emit);
    Ok(())
}

fn difference(
    cx: &mut Context<'_>,
    sets: &[Rc<Operand>],
    emit: &mut dyn FnMut(&[u8]) -> bool,
) -> Outcome {
    let Some((first, others)) = sets.split_first() else { return Ok(()) };
    budget(cx, &sets[..1], sets.len())?;
    let _ = first
        .view()
        .iter()
        .all(|member| others.iter().any(|set| set.view().contains(member)) || emit(member));
    Ok(())
}

/// Declares the cost of looking up each member of `scanned` in `lookups` sets.
fn budget(cx: &mut Context<'_>, scanned: &[Rc<Operand>], lookups: usize) -> Outcome {
    cx.budget(Cost::Lookups(scanned.iter().map(|set| set.view().len() * lookups).sum()))?;
    cx.budget(Cost::Bytes(scanned.iter().map(|it| it.set.heap_bytes() as usize * lookups).sum()))
}

/// Returns the sets of some keys. This is cheap: large ones are shared.
fn sets<'a>(
    cx: &mut Context<'_>,
    keys: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<Rc<Operand>>, Error> {
    super::load_operands(keys, |key| {
        Ok(Operand { set: cx.owned(key)?, omitted_members: cx.omitted_members(key) })
    })
}

fn list(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    combine: SetOperation,
) -> Outcome {
    let sets = sets(cx, args.iter().skip(1))?;
    let mut members = Vec::new();
    let mut bytes = 0;
    let bytes_max = cx.result_bytes_max();
    combine(cx, &sets, &mut |member| {
        members.push(member.to_vec());
        bytes += member.len() as u64 + LISTED_MEMBER_BYTES;
        bytes <= bytes_max
    })?;
    cx.check_result(bytes)?;
    reply.set(members.len());
    members.iter().for_each(|member| reply.bulk(member));
    Ok(())
}

fn store(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    combine: SetOperation,
) -> Outcome {
    let sets = sets(cx, args.iter().skip(2))?;
    let mut result = Set::default();
    let bytes_max = cx.result_bytes_max();
    combine(cx, &sets, &mut |member| {
        result.apply(SetEdit::Add(member));
        result.heap_bytes() <= bytes_max
    })?;
    cx.check_result(result.heap_bytes())?;
    reply.integer(result.view().len() as i64);
    cx.put_collection(args.at(1), result, Expiry::Never);
    Ok(())
}

fn count(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let keys = parse_usize(args.at(1))
        .filter(|keys| *keys > 0)
        .ok_or_else(|| Error::other("ERR numkeys should be greater than 0"))?;
    if keys > args.len() - 2 {
        return Err(Error::other("ERR Number of keys can't be greater than number of args"));
    }
    let limit = super::parse_limit(args, 2 + keys)?;
    let sets = sets(cx, args.iter().skip(2).take(keys))?;
    let mut count = 0_usize;
    intersection(cx, &sets, &mut |_| {
        count += 1;
        count != limit
    })?;
    reply.integer(count as i64);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use annulet_store::{Db, UnixMillis};

    use super::*;

    fn set(members: &[&str]) -> Operand {
        let mut set = Set::default();
        for member in members {
            set.apply(SetEdit::Add(member.as_bytes()));
        }
        Operand { set, omitted_members: 0 }
    }

    fn empty_context() -> Context<'static> {
        Context::new(UnixMillis(0), Db::default(), [])
    }

    fn combined(combine: SetOperation, sets: &[Rc<Operand>]) -> BTreeSet<String> {
        let mut members = BTreeSet::new();
        combine(&mut empty_context(), sets, &mut |member| {
            assert!(members.insert(String::from_utf8_lossy(member).into_owned()), "once");
            true
        })
        .expect("small sets");
        members
    }

    #[test]
    fn sets_are_combined_and_no_member_is_shown_twice() {
        let sets = [set(&["a", "b", "c"]), set(&["b", "c", "d"]), set(&["c", "x"])].map(Rc::new);
        let is = |members: &[&str]| members.iter().map(|it| (*it).to_owned()).collect();
        assert_eq!(combined(intersection, &sets), is(&["c"]));
        assert_eq!(combined(union, &sets), is(&["a", "b", "c", "d", "x"]));
        assert_eq!(combined(difference, &sets), is(&["a"]));
    }

    #[test]
    fn slow_combinations_are_offloaded_before_they_begin() {
        let mut large = Set::default();
        for number in 0..5_000_u32 {
            large.apply(SetEdit::Add(&number.to_le_bytes()));
        }
        let large = Rc::new(Operand { set: large, omitted_members: 0 });
        let sets = vec![large; 4];
        for combine in [intersection, union, all_members, difference] {
            let mut cx = empty_context();
            cx.limit_cost();
            assert_eq!(
                combine(&mut cx, &sets, &mut |_| panic!("it has begun")),
                Err(Error::NeedsOffload)
            );
        }
    }
}
