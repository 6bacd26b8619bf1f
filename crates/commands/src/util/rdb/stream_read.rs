//! Reads a stream.

use std::borrow::Cow;
use std::collections::HashMap;

use annulet_resp::parse_integer;
use annulet_store::UnixMillis;
use annulet_store::value::{
    AnyCollection, Collection, Stream, StreamDeliveries, StreamDelivery, StreamEdit, StreamFields,
    StreamId,
};

use super::compact_encodings::{Element, listpack};
use super::reader::PayloadReader;
use super::size_limit::SizeLimit;

/// Most fields of an entry: an XADD takes no more.
const FIELDS_MAX: usize = 512 * 1024;
/// Flags of an entry.
const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// The highest value of a counter.
const COUNT_MAX: u64 = i64::MAX as u64;

/// Reads a stream in the version that Redis 5 (1), 7.0 (2), 7.2 (3), 8.6 (4) or 8.8 (5) writes.
pub(super) fn read(
    limit: &SizeLimit,
    reader: &mut PayloadReader<'_>,
    version: u8,
) -> Option<AnyCollection> {
    let mut stream = Stream::default();
    for _ in 0..reader.count()? {
        let base = id_of(&reader.string(limit)?)?;
        entries(limit, &mut stream, base, listpack(&reader.string(limit)?))?;
    }
    let mut entries_added = reader.number()?;
    let last_id = read_id(reader)?;
    let mut max_deleted_id = StreamId::MIN;
    if version >= 2 {
        let _first = read_id(reader)?;
        max_deleted_id = read_id(reader)?;
        entries_added = reader.number()?;
    }
    // A new entry must get an id above all others, and the counter must not overflow then.
    let last_id = last_id.max(stream.view().last_id());
    let entries_added = entries_added.clamp(stream.view().len(), COUNT_MAX);
    stream.apply(StreamEdit::SetCounters { last_id, entries_added, max_deleted_id });
    for _ in 0..reader.count()? {
        group(limit, &mut stream, reader, version)?;
    }
    if version >= 4 {
        skip_producers(limit, reader)?;
    }
    Some(stream.into())
}

/// Skips what Redis keeps for the option IDMP of XADD, which we refuse: no command of ours could use it.
/// `annulet restore` and `import` list such streams: see [`has_idempotent_ids`](super::has_idempotent_ids).
fn skip_producers(limit: &SizeLimit, reader: &mut PayloadReader<'_>) -> Option<()> {
    let _seconds = reader.number()?;
    let _ids_max = reader.number()?;
    for _ in 0..reader.count()? {
        let _producer = reader.string(limit)?;
        for _ in 0..reader.count()? {
            let _request = reader.string(limit)?;
            let _entry = read_id(reader)?;
        }
    }
    let _added = reader.number()?;
    let _duplicates = reader.number()?;
    Some(())
}

/// Adds an entry, a group or a consumer; `None` if the stream has it already, or the entry is out of order.
fn add(limit: &SizeLimit, stream: &mut Stream, edit: StreamEdit<'_>) -> Option<()> {
    (limit.apply(stream, edit)? == 1).then_some(())
}

/// Returns the id in 16 bytes, the highest first.
fn id_of(bytes: &[u8]) -> Option<StreamId> {
    let (ms, seq) = bytes.split_first_chunk::<8>()?;
    Some(StreamId::new(u64::from_be_bytes(*ms), u64::from_be_bytes(seq.try_into().ok()?)))
}

fn read_id(reader: &mut PayloadReader<'_>) -> Option<StreamId> {
    Some(StreamId::new(reader.number()?, reader.number()?))
}

/// Adds the entries of one node, whose first elements are two counters and the names of the fields that most entries have.
fn entries<'a>(
    limit: &SizeLimit,
    stream: &mut Stream,
    base: StreamId,
    mut elements: impl Iterator<Item = Option<Element<'a>>>,
) -> Option<()> {
    let _entries = elements.next()??;
    let _deleted = elements.next()??;
    let names = words(&mut elements, 1)?;
    // A zero ends the names.
    elements.next()??;
    while let Some(flags) = elements.next() {
        let flags = parse_integer(&flags?)?;
        // The difference of two parts is a signed number, which wraps around.
        let mut after =
            |part: u64| Some(part.wrapping_add_signed(parse_integer(&elements.next()??)?));
        let id = StreamId::new(after(base.ms)?, after(base.seq)?);
        let has_names = flags & SAME_FIELDS == 0;
        let own: Vec<Element<'_>> = if has_names {
            words(&mut elements, 2)?
        } else {
            elements.by_ref().take(names.len()).collect::<Option<_>>()?
        };
        let fields: Vec<&[u8]> = if has_names {
            own.iter().map(|word| &**word).collect()
        } else {
            names.iter().zip(&own).flat_map(|(name, value)| [&**name, &**value]).collect()
        };
        // How many elements the entry has, for reading backwards.
        elements.next()??;
        if flags & DELETED == 0 {
            (!fields.is_empty()).then_some(())?;
            add(limit, stream, StreamEdit::Add { id, fields: StreamFields::given(&fields) })?;
        }
    }
    Some(())
}

/// Reads a count, and that many times `each` elements.
fn words<'a>(
    elements: &mut impl Iterator<Item = Option<Element<'a>>>,
    each: usize,
) -> Option<Vec<Element<'a>>> {
    let count = usize::try_from(parse_integer(&elements.next()??)?).ok()?;
    (count <= FIELDS_MAX).then_some(())?;
    elements.take(count * each).collect()
}

fn group(
    limit: &SizeLimit,
    stream: &mut Stream,
    reader: &mut PayloadReader<'_>,
    version: u8,
) -> Option<()> {
    let group = reader.string(limit)?;
    let last_id = read_id(reader)?;
    let entries_read = if version >= 2 { reader.number()? } else { u64::MAX };
    let entries_read = Some(entries_read).filter(|read| *read <= COUNT_MAX);
    add(limit, stream, StreamEdit::SetGroup { group: &group, last_id, entries_read })?;
    let mut pending = HashMap::new();
    for _ in 0..reader.count()? {
        let id = id_of(reader.take(16)?)?;
        let time = UnixMillis(reader.u64()?);
        pending.insert(id, StreamDelivery { id, time, count: reader.number()?.min(COUNT_MAX) });
    }
    for _ in 0..reader.count()? {
        let consumer: Cow<'_, [u8]> = reader.string(limit)?;
        let seen = UnixMillis(reader.u64()?);
        let active = if version >= 3 { reader.u64()? } else { seen.0 };
        let active = Some(active).filter(|active| *active != u64::MAX).map(UnixMillis);
        let group = &*group;
        let consumer = &*consumer;
        add(limit, stream, StreamEdit::SetConsumer { group, consumer, seen, active })?;
        let deliveries = (0..reader.count()?).map(|_| pending.remove(&id_of(reader.take(16)?)?));
        let deliveries: Vec<StreamDelivery> = deliveries.collect::<Option<_>>()?;
        let deliveries = StreamDeliveries::Given(&deliveries);
        limit.apply(stream, StreamEdit::Deliver { group, consumer, deliveries })?;
    }
    // We cannot store pending entries without a consumer, which XNACK leaves, and must not drop them.
    let released = if version >= 5 { reader.number()? } else { 0 };
    (released == 0 && pending.is_empty()).then_some(())
}
