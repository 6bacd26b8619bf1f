//! The commands of a forwarded frame that cannot run yet.

use std::ops::Range;

use annulet_ring::Slot;
use smallvec::SmallVec;

use crate::exec::latency::note_stall;
use crate::exec::step::Step;
use crate::node::Node;
use crate::state::stall::Stall;

/// Why a command that another node has forwarded to this node does not run now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeferReason {
    /// The command waits on this node, because its slot is unavailable for the given reason, such as a migration. `None` means that
    /// the forwarding node has a newer topology, in which this node may own the slot. The command then waits for that topology.
    Unavailable(Option<Stall>),
    /// The command is slow, so it waits on this node until it can run on a background thread.
    NeedsOffload,
    /// The command is returned to the forwarding node without running, because this node does not own its slot.
    NotOwner,
    /// The command is returned to the forwarding node without running. It cannot run at once, and too many commands are already
    /// waiting on this node. Or it lacks room for its reply, and its priority may have risen by the next attempt.
    Overloaded,
    /// The command is returned to the forwarding node without running, because it uses keys outside its slot.
    NeedsOtherSlots,
    /// The command is returned to the forwarding node without running. Earlier commands of the same batch have used up the window
    /// or the limit on running time, or the command is behind the fence of a retry.
    Full,
}

/// The slots on which a command could not run, within one batch of forwarded commands.
///
/// Later commands of the batch must not run on these slots, even if the slots become available. Otherwise they would overtake the
/// earlier command.
#[derive(Debug, Default)]
pub(crate) struct DeferredSlots(SmallVec<(Slot, DeferReason), 4>);

impl DeferredSlots {
    /// Checks whether an earlier command of the same forwarded batch could not run on one of `slots`. If so, returns the reason, which
    /// then applies to the next command too. Returns `None` if the next command may run.
    ///
    /// If one earlier command waits on this node and another was returned to the forwarding node, the next command is returned too.
    /// Otherwise it could overtake the returned command.
    pub(crate) fn before(&self, slots: &[Slot]) -> Option<DeferReason> {
        let stops = self.0.iter().filter(|(slot, _)| slots.contains(slot));
        stops.map(|(_, reason)| *reason).max_by_key(|reason| {
            !matches!(reason, DeferReason::Unavailable(_) | DeferReason::NeedsOffload)
        })
    }

    /// Records that a forwarded command could not run on `slots`, so that later commands of the same batch cannot overtake it there.
    pub(crate) fn add(&mut self, slots: &[Slot], reason: DeferReason) {
        // The later commands are only sent again.
        let reason =
            if reason == DeferReason::NeedsOtherSlots { DeferReason::Full } else { reason };
        self.0.extend(slots.iter().map(|slot| (*slot, reason)));
    }
}

/// The commands of a forwarded batch that could not run yet, for example because their slot is migrating.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    /// The commands that could not run yet, in RESP, one after the other.
    pub(super) requests: Vec<u8>,
    /// For each command that could not run yet: its position in the forwarded batch, and why its slot is unavailable, if that is the
    /// cause. Sorted by position.
    pub(super) indices: Vec<(u32, Option<Stall>)>,
    /// The first slow command that must run on a background thread: its byte range in `requests`, and its index in `indices`.
    pub(super) offloaded: Option<(Range<usize>, usize)>,
    /// The slots on which a command could not run. Later commands of the same batch must not overtake it on these slots.
    pub(super) deferred: DeferredSlots,
    /// The encoded ids by which retries are deduplicated, for all commands of the forwarded batch. Empty if no command is left to run.
    pub(super) ids: Vec<u8>,
    /// The step as which the commands run, if any.
    pub(super) step: Option<Box<Step>>,
    /// The part of the window that is left for these commands, in bytes.
    pub(super) window_bytes: u32,
}

impl PendingRequests {
    /// Adds a command that waits on this node. `index` is its position in the batch that the other node has sent.
    pub(super) fn push(&mut self, index: u32, request: &[u8], reason: DeferReason) {
        let start = self.requests.len();
        self.requests.extend_from_slice(request);
        if reason == DeferReason::NeedsOffload {
            self.offloaded.get_or_insert((start..self.requests.len(), self.indices.len()));
        }
        let stall = if let DeferReason::Unavailable(stall) = reason { stall } else { None };
        self.indices.push((index, stall));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.indices.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether some command waits for a slot that is only temporarily unavailable, for example during a migration. The batch
    /// of forwarded commands may then wait beyond its deadline.
    pub(crate) fn may_extend_deadline(&self, node: &Node) -> bool {
        if self.step.as_ref().is_some_and(|step| step.holds_locks()) {
            return false;
        }
        let has_namenode = node.network.has_namenode();
        self.indices
            .iter()
            .filter_map(|(_, stall)| *stall)
            .any(|it| it.ends_by_itself(has_namenode))
    }

    /// Notes as a delay that the commands have waited for their slots since `since_ms`.
    pub(crate) fn note_delay(&self, node: &Node, since_ms: u64) {
        if let Some((_, stall)) = self.indices.first() {
            // A command without a stall waits for the topology in which its slot has migrated here.
            note_stall(node, stall.unwrap_or(Stall::Migration), None, since_ms);
        }
    }

    /// Returns whether one of the commands that have not run yet is slow, so that [`run_offloaded`](super::FrameHeader::run_offloaded) has to run it on a
    /// background thread.
    pub(crate) fn needs_offload(&self) -> bool {
        self.offloaded.is_some() && self.window_bytes > 0
    }
}
