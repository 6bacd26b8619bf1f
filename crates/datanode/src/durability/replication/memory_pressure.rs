//! Tells owners to evict for a replica that is short of memory.
//!
//! Replicas count towards `maxmemory`, but only the owner of a key may evict it (R12). If a full node evicted only its own keys, the
//! replicas that it holds would displace them all.
//!
//! So a node that is near its limit divides its excess among itself and the owners, in proportion to the bytes that it holds for each.
//! It reports each owner's share with its acknowledgements, and the owners evict that much.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_store::DbKind;

use crate::config::eviction_policy::EvictionPolicy;

/// A replica node's report to an owner about the replica's memory. Only the owner may evict keys, so the replica has to ask for it.
/// There is one report for the sharded databases, and one for the unsharded databases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MemoryPressure {
    /// The bytes that the owner should evict from the slots that it shares with this replica.
    pub(crate) excess_bytes: u64,
    /// The replica's eviction policy when it measured `excess_bytes`.
    pub(crate) policy: EvictionPolicy,
    /// Whether the replica is above its memory limit, so that writes must not add data to it.
    pub(crate) is_full: bool,
    /// Whether the replica cannot write its spill file, which holds cold values on disk. Evicting keys whose values are on disk then
    /// makes no room on the replica.
    pub(crate) is_spill_unwritable: bool,
}

impl MemoryPressure {
    /// Packs the report into one number, which the replica sends to the owner with an acknowledgement.
    pub(crate) fn encode(self) -> u64 {
        self.excess_bytes << 8
            | (self.policy as u64) << 2
            | u64::from(self.is_spill_unwritable) << 1
            | u64::from(self.is_full)
    }

    pub(crate) fn decode(word: u64) -> Self {
        Self {
            excess_bytes: word >> 8,
            policy: EvictionPolicy::from_repr(word as u8 >> 2),
            is_full: word & 1 != 0,
            is_spill_unwritable: word & 2 != 0,
        }
    }
}

/// The latest memory report that this owner has received from one replica node, for each [`DbKind`].
#[derive(Debug, Default)]
pub(crate) struct ReplicaMemory([PressureState; 2]);

#[derive(Debug, Default)]
struct PressureState {
    /// The encoded report, or 0 if the owner has acted on it. One number keeps the bytes and the policy together.
    pending: AtomicU64,
    is_full: AtomicBool,
    is_spill_unwritable: AtomicBool,
    /// Whether the owner found no key to evict when it last tried.
    is_exhausted: AtomicBool,
}

impl ReplicaMemory {
    /// Stores the replica's latest memory report for the sharded or the unsharded databases.
    pub(crate) fn report(&self, kind: DbKind, pressure: MemoryPressure) {
        let state = &self.0[kind as usize];
        state.is_spill_unwritable.store(pressure.is_spill_unwritable, Relaxed);
        state.pending.store(pressure.encode(), Relaxed);
        // A replica that is full and asks for no bytes makes room by itself, so writes wait for it under any policy.
        if pressure.excess_bytes == 0 {
            state.is_exhausted.store(false, Relaxed);
        }
        state.is_full.store(pressure.is_full, Relaxed);
    }

    /// Returns the replica's latest report and clears it, so that it is acted on only once. A cleared report asks for 0 bytes.
    pub(crate) fn take_report(&self, kind: DbKind) -> MemoryPressure {
        MemoryPressure::decode(self.0[kind as usize].pending.swap(0, Relaxed))
    }

    pub(crate) fn is_full(&self, kind: DbKind) -> bool {
        self.0[kind as usize].is_full.load(Relaxed)
    }

    /// Returns whether the replica cannot write its spill file, the file to which it moves cold values to free memory.
    pub(crate) fn is_spill_unwritable(&self) -> bool {
        self.0.iter().any(|it| it.is_spill_unwritable.load(Relaxed))
    }

    /// Returns whether this node can free memory on the replica by evicting keys. Returns false if its last attempt found no key to
    /// evict.
    pub(crate) fn can_evict(&self, kind: DbKind) -> bool {
        !self.0[kind as usize].is_exhausted.load(Relaxed)
    }

    /// Records whether this node has keys that it can evict to free memory on the replica. Returns whether the value has changed.
    pub(crate) fn set_can_evict(&self, kind: DbKind, can_evict: bool) -> bool {
        self.0[kind as usize].is_exhausted.swap(!can_evict, Relaxed) == can_evict
    }

    /// Returns whether the replica is above its memory limit, and this node can still evict keys to make room there. Meanwhile, writes
    /// to the replica's slots wait.
    pub(super) fn awaits_eviction(&self) -> bool {
        DbKind::ALL.into_iter().any(|kind| self.is_full(kind) && self.can_evict(kind))
    }
}
