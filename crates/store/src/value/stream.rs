//! Streams: entries ordered by id, and consumer groups.

mod consumers;
mod edit;
mod entries;
mod export;
mod fields;
mod group;
mod id;
mod id_lists;
mod id_map;
mod page;
#[cfg(test)]
mod tests;
mod trim;
mod view;

use entries::{Entries, EntriesView};
use group::Groups;
use id::put_id;
use page::{EntryPage, PageEntries};

pub use consumers::StreamConsumer;
pub use edit::{StreamEdit, StreamEdits, StreamPage};
pub use entries::{StreamRange, StreamRangeBack};
pub use fields::StreamFields;
pub use group::StreamGroup;
pub use id::StreamId;
pub use id_lists::{StreamDeliveries, StreamDelivery, StreamIds};
pub use page::StreamEntry;
pub use trim::StreamTrim;
pub use view::StreamView;

use super::Collection;
use super::tree::Page;
use crate::primitives::heap::class_bytes;
use crate::primitives::varint::{ByteReader, put_number};

/// Maximum size of a small stream, which is one byte string and has no groups.
const PACKED_BYTES_MAX: usize = 512;
/// A large stream becomes small again at this size.
const REPACKED_BYTES_MAX: usize = PACKED_BYTES_MAX / 2;

/// Approximate size of the counters in a small stream.
const COUNTERS_BYTES: usize = 24;

/// A stream.
#[derive(Clone)]
pub struct Stream(StreamEncoding);

#[derive(Clone)]
enum StreamEncoding {
    /// Counters, number of entries and one page. Empty for a new stream.
    Packed(Vec<u8>),
    Large(Box<LargeStream>),
}

/// The parts of a large stream.
#[derive(Clone, Default)]
struct LargeStream {
    counters: StreamCounters,
    entries: Entries,
    groups: Groups,
}

/// Properties of a stream that do not follow from its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct StreamCounters {
    last_id: StreamId,
    entries_added: u64,
    max_deleted_id: StreamId,
}

impl Default for Stream {
    fn default() -> Self {
        Self(StreamEncoding::Packed(Vec::new()))
    }
}

impl Collection for Stream {
    type View<'v> = StreamView<'v>;
    type Edit<'a> = StreamEdit<'a>;
    /// A count whose meaning depends on the edit.
    type Change = u64;

    fn from_packed(bytes: &[u8]) -> Self {
        Self(StreamEncoding::Packed(bytes.to_vec()))
    }

    fn packed(&self) -> Option<&[u8]> {
        match &self.0 {
            StreamEncoding::Packed(bytes) => Some(bytes),
            StreamEncoding::Large(_) => None,
        }
    }

    fn view_packed(bytes: &[u8]) -> StreamView<'_> {
        let (counters, len, page) = unpack(bytes).unwrap_or_default();
        StreamView { counters, entries: EntriesView::Page(len, page), groups: &[] }
    }

    fn view(&self) -> StreamView<'_> {
        match &self.0 {
            StreamEncoding::Packed(bytes) => Self::view_packed(bytes),
            StreamEncoding::Large(body) => StreamView {
                counters: body.counters,
                entries: body.entries.view(),
                groups: body.groups.all(),
            },
        }
    }

    /// An empty stream stays: its last id and its groups are still needed.
    fn is_gone(&self) -> bool {
        false
    }

    fn apply(&mut self, edit: StreamEdit<'_>) -> u64 {
        match &mut self.0 {
            StreamEncoding::Large(body) => {
                let change = body.apply(edit);
                if let Some(packed) = body.packed(REPACKED_BYTES_MAX) {
                    self.0 = StreamEncoding::Packed(packed);
                }
                change
            }
            StreamEncoding::Packed(bytes) => {
                let mut body = LargeStream::from_packed(bytes);
                let change = body.apply(edit);
                self.0 = match body.packed(PACKED_BYTES_MAX) {
                    Some(packed) => StreamEncoding::Packed(packed),
                    None => StreamEncoding::Large(Box::new(body)),
                };
                change
            }
        }
    }

    fn is_ignored_by_watch(edit: StreamEdit<'_>, count: &Self::Change) -> bool {
        match edit {
            StreamEdit::Remove { .. } | StreamEdit::Trim { .. } => *count == 0,
            StreamEdit::SetCounters { .. }
            | StreamEdit::SetGroup { .. }
            | StreamEdit::RemoveGroup { .. }
            | StreamEdit::SetConsumer { .. }
            | StreamEdit::RemoveConsumer { .. }
            | StreamEdit::Deliver { .. }
            | StreamEdit::Acknowledge { .. } => true,
            StreamEdit::Add { .. } | StreamEdit::AddPage { .. } | StreamEdit::Several(_) => false,
        }
    }

    fn heap_bytes(&self) -> u64 {
        match &self.0 {
            StreamEncoding::Packed(bytes) => class_bytes(bytes.capacity()) as u64,
            StreamEncoding::Large(body) => {
                let own = class_bytes(size_of::<LargeStream>()) as u64;
                own + body.entries.heap_bytes() + body.groups.heap_bytes()
            }
        }
    }

    fn is_shared(&self) -> bool {
        matches!(&self.0, StreamEncoding::Large(body) if body.entries.is_shared())
    }

    fn reallocate(&mut self, position: usize) -> Option<usize> {
        let StreamEncoding::Large(body) = &mut self.0 else { return None };
        body.entries.0.reallocate(position)
    }

    fn encode(edit: StreamEdit<'_>, out: &mut Vec<u8>) {
        edit.encode(out);
    }

    fn decode(bytes: &[u8]) -> Option<StreamEdit<'_>> {
        StreamEdit::decode(bytes)
    }

    fn export_from(&self, position: u64, bytes_max: usize, out: &mut Vec<u8>) -> Option<u64> {
        export::export_from(self.view(), position, bytes_max, out)
    }
}

/// Returns the counters, the number of entries and the page of a small stream.
fn unpack(bytes: &[u8]) -> Option<(StreamCounters, usize, &[u8])> {
    let mut bytes = ByteReader(bytes);
    let counters = StreamCounters {
        last_id: bytes.id()?,
        entries_added: bytes.number()?,
        max_deleted_id: bytes.id()?,
    };
    Some((counters, bytes.byte()?.into(), bytes.0))
}

impl LargeStream {
    fn from_packed(bytes: &[u8]) -> Self {
        let (counters, len, page) = unpack(bytes).unwrap_or_default();
        Self {
            counters,
            entries: Entries::of_page(EntryPage::new(page, len)),
            groups: Groups::default(),
        }
    }

    /// Returns the packed bytes, `None` if they exceed `bytes_max` or the stream has groups.
    fn packed(&self, bytes_max: usize) -> Option<Vec<u8>> {
        let page = self.entries.only_page().filter(|page| page.bytes().len() <= bytes_max)?;
        if !self.groups.all().is_empty() {
            return None;
        }
        let mut packed = Vec::with_capacity(page.bytes().len() + COUNTERS_BYTES);
        put_id(&mut packed, self.counters.last_id);
        put_number(&mut packed, self.counters.entries_added);
        put_id(&mut packed, self.counters.max_deleted_id);
        packed.push(u8::try_from(page.len()).ok()?);
        packed.extend_from_slice(page.bytes());
        Some(packed)
    }

    fn apply(&mut self, edit: StreamEdit<'_>) -> u64 {
        match edit {
            StreamEdit::Add { id, fields } => self.add(StreamEntry { id, fields }).into(),
            StreamEdit::Remove { ids } => ids.filter(|id| self.remove(*id)).count() as u64,
            StreamEdit::Trim { last } => self.entries.remove_through(last),
            StreamEdit::SetCounters { last_id, entries_added, max_deleted_id } => {
                self.counters = StreamCounters { last_id, entries_added, max_deleted_id };
                0
            }
            StreamEdit::AddPage { page: StreamPage(page) } => {
                let entries = PageEntries::new(page);
                entries.filter(|entry| self.add(*entry)).count() as u64
            }
            StreamEdit::Several(edits) => edits.map(|edit| self.apply(edit)).sum(),
            StreamEdit::SetGroup { group, last_id, entries_read } => {
                let is_new = self.groups.create(group);
                self.groups.change(group, |group| group.set_position(last_id, entries_read));
                is_new.into()
            }
            StreamEdit::RemoveGroup { group } => self.groups.remove(group).into(),
            StreamEdit::SetConsumer { group, consumer, seen, active } => {
                let change = self.groups.change(group, |group| group.see(consumer, seen, active));
                change.unwrap_or_default().into()
            }
            StreamEdit::RemoveConsumer { group, consumer } => self
                .groups
                .change(group, |group| group.remove_consumer(consumer))
                .unwrap_or_default(),
            StreamEdit::Deliver { group, consumer, deliveries } => {
                self.groups.change(group, |group| group.deliver(consumer, deliveries));
                0
            }
            StreamEdit::Acknowledge { group, ids } => {
                self.groups.change(group, |group| group.acknowledge(ids)).unwrap_or_default()
            }
        }
    }

    fn add(&mut self, entry: StreamEntry<'_>) -> bool {
        if entry.id <= self.counters.last_id {
            return false;
        }
        self.entries.push(entry);
        self.counters.last_id = entry.id;
        self.counters.entries_added += 1;
        true
    }

    fn remove(&mut self, id: StreamId) -> bool {
        let existed = self.entries.remove(id);
        if existed {
            self.counters.max_deleted_id = self.counters.max_deleted_id.max(id);
        }
        existed
    }
}
