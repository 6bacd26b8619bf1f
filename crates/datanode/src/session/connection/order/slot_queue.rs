//! The commands of one connection that wait for one slot.

use std::collections::VecDeque;
use std::hash::Hasher;
use std::rc::Rc;

use super::{PendingCommand, SlotQueueState, WaitReason};

/// The slot queue of a slot.
pub(super) struct SlotQueue {
    pub(super) state: SlotQueueState,
    /// Commands in the order of their places.
    pub(super) queue: VecDeque<Rc<PendingCommand>>,
    /// Why a command that came back could not run.
    pub(super) last: Option<WaitReason>,
}

impl SlotQueue {
    pub(super) fn held(state: SlotQueueState) -> Self {
        Self { state, queue: VecDeque::new(), last: None }
    }

    /// Gives all waiting commands at least this deadline.
    pub(super) fn extend(&self, deadline: u64) {
        for command in &self.queue {
            command.deadline.set(command.deadline.get().max(deadline));
        }
    }
}

/// Hashes the 14 bits of a slot. It need not resist chosen slots: there are only 16384 of them.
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
