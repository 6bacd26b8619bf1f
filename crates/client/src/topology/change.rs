//! The difference between two topologies.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulet_ring::{Slot, SlotSet};

use super::{Member, Topology};

/// The difference between the topology that a watcher saw last and the present one.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Change {
    /// The version of the previous topology.
    pub from_version: u64,
    /// The version of [`Change::topology`].
    pub to_version: u64,
    /// Slots with a new owner.
    pub moved: Vec<MigratedSlots>,
    /// New members, and those that have started again.
    pub joined: Vec<Member>,
    /// Members that have left.
    pub left: Vec<Member>,
    /// Members with a new state, weight or address.
    pub altered: Vec<Member>,
    /// The present topology.
    pub topology: Arc<Topology>,
}

/// Slots that have moved from one owner to another.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MigratedSlots {
    /// The slots.
    pub slots: SlotSet,
    /// The id of the previous owner, if there was one.
    pub from: Option<String>,
    /// The id of the new owner, if there is one.
    pub to: Option<String>,
}

impl Change {
    /// Returns the difference between two topologies.
    pub fn between(old: &Topology, new: Arc<Topology>) -> Self {
        let old_members = members_by_id(old);
        let new_members = members_by_id(&new);
        let mut change = Self {
            from_version: old.version,
            to_version: new.version,
            moved: moved(old, &new),
            joined: Vec::new(),
            left: Vec::new(),
            altered: Vec::new(),
            topology: new.clone(),
        };
        for member in new.members() {
            match old_members.get(member.id.as_str()) {
                Some(&before) if before == member => {}
                Some(before) if before.incarnation == member.incarnation => {
                    change.altered.push(member.clone());
                }
                Some(_) | None => change.joined.push(member.clone()),
            }
        }
        let gone = old.members().iter().filter(|old| !new_members.contains_key(old.id.as_str()));
        change.left.extend(gone.cloned());
        change
    }
}

fn members_by_id(topology: &Topology) -> BTreeMap<&str, &Member> {
    topology.members().iter().map(|member| (member.id.as_str(), member)).collect()
}

fn moved(old: &Topology, new: &Topology) -> Vec<MigratedSlots> {
    let mut moved: BTreeMap<(Option<&str>, Option<&str>), SlotSet> = BTreeMap::new();
    for slot in Slot::all() {
        let from = old.owner(slot).map(|member| member.id.as_str());
        let to = new.owner(slot).map(|member| member.id.as_str());
        if from != to {
            moved.entry((from, to)).or_default().insert(slot);
        }
    }
    let owned = |id: Option<&str>| id.map(str::to_owned);
    moved
        .into_iter()
        .map(|((from, to), slots)| MigratedSlots { slots, from: owned(from), to: owned(to) })
        .collect()
}
