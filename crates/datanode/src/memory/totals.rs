//! The sums over all slots of a node, for heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use annulet_cluster::message::{Load, UnevictableMemory};
use annulet_cluster::protection::ProtectedSlots;
use annulet_cluster::sharding::Sharding;
use annulet_net::task;
use annulet_ring::{NodeRef, Slot, SlotSet};
use annulet_store::Db;

use super::Memory;
use super::capacity::ImportCapacity;
use crate::state::slots::slot_stats::KeyCounts;

/// Reading the clock takes as long as counting a slot, so the count is [paced](task::pace) only once in this many slots.
const SLOTS_PER_STEP: usize = 16;

/// Sums over all slots of a node.
#[derive(Debug, Default)]
pub(crate) struct OwnedSlotTotals {
    pub(crate) slots: u64,
    pub(crate) slots_checksum: u32,
    pub(crate) keys: u64,
    /// Bytes of entries and tables.
    pub(crate) bytes: u64,
    /// `bytes`, and the memory that the spilled values would take.
    pub(crate) content_bytes: u64,
    pub(crate) unevictable: UnevictableMemory,
    /// The slots that may hold keys which the eviction policies keep. Slots that are changing their owner count too.
    pub(crate) protected: ProtectedSlots,
    pub(crate) sharded: ShardedBytes,
    /// The served slots that are far larger than the others.
    pub(crate) oversized_slots: Vec<Slot>,
    /// The databases that have keys in their other mode, although no switch has hidden them.
    pub(crate) hidden_databases: BTreeSet<u8>,
    /// By owner: the bytes of the slots of which this node is a replica.
    pub(crate) replica_bytes: BTreeMap<NodeRef, u64>,
}

/// The memory of the served slots that hold no unsharded database.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ShardedBytes {
    pub(super) used: u64,
    /// How many more bytes the slots would take if no value were compressed.
    pub(super) saved: u64,
    /// The part of `used` that cannot be evicted.
    pub(super) unevictable: u64,
}

impl Memory {
    /// Returns sums over the slots that this node serves, and over those of which it is a replica. Takes milliseconds, so no
    /// worker may call it.
    pub(crate) fn served(&self) -> OwnedSlotTotals {
        let view = self.topology.view();
        let mut served = OwnedSlotTotals { protected: ProtectedSlots::NONE, ..Default::default() };
        // The NameNode gives up no slot that may have a copy on a replica or a disk, so such a node need not tell its slots apart.
        if view.policy().replicas > 0 || self.durability.persistence.is_some() {
            served.protected = ProtectedSlots::ALL;
        }
        let me = self.topology.me();
        let capacity = ImportCapacity::of(self);
        let mut sizes = Vec::new();
        let mut content_sizes = Vec::new();
        let has_replicas = view.policy().replicas > 0;
        let is_replica = |slot| has_replicas && view.replicas(slot).contains(&me);
        let sharding = Sharding::of(view.settings());
        // A database that is closed in this view may have opened in its new mode since.
        let is_open_and_unswitched = |db: &Db| {
            sharding.admits(db.number(), !db.is_unsharded())
                && !sharding.discards_hidden_keys(db.number())
        };
        let unexpected: Vec<Db> =
            Db::all().filter(is_open_and_unswitched).map(Db::in_other_mode).collect();
        let database_slots: SlotSet = Db::all().filter_map(Db::slot).collect();
        // In a large cluster most slots have nothing to count, and locking them would cost more than all the rest.
        for slot in Slot::all().filter(|&slot| !self.topology.is_remote(slot) || is_replica(slot)) {
            if slot.index() % SLOTS_PER_STEP == 0 {
                task::pace();
            }
            let figures = self.slots.stats(slot);
            if figures.keys > 0 && served.protected != ProtectedSlots::ALL {
                let of_database = |db| {
                    let KeyCounts { keys, expires } = figures.database(db);
                    self.protection_of(db, keys, expires)
                };
                let databases = Db::all().filter(|db| figures.database(*db).keys > 0);
                served.protected =
                    databases.map(of_database).fold(served.protected, ProtectedSlots::union);
            }
            if figures.serves {
                let hidden = unexpected.iter().filter(|db| figures.database(**db).keys > 0);
                served.hidden_databases.extend(hidden.map(|db| db.number()));
                let visible = Db::all()
                    .filter(|db| sharding.sharded.contains(db.number()) != db.is_unsharded());
                served.keys += visible.map(|db| figures.database(db).keys).sum::<u64>();
                served.bytes += figures.bytes;
                served.content_bytes += figures.content_bytes;
                content_sizes.push((slot, figures.content_bytes));
                let size = capacity.slot_size(slot, &figures);
                if !database_slots.contains(slot) {
                    served.sharded.used += figures.bytes;
                    served.sharded.saved += figures.saved_bytes;
                    served.sharded.unevictable += size.bytes;
                }
                sizes.extend((size.total_bytes() > 0).then_some(size));
            } else if let Some(owner) = view.owner(slot).filter(|_| is_replica(slot)) {
                *served.replica_bytes.entry(owner.clone()).or_default() += figures.bytes;
            }
        }
        let slots = content_sizes.len() as u64;
        served.slots_checksum = Load::checksum_of(content_sizes.iter().map(|(slot, _)| *slot));
        let usual_bytes_max =
            (4 * served.content_bytes / slots.max(1)).max(served.content_bytes / 64);
        let oversized = content_sizes.into_iter().filter(|(_, bytes)| *bytes > usual_bytes_max);
        served.oversized_slots = oversized.map(|(slot, _)| slot).collect();
        served.slots = slots;
        served.unevictable = capacity.summary(&sizes, slots);
        served
    }
}
