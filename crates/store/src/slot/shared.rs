//! State that all slots of a keyspace share: used memory, the backlogs of exports and the eviction rule.

use std::sync::atomic::{
    AtomicBool, AtomicI64, AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed,
};
use std::sync::{Arc, Mutex};

use annulet_ring::Slot;

use crate::entry::{CompressionState, Encoder, SpillArea};
use crate::log::ChangeSink;
use crate::log::backlog::SlotLogBudget;
use crate::primitives::eviction_scorer::EvictionScorer;
use crate::primitives::{AtomicDb, DATABASES, Db, DbKind};
use crate::slot::dump::DumpUsage;
use crate::slot::expiry::EarliestDeadlines;
use crate::slot::key_counters::KeyCounters;
use crate::slot::ledger::LedgerIndex;
use crate::slot::sampling::KeySampler;
use crate::slot::stamps::WriteStamps;

/// Number of per-thread counters. With more threads, some share a counter.
const PARTS: usize = 16;
/// A thread adds its count to the total when it exceeds this many bytes.
const PART_BYTES_MAX: i64 = 16 * 1024;

/// State that all slots of a keyspace share.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    pub(crate) backlogs: SlotLogBudget,
    /// Takes the change records of slots.
    pub(crate) sink: Option<Arc<dyn ChangeSink>>,
    /// Where cold values go, if anywhere.
    pub(crate) spill_area: Option<Arc<SpillArea>>,
    pub(crate) compression: Arc<CompressionState>,
    /// The encoder of [`compress_all`](crate::Entries::compress_all), once that has run.
    pub(crate) test_encoder: Mutex<Option<Encoder>>,
    /// The eviction rule of each kind of databases.
    pub(crate) heats: [EvictionScorer; 2],
    pub(crate) used: MemoryCounter,
    /// The part of `used` that unsharded databases take.
    pub(crate) unsharded_used: MemoryCounter,
    pub(crate) key_counters: KeyCounters,
    pub(crate) sampler: KeySampler,
    /// Whether expired keys are removed without delay, however much scanning that takes.
    pub(crate) expires_promptly: AtomicBool,
    pub(crate) earliest_deadlines: EarliestDeadlines,
    pub(crate) ledgers: LedgerIndex,
    pub(crate) stamps: WriteStamps,
    /// Number of checkouts and exports so far, which gives each its id.
    pub(crate) ids: AtomicU64,
    /// The memory that the dumps of all slots take.
    pub(crate) dump_usage: Arc<DumpUsage>,
    /// Number of evicted keys, by their [`DbKind`].
    pub(crate) evicted_keys: [AtomicU64; 2],
    /// Number of random numbers drawn so far.
    pub(crate) draws: AtomicU64,
    /// One bit for the [code](Db::code) of each database that clients cannot use now.
    pub(crate) hidden_databases: AtomicU32,
    /// The sharded form of each database with its group, or a database without a group.
    pub(crate) groups: [AtomicDb; DATABASES as usize],
    /// One bit for each sharded database whose moving keys are closed for a change of its group.
    pub(crate) closed_groups: AtomicU32,
    /// The database after that change.
    pub(crate) next_group: AtomicDb,
    /// Rises with each change of a group.
    pub(crate) group_changes: AtomicU64,
    /// One bit for the code of the database that receives a copy, if any.
    pub(crate) copy_target: AtomicU32,
    /// By how many bytes such copies have grown the slots.
    pub(crate) copy_bytes: AtomicI64,
}

impl SharedState {
    /// Returns whether a database is [hidden](crate::Keyspace::set_placement) as a whole.
    #[inline]
    pub(crate) fn is_hidden(&self, db: Db) -> bool {
        self.hidden_databases.load(Relaxed) >> db.code() & 1 == 1
    }

    /// Returns a database with the group that it has now.
    #[inline]
    pub(crate) fn with_group(&self, db: Db) -> Db {
        self.groups.get(db.index()).map(AtomicDb::load).filter(|it| *it == db).unwrap_or(db)
    }

    /// Returns whether a key that is stored in `slot` must neither expire nor be evicted, because it is hidden or closed.
    #[inline]
    pub(crate) fn is_frozen(&self, db: Db, key: &[u8], slot: Slot) -> bool {
        self.is_hidden(db)
            || self.closed_groups.load(Relaxed) >> db.code() & 1 == 1
                && self.next_group.load().is_misplaced(key, slot)
            || self.with_group(db).is_misplaced(key, slot)
    }

    /// Returns whether a key that is stored in `slot` is part of a [copy](crate::Keyspace::count_copy_into) whose memory is counted.
    pub(crate) fn is_copy(&self, db: Db, key: &[u8], slot: Slot) -> bool {
        self.copy_target.load(Relaxed) >> db.code() & 1 == 1
            && (self.is_hidden(db) || self.with_group(db).is_misplaced(key, slot))
    }

    /// Returns the eviction rule of one kind of databases.
    #[inline]
    pub(crate) fn heat(&self, kind: DbKind) -> &EvictionScorer {
        &self.heats[kind as usize]
    }
}

impl Drop for SharedState {
    fn drop(&mut self) {
        self.spill_area.iter().for_each(|area| area.close());
    }
}

/// The memory of all entries and tables in bytes. Each thread counts separately, to avoid contention on one cache line.
#[derive(Debug, Default)]
pub(crate) struct MemoryCounter {
    total: AtomicI64,
    parts: [CounterShard; PARTS],
}

#[derive(Debug, Default)]
#[repr(align(128))]
struct CounterShard(AtomicI64);

impl MemoryCounter {
    /// Returns the bytes in use. Each thread may hold back up to 16 KiB of changes.
    pub(crate) fn bytes(&self) -> u64 {
        self.total.load(Relaxed).max(0) as u64
    }

    /// Adds the change of one slot's memory in bytes.
    pub(crate) fn add(&self, bytes: i64) {
        let part = &self.parts[part_of_this_thread()].0;
        let counted = part.fetch_add(bytes, Relaxed) + bytes;
        if counted.abs() >= PART_BYTES_MAX {
            self.total.fetch_add(part.swap(0, Relaxed), Relaxed);
        }
    }
}

fn part_of_this_thread() -> usize {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    thread_local! { static PART: usize = THREADS.fetch_add(1, Relaxed) % PARTS; }
    PART.with(|part| *part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_all_threads_count_comes_together_but_for_a_small_rest() {
        let used = MemoryCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..10_000).for_each(|_| used.add(100)));
            }
        });
        let missing = 4_000_000 - used.bytes();
        assert!(missing < 4 * PART_BYTES_MAX as u64, "{missing}");
        used.add(-(4_000_000 - missing as i64));
        assert_eq!(used.bytes(), 0);
    }
}
