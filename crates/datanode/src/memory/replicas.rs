//! The memory of replicas: [reports](crate::durability::replication::memory_pressure) this node's excess to owners, and evicts for theirs.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::{clock, process, random, task};
use annulet_ring::{NodeRef, Slot};
use annulet_store::{DbKind, EvictionRule, Evictor};

use super::Memory;
use super::capacity::ImportCapacity;
use super::usage::MemoryUsage;
use super::{EvictionPolicy, TIME_SLICE_MS, USABLE_BYTES_MIN, is_always_full, spill};
use crate::durability::replication::memory_pressure::MemoryPressure;
use crate::state::memory_levels as levels;

/// A falling limit loses 1/256 in each step of the background eviction, and so it halves in about two seconds.
const FALLING_STEP_SHARE: u64 = 256;
/// While the keys exceed a falling limit, it falls eight times more slowly. It must not stop, because the keys may be unevictable.
const SLOW_FALLING_STEP_SHARE: u64 = 8 * FALLING_STEP_SHARE;

impl Memory {
    /// Sets the limit to the memory in use if a cache with replicas exceeds `maxmemory` by more than 1/16. The limit then falls in steps.
    ///
    /// Otherwise the node would evict its whole excess from its own keys, while the owners of its replicas evict for the same excess.
    /// Halving `maxmemory` would then empty the cache.
    pub(super) fn lower_limit_gradually(&self) {
        let max = self.with_copy_allowance(self.configured_max());
        let keyspace = self.slots.keyspace();
        let never_evicted =
            DbKind::ALL.into_iter().filter(|kind| self.policy(*kind).rule().is_none());
        let falls = max > 0
            && !is_always_full(max)
            && self.durability.replication.is_enabled()
            && keyspace.used_bytes() > levels::EVICTION_FOR_REPLICAS.of(max)
            && never_evicted.map(|kind| keyspace.used_bytes_of(kind)).sum::<u64>() < max;
        let limit =
            keyspace.used_bytes().min(levels::SYSTEM_LIMIT.of(process::memory_limit_bytes()));
        self.falling_max.store(if falls { limit } else { 0 }, Relaxed);
    }

    /// Lowers a falling limit by one step. Returns false if the limit is not falling.
    pub(super) fn step_falling_limit(&self) -> bool {
        let lowered = |limit: u64| {
            if limit == 0 {
                return None;
            }
            let fits = self.slots.keyspace().used_bytes() <= limit;
            let next =
                limit - limit / if fits { FALLING_STEP_SHARE } else { SLOW_FALLING_STEP_SHARE };
            Some(if next > self.configured_max().max(USABLE_BYTES_MIN) { next } else { 0 })
        };
        self.falling_max.fetch_update(Relaxed, Relaxed, lowered).is_ok()
    }
}

/// Returns whether the node has no room for a new replica.
pub(crate) fn is_too_full_for_replica(memory: &Memory) -> bool {
    memory.is_above(levels::REPLICAS_FULL) && !spill::is_active(memory)
}

/// Evicts keys of this node's own slots for the changes of other owners, if those do not evict fast enough. Returns false if the
/// process is about to run out of memory.
///
/// Being above the limit is no reason to drop a replica: owners stop writing when they hear of it, so only what is on its way is added.
pub(crate) fn make_room_for_replica(memory: &Memory) -> bool {
    if !memory.is_above(levels::EVICTION_FOR_REPLICAS) {
        return true;
    }
    for db in DbKind::ALL.map(DbKind::first) {
        if !memory.is_below_limit(db, None) {
            memory.evict_to_fit(db, None);
        }
    }
    !ImportCapacity::is_system_exhausted(memory)
}

/// Returns what `owner` has to know about this node's memory, by [`DbKind`]. `None` stands for this node itself.
pub(crate) fn pressure_on(memory: &Memory, owner: Option<&NodeRef>) -> [MemoryPressure; 2] {
    let max = memory.max();
    let has_room = max == 0
        || memory.counted_bytes() <= levels::SHARED_EVICTION.of(max)
        || spill::is_active(memory);
    // Read after `is_active`: a failed flush sets this flag before it ends spilling. A report that races with a flush may still lack it.
    let is_spill_unwritable = spill::is_unwritable(memory);
    // The limit may have been removed since it was read.
    let usage = (!has_room).then(|| MemoryUsage::for_eviction(memory)).filter(|it| it.max > 0);
    let Some(usage) = usage else {
        return [MemoryPressure { is_spill_unwritable, ..MemoryPressure::default() }; 2];
    };
    let max = usage.max;
    let replicas = memory.durability.replica.bytes_by_owner.lock();
    let own_bytes = crate::state::stats::get(&memory.stats.used_bytes);
    let all_bytes = replicas.values().sum::<u64>() + own_bytes;
    let held_bytes = owner.map_or(own_bytes, |owner| replicas.get(owner).copied().unwrap_or(0));
    DbKind::ALL.map(|kind| {
        let is_full = MemoryUsage { wasted: 0, ..usage }
            .excess_bytes(kind, levels::REPLICAS_FULL.of(max))
            > 0;
        let excess_bytes = usage.excess_bytes(kind, levels::SHARED_EVICTION.of(max));
        if excess_bytes > 0 && !is_full && memory.awaits_expiry.load(Relaxed) {
            // Any owner may have the expired keys, so each is asked for enough to end the shortage.
            return MemoryPressure {
                excess_bytes: excess_bytes + levels::SHARED_EVICTION.margin(max),
                policy: EvictionPolicy::NoEviction,
                is_full,
                is_spill_unwritable,
            };
        }
        let share = (u128::from(excess_bytes) * u128::from(held_bytes)
            / u128::from(all_bytes.max(1))) as u64;
        // The shares were measured up to a second ago, and may not know of this owner yet.
        MemoryPressure {
            excess_bytes: if is_full { share.max(excess_bytes / 4) } else { share },
            policy: usage.policy(kind),
            is_full,
            is_spill_unwritable,
        }
    })
}

/// Returns the rule by which an owner evicts for a replica; `None`: it evicts nothing.
///
/// A key is evicted only if the policies of both nodes allow it. A change of the settings reaches them at different times, and
/// the replica's new limit must not evict keys by the owner's old policy.
fn rule_for_replica(own: EvictionPolicy, report: MemoryPressure) -> Option<EvictionRule> {
    let own = own.rule()?;
    let replica = report.policy.rule()?;
    Some(EvictionRule {
        volatile_only: own.volatile_only || replica.volatile_only,
        // The replica has had the same writes, so it has mostly spilled the same values.
        skips_spilled: report.is_spill_unwritable,
        ..own
    })
}

/// Evicts keys for the replicas of this node's slots, and this node's share of its own excess.
#[derive(Default)]
pub(super) struct SharedEviction {
    /// By the id of a stream, and by [`DbKind`].
    evictors: BTreeMap<(u64, usize), Evictor>,
}

impl SharedEviction {
    /// Acts on the latest reports, for a few milliseconds at most. Returns whether there were any.
    pub(super) fn run(&mut self, memory: &Memory) -> bool {
        let streams = memory.durability.replication.streams();
        self.evictors.retain(|(id, _), _| streams.iter().any(|stream| stream.offsets.id == *id));
        let mut is_active = false;
        for kind in DbKind::ALL {
            if !memory.durability.replica.bytes_by_owner.lock().is_empty() {
                let measure = || pressure_on(memory, None)[kind as usize];
                let MemoryPressure { policy, excess_bytes, .. } = measure();
                is_active |=
                    memory.evict_from(kind, policy, excess_bytes, || measure().excess_bytes);
            }
            for stream in streams.iter() {
                let report = stream.memory.take_report(kind);
                let mut bytes = report.excess_bytes;
                if bytes == 0 {
                    continue;
                }
                is_active = true;
                let evictor = self
                    .evictors
                    .entry((stream.offsets.id, kind as usize))
                    .or_insert_with(|| Evictor::new(kind, random::u64()));
                let slots = stream.slots.lock().clone();
                let until_ms = clock::boot_millis() + TIME_SLICE_MS;
                while bytes > 0
                    && clock::boot_millis() < until_ms
                    && let Some(freed) = memory.reclaim_expired()
                {
                    bytes = bytes.saturating_sub(freed);
                    task::pace();
                }
                if bytes == 0 || clock::boot_millis() >= until_ms {
                    // Expired keys have made room, or may still. Writes wait for that under any policy.
                    stream.memory.set_can_evict(kind, true);
                    continue;
                }
                // Keys of a slot that is busy or frozen can be evicted later.
                let has_skipped = Cell::new(false);
                let lock = |slot: Slot| {
                    let guard = slots
                        .contains(slot)
                        .then(|| memory.slots.lock(slot).filter(|it| it.companion().may_write()))?;
                    has_skipped.set(has_skipped.get() || guard.is_none());
                    guard
                };
                let rule = rule_for_replica(memory.policy(kind), report);
                let mut can_evict = rule.is_some();
                while let Some(rule) = rule
                    && can_evict
                    && bytes > 0
                    && clock::boot_millis() < until_ms
                {
                    task::pace();
                    let _pending = memory.mark_evictions_pending();
                    let round = memory.select_and_evict(evictor, rule, bytes, lock);
                    (bytes, can_evict) = (bytes.saturating_sub(round.bytes), !round.is_exhausted);
                    has_skipped.set(has_skipped.get() || round.are_all_pinned);
                    memory.dispose_of_evicted(round);
                }
                // A replica that is not full yet may only have asked for expired keys.
                if stream
                    .memory
                    .set_can_evict(kind, can_evict || has_skipped.get() || !report.is_full)
                {
                    // Writes that have waited for the eviction get `-OOM` now.
                    memory.slots.changed();
                }
            }
        }
        is_active
    }
}

#[cfg(test)]
mod tests {
    use super::EvictionPolicy::{AllKeysLfu, AllKeysLru, NoEviction, VolatileTtl};
    use super::*;

    #[test]
    fn an_owner_evicts_for_a_replica_only_the_keys_that_both_policies_allow() {
        let is_volatile_only = |own, policy| {
            let report = MemoryPressure { excess_bytes: 1, policy, ..MemoryPressure::default() };
            rule_for_replica(own, MemoryPressure::decode(report.encode()))
                .map(|it| it.volatile_only)
        };
        assert_eq!(is_volatile_only(AllKeysLru, AllKeysLfu), Some(false));
        assert_eq!(is_volatile_only(AllKeysLru, VolatileTtl), Some(true));
        assert_eq!(is_volatile_only(VolatileTtl, AllKeysLru), Some(true));
        assert_eq!(is_volatile_only(AllKeysLru, NoEviction), None);
        assert_eq!(is_volatile_only(NoEviction, AllKeysLru), None);
    }
}
