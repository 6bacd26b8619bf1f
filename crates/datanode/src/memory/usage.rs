//! How the sharded and the unsharded databases share the memory limit of a node.

use annulet_store::DbKind;

use super::Memory;
use crate::config::eviction_policy::EvictionPolicy;
use crate::state::memory_levels as levels;

/// The memory that counts towards the limit at one moment, with the limit and the eviction policies of that moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryUsage {
    /// Bytes of the sharded databases.
    pub(super) sharded: u64,
    /// Bytes of the unsharded databases.
    pub(super) unsharded: u64,
    /// Bytes that removed keys have left unused in resident pages.
    pub(super) wasted: u64,
    /// The [limit in effect](Memory::max) in bytes; 0: there is no limit.
    pub(super) max: u64,
    /// The eviction policies, by [`DbKind`].
    pub(super) policies: [EvictionPolicy; 2],
}

impl MemoryUsage {
    /// Measures a node without taking a lock. During a CONFIG SET the limit may be new and a policy still old, so no key may be
    /// evicted because of the result.
    pub(super) fn of(memory: &Memory) -> Self {
        Self {
            sharded: memory.slots.keyspace().used_bytes_of(DbKind::Sharded),
            unsharded: memory.slots.keyspace().used_bytes_of(DbKind::Unsharded),
            wasted: memory.resident.wasted(),
            max: memory.max(),
            policies: DbKind::ALL.map(|kind| memory.policy(kind)),
        }
    }

    /// Measures a node, with a limit and policies that were in effect together.
    ///
    /// `CONFIG SET maxmemory 1gb maxmemory-policy noeviction` must evict nothing, although it stores the limit first. It holds
    /// the lock of the settings until it has stored all values.
    pub(super) fn for_eviction(memory: &Memory) -> Self {
        let _settings = memory.settings.current.lock();
        let usage = Self::of(memory);
        // The copy of a database leaves holes in memory, but only until the switch ends. No key is evicted for them.
        let has_copy = memory.slots.keyspace().copy_bytes() > 0;
        if has_copy { Self { wasted: 0, ..usage } } else { usage }
    }

    /// Returns the eviction policy of a kind of database.
    pub(super) fn policy(self, kind: DbKind) -> EvictionPolicy {
        self.policies[kind as usize]
    }

    /// Returns whether the policy of a kind of database evicts keys.
    pub(super) fn evicts(self, kind: DbKind) -> bool {
        self.policy(kind) != EvictionPolicy::NoEviction
    }

    /// Returns how many bytes must be freed before a kind of database may grow under the limit `max`. A kind within its reserve
    /// may always grow, and is not evicted from.
    pub(super) fn excess_bytes(self, kind: DbKind, max: u64) -> u64 {
        let reserve = levels::RESERVE.of(max);
        let over_limit = (self.sharded + self.unsharded + self.wasted).saturating_sub(max);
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
}
