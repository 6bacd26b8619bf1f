//! The answer to an administrator's rebalance.

use std::fmt;

use annulet_ring::{NodeId, Slot};
use serde::{Deserialize, Serialize};

/// The migrations of a rebalance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RebalancePlan {
    /// Every member, by id.
    pub nodes: Vec<SlotShare>,
    /// Number of slots for each source and target, including migrations that are in progress.
    pub moves: Vec<PlannedMigration>,
    /// The swaps that even out the load. Their slots are counted in `moves`.
    #[serde(flatten)]
    pub by_load: LoadPlan,
}

/// A member's slots before and after a rebalance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotShare {
    /// The member.
    pub id: NodeId,
    /// The node's weight, or the new one.
    pub weight: u32,
    /// Number of slots that the member owns now.
    pub slots: usize,
    /// Number of slots that the member will own afterwards.
    pub target: usize,
    /// The member's percentage of the cluster's load in the last seconds.
    #[serde(default)]
    pub load_percent: u64,
    /// [How busy](crate::message::Workload::busy_percent) the member was in the last seconds.
    #[serde(default)]
    pub busy_percent: u8,
}

/// Slots that move from one member to another.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PlannedMigration {
    /// The source.
    pub from: NodeId,
    /// The target.
    pub to: NodeId,
    /// Number of slots.
    pub slots: usize,
}

/// The swaps that would even out the load.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadPlan {
    /// The swaps. There are at most three, and each has a different target.
    pub swaps: Vec<SlotSwap>,
    /// The reasons why no swap is planned. It is empty if the load is known and no node is overloaded.
    pub obstacles: Vec<String>,
}

/// The exchange of a hot slot of an overloaded node for a cold slot of another node. It is displayed with its reason.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotSwap {
    /// The overloaded node.
    pub from: NodeId,
    /// The node that receives the hot slot.
    pub to: NodeId,
    /// The slot that moves from `from` to `to`.
    pub hot_slot: Slot,
    /// The slot that moves from `to` to `from`.
    pub cold_slot: Slot,
    /// The load of `from` before the swap, as a percentage of the cluster's load.
    pub from_percent: u64,
    /// The load of `to` before the swap, as a percentage of the cluster's load.
    pub to_percent: u64,
    /// The load of the hot slot, as a percentage of the cluster's load.
    pub slot_percent: u64,
}

impl fmt::Display for SlotSwap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, hot_slot, cold_slot, from_percent, to_percent, slot_percent } = self;
        write!(
            f,
            "{} has {slot_percent}% of the load: move it from {from} ({from_percent}%) to {to} ({to_percent}%), in exchange for cold slot {cold_slot}",
            slot_name(*hot_slot)
        )
    }
}

/// Returns the name of a slot for messages, with its unsharded database if it has one.
pub(crate) fn slot_name(slot: Slot) -> String {
    match slot.database() {
        Some(db) => format!("slot {slot} (unsharded database {db})"),
        None => format!("slot {slot}"),
    }
}
