//! What the cluster knows about the slots of its key groups.

use annulet_ring::{NodeId, Slot};

use super::Cluster;
use crate::key_groups::GroupLoad;

impl Cluster {
    /// Returns the owner and the replicas of the slot that has the group of a database.
    pub(crate) fn group_holders(&self, db: u8) -> impl Iterator<Item = &NodeId> {
        Slot::of_database(db)
            .into_iter()
            .flat_map(|slot| self.slots.get(slot).holders())
            .map(|it| &it.id)
    }

    /// Returns what those nodes have last reported about the group.
    pub(crate) fn group_loads(&self, db: u8) -> impl Iterator<Item = (&NodeId, &GroupLoad)> {
        self.group_holders(db).filter_map(move |id| {
            Some((id, self.members.get(id)?.load.groups.iter().find(|it| it.db == db)?))
        })
    }

    /// Returns the NameNode's wall time in seconds since 1970.
    pub(crate) fn unix_seconds(&self, now_ms: u64) -> u64 {
        now_ms.wrapping_add_signed(self.observed.clock_reading.unwrap_or(0)) / 1000
    }
}
