//! Writes a payload.

use annulet_store::value::{AnyCollection, Collection, Hash};
use annulet_store::{UnixMillis, Value};

use super::{CHECKSUM, stream_write, types};

/// The version that payloads name: one that every Redis and every Valkey takes, whatever it writes itself.
const VERSION: u16 = 9;

/// No more strings are written to a payload of this length in bytes: no reply can hold it.
const BYTES_MAX: usize = 600 * 1024 * 1024;

/// Returns the payload of a value. Fields of a hash that have expired at `now` are left out.
pub(crate) fn write(value: Value<'_>, now: UnixMillis) -> Vec<u8> {
    let mut out = Vec::new();
    match (value, value.collection()) {
        (Value::String(value), _) => {
            out.push(types::STRING);
            write_string(&mut out, value);
        }
        (_, Some(AnyCollection::List(list))) => {
            write_strings(&mut out, types::LIST, list.view().len(), list.view().iter());
        }
        (_, Some(AnyCollection::Set(set))) => {
            write_strings(&mut out, types::SET, set.view().len(), set.view().iter());
        }
        (_, Some(AnyCollection::SortedSet(set))) => {
            out.push(types::SORTED_SET);
            write_number(&mut out, set.view().len() as u64);
            for (member, score) in set.view().iter() {
                write_string(&mut out, member);
                out.extend(score.to_le_bytes());
            }
        }
        (_, Some(AnyCollection::Hash(hash))) => write_hash(&mut out, &hash, now),
        (_, Some(AnyCollection::Stream(stream))) => stream_write::write(&mut out, stream.view()),
        (_, None) => {}
    }
    out.extend(VERSION.to_le_bytes());
    let sum = CHECKSUM.checksum(&out);
    out.extend(sum.to_le_bytes());
    out
}

fn write_strings<'v>(
    out: &mut Vec<u8>,
    kind: u8,
    count: usize,
    strings: impl Iterator<Item = &'v [u8]>,
) {
    out.push(kind);
    write_number(out, count as u64);
    strings.for_each(|string| write_string(out, string));
}

fn write_hash(out: &mut Vec<u8>, hash: &Hash, now: UnixMillis) {
    let fields = || hash.view().iter(now);
    let first_deadline = fields().filter_map(|field| field.deadline).min();
    match first_deadline {
        Some(first) => {
            out.push(types::HASH_WITH_DEADLINES);
            out.extend(first.0.to_le_bytes());
        }
        None => out.push(types::HASH),
    }
    write_number(out, fields().count() as u64);
    for field in fields() {
        if let Some(first) = first_deadline {
            write_number(out, field.deadline.map_or(0, |deadline| deadline.0 - first.0 + 1));
        }
        write_string(out, field.name);
        write_string(out, field.value);
    }
}

/// Writes a string, unless the payload is too long for a reply already.
pub(super) fn write_string(out: &mut Vec<u8>, string: &[u8]) {
    write_number(out, string.len() as u64);
    if out.len() <= BYTES_MAX {
        out.extend_from_slice(string);
    }
}

/// Writes a length or another number in as few bytes as it needs.
pub(super) fn write_number(out: &mut Vec<u8>, number: u64) {
    match number {
        0..0x40 => out.push(number as u8),
        0x40..0x4000 => out.extend((number as u16 | 0x4000).to_be_bytes()),
        _ => match u32::try_from(number) {
            Ok(number) => {
                out.push(0x80);
                out.extend(number.to_be_bytes());
            }
            Err(_) => {
                out.push(0x81);
                out.extend(number.to_be_bytes());
            }
        },
    }
}
