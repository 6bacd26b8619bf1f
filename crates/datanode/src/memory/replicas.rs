//! The memory of replicas: [reports](crate::durability::replication::memory_pressure) this node's excess to owners, and evicts for theirs.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::{clock, random, task};
use annulet_ring::{NodeRef, Slot};
use annulet_store::{DbKind, EvictionRule, Evictor};

use super::Memory;
use super::capacity::ImportCapacity;
use super::policy;
use super::{EvictionPolicy, TIME_SLICE_MS, spill};
use crate::durability::replication::memory_pressure::MemoryPressure;

/// Returns whether the node has no room for a new replica.
pub(crate) fn is_too_full_for_replica(memory: &Memory) -> bool {
    memory.is_above(policy::OVERFULL) && !spill::is_active(memory)
}

/// Evicts keys of this node's own slots for the changes of other owners, if those do not evict fast enough. Returns false if the
/// process is about to run out of memory.
///
/// Being above the limit is no reason to drop a replica: owners stop writing when they hear of it, so only what is on its way is added.
pub(crate) fn make_room_for_replica(memory: &Memory) -> bool {
    if !memory.is_above(policy::OVERDRAFT) {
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
    let are_keys_wanted = memory.are_keys_wanted.load(Relaxed);
    let usage = memory.unsettled_usage();
    let has_room = usage.bytes() <= usage.eviction_target(are_keys_wanted)
        || spill::is_active(memory)
        || memory.awaits_kept_copies();
    // Read after `is_active`: a failed flush sets this flag before it ends spilling. A report that races with a flush may still lack it.
    let is_spill_unwritable = spill::is_unwritable(memory);
    let holds_writes = memory.holds_writes.load(Relaxed);
    let usage = (!has_room && usage.max > 0).then(|| memory.usage());
    // The limit may have been removed since it was read.
    let Some(usage) = usage.filter(|it| it.max > 0) else {
        let is_full = holds_writes;
        return [MemoryPressure { is_full, is_spill_unwritable, ..MemoryPressure::default() }; 2];
    };
    let max = usage.max;
    let replicas = memory.durability.replica.bytes_by_owner.lock();
    let own_bytes = crate::state::stats::get(&memory.stats.used_bytes);
    let all_bytes = replicas.values().sum::<u64>() + own_bytes;
    let held_bytes = owner.map_or(own_bytes, |owner| replicas.get(owner).copied().unwrap_or(0));
    DbKind::ALL.map(|kind| {
        let is_full = usage.excess_bytes(kind, policy::OVERFULL.of(max)) > 0;
        let excess_bytes = usage.excess_bytes(kind, usage.eviction_target(are_keys_wanted));
        if excess_bytes > 0 && !is_full && memory.awaits_expiry.load(Relaxed) {
            // Any owner may have the expired keys, so each is asked for enough to end the shortage.
            return MemoryPressure {
                excess_bytes: excess_bytes + policy::EVICTION.margin(max),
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
            is_full: is_full || holds_writes,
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
pub(crate) struct SharedEviction {
    /// By the id of a stream, and by [`DbKind`].
    evictors: BTreeMap<(u64, usize), Evictor>,
}

impl SharedEviction {
    /// Acts on the latest reports, for a few milliseconds at most. Returns whether there were any.
    pub(crate) fn run(&mut self, memory: &Memory) -> bool {
        let streams = memory.durability.replication.streams();
        self.evictors.retain(|(id, _), _| streams.iter().any(|stream| stream.offsets.id == *id));
        let mut is_active = false;
        for kind in DbKind::ALL {
            if !memory.durability.replica.bytes_by_owner.lock().is_empty() {
                let measure = || pressure_on(memory, None)[kind as usize];
                is_active |= measure().excess_bytes > 0
                    && (memory.reclaim_expired().is_some() || {
                        let MemoryPressure { policy, excess_bytes, .. } = measure();
                        memory.evict_from(kind, policy, excess_bytes)
                    });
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
