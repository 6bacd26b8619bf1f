//! Reads the part of a value that a command in another slot needs, as its [`SourceRule`] says.
//!
//! ```text
//! *members key bytes filter    the members of a set or sorted set that are also in `filter`, which is a reply to *value or empty
//! *result  key bytes request   the sorted set that a request such as ZRANGESTORE would store; `key` is the source of that request
//! ```
//!
//! Both commands reply as [`VALUE`] does: with the encoded part, with its size if that is above `bytes`, or with null if there is no
//! such key.

use annulet_resp::OwnedArgs;
use annulet_store::Value;
use annulet_store::value::{
    AnyCollection, Collection, CollectionType, EncodedMembers, ScoredMembers, Set, SetEdit,
    SortedSet, SortedSetEdit,
};

use super::cross_slot::destination;
use super::{call, table};
use crate::api::context::OwnedValue;
use crate::api::prelude::*;
use crate::families::key::transfer::{VALUE, damaged, decode, decoding_cost, encode};

/// Reads the members of a value that are also in a filter.
pub(super) static VALUE_MEMBERS: Spec = Spec {
    name: "*members",
    summary: "Looks up members for a command in another slot.",
    arity: Arity::Exactly(4),
    run: Run::Keys(|cx, args, reply| read(cx, args, reply, filtered_value)),
    ..VALUE
};

/// Reads what a request would store. Its last argument comes from [`pack_request`].
pub(super) static VALUE_RESULT: Spec = Spec {
    name: "*result",
    summary: "Computes the result of a command in another slot.",
    run: Run::Keys(|cx, args, reply| read(cx, args, reply, result_of_request)),
    ..VALUE_MEMBERS
};

/// Returns a whole request as one argument.
pub(super) fn pack_request(request: Args<'_>) -> Vec<u8> {
    let mut packed = Vec::new();
    request.iter().for_each(|arg| EncodedMembers::push(&mut packed, arg));
    packed
}

/// Returns the encoded part of an existing key's value. It may write to the reply, which the caller discards.
type PartReader = fn(&mut Context<'_>, Args<'_>, &mut Reply<'_>) -> Result<Vec<u8>, Error>;

fn read(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>, part: PartReader) -> Outcome {
    let bytes_max = parse_integer(args.at(2)).ok_or_else(damaged)?;
    let start = reply.position();
    let encoded = cx.touch(args.at(1)).then(|| part(cx, args, reply)).transpose();
    reply.truncate(start);
    match encoded? {
        Some(encoded) if encoded.len() as i64 > bytes_max => reply.integer(encoded.len() as i64),
        Some(encoded) => reply.bulk(&encoded),
        None => reply.null(),
    }
    Ok(())
}

/// Returns the members that are in the filter. An empty set would count as a missing key, so the value's first member is returned if
/// there is no other. For a value of another type it returns an empty string, which causes the same `-WRONGTYPE`.
fn filtered_value(
    cx: &mut Context<'_>,
    args: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Vec<u8>, Error> {
    cx.budget(decoding_cost(args.iter().skip(3)))?;
    let filter = decode_filter(args.at(3), cx.now())?;
    let (part, omitted) = match &cx.value(args.at(1)).and_then(Value::collection) {
        Some(AnyCollection::Set(whole)) => {
            let whole = whole.view();
            let mut found: Vec<_> = members(&filter).filter(|it| whole.contains(it)).collect();
            found.extend(whole.iter().take(found.is_empty().into()));
            let mut part = Set::default();
            found.iter().for_each(|member| _ = part.apply(SetEdit::Add(member)));
            (OwnedValue::Collection(part.into()), whole.len() - found.len())
        }
        Some(AnyCollection::SortedSet(whole)) => {
            let whole = whole.view();
            let found = members(&filter).filter_map(|it| Some((whole.score(it)?, it)));
            let mut found: Vec<_> = found.collect();
            let first = whole.iter().map(|(member, score)| (score, member));
            found.extend(first.take(found.is_empty().into()));
            let mut part = SortedSet::default();
            part.apply(SortedSetEdit::Add(ScoredMembers::Given(&found)));
            (OwnedValue::Collection(part.into()), whole.len() - found.len())
        }
        _ => (OwnedValue::Copied(Vec::new()), 0),
    };
    Ok(encode(&part, Expiry::Never, omitted))
}

/// Runs the request with its destination in a temporary slot, and returns what it has stored there.
fn result_of_request(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Vec<u8>, Error> {
    let request: OwnedArgs = EncodedMembers::new(args.at(3)).iter().collect();
    let request = Some(request.as_args()).filter(|it| !it.is_empty()).ok_or_else(damaged)?;
    let spec = table::resolve(request)?;
    let destination =
        destination(spec, request).filter(|key| !cx.holds(key)).ok_or_else(damaged)?;
    let keys = spec.keys.positions(request).map(|at| request.at(at));
    let result: SortedSet = cx.with_foreign_values(keys, Vec::new(), |cx| {
        call::run(cx, spec, request, reply)?;
        cx.owned(destination)
    })?;
    Ok(encode(&OwnedValue::Collection(result.into()), Expiry::Never, 0))
}

/// Decodes a filter. A missing key and a string become an empty set.
fn decode_filter(filter: &[u8], now: UnixMillis) -> Result<AnyCollection, Error> {
    match decode(filter, now) {
        Some((OwnedValue::Collection(filter), _)) => Ok(filter),
        None if !filter.is_empty() => Err(damaged()),
        _ => Ok(Set::default().into()),
    }
}

/// Returns the members of a set or a sorted set, and nothing for another type.
fn members(value: &AnyCollection) -> impl Iterator<Item = &[u8]> {
    let plain = Set::of(value).into_iter().flat_map(|set| set.view().iter());
    let sorted = SortedSet::of(value).into_iter().flat_map(|set| set.view().iter());
    plain.chain(sorted.map(|(member, _)| member))
}
