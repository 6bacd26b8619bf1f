//! Replays the events of the sampled keys in small LRU caches, one for each of the [`SIZES`]. The method is known as SHARDS.
//!
//! A key has its own deadline in each cache, because a cache that misses the key has it written anew. So more memory does not cure a
//! miss on a key that would have expired by then. The simulation reads no clock and takes no lock.

use std::collections::{BTreeMap, HashMap};

use annulet_cluster::analysis::{MissReason, PRESENT_SIZE, SIZES};
use annulet_store::{Db, EvictableKeys, KeyEvent, KeySampler, KeyState};
use foldhash::fast::FixedState;

/// The most keys that are remembered.
const RECORDS_MAX: usize = 8192;
/// One in this many keys is sampled at first. The sample only gets sparser, so this bounds the cost per request.
const WEIGHT_MIN: u32 = 24;
/// How often expired keys are removed from the caches, in milliseconds.
const EXPIRY_INTERVAL_MS: u64 = 1000;
/// A key takes at most 1/16 of the cache of the present size, so that one large key in the sample does not empty it.
const KEY_SHARE_MAX: f64 = 16.0;
/// The deadline of a key that does not expire.
const NEVER: u64 = u64::MAX;

/// What is known of a sampled key in the real cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LastState {
    #[default]
    NeverSeen,
    Deleted,
    Stored {
        deadline_ms: u64,
        ttl_ms: u64,
    },
}

/// One sampled key.
#[derive(Debug, Default)]
struct KeyRecord {
    db: Db,
    state: LastState,
    /// The number of the key's latest event.
    used_at: u64,
    /// The memory of the key in the caches. It is 0 if the key is not simulated, because it is unsharded or cannot be evicted.
    bytes: u64,
    /// Whether the latest event was a miss, so that the next write only puts the key back.
    was_missed: bool,
    is_cached: [bool; SIZES.len()],
    deadlines_ms: [u64; SIZES.len()],
}

impl KeyRecord {
    fn is_live(&self, size: usize, now_ms: u64) -> bool {
        self.is_cached[size] && self.deadlines_ms[size] > now_ms
    }

    fn is_in_any_cache(&self) -> bool {
        self.is_cached.contains(&true)
    }

    /// Puts the key into a cache or takes it out.
    fn set_cached(&mut self, size: usize, is_cached: bool, caches: &mut [SimulatedCache]) {
        if std::mem::replace(&mut self.is_cached[size], is_cached) {
            caches[size].used_bytes -= self.bytes;
        }
        caches[size].used_bytes += if is_cached { self.bytes } else { 0 };
    }

    fn remove_from(&mut self, caches: &mut [SimulatedCache]) {
        (0..SIZES.len()).for_each(|size| self.set_cached(size, false, caches));
    }
}

/// The cache of one size.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SimulatedCache {
    /// The memory for all keys, of which the sampled ones get their share.
    pub(super) capacity_bytes: f64,
    /// The memory of the sampled keys.
    used_bytes: u64,
    /// No key in the cache was last used before the event with this number.
    oldest: u64,
    pub(super) has_evicted: bool,
    /// How many more reads this cache has missed than the cache of the present size. Negative if it is larger.
    pub(super) extra_misses: f64,
}

/// The sampled keys and their caches. All public counts are estimates for all keys.
#[derive(Debug)]
pub(super) struct Simulation {
    pub(super) caches: [SimulatedCache; SIZES.len()],
    /// Which keys of the sharded databases may be evicted.
    pub(super) evictable: EvictableKeys,
    /// The bytes that were put into the cache of the present size.
    pub(super) written_bytes: f64,
    /// The reads that the cache of the present size has missed because it had evicted their key.
    pub(super) evicted_misses: f64,
    /// The hits and the misses on keys that had no record.
    pub(super) first_reads: (f64, f64),
    /// One in this many keys is sampled.
    weight: u32,
    /// By the hash of the key.
    records: HashMap<u64, KeyRecord, FixedState>,
    /// The hashes of the records, by their `used_at`.
    order: BTreeMap<u64, u64>,
    events: u64,
    expired_at_ms: u64,
}

impl Default for Simulation {
    fn default() -> Self {
        Self {
            caches: Default::default(),
            evictable: EvictableKeys::None,
            written_bytes: 0.0,
            evicted_misses: 0.0,
            first_reads: (0.0, 0.0),
            weight: WEIGHT_MIN,
            records: HashMap::default(),
            order: BTreeMap::new(),
            events: 0,
            expired_at_ms: 0,
        }
    }
}

impl Simulation {
    /// Returns for how many keys each sampled key stands.
    pub(super) fn weight(&self) -> f64 {
        self.weight.into()
    }

    /// Returns the [rank](KeySampler::rank) below which keys are sampled.
    pub(super) fn rank_limit(&self) -> u32 {
        u32::MAX / self.weight
    }

    /// Returns the number of sampled keys that are in at least one cache.
    pub(super) fn cached_keys(&self) -> usize {
        self.records.values().filter(|record| record.is_in_any_cache()).count()
    }

    /// Returns whether a new simulation would have a much larger sample, because far fewer keys are in use than before.
    pub(super) fn is_too_sparse(&self) -> bool {
        self.weight > WEIGHT_MIN && self.cached_keys() < RECORDS_MAX / 32
    }

    /// Replays an event. If a read has missed its key in the real cache, returns why.
    pub(super) fn apply(&mut self, event: &KeyEvent) -> Option<MissReason> {
        if KeySampler::rank(event.hash) >= self.rank_limit() {
            return None;
        }
        let now_ms = event.at.0;
        if now_ms.abs_diff(self.expired_at_ms) >= EXPIRY_INTERVAL_MS {
            self.expire(now_ms);
        }
        let known = self.records.remove(&event.hash);
        if event.is_read && known.is_none() {
            let (hits, misses) = &mut self.first_reads;
            *if event.state.is_some() { hits } else { misses } += f64::from(self.weight);
        }
        let mut record = known.unwrap_or(KeyRecord { db: event.db, ..KeyRecord::default() });
        if event.is_read && record.bytes > 0 {
            self.count_read(&record, now_ms);
        }
        let is_miss = event.is_read && event.state.is_none();
        let reason = is_miss.then_some(match record.state {
            LastState::NeverSeen => MissReason::Unknown,
            LastState::Deleted => MissReason::Deleted,
            LastState::Stored { deadline_ms, .. } if deadline_ms <= now_ms => MissReason::Expired,
            LastState::Stored { .. } => MissReason::Evicted,
        });
        match event.state {
            Some(state) => self.store(&mut record, state, event.is_read, now_ms),
            None if is_miss => {}
            None => delete(&mut record, &mut self.caches),
        }
        record.was_missed = is_miss;
        self.events += 1;
        self.order.remove(&std::mem::replace(&mut record.used_at, self.events));
        self.order.insert(self.events, event.hash);
        self.records.insert(event.hash, record);
        self.evict();
        if self.records.len() >= RECORDS_MAX {
            self.drop_records();
        }
        reason
    }

    /// Deletes the keys of the databases whose codes have a bit in `databases`. Returns whether that frees a notable part of the cache.
    pub(super) fn flush(&mut self, databases: u32) -> bool {
        let before = self.caches[PRESENT_SIZE].used_bytes;
        for record in self.records.values_mut() {
            if databases >> record.db.code() & 1 == 1 && record.state != LastState::NeverSeen {
                delete(record, &mut self.caches);
            }
        }
        self.caches[PRESENT_SIZE].used_bytes < before - before / 16
    }

    fn count_read(&mut self, record: &KeyRecord, now_ms: u64) {
        let weight = self.weight();
        let misses = |size| if record.is_live(size, now_ms) { 0.0 } else { weight };
        for (size, cache) in self.caches.iter_mut().enumerate() {
            cache.extra_misses += misses(size) - misses(PRESENT_SIZE);
        }
        if record.deadlines_ms[PRESENT_SIZE] > now_ms {
            self.evicted_misses += misses(PRESENT_SIZE);
        }
    }

    /// Puts a key that exists in the real cache into all caches.
    fn store(&mut self, record: &mut KeyRecord, state: KeyState, is_read: bool, now_ms: u64) {
        let deadline_ms = state.expires_at.map_or(NEVER, |at| at.0);
        let (ttl_ms, is_renewed) = match record.state {
            LastState::Stored { deadline_ms: old, ttl_ms } if old == deadline_ms => (ttl_ms, false),
            // After a miss, a cache that still has the key would not have got this write.
            _ => (deadline_ms.saturating_sub(now_ms), is_read || !record.was_missed),
        };
        record.state = LastState::Stored { deadline_ms, ttl_ms };
        let was_live: [bool; SIZES.len()] = std::array::from_fn(|it| record.is_live(it, now_ms));
        record.remove_from(&mut self.caches);
        let is_evictable = match self.evictable {
            EvictableKeys::All => true,
            EvictableKeys::Volatile => state.expires_at.is_some(),
            EvictableKeys::None => false,
        };
        if !is_evictable || record.db.is_unsharded() {
            record.bytes = 0;
            return;
        }
        let bytes_max = self.caches[PRESENT_SIZE].capacity_bytes / self.weight() / KEY_SHARE_MAX;
        record.bytes = state.bytes.min(bytes_max as u64).max(1);
        for (size, was_live) in was_live.into_iter().enumerate() {
            if is_renewed || !was_live {
                record.deadlines_ms[size] = now_ms.saturating_add(ttl_ms);
            }
            record.set_cached(size, true, &mut self.caches);
        }
        if !was_live[PRESENT_SIZE] {
            self.written_bytes += record.bytes as f64 * self.weight();
        }
    }

    fn expire(&mut self, now_ms: u64) {
        self.expired_at_ms = now_ms;
        for record in self.records.values_mut() {
            for size in 0..SIZES.len() {
                if record.is_cached[size] && record.deadlines_ms[size] <= now_ms {
                    record.set_cached(size, false, &mut self.caches);
                }
            }
        }
    }

    /// Removes the least recently used keys from each cache that is too full.
    fn evict(&mut self) {
        for size in 0..SIZES.len() {
            let bytes_max = (self.caches[size].capacity_bytes / self.weight()) as u64;
            while self.caches[size].used_bytes > bytes_max
                && let Some((used_at, hash)) = self.order.range(self.caches[size].oldest..).next()
                && let Some(record) = self.records.get_mut(hash)
            {
                record.set_cached(size, false, &mut self.caches);
                self.caches[size].oldest = used_at + 1;
                self.caches[size].has_evicted = true;
            }
        }
    }

    /// Halves the sample if most of it is cached. Otherwise forgets the oldest keys that are in no cache.
    fn drop_records(&mut self) {
        let mut uncached_to_drop = RECORDS_MAX / 8;
        if self.cached_keys() > RECORDS_MAX / 2 {
            self.weight = self.weight.saturating_mul(2);
            uncached_to_drop = 0;
        }
        let rank_limit = self.rank_limit();
        self.order.retain(|_, hash| {
            let Some(record) = self.records.get_mut(hash) else { return false };
            if uncached_to_drop > 0 && !record.is_in_any_cache() {
                uncached_to_drop -= 1;
            } else if KeySampler::rank(*hash) < rank_limit {
                return true;
            }
            record.remove_from(&mut self.caches);
            self.records.remove(hash);
            false
        });
    }

    #[cfg(test)]
    pub(super) fn has_bounded_records(&self) -> bool {
        self.records.len() < RECORDS_MAX && self.order.len() == self.records.len()
    }
}

fn delete(record: &mut KeyRecord, caches: &mut [SimulatedCache]) {
    record.remove_from(caches);
    record.state = LastState::Deleted;
    record.bytes = 0;
}
