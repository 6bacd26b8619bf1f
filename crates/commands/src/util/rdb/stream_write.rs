//! Writes a stream.

use annulet_store::value::{StreamEntry, StreamGroup, StreamId, StreamView};

use super::compact_encodings::length_bytes;
use super::write::{PayloadWriter, write_number, write_string};
use super::{RdbDialect, types};

/// The most entries in a node.
const NODE_ENTRIES_MAX: usize = 100;
/// A node ends with the entry that fills this many bytes: the length of a listpack has 32 bits.
const NODE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Lengths of strings in bytes after which Redis up to 8.6 and Valkey up to 9.0 expect one byte more in a listpack than later ones do.
const AMBIGUOUS_LENGTHS: [usize; 3] = [16_378, 2_097_146, 268_435_450];

pub(super) fn write(out: &mut PayloadWriter, stream: StreamView<'_>, dialect: RdbDialect) {
    let entries: Vec<StreamEntry<'_>> = stream.range(StreamId::MIN, StreamId::MAX).collect();
    let has_active_times = !suits_redis_7_0(stream, dialect);
    out.push(if has_active_times { types::STREAM_WITH_ACTIVE_TIMES } else { types::STREAM });
    let mut count = 0;
    let mut bytes = 0;
    let nodes = Vec::from_iter(entries.chunk_by(|entry, _| {
        count += 1;
        bytes += entry.fields.into_iter().map(|it| it.0.len() + it.1.len()).sum::<usize>();
        let has_room = count < NODE_ENTRIES_MAX && bytes < NODE_BYTES_MAX;
        if !has_room {
            (count, bytes) = (0, 0);
        }
        has_room
    }));
    write_number(out, nodes.len() as u64);
    nodes.into_iter().for_each(|entries| write_node(out, entries, dialect));
    write_number(out, stream.len());
    write_id(out, stream.last_id());
    write_id(out, entries.first().map_or(StreamId::MIN, |entry| entry.id));
    write_id(out, stream.max_deleted_id());
    write_number(out, stream.entries_added());
    write_number(out, stream.groups_len() as u64);
    stream.groups().for_each(|group| write_group(out, group, has_active_times));
}

/// Writes a stream that has the consumer groups of `stream`, and has never had an entry.
pub(super) fn write_groups_only(
    out: &mut PayloadWriter,
    stream: StreamView<'_>,
    dialect: RdbDialect,
) {
    let has_active_times = dialect != RdbDialect::Redis7;
    out.push(if has_active_times { types::STREAM_WITH_ACTIVE_TIMES } else { types::STREAM });
    // The numbers of nodes and entries, three ids, and the number of entries ever added.
    out.extend([0; 9]);
    write_number(out, stream.groups_len() as u64);
    stream.groups().for_each(|group| write_group(out, group, has_active_times));
}

/// Returns whether the stream can have the form of Redis 7.0 without being misread there, or losing more than the dialect allows.
fn suits_redis_7_0(stream: StreamView<'_>, dialect: RdbDialect) -> bool {
    // That form has one time for each consumer, which later versions take for both of theirs.
    let mut consumers = stream.groups().flat_map(StreamGroup::consumers);
    dialect == RdbDialect::Redis7
        || consumers.all(|it| it.active() == Some(it.seen())) && !has_ambiguous_length(stream)
}

/// Returns whether a stream has a string that no encoding suits for all servers.
pub(super) fn has_ambiguous_length(stream: StreamView<'_>) -> bool {
    let fields = stream.range(StreamId::MIN, StreamId::MAX).flat_map(|entry| entry.fields);
    fields.flat_map(|(name, value)| [name, value]).any(|it| AMBIGUOUS_LENGTHS.contains(&it.len()))
}

fn write_id(out: &mut Vec<u8>, id: StreamId) {
    write_number(out, id.ms);
    write_number(out, id.seq);
}

/// Writes an id in 16 bytes, the highest first.
fn write_whole_id(out: &mut Vec<u8>, id: StreamId) {
    out.extend(id.ms.to_be_bytes());
    out.extend(id.seq.to_be_bytes());
}

/// Writes entries that follow each other. Each has its own names of fields, so the node has none.
fn write_node(out: &mut PayloadWriter, entries: &[StreamEntry<'_>], dialect: RdbDialect) {
    let Some(base) = entries.first().map(|entry| entry.id) else { return };
    let mut pack = Listpack::new(dialect);
    // Entries, deleted ones, names, and the end of the names.
    [entries.len() as i64, 0, 0, 0].into_iter().for_each(|number| pack.integer(number));
    for entry in entries {
        let fields = entry.fields.len() as i64;
        pack.integer(0);
        pack.integer(entry.id.ms.wrapping_sub(base.ms) as i64);
        pack.integer(entry.id.seq.wrapping_sub(base.seq) as i64);
        pack.integer(fields);
        for (name, value) in entry.fields {
            pack.string(name);
            pack.string(value);
        }
        pack.integer(4 + 2 * fields);
    }
    let mut id = Vec::with_capacity(16);
    write_whole_id(&mut id, base);
    write_string(out, &id);
    write_string(out, &pack.finish());
}

fn write_group(out: &mut PayloadWriter, group: &StreamGroup, has_active_times: bool) {
    write_string(out, group.name());
    write_id(out, group.last_id());
    write_number(out, group.entries_read().unwrap_or(u64::MAX));
    write_number(out, group.pending_len());
    for (delivery, _) in group.deliveries(StreamId::MIN, StreamId::MAX) {
        write_whole_id(out, delivery.id);
        out.extend(delivery.time.0.to_le_bytes());
        write_number(out, delivery.count);
    }
    write_number(out, group.consumers_len() as u64);
    for consumer in group.consumers() {
        write_string(out, consumer.name());
        out.extend(consumer.seen().0.to_le_bytes());
        if has_active_times {
            out.extend(consumer.active().map_or(u64::MAX, |active| active.0).to_le_bytes());
        }
        write_number(out, consumer.pending_len());
        for delivery in group.deliveries_to(consumer, StreamId::MIN, StreamId::MAX) {
            write_whole_id(out, delivery.id);
        }
    }
}

/// A listpack that is being written.
struct Listpack {
    bytes: Vec<u8>,
    elements: usize,
    dialect: RdbDialect,
}

impl Listpack {
    /// Its length and the number of its elements.
    const HEADER_BYTES: usize = 6;

    fn new(dialect: RdbDialect) -> Self {
        Self { bytes: vec![0; Self::HEADER_BYTES], elements: 0, dialect }
    }

    fn integer(&mut self, number: i64) {
        let start = self.bytes.len();
        match (u8::try_from(number), i16::try_from(number), i32::try_from(number)) {
            (Ok(number @ 0..0x80), ..) => self.bytes.push(number),
            (_, Ok(number), _) => self.encoded(0xf1, &number.to_le_bytes()),
            (.., Ok(number)) => self.encoded(0xf3, &number.to_le_bytes()),
            _ => self.encoded(0xf4, &number.to_le_bytes()),
        }
        self.end(start);
    }

    fn string(&mut self, string: &[u8]) {
        let start = self.bytes.len();
        let length = string.len();
        match length {
            0..0x40 => self.encoded(0x80 | length as u8, string),
            0x40..0x1000 => {
                self.bytes.extend((0xe000 | length as u16).to_be_bytes());
                self.bytes.extend_from_slice(string);
            }
            _ => {
                self.encoded(0xf0, &(length as u32).to_le_bytes());
                self.bytes.extend_from_slice(string);
            }
        }
        self.end(start);
    }

    fn encoded(&mut self, first: u8, rest: &[u8]) {
        self.bytes.push(first);
        self.bytes.extend_from_slice(rest);
    }

    /// Ends an element with its length: seven bits in a byte, the highest first, and a flag in all bytes but the first.
    fn end(&mut self, start: usize) {
        let length = self.bytes.len() - start;
        // Earlier servers take one byte more for the highest length that two, three or four bytes hold.
        let is_padded = self.dialect == RdbDialect::Redis7 && length > 0x7f;
        let parts = length_bytes(length + usize::from(is_padded));
        for part in (0..parts).rev() {
            let flag = if part + 1 == parts { 0 } else { 0x80 };
            self.bytes.push((length >> (7 * part)) as u8 & 0x7f | flag);
        }
        self.elements += 1;
    }

    fn finish(mut self) -> Vec<u8> {
        self.bytes.push(0xff);
        let length = (self.bytes.len() as u32).to_le_bytes();
        // The highest number means that the elements have to be counted.
        let elements = u16::try_from(self.elements).unwrap_or(u16::MAX).to_le_bytes();
        self.bytes[..4].copy_from_slice(&length);
        self.bytes[4..Self::HEADER_BYTES].copy_from_slice(&elements);
        self.bytes
    }
}
