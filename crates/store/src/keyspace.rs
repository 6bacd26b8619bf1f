//! The keyspace of one node: all its slots, and the work that spans them.
//!
//! A worker [prefetches](prefetch) the keys of a batch, then locks one slot after the other. Active expiry asks
//! [`Keyspace::due`] for its next slot, and an [`Evictor`] and a [`Compressor`] visit the slots in turn.
//!
//! Threads: all threads share one [`Keyspace`]. What they read without a slot's lock is a hint or a total, and never
//! determines the content of a key.

mod compress;
mod evict;
mod eviction_threshold;
mod hidden;
mod prefetch;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use annulet_ring::{SLOT_COUNT, Slot};
use dashmap::{DashMap, RwLockWriteGuard};

use crate::entry::{CompressionState, Entry, SpillArea};
use crate::log::ChangeSink;
use crate::log::backlog::{LogLimits, SlotLogBudget};
use crate::primitives::key_hash::KeyHasher;
use crate::primitives::{DbKind, UnixMillis};
use crate::slot::WriteStamps;
use crate::slot::expiry::NO_EXPIRY;
use crate::slot::guard::SlotData;
use crate::slot::shared::SharedState;
use crate::slot::{KeySampler, ServedCounts, SlotGuard, SlotOwnership};
use crate::table::bucket::EntryTable;

pub use compress::{CompressionGoal, CompressionResult, Compressor, looks_compressible};
pub use evict::{EvictionGoal, EvictionOrder, EvictionResult, EvictionRule, Evictor, ResidentKeys};
pub use prefetch::KeyHash;

/// The entries of all slots, and a companion value of type `S` for each slot.
///
/// Invariants
/// - a key is in the DashMap shard with the number of its slot
/// - the data beside a slot is accessed only under the lock of its shard
/// - `next_expiry` is not `NO_EXPIRY` for a slot that has deadlines; it is written under the lock and read without it
pub struct Keyspace<S> {
    pub(crate) hash: KeyHasher,
    pub(crate) map: DashMap<Entry, (), KeyHasher>,
    pub(crate) slot_data: Box<[SlotData<S>]>,
    next_expiry: Box<[AtomicU64]>,
    pub(crate) shared: SharedState,
    ownership: fn(&S) -> SlotOwnership,
}

impl<S> Keyspace<S> {
    /// Makes an empty keyspace. `seed` is the cluster's secret hash seed; `companion` makes the caller's data for each
    /// slot.
    pub fn new(seed: u64, mut companion: impl FnMut(Slot) -> S) -> Keyspace<S> {
        let hash = KeyHasher::new(seed);
        Keyspace {
            map: DashMap::with_capacity_and_hasher_and_shard_amount(0, hash.clone(), SLOT_COUNT),
            hash,
            slot_data: Slot::all().map(|slot| SlotData::new(companion(slot))).collect(),
            next_expiry: Slot::all().map(|_| AtomicU64::new(NO_EXPIRY)).collect(),
            shared: SharedState::default(),
            ownership: |_| SlotOwnership::NotOwned,
        }
    }

    /// Sets the function that tells from a slot's companion whether the slot's keys are [counted](Self::served_counts). For a new
    /// companion it must return [`SlotOwnership::NotOwned`].
    pub fn with_ownership(mut self, ownership: fn(&S) -> SlotOwnership) -> Keyspace<S> {
        self.ownership = ownership;
        self
    }

    /// Sets the limits for logged writes of slots that are being exported.
    pub fn with_log_limits(mut self, limits: LogLimits) -> Keyspace<S> {
        self.shared.backlogs = SlotLogBudget::new(limits);
        self
    }

    /// Sets the receiver of the changes of [replicated](SlotGuard::set_replicated) and of [persistent](SlotGuard::set_persistent) slots.
    pub fn with_change_sink(mut self, sink: Arc<dyn ChangeSink>) -> Keyspace<S> {
        self.shared.sink = Some(sink);
        self
    }

    /// Sets where an [`Evictor::spiller`] moves cold values.
    pub fn with_spill_area(mut self, area: Option<Arc<SpillArea>>) -> Keyspace<S> {
        self.shared.spill_area = area;
        self
    }

    /// Sets the state that tells which values a [`Compressor`] may compress, and that counts them.
    pub fn with_compression(mut self, state: Arc<CompressionState>) -> Keyspace<S> {
        self.shared.compression = state;
        self
    }

    /// Returns the bytes that wait in the logs of all slots.
    pub fn log_bytes(&self) -> usize {
        self.shared.backlogs.bytes()
    }

    /// Returns the memory of the entries and tables of all slots in bytes. Takes no lock; each thread may hold back up
    /// to 16 KiB of changes.
    pub fn used_bytes(&self) -> u64 {
        self.shared.used.bytes()
    }

    /// Returns the part of [`used_bytes`](Self::used_bytes) that one kind of databases takes. Takes no lock.
    pub fn used_bytes_of(&self, kind: DbKind) -> u64 {
        let unsharded = self.shared.unsharded_used.bytes();
        match kind {
            DbKind::Sharded => self.used_bytes().saturating_sub(unsharded),
            DbKind::Unsharded => unsharded,
        }
    }

    /// Returns the key counts of the slots that the node serves. Locks no slot.
    pub fn served_counts(&self) -> ServedCounts<'_> {
        self.shared.key_counters.read()
    }

    /// Returns the sampler, which reports the uses of a few keys.
    pub fn sampler(&self) -> &KeySampler {
        &self.shared.sampler
    }

    /// Returns the write stamps of all slots.
    pub fn stamps(&self) -> &WriteStamps {
        &self.shared.stamps
    }

    /// Returns the slots that have an intent, a decision, or a request that waits for a key lock. Takes no lock.
    pub fn slots_with_ledger(&self) -> impl Iterator<Item = Slot> {
        self.shared.ledgers.slots()
    }

    /// Returns how many keys have expired in all slots. Takes no lock.
    pub fn expired_keys(&self) -> u64 {
        self.shared.key_counters.expired_keys()
    }

    /// Sets whether every access to a key of this kind is counted, as the LFU policies need, or one access per second.
    pub fn track_frequency(&self, kind: DbKind, is_on: bool) {
        self.shared.heat(kind).track_frequency(is_on);
    }

    /// Returns whether every access to a key of this kind is counted, as under an LFU policy.
    pub fn is_tracking_frequency(&self, kind: DbKind) -> bool {
        self.shared.heat(kind).is_tracking_frequency()
    }

    /// Returns how many keys of one kind have been evicted. A key counts before any command can miss it.
    pub fn evicted_keys(&self, kind: DbKind) -> u64 {
        self.shared.evicted_keys[kind as usize].load(Ordering::Relaxed)
    }

    /// Returns whether writers have to wait until a backup has read some of the old values that its [dumps](crate::Entries::begin_dump) keep.
    #[inline]
    pub fn holds_writes_for_backup(&self, now: UnixMillis) -> bool {
        self.shared.dump_usage.holds_writes(now)
    }

    /// Returns whether any slot has a dump.
    pub fn has_dumps(&self) -> bool {
        // Each dump holds a reference to the counter.
        Arc::strong_count(&self.shared.dump_usage) > 1
    }

    /// Drops the [dumps](crate::Entries::dump_chunk) that their clients have abandoned. Locks each slot if there is any dump.
    pub fn stop_idle_dumps(&self, now: UnixMillis) {
        if self.has_dumps() {
            for mut guard in Slot::all().map(|slot| self.lock(slot)) {
                if !guard.is_checked_out() {
                    guard.entries().stop_idle_dump(now);
                }
            }
        }
    }

    /// Locks one slot and waits while another thread holds it. Lock several slots in ascending order. Locking a slot
    /// twice in one thread is a deadlock.
    pub fn lock(&self, slot: Slot) -> SlotGuard<'_, S> {
        self.guard(slot, self.map.shards()[slot.index()].write())
    }

    /// Locks one slot, unless another thread holds it.
    #[inline]
    pub fn try_lock(&self, slot: Slot) -> Option<SlotGuard<'_, S>> {
        Some(self.guard(slot, self.map.shards()[slot.index()].try_write()?))
    }

    /// Makes the guard of a slot whose shard is locked by `rows`.
    #[inline]
    fn guard<'a>(&'a self, slot: Slot, rows: RwLockWriteGuard<'a, EntryTable>) -> SlotGuard<'a, S> {
        let slot_data = &self.slot_data[slot.index()];
        let next_expiry = &self.next_expiry[slot.index()];
        SlotGuard::new(slot, rows, slot_data, &self.hash, next_expiry, &self.shared, self.ownership)
    }

    /// Returns whether a slot may have entries, or, if `volatile`, entries with a deadline. Takes no lock.
    pub(crate) fn may_hold(&self, slot: Slot, volatile: bool) -> bool {
        match volatile {
            true => self.next_expiry[slot.index()].load(Ordering::Relaxed) != NO_EXPIRY,
            false => !self.slot_data[slot.index()].table_address.is_null(),
        }
    }

    /// Sets whether expired keys are removed without delay, which takes more time. Takes no lock.
    pub fn expire_promptly(&self, promptly: bool) {
        if !self.shared.expires_promptly.swap(promptly, Ordering::Relaxed) && promptly {
            // Slots whose next scan was to come later are scanned once, which schedules the next one.
            for hint in &self.next_expiry {
                let due = |hint| (hint != NO_EXPIRY).then_some(0);
                let _ = hint.try_update(Ordering::Relaxed, Ordering::Relaxed, due);
            }
        }
    }

    /// Returns whether a slot may have an expired key or hash field, although no scan may be [due](Self::due) yet. Takes no lock.
    pub fn may_have_expired(&self, now: UnixMillis, slot: Slot) -> bool {
        self.shared.earliest_deadlines.of(slot).load(Ordering::Relaxed) <= now.0
            && self.may_hold(slot, true)
    }

    /// Returns the first slot from `from` on that active expiry should scan. Takes no lock.
    pub fn due(&self, now: UnixMillis, from: Slot) -> Option<Slot> {
        let hints = self.next_expiry.iter().enumerate().skip(from.index());
        let is_due = |hint: &AtomicU64| {
            let hint = hint.load(Ordering::Relaxed);
            hint != NO_EXPIRY && hint <= now.0
        };
        let (index, _) = hints.into_iter().find(|(_, hint)| is_due(hint))?;
        Slot::new(index as u16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::EntryHeader;
    use crate::primitives::Db;
    use crate::primitives::access_stats::AccessStats;

    #[test]
    fn the_shard_that_dashmap_would_choose_is_the_slot() {
        let keyspace = Keyspace::new(0x5eed, |_| ());
        for number in 0..20_000_u32 {
            let key = format!("key:{number}").into_bytes();
            let db = Db::new((number % 16) as u8).unwrap();
            let slot = Slot::of_key(&key);
            let hash = keyspace.hash.of(slot, db, &key);
            assert_eq!(keyspace.map.determine_shard(hash as usize), slot.index());
            let header =
                EntryHeader { db, key: &key, expires_at: None, access: AccessStats::NEVER };
            let entry = Entry::new(header, b"");
            assert_eq!(keyspace.map.hash_usize(&entry), hash as usize, "DashMap agrees");
            assert_eq!(keyspace.map.determine_map(&entry), slot.index());
        }
    }
}
