//! Reads a payload that Redis, Valkey or annulet has written.

use std::sync::Arc;

use annulet_resp::{Error, parse_integer};
use annulet_store::UnixMillis;
use annulet_store::value::{
    AnyCollection, ByteStrings, Collection, Hash, HashEdit, List, ListEdit, Set, SetEdit, SortedSet,
};

use super::compact_encodings::{Element, integers, listpack, ziplist, zipmap};
use super::reader::PayloadReader;
use super::size_limit::SizeLimit;
use super::{CHECKSUM, FOOTER_BYTES, stream_read, types};
use crate::util::double;
use crate::util::listpack_scores::with_stored_scores;
use crate::util::sorted_set_builder::build_sorted_set;

/// From this version on, the payload is one of Valkey, which has types of its own.
pub(super) const VALKEY_VERSION_MIN: u16 = 80;

/// The value of a payload.
pub(crate) enum DecodedValue {
    String(Arc<Vec<u8>>),
    Collection(AnyCollection),
}

impl DecodedValue {
    /// Returns whether the value is a collection without elements, which no key can hold. A stream may have no entries.
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, Self::Collection(collection) if collection.is_gone())
    }
}

/// Reads a payload. `maxmemory` is the node's memory limit in bytes, 0 for none.
///
/// # Errors
/// When the payload is damaged, is [empty](DecodedValue::is_empty), holds what we cannot store, or expands beyond its [`SizeLimit`].
pub(crate) fn read(payload: &[u8], maxmemory: u64) -> Result<DecodedValue, Error> {
    Some(decode(payload, maxmemory)?).filter(|value| !value.is_empty()).ok_or_else(bad_format)
}

fn bad_format() -> Error {
    Error::other("ERR Bad data format")
}

/// Reads a payload as [`read`] does, but also returns an empty value.
pub(super) fn decode(payload: &[u8], maxmemory: u64) -> Result<DecodedValue, Error> {
    let wrong = || Error::other("ERR DUMP payload version or checksum are wrong");
    let end = payload.len().checked_sub(FOOTER_BYTES).ok_or_else(wrong)?;
    let (summed, sum) = payload.split_at(end + 2);
    if CHECKSUM.checksum(summed).to_le_bytes() != sum {
        return Err(wrong());
    }
    let version = u16::from_le_bytes([payload[end], payload[end + 1]]);
    let mut reader = PayloadReader::new(&payload[..end]);
    let limit = &SizeLimit::new(payload, maxmemory);
    let value =
        value(limit, &mut reader, version >= VALKEY_VERSION_MIN).filter(|_| reader.rest.is_empty());
    value.ok_or_else(|| limit.error().unwrap_or_else(bad_format))
}

fn value(
    limit: &SizeLimit,
    reader: &mut PayloadReader<'_>,
    is_valkey: bool,
) -> Option<DecodedValue> {
    let collection = match reader.byte()? {
        types::STRING => {
            return Some(DecodedValue::String(Arc::new(reader.string(limit)?.into_owned())));
        }
        types::LIST => list(limit, strings(limit, reader, 1)?)?,
        types::SET => set(limit, strings(limit, reader, 1)?)?,
        types::SORTED_SET_TEXT_SCORES => sorted_set(limit, reader, text_score)?,
        types::HASH => hash(limit, strings(limit, reader, 2)?)?,
        types::SORTED_SET => {
            sorted_set(limit, reader, |reader| reader.array().map(f64::from_le_bytes))?
        }
        types::HASH_ZIPMAP => hash(limit, zipmap(&reader.string(limit)?))?,
        types::LIST_ZIPLIST => list(limit, ziplist(&reader.string(limit)?))?,
        types::SET_INTSET => set(limit, integers(&reader.string(limit)?)?)?,
        types::SORTED_SET_ZIPLIST => packed_sorted_set(limit, ziplist(&reader.string(limit)?))?,
        types::HASH_ZIPLIST => hash(limit, ziplist(&reader.string(limit)?))?,
        types::LIST_QUICKLIST => {
            nodes(reader, |reader, list| push(limit, list, ziplist(&reader.string(limit)?)))?
        }
        types::STREAM_V1 => stream_read::read(limit, reader, 1)?,
        types::HASH_LISTPACK => hash(limit, listpack(&reader.string(limit)?))?,
        types::SORTED_SET_LISTPACK => packed_sorted_set(limit, listpack(&reader.string(limit)?))?,
        types::LIST_QUICKLIST_2 => {
            nodes(reader, |reader, list| match (reader.number()?, reader.string(limit)?) {
                // A large element has a node to itself.
                (1, element) => push(limit, list, [Some(element)]),
                (2, elements) => push(limit, list, listpack(&elements)),
                _ => None,
            })?
        }
        types::STREAM => stream_read::read(limit, reader, 2)?,
        types::SET_LISTPACK => set(limit, listpack(&reader.string(limit)?))?,
        types::STREAM_WITH_ACTIVE_TIMES => stream_read::read(limit, reader, 3)?,
        types::VALKEY_HASH_WITH_DEADLINES if is_valkey => {
            hash_with_deadlines(limit, reader, |reader| {
                let field = reader.string(limit)?;
                let value = reader.string(limit)?;
                Some((field, value, Some(reader.u64()?).filter(|deadline| *deadline != u64::MAX)))
            })?
        }
        _ if is_valkey => return None,
        types::HASH_WITH_DEADLINES_PRE_GA => hash_with_deadlines(limit, reader, |reader| {
            let deadline = Some(reader.number()?).filter(|deadline| *deadline > 0);
            Some((reader.string(limit)?, reader.string(limit)?, deadline))
        })?,
        types::HASH_LISTPACK_WITH_DEADLINES_PRE_GA => {
            packed_hash_with_deadlines(limit, listpack(&reader.string(limit)?))?
        }
        types::HASH_WITH_DEADLINES => {
            let first = reader.u64()?;
            hash_with_deadlines(limit, reader, |reader| {
                // Milliseconds after the first deadline and one more, or 0 for none.
                let deadline =
                    reader.number()?.checked_sub(1).map(|after| first.saturating_add(after));
                Some((reader.string(limit)?, reader.string(limit)?, deadline))
            })?
        }
        types::HASH_LISTPACK_WITH_DEADLINES => {
            let _first_deadline = reader.u64()?;
            packed_hash_with_deadlines(limit, listpack(&reader.string(limit)?))?
        }
        types::STREAM_WITH_IDMP => stream_read::read(limit, reader, 4)?,
        types::STREAM_WITH_XNACK => stream_read::read(limit, reader, 5)?,
        _ => return None,
    };
    Some(DecodedValue::Collection(collection))
}

/// Reads a count, and that many times `each` strings.
fn strings<'a>(
    limit: &SizeLimit,
    reader: &mut PayloadReader<'a>,
    each: usize,
) -> Option<impl Iterator<Item = Option<Element<'a>>>> {
    let count = reader.count()?.checked_mul(each)?;
    Some((0..count).map(|_| reader.string(limit)))
}

fn push<'a>(
    limit: &SizeLimit,
    list: &mut List,
    elements: impl IntoIterator<Item = Option<Element<'a>>>,
) -> Option<()> {
    for element in elements {
        limit.apply(list, ListEdit::PushBack(ByteStrings::Given(&[&*element?])))?;
    }
    Some(())
}

fn list<'a>(
    limit: &SizeLimit,
    elements: impl Iterator<Item = Option<Element<'a>>>,
) -> Option<AnyCollection> {
    let mut list = List::default();
    push(limit, &mut list, elements)?;
    Some(list.into())
}

/// Reads a list that is stored in nodes. `read` appends the elements of one.
fn nodes(
    reader: &mut PayloadReader<'_>,
    read: impl Fn(&mut PayloadReader<'_>, &mut List) -> Option<()>,
) -> Option<AnyCollection> {
    let mut list = List::default();
    for _ in 0..reader.count()? {
        read(reader, &mut list)?;
    }
    Some(list.into())
}

fn set<'a>(
    limit: &SizeLimit,
    members: impl Iterator<Item = Option<Element<'a>>>,
) -> Option<AnyCollection> {
    let mut set = Set::default();
    for (before, member) in members.enumerate() {
        limit.apply(&mut set, SetEdit::Add(&member?))?;
        // No member may come twice.
        (set.view().len() > before).then_some(())?;
    }
    Some(set.into())
}

/// Makes a hash of fields and values in turn.
fn hash<'a>(
    limit: &SizeLimit,
    mut elements: impl Iterator<Item = Option<Element<'a>>>,
) -> Option<AnyCollection> {
    let mut hash = Hash::default();
    while let Some(field) = elements.next() {
        put_field(limit, &mut hash, &field?, &elements.next()??, None)?;
    }
    Some(hash.into())
}

/// Adds a field; `None` if the hash has it already.
fn put_field(
    limit: &SizeLimit,
    hash: &mut Hash,
    field: &[u8],
    value: &[u8],
    deadline: Option<u64>,
) -> Option<()> {
    let change = limit.apply(hash, HashEdit::Set { field, value, keeps_deadline: false })?;
    (change.added == 1).then_some(())?;
    // Deadlines are signed numbers in replies.
    if let Some(deadline) = deadline.map(|deadline| UnixMillis(deadline.min(i64::MAX as u64))) {
        limit.apply(hash, HashEdit::SetDeadline { field, deadline: Some(deadline) })?;
    }
    Some(())
}

/// A field, its value, and its deadline in milliseconds since 1970.
type Field<'a> = (Element<'a>, Element<'a>, Option<u64>);

fn hash_with_deadlines<'a>(
    limit: &SizeLimit,
    reader: &mut PayloadReader<'a>,
    read: impl Fn(&mut PayloadReader<'a>) -> Option<Field<'a>>,
) -> Option<AnyCollection> {
    let mut hash = Hash::default();
    for _ in 0..reader.count()? {
        let (field, value, deadline) = read(reader)?;
        put_field(limit, &mut hash, &field, &value, deadline)?;
    }
    Some(hash.into())
}

/// Makes a hash of fields, values and deadlines in turn.
fn packed_hash_with_deadlines<'a>(
    limit: &SizeLimit,
    mut elements: impl Iterator<Item = Option<Element<'a>>>,
) -> Option<AnyCollection> {
    let mut hash = Hash::default();
    while let Some(field) = elements.next() {
        let value = elements.next()??;
        let deadline = elements.next()??;
        let deadline = u64::try_from(parse_integer(&deadline)?).ok()?;
        put_field(limit, &mut hash, &field?, &value, (deadline > 0).then_some(deadline))?;
    }
    Some(hash.into())
}

/// Makes a sorted set; `None` if a member is damaged or comes twice, or a score is no number.
fn scored_members<'a>(
    limit: &SizeLimit,
    members: impl Iterator<Item = Option<(Element<'a>, f64)>>,
) -> Option<SortedSet> {
    let mut count = 0;
    let intact = members.inspect(|_| count += 1).map_while(|member| member);
    let set = build_sorted_set(intact, |bytes| limit.check(bytes).ok_or(())).ok()?;
    (set.view().len() == count).then_some(set)
}

fn sorted_set(
    limit: &SizeLimit,
    reader: &mut PayloadReader<'_>,
    score: impl Fn(&mut PayloadReader<'_>) -> Option<f64>,
) -> Option<AnyCollection> {
    let members = (0..reader.count()?).map(|_| Some((reader.string(limit)?, score(reader)?)));
    Some(with_stored_scores(scored_members(limit, members)?).into())
}

/// Makes a sorted set of members and scores in turn.
fn packed_sorted_set<'a>(
    limit: &SizeLimit,
    mut elements: impl Iterator<Item = Option<Element<'a>>>,
) -> Option<AnyCollection> {
    let members = std::iter::from_fn(|| {
        let member = elements.next()?;
        Some(member.zip(elements.next().flatten().and_then(|score| double::parse(&score))))
    });
    scored_members(limit, members).map(Into::into)
}

/// Reads a score as Redis wrote it before version 4: its length and its text, or one byte for what has no digits.
fn text_score(reader: &mut PayloadReader<'_>) -> Option<f64> {
    match reader.byte()? {
        255 => Some(f64::NEG_INFINITY),
        254 => Some(f64::INFINITY),
        253 => None,
        length => double::parse(reader.take(length.into())?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_decoded_beyond_maxmemory() {
        // 264,001 bytes from 3,002 of LZF, and a list of 16,000 small integers.
        let string =
            [&b"\x00\xc3\x4b\xba\x80\x00\x04\x07\x41\x00a"[..], &b"\xe0\xff\x00".repeat(1000)]
                .concat();
        let list = [&b"\x01\x7e\x80"[..], &b"\xc0\x80".repeat(16_000)].concat();
        for mut payload in [string, list] {
            payload.extend([9, 0]);
            payload.extend(CHECKSUM.checksum(&payload).to_le_bytes());
            assert!(read(&payload, 1_000_000).is_ok());
            assert_eq!(read(&payload, 50_000).err().unwrap().code(), "OOM");
        }
    }

    #[test]
    fn damaged_payloads_are_an_error_or_another_value() {
        let payloads = include_str!("../../../tests/payloads/payloads.txt").lines();
        for line in payloads.filter(|line| !line.starts_with('#')) {
            let digits = line.split([' ', ':']).nth(1).unwrap().as_bytes();
            let payload: Vec<u8> = digits
                .chunks(2)
                .map(|two| u8::from_str_radix(str::from_utf8(two).unwrap(), 16).unwrap())
                .collect();
            assert!(read(&payload, 0).is_ok(), "{line}");
            let whole = &payload[..payload.len() - FOOTER_BYTES];
            for at in 0..whole.len() {
                let limit = &SizeLimit::new(&payload, 0);
                for byte in [0, 1, 0x7f, 0x80, 0x81, 0xc3, 0xf0, 0xf4, 0xff] {
                    let mut damaged = whole.to_vec();
                    damaged[at] = byte;
                    let _ = value(limit, &mut PayloadReader::new(&damaged), at % 2 == 0);
                }
                assert!(
                    value(limit, &mut PayloadReader::new(&whole[..at]), false).is_none(),
                    "{at} of {line}"
                );
            }
        }
    }
}
