//! Consumer groups: how far each has read, and which entries are not acknowledged.

use std::sync::Arc;

use smallvec::SmallVec;

use super::StreamId;
use super::consumers::{Consumers, StreamConsumer};
use super::id_lists::{StreamDeliveries, StreamDelivery, StreamIds};
use super::id_map::{IdMap, Member};
use crate::primitives::UnixMillis;
use crate::primitives::heap::class_bytes;

/// Bytes of the two counters of an `Arc`.
const COUNTERS_BYTES: usize = 2 * size_of::<usize>();

/// A consumer group of a stream.
#[derive(Clone)]
pub struct StreamGroup {
    name: Box<[u8]>,
    last_id: StreamId,
    entries_read: Option<u64>,
    pending: IdMap<PendingEntry>,
    consumers: Consumers,
}

/// A delivery that is not acknowledged.
#[derive(Clone, Copy, Debug)]
struct PendingEntry {
    id: StreamId,
    time: UnixMillis,
    count: u32,
    consumer: u32,
}

impl Member for PendingEntry {
    fn id(&self) -> StreamId {
        self.id
    }
}

impl PendingEntry {
    fn delivery(&self) -> StreamDelivery {
        StreamDelivery { id: self.id, time: self.time, count: self.count.into() }
    }
}

impl StreamGroup {
    fn new(name: &[u8]) -> Self {
        Self {
            name: name.into(),
            last_id: StreamId::MIN,
            entries_read: None,
            pending: IdMap::default(),
            consumers: Consumers::default(),
        }
    }

    /// Returns the name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the id of the last delivered entry. The group reads entries after it.
    pub fn last_id(&self) -> StreamId {
        self.last_id
    }

    /// Returns the number of entries that were ever added up to [`last_id`](Self::last_id), `None` if unknown.
    pub fn entries_read(&self) -> Option<u64> {
        self.entries_read
    }

    /// Returns the number of consumers.
    pub fn consumers_len(&self) -> usize {
        self.consumers.len()
    }

    /// Returns all consumers, ordered by name.
    pub fn consumers(&self) -> impl Iterator<Item = &StreamConsumer> {
        self.consumers.iter()
    }

    /// Returns the consumer with this name.
    pub fn consumer(&self, name: &[u8]) -> Option<&StreamConsumer> {
        self.consumers.get(self.consumers.number(name)?)
    }

    /// Returns the number of entries that were delivered and are not acknowledged.
    pub fn pending_len(&self) -> u64 {
        self.pending.len() as u64
    }

    /// Returns the last entry that was delivered and is not acknowledged.
    pub fn last_pending(&self) -> Option<StreamId> {
        self.pending.iter_from(self.pending.len().checked_sub(1)?).next().map(Member::id)
    }

    /// Returns the unacknowledged delivery of an entry, and its consumer.
    pub fn delivery(&self, id: StreamId) -> Option<(StreamDelivery, &StreamConsumer)> {
        let pending = self.pending.get(id)?;
        Some((pending.delivery(), self.consumers.get(pending.consumer)?))
    }

    /// Returns the unacknowledged deliveries of the entries from `first` to `last`, with their consumers, ordered by
    /// id.
    pub fn deliveries(
        &self,
        first: StreamId,
        last: StreamId,
    ) -> impl Iterator<Item = (StreamDelivery, &StreamConsumer)> {
        let pending = self.pending.range(first, last);
        pending
            .filter_map(|pending| Some((pending.delivery(), self.consumers.get(pending.consumer)?)))
    }

    /// Returns the unacknowledged deliveries of the entries from `first` to `last` to one consumer, ordered by id.
    pub fn deliveries_to<'g>(
        &'g self,
        consumer: &'g StreamConsumer,
        first: StreamId,
        last: StreamId,
    ) -> impl Iterator<Item = StreamDelivery> + 'g {
        let ids = consumer.pending.range(first, last);
        ids.filter_map(|id| self.pending.get(*id).map(PendingEntry::delivery))
    }

    /// Returns the deliveries to one consumer, without the first `position` ones.
    pub(super) fn deliveries_from_position<'g>(
        &'g self,
        consumer: &'g StreamConsumer,
        position: usize,
    ) -> impl Iterator<Item = StreamDelivery> + 'g {
        let ids = consumer.pending.iter_from(position);
        ids.filter_map(|id| self.pending.get(*id).map(PendingEntry::delivery))
    }

    /// Sets how far the group has read.
    pub(super) fn set_position(&mut self, last_id: StreamId, entries_read: Option<u64>) {
        (self.last_id, self.entries_read) = (last_id, entries_read);
    }

    /// Records that a consumer sent a command, and whether it received entries. Returns whether the consumer is new.
    pub(super) fn see(
        &mut self,
        consumer: &[u8],
        seen: UnixMillis,
        active: Option<UnixMillis>,
    ) -> bool {
        let (number, is_new) = self.consumers.number_or_new(consumer, seen);
        self.consumers.change(number, |consumer| {
            consumer.seen = seen;
            consumer.active = active.or(consumer.active);
        });
        is_new
    }

    /// Assigns deliveries to a consumer, also those that belong to another one.
    pub(super) fn deliver(&mut self, consumer: &[u8], deliveries: StreamDeliveries<'_>) {
        let mut deliveries = deliveries.peekable();
        let Some(first) = deliveries.peek() else { return };
        let (consumer, _) = self.consumers.number_or_new(consumer, first.time);
        let mut new = SmallVec::<StreamId, 16>::new();
        for StreamDelivery { id, time, count } in deliveries {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            let before = self.pending.insert(PendingEntry { id, time, count, consumer });
            let before = before.map(|before| before.consumer);
            if before == Some(consumer) {
                continue;
            }
            if let Some(before) = before {
                self.consumers.change(before, |before| before.pending.remove(id));
            }
            new.push(id);
        }
        self.consumers.change(consumer, |consumer| {
            new.into_iter().for_each(|id| _ = consumer.pending.insert(id));
        });
    }

    /// Removes deliveries. Returns the number of those that existed.
    pub(super) fn acknowledge(&mut self, ids: StreamIds<'_>) -> u64 {
        let mut found = 0;
        for id in ids {
            if let Some(pending) = self.pending.remove(id) {
                found += 1;
                self.consumers.change(pending.consumer, |consumer| consumer.pending.remove(id));
            }
        }
        found
    }

    /// Removes a consumer and its deliveries. Returns the number of deliveries.
    pub(super) fn remove_consumer(&mut self, name: &[u8]) -> u64 {
        let Some(number) = self.consumers.number(name) else { return 0 };
        let Some(consumer) = self.consumers.remove(name) else { return 0 };
        let removed = consumer.pending_len();
        if removed < self.pending_len() / 8 {
            for id in consumer.pending.range(StreamId::MIN, StreamId::MAX) {
                self.pending.remove(*id);
            }
        } else {
            let all = self.pending.range(StreamId::MIN, StreamId::MAX);
            self.pending = all.filter(|pending| pending.consumer != number).copied().collect();
        }
        removed
    }

    fn heap_bytes(&self) -> u64 {
        let own = class_bytes(COUNTERS_BYTES + size_of::<Self>()) + class_bytes(self.name.len());
        own as u64 + self.pending.heap_bytes() + self.consumers.heap_bytes()
    }
}

/// The groups of a stream, ordered by name.
#[derive(Clone, Default)]
pub(super) struct Groups {
    all: Vec<Arc<StreamGroup>>,
    /// Bytes of the groups' own allocations.
    bytes: u64,
}

impl Groups {
    pub(super) fn all(&self) -> &[Arc<StreamGroup>] {
        &self.all
    }

    /// Changes the group with this name, if it exists.
    pub(super) fn change<R>(
        &mut self,
        name: &[u8],
        change: impl FnOnce(&mut StreamGroup) -> R,
    ) -> Option<R> {
        let place = place(&self.all, name).ok()?;
        let group = &mut self.all[place];
        self.bytes -= group.heap_bytes();
        let group = Arc::make_mut(group);
        let result = change(group);
        self.bytes += group.heap_bytes();
        Some(result)
    }

    /// Creates a group. Returns false when the name exists.
    pub(super) fn create(&mut self, name: &[u8]) -> bool {
        let Err(place) = place(&self.all, name) else { return false };
        let group = StreamGroup::new(name);
        self.bytes += group.heap_bytes();
        self.all.insert(place, Arc::new(group));
        true
    }

    /// Removes a group. Returns false when it does not exist.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let Ok(place) = place(&self.all, name) else { return false };
        self.bytes -= self.all.remove(place).heap_bytes();
        true
    }

    /// Returns the bytes of all allocations.
    pub(super) fn heap_bytes(&self) -> u64 {
        self.bytes + class_bytes(self.all.capacity() * size_of::<Arc<StreamGroup>>()) as u64
    }
}

/// Returns the index of the group with this name, or where it would be inserted.
pub(super) fn place(groups: &[Arc<StreamGroup>], name: &[u8]) -> Result<usize, usize> {
    groups.binary_search_by(|group| (*group.name).cmp(name))
}

#[cfg(test)]
impl Groups {
    /// Checks the counters against a recount.
    pub(super) fn assert_counts(&self) {
        assert_eq!(self.bytes, self.all.iter().map(|group| group.heap_bytes()).sum::<u64>());
        for group in &self.all {
            group.consumers.assert_counts();
        }
    }
}
