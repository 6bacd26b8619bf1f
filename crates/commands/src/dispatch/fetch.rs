//! The plan of a command such as SUNIONSTORE, which changes at most one key and reads whole values.
//!
//! The first pass gets the small sources, and the sizes of the large ones. The second pass gets the large sources outside the command's
//! [home slot](super::cross_slot), where it then runs. In an intersection or a difference, a small source can be the *filter* of the large
//! ones. The second pass then gets only those of their members that are in the filter.

use std::collections::BTreeMap;

use annulet_resp::encoded::{integer_of, string_of};
use annulet_ring::Slot;

use super::cross_slot::{destination, home_slot_request};
use super::partial_values::pack_request;
use crate::api::prelude::*;
use crate::families::key::transfer::ANY_BYTES;

/// The first pass gets values of up to this many bytes of memory, which includes every HyperLogLog.
const SMALL_BYTES_MAX: usize = 20 * 1024;
/// The first pass gets about this many bytes. With many keys, their values therefore count as large unless they are tiny.
const FIRST_PASS_BYTES: usize = 256 * 1024;
/// The first pass always gets a value of up to this many bytes, which costs little more than its key does.
const TINY_BYTES_MAX: usize = 256;
/// A value is filtered only if it is more than this many times as large as the filter. A smaller value is about as cheap to copy.
const FILTERED_RATIO_MIN: usize = 4;

/// The reply of the first pass for each source: its encoded value, its size if it is large, or null.
type Sources<'a> = BTreeMap<(Slot, &'a [u8]), Vec<u8>>;

pub(super) fn plan(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let db = cx.db();
    let rule = spec.extras.sources;
    let destination = destination(spec, args);
    let keys: Vec<_> =
        spec.keys.positions(args).map(|at| (db.slot_of(args.at(at)), args.at(at))).collect();
    // A command with a filter has its destination, if any, as its first key.
    let filters = match (rule, &keys[usize::from(destination.is_some())..]) {
        (SourceRule::Intersection, sources) => sources,
        (SourceRule::Difference, sources) => &sources[..1],
        (SourceRule::Whole | SourceRule::Selection, _) => &[],
    };
    let home = destination.map(|key| db.slot_of(key));
    let wanted = keys.iter().filter(|(slot, _)| Some(*slot) != home).chain(filters);
    let mut sources: Sources<'_> = wanted.map(|key| (*key, Vec::new())).collect();
    let selection = (rule == SourceRule::Selection).then(|| pack_request(args));
    let ask = |calls: OwnerCalls, key: &[u8], bytes_max: &[u8]| match &selection {
        Some(request) => calls.with(&[b"*result", key, bytes_max, request]),
        None => calls.with(&[b"*value", key, bytes_max]),
    };
    let share = (FIRST_PASS_BYTES / sources.len().max(1))
        .clamp(TINY_BYTES_MAX, SMALL_BYTES_MAX)
        .to_string();
    let calls = OwnerCalls::new(cx, CallMode::Probe);
    let calls = sources.keys().fold(calls, |calls, (_, key)| ask(calls, key, share.as_bytes()));
    store_replies(sources.values_mut(), cx.call_owners(calls)?)?;

    let home = home.unwrap_or_else(|| largest_slot(&sources));
    let filter = filters.iter().map(|key| (bytes(&sources[key]), *key)).min();
    let filtered_min =
        filter.map_or(usize::MAX, |(bytes, _)| bytes.saturating_mul(FILTERED_RATIO_MIN));
    let is_filtered = |(slot, _): &(Slot, &[u8]), value: &[u8]| {
        *slot != home && integer_of(value).is_some() && bytes(value) > filtered_min
    };
    let filter = filter.filter(|_| sources.iter().any(|(key, value)| is_filtered(key, value)));
    sources.retain(|key, _| key.0 != home || filter.is_some_and(|it| it.1 == *key));
    let needed = |(key, value): (_, &Vec<u8>)| match filter {
        Some((filter_bytes, _)) if is_filtered(key, value) => 2 * filter_bytes,
        _ => bytes(value),
    };
    cx.budget_fetch(sources.iter().map(|it| it.0.1.len() + needed(it)).sum())?;

    let (filtered, whole): (Vec<_>, Vec<_>) = sources
        .iter_mut()
        .filter(|(_, value)| integer_of(value).is_some())
        .partition(|(key, value)| is_filtered(key, value));
    let filtered: Vec<_> = filtered.into_iter().map(|(key, _)| *key).collect();
    let calls = OwnerCalls::new(cx, CallMode::Probe);
    let calls = whole.iter().fold(calls, |calls, ((_, key), _)| ask(calls, key, ANY_BYTES));
    store_replies(whole.into_iter().map(|(_, value)| value), cx.call_owners(calls)?)?;
    if let Some((_, filter)) = filter {
        let members = string_of(&sources[&filter]).unwrap_or_default();
        let calls = OwnerCalls::new(cx, CallMode::Probe);
        let calls = filtered
            .iter()
            .fold(calls, |it, (_, key)| it.with(&[b"*members", key, ANY_BYTES, members]));
        let parts = sources.iter_mut().filter(|(key, _)| filtered.binary_search(key).is_ok());
        store_replies(parts.map(|(_, value)| value), cx.call_owners(calls)?)?;
    }

    let mut request = home_slot_request(spec, args, db, home);
    for ((_, key), value) in sources.into_iter().filter(|((slot, _), _)| *slot != home) {
        string_of(&value)
            .into_iter()
            .flat_map(|value| [key, value])
            .for_each(|it| request.push(it));
    }
    let mut calls =
        OwnerCalls::new(cx, if spec.is_write() { OwnerCalls::WRITE } else { CallMode::Read });
    calls.version = reply.version();
    // The first key of the internal request is in the home slot.
    calls.add(request.as_args().at(2), request.as_args().iter());
    drop(request);
    let [result] = cx.call_each(calls)?;
    reply.raw(&result);
    Ok(())
}

/// Stores the reply for each source. Fails with the first one that is an error.
fn store_replies<'s>(
    sources: impl Iterator<Item = &'s mut Vec<u8>>,
    replies: Vec<Vec<u8>>,
) -> Outcome {
    for (source, reply) in sources.zip(replies) {
        successful(&reply)?;
        *source = reply;
    }
    Ok(())
}

/// Returns about how many bytes a source has.
fn bytes(source: &[u8]) -> usize {
    integer_of(source).map_or(source.len(), |bytes| bytes as usize)
}

/// Returns the slot in which a read costs least, which is the one with the most bytes.
fn largest_slot(sources: &Sources<'_>) -> Slot {
    let mut slots = BTreeMap::<Slot, usize>::new();
    for ((slot, _), source) in sources {
        *slots.entry(*slot).or_default() += bytes(source);
    }
    slots.into_iter().max_by_key(|(_, bytes)| *bytes).map_or(Slot::FIRST, |(slot, _)| slot)
}
