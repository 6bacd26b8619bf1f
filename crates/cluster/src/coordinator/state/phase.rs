//! The phases of a NameNode. Each phase holds the state that only it has.
//!
//! ```text
//!   Starting --(its members have returned)--> Leading <--(enough nodes have reported)-- Rebuilding
//!       |                                      |   |                                        ^
//!       |                                      |   +--(an empty store meets its cluster)----+
//!       +-------------> Halted <---------------+
//! ```
//!
//! A second cluster that has halted leads again if an administrator gives the earlier cluster up.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{Incarnation, NodeId, NodeRef, Slot};

use super::cluster::Cluster;
use super::leader::{Leader, LeaderState};
use crate::coordinator::api::{Decision, DurableState, SlotRecord, StoreState};
use crate::message::ClusterId;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;

/// What a NameNode may do at present.
#[derive(Debug, Clone, Hash)]
pub(crate) enum Phase {
    /// The NameNode waits for the members in its store, because they may show that the store is stale.
    Starting,
    /// The store was empty, and the NameNode collects the decisions from the nodes.
    Rebuilding(Box<Rebuild>),
    /// The NameNode decides.
    Leading(Box<LeaderState>),
    /// The NameNode refuses all nodes and stores nothing, until an operator acts.
    Halted(HaltCause),
}

/// Why a NameNode has halted.
#[derive(Debug, Clone, Hash)]
pub(crate) enum HaltCause {
    /// A node knows decisions that the store lacks.
    StaleStore,
    /// This cluster was begun beside the earlier cluster `cluster_id`, whose node `survivor` has registered (R26).
    SecondCluster { cluster_id: ClusterId, survivor: NodeId },
}

impl Phase {
    /// Returns the phase in which a NameNode starts on this store.
    pub(crate) fn at_start(stored: &DurableState, now_ms: u64) -> Self {
        match stored.store_state.clone() {
            StoreState::Current if stored.members.is_empty() => Self::Leading(Box::default()),
            StoreState::Current => Self::Starting,
            StoreState::Rebuilding => Self::Rebuilding(Box::new(Rebuild::new(now_ms))),
            StoreState::Stale => Self::Halted(HaltCause::StaleStore),
            StoreState::SecondCluster { cluster_id, survivor } => {
                Self::Halted(HaltCause::SecondCluster { cluster_id, survivor })
            }
        }
    }

    /// Returns what the store says about this phase.
    pub(crate) fn store_state(&self) -> StoreState {
        match self {
            Self::Starting | Self::Leading(_) => StoreState::Current,
            Self::Rebuilding(_) => StoreState::Rebuilding,
            Self::Halted(HaltCause::StaleStore) => StoreState::Stale,
            Self::Halted(HaltCause::SecondCluster { cluster_id, survivor }) => {
                StoreState::SecondCluster {
                    cluster_id: cluster_id.clone(),
                    survivor: survivor.clone(),
                }
            }
        }
    }

    /// Enters the `next` phase. The store records the change if a restart has to resume in that phase.
    pub(crate) fn enter(&mut self, cluster: &mut Cluster, next: Self) {
        if next.store_state() != self.store_state() {
            cluster.persist(Decision::StoreState(next.store_state()));
        }
        *self = next;
    }

    /// Returns the right to decide, if the NameNode leads.
    pub(crate) fn leader<'a>(&'a mut self, cluster: &'a mut Cluster) -> Option<Leader<'a>> {
        match self {
            Self::Leading(state) => Some(Leader::new(cluster, state)),
            Self::Starting | Self::Rebuilding(_) | Self::Halted(_) => None,
        }
    }

    /// Returns the plan and the migrations for reading, if the NameNode leads.
    pub(crate) fn leading(&self) -> Option<&LeaderState> {
        match self {
            Self::Leading(state) => Some(state),
            Self::Starting | Self::Rebuilding(_) | Self::Halted(_) => None,
        }
    }

    pub(crate) fn is_leading(&self) -> bool {
        matches!(self, Self::Leading(_))
    }

    pub(crate) fn is_rebuilding(&self) -> bool {
        matches!(self, Self::Rebuilding(_))
    }

    pub(crate) fn is_halted(&self) -> bool {
        matches!(self, Self::Halted(_))
    }

    /// Returns the latest decision about a slot: a reported one during a rebuild, else the stored one.
    pub(crate) fn latest_record<'a>(&'a self, cluster: &'a Cluster, slot: Slot) -> &'a SlotRecord {
        match self {
            Self::Rebuilding(rebuild) => rebuild.latest_record(cluster, slot),
            Self::Starting | Self::Leading(_) | Self::Halted(_) => cluster.slots.get(slot),
        }
    }
}

/// What the nodes have reported during a rebuild.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Rebuild {
    /// When the rebuild began.
    pub(crate) began_ms: u64,
    /// The members that have reported.
    pub(crate) reporters: BTreeSet<NodeId>,
    /// The processes that have used the data directory of each node, by its latest report.
    pub(crate) directories: BTreeMap<NodeId, Vec<Incarnation>>,
    /// The latest reported decisions.
    pub(crate) known: BTreeMap<Slot, SlotRecord>,
    /// The latest reported settings.
    pub(crate) settings: Settings,
    /// All reported timelines.
    pub(crate) timelines: TimelineHistory,
    /// The owners in `known`. Updated with each report, since every heartbeat needs them.
    pub(crate) owners: BTreeSet<NodeRef>,
    /// The highest topology version of a merged report.
    pub(crate) version: u64,
    /// The members that have left by the highest reported topology, or were about to.
    pub(crate) former_members: BTreeMap<NodeId, ReportedDeparture>,
    /// The members whose id or address a new process without data has taken.
    pub(crate) replaced: BTreeSet<NodeId>,
    /// Whether a running node of another cluster has taken this NameNode for its own. Then the adopted cluster may be a second one.
    pub(crate) has_met_survivor: bool,
}

impl Rebuild {
    pub(crate) fn new(began_ms: u64) -> Self {
        Self { began_ms, ..Self::default() }
    }

    /// Returns the latest reported decision about a slot, or the stored one if none was reported.
    pub(crate) fn latest_record<'a>(&'a self, cluster: &'a Cluster, slot: Slot) -> &'a SlotRecord {
        self.known.get(&slot).unwrap_or_else(|| cluster.slots.get(slot))
    }
}

/// How a node appears in the highest reported topology, when another report has named the node as a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ReportedDeparture {
    /// The node is not in the reported topology.
    Left,
    /// The node is draining, and has no in-sync copy. It may have left before the other nodes had synced its departure to disk.
    Draining,
}
