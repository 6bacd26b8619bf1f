//! Keeps the latest complete count of the keys, so that the status shows no drop while slots change their owners.
//!
//! Each node counts at its own time. In a failover or a migration, the counts of all nodes therefore miss some slots, or cover them twice.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::LazyLock;

use annulet_ring::{NodeRef, Slot};
use serde::{Deserialize, Serialize};

use super::Coordinator;
use crate::message::{DatabaseLoad, Load};

static ALL_SLOTS_CHECKSUM: LazyLock<u32> = LazyLock::new(|| Load::checksum_of(Slot::all()));

/// The number of keys in the cluster, from counts that have covered each slot exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyTotal {
    /// The number of keys in all databases.
    pub count: u64,
    /// For how many milliseconds the counts of the nodes have been incomplete; 0 if they are complete.
    pub age_ms: u64,
}

/// The latest complete counts. They are missing after a start of the NameNode.
#[derive(Debug, Clone, Default)]
pub(super) struct LatestKeyCounts {
    pub(super) total: Option<KeyTotal>,
    total_at_ms: u64,
    /// The unsharded databases, by number.
    databases: BTreeMap<u8, DatabaseLoad>,
}

/// No decision depends on the counts, so the model check need not tell states apart by them.
impl Hash for LatestKeyCounts {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl LatestKeyCounts {
    /// Returns the size that an owner of an unsharded database has last reported.
    pub(super) fn database(&self, db: u8) -> Option<DatabaseLoad> {
        self.databases.get(&db).copied()
    }

    /// Drops the counts that include a slot which starts empty or goes back to an older copy, so that they do not hide a loss.
    pub(super) fn forget_slot(&mut self, slot: Slot) {
        self.total = None;
        if let Some(db) = slot.database() {
            self.databases.insert(db, DatabaseLoad { db, keys: 0, bytes: 0 });
        }
    }
}

impl Coordinator {
    /// Records the sizes of those unsharded databases in a heartbeat that `node` owns.
    pub(super) fn record_database_counts(&mut self, node: &NodeRef, load: &Load) {
        let owner = |db| self.slots.get(Slot::of_database(db)?).owner.as_ref();
        let owned = load.databases.iter().filter(|it| owner(it.db) == Some(node));
        self.key_counts.databases.extend(owned.map(|it| (it.db, *it)));
    }

    /// Adds up the keys of all owners, if their latest counts cover each slot exactly once.
    pub(super) fn update_key_counts(&mut self, now_ms: u64) {
        let mut keys = 0_u64;
        let mut checksum = 0_u32;
        // A failed node may stay a member, and its last heartbeat still counts the slots that it has lost.
        for (_, member) in self.members.iter().filter(|(id, _)| self.slots.owned(id) > 0) {
            keys = keys.saturating_add(member.load.keys);
            checksum = checksum.wrapping_add(member.load.counted_slots_checksum);
        }
        if checksum == *ALL_SLOTS_CHECKSUM {
            self.key_counts.total = Some(KeyTotal { count: keys, age_ms: 0 });
            self.key_counts.total_at_ms = now_ms;
        } else if let Some(total) = &mut self.key_counts.total {
            total.age_ms = now_ms.saturating_sub(self.key_counts.total_at_ms);
        }
        let sharded = self.settings.sharded_databases();
        self.key_counts.databases.retain(|db, _| !sharded.contains(*db));
    }
}
