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
    /// When the commands of the slot last made progress, in milliseconds since boot. It is 0 if they have made none.
    progress_ms: u64,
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

    /// Returns when the commands of the slot last made progress, in milliseconds since boot, or 0.
    pub(super) fn progress_ms(&self) -> u64 {
        self.waiting.as_ref().map_or(0, |waiting| waiting.progress_ms)
    }

    /// Sets the time of the last progress. It is not kept if no command has had to wait.
    pub(super) fn set_progress_ms(&mut self, progress_ms: u64) {
        if let Some(waiting) = &mut self.waiting {
            waiting.progress_ms = progress_ms;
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
