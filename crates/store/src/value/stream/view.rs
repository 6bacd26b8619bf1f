//! A view of a stream for reading.

use std::sync::Arc;

use super::entries::{EntriesView, StreamRange, StreamRangeBack};
use super::group::{self, StreamGroup};
use super::page::{LEN_MAX, StreamEntry};
use super::{StreamCounters, StreamId};

/// A view of a stream for reading.
#[derive(Clone, Copy)]
pub struct StreamView<'v> {
    pub(super) counters: StreamCounters,
    pub(super) entries: EntriesView<'v>,
    pub(super) groups: &'v [Arc<StreamGroup>],
}

impl<'v> StreamView<'v> {
    /// Returns the number of entries.
    pub fn len(self) -> u64 {
        self.entries.len() as u64
    }

    /// Returns whether there are no entries.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the highest id that was ever added or set by XSETID. New entries must have higher ids.
    pub fn last_id(self) -> StreamId {
        self.counters.last_id
    }

    /// Returns the number of entries that were ever added.
    pub fn entries_added(self) -> u64 {
        self.counters.entries_added
    }

    /// Returns the highest id among entries that XDEL has removed, `0-0` if it has removed none.
    pub fn max_deleted_id(self) -> StreamId {
        self.counters.max_deleted_id
    }

    /// Returns the first entry.
    pub fn first_entry(self) -> Option<StreamEntry<'v>> {
        self.range(StreamId::MIN, StreamId::MAX).next()
    }

    /// Returns the last entry.
    pub fn last_entry(self) -> Option<StreamEntry<'v>> {
        self.range_back(StreamId::MIN, StreamId::MAX).next()
    }

    /// Returns the entry with this id.
    pub fn get(self, id: StreamId) -> Option<StreamEntry<'v>> {
        self.range(id, id).next()
    }

    /// Returns the entries from `first` to `last`, in order.
    pub fn range(self, first: StreamId, last: StreamId) -> StreamRange<'v> {
        self.entries.range(first, last)
    }

    /// Returns the entries from `last` down to `first`.
    pub fn range_back(self, first: StreamId, last: StreamId) -> StreamRangeBack<'v> {
        self.entries.range_back(first, last)
    }

    /// Returns the number of pages. An estimate for small streams and after removals from the middle.
    pub fn pages_len(self) -> u64 {
        self.len().div_ceil(LEN_MAX as u64)
    }

    /// Returns the number of consumer groups.
    pub fn groups_len(self) -> usize {
        self.groups.len()
    }

    /// Returns all consumer groups, in the order of their names.
    pub fn groups(self) -> impl Iterator<Item = &'v StreamGroup> {
        self.groups.iter().map(|group| &**group)
    }

    /// Returns the consumer group with this name.
    pub fn group(self, name: &[u8]) -> Option<&'v StreamGroup> {
        group::place(self.groups, name).ok().map(|place| &*self.groups[place])
    }
}
