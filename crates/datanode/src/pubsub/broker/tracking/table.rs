//! The invalidation table: which clients of this node have read which keys. Keys are [tagged](super::tagged).

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Bound::{Excluded, Unbounded};

use smallvec::SmallVec;

/// Approximate memory of a key besides its name, and of each of its readers, in bytes.
const KEY_OVERHEAD_BYTES: usize = 96;
const READER_BYTES: usize = 16;
/// The number of changes that [`ChangeHistory`] keeps.
const HISTORY_MAX: usize = 4096;

/// Client ids, in ascending order.
type Readers = SmallVec<u64, 2>;

/// The readers of each key since its last change. Those that have stopped tracking are removed lazily.
#[derive(Debug, Default)]
pub(super) struct InvalidationTable {
    readers: BTreeMap<Box<[u8]>, Readers>,
    /// The sum of the lengths of all keys.
    key_bytes: usize,
    /// The sum of the numbers of readers of all keys.
    pub(super) items: usize,
    /// The key that was evicted last.
    cursor: Box<[u8]>,
}

impl InvalidationTable {
    pub(super) fn len(&self) -> usize {
        self.readers.len()
    }

    /// Returns the approximate memory of the table.
    pub(super) fn bytes(&self) -> usize {
        self.key_bytes + self.len() * KEY_OVERHEAD_BYTES + self.items * READER_BYTES
    }

    /// Adds a reader of a key. Before the list grows, it drops the readers for which `is_tracking` is false.
    pub(super) fn insert(&mut self, key: Vec<u8>, reader: u64, is_tracking: impl Fn(u64) -> bool) {
        let readers = self.readers.entry(key.into()).or_insert_with_key(|key| {
            self.key_bytes += key.len();
            Readers::new()
        });
        if readers.binary_search(&reader).is_err() {
            self.items -= readers.len();
            if readers.len() == readers.capacity() {
                readers.retain(|id| is_tracking(*id));
            }
            readers.insert(readers.partition_point(|id| *id < reader), reader);
            self.items += readers.len();
        }
    }

    /// Removes a key, and returns its readers.
    pub(super) fn remove(&mut self, key: &[u8]) -> Readers {
        let Some(readers) = self.readers.remove(key) else { return Readers::new() };
        self.key_bytes -= key.len();
        self.items -= readers.len();
        readers
    }

    /// Returns the next key to evict, going round the table.
    pub(super) fn next_victim(&mut self) -> Option<Box<[u8]>> {
        let later = self.readers.range::<[u8], _>((Excluded(&*self.cursor), Unbounded));
        self.cursor = later.chain(&self.readers).next()?.0.clone();
        Some(self.cursor.clone())
    }
}

/// The latest changes of keys, for reads that are tracked only after they have run.
#[derive(Debug, Default)]
pub(super) struct ChangeHistory {
    changes: VecDeque<PastChange>,
    /// The number of changes so far.
    pub(super) position: u64,
}

#[derive(Debug)]
struct PastChange {
    key_hash: u64,
    writer: u64,
}

/// Hashes a key for the history. A collision only costs a needless invalidation.
pub(super) fn key_hash(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

impl ChangeHistory {
    pub(super) fn add(&mut self, key: &[u8], writer: u64) {
        if self.changes.len() == HISTORY_MAX {
            self.changes.pop_front();
        }
        self.changes.push_back(PastChange { key_hash: key_hash(key), writer });
        self.position += 1;
    }

    /// Notes that any key may have changed.
    pub(super) fn add_gap(&mut self) {
        self.changes.clear();
        self.position += 1;
    }

    /// Returns the sorted [hashes](key_hash) of the keys that others than `ignored_writer` have changed since a position; `None` if
    /// they are not known any more.
    pub(super) fn since(&self, position: u64, ignored_writer: Option<u64>) -> Option<Vec<u64>> {
        let first = self.changes.len().checked_sub((self.position - position) as usize)?;
        let changes = self.changes.range(first..).filter(|it| Some(it.writer) != ignored_writer);
        let mut hashes: Vec<u64> = changes.map(|it| it.key_hash).collect();
        hashes.sort_unstable();
        Some(hashes)
    }
}
