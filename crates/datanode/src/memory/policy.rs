//! The rules of a full node: its levels, its limit, and what it does next. They read no clock and no counter.
//!
//! There is one measure, the allocated bytes of the keys, and one limit. Fragmentation is not part of the measure. It lowers the limit only
//! if the machine is full, and a whole pass of the defragmentation has not changed that.

use annulet_cluster::migration::FULL_SYNC_HEADROOM_SHARE;
use annulet_store::DbKind;

use crate::config::eviction_policy::EvictionPolicy;

/// A fraction of an amount of memory, as its numerator and denominator. `cargo xtask tidy` allows ten of them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Level(u64, u64);

impl Level {
    /// Returns this level of `bytes`.
    #[inline]
    pub(crate) const fn of(self, bytes: u64) -> u64 {
        (bytes / self.1).saturating_mul(self.0)
    }

    /// Returns how far this level of `bytes` is from `bytes`.
    #[inline]
    pub(crate) const fn margin(self, bytes: u64) -> u64 {
        self.of(bytes).abs_diff(bytes)
    }
}

/// Each kind of database may grow to this part of the limit, whatever the other kind takes (docs/internals/memory.md#a-full-node).
pub(crate) const RESERVE: Level = Level(1, 32);
/// Entries are defragmented when their holes take this part of the limit.
pub(crate) const WASTE: Level = Level(1, 10);
/// Memory is ample below this level. `maxmemory auto` is this part of the machine.
pub(crate) const AMPLE: Level = Level(70, 100);
/// Above this part of the limit, the node removes expired keys early and compresses. If it cannot evict, it refuses the largest writes.
pub(crate) const RECLAIM: Level = Level(9, 10);
/// Values are spilled above this part of the limit. A full sync fills its target up to it.
pub(crate) const SPILL: Level = Level(FULL_SYNC_HEADROOM_SHARE - 1, FULL_SYNC_HEADROOM_SHARE);
/// Above this part of the limit, kept copies are dropped, and keys are evicted ahead of the writes.
pub(crate) const EVICTION: Level = Level(31, 32);
/// Above this part of the limit, a node takes no new replica, and the owners of its replicas stop writing.
pub(crate) const OVERFULL: Level = Level(33, 32);
/// Writes may reach this part of the limit while the memory that would be freed is busy.
pub(crate) const OVERDRAFT: Level = Level(9, 8);
/// A machine or container is full above this level.
pub(crate) const SYSTEM_LIMIT: Level = Level(9, 10);
/// Above this part of its machine, the process accepts no keys at all from other nodes or from its disk.
pub(crate) const SYSTEM_EXHAUSTED: Level = Level(19, 20);

/// The allocator has holes of this many bytes at times, however small the node is.
const FRAGMENTATION_BYTES_MIN: u64 = 4_000_000;
/// A falling limit loses 1/256 in each round of the reclaimer, and so it halves in about two seconds.
const FALLING_SHARE: u64 = 256;
/// While the keys exceed a falling limit, it falls eight times more slowly. It must not stop, because the keys may be unevictable.
const SLOW_FALLING_SHARE: u64 = 8 * FALLING_SHARE;

/// The memory of the keys at one moment, with the limit and the eviction policies of that moment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MemoryUsage {
    /// Bytes of the sharded databases.
    pub(crate) sharded: u64,
    /// Bytes of the unsharded databases.
    pub(crate) unsharded: u64,
    /// The limit in bytes; 0: there is none.
    pub(crate) max: u64,
    /// The eviction policies, by [`DbKind`].
    pub(crate) policies: [EvictionPolicy; 2],
}

impl MemoryUsage {
    pub(crate) fn bytes(self) -> u64 {
        self.sharded + self.unsharded
    }

    /// Returns the eviction policy of a kind of database.
    pub(crate) fn policy(self, kind: DbKind) -> EvictionPolicy {
        self.policies[kind as usize]
    }

    /// Returns whether the policy of a kind of database evicts keys.
    pub(crate) fn evicts(self, kind: DbKind) -> bool {
        self.policy(kind) != EvictionPolicy::NoEviction
    }

    /// Returns how many bytes must be freed before a kind of database may grow under the limit `max`. A kind within its reserve
    /// may always grow, and is not evicted from.
    pub(crate) fn excess_bytes(self, kind: DbKind, max: u64) -> u64 {
        let reserve = RESERVE.of(max);
        let over_limit = self.bytes().saturating_sub(max);
        if kind == DbKind::Sharded {
            return over_limit.min(self.sharded.saturating_sub(reserve));
        }
        // The reserve of the sharded databases stays free while it is unused.
        let excess = over_limit.max(self.unsharded.saturating_sub(max - reserve));
        // The unsharded databases have a reserve only if they evict.
        match self.evicts(DbKind::Unsharded) {
            true => excess.min(self.unsharded.saturating_sub(reserve)),
            false => excess,
        }
    }

    /// Returns whether there is a limit, and a kind of database has an excess over `bytes`.
    fn exceeds(self, bytes: u64) -> bool {
        self.max > 0 && DbKind::ALL.into_iter().any(|kind| self.excess_bytes(kind, bytes) > 0)
    }

    /// Returns the bytes down to which keys are evicted in the background. Memory is kept free only for keys that clients want.
    pub(crate) fn eviction_target(self, are_keys_wanted: bool) -> u64 {
        if are_keys_wanted { EVICTION.of(self.max) } else { self.max }
    }
}

/// A node's part of its machine or container, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Machine {
    pub(crate) bytes: u64,
    /// The memory that the node has, and that the system cannot take back.
    pub(crate) resident_bytes: u64,
    /// The part of `resident_bytes` that lies between allocations.
    pub(crate) fragmentation_bytes: u64,
}

impl Machine {
    pub(crate) fn is_full(self) -> bool {
        self.resident_bytes > SYSTEM_LIMIT.of(self.bytes)
    }
}

/// A way to free memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    KeptCopies,
    Expiry,
    Compression,
    Spill,
    Eviction,
    Defrag,
}

/// All that the rules know of a node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Facts {
    pub(crate) usage: MemoryUsage,
    /// The bytes that the limit tends to: `maxmemory`, raised for the copy of a database.
    pub(crate) goal: u64,
    pub(crate) machine: Machine,
    /// Whether clients have lately added to the keys, or the limit is falling, and there are enough keys to evict.
    pub(crate) are_keys_wanted: bool,
    /// Whether slots have replicas. The owners of this node's replicas then evict their shares of its excess.
    pub(crate) is_replicated: bool,
    /// Whether this node has replicas of other nodes' slots.
    pub(crate) holds_replicas: bool,
    /// Whether the owners of this node's replicas are still looking for expired keys.
    pub(crate) awaits_expiry: bool,
    /// Whether compression is making room for a lower limit.
    pub(crate) is_compressing: bool,
    /// Whether spilling can make room.
    pub(crate) is_spilling: bool,
    /// Whether migrations have taken so many keys away that most pages have holes.
    pub(crate) is_sparse: bool,
    /// Whether the defragmentation rests after a pass.
    pub(crate) is_defrag_resting: bool,
    /// Whether a pass of the defragmentation has just ended, which had begun on a full machine.
    pub(crate) has_urgent_defrag_ended: bool,
}

impl Facts {
    /// Returns the first step that is due, and is not among those that have nothing more to do in this round.
    pub(crate) fn next_step(&self, exhausted: &[Step]) -> Option<Step> {
        use Step::{Compression, Defrag, Eviction, Expiry, KeptCopies, Spill};
        let usage = self.usage;
        let is_due = |step: &Step| match step {
            KeptCopies => !self.is_spilling && usage.exceeds(EVICTION.of(usage.max)),
            Expiry => usage.exceeds(RECLAIM.of(usage.max)),
            Compression => usage.exceeds(RECLAIM.of(self.goal)),
            Spill => usage.exceeds(SPILL.of(usage.max)),
            Eviction => !self.is_spilling && usage.exceeds(self.eviction_target()),
            Defrag => self.is_defrag_due(),
        };
        [KeptCopies, Expiry, Compression, Spill, Eviction, Defrag]
            .into_iter()
            .find(|step| !exhausted.contains(step) && is_due(step))
    }

    /// Returns the bytes down to which the node evicts its own keys. With replicas, it evicts only its share below the limit.
    pub(crate) fn eviction_target(&self) -> u64 {
        self.usage
            .eviction_target(self.are_keys_wanted && !self.awaits_expiry && !self.holds_replicas)
    }

    fn is_defrag_due(&self) -> bool {
        let tolerated = if self.machine.is_full() { RESERVE } else { WASTE };
        self.is_sparse
            || self.may_lower_limit()
            || !self.is_defrag_resting && self.is_fragmented(tolerated)
    }

    fn is_fragmented(&self, level: Level) -> bool {
        let bytes = self.machine.fragmentation_bytes;
        self.goal > 0 && bytes > level.of(self.goal).max(FRAGMENTATION_BYTES_MIN)
    }

    /// Returns whether holes fill the machine. They cost at most half of the keys, because they may lie in other memory.
    fn may_lower_limit(&self) -> bool {
        self.machine.is_full() && self.is_fragmented(WASTE) && self.usage.max > self.limit_min()
    }

    fn limit_min(&self) -> u64 {
        (self.goal / 2).max(USABLE_BYTES_MIN)
    }

    /// Returns the limit for the next round.
    pub(crate) fn next_limit(&self) -> u64 {
        let Self { usage, goal, machine, .. } = *self;
        let system_limit = SYSTEM_LIMIT.of(machine.bytes);
        if usage.max > goal {
            return self.falling_limit().min(system_limit).max(goal);
        }
        if self.has_urgent_defrag_ended && self.may_lower_limit() {
            // Writes wait during each pass, so the step grows with the holes that have outlasted this one.
            let bytes = usage.bytes().min(usage.max);
            let excess = machine.resident_bytes - system_limit + RESERVE.of(goal);
            let step = EVICTION.margin(bytes).max(excess.min(machine.fragmentation_bytes / 4));
            return bytes.saturating_sub(step).max(self.limit_min());
        }
        // The margin keeps the machine from being full again at once.
        let room = system_limit.saturating_sub(machine.resident_bytes + RESERVE.of(goal));
        match self.is_fragmented(WASTE) {
            true if room == 0 => usage.max,
            true => usage.max.max(usage.bytes().saturating_add(room)).min(goal),
            false => goal,
        }
    }

    /// Returns the next limit above a lower `maxmemory`, or 0 if that can apply at once.
    fn falling_limit(&self) -> u64 {
        let usage = self.usage;
        // Under this limit, the node neither spills nor evicts.
        let limit = usage.max.min(usage.bytes() + usage.bytes() / 14);
        if self.is_compressing {
            return limit;
        }
        // At once, the node would evict its whole excess from its own keys, while the owners of its replicas evict for the same
        // excess. Halving `maxmemory` would then empty the cache.
        let kept = |kind, bytes| if usage.evicts(kind) { 0 } else { bytes };
        let kept_bytes =
            kept(DbKind::Sharded, usage.sharded) + kept(DbKind::Unsharded, usage.unsharded);
        if !self.is_replicated || kept_bytes >= self.goal || is_always_full(self.goal) {
            return 0;
        }
        limit - limit / if usage.bytes() <= limit { FALLING_SHARE } else { SLOW_FALLING_SHARE }
    }
}

/// Under a lower limit even an empty node is full, as a Redis is. Tools set such a limit to provoke `-OOM`.
pub(super) const USABLE_BYTES_MIN: u64 = 1024 * 1024;

/// Returns whether no write fits under the limit `max`.
#[inline]
pub(super) fn is_always_full(max: u64) -> bool {
    (1..USABLE_BYTES_MIN).contains(&max)
}

#[cfg(test)]
mod tests;
