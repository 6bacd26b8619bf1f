//! The result of the [planner](crate::coordinator::planner), and the facts for which it holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use annulet_ring::{Incarnation, NodeId, Slot, SlotMap, SlotSet};

use super::cluster::Cluster;
use super::member::{Member, Standing};

/// Why a slot migrates, in order of priority. The [planner](crate::coordinator::planner) describes each reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Reason {
    Handover,
    Return,
    Drain,
    Unhealthy,
    Memory,
    MissingReplica,
    HotSlot,
    LargeDatabase,
    Weight,
}

impl Reason {
    /// Returns whether a delay of the migration risks no data, while no node is stopping.
    pub(crate) fn can_wait(self) -> bool {
        matches!(self, Self::Drain | Self::HotSlot | Self::LargeDatabase | Self::Weight)
    }
}

/// The text follows "because" in the status and the log.
impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Handover => "their owner is restarting",
            Self::Return => "a node has returned",
            Self::Drain => "a node is draining",
            Self::Unhealthy => "a node is demoted or has failed",
            Self::Memory => "a node needs its memory for other slots",
            Self::MissingReplica => "they lack a replica",
            Self::HotSlot => "a node is overloaded",
            Self::LargeDatabase => "large databases are spread over the nodes",
            Self::Weight => "each node gets its share",
        })
    }
}

/// Where the copies of the slots should be, and why. The target owners are in the cluster's ring, because they are stored.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Plan {
    /// The reason for the target owner of each slot. A slot without an entry is placed by [`Reason::Weight`].
    pub(crate) reasons: BTreeMap<Slot, Reason>,
    /// The target replicas of all slots; `None` if slots should have none, and before the first plan.
    pub(crate) replicas: Option<SlotMap<Vec<NodeId>>>,
    pub(crate) placement: Placement,
    /// Whether the plan carries out an administrator's rebalance.
    pub(crate) is_rebalancing: bool,
    /// Whether new replicas wait for the return of a node, and so take only free memory.
    pub(crate) is_rebuild_delayed: bool,
    /// Whether the plan was made while [`Cluster::is_drain_room_unknown`] held. What the drain would move or remove then waits.
    pub(crate) is_drain_room_unknown: bool,
    /// For each node that is restarting, the slots of which it has a copy on its disk. These copies are not replaced.
    pub(crate) awaiting_restart: Vec<SlotSet>,
    pub(crate) basis: PlanBasis,
    /// False before the first plan, and after [`Leader::invalidate_plan`](super::Leader::invalidate_plan).
    pub(crate) is_valid: bool,
}

impl Plan {
    /// Returns the nodes that should hold the replicas of a slot.
    pub(crate) fn target_replicas(&self, slot: Slot) -> &[NodeId] {
        self.replicas.as_ref().map_or(&[], |targets| &targets[slot])
    }

    /// Returns the draining nodes with the states of their drains.
    pub(crate) fn drains(&self, cluster: &Cluster) -> impl Iterator<Item = (NodeId, Drain)> {
        cluster.draining().into_iter().map(|id| {
            let member = &cluster.members[&id];
            let unplaced = &self.placement.unplaced;
            let lacks_room =
                || !unplaced.is_empty() && cluster.held_slots(&id).intersects(unplaced);
            let drain = match member.empty_at_version {
                Some(_) => Drain::Emptied,
                None if self.is_drain_room_unknown => Drain::AwaitingSizes,
                None if !member.load.is_stopping && lacks_room() => Drain::AwaitingRoom,
                None => Drain::Moving,
            };
            (id, drain)
        })
    }

    /// Returns whether a drain may still be refused. Nothing is moved or removed for it meanwhile, so a refusal costs no key and no replica.
    pub(crate) fn is_drain_undecided(&self, cluster: &Cluster) -> bool {
        self.drains(cluster).any(|(_, it)| matches!(it, Drain::AwaitingSizes | Drain::AwaitingRoom))
    }
}

/// The state of a node's drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drain {
    /// A member has not reported its memory yet.
    AwaitingSizes,
    /// The plan has found no room. The drain is cancelled unless newer sizes change that. A node that is stopping never waits here: it
    /// would lose its keys, so it goes on trying.
    AwaitingRoom,
    Moving,
    /// The node has no copy left, and leaves when the others know that.
    Emptied,
}

/// What the memory of the nodes means for the migrations of a plan.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Placement {
    /// Slots that move before the others with the same route and reason, each in a batch of its own.
    pub(crate) large: SlotSet,
    /// Slots for which no node has room. They move last.
    pub(crate) unplaced: SlotSet,
    /// If there are unplaced slots: about how many more bytes of memory the nodes need.
    pub(crate) missing_bytes: u64,
    /// Slots of which a copy moves to make room for another slot.
    pub(crate) displaced: SlotSet,
    /// Nodes that have room for their new slots only after they have given others away.
    pub(crate) vacating: BTreeSet<NodeId>,
    /// Whether some copies go elsewhere than the weights say, or stay.
    pub(crate) is_limited: bool,
}

/// The optional moves that the planner is asked for.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct PlanRequests {
    /// Whether an administrator has asked for a rebalance in this step.
    pub(crate) is_rebalance: bool,
    /// The new owners of the slots that are swapped for their load. An entry lasts for one migration attempt.
    pub(crate) swaps: BTreeMap<Slot, NodeId>,
    /// Whether the swaps were requested in this step.
    pub(crate) are_swaps_new: bool,
}

/// The facts about nodes and settings for which a plan was made. Each step compares them with the present facts.
///
/// Sizes are not among them, because they change with every heartbeat.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct PlanBasis {
    pub(crate) members: BTreeMap<NodeId, MemberFacts>,
    /// The nodes with an absence, and for each whether that is a planned restart.
    pub(crate) absences: BTreeMap<NodeId, bool>,
    pub(crate) replicas: usize,
}

/// The facts about one member whose change needs a new plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct MemberFacts {
    pub(crate) incarnation: Incarnation,
    pub(crate) standing: Standing,
    pub(crate) is_restarting: bool,
    pub(crate) has_wrong_clock: bool,
    weight: u32,
    pub(crate) maxmemory: u64,
    is_impaired: bool,
    is_spill_unwritable: bool,
}

impl MemberFacts {
    pub(crate) fn of(member: &Member) -> Self {
        Self {
            incarnation: member.node().inc,
            standing: member.standing(),
            is_restarting: member.info.is_restarting,
            has_wrong_clock: member.clock.is_wrong,
            weight: member.info.weight,
            maxmemory: member.info.maxmemory,
            is_impaired: member.is_impaired(),
            is_spill_unwritable: member.is_spill_unwritable(),
        }
    }
}

impl PlanBasis {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self {
            members: cluster
                .members
                .iter()
                .map(|(id, it)| (id.clone(), MemberFacts::of(it)))
                .collect(),
            absences: cluster
                .absences
                .iter()
                .map(|(id, it)| (id.clone(), it.absence.is_restart))
                .collect(),
            replicas: cluster.policy().replicas,
        }
    }

    /// Returns whether these facts still hold.
    ///
    /// The departure of a member without a share is no change. A plan at the end of a drain would not know the sizes of the slots that
    /// have just moved, and could undo the moves that have made room for them.
    pub(crate) fn holds(&self, cluster: &Cluster) -> bool {
        let planned = self.members.iter().filter(|(id, it)| {
            it.standing == Standing::Serving || cluster.members.contains_key(*id)
        });
        let members = cluster.members.iter().map(|(id, it)| (id, MemberFacts::of(it)));
        let absences = cluster.absences.iter().map(|(id, it)| (id, &it.absence.is_restart));
        self.replicas == cluster.policy().replicas
            && absences.eq(&self.absences)
            && members.eq(planned.map(|(id, it)| (id, *it)))
    }
}
