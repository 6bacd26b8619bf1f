//! Tells owners to evict for a replica that is short of memory.
//!
//! Replicas count towards `maxmemory`, but only owners evict (R12). A node that only evicted its own keys would lose them all to the
//! replicas that it holds. So, a little below its limit, it divides its excess by the bytes that it holds for each owner and for itself,
//! and reports each owner's share with its acknowledgements.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_store::DbKind;

/// What a replica reports about one keyspace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct MemoryPressure {
    /// Bytes that the owner should evict.
    pub(crate) excess_bytes: u64,
    /// Whether the replica is above its limit, so that writes must not add to it.
    pub(crate) is_full: bool,
    /// Whether the replica cannot write its spill file, so that evicting spilled keys makes no room there.
    pub(crate) is_spill_unwritable: bool,
}

impl MemoryPressure {
    /// Returns the report as one number.
    pub(crate) fn encode(self) -> u64 {
        self.excess_bytes << 2 | u64::from(self.is_spill_unwritable) << 1 | u64::from(self.is_full)
    }

    pub(crate) fn decode(word: u64) -> Self {
        Self { excess_bytes: word >> 2, is_full: word & 1 != 0, is_spill_unwritable: word & 2 != 0 }
    }
}

/// The latest report of one replica at an owner, by [`DbKind`].
#[derive(Debug, Default)]
pub(crate) struct ReplicaMemory([KeyspacePressure; 2]);

#[derive(Debug, Default)]
struct KeyspacePressure {
    excess_bytes: AtomicU64,
    is_full: AtomicBool,
    is_spill_unwritable: AtomicBool,
    /// Whether the owner found no key to evict when it last tried.
    is_exhausted: AtomicBool,
}

impl ReplicaMemory {
    /// Stores a report.
    pub(crate) fn report(&self, kind: DbKind, pressure: MemoryPressure) {
        let state = &self.0[kind as usize];
        state.is_spill_unwritable.store(pressure.is_spill_unwritable, Relaxed);
        // The thread that takes the bytes also sees which keys to evict for them.
        state.excess_bytes.store(pressure.excess_bytes, Release);
        state.is_full.store(pressure.is_full, Relaxed);
    }

    /// Takes the bytes to evict, so that one report is acted on once.
    pub(crate) fn take_excess_bytes(&self, kind: DbKind) -> u64 {
        self.0[kind as usize].excess_bytes.swap(0, Acquire)
    }

    pub(crate) fn is_full(&self, kind: DbKind) -> bool {
        self.0[kind as usize].is_full.load(Relaxed)
    }

    /// Returns whether the replica cannot write its spill file.
    pub(crate) fn is_spill_unwritable(&self) -> bool {
        self.0.iter().any(|it| it.is_spill_unwritable.load(Relaxed))
    }

    /// Returns whether the owner has keys to evict for the replica, as far as it knows.
    pub(crate) fn can_evict(&self, kind: DbKind) -> bool {
        !self.0[kind as usize].is_exhausted.load(Relaxed)
    }

    /// Sets [`can_evict`](Self::can_evict). Returns whether that has changed it.
    pub(crate) fn set_can_evict(&self, kind: DbKind, can_evict: bool) -> bool {
        self.0[kind as usize].is_exhausted.swap(!can_evict, Relaxed) == can_evict
    }

    /// Returns whether writes wait until the owner has evicted enough.
    pub(super) fn awaits_eviction(&self) -> bool {
        DbKind::ALL.into_iter().any(|kind| self.is_full(kind) && self.can_evict(kind))
    }
}
