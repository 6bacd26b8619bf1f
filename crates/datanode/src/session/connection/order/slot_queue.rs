//! The queue of one connection's commands that wait for the same slot.

use std::collections::VecDeque;
use std::hash::Hasher;
use std::rc::Rc;

use super::{PendingCommand, SlotQueueState, WaitReason};

/// The commands of one connection that wait for one slot, and the state of that slot's queue.
pub(super) struct SlotQueue {
    pub(super) state: SlotQueueState,
    /// The waiting commands, in the order of their requests.
    pub(super) queue: VecDeque<Rc<PendingCommand>>,
    /// Why the first command of the queue did not run when it was last tried. It is `None` if there is no such failed attempt.
    pub(super) last: Option<WaitReason>,
}

impl SlotQueue {
    pub(super) fn held(state: SlotQueueState) -> Self {
        Self { state, queue: VecDeque::new(), last: None }
    }

    /// Extends the deadline of each waiting command to at least `deadline`.
    pub(super) fn extend(&self, deadline: u64) {
        for command in &self.queue {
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
