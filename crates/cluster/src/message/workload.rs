//! The part of a heartbeat by which the NameNode places slots by load.

use annulet_ring::Slot;
use serde::{Deserialize, Serialize};

/// A DataNode measures its [`Workload`] over this many milliseconds.
pub const WORKLOAD_WINDOW_MS: u64 = 2000;

/// The recent work of a node.
///
/// A *load* is the estimated time that commands take at the owner of their slot, in microseconds per second. It includes neither the
/// forwarding of commands nor the work of a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Workload {
    /// The percentage of the time in which the node's busiest worker thread was not idle. If `load` per worker is higher, that counts
    /// instead, because slow commands run on other threads.
    pub busy_percent: u8,
    /// The load of all slots of the node.
    pub load: u32,
    /// The slots that each cause at least 1/32 of `load`.
    pub hot_slots: Vec<SlotLoad>,
}

/// The load of one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotLoad {
    /// The slot.
    pub slot: Slot,
    /// The estimated time of the slot's commands, in microseconds per second.
    pub load: u32,
    /// The bytes of the slot's keys, including their spilled values.
    pub bytes: u64,
}
