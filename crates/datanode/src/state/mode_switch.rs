//! What the threads of a node share about the [switch](annulet_cluster::sharding) of a database's mode.

use std::sync::atomic::AtomicU64;

use annulet_cluster::sharding::SwitchReport;
use parking_lot::Mutex;

/// The part of one node in a switch.
#[derive(Default)]
pub(crate) struct LocalSwitch {
    /// The attempt whose copy this node accepts, or 0. It is read under the lock of the slot that is written. So whoever changes it, and
    /// then locks a slot, sees no later write of that attempt there.
    pub(crate) accepted_attempt: AtomicU64,
    /// The report for the heartbeats.
    pub(crate) report: Mutex<Option<SwitchReport>>,
}
