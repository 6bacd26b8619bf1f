//! A command that cannot run at once, and the outcomes of the attempts to run it.

use std::cell::Cell;
use std::rc::Rc;

use annulet_ring::Slot;

use crate::exec::call::{RequestHead, Slots};
use crate::exec::wait_reason::WaitReason;
use crate::session::connection::frame::Route;
use crate::session::connection::replies::ReplyIndex;

/// A client's command that cannot run yet, for example because its slot is migrating. It waits in the connection's queue for each slot
/// that its keys are in.
pub(crate) struct PendingCommand {
    /// The position of the command's reply among the connection's replies. The commands that wait for one slot are sorted by it.
    pub(crate) reply_index: ReplyIndex,
    pub(crate) head: RequestHead,
    pub(crate) slots: Slots,
    /// The command's request, encoded in RESP.
    pub(crate) request: Vec<u8>,
    /// When the command arrived, in milliseconds since this machine booted.
    pub(crate) arrival_ms: u64,
    /// Whether an attempt has shown that the command uses keys outside its slots.
    pub(crate) needs_other_slots: Cell<bool>,
}

impl PendingCommand {
    /// Returns the time from which the command's timeout counts. It is the later of its arrival and `progress_ms`, which is the last
    /// progress of what the command waits for.
    pub(crate) fn waiting_since_ms(&self, progress_ms: u64) -> u64 {
        self.arrival_ms.max(progress_ms)
    }
}

/// The outcome of trying to run, on this node, the first of a connection's commands that wait for one slot.
pub(crate) enum AttemptOutcome<O> {
    /// The command has been answered, and is removed from the queue of its slot.
    Settled,
    /// The command is slow, or uses other slots. It has to be started with [`Executor::start`].
    NeedsTask,
    /// The command cannot run now for this reason, and is tried again later.
    Stalled(WaitReason),
    /// Another node owns the slot, so the command has to be forwarded. The value names that node.
    NotOwner(Route<O>),
}

/// Runs a connection's queued commands, each when the earlier commands on its slots have finished. The type `O` identifies the node
/// that owns a slot.
pub(crate) trait Executor<O> {
    /// Tries to run a command on this node, and returns the outcome. If the command was tried before, `last` says why it did not run.
    /// `progress_ms` is when the commands of the slot last made progress, and the attempt may correct it.
    fn attempt(
        &mut self,
        slot: Slot,
        command: &PendingCommand,
        last: Option<&WaitReason>,
        progress_ms: &mut u64,
    ) -> AttemptOutcome<O>;

    /// Starts a task for a command on several slots, or for a slow command. The task calls [`release`](super::CommandOrder::release) when the
    /// command has ended. `progress_ms` is when the commands before it last made progress.
    fn start(&mut self, command: Rc<PendingCommand>, progress_ms: u64);
}

/// What has happened to one command of a batch that was forwarded to another node.
#[derive(Clone)]
pub(crate) enum FrameOutcome {
    /// The command has got its final reply.
    Answered,
    /// The command did not run, and can be tried again at once.
    Again,
    /// The command did not run, because it uses keys outside its slot.
    NeedsOtherSlots,
    /// The command did not run for this reason, and is tried again later.
    Stalled(WaitReason),
}
