//! What the NameNode has learnt from heartbeats and failures, beyond the state of each member.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{Hash, Hasher};

use annulet_ring::{NodeId, NodeRef, Slot, SlotSet};

use super::health::RelapseHistory;
use crate::coordinator::api::{KeyTotal, LossTotals, NodeLoss};
use crate::message::{DatabaseLoad, Load, SlotSize};

/// Observations that outlast a member, or concern several members. They are not stored.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Observations {
    pub(crate) database_sizes: DatabaseSizes,
    pub(crate) key_counts: LatestKeyCounts,
    pub(crate) losses: LossHistory,
    pub(crate) relapses: RelapseHistory,
    /// The members with the most broken connections at the last tick, the worst first; empty if no connection is broken.
    pub(crate) suspects: Vec<NodeId>,
    /// The members that were being [fenced](crate::node_lease) at the last tick.
    pub(crate) fenced: Vec<NodeRef>,
    /// When a failover has last taken slots from their owner, which may still have its node lease.
    pub(crate) failover_ms: u64,
    /// Set after a member has reported another `maxmemory`: when the weights follow.
    pub(crate) maxmemory_due_ms: Option<u64>,
    /// The distance of this NameNode's wall clock from its boot clock, in milliseconds.
    pub(crate) clock_reading: Option<i64>,
}

/// The last known sizes of the unsharded databases. They outlast the owner that has reported them, because a failover needs them.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct DatabaseSizes(BTreeMap<Slot, u64>);

impl DatabaseSizes {
    /// Returns the bytes of the database in a slot, if they are known.
    pub(crate) fn get(&self, slot: Slot) -> Option<u64> {
        self.0.get(&slot).copied()
    }

    /// Takes the sizes from a heartbeat. A new owner lists a database only when it has measured it.
    pub(crate) fn update(&mut self, load: &Load, is_owned: impl Fn(Slot) -> bool) {
        for database in &load.databases {
            if let Some(slot) = Slot::of_database(database.db).filter(|&slot| is_owned(slot)) {
                // Only this size includes the spilled values.
                let size = load.unevictable.large_slots.iter().find(|size| size.slot == slot);
                self.0.insert(slot, size.map_or(0, SlotSize::total_bytes).max(database.bytes));
            }
        }
    }

    /// Takes the sizes that are not known yet from a registration. Returns whether there were any.
    pub(crate) fn add_unknown(&mut self, sizes: &[SlotSize]) -> bool {
        let known = self.0.len();
        for size in sizes.iter().filter(|size| size.slot.database().is_some()) {
            self.0.entry(size.slot).or_insert(size.total_bytes());
        }
        self.0.len() > known
    }
}

/// The latest complete counts. They are missing after a start of the NameNode.
#[derive(Debug, Clone, Default)]
pub(crate) struct LatestKeyCounts {
    pub(crate) total: Option<KeyTotal>,
    pub(crate) total_at_ms: u64,
    /// The unsharded databases, by number.
    pub(crate) databases: BTreeMap<u8, DatabaseLoad>,
}

/// No decision depends on the counts, so the model check need not tell states apart by them.
impl Hash for LatestKeyCounts {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl LatestKeyCounts {
    /// Returns the size that an owner of an unsharded database has last reported.
    pub(crate) fn database(&self, db: u8) -> Option<DatabaseLoad> {
        self.databases.get(&db).copied()
    }

    /// Drops the counts that include a slot which starts empty or goes back to an older copy, so that they do not hide a loss.
    pub(crate) fn forget_slot(&mut self, slot: Slot) {
        self.total = None;
        if let Some(db) = slot.database() {
            self.databases.insert(db, DatabaseLoad { db, keys: 0, bytes: 0 });
        }
    }
}

/// The latest losses, newest first, and the sums of all.
#[derive(Debug, Clone, Default)]
pub(crate) struct LossHistory {
    pub(crate) latest: VecDeque<LossRecord>,
    pub(crate) totals: LossTotals,
    /// The lost slots whose new owner has sent no heartbeat since. It may have died at the same time, which loses them no second time.
    pub(crate) unclaimed: SlotSet,
}

/// No decision depends on the history, so the model check need not tell states apart by it.
impl Hash for LossHistory {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

#[derive(Debug, Clone)]
pub(crate) struct LossRecord {
    pub(crate) at_ms: u64,
    pub(crate) loss: NodeLoss,
}
