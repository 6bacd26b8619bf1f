//! The near cache: replies to hot reads on the keys of other nodes, each under a [read lease](annulet_cluster::read_lease).
//!
//! | step | where |
//! |---|---|
//! | A client's read looks for its reply here. After a miss it is forwarded as usual, so no client waits for a lease. | `session/routing/near_cache.rs` |
//! | A task acquires leases for the reads that miss repeatedly, renews them, and sends this node's recalls. | `tasks/near_cache.rs` |
//! | The owner grants leases, and makes writes wait for them. | `exec/read_leases.rs`, `exec/recall.rs` |
//!
//! A lease on a key that is often written costs more than it saves. Three rules limit that cost. None of them matters for consistency.
//!
//! - Keys that this node's own clients often write bypass the cache.
//! - An entry that loses its lease after few hits backs off.
//! - New leases need *credit*, which hits earn, and which renewals and recalls use up.

#[cfg(test)]
mod tests;

use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicUsize};

use annulet_cluster::read_lease::READ_LEASE_MS;
use annulet_net::random;
use annulet_resp::Version;
use annulet_ring::Slot;
use annulet_store::Db;
use foldhash::fast::FixedState;
use indexmap::IndexMap;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

/// How often [`NearCache::tick`] has to be called, in milliseconds.
pub(crate) const TICK_MS: u64 = READ_LEASE_MS / 2;
/// A longer request is not cached.
pub(crate) const REQUEST_BYTES_MAX: usize = 512;
/// A longer reply is not cached.
pub(crate) const REPLY_BYTES_MAX: usize = 64 * 1024;
/// The cache is divided into this many shards, each with its own lock and an equal share of the memory.
const SHARDS: usize = 16;
/// The limit on the entries of one shard. Each entry costs a renewal per tick.
const ENTRIES_MAX: usize = 256;
/// The limit on the leases that one shard acquires at a time. It limits the memory of the replies on their way.
const ACQUISITIONS_MAX: usize = 8;
/// The memory of an entry without its request and its reply, in bytes.
const ENTRY_BYTES: usize = 256;
/// A read gets an entry when it misses twice within this many ticks.
const ADMISSION_TICKS: u16 = 3;
/// An entry is removed when it has not been read for this many ticks.
const IDLE_TICKS_MAX: u16 = 6;
/// An entry backs off if it loses its lease after fewer hits than this.
const HITS_MIN: u32 = 4;
/// A key bypasses the cache if the clients of this node read it fewer times than this for each write.
const READS_PER_WRITE_MIN: u8 = 30;
/// The number of counters for that rule. Keys share them by their hashes.
const WRITE_COUNTERS: usize = 1024;
/// The longest back-off, in milliseconds.
const BACKOFF_MS_MAX: u64 = 4096;

// The costs are rough estimates of CPU time, compared with the time that a hit saves.
const CREDIT_PER_HIT: i32 = 512;
// Misses and time earn a little credit too, so that a shard without any can try again.
const CREDIT_PER_MISS: i32 = 1;
// The simulator has ample credit, so that its faults meet many leases although its clients read little.
const CREDIT_PER_TICK: i32 = if cfg!(annulet_sim) { CREDIT_MAX } else { CREDIT_PER_HIT / 32 };
const ACQUISITION_COST: i32 = 2 * CREDIT_PER_HIT;
const RENEWAL_COST: i32 = CREDIT_PER_HIT / 4;
const RECALL_COST: i32 = 16 * CREDIT_PER_HIT;
const CREDIT_MIN: i32 = -RECALL_COST;
const CREDIT_MAX: i32 = 256 * CREDIT_PER_HIT;

/// A read request, with all that its reply depends on besides the value of its key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CacheKey<R> {
    pub(crate) slot: Slot,
    pub(crate) db: Db,
    pub(crate) version: Version,
    /// The request in RESP.
    pub(crate) request: R,
}

/// A reply that an owner has sent with a lease.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CachedReply {
    /// The reply in RESP.
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Box<[u8]>,
    /// What each use of the reply adds to `keyspace_hits` and `keyspace_misses`.
    pub(crate) lookups: (u32, u32),
}

/// A lease that has to be acquired. Its outcome has to be reported to [`NearCache::complete`].
pub(crate) struct Acquisition {
    pub(crate) number: u64,
    pub(crate) key: CacheKey<Box<[u8]>>,
}

/// A lease that has to be renewed.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Renewal {
    pub(crate) number: u64,
    /// The number of hits since the last renewal. The owner counts them as accesses to the key.
    pub(crate) hits: u32,
}

/// The near cache of one node, which all its workers share. Times are in milliseconds since boot.
#[derive(Default)]
pub(crate) struct NearCache {
    /// The setting `near-cache-size`. The cache is off if this is 0.
    bytes_max: AtomicUsize,
    /// This is allocated when the cache is first turned on.
    table: OnceLock<Box<ShardTable>>,
    queue: Mutex<Vec<Acquisition>>,
    /// Wakes the task that acquires leases, also when the cache is turned on.
    pub(crate) wanted: Notify,
}

struct ShardTable {
    hasher: FixedState,
    shards: [Mutex<Shard>; SHARDS],
    /// A write adds [`READS_PER_WRITE_MIN`] to the counter of its key, and a read subtracts 1. Concurrent updates may be lost.
    write_counters: [AtomicU8; WRITE_COUNTERS],
}

struct Shard {
    /// The entries by the hashes of their requests. Of two requests with the same hash, only one is cached.
    entries: IndexMap<u64, CacheEntry, FixedState>,
    /// The hashes of the entries that have a lease or wait for one, by the numbers of the leases.
    leases: IndexMap<u64, u64, FixedState>,
    /// The number of the latest lease. The remainder of each number by [`SHARDS`] is the index of its shard.
    latest_number: u64,
    bytes: usize,
    credit: i32,
    acquisitions: usize,
    /// The number of ticks so far, which wraps.
    ticks: u16,
    /// Whether a read has found no room for an entry since the last tick.
    is_full: bool,
    /// Recent misses without an entry, each as some bits of its hash and its tick.
    misses: [(u16, u16); ENTRIES_MAX],
}

struct CacheEntry {
    key: CacheKey<Box<[u8]>>,
    state: EntryState,
    /// The tick of the latest read.
    read_at: u16,
    /// The number of hits since the lease was acquired.
    hits: u32,
    /// The number of hits that the owner has not been told of.
    recent_hits: u32,
    /// The number of hits and misses, which is halved at each tick.
    recent_reads: u32,
    /// The length of the next back-off.
    backoff_ms: u64,
}

enum EntryState {
    /// The entry has no lease. The first read after this time asks for one.
    Unleased { retry_ms: u64 },
    /// The entry waits for the lease with this number.
    Acquiring { number: u64 },
    /// The reply may be used before `until_ms`.
    Leased { number: u64, until_ms: u64, reply: CachedReply },
}

impl NearCache {
    /// Returns the setting `near-cache-size`, which is 0 if the cache is off.
    #[inline]
    pub(crate) fn bytes_max(&self) -> usize {
        self.bytes_max.load(Relaxed)
    }

    /// Sets the size of the cache, and empties the cache.
    pub(crate) fn set_bytes_max(&self, bytes: usize) {
        if bytes > 0 {
            self.table.get_or_init(|| {
                let shards = std::array::from_fn(|index| Mutex::new(Shard::new(index)));
                Box::new(ShardTable {
                    hasher: FixedState::with_seed(random::u64()),
                    shards,
                    write_counters: [const { AtomicU8::new(0) }; WRITE_COUNTERS],
                })
            });
        }
        self.bytes_max.store(bytes, Relaxed);
        if bytes > 0 {
            // The size is stored first, because the task starts its timer only if it finds the cache on.
            self.wanted.notify_one();
        }
        self.clear();
    }

    /// Counts a client's command on a key of another node. Returns whether the key is written seldom enough to be cached.
    pub(crate) fn note_command(&self, key: &[u8], is_write: bool) -> bool {
        let Some(table) = self.table.get() else { return false };
        let counter = &table.write_counters[table.hasher.hash_one(key) as usize % WRITE_COUNTERS];
        let count = counter.load(Relaxed);
        if is_write {
            counter.store(count.saturating_add(READS_PER_WRITE_MIN), Relaxed);
        } else if count > 0 {
            counter.store(count - 1, Relaxed);
        }
        count <= READS_PER_WRITE_MIN
    }

    /// Passes the cached reply to a read to `on_hit`, and returns true. Returns false if there is no reply with a valid lease.
    ///
    /// `clock` has to return a time after the arrival of the read.
    pub(crate) fn look_up(
        &self,
        key: CacheKey<&[u8]>,
        clock: impl Fn() -> u64,
        on_hit: impl FnOnce(&CachedReply),
    ) -> bool {
        let Some(table) = self.table.get() else { return false };
        let CacheKey { slot, db, version, request } = key;
        let hash = table.hasher.hash_one((request, db.code(), version == Version::Resp3));
        let shard = &mut *table.shards[hash as usize % SHARDS].lock();
        shard.add_credit(CREDIT_PER_MISS);
        let may_acquire = shard.credit > 0 && shard.acquisitions < ACQUISITIONS_MAX;
        if let Some(entry) = shard.entries.get_mut(&hash) {
            if (&*entry.key.request, entry.key.db, entry.key.version) != (request, db, version) {
                return false;
            }
            entry.read_at = shard.ticks;
            entry.recent_reads = entry.recent_reads.saturating_add(1);
            match &entry.state {
                EntryState::Leased { until_ms, reply, .. } if clock() < *until_ms => {
                    // A recall takes the shard's lock too, so the owner cannot have changed the key yet.
                    on_hit(reply);
                    entry.hits = entry.hits.saturating_add(1);
                    entry.recent_hits = entry.recent_hits.saturating_add(1);
                    shard.add_credit(CREDIT_PER_HIT);
                    return true;
                }
                EntryState::Unleased { retry_ms } if may_acquire && clock() >= *retry_ms => {}
                EntryState::Unleased { .. }
                | EntryState::Acquiring { .. }
                | EntryState::Leased { .. } => return false,
            }
        } else if !may_acquire
            || !shard.admit(hash, ENTRY_BYTES + request.len(), self.bytes_max() / SHARDS)
        {
            return false;
        }
        let acquisition =
            shard.begin_acquisition(hash, CacheKey { slot, db, version, request: request.into() });
        self.queue.lock().push(acquisition);
        self.wanted.notify_one();
        false
    }

    /// Returns the leases that have to be acquired now.
    pub(crate) fn take_acquisitions(&self) -> Vec<Acquisition> {
        std::mem::take(&mut self.queue.lock())
    }

    /// Stores the outcome of an acquisition that was sent after `asked_ms`. The reply is `None` if no lease was granted.
    pub(crate) fn complete(&self, number: u64, asked_ms: u64, reply: Option<CachedReply>) {
        let Some(mut shard) = self.shard_of(number) else { return };
        shard.acquisitions -= 1;
        let Some(reply) = reply else { return shard.end_lease(number, asked_ms) };
        let length = reply.bytes.len();
        while shard.bytes + length > self.bytes_max() / SHARDS {
            let Some(colder) = shard.colder_lease(number) else {
                return shard.end_lease(number, asked_ms);
            };
            shard.end_lease(colder, asked_ms);
        }
        // The number is unknown if the recall has overtaken the reply.
        if let Some(entry) = shard.entry_of(number) {
            entry.state = EntryState::Leased { number, until_ms: asked_ms + READ_LEASE_MS, reply };
            shard.bytes += length;
        }
    }

    /// Extends a lease, after the owner has granted a renewal that was sent after `asked_ms`.
    pub(crate) fn extend(&self, number: u64, asked_ms: u64) {
        if let Some(mut shard) = self.shard_of(number)
            && let Some(CacheEntry { state: EntryState::Leased { until_ms, .. }, .. }) =
                shard.entry_of(number)
        {
            *until_ms = (*until_ms).max(asked_ms + READ_LEASE_MS);
        }
    }

    /// Gives up a lease that its owner has not renewed.
    pub(crate) fn release(&self, number: u64, now_ms: u64) {
        if let Some(mut shard) = self.shard_of(number) {
            shard.end_lease(number, now_ms);
        }
    }

    /// Gives up a lease that its owner has recalled. No read uses the lease after this call, even if its reply arrives only later.
    pub(crate) fn recall(&self, number: u64, now_ms: u64) {
        if let Some(mut shard) = self.shard_of(number) {
            shard.end_lease(number, now_ms);
            shard.add_credit(-RECALL_COST);
        }
    }

    /// Removes idle entries, and returns the leases that have to be renewed, each with the slot of its key.
    pub(crate) fn tick(&self, now_ms: u64) -> Vec<(Slot, Renewal)> {
        let mut renewals = Vec::new();
        for mut shard in self.shards() {
            shard.ticks = shard.ticks.wrapping_add(1);
            shard.evict(now_ms);
            let leases = shard.leases.len() as i32;
            shard.add_credit(CREDIT_PER_TICK - leases * RENEWAL_COST);
            for entry in shard.entries.values_mut() {
                entry.recent_reads /= 2;
                if let EntryState::Leased { number, .. } = entry.state {
                    let hits = std::mem::take(&mut entry.recent_hits);
                    renewals.push((entry.key.slot, Renewal { number, hits }));
                }
            }
        }
        renewals
    }

    /// Removes all entries. The replies that are on their way are dropped when they arrive.
    pub(crate) fn clear(&self) {
        for mut shard in self.shards() {
            shard.entries.clear();
            shard.leases.clear();
            shard.bytes = 0;
        }
    }

    /// Returns the memory of the entries, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.shards().map(|shard| shard.bytes).sum()
    }

    /// Locks each shard in turn.
    fn shards(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.table.get().into_iter().flat_map(|table| &table.shards).map(Mutex::lock)
    }

    fn shard_of(&self, number: u64) -> Option<MutexGuard<'_, Shard>> {
        Some(self.table.get()?.shards[number as usize % SHARDS].lock())
    }
}

impl Shard {
    fn new(index: usize) -> Self {
        Self {
            entries: IndexMap::default(),
            leases: IndexMap::default(),
            latest_number: index as u64,
            bytes: 0,
            credit: 2 * RECALL_COST,
            acquisitions: 0,
            ticks: ADMISSION_TICKS,
            is_full: false,
            misses: [(0, 0); ENTRIES_MAX],
        }
    }

    fn add_credit(&mut self, credit: i32) {
        self.credit = (self.credit + credit).clamp(CREDIT_MIN, CREDIT_MAX);
    }

    fn entry_of(&mut self, number: u64) -> Option<&mut CacheEntry> {
        self.entries.get_mut(self.leases.get(&number)?)
    }

    /// Returns the lease of the coldest reply, if that is read less than half as often as the entry of the lease `number`.
    fn colder_lease(&mut self, number: u64) -> Option<u64> {
        let reads = self.entry_of(number)?.recent_reads;
        let leases = self.entries.values().filter_map(|entry| match entry.state {
            EntryState::Leased { number, .. } => Some((entry.recent_reads, number)),
            EntryState::Unleased { .. } | EntryState::Acquiring { .. } => None,
        });
        leases.min().filter(|(colder, _)| *colder < reads / 2).map(|(_, number)| number)
    }

    /// Notes a miss of a read that has no entry. Returns true if the read should get an entry, and then counts its `bytes`.
    fn admit(&mut self, hash: u64, bytes: usize, bytes_max: usize) -> bool {
        let tag = (hash >> 48) as u16;
        let before = std::mem::replace(
            &mut self.misses[(hash >> 32) as usize % ENTRIES_MAX],
            (tag, self.ticks),
        );
        if before.0 != tag || self.ticks.wrapping_sub(before.1) >= ADMISSION_TICKS {
            return false;
        }
        if self.entries.len() >= ENTRIES_MAX || self.bytes + bytes > bytes_max {
            self.is_full = true;
            return false;
        }
        self.bytes += bytes;
        true
    }

    /// Gives a new lease number to the entry of a read, and creates that entry if there is none.
    fn begin_acquisition(&mut self, hash: u64, key: CacheKey<Box<[u8]>>) -> Acquisition {
        self.add_credit(-ACQUISITION_COST);
        self.acquisitions += 1;
        self.latest_number += SHARDS as u64;
        let number = self.latest_number;
        let read_at = self.ticks;
        let entry = self.entries.entry(hash).or_insert_with(|| CacheEntry {
            key: key.clone(),
            state: EntryState::Unleased { retry_ms: 0 },
            read_at,
            hits: 0,
            recent_hits: 0,
            recent_reads: 2,
            backoff_ms: 1,
        });
        entry.state = EntryState::Acquiring { number };
        entry.hits = 0;
        self.leases.insert(number, hash);
        Acquisition { number, key }
    }

    /// Drops the reply of a lease, and forgets the lease's number. The entry stays for its back-off.
    fn end_lease(&mut self, number: u64, now_ms: u64) {
        let Some(entry) =
            self.leases.swap_remove(&number).and_then(|hash| self.entries.get_mut(&hash))
        else {
            return;
        };
        entry.backoff_ms =
            if entry.hits >= HITS_MIN { 1 } else { (4 * entry.backoff_ms).min(BACKOFF_MS_MAX) };
        let unleased = EntryState::Unleased { retry_ms: now_ms + entry.backoff_ms };
        if let EntryState::Leased { reply, .. } = std::mem::replace(&mut entry.state, unleased) {
            self.bytes -= reply.bytes.len();
        }
    }

    /// Removes the entries that are idle, or whose owner has stopped answering. If the shard is full, the entry with the fewest recent
    /// reads is removed too, so that a new hot key can get in.
    fn evict(&mut self, now_ms: u64) {
        let coldest = std::mem::take(&mut self.is_full)
            .then(|| {
                self.entries.iter().min_by_key(|(_, it)| it.recent_reads).map(|(hash, _)| *hash)
            })
            .flatten();
        self.entries.retain(|hash, entry| {
            let has_lapsed = matches!(entry.state, EntryState::Leased { until_ms, .. } if now_ms >= until_ms + READ_LEASE_MS);
            if self.ticks.wrapping_sub(entry.read_at) <= IDLE_TICKS_MAX && !has_lapsed && coldest != Some(*hash) {
                return true;
            }
            self.bytes -= ENTRY_BYTES + entry.key.request.len();
            if let EntryState::Leased { reply, .. } = &entry.state {
                self.bytes -= reply.bytes.len();
            }
            if let EntryState::Acquiring { number } | EntryState::Leased { number, .. } = &entry.state {
                self.leases.swap_remove(number);
            }
            false
        });
    }
}
