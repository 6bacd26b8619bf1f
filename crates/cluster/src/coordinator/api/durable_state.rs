//! The durable state of the NameNode, and the decisions that change it.

use std::collections::{BTreeMap, VecDeque};

use annulet_ring::{Epoch, Generation, NodeId, NodeRef, Ring, Slot, SlotMap, SlotSet};
use serde::{Deserialize, Serialize};

use crate::message::{AttemptId, ClusterId, MemberInfo, SlotsConfig};
use crate::protection::ProtectedSlots;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;

/// The largest number of former members that are stored.
pub const DEPARTED_NODES_MAX: usize = 1024;

/// The durable record of one slot.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SlotRecord {
    /// Rises with every decision about the slot; 0 before the first one.
    pub epoch: Epoch,
    /// The owner.
    pub owner: Option<NodeRef>,
    /// The attempt whose commit made this node the owner, if one did. An abort of a later migration does not change it:
    /// the owner may not have received its own commit yet, and keeps what it has imported under this attempt only.
    pub attempt: Option<AttemptId>,
    /// The epoch at which the slot was last given to a node without a migration.
    #[serde(default)]
    pub began: Epoch,
    /// The in-sync replicas: in sync mode each has every acknowledged write (I14).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<NodeRef>,
    /// The epoch at which a replica was last promoted; 0 if none was since `began`.
    #[serde(default)]
    pub failover: Epoch,
    /// If the latest decision has left the slot without a running holder: the epoch of the last decision that left it with one.
    /// A slot that is emptied for a node with a data directory counts as having a running holder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_since: Option<Epoch>,
}

impl SlotRecord {
    /// Returns the epoch of the last decision that left the slot with a running holder.
    pub fn effective_epoch(&self) -> Epoch {
        self.waiting_since.unwrap_or(self.epoch)
    }

    /// Returns whether this record counts instead of `other` in a rebuild (R10). A NameNode on a stale store gives high epochs to slots
    /// that only wait, and these must not hide the decisions under which the slots were served.
    pub fn supersedes(&self, other: &Self) -> bool {
        (self.effective_epoch(), self.epoch) > (other.effective_epoch(), other.epoch)
    }

    /// Returns the nodes that have a copy of the slot: the owner, then the replicas.
    pub fn holders(&self) -> impl Iterator<Item = &NodeRef> {
        self.owner.iter().chain(&self.replicas)
    }

    /// Makes a process that has loaded the copy of the holder `old` from disk a replica in its place.
    pub(crate) fn replace_holder(&mut self, old: &NodeRef, new: &NodeRef) {
        // The former owner stays the first of the holders, and so is promoted among equal copies.
        self.replicas.splice(..0, self.owner.take_if(|owner| owner == old));
        self.replicas.iter_mut().filter(|it| *it == old).for_each(|it| it.clone_from(new));
    }
}

impl From<&SlotsConfig> for SlotRecord {
    fn from(config: &SlotsConfig) -> Self {
        let SlotsConfig { epoch, attempt, began, failover, waiting_since, .. } = *config;
        let owner = config.owner.clone();
        let replicas = config.replicas.clone();
        Self { epoch, owner, attempt, began, replicas, failover, waiting_since }
    }
}

/// The durable record of one member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StoredMember {
    /// The node's published data.
    pub info: MemberInfo,
    /// Whether the node stays a member without slots after a drain.
    pub stay: bool,
    /// A position up to which the node has synced its log.
    #[serde(default)]
    pub synced_position: u64,
    /// The node's slots that may hold keys which the eviction policy keeps.
    #[serde(default)]
    pub protected: ProtectedSlots,
}

impl StoredMember {
    /// Creates the record of a node about which only its published data is known.
    pub fn new(info: MemberInfo) -> Self {
        Self { info, stay: false, synced_position: 0, protected: ProtectedSlots::ALL }
    }
}

/// An incarnation that may not become a member again.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DepartedNode {
    /// The node's id and incarnation.
    pub node: NodeRef,
    /// Whether the node was declared dead; else it left after a drain or a handover.
    pub dead: bool,
    /// Whether the node had a data directory.
    #[serde(default)]
    pub is_persistent: bool,
    /// Whether the node has stopped for a planned restart, and so has kept its copies.
    #[serde(default)]
    pub is_restarting: bool,
}

impl DepartedNode {
    /// Returns the record of a member that has left after a drain or a handover.
    pub(crate) fn drained(info: &MemberInfo) -> Self {
        Self { dead: false, ..Self::dead(info) }
    }

    /// Returns the record of a member that was declared dead.
    pub(crate) fn dead(info: &MemberInfo) -> Self {
        let node = info.node.clone();
        Self {
            node,
            dead: true,
            is_persistent: info.is_persistent,
            is_restarting: info.is_restarting,
        }
    }
}

/// The slots of an absent node, as the NameNode stores them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Absence {
    /// The slots that the node should own.
    pub owned: SlotSet,
    /// The slots of which the node should have a copy, as their owner or as a replica.
    pub held: SlotSet,
    /// Whether the node has stopped for a planned restart.
    pub is_restart: bool,
}

/// Whether the NameNode may decide on the basis of its store (R10).
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreState {
    /// The store has all decisions, as far as the NameNode knows.
    #[default]
    Current,
    /// The store was empty, and the NameNode collects the decisions from the nodes.
    Rebuilding,
    /// A node knows decisions that the store lacks. The operator has to delete the store.
    Stale,
    /// The cluster was begun beside an earlier one, and has stopped serving (R26).
    SecondCluster {
        /// The earlier cluster.
        cluster_id: ClusterId,
        /// The first node of the earlier cluster that has registered.
        survivor: NodeId,
    },
}

/// Orders the topologies that nodes report. The epoch comes first, as it does for their slots: a NameNode that has not noticed that its
/// store was stale has issued the same versions again, but higher epochs.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct TopologyRank {
    /// The highest epoch of any slot.
    pub epoch: Epoch,
    /// The topology version.
    pub version: u64,
}

/// One change of the stored state. A group of them is applied as a whole or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Decision {
    /// The identity of the cluster; stored once, when the store is new.
    Identity {
        /// The cluster.
        cluster_id: ClusterId,
        /// Seed of the key hash on all nodes.
        hash_seed: u64,
    },
    /// The generation of a NameNode that has started.
    Generation(Generation),
    /// The topology version after all decisions so far.
    Version(u64),
    /// A new record for slots whose epoch is `expected`; another epoch is a conflict.
    Slots {
        /// The slots.
        slots: SlotSet,
        /// The slots' epoch before the decision.
        expected: Epoch,
        /// The slots' new record.
        record: SlotRecord,
    },
    /// A new or changed member.
    MemberPut(StoredMember),
    /// Removes a member.
    MemberGone(NodeId),
    /// An incarnation that may not return.
    Departed(DepartedNode),
    /// The target of the plan.
    Ring(Ring),
    /// Epochs up to this one may not be issued any more.
    EpochFloor(Epoch),
    /// The store was rebuilt with the members of the topology of this rank.
    MembersRank(TopologyRank),
    /// Whether the NameNode may decide.
    StoreState(StoreState),
    /// Whether no node of another cluster can stop this cluster any more.
    Established(bool),
    /// The whole timeline history.
    Timelines(TimelineHistory),
    /// All settings of the whole cluster.
    Settings(Settings),
    /// All absent nodes, with the slots that they had.
    Absences(BTreeMap<NodeId, Absence>),
}

/// The error for a decision that does not fit the stored state: another process has written to the store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "slot {slot} is stored at epoch {found}, not {expected}; does another NameNode use the same store?"
)]
pub struct EpochConflict {
    /// The slot.
    pub slot: Slot,
    /// The epoch that the decision requires.
    pub expected: Epoch,
    /// The stored epoch.
    pub found: Epoch,
}

/// The whole stored state. A [`crate::coordinator::Coordinator`] is created from it.
///
/// The default is the state of a new store: no identity, no member, slots without owners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct DurableState {
    /// The cluster.
    pub cluster_id: ClusterId,
    /// Seed of the key hash on all nodes.
    pub hash_seed: u64,
    /// The generation of the NameNode that started last.
    pub generation: Generation,
    /// The topology version.
    pub version: u64,
    /// Epochs up to this one may not be issued.
    pub epoch_floor: Epoch,
    /// The highest topology from which the store was rebuilt.
    pub members_rank: TopologyRank,
    /// Whether the NameNode may decide.
    pub store_state: StoreState,
    /// Whether no node of another cluster can stop this cluster any more (R26).
    pub is_established: bool,
    /// The timeline history.
    pub timelines: TimelineHistory,
    /// The target of the plan.
    pub ring: Ring,
    /// The members.
    pub members: BTreeMap<NodeId, StoredMember>,
    /// Incarnations that may not return, the latest last.
    pub departed: VecDeque<DepartedNode>,
    /// One record for each slot.
    pub slots: SlotMap<SlotRecord>,
    /// The settings of the whole cluster.
    pub settings: Settings,
    /// The nodes that have failed or stopped recently, with the slots that they had.
    pub absences: BTreeMap<NodeId, Absence>,
}

impl DurableState {
    /// Returns decisions that turn the state of a new store into this one.
    pub fn to_decisions(&self) -> Vec<Decision> {
        // Names every field, so that a new one cannot be forgotten.
        let Self {
            cluster_id,
            hash_seed,
            generation,
            version,
            epoch_floor,
            members_rank,
            store_state,
            is_established,
            timelines,
            ring,
            members,
            departed,
            slots,
            settings,
            absences,
        } = self;
        let mut decisions = vec![
            Decision::Identity { cluster_id: cluster_id.clone(), hash_seed: *hash_seed },
            Decision::Generation(*generation),
            Decision::Version(*version),
            Decision::EpochFloor(*epoch_floor),
            Decision::MembersRank(*members_rank),
            Decision::StoreState(store_state.clone()),
            Decision::Established(*is_established),
            Decision::Timelines(timelines.clone()),
            Decision::Ring(ring.clone()),
            Decision::Settings(settings.clone()),
            Decision::Absences(absences.clone()),
        ];
        decisions.extend(members.values().cloned().map(Decision::MemberPut));
        decisions.extend(departed.iter().cloned().map(Decision::Departed));
        let mut groups: BTreeMap<&SlotRecord, SlotSet> = BTreeMap::new();
        for slot in Slot::all() {
            groups.entry(&slots[slot]).or_default().insert(slot);
        }
        decisions.extend(groups.into_iter().map(|(record, slots)| Decision::Slots {
            slots,
            expected: Epoch::default(),
            record: record.clone(),
        }));
        decisions
    }

    /// Applies a decision.
    ///
    /// # Errors
    /// When a slot is at another epoch than the decision requires; nothing is changed then.
    pub fn apply(&mut self, decision: &Decision) -> Result<(), EpochConflict> {
        match decision {
            Decision::Identity { cluster_id, hash_seed } => {
                self.cluster_id.clone_from(cluster_id);
                self.hash_seed = *hash_seed;
            }
            Decision::Generation(generation) => self.generation = *generation,
            Decision::Version(version) => self.version = *version,
            Decision::Slots { slots, expected, record } => {
                for slot in slots.iter() {
                    let found = self.slots[slot].epoch;
                    if found != *expected {
                        return Err(EpochConflict { slot, expected: *expected, found });
                    }
                }
                for slot in slots.iter() {
                    self.slots[slot] = record.clone();
                }
            }
            Decision::MemberPut(member) => {
                self.members.insert(member.info.node.id.clone(), member.clone());
            }
            Decision::MemberGone(id) => {
                self.members.remove(id);
            }
            Decision::Departed(departed) => record_departure(&mut self.departed, departed.clone()),
            Decision::Ring(ring) => self.ring = ring.clone(),
            Decision::EpochFloor(epoch) => self.epoch_floor = *epoch,
            Decision::MembersRank(rank) => self.members_rank = *rank,
            Decision::StoreState(state) => self.store_state.clone_from(state),
            Decision::Established(is_established) => self.is_established = *is_established,
            Decision::Timelines(timelines) => self.timelines.clone_from(timelines),
            Decision::Settings(settings) => self.settings.clone_from(settings),
            Decision::Absences(absences) => self.absences.clone_from(absences),
        }
        Ok(())
    }
}

/// Adds a former member to the list, and removes the oldest beyond [`DEPARTED_NODES_MAX`].
pub fn record_departure(list: &mut VecDeque<DepartedNode>, departed: DepartedNode) {
    list.push_back(departed);
    while list.len() > DEPARTED_NODES_MAX {
        list.pop_front();
    }
}
