//! Remembers which slots a connection has written to, so that WAIT and WAITAOF know which nodes to ask.

use std::cell::Cell;

use annulet_commands::{Group, Run};
use annulet_ring::Slot;
use smallvec::SmallVec;

use super::request::Request;
use crate::node::Node;

/// A connection remembers at most this many slots that it has written to. After writes to more slots, all slots count as
/// written.
const WRITTEN_SLOTS_MAX: usize = 8;

/// A summary of a connection's writes that WAIT or WAITAOF has not found on all copies yet. The next such command uses it to know which
/// nodes to ask.
pub(crate) struct UnconfirmedWrites {
    /// The slots of the writes. `None` means that the writes may be in any slot.
    pub(crate) slots: Option<SmallVec<Slot, WRITTEN_SLOTS_MAX>>,
    /// The version of the topology (the cluster's members and slot owners) at the first write since the last successful WAIT or WAITAOF.
    /// It is `None` if no write has followed that command.
    pub(crate) since_version: Option<u64>,
    /// True if WAIT or WAITAOF has found that a failover may have lost the writes. The command then reports 0 copies until the client
    /// writes again.
    pub(crate) are_lost: bool,
}

/// The writes of a connection that WAIT or WAITAOF has not confirmed yet. The cell contains `None` if there are no such writes.
pub(crate) type WriteTracker = Cell<Option<Box<UnconfirmedWrites>>>;

/// The writes of one connection that WAIT and WAITAOF still have to confirm.
#[derive(Default)]
pub(crate) struct WriteTrackers {
    /// The writes that WAIT has not yet found on all replicas.
    pub(crate) unconfirmed: WriteTracker,
    /// The writes that WAITAOF has not yet found on all disks.
    pub(crate) unsynced: WriteTracker,
}

impl WriteTrackers {
    /// Records a write, so that a later WAIT or WAITAOF knows which slots to check. `first_slot` is the slot of the request's first
    /// key.
    #[inline(never)]
    pub(crate) fn note(&self, node: &Node, request: &Request<'_>, first_slot: Option<Slot>) {
        let note_in = |tracker: &WriteTracker| {
            let mut writes =
                tracker.take().filter(|writes| !writes.are_lost).unwrap_or_else(|| {
                    Box::new(UnconfirmedWrites {
                        slots: Some(SmallVec::new()),
                        since_version: None,
                        are_lost: false,
                    })
                });
            writes.since_version.get_or_insert_with(|| node.topology.view().version());
            writes.add(request, first_slot);
            tracker.set(Some(writes));
        };
        if node.durability.replication.is_enabled() {
            note_in(&self.unconfirmed);
        }
        if node.durability.log().is_some() {
            note_in(&self.unsynced);
        }
    }

    /// Makes the next WAIT or WAITAOF check all slots. Call it when a write may run in another slot than the one that was noted.
    pub(crate) fn include_all_slots(&self) {
        for tracker in [&self.unconfirmed, &self.unsynced] {
            if let Some(mut writes) = tracker.take() {
                writes.slots = None;
                tracker.set(Some(writes));
            }
        }
    }
}

impl UnconfirmedWrites {
    fn add(&mut self, request: &Request<'_>, first_slot: Option<Slot>) {
        let Request { spec, db, .. } = *request;
        // The commands of a transaction were noted when they were queued.
        let Some(slots) = self.slots.as_mut().filter(|_| spec.group != Group::Transactions) else {
            return;
        };
        let has_one_slot = match db.slot() {
            Some(_) => !matches!(spec.run, Run::Slots { .. }),
            None => {
                !matches!(spec.run, Run::Split { .. })
                    || spec.keys.positions(request.args).len() == 1
            }
        };
        match db.slot().or(first_slot).filter(|_| has_one_slot) {
            Some(slot) if slots.contains(&slot) => {}
            Some(slot) if slots.len() < WRITTEN_SLOTS_MAX => slots.push(slot),
            Some(_) | None => self.slots = None,
        }
    }
}
