//! Slots whose writes wait, so that their migration can catch up, or a blocked client gets its elements first.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use annulet_ring::Slot;
use parking_lot::Mutex;

use super::node::Node;

/// The slots whose writes wait, except for those of clients that are blocked already.
#[derive(Debug, Default)]
pub(crate) struct WritePausedSlots {
    /// Whether `slots` has any, so that writes need not lock it.
    has_any: AtomicBool,
    slots: Mutex<Vec<Slot>>,
}

impl WritePausedSlots {
    /// Returns whether writes to the slot have to wait for a [change](Node::changes).
    #[inline]
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        self.has_any.load(SeqCst) && self.update(|slots| slots.contains(&slot))
    }

    #[cold]
    fn update<T>(&self, update: impl FnOnce(&mut Vec<Slot>) -> T) -> T {
        let mut slots = self.slots.lock();
        let result = update(&mut slots);
        self.has_any.store(!slots.is_empty(), SeqCst);
        result
    }
}

/// Pauses the writes to a slot until it is dropped.
pub(crate) struct WritePause<'n> {
    node: &'n Node,
    slot: Slot,
}

impl<'n> WritePause<'n> {
    pub(crate) fn new(node: &'n Node, slot: Slot) -> Self {
        node.pause_writes(slot);
        Self { node, slot }
    }
}

impl Drop for WritePause<'_> {
    fn drop(&mut self) {
        self.node.resume_writes(self.slot);
    }
}

impl Node {
    /// Pauses the writes to a slot, until [`resume_writes`](Self::resume_writes) has been called as often.
    pub(crate) fn pause_writes(&self, slot: Slot) {
        self.paused_writes.update(|slots| slots.push(slot));
    }

    pub(crate) fn resume_writes(&self, slot: Slot) {
        self.paused_writes.update(|slots| slots.extract_if(.., |it| *it == slot).next());
        self.changed();
    }
}
