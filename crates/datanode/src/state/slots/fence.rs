//! The fence against forwarded requests that arrive late (R23).
//!
//! Closing a connection does not take back its bytes: the kernel may deliver a request half a minute later. By then its sender may have
//! retried it at another owner, and this node may have got the slot back.
//!
//! A sender retries elsewhere only after a topology has taken the slot from this node. So this node's present ownership began in a later topology
//! version than the one by which the first attempt was routed. That comparison needs no clock and no incarnation.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::mutant::{self, Mutant};
use annulet_ring::Slot;

/// The topology version of a request that was not forwarded. It passes every fence.
pub(crate) const NOT_FORWARDED: u64 = u64::MAX;

/// The topology versions in which this node has become the owner of its slots.
#[derive(Debug)]
pub(crate) struct OwnershipFence {
    /// The highest of the versions. Most requests are routed by this version or a later one, and need no look at their slot.
    latest: AtomicU64,
    owned_since: Box<[AtomicU64]>,
}

impl Default for OwnershipFence {
    fn default() -> Self {
        let owned_since = Slot::all().map(|_| AtomicU64::new(0)).collect();
        Self { latest: AtomicU64::new(0), owned_since }
    }
}

impl OwnershipFence {
    /// Notes that this node becomes the owner of a locked slot in topology `version`.
    pub(crate) fn raise(&self, slot: Slot, version: u64) {
        // The slot's lock orders both stores before the check of each request that finds this node to be the owner.
        self.latest.fetch_max(version, Relaxed);
        self.owned_since[slot.index()].fetch_max(version, Relaxed);
    }

    /// Returns the topology version in which this node has last become the owner of a slot. The answer is final only while the slot is locked.
    pub(crate) fn owned_since(&self, slot: Slot) -> u64 {
        self.owned_since[slot.index()].load(Relaxed)
    }

    /// Returns whether any slot [rejects](Self::rejects) a request that was routed by topology version `routed_by`.
    #[inline]
    pub(crate) fn may_reject(&self, routed_by: u64) -> bool {
        routed_by < self.latest.load(Relaxed)
    }

    /// Returns whether a request that was routed by topology version `routed_by` was meant for an earlier ownership of a slot.
    /// The answer is final only while the slot is locked.
    #[inline]
    pub(crate) fn rejects(&self, slot: Slot, routed_by: u64) -> bool {
        self.may_reject(routed_by)
            && routed_by < self.owned_since[slot.index()].load(Relaxed)
            && !mutant::is(Mutant::M30)
    }
}
