//! Evicts keys for a write, for the reclaimer, or for the nodes that hold replicas.

use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::read_lease::READ_LEASE_GRACE_PERIOD_MS;
use annulet_net::clock;
use annulet_ring::Slot;
use annulet_store::{DbKind, EvictionGoal, EvictionResult, EvictionRule, Evictor, UnixMillis};

use super::policy::{self, MemoryUsage};
use super::{EvictionPolicy, INTERVAL, Memory};
use crate::pubsub::pending_messages::PendingMessagesGuard;
use crate::state::slots::SlotLock;
use crate::state::stats;
use crate::util::lazy_free::free_here;

/// The most that one round of eviction frees, in bytes.
const ROUND_BYTES_MAX: u64 = 1024 * 1024;

impl Memory {
    /// Returns whether more keys can be evicted as soon as their read leases have been recalled.
    pub(crate) fn awaits_recalls(&self) -> bool {
        self.evictions.iter().any(|it| clock::boot_millis() < it.leased_until_ms.load(Relaxed))
    }

    /// Returns whether evicting ahead of the writes can keep memory free. On a node that is full of unevictable keys it cannot. It would
    /// only take each new key with an expiry time at once, such as the lock of a job, although the node is below its limit.
    pub(crate) fn may_evict_ahead(&self) -> bool {
        let usage = self.unsettled_usage();
        let mut may_evict = None;
        for kind in DbKind::ALL {
            let unproven_bytes = &self.evictions[kind as usize].unproven_bytes;
            if usage.excess_bytes(kind, policy::SPILL.of(usage.max)) == 0 {
                unproven_bytes.store(0, Relaxed);
            } else if usage.evicts(kind) {
                *may_evict.get_or_insert(false) |= unproven_bytes.load(Relaxed) == 0;
            }
        }
        may_evict.unwrap_or(true)
    }

    /// Evicts some entries towards a limit of `target` bytes, from the larger kind of database if possible. False: no key has to be
    /// evicted, or none can be.
    pub(crate) fn evict(&self, usage: MemoryUsage, target: u64) -> bool {
        let evict = |kind, target| {
            self.evict_from(kind, usage.policy(kind), usage.excess_bytes(kind, target))
        };
        if usage.unsharded <= usage.sharded {
            return evict(DbKind::Sharded, target) || evict(DbKind::Unsharded, target);
        }
        if evict(DbKind::Unsharded, target) {
            return true;
        }
        // The cache does not pay for a database that is only busy, until the overdraft is used up.
        let is_busy = usage.evicts(DbKind::Unsharded)
            && self.evictions[DbKind::Unsharded as usize].has_skipped.load(Relaxed);
        let max = usage.max;
        evict(DbKind::Sharded, if is_busy { policy::OVERDRAFT.of(max) } else { target })
    }

    /// Runs one round of eviction in a kind of database that should lose `bytes`. False: none of its keys has to be evicted, or none
    /// can be.
    pub(super) fn evict_from(&self, kind: DbKind, policy: EvictionPolicy, bytes: u64) -> bool {
        let eviction = &self.evictions[kind as usize];
        let Some(mut rule) = self.eviction_rule(policy).filter(|_| bytes > 0) else { return false };
        rule.volatile_only &= !mutant::is(Mutant::M39);
        // Waits for short commands only, which never take the evictor's lock while they hold a slot.
        let lock = |slot| self.slots.lock(slot).filter(|guard| guard.companion().may_write());
        let mut evictor = eviction.evictor.lock();
        // Checked under the lock, so that the caller also sees `has_skipped` of the round that has caused the back-off.
        if clock::boot_millis() < eviction.backoff_until_ms.load(Relaxed)
            && eviction.backoff_policy.load(Relaxed) == policy as u8
        {
            return false;
        }
        let _pending = self.mark_evictions_pending();
        let round = self.select_and_evict(&mut evictor, rule, bytes, lock);
        // Only a hint, so a race with the reclaimer does no harm.
        let unproven_bytes = match round.is_exhausted && !round.has_skipped {
            true => policy::EVICTION.margin(self.max()),
            false => eviction.unproven_bytes.load(Relaxed).saturating_sub(round.bytes),
        };
        eviction.unproven_bytes.store(unproven_bytes, Relaxed);
        // A successful round stores nothing else, because a write on another thread may be about to read why its own round has failed.
        if round.is_exhausted {
            let now_ms = clock::boot_millis();
            // To find nothing takes long: all slots are examined.
            eviction.backoff_until_ms.store(now_ms + INTERVAL.as_millis() as u64, Relaxed);
            eviction.backoff_policy.store(policy as u8, Relaxed);
            eviction.has_skipped.store(round.has_skipped, Relaxed);
            let leased_until_ms =
                if round.are_all_pinned { now_ms + READ_LEASE_GRACE_PERIOD_MS } else { 0 };
            eviction.leased_until_ms.store(leased_until_ms, Relaxed);
        }
        drop(evictor);
        let is_exhausted = round.is_exhausted;
        self.dispose_of_evicted(round);
        !is_exhausted
    }

    /// Lets an evictor remove up to `bytes` from the slots that `lock` returns.
    pub(super) fn select_and_evict<'n>(
        &'n self,
        evictor: &mut Evictor,
        rule: EvictionRule,
        bytes: u64,
        lock: impl Fn(Slot) -> Option<SlotLock<'n>>,
    ) -> EvictionResult {
        let goal = EvictionGoal { bytes: bytes.min(ROUND_BYTES_MAX), samples: self.samples() };
        let leases = &self.slots.read_leases;
        let now = UnixMillis(clock::unix_millis());
        let round =
            evictor.round_except(self.slots.keyspace(), rule, now, lock, goal, |slot, key| {
                leases.is_leased(slot, key)
            });
        // Keys in near caches are hot, so they are evicted last. Their leases may have ended by themselves just now.
        if round.are_all_pinned && !leases.recall_slots(Slot::all()) {
            self.slots.wake_waiting();
        }
        round
    }

    /// Marks the events of evictions as pending until they are published: their records are sealed before they are known.
    pub(super) fn mark_evictions_pending(&self) -> Option<PendingMessagesGuard> {
        self.pubsub.key_events.has_evictions().then(|| self.pubsub.pending_guard())
    }

    /// Counts and frees evicted entries, and publishes their events.
    pub(super) fn dispose_of_evicted(&self, round: EvictionResult) {
        stats::add(&self.evicted, round.garbage.len() as u64);
        stats::add(&self.evicted_bytes, round.bytes);
        let databases = &self.commands.databases;
        self.pubsub.publish_evicted(
            round.garbage.evicted().map(|(db, key)| (databases.regrouped(db), key)),
        );
        free_here(vec![round.garbage]);
    }
}

#[cfg(test)]
mod tests {
    use annulet_store::Db;

    use super::*;
    use crate::config::Config;
    use crate::tests::member::{Member, decision};

    /// Returns a node with `allkeys-lru` whose keys exceed its limit, and have no deadlines.
    fn overfull_member() -> (Member, impl Sized) {
        let maxmemory_policy = "allkeys-lru".into();
        let config = Config { maxmemory: "8mb".into(), maxmemory_policy, ..Config::default() };
        let (member, peer) = Member::new(1, config);
        member.configure(&[&member], &decision(&Slot::all().collect(), 1, Some(&member), &[]));
        let memory = &member.node.memory;
        let db = Db::default();
        for key in 0..100 {
            let mut guard = memory.slots.keyspace().lock(db.slot_of(&[key]));
            guard.entries().put(UnixMillis(1), db, &[key], &vec![0; 100_000], None);
        }
        (member, peer)
    }

    /// The reclaimer may have read the policy just before CONFIG SET.
    #[tokio::test]
    async fn a_failed_round_under_the_former_policy_does_not_delay_the_new_policy() {
        let (member, _peer) = overfull_member();
        let memory = &member.node.memory;
        let former = EvictionPolicy::parse("volatile-lru").unwrap();
        assert!(!memory.evict_from(DbKind::Sharded, former, 1));
        memory.evictions[DbKind::Sharded as usize].backoff_until_ms.store(u64::MAX, Relaxed);
        assert!(memory.evict(memory.usage(), memory.max()));
    }

    /// A write on another thread decides by this state whether it gets `-OOM`, and may read the state at any later time.
    #[tokio::test]
    async fn a_round_that_has_found_keys_leaves_the_state_of_the_last_failed_round() {
        let (member, _peer) = overfull_member();
        let memory = &member.node.memory;
        let eviction = &memory.evictions[DbKind::Sharded as usize];
        eviction.has_skipped.store(true, Relaxed);
        assert!(memory.evict(memory.usage(), memory.max()));
        assert_eq!(eviction.backoff_until_ms.load(Relaxed), 0);
        assert!(eviction.has_skipped.load(Relaxed));
    }
}
