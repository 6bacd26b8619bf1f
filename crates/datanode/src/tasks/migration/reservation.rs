//! Reserves memory for slots that arrive, so that a node accepts no more than it has room for (R13).
//!
//! Only keys that the node cannot evict need a reservation, unless the batch must fit into the free memory.
//! Bytes count as reserved until they arrive, and as used from then on.

use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::message::{AbortCause, ImportRoom, MigrationKind};
use annulet_ring::{NodeRef, Slot, SlotSet};

use super::frames::{ImportOfferFrame, ImportRefusal, SlotOffer};
use crate::memory::capacity::ImportCapacity;
use crate::memory::{policy, spill};
use crate::node::Node;
use crate::reconfiguration::stale_replicas;

/// A batch that has outgrown its reservation reserves 1/256 of the limit more, so that few frames need a new one.
const GROWTH_SHARE: u64 = 256;

/// The memory that one batch has reserved. Dropping it releases what is left.
pub(super) struct MemoryReservation<'a> {
    node: &'a Node,
    /// The node that sends the batch; `None` if this node has not yet received the decision that made the sender the owner.
    source: Option<NodeRef>,
    slots: SlotSet,
    kind: MigrationKind,
    pub(super) room: ImportRoom,
    /// Bytes that come on top of the room.
    evictable_bytes: u64,
    /// Bytes that were granted in all.
    granted_bytes: u64,
    /// The memory that the batch takes now.
    memory_bytes: u64,
    /// Whether the latest grant has counted on free space in the spill file.
    relies_on_spilling: bool,
}

impl<'a> MemoryReservation<'a> {
    /// Reserves memory for the offered slots.
    ///
    /// # Errors
    /// When they do not fit beside the unevictable keys and the other reservations.
    pub(super) fn new(node: &'a Node, learn: &ImportOfferFrame) -> Result<Self, ImportRefusal> {
        let view = node.topology.view();
        let known = learn.offers.iter().find(|offer| view.epoch(offer.slot) == offer.epoch);
        let mut reservation = Self {
            node,
            source: known.and_then(|offer| view.owner(offer.slot)).cloned(),
            slots: learn.offers.iter().map(|offer| offer.slot).collect(),
            kind: learn.kind,
            room: learn.room,
            evictable_bytes: learn.evictable_bytes,
            granted_bytes: 0,
            memory_bytes: 0,
            relies_on_spilling: false,
        };
        let capacity = reservation.capacity();
        let kept = learn.offers.iter().filter(|offer| {
            learn.kind != MigrationKind::Switchover && capacity.may_keep(offer.slot)
        });
        // The import continues or replaces what the node has of a slot, such as a copy from its disk.
        let growth = |offer: &SlotOffer| {
            offer.bytes.saturating_sub(node.slots.stats(offer.slot).content_bytes)
        };
        let bytes = kept.map(growth).fold(0, u64::saturating_add);
        if bytes > 0 {
            reservation.reserve(bytes, 0)?;
        }
        Ok(reservation)
    }

    fn capacity(&self) -> ImportCapacity<'a> {
        let capacity = ImportCapacity::of(&self.node.memory);
        if self.room == ImportRoom::Free { capacity.without_eviction() } else { capacity }
    }

    /// Notes that the memory of a slot has changed from `before` to `after` bytes.
    pub(super) fn note_arrival(&mut self, slot: Slot, before: u64, after: u64) {
        self.node.memory.has_imported.store(true, SeqCst);
        if !self.capacity().may_keep(slot) {
            return;
        }
        let unused_bytes = self.unused_bytes();
        self.memory_bytes = (self.memory_bytes + after).saturating_sub(before);
        // The difference may be negative: the addition wraps.
        self.node
            .migration
            .reserved_bytes
            .fetch_add(self.unused_bytes().wrapping_sub(unused_bytes), SeqCst);
    }

    /// Extends the reservation if more has arrived than was reserved.
    ///
    /// # Errors
    /// When the node has no room for what has arrived.
    pub(super) fn cover_arrivals(&mut self) -> Result<(), ImportRefusal> {
        if ImportCapacity::is_system_exhausted(&self.node.memory) {
            let reason = "it has no memory for more: its machine or container is full".to_owned();
            return Err(ImportRefusal { cause: AbortCause::TargetFull, reason });
        }
        if self.memory_bytes <= self.granted_bytes {
            // The spill file may have turned out not to take these values. A recheck may lock every slot, so it is done once.
            let needs_recheck = self.memory_bytes > 0
                && self.relies_on_spilling
                && !spill::is_active(&self.node.memory);
            return if needs_recheck { self.reserve(0, 0) } else { Ok(()) };
        }
        self.granted_bytes = self.memory_bytes;
        self.reserve(0, self.capacity().limit_bytes() / GROWTH_SHARE)
    }

    /// Releases what has not been used.
    pub(super) fn release(&mut self) {
        self.node.migration.reserved_bytes.fetch_sub(self.unused_bytes(), SeqCst);
        self.granted_bytes = 0;
    }

    fn unused_bytes(&self) -> u64 {
        self.granted_bytes.saturating_sub(self.memory_bytes)
    }

    /// Returns whether this batch replaces a missing replica and must fit into free memory. The NameNode orders such batches while it
    /// waits for a node to return.
    fn stands_in_for_absent_node(&self) -> bool {
        let view = self.node.topology.view();
        self.room == ImportRoom::Free
            && self.slots.iter().any(|slot| view.replicas(slot).len() < view.policy().replicas)
    }

    /// Reserves `needed` bytes, and as many of `spare` further ones as fit.
    fn reserve(&mut self, needed: u64, spare: u64) -> Result<(), ImportRefusal> {
        // Read before and after the capacity, since the spiller may change it in between.
        let was_spilling = spill::is_active(&self.node.memory);
        let capacity = self.capacity();
        self.relies_on_spilling = was_spilling || spill::is_active(&self.node.memory);
        let mut limit =
            capacity.limit_bytes_with(self.room == ImportRoom::Urgent, self.evictable_bytes);
        if self.kind == MigrationKind::FullSync && self.room != ImportRoom::Whole {
            // On a node that spills, `limit` includes the spill file, so the lower level would not keep any memory free.
            let relies_on_compression =
                self.node.memory.compression.state.values() > 0 && !self.relies_on_spilling;
            limit = match relies_on_compression && self.stands_in_for_absent_node() {
                true => policy::RECLAIM.of(limit),
                false => policy::SPILL.of(limit),
            };
        }
        // Counting the unevictable keys may lock every slot, which is needless while all keys together leave enough room.
        let mut used = self.node.memory.plain_bytes();
        let reserved = self.node.migration.reserved_bytes.load(SeqCst);
        if [reserved, needed, spare].into_iter().fold(used, u64::saturating_add) > limit / 2 {
            used = capacity.used_bytes();
        }
        // Other reservations do not count here, since the batch can wait for them to end.
        let missing = used.saturating_add(needed).saturating_sub(limit);
        // Dropping a copy that this batch replaces gains nothing.
        let size = |slot| match self.slots.contains(slot) {
            true => 0,
            false => capacity.slot_size(slot, &self.node.slots.stats(slot)).bytes,
        };
        if let Some(source) = self.source.as_ref().filter(|_| missing > 0)
            && stale_replicas::make_room(self.node, source, missing, size)
        {
            used = capacity.used_bytes();
        }
        let mut granted = 0;
        // The source may have sent any number, so the arithmetic is checked.
        let outcome = self.node.migration.reserved_bytes.try_update(SeqCst, SeqCst, |reserved| {
            let left = limit.checked_sub(used)?.checked_sub(reserved)?.checked_sub(needed)?;
            granted = needed + spare.min(left);
            Some(reserved + granted)
        });
        let keys =
            if self.room == ImportRoom::Free { "its keys" } else { "keys that cannot be evicted" };
        outcome.map_err(|reserved| ImportRefusal {
            cause: AbortCause::TargetFull,
            reason: format!(
                "it has no memory for {} bytes: {keys} take {used} of {limit}, and {reserved} are reserved for other migrations",
                needed.saturating_add(self.memory_bytes)
            ),
        })?;
        self.granted_bytes += granted;
        Ok(())
    }
}

impl Drop for MemoryReservation<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
