//! Writes a payload.

use std::ops::{Deref, DerefMut};

use annulet_store::value::{AnyCollection, Collection, Hash, StreamView};
use annulet_store::{UnixMillis, Value};

use super::{CHECKSUM, RdbDialect, stream_write, types};

/// The version that payloads name: one that every Redis and every Valkey takes, whatever it writes itself.
const VERSION: u16 = 9;

/// No more strings are written to a payload of this length in bytes: no reply can hold it.
const BYTES_MAX: usize = 600 * 1024 * 1024;

/// The bytes of a payload that is being written.
pub(super) struct PayloadWriter {
    pub(super) bytes: Vec<u8>,
    /// No more strings are written beyond this length.
    bytes_max: usize,
}

impl PayloadWriter {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), bytes_max }
    }

    /// Appends version and checksum.
    fn finish(mut self) -> Vec<u8> {
        self.extend(VERSION.to_le_bytes());
        let sum = CHECKSUM.checksum(&self);
        self.extend(sum.to_le_bytes());
        self.bytes
    }
}

impl Deref for PayloadWriter {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for PayloadWriter {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

/// Returns the payload of a value. Fields of a hash that have expired at `now` are left out.
pub(crate) fn write(value: Value<'_>, now: UnixMillis) -> Vec<u8> {
    let mut out = PayloadWriter::new(BYTES_MAX);
    write_value(&mut out, value, now, RdbDialect::Redis);
    out.finish()
}

/// Returns the payload of a stream in a dialect.
pub(super) fn stream(stream: StreamView<'_>, dialect: RdbDialect) -> Vec<u8> {
    let mut out = PayloadWriter::new(usize::MAX);
    stream_write::write(&mut out, stream, dialect);
    out.finish()
}

/// Returns the payload of a stream that has the consumer groups of `stream`, and has never had an entry.
pub(super) fn groups_only(stream: StreamView<'_>, dialect: RdbDialect) -> Vec<u8> {
    let mut out = PayloadWriter::new(usize::MAX);
    stream_write::write_groups_only(&mut out, stream, dialect);
    out.finish()
}

/// Writes the type of a value, and the value.
pub(super) fn write_value(
    out: &mut PayloadWriter,
    value: Value<'_>,
    now: UnixMillis,
    dialect: RdbDialect,
) {
    match (value, value.collection()) {
        (Value::String(value), _) => {
            out.push(types::STRING);
            write_string(out, value);
        }
        (_, Some(AnyCollection::List(list))) => {
            write_strings(out, types::LIST, list.view().len(), list.view().iter());
        }
        (_, Some(AnyCollection::Set(set))) => {
            write_strings(out, types::SET, set.view().len(), set.view().iter());
        }
        (_, Some(AnyCollection::SortedSet(set))) => {
            out.push(types::SORTED_SET);
            write_number(out, set.view().len() as u64);
            for (member, score) in set.view().iter() {
                write_string(out, member);
                out.extend(score.to_le_bytes());
            }
        }
        (_, Some(AnyCollection::Hash(hash))) => write_hash(out, &hash, now, dialect),
        (_, Some(AnyCollection::Stream(stream))) => {
            stream_write::write(out, stream.view(), dialect)
        }
        (_, None) => {}
    }
}

fn write_strings<'v>(
    out: &mut PayloadWriter,
    kind: u8,
    count: usize,
    strings: impl Iterator<Item = &'v [u8]>,
) {
    out.push(kind);
    write_number(out, count as u64);
    strings.for_each(|string| write_string(out, string));
}

fn write_hash(out: &mut PayloadWriter, hash: &Hash, now: UnixMillis, dialect: RdbDialect) {
    let fields = || hash.view().iter(now);
    let first_deadline = fields().filter_map(|field| field.deadline).min();
    if first_deadline.is_some() && dialect == RdbDialect::Valkey {
        out.push(types::VALKEY_HASH_WITH_DEADLINES);
        write_number(out, fields().count() as u64);
        for field in fields() {
            write_string(out, field.name);
            write_string(out, field.value);
            out.extend(field.deadline.map_or(u64::MAX, |deadline| deadline.0).to_le_bytes());
        }
        return;
    }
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

/// Writes a string, unless the payload is too long already.
pub(super) fn write_string(out: &mut PayloadWriter, string: &[u8]) {
    write_number(out, string.len() as u64);
    if out.len() <= out.bytes_max {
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
