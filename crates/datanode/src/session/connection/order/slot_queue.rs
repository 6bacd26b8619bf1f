//! The queue of one connection's commands that wait for the same slot.

use std::collections::VecDeque;
use std::hash::Hasher;
use std::rc::Rc;

use super::{PendingCommand, SlotQueueState, WaitReason};

/// The state of one slot on which a connection has unfinished commands, and the commands that wait for the slot.
pub(super) struct SlotQueue {
    pub(super) state: SlotQueueState,
    /// This is `None` in the common case, in which no command has had to wait.
    waiting: Option<Box<WaitingCommands>>,
}

#[derive(Default)]
struct WaitingCommands {
    /// The commands, in the order of their requests.
    queue: VecDeque<Rc<PendingCommand>>,
    /// Why the first command of the queue did not run when it was last tried. It is `None` if there is no such failed attempt.
    wait_reason: Option<WaitReason>,
}

impl SlotQueue {
    pub(super) fn new(state: SlotQueueState) -> Self {
        Self { state, waiting: None }
    }

    /// Returns the first command that waits.
    pub(super) fn first(&self) -> Option<&Rc<PendingCommand>> {
        self.waiting.as_ref()?.queue.front()
    }

    /// Adds a command at the position of its request.
    pub(super) fn insert(&mut self, command: Rc<PendingCommand>) {
        let queue = &mut self.waiting.get_or_insert_default().queue;
        let at = queue.partition_point(|other| other.reply_index < command.reply_index);
        queue.insert(at, command);
    }

    /// Removes and returns the first command if `is_meant` accepts it. The command after it has not been tried yet.
    pub(super) fn pop_if(
        &mut self,
        is_meant: impl FnOnce(&PendingCommand) -> bool,
    ) -> Option<Rc<PendingCommand>> {
        let waiting = self.waiting.as_mut()?;
        let first = waiting.queue.pop_front_if(|first| is_meant(first))?;
        waiting.wait_reason = None;
        Some(first)
    }

    /// Returns why the first command did not run when it was last tried, or `None` if there is no such failed attempt.
    pub(super) fn wait_reason(&self) -> Option<&WaitReason> {
        self.waiting.as_ref()?.wait_reason.as_ref()
    }

    pub(super) fn set_wait_reason(&mut self, wait_reason: WaitReason) {
        self.waiting.get_or_insert_default().wait_reason = Some(wait_reason);
    }

    /// Extends the deadline of each waiting command to at least `deadline`.
    pub(super) fn extend(&self, deadline: u64) {
        for command in self.waiting.iter().flat_map(|waiting| &waiting.queue) {
            command.deadline.set(command.deadline.get().max(deadline));
        }
    }
}

/// A fast hasher for slot numbers. It need not resist chosen inputs, because there are only 16384 slots.
#[derive(Default)]
pub(super) struct SlotHasher(u64);

impl Hasher for SlotHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u16(u16::from(*byte)));
    }

    fn write_u16(&mut self, number: u16) {
        self.0 = (self.0.rotate_left(16) ^ u64::from(number)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }
}
