//! The consumers of a group, with the entries that they have not acknowledged.

use std::sync::Arc;

use super::StreamId;
use super::id_map::IdMap;
use crate::primitives::UnixMillis;
use crate::primitives::heap::class_bytes;

/// Bytes of the two counters of an `Arc`.
const COUNTERS_BYTES: usize = 2 * size_of::<usize>();

/// A consumer of a group.
#[derive(Clone)]
pub struct StreamConsumer {
    pub(super) name: Box<[u8]>,
    pub(super) seen: UnixMillis,
    pub(super) active: Option<UnixMillis>,
    /// Ids of the entries that were delivered to it and are not acknowledged.
    pub(super) pending: IdMap<StreamId>,
}

impl StreamConsumer {
    /// Returns the name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns when the consumer last sent a command (XREADGROUP, XCLAIM or XAUTOCLAIM).
    pub fn seen(&self) -> UnixMillis {
        self.seen
    }

    /// Returns when the consumer last received entries, `None` if never.
    pub fn active(&self) -> Option<UnixMillis> {
        self.active
    }

    /// Returns the number of entries that were delivered to it and are not acknowledged.
    pub fn pending_len(&self) -> u64 {
        self.pending.len() as u64
    }

    fn heap_bytes(&self) -> u64 {
        let own = class_bytes(COUNTERS_BYTES + size_of::<Self>()) + class_bytes(self.name.len());
        own as u64 + self.pending.heap_bytes()
    }
}

/// The consumers of a group. Each has a number until it is removed, which deliveries refer to.
#[derive(Clone, Default)]
pub(super) struct Consumers {
    /// Consumers by number.
    all: Vec<Option<Arc<StreamConsumer>>>,
    /// Unused numbers.
    free: Vec<u32>,
    /// Numbers, ordered by name.
    by_name: Vec<u32>,
    /// Bytes of the consumers' own allocations.
    bytes: u64,
}

impl Consumers {
    /// Returns the number of consumers.
    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Returns all consumers, ordered by name.
    pub(super) fn iter(&self) -> impl Iterator<Item = &StreamConsumer> {
        self.by_name.iter().filter_map(|number| self.get(*number))
    }

    pub(super) fn get(&self, number: u32) -> Option<&StreamConsumer> {
        self.all.get(number as usize)?.as_deref()
    }

    /// Returns the number of the consumer with this name.
    pub(super) fn number(&self, name: &[u8]) -> Option<u32> {
        self.place(name).ok().map(|place| self.by_name[place])
    }

    /// Returns the index of a name in the order of names, or where it would be inserted.
    fn place(&self, name: &[u8]) -> Result<usize, usize> {
        self.by_name.binary_search_by(|number| match self.get(*number) {
            Some(consumer) => (*consumer.name).cmp(name),
            None => std::cmp::Ordering::Less,
        })
    }

    /// Returns the number of the consumer with this name, and whether it was created by this call.
    pub(super) fn number_or_new(&mut self, name: &[u8], seen: UnixMillis) -> (u32, bool) {
        let place = match self.place(name) {
            Ok(place) => return (self.by_name[place], false),
            Err(place) => place,
        };
        let consumer =
            StreamConsumer { name: name.into(), seen, active: None, pending: IdMap::default() };
        self.bytes += consumer.heap_bytes();
        let consumer = Some(Arc::new(consumer));
        let number = match self.free.pop() {
            Some(number) => {
                self.all[number as usize] = consumer;
                number
            }
            None => {
                self.all.push(consumer);
                self.all.len() as u32 - 1
            }
        };
        self.by_name.insert(place, number);
        (number, true)
    }

    /// Changes the consumer with this number, if it exists.
    pub(super) fn change<R>(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut StreamConsumer) -> R,
    ) -> Option<R> {
        let consumer = self.all.get_mut(number as usize)?.as_mut()?;
        self.bytes -= consumer.heap_bytes();
        let consumer = Arc::make_mut(consumer);
        let result = change(consumer);
        self.bytes += consumer.heap_bytes();
        Some(result)
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<Arc<StreamConsumer>> {
        let place = self.place(name).ok()?;
        let number = self.by_name.remove(place);
        let consumer = self.all[number as usize].take()?;
        self.free.push(number);
        self.bytes -= consumer.heap_bytes();
        Some(consumer)
    }

    /// Returns the bytes of all allocations.
    pub(super) fn heap_bytes(&self) -> u64 {
        let numbers = class_bytes(self.free.capacity() * size_of::<u32>())
            + class_bytes(self.by_name.capacity() * size_of::<u32>());
        let all = class_bytes(self.all.capacity() * size_of::<Option<Arc<StreamConsumer>>>());
        self.bytes + (numbers + all) as u64
    }
}

#[cfg(test)]
impl Consumers {
    /// Checks the counters against a recount.
    pub(super) fn assert_counts(&self) {
        let all = self.all.iter().flatten();
        assert_eq!(self.bytes, all.clone().map(|consumer| consumer.heap_bytes()).sum::<u64>());
        assert_eq!(all.count() + self.free.len(), self.all.len());
    }
}
