//! Parses the NameNode's documents and applies them in order (docs/protocol.md, section 2).

use std::collections::HashMap;
use std::sync::Arc;

use annulet_ring::{SLOT_COUNT, SlotSet};
use serde::Deserialize;

use super::{Member, Ownership, Topology};

/// A message on the channel `topology`.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(crate) enum Message {
    /// The changes after `from_version`. The list of members is always complete.
    Change { from_version: u64, to_version: u64, changes: Vec<OwnedSlots>, members: Vec<Member> },
    /// The whole topology.
    Whole {
        cluster_id: String,
        generation: u64,
        version: u64,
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
    /// The message has nothing new.
    Old,
    /// Changes before this one are missing: a whole document is needed.
    Gap,
}

impl Message {
    /// Parses a message; `None` when it is not valid.
    pub(crate) fn parse(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    /// Applies the message to the known topology.
    pub(crate) fn receive(self, known: &Topology) -> ApplyResult {
        match self {
            Self::Whole { cluster_id, generation, version, members, ranges } => {
                let slots = vec![Ownership::default(); SLOT_COUNT];
                let whole = assemble(cluster_id, generation, version, members, slots, &ranges);
                if whole.is_after(known) { ApplyResult::New(whole) } else { ApplyResult::Old }
            }
            Self::Change { to_version, .. } if to_version <= known.version => ApplyResult::Old,
            Self::Change { from_version, .. } if from_version > known.version => ApplyResult::Gap,
            Self::Change { to_version, changes, members, .. } => {
                let slots = renumber(known, &members);
                let id = known.cluster_id.clone();
                let generation = known.generation;
                ApplyResult::New(assemble(id, generation, to_version, members, slots, &changes))
            }
        }
    }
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
    members: Vec<Member>,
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
    Topology { cluster_id, generation, version, members: Arc::from(members), slots }
}
