//! SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination], SORT_RO without STORE
//!
//! Returns the members of a list, a set or a sorted set in the order of their numbers, or of their bytes with ALPHA. With BY,
//! the values of other keys decide: the `*` of the pattern stands for the member, and `->field` after it names a field of a
//! hash. GET returns such values in place of the members, `GET #` the members themselves.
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
use std::collections::hash_map::{Entry, HashMap};

use annulet_resp::encoded::{elements, string_of};
use annulet_store::value::{
    AnyCollection, ByteStrings, Collection, List, ListEdit, Set, SortedSet,
};

use self::options::SortOptions;
use self::pattern::PatternReader;
use super::transfer::encode;
use crate::api::context::OwnedValue;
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
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, true)),
    extras: &Extras {
        events: EventRule::SortStore,
        misses: MissRule::Always,
        plan: Some(plan),
        ..Extras::NONE
    },
};

pub(crate) const SORT_RO: Spec = Spec {
    name: "sort_ro",
    summary: "Sorts the members of a list, a set or a sorted set.",
    since: "7.0.0",
    keys: Keys::Sort { stores: false },
    flags: Flags::READ.and(Flags::ACCESS).and(Flags::SORTS).and(Flags::DANGEROUS),
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, false)),
    extras: &Extras { plan: Some(plan), ..Extras::NONE },
    ..SORT
};

/// Without `maxmemory`, a stored result may be this many bytes larger than all values of its slot.
const GROWTH_BYTES_MAX: u64 = 512 << 20;

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, may_store: bool) -> Outcome {
    let options = SortOptions::parse(cx, args, may_store)?;
    let key = args.at(1);
    let source =
        cx.value(key).map(|value| value.collection().ok_or(Error::WrongType)).transpose()?;
    let len = cx.value_len(key);
    let bytes = cx.value_bytes(key);
    cx.budget(Cost::Lookups(len.saturating_mul(options.gets.len())))?;
    cx.budget(Cost::Bytes(bytes))?;
    // Each member is listed, and then listed again with its weight.
    cx.check_result((len * size_of::<(&[u8], f64, &[u8])>()) as u64)?;
    let members = source.as_ref().map_or(Ok(Vec::new()), |source| members(source, &options))?;
    finish(cx, &options, members, reply)
}

/// Fetches the members, and sorts them on the node of the client.
fn plan(cx: &mut Context<'_>, spec: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = SortOptions::parse(cx, args, spec.is_write())?;
    let calls =
        OwnerCalls::new(cx, CallMode::Read).with(&[b"SORT_RO", args.at(1), b"BY", b"nosort"]);
    let [listed] = cx.call_each(calls)?;
    let members: Vec<_> = elements(successful(&listed)?).filter_map(string_of).collect();
    cx.budget(Cost::Lookups(members.len().saturating_mul(options.gets.len())))?;
    finish(cx, &options, members, reply)
}

/// Sorts the members, and returns or stores the result.
fn finish(
    cx: &mut Context<'_>,
    options: &SortOptions<'_>,
    mut members: Vec<&[u8]>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if options.is_sorted {
        sort(cx, options, &mut members)?;
    } else if options.is_descending {
        members.reverse();
    }
    let members = &members[options.range(members.len())];
    if let Some(destination) = options.destination {
        let list = to_list(cx, options, members)?;
        reply.integer(list.view().len() as i64);
        if !cx.holds(destination) {
            let value = encode(&OwnedValue::Collection(list.into()), Expiry::Never, 0);
            cx.budget_fetch(value.len())?;
            let call: &[&[u8]] = match members.is_empty() {
                true => &[b"DEL", destination],
                false => &[b"*sort-to", destination, b"1", &value],
            };
            cx.write_all(OwnerCalls::new(cx, OwnerCalls::WRITE).with(call))?;
        } else if members.is_empty() {
            cx.remove(destination);
        } else {
            cx.put_collection(destination, list, Expiry::Never);
        }
        return Ok(());
    }
    reply.array(members.len() * options.gets.len());
    for_each_value(cx, options, members, |value| {
        reply.bulk_or_null(value);
        reply.check_room(0)
    })
}

/// Returns the members of a list, a set or a sorted set, in their own order.
fn members<'v>(
    source: &'v AnyCollection,
    options: &SortOptions<'_>,
) -> Result<Vec<&'v [u8]>, Error> {
    if let Some(list) = view::<List>(source) {
        return Ok(list.iter().collect());
    }
    if let Some(set) = view::<SortedSet>(source) {
        return Ok(set.iter().map(|(member, _)| member).collect());
    }
    let mut members: Vec<_> = view::<Set>(source).ok_or(Error::WrongType)?.iter().collect();
    if !options.is_sorted {
        // A set has no order of its own.
        members.sort_unstable();
    }
    Ok(members)
}

fn view<T: Collection>(source: &AnyCollection) -> Option<T::View<'_>> {
    T::of(source).map(T::view)
}

fn sort(cx: &mut Context<'_>, options: &SortOptions<'_>, members: &mut Vec<&[u8]>) -> Outcome {
    let directed = |order: Ordering| if options.is_descending { order.reverse() } else { order };
    let mut reader = PatternReader::new(cx, options.by.as_slice(), members)?;
    if !options.is_alphabetic {
        let mut weighted = Vec::with_capacity(members.len());
        for member in members.drain(..) {
            let value = reader.value(cx, options.by.unwrap_or(b"#"), member)?;
            let weight = value.map_or(Some(0.0), |value| double::parse_weight(&value));
            let text = "ERR One or more scores can't be converted into double";
            weighted.push((weight.ok_or_else(|| Error::other(text))?, member));
        }
        weighted.sort_unstable_by(|a, b| directed(a.partial_cmp(b).unwrap_or(Ordering::Equal)));
        members.extend(weighted.into_iter().map(|(_, member)| member));
    } else if let Some(pattern) = options.by {
        // Equal members share one weight, so the weights take no more memory than the plain values that they are read from.
        // Only compressed values can exceed this limit.
        let mut room_bytes = cx.temporary_bytes_max().max(cx.entry_bytes());
        let mut weights = HashMap::new();
        for member in members.iter() {
            if let Entry::Vacant(entry) = weights.entry(*member) {
                let weight = entry.insert(reader.value(cx, pattern, member)?);
                room_bytes = room_bytes.saturating_sub(weight.as_ref().map_or(0, Vec::len) as u64);
                if room_bytes == 0 && cx.has_compressed_values() {
                    let text = "OOM the values of SORT BY are too large to compare; sort by shorter values, or give the node more memory";
                    return Err(Error::Restriction(text.to_owned()));
                }
            }
        }
        let mut weighted: Vec<_> =
            members.drain(..).map(|member| (&weights[member], member)).collect();
        weighted.sort_by(|a, b| if a.1 == b.1 { Ordering::Equal } else { directed(a.0.cmp(b.0)) });
        members.extend(weighted.into_iter().map(|(_, member)| member));
    } else {
        members.sort_unstable_by(|a, b| directed(a.cmp(b)));
    }
    Ok(())
}

/// Passes the value of each GET pattern for each member to `emit`.
fn for_each_value(
    cx: &mut Context<'_>,
    options: &SortOptions<'_>,
    members: &[&[u8]],
    mut emit: impl FnMut(Option<&[u8]>) -> Outcome,
) -> Outcome {
    let mut reader = PatternReader::new(cx, &options.gets, members)?;
    for member in members {
        for pattern in &options.gets {
            emit(reader.value(cx, pattern, member)?.as_deref())?;
        }
    }
    Ok(())
}

/// Returns the result for STORE. Its size is limited, because GET can repeat one value any number of times.
fn to_list(
    cx: &mut Context<'_>,
    options: &SortOptions<'_>,
    members: &[&[u8]],
) -> Result<List, Error> {
    let bytes_max = match cx.maxmemory() {
        0 => cx.entry_bytes() + GROWTH_BYTES_MAX,
        bytes => bytes.min(cx.temporary_bytes_max()),
    };
    let mut list = List::default();
    for_each_value(cx, options, members, |value| {
        list.apply(ListEdit::PushBack(ByteStrings::Given(&[value.unwrap_or_default()])));
        if list.heap_bytes() > bytes_max {
            let text = "OOM the result of SORT is too large to store; use LIMIT, or give the node more memory";
            return Err(Error::Restriction(text.to_owned()));
        }
        Ok(())
    })?;
    Ok(list)
}
