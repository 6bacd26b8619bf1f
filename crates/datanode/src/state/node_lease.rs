//! The [lease](annulet_cluster::node_lease) without which this node serves no slot, and the leases that it renews for other members.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::node_lease::PeerRenewals;
use annulet_net::clock;
use annulet_store::UnixMillis;
use parking_lot::Mutex;

/// Until when this node may serve. The tasks of the control runtime change it.
#[derive(Debug, Default)]
pub(crate) struct NodeLease {
    /// When the latest granted request for the lease was made, in milliseconds since boot. Locked while `until_ms` is written.
    requested_ms: Mutex<u64>,
    /// The end of the lease, in milliseconds since boot.
    until_ms: AtomicU64,
    /// The end of the lease by the wall clock, which every command has read already.
    until_unix_ms: AtomicU64,
    /// When the node begins to ask the other members, unless the NameNode answers first. In milliseconds since boot.
    pub(crate) peers_due_ms: AtomicU64,
    /// Whether the lease has ended, and the node has tried for some time to renew it.
    pub(crate) is_cut_off: AtomicBool,
    pub(crate) peer_renewals: Mutex<PeerRenewals>,
}

impl NodeLease {
    /// Returns whether a command that has read the wall time `now` may use a slot.
    ///
    /// The command compares clocks itself, because a flag would be outdated when the process wakes from a pause.
    #[inline(always)]
    pub(crate) fn covers(&self, now: UnixMillis) -> bool {
        now.0 < self.until_unix_ms.load(Relaxed) || self.is_valid()
    }

    /// Returns whether the lease has not ended.
    #[inline(never)]
    pub(crate) fn is_valid(&self) -> bool {
        // The clock is read first. So if the caller misses an extension, `extend` finds that the lease had ended.
        clock::boot_millis() < self.until_ms.load(Relaxed) || mutant::is(Mutant::M45)
    }

    /// Notes that a request from `sent_ms` was granted, and lets the lease last for `lease_ms` from the latest such request. Returns
    /// whether the lease had ended and is valid again, so that commands must be woken.
    pub(crate) fn extend(&self, sent_ms: u64, lease_ms: u64) -> bool {
        let mut requested_ms = self.requested_ms.lock();
        *requested_ms = sent_ms.max(*requested_ms);
        let until_ms = *requested_ms + lease_ms;
        let before_ms = self.until_ms.swap(until_ms, Relaxed);
        self.follow_wall_clock();
        (before_ms..until_ms).contains(&clock::boot_millis())
    }

    /// Computes the end of the lease by the wall clock again, because that clock may have been set.
    pub(crate) fn follow_wall_clock(&self) {
        // In this order, a pause between the two clocks shortens the result.
        let unix_ms = clock::unix_millis();
        let left_ms = self.until_ms.load(Relaxed).saturating_sub(clock::boot_millis());
        let until_unix_ms = if left_ms > 0 { unix_ms.saturating_add(left_ms) } else { 0 };
        self.until_unix_ms.store(until_unix_ms, Relaxed);
    }
}
