//! The plans of SCAN, KEYS, DBSIZE, RANDOMKEY and FLUSHDB in an interactive transaction.
//!
//! Each reads all slots as it does outside a transaction, so it is no snapshot. Its result is then corrected for the keys that the
//! transaction has created or removed.

use annulet_resp::OwnedArgs;
use annulet_resp::encoded::{elements, integer_of, string_of};

use crate::api::database::check_nested_flushall;
use crate::api::plans::NO_TYPE;
use crate::api::prelude::*;
use crate::families::key::scan::ScanArgs;
use crate::util::glob::Glob;

/// A call of SCAN looks at this many keys at least. Scripts loop with the default of 10, and each call takes a round trip.
const SCAN_COUNT_MIN: usize = 1000;

/// RANDOMKEY lists all keys after this many draws have hit keys that the transaction has removed.
const DRAWS_MAX: usize = 16;

pub(super) fn plan(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    check_nested_flushall(spec)?;
    let Run::Slots { check, selection, .. } = spec.run else { return scan(cx, args, reply) };
    check(args)?;
    match selection {
        SlotSelection::CountOnly => {
            let committed = integer_of(&cx.read_all_slots(args.to_owned())?).unwrap_or(0);
            let written = written_keys(cx, |_| true)?;
            let mut count = |mode| {
                Ok::<_, Error>(
                    types(cx, mode, &written)?.iter().filter(|it| *it != NO_TYPE).count() as i64,
                )
            };
            reply.integer(
                (committed + count(CallMode::Probe)? - count(CallMode::Committed)?).max(0),
            );
        }
        SlotSelection::Random => reply.bulk_or_null(random_key(cx, args)?),
        SlotSelection::Occupied => write_keys(&list(cx, args.at(1))?, reply),
        SlotSelection::All => {
            let mut calls = OwnerCalls::new(cx, OwnerCalls::WRITE);
            for key in list(cx, b"*")? {
                cx.note_written_key(&key)?;
                calls = calls.with(&[b"*flush", &key]);
            }
            cx.write_all(calls)?;
            reply.ok();
        }
    }
    Ok(())
}

fn scan(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let scan = ScanArgs::parse(args)?;
    let mut request = args.to_owned();
    request.push(b"COUNT");
    request.push(scan.count.max(SCAN_COUNT_MIN).to_string().as_bytes());
    let page = cx.read_all_slots(request)?;
    let mut parts = elements(&page);
    let cursor = parts.next().and_then(string_of).unwrap_or_default();
    let mut keys = surviving(cx, parts.next().unwrap_or_default(), scan.type_name)?;
    if cursor == b"0" {
        keys.append(&mut created(cx, scan.pattern.as_ref(), scan.type_name)?);
    }
    reply.array(2);
    reply.bulk(cursor);
    write_keys(&keys, reply);
    Ok(())
}

fn random_key(cx: &mut Context<'_>, args: Args<'_>) -> Result<Option<Vec<u8>>, Error> {
    for _ in 0..DRAWS_MAX {
        let drawn = [b"*1\r\n", &cx.read_all_slots(args.to_owned())?[..]].concat();
        if let Some(key) = surviving(cx, &drawn, None)?.pop() {
            return Ok(Some(key));
        }
    }
    let mut keys = list(cx, b"*")?;
    let random = cx.nested()?.supervisor.random() as usize;
    Ok(random.checked_rem(keys.len()).map(|index| keys.swap_remove(index)))
}

/// Returns the keys that match a pattern.
fn list(cx: &mut Context<'_>, pattern: &[u8]) -> Result<Vec<Vec<u8>>, Error> {
    let committed = cx.read_all_slots(OwnedArgs::from_iter([b"KEYS", pattern]))?;
    cx.budget(Cost::Bytes(8 * committed.len()))?;
    let mut keys = surviving(cx, &committed, None)?;
    keys.append(&mut created(cx, Some(&Glob::new(pattern)?), None)?);
    Ok(keys)
}

/// Returns the keys of an encoded array, except for those that the transaction has removed or given another type than `wanted`.
fn surviving(
    cx: &mut Context<'_>,
    array: &[u8],
    wanted: Option<&[u8]>,
) -> Result<Vec<Vec<u8>>, Error> {
    let written_keys = &cx.nested()?.written_keys;
    let keys = elements(array).filter_map(string_of).map(<[u8]>::to_vec);
    let (written, mut keys): (Vec<_>, Vec<_>) = keys.partition(|key| written_keys.contains(key));
    let types = types(cx, CallMode::Probe, &written)?;
    keys.extend(written.into_iter().zip(types).filter(|it| fits(&it.1, wanted)).map(|it| it.0));
    Ok(keys)
}

/// Returns the keys that fit a pattern and a type only because the transaction has written them.
fn created(
    cx: &mut Context<'_>,
    pattern: Option<&Glob<'_>>,
    wanted: Option<&[u8]>,
) -> Result<Vec<Vec<u8>>, Error> {
    let keys = written_keys(cx, |key| pattern.is_none_or(|it| it.matches(key)))?;
    let before = types(cx, CallMode::Committed, &keys)?;
    let types = before.into_iter().zip(types(cx, CallMode::Probe, &keys)?);
    let is_new = |(before, now): &(Vec<u8>, Vec<u8>)| fits(now, wanted) && !fits(before, wanted);
    Ok(keys.into_iter().zip(types).filter(|it| is_new(&it.1)).map(|it| it.0).collect())
}

fn written_keys(
    cx: &mut Context<'_>,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Vec<Vec<u8>>, Error> {
    Ok(cx.nested()?.written_keys.iter().filter(|key| is_wanted(key)).cloned().collect())
}

/// Returns the reply to TYPE for each key.
fn types(cx: &mut Context<'_>, mode: CallMode, keys: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Error> {
    let calls = OwnerCalls::new(cx, mode);
    cx.call_owners(keys.iter().fold(calls, |calls, key| calls.with(&[b"TYPE", key])))
}

/// Returns whether a reply to TYPE stands for an existing key, of the `wanted` type if there is one.
fn fits(reply: &[u8], wanted: Option<&[u8]>) -> bool {
    reply != NO_TYPE && wanted.is_none_or(|it| reply[1..].trim_ascii_end().eq_ignore_ascii_case(it))
}

fn write_keys(keys: &[Vec<u8>], reply: &mut Reply<'_>) {
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}
