//! Parses the NameNode's documents and applies them in order (docs/internals/protocol.md, section 2).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use annulet_ring::{SLOT_COUNT, ShardedDatabases, SlotSet};
use serde::Deserialize;

use super::{Member, Ownership, Topology};

/// A message on the channel `topology`.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Message {
    /// The changes after `from_version`.
    Change {
        from_version: u64,
        to_version: u64,
        changes: Vec<OwnedSlots>,
        /// The members that have joined or changed. Each replaces the known member with its id.
        #[serde(default)]
        changed_members: Vec<Member>,
        /// The ids of the members that have left.
        #[serde(default)]
        departed_members: Vec<String>,
    },
    /// The whole topology.
    Whole {
        cluster_id: String,
        generation: u64,
        version: u64,
        #[serde(default)]
        sharded_databases: ShardedDatabases,
        members: Vec<Member>,
        ranges: Vec<OwnedSlots>,
    },
}

/// Slots with one owner.
#[derive(Debug, Deserialize)]
pub(crate) struct OwnedSlots {
    slots: SlotSet,
    owner: Option<String>,
    epoch: u64,
}

/// The result of applying a message to a known topology.
#[derive(Debug, PartialEq)]
pub(crate) enum ApplyResult {
    /// The new topology.
    New(Topology),
    /// The change has nothing new.
    Old,
    /// Changes before this one are missing: a whole document is needed.
    Gap,
}

impl Message {
    /// Parses a message; `None` when it is not valid.
    pub(crate) fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    /// Applies the message to `known`, which is the result of the earlier messages of the same subscription. A whole topology
    /// replaces it, whatever its version.
    pub(crate) fn receive(self, known: &Topology) -> ApplyResult {
        match self {
            Self::Whole { cluster_id, generation, version, sharded_databases, members, ranges } => {
                let slots = vec![Ownership::default(); SLOT_COUNT];
                ApplyResult::New(assemble(
                    cluster_id,
                    generation,
                    version,
                    sharded_databases,
                    members.into(),
                    slots,
                    &ranges,
                ))
            }
            Self::Change { to_version, .. } if to_version <= known.version => ApplyResult::Old,
            Self::Change { from_version, .. } if from_version > known.version => ApplyResult::Gap,
            Self::Change { to_version, changes, changed_members, departed_members, .. } => {
                let members = update_members(&known.members, &changed_members, &departed_members);
                let slots = renumber(known, &members);
                let id = known.cluster_id.clone();
                let generation = known.generation;
                ApplyResult::New(assemble(
                    id,
                    generation,
                    to_version,
                    known.sharded_databases,
                    members,
                    slots,
                    &changes,
                ))
            }
        }
    }
}

/// Returns the members after a change, sorted by id as in a whole topology.
fn update_members(known: &Arc<[Member]>, changed: &[Member], departed: &[String]) -> Arc<[Member]> {
    if changed.is_empty() && departed.is_empty() {
        return Arc::clone(known);
    }
    let mut members = BTreeMap::new();
    members.extend(known.iter().chain(changed).map(|member| (&member.id, member)));
    for id in departed {
        members.remove(id);
    }
    members.into_values().cloned().collect()
}

/// Returns the owners by their new indices in `members`.
fn renumber(known: &Topology, members: &[Member]) -> Vec<Ownership> {
    let index_of = indexes(members);
    let of_known: Vec<Option<u16>> =
        known.members.iter().map(|member| index_of.get(member.id.as_str()).copied()).collect();
    let renumbered = known.slots.iter().map(|slot| Ownership {
        owner: slot.owner.and_then(|owner| of_known.get(usize::from(owner)).copied().flatten()),
        ..*slot
    });
    renumbered.collect()
}

fn indexes(members: &[Member]) -> HashMap<&str, u16> {
    members.iter().map(|member| member.id.as_str()).zip(0..u16::MAX).collect()
}

fn assemble(
    cluster_id: String,
    generation: u64,
    version: u64,
    sharded_databases: ShardedDatabases,
    members: Arc<[Member]>,
    mut slots: Vec<Ownership>,
    changes: &[OwnedSlots],
) -> Topology {
    let index_of = indexes(&members);
    for change in changes {
        let owner = change.owner.as_deref().and_then(|id| index_of.get(id).copied());
        for slot in change.slots.iter() {
            slots[slot.index()] = Ownership { epoch: change.epoch, owner };
        }
    }
    Topology { cluster_id, generation, version, sharded_databases, members, slots }
}
