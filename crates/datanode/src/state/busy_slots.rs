//! Slots that a long command keeps from other clients: it makes their writes wait, or occupies the slots, so that every other
//! command on them waits.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::slot::{Access, Slot as SlotRole};
use annulet_net::task;
use annulet_ring::Slot;
use annulet_store::SlotGuard;
use parking_lot::Mutex;

use super::lifecycle::ControlLinkState;
use super::node::Node;
use super::slot_stats::SlotStats;

/// How often a thread tries to lock a slot before it looks whether the slot is occupied: a new script is usually short.
const TRIES_MIN: u32 = 16;

/// Slots that long commands hold.
#[derive(Debug, Default)]
pub(crate) struct BusySlots {
    count: AtomicUsize,
    slots: Mutex<Vec<HeldSlot>>,
    /// Rises with each hold.
    latest: AtomicUsize,
}

#[derive(Debug)]
struct HeldSlot {
    slot: Slot,
    /// The number of the hold.
    hold: usize,
    /// The counts of the slot from before it was occupied, once it is locked.
    figures: Option<SlotStats>,
    /// Whether another command waits for the end.
    is_awaited: bool,
}

impl BusySlots {
    /// Returns whether a long command holds one of the slots. Then its end is a [change](Node::changes) of the node.
    #[inline]
    pub(crate) fn has(&self, slots: &[Slot]) -> bool {
        self.count.load(SeqCst) > 0 && self.wait_for(slots)
    }

    #[cold]
    fn wait_for(&self, slots: &[Slot]) -> bool {
        let mut held = self.slots.lock();
        let awaited = held.iter_mut().filter(|held| slots.contains(&held.slot));
        awaited.map(|held| held.is_awaited = true).count() > 0
    }

    /// Returns the counts of a slot from before it was occupied, if they are known.
    pub(crate) fn figures(&self, slot: Slot) -> Option<SlotStats> {
        let slots = self.slots.lock();
        slots.iter().filter(|held| held.slot == slot).find_map(|held| held.figures)
    }
}

/// Holds slots until it is dropped.
pub(crate) struct BusyGuard<'n> {
    node: &'n Node,
    held: &'n BusySlots,
    number: usize,
}

impl<'n> BusyGuard<'n> {
    /// Holds slots. `held` is one of the lists of `node`.
    pub(crate) fn new(node: &'n Node, held: &'n BusySlots, slots: &[Slot]) -> Self {
        let number = held.latest.fetch_add(1, SeqCst);
        let new = |&slot| HeldSlot { slot, hold: number, figures: None, is_awaited: false };
        held.slots.lock().extend(slots.iter().map(new));
        held.count.fetch_add(1, SeqCst);
        Self { node, held, number }
    }

    /// Keeps the counts of a slot for as long as it is held.
    pub(crate) fn describe(&self, slot: Slot, figures: SlotStats) {
        let mut slots = self.held.slots.lock();
        let mut own = slots.iter_mut().filter(|held| held.hold == self.number);
        if let Some(held) = own.find(|held| held.slot == slot) {
            held.figures = Some(figures);
        }
    }
}

impl Drop for BusyGuard<'_> {
    fn drop(&mut self) {
        let mut is_awaited = false;
        self.held.slots.lock().retain(|held| {
            let is_own = held.hold == self.number;
            is_awaited |= is_own && held.is_awaited;
            !is_own
        });
        self.held.count.fetch_sub(1, SeqCst);
        if is_awaited {
            self.node.changed();
        }
    }
}

impl Node {
    /// Locks a slot. `None` if a long command occupies it: try again after a [change](Self::changes).
    #[inline]
    pub(crate) fn lock(&self, slot: Slot) -> Option<SlotGuard<'_, SlotRole>> {
        self.keyspace().try_lock(slot).or_else(|| self.lock_contended(slot))
    }

    /// Tries again and again: a thread that waited for the lock itself could not give up when the slot becomes occupied.
    #[cold]
    fn lock_contended(&self, slot: Slot) -> Option<SlotGuard<'_, SlotRole>> {
        for tries in 0.. {
            if let Some(guard) = self.keyspace().try_lock(slot) {
                return Some(guard);
            }
            if tries >= TRIES_MIN && self.occupied.has(&[slot]) {
                return None;
            }
            task::spin_wait(tries);
        }
        None
    }

    /// Returns whether the link to the NameNode is up, so that slots in doubt will be decided.
    pub(crate) fn has_namenode(&self) -> bool {
        *self.standing.borrow() == ControlLinkState::Linked
    }

    /// Returns whether a slot is closed for a reason that ends by itself: a long command, backpressure, or a commit that
    /// the NameNode is working on. Commands wait for that without a deadline. Must not be called with a locked slot.
    pub(crate) fn will_reopen(&self, slot: Slot) -> bool {
        match self.lock(slot).map(|guard| guard.companion().access(true)) {
            None => true,
            Some(Access::Wait) => self.has_namenode(),
            Some(Access::Run) => {
                self.held.has(&[slot])
                    || self.occupied.has(&[slot])
                    || self.channels.has_backpressure()
            }
            Some(Access::NotOwner) => false,
        }
    }

    /// Returns whether this node may write a slot, unless it is held. Must not be called with a locked slot.
    pub(crate) fn is_open(&self, slot: Slot) -> bool {
        self.lock(slot).is_none_or(|guard| guard.companion().may_write())
    }

    /// Waits while a long command occupies the slot.
    pub(crate) async fn until_free(&self, slot: Slot) {
        let mut changes = self.changes();
        while self.occupied.has(&[slot]) && changes.changed().await.is_ok() {}
    }
}
