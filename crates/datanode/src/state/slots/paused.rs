//! Slots whose commands wait, so that their migration can catch up, or a blocked client gets its elements first.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use annulet_ring::{Slot, SlotSet};
use parking_lot::Mutex;

use super::LocalSlots;

/// Which commands wait, as in CLIENT PAUSE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PauseMode {
    Write,
    All,
}

#[derive(Debug, PartialEq, Eq)]
struct Pause {
    slot: Slot,
    mode: PauseMode,
}

/// The slots whose commands wait, except for those of clients that are blocked already.
#[derive(Debug, Default)]
pub(crate) struct PausedSlots {
    /// Whether `slots` has any, so that commands need not lock it.
    has_any: AtomicBool,
    slots: Mutex<Vec<Pause>>,
}

impl PausedSlots {
    /// Returns whether a command on the slot has to wait for a [change](LocalSlots::changes).
    #[inline]
    pub(crate) fn delays(&self, slot: Slot, is_write: bool) -> bool {
        let applies = move |it: &Pause| it.slot == slot && (is_write || it.mode == PauseMode::All);
        self.has_any.load(SeqCst) && self.update(move |slots| slots.iter().any(applies))
    }

    /// Adds the paused slots to `slots`.
    pub(crate) fn add_slots_to(&self, slots: &mut SlotSet) {
        if self.has_any.load(SeqCst) {
            self.update(|pauses| slots.extend(pauses.iter().map(|it| it.slot)));
        }
    }

    #[cold]
    fn update<T>(&self, update: impl FnOnce(&mut Vec<Pause>) -> T) -> T {
        let mut slots = self.slots.lock();
        let result = update(&mut slots);
        self.has_any.store(!slots.is_empty(), SeqCst);
        result
    }
}

/// Pauses the writes to a slot until it is dropped.
pub(crate) struct WritePause<'n> {
    slots: &'n LocalSlots,
    slot: Slot,
}

impl<'n> WritePause<'n> {
    pub(crate) fn new(slots: &'n LocalSlots, slot: Slot) -> Self {
        slots.pause(slot, PauseMode::Write);
        Self { slots, slot }
    }
}

impl Drop for WritePause<'_> {
    fn drop(&mut self) {
        self.slots.resume(self.slot, PauseMode::Write);
    }
}

impl LocalSlots {
    /// Pauses a slot, until [`resume`](Self::resume) has been called as often.
    pub(crate) fn pause(&self, slot: Slot, mode: PauseMode) {
        self.paused.update(|slots| slots.push(Pause { slot, mode }));
    }

    pub(crate) fn resume(&self, slot: Slot, mode: PauseMode) {
        self.paused.update(|slots| slots.extract_if(.., |it| *it == Pause { slot, mode }).next());
        self.changed();
    }
}
