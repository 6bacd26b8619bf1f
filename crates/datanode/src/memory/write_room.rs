//! Decides whether a write fits under the limit, and makes room for one that does not.

use std::sync::atomic::Ordering::Relaxed;

use annulet_net::clock;
use annulet_resp::Args;
use annulet_store::{Db, DbKind};

use super::policy::{self, MemoryUsage, is_always_full};
use super::{Memory, request_bytes, spill};

/// A write that has evicted for this long runs even if no memory is free, in milliseconds.
const EVICTING_WRITE_MS: u64 = 250;

impl Memory {
    /// Returns whether a command that needs memory in `db` may run at once.
    #[inline(always)]
    pub(crate) fn is_below_limit(&self, db: Db, request: Option<Args<'_>>) -> bool {
        let limit = self.limit.load(Relaxed);
        limit == 0
            || !is_always_full(limit)
                && !self.holds_writes.load(Relaxed)
                && (self.counted_bytes() < policy::AMPLE.of(limit)
                    || self.fits_near_limit(db, request))
    }

    #[inline(never)]
    fn fits_near_limit(&self, db: Db, request: Option<Args<'_>>) -> bool {
        let usage = self.unsettled_usage();
        usage.excess_bytes(db.kind(), self.limit_for(db, request, usage)) == 0
    }

    /// Returns the limit in bytes up to which a request is admitted.
    ///
    /// Unless every key may be evicted, the request itself counts twice, as its buffer and its arguments do in Redis. So the producers of a queue
    /// are refused while the smaller writes of its workers still fit, which they need to finish jobs. It counts a few more times while that
    /// is little memory, because one node may keep the lists and the events for the jobs of all nodes.
    fn limit_for(&self, db: Db, request: Option<Args<'_>>, usage: MemoryUsage) -> u64 {
        let max = request.map_or(usage.max, |it| spill::admission_limit(self, it, usage.max));
        if usage.policy(db.kind()).rule().is_some_and(|rule| !rule.volatile_only) {
            return max;
        }
        let bytes = request.map_or(0, request_bytes) as u64;
        let margin = 2 * bytes + (8 * bytes).min(policy::RESERVE.of(max));
        max - margin.min(policy::RECLAIM.margin(max))
    }

    /// Returns whether the reclaimer is about to drop kept copies. No key is evicted, and no write is refused, for their memory.
    pub(super) fn awaits_kept_copies(&self) -> bool {
        !self.slots.stale_replicas.is_empty()
            && self.is_above(policy::EVICTION)
            && !self.is_above(policy::OVERDRAFT)
    }

    /// Evicts until a command that needs memory in `db` may run; false if not enough can be evicted. Must not be called with a
    /// locked slot.
    #[cold]
    pub(crate) fn evict_to_fit(&self, db: Db, request: Option<Args<'_>>) -> bool {
        let kind = db.kind();
        self.note_shortage();
        let mut has_retried = false;
        let started_ms = clock::boot_millis();
        loop {
            // Before the measurement, so that it includes the expired keys that another thread has removed meanwhile.
            let has_expired = self.reclaim_expired().is_some();
            // One measurement for all decisions: writes of other threads in between must not cause a refusal.
            let usage = self.usage();
            if usage.max == 0 {
                // The limit was removed after the command had checked it.
                return true;
            }
            if is_always_full(usage.max) {
                return false;
            }
            let max = self.limit_for(db, request, usage);
            // Evictions may have made room on the disk. Then the next write waits for the spiller.
            if usage.excess_bytes(kind, max) == 0
                || spill::is_active(self)
                || self.awaits_kept_copies()
                || clock::boot_millis() >= started_ms + EVICTING_WRITE_MS
            {
                return true;
            }
            if !has_expired && !self.evict(usage, max) {
                let evicts_later = DbKind::ALL.into_iter().any(|kind| {
                    usage.evicts(kind)
                        && usage.excess_bytes(kind, max) > 0
                        && self.evictions[kind as usize].has_skipped.load(Relaxed)
                });
                let max = if evicts_later { policy::OVERDRAFT.of(max) } else { max };
                let fits = |usage: MemoryUsage| usage.excess_bytes(kind, max) == 0;
                if fits(usage) || fits(self.unsettled_usage()) {
                    return true;
                }
                if !evicts_later || std::mem::replace(&mut has_retried, true) {
                    // A command whose own database is busy does not run now: it waits, and is checked again.
                    return evicts_later
                        && db.slot().is_some_and(|slot| self.slots.busy.await_slot(slot));
                }
                // The slots that were skipped may be free by now.
                self.evictions.iter().for_each(|it| it.backoff_until_ms.store(0, Relaxed));
            }
        }
    }
}
