//! The slots of this node: their entries, their ownership states, and the reasons for which their commands may wait.

pub(crate) mod busy;
pub(crate) mod fence;
pub(crate) mod paused;
mod read_leases;
pub(crate) mod slot_stats;
mod stale_replicas;
pub(crate) mod transactions;

use std::sync::OnceLock;

use annulet_cluster::message::{AttemptId, CopyVersion};
use annulet_cluster::slot::{Access, Slot as SlotRole, SlotState};
use annulet_resp::Error;
use annulet_ring::{Epoch, Slot};
use annulet_store::{Keyspace, SlotGuard, SlotOwnership};
use tokio::sync::watch;

use self::busy::{BusySlots, busy_error};
use self::fence::OwnershipFence;
use self::paused::PausedSlots;
use self::read_leases::ReadLeases;
use self::slot_stats::SlotStats;
use self::stale_replicas::StaleReplicas;
use self::transactions::Transactions;
use super::lifecycle::Lifecycle;

/// The lock guard of a slot, with the slot's ownership state.
pub(crate) type SlotLock<'n> = SlotGuard<'n, SlotRole>;

/// Returns what the key counters of the store have to know about a slot's ownership state.
pub(crate) fn ownership_of(role: &SlotRole) -> SlotOwnership {
    match role.access(false) {
        Access::Run => SlotOwnership::Served,
        Access::Wait => SlotOwnership::InTransition,
        Access::NotOwner => SlotOwnership::NotOwned,
    }
}

/// All slots as this node holds them: as their owner, as a replica, or not at all.
#[derive(Default)]
pub(crate) struct LocalSlots {
    /// The keyspace is created when the node joins a cluster, because all nodes must hash keys with the same seed.
    keyspace: OnceLock<Keyspace<SlotRole>>,
    pub(crate) busy: BusySlots,
    pub(crate) paused: PausedSlots,
    pub(crate) fence: OwnershipFence,
    pub(crate) read_leases: ReadLeases,
    pub(crate) stale_replicas: StaleReplicas,
    pub(crate) transactions: Transactions,
    changes: watch::Sender<u64>,
    state_changes: watch::Sender<()>,
}

impl LocalSlots {
    /// Installs the keyspace. Only the first call has an effect.
    pub(crate) fn set_keyspace(&self, keyspace: Keyspace<SlotRole>) {
        self.keyspace.get_or_init(|| keyspace);
    }

    /// Returns whether the node has joined a cluster, and so has a keyspace.
    pub(crate) fn has_keyspace(&self) -> bool {
        self.keyspace.get().is_some()
    }

    /// Returns the keyspace.
    ///
    /// # Panics
    /// Before the node has joined a cluster; no port that needs it is open by then.
    #[inline]
    pub(crate) fn keyspace(&self) -> &Keyspace<SlotRole> {
        self.keyspace.get().expect("the keyspace is used only after the node has joined a cluster")
    }

    /// Waits until the node has joined a cluster and has a keyspace. Returns false if the node stops first.
    pub(crate) async fn joined(&self, lifecycle: &Lifecycle) -> bool {
        let mut changes = self.changes();
        tokio::select! {
            _ = changes.wait_for(|_| self.has_keyspace()) => true,
            () = lifecycle.stopped() => false,
        }
    }

    /// Returns a receiver that changes whenever a slot changes its state, the view is replaced, recalled leases have ended, or
    /// keys were unlocked for which a request waits.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns a receiver like [`Self::changes`] that ignores the end of recalled leases and of key locks, which may be frequent.
    pub(crate) fn state_changes(&self) -> watch::Receiver<()> {
        self.state_changes.subscribe()
    }

    /// Wakes all tasks that wait for a slot or for the view.
    pub(crate) fn changed(&self) {
        self.changes.send_modify(|count| *count += 1);
        self.state_changes.send_replace(());
    }

    /// Wakes the commands that wait for a slot, because recalled leases have ended or keys were unlocked.
    pub(crate) fn wake_waiting(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Waits until `must_wait` returns false. It is called again after each [change](Self::changes).
    pub(crate) async fn wait_while(&self, mut must_wait: impl FnMut() -> bool) {
        let mut changes = self.changes();
        while must_wait() && changes.changed().await.is_ok() {}
    }

    /// Locks a slot to use its entries outside of a command; `None` if it is busy.
    pub(crate) fn lock(&self, slot: Slot) -> Option<SlotLock<'_>> {
        Some(self.keyspace().lock(slot)).filter(|guard| !guard.is_checked_out())
    }

    /// Returns whether commands on the slot run or wait on this node. Locks the slot.
    pub(crate) fn holds(&self, slot: Slot) -> bool {
        self.keyspace().lock(slot).companion().access(false) != Access::NotOwner
    }

    /// Waits while a slot is busy.
    ///
    /// # Errors
    /// `-BUSY`.
    pub(crate) async fn until_not_busy(&self, slot: Slot) -> Result<(), Error> {
        let mut changes = self.changes();
        while self.busy.await_slot(slot) {
            if self.busy.replies_busy(slot) || changes.changed().await.is_err() {
                return Err(busy_error());
            }
        }
        Ok(())
    }

    /// Returns the counts of a slot. While the slot is busy, they are the counts from before. Locks the slot.
    pub(crate) fn stats(&self, slot: Slot) -> SlotStats {
        let mut guard = self.keyspace().lock(slot);
        let before = if guard.is_checked_out() { self.busy.stats(slot) } else { None };
        before.unwrap_or_else(|| SlotStats::of(&mut guard))
    }

    /// Returns the attempts that are in doubt, with their slots.
    pub(crate) fn in_doubt(&self) -> Vec<(AttemptId, Vec<(Slot, Epoch)>)> {
        let mut slots_in_doubt: Vec<(AttemptId, Vec<_>)> = Vec::new();
        for slot in Slot::all() {
            let guard = self.keyspace().lock(slot);
            let role = guard.companion();
            if let SlotState::InDoubt { attempt, .. } = role.state() {
                let known = slots_in_doubt.iter_mut().find(|(other, _)| other == attempt);
                match known {
                    Some((_, slots)) => slots.push((slot, role.epoch())),
                    None => slots_in_doubt.push((*attempt, vec![(slot, role.epoch())])),
                }
            }
        }
        slots_in_doubt
    }

    /// Returns the copies that are still as they were loaded from disk, and the stale replicas. Locks each slot.
    pub(crate) fn restored_copies(&self) -> impl Iterator<Item = (Slot, CopyVersion)> {
        // A node has no keyspace before it knows its cluster.
        Slot::all().filter(|_| self.has_keyspace()).filter_map(|slot| {
            let mut guard = self.keyspace().lock(slot);
            let SlotState::Restored { term, .. } = *guard.companion().state() else { return None };
            Some((slot, CopyVersion { term, sequence: guard.sequence() }))
        })
    }
}
