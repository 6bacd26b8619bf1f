//! SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination], SORT_RO without STORE
//!
//! Returns the members of a list, a set or a sorted set in the order of their numbers, or of their bytes with ALPHA. With BY,
//! the values of other keys decide: the `*` of the pattern stands for the member, and `->field` behind it names a field of a
//! hash. GET returns such values in place of the members, `GET #` the members themselves. More than 50,000 members are refused,
//! since the slot is locked while they are sorted.
//!
//! > RPUSH {s}list 3 1 2
//! (integer) 3
//! > SORT {s}list
//! 1) "1"
//! 2) "2"
//! 3) "3"
//! > MSET {s}weight1 9 {s}weight2 8 {s}weight3 7
//! OK
//! > SORT {s}list BY {s}weight* GET # GET {s}weight* LIMIT 0 2
//! 1) "3"
//! 2) "7"
//! 3) "2"
//! 4) "8"
//! > SORT {s}list DESC STORE {s}sorted
//! (integer) 3
//! > SORT_RO {s}sorted BY nosort
//! 1) "3"
//! 2) "2"
//! 3) "1"

mod options;
mod pattern;

use std::cmp::Ordering;

use annulet_store::Value;
use annulet_store::value::{ByteStrings, Collection, List, ListEdit, Set, SortedSet, Type};

use self::options::Sort;
use self::pattern::Looked;
use crate::api::prelude::*;
use crate::util::double;

pub(crate) const SORT: Spec = Spec {
    name: "sort",
    summary: "Sorts the members of a list, a set or a sorted set, and may store the result.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::AtLeast(2),
    keys: Keys::Sort { stores: true },
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::SORTS)
        .and(Flags::DANGEROUS)
        .and(Flags::OVERWRITE)
        .and(Flags::UPDATE),
    run: Run::Keys(run),
};

pub(crate) const SORT_RO: Spec = Spec {
    name: "sort_ro",
    summary: "Sorts the members of a list, a set or a sorted set.",
    since: "7.0.0",
    keys: Keys::Sort { stores: false },
    flags: Flags::READ.and(Flags::ACCESS).and(Flags::SORTS).and(Flags::DANGEROUS),
    ..SORT
};

/// Most members that are sorted: the slot is locked meanwhile.
const MEMBERS_MAX: usize = 50_000;

/// What a member is compared by.
#[derive(Debug)]
enum Weight {
    Number(f64),
    /// `None` comes first: the key that the pattern names does not exist.
    Text(Option<Vec<u8>>),
    /// The member itself is compared.
    Member,
}

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let sort = Sort::parse(cx, args)?;
    if sort.by.is_none() && sort.gets.is_empty() {
        // Patterns name keys that only the locked slot has.
        let len = cx.value(args.at(1)).and_then(len).unwrap_or_default();
        cx.budget(Cost::Lookups(len))?;
    }
    let mut members = members(cx, args.at(1), &sort)?;
    let mut looked = Looked::default();
    if sort.orders {
        let mut weighted = Vec::with_capacity(members.len());
        for member in members {
            weighted.push((weight(cx, (&sort, &mut looked), &member)?, member));
        }
        weighted.sort_by(|a, b| match sort.is_descending {
            true => compare(b, a),
            false => compare(a, b),
        });
        members = weighted.into_iter().map(|(_, member)| member).collect();
    }
    let members = &members[sort.range(members.len())];
    let Some(destination) = sort.destination else {
        reply.array(members.len() * sort.gets.len().max(1));
        for member in members {
            if sort.gets.is_empty() {
                reply.bulk(member);
            }
            for pattern in &sort.gets {
                match looked.value(cx, pattern, member)? {
                    Some(value) => reply.bulk(&value),
                    None => reply.null(),
                }
            }
        }
        return Ok(());
    };
    store(cx, (&sort, &mut looked), members, destination, reply)
}

/// Returns the members of a key, in the order in which they lie there.
fn members(cx: &mut Context<'_>, key: &[u8], sort: &Sort<'_>) -> Result<Vec<Vec<u8>>, Error> {
    let Some(value) = cx.value(key) else { return Ok(Vec::new()) };
    let len = len(value).ok_or(Error::WrongType)?;
    if len > MEMBERS_MAX {
        let text = format!("ERR {len} members are too many to sort: at most {MEMBERS_MAX}");
        return Err(Error::Other(text));
    }
    let mut members: Vec<_> = match value.type_of() {
        Type::List => value.view::<List>().map(|list| list.iter().map(<[u8]>::to_vec).collect()),
        Type::Set => value.view::<Set>().map(|set| set.iter().map(<[u8]>::to_vec).collect()),
        _ => value
            .view::<SortedSet>()
            .map(|set| set.range(0..set.len()).map(|(member, _)| member.to_vec()).collect()),
    }
    .unwrap_or_default();
    if !sort.orders && value.type_of() == Type::Set {
        // Its members have no order of their own.
        members.sort_unstable();
    }
    if !sort.orders && sort.is_descending {
        members.reverse();
    }
    Ok(members)
}

fn len(value: Value<'_>) -> Option<usize> {
    match value.type_of() {
        Type::List => value.view::<List>().map(|list| list.len()),
        Type::Set => value.view::<Set>().map(|set| set.len()),
        Type::SortedSet => value.view::<SortedSet>().map(|set| set.len()),
        Type::String | Type::Hash | Type::Stream => None,
    }
}

fn weight(
    cx: &mut Context<'_>,
    (sort, looked): (&Sort<'_>, &mut Looked),
    member: &[u8],
) -> Result<Weight, Error> {
    let value = match sort.by {
        Some(pattern) => looked.value(cx, pattern, member)?,
        None if sort.is_alphabetic => return Ok(Weight::Member),
        None => Some(member.to_vec()),
    };
    if sort.is_alphabetic {
        return Ok(Weight::Text(value));
    }
    let number = value.map_or(Some(0.0), |value| double::parse_weight(&value));
    number.map(Weight::Number).ok_or_else(|| {
        Error::Other("ERR One or more scores can't be converted into double".to_owned())
    })
}

fn compare((a, member_a): &(Weight, Vec<u8>), (b, member_b): &(Weight, Vec<u8>)) -> Ordering {
    match (a, b) {
        (Weight::Number(a), Weight::Number(b)) => {
            a.partial_cmp(b).unwrap_or(Ordering::Equal).then_with(|| member_a.cmp(member_b))
        }
        (Weight::Text(a), Weight::Text(b)) => a.cmp(b),
        _ => member_a.cmp(member_b),
    }
}

/// Stores the result as a list and replies with its length.
fn store(
    cx: &mut Context<'_>,
    (sort, looked): (&Sort<'_>, &mut Looked),
    members: &[Vec<u8>],
    destination: &[u8],
    reply: &mut Reply<'_>,
) -> Outcome {
    let values: Vec<Vec<u8>> = match sort.gets.is_empty() {
        true => members.to_vec(),
        false => members
            .iter()
            .flat_map(|member| sort.gets.iter().map(move |pattern| (pattern, member)))
            .map(|(pattern, member)| Ok(looked.value(cx, pattern, member)?.unwrap_or_default()))
            .collect::<Result<_, Error>>()?,
    };
    let words: Vec<&[u8]> = values.iter().map(Vec::as_slice).collect();
    let mut list = List::default();
    list.apply(ListEdit::PushBack(ByteStrings::Given(&words)));
    match words.is_empty() {
        true => drop(cx.remove(destination)),
        false => cx.put_collection(destination, list, Expiry::Never),
    }
    reply.integer(words.len() as i64);
    Ok(())
}
