//! The commands of a connection that wait for all its earlier commands, so that they take effect in the order in which they were sent.
//!
//! A command leaves the backlog only when the connection has no other unfinished command. It then enters the queue of its slot, together
//! with the commands of the same slot that follow it, or it runs in a batch. `session/routing/pipeline.rs` chooses between the two.

use std::collections::VecDeque;

use annulet_ring::Slot;

use super::{CommandOrder, PendingCommand};

/// The commands that have not entered a slot queue.
#[derive(Default)]
pub(crate) struct Backlog {
    commands: VecDeque<PendingCommand>,
    /// The number of commands that a batch has taken out, and the bytes of their requests.
    running: (usize, usize),
    /// The bytes of the requests in `commands`.
    bytes: usize,
    /// This many commands run one after the other, because their batch has failed.
    pub(crate) unbatched: usize,
    /// The most commands in the next batch of reads, if an earlier one was cut short.
    pub(crate) reads_max: Option<usize>,
    /// When the batch began that has left the first command unanswered, in milliseconds since boot.
    pub(crate) tried_ms: Option<u64>,
    /// The slot of the command that has left the backlog last, if it has only one.
    latest: Option<Slot>,
    /// The slots on which commands have timed out, and when the last one did, in milliseconds since boot.
    failed: (Vec<Slot>, u64),
}

impl Backlog {
    /// Returns the number of commands, including those of a running batch.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.commands.len() + self.running.0
    }

    /// Returns the length of the requests in bytes, including those of a running batch.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.running.1
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.commands.capacity() * size_of::<PendingCommand>()
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.0 > 0
    }

    /// Returns the commands that wait, oldest first.
    pub(crate) fn waiting(&self) -> &VecDeque<PendingCommand> {
        &self.commands
    }

    pub(crate) fn push(&mut self, command: PendingCommand) {
        if self.len() == 0 {
            (self.unbatched, self.reads_max, self.latest, self.tried_ms) = (0, None, None, None);
        }
        self.bytes += command.request.len();
        self.commands.push_back(command);
    }

    /// Takes out the first command, if `is_meant` accepts it. It has to enter the queues of its slots.
    pub(crate) fn pop_if(
        &mut self,
        is_meant: impl FnOnce(&PendingCommand) -> bool,
    ) -> Option<PendingCommand> {
        let command = self.commands.pop_front_if(|first| is_meant(first))?;
        self.bytes -= command.request.len();
        self.unbatched = self.unbatched.saturating_sub(1);
        self.latest = command.slots.first().copied().filter(|_| command.slots.len() == 1);
        Some(command)
    }

    /// Takes out the first `count` commands for a batch. They count as unfinished until [`end_batch`](Self::end_batch).
    pub(crate) fn begin_batch(&mut self, count: usize) -> Vec<PendingCommand> {
        debug_assert!(!self.is_running(), "two batches of one connection run at once");
        let commands: Vec<_> = self.commands.drain(..count).collect();
        self.running = (count, commands.iter().map(|it| it.request.len()).sum());
        self.bytes -= self.running.1;
        self.latest = None;
        commands
    }

    /// Ends the running batch. The commands that it has not answered are first again.
    pub(crate) fn end_batch(&mut self, rest: impl DoubleEndedIterator<Item = PendingCommand>) {
        self.running = (0, 0);
        for command in rest.rev() {
            self.bytes += command.request.len();
            self.commands.push_front(command);
        }
    }

    /// Notes that a command has timed out on `slot`. `None` stands for the slot of the command that has left the backlog last.
    pub(crate) fn note_timeout(&mut self, slot: Option<Slot>, now_ms: u64) {
        let slot = slot.or(self.latest.take()).filter(|slot| !self.failed.0.contains(slot));
        self.failed.0.extend(slot);
        self.failed.1 = now_ms;
    }

    /// Returns the slots on which commands have [timed out](Self::note_timeout) while the first command was waiting.
    pub(crate) fn failed_slots(&mut self) -> &[Slot] {
        if self.commands.front().is_none_or(|first| first.arrival_ms > self.failed.1) {
            self.failed.0.clear();
        }
        &self.failed.0
    }
}

impl<O> CommandOrder<O> {
    /// Returns whether the first command of the backlog may start, because all earlier commands have finished.
    #[inline]
    pub(crate) fn is_backlog_due(&self) -> bool {
        self.len == 0 && !self.backlog.commands.is_empty() && !self.backlog.is_running()
    }

    /// Returns whether a command on `slots` would overtake an earlier command, unless it enters the backlog.
    #[inline]
    pub(crate) fn needs_backlog(&self, slots: &[Slot], is_ordered: bool) -> bool {
        let has_only = |slot| self.slot_queues.len() == 1 && self.slot_queues.contains_key(slot);
        self.backlog.len() > 0
            || is_ordered && self.len > 0 && !matches!(slots, [slot] if has_only(slot))
    }
}
