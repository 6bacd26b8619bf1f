//! Removes expired keys, on schedule and when memory is short.
//!
//! A node that is short of memory scans the slots that have an expired key or hash field, before it evicts a key or refuses a write.
//! It goes on for as long as each round frees memory. A full cache nearly always has a few expired keys, and finding those would take all
//! its CPU time. So after a round that has freed little, the search rests and the node evicts.
//!
//! Only its owner may remove an expired key. So a node that holds replicas [lets all owners look first](ExpiryGrace).

use std::sync::atomic::Ordering::Relaxed;

use annulet_net::clock;
use annulet_ring::Slot;
use annulet_store::{Entries, ExpiryProgress, UnixMillis};

use super::Memory;
use crate::state::lock_time::measured;

/// Buckets of a slot's table that are examined under one lock.
const BUCKETS_PER_LOCK_MAX: usize = 256;
/// Buckets that one round examines, before its caller checks whether memory is still short.
const BUCKETS_PER_ROUND: usize = 16 * 1024;
/// A round is worth its time if it frees this many bytes for each bucket. With small keys, about 4 % of them have then expired.
const BYTES_PER_BUCKET_MIN: u64 = 2;
/// The search rests this many milliseconds after a round that was not worth its time. Such rounds take about a twentieth of a core.
const REST_MS: u64 = 10;

/// How long the owners of this node's replicas have to remove expired keys, in milliseconds.
const GRACE_MS: u64 = 500;
/// A shortage is over when nothing had to be evicted for this long, in milliseconds.
const SHORTAGE_MS: u64 = 5_000;

/// The state of the search for expired keys while memory is short.
#[derive(Debug)]
pub(super) struct ExpiredSearch {
    /// The slot with which the next round begins.
    next: Slot,
    /// No round begins before this boot time in milliseconds.
    rests_until_ms: u64,
}

impl Default for ExpiredSearch {
    fn default() -> Self {
        Self { next: Slot::FIRST, rests_until_ms: 0 }
    }
}

/// Delays evictions at the beginning of a shortage, while this node and the owners of its replicas remove their expired keys.
#[derive(Debug, Default)]
pub(crate) struct ExpiryGrace {
    /// Since when the owners have been asked for memory without a break, in boot milliseconds.
    asked_ms: Option<u64>,
    /// Until when the node evicts without a delay, because that did not suffice.
    evicts_until_ms: u64,
}

impl ExpiryGrace {
    /// Decides, and returns, whether evictions wait. `target` is the number of bytes above which the node asks for memory.
    pub(crate) fn update(&mut self, memory: &Memory, target: u64) -> bool {
        let now_ms = clock::boot_millis();
        let is_asking = target > 0 && memory.counted_bytes() > target;
        self.asked_ms = is_asking.then(|| self.asked_ms.unwrap_or(now_ms));
        let is_over = self.asked_ms.is_some_and(|it| now_ms >= it + GRACE_MS);
        if is_over || now_ms < self.evicts_until_ms && is_asking {
            self.evicts_until_ms = now_ms + SHORTAGE_MS;
        }
        let has_deadlines =
            || memory.slots.keyspace().due(UnixMillis(u64::MAX), Slot::FIRST).is_some();
        let waits = now_ms >= self.evicts_until_ms
            && memory.durability.replication.is_enabled()
            && has_deadlines();
        memory.awaits_expiry.store(waits, Relaxed);
        waits
    }
}

impl Memory {
    /// Continues the scheduled scan of a slot for a few buckets. Returns false if this node may not change the slot now.
    pub(crate) fn expire_due(&self, slot: Slot, now: UnixMillis) -> bool {
        self.expire_in(slot, now, |entries| _ = entries.expire_due(now, BUCKETS_PER_LOCK_MAX))
    }

    /// Runs one round of the search for expired keys, and returns the bytes that it has freed. Returns `None` if no slot has an expired
    /// key, or the search rests. Must not be called with a locked slot.
    pub(crate) fn reclaim_expired(&self) -> Option<u64> {
        // Held throughout, so that a thread does not evict while another one is about to find expired keys.
        let mut search = self.expired_search.lock();
        if clock::boot_millis() < search.rests_until_ms {
            return None;
        }
        let now = UnixMillis(clock::unix_millis());
        let first = search.next.index();
        let slots = Slot::all().skip(first).chain(Slot::all().take(first));
        let keyspace = self.slots.keyspace();
        let has_expired =
            |slot: &Slot| keyspace.may_have_expired(now, *slot) && !self.topology.is_remote(*slot);
        let mut examined = 0;
        let mut freed = 0;
        for slot in slots.filter(has_expired) {
            let mut progress = ExpiryProgress::default();
            while !progress.is_complete
                && examined < BUCKETS_PER_ROUND
                && self.expire_in(slot, now, |it| {
                    progress = it.remove_expired(now, BUCKETS_PER_LOCK_MAX)
                })
            {
                examined += progress.buckets.max(1);
                freed += progress.bytes;
            }
            let next = Slot::new(slot.get() + u16::from(progress.is_complete));
            search.next = next.unwrap_or(Slot::FIRST);
            if examined >= BUCKETS_PER_ROUND {
                break;
            }
        }
        if freed <= examined as u64 * BYTES_PER_BUCKET_MIN {
            // After a short round, which has seen all slots, the rest is shorter. But even that round is too slow to repeat for each write.
            let rest_ms = (REST_MS * examined as u64 / BUCKETS_PER_ROUND as u64).max(1);
            search.rests_until_ms = clock::boot_millis() + rest_ms;
        }
        (examined > 0).then_some(freed)
    }

    /// Lets `remove` take expired keys out of a slot, and publishes their events. Returns false if this node may not change the slot now.
    fn expire_in(
        &self,
        slot: Slot,
        now: UnixMillis,
        remove: impl FnOnce(&mut Entries<'_>),
    ) -> bool {
        if self.pubsub.publishes_changes() && self.pubsub.is_publishing_paused() {
            return false;
        }
        measured(&self.stats, || {
            // Only owners expire (R12).
            let guard = self.slots.lock(slot).filter(|guard| guard.companion().may_write());
            let guard = guard.filter(|_| !self.slots.read_leases.recall_expired(slot, now));
            guard.map(|mut guard| self.pubsub.expire_keys(&mut guard, remove)).is_some()
        })
    }
}
