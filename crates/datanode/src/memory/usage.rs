//! How the sharded and the unsharded keyspace share the memory limit of a node.

use annulet_store::DbKind;

use super::Memory;
use crate::config::eviction_policy::EvictionPolicy;

/// The reserve of a keyspace is 1/32 of the limit.
pub(super) const RESERVE_SHARE: u64 = 32;

/// The memory that counts towards the limit at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemoryUsage {
    /// Bytes of the sharded keyspace.
    pub(super) sharded: u64,
    /// Bytes of the unsharded keyspace.
    pub(super) unsharded: u64,
    /// Bytes that removed keys have left unused in resident pages.
    pub(super) wasted: u64,
    /// Whether the policy of the unsharded keyspace evicts keys. Only then does it have a reserve.
    pub(super) evicts_unsharded: bool,
}

impl MemoryUsage {
    /// Measures a node. Takes no lock.
    pub(super) fn of(memory: &Memory) -> Self {
        Self {
            sharded: memory.slots.keyspace().used_bytes_of(DbKind::Sharded),
            unsharded: memory.slots.keyspace().used_bytes_of(DbKind::Unsharded),
            wasted: memory.resident.wasted(),
            evicts_unsharded: memory.policy(DbKind::Unsharded) != EvictionPolicy::NoEviction,
        }
    }

    /// Returns how many bytes must be freed before a keyspace may grow under the limit `max`. A keyspace within its reserve
    /// may always grow, and is not evicted from.
    pub(super) fn excess_bytes(self, kind: DbKind, max: u64) -> u64 {
        let reserve = max / RESERVE_SHARE;
        let over_limit = (self.sharded + self.unsharded + self.wasted).saturating_sub(max);
        if kind == DbKind::Sharded {
            return over_limit.min(self.sharded.saturating_sub(reserve));
        }
        // The reserve of the sharded keyspace stays free while it is unused.
        let excess = over_limit.max(self.unsharded.saturating_sub(max - reserve));
        match self.evicts_unsharded {
            true => excess.min(self.unsharded.saturating_sub(reserve)),
            false => excess,
        }
    }
}
