//! The state that all slot migrations of a node share.

pub(crate) mod recently_migrated;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;

use annulet_cluster::message::AttemptId;
use annulet_ring::{NodeRef, SlotSet};
use parking_lot::Mutex;

use self::recently_migrated::RecentlyMigrated;
use super::mode_switch::LocalSwitch;
use crate::util::rate_limiter::RateLimiter;
use crate::util::socket_pool::SocketPool;

/// Counters, limits and connections of the migrations from and to one node.
#[derive(Default)]
pub(crate) struct SharedMigrationState {
    pub(crate) sockets: SocketPool,
    /// The migration of a database into its other mode.
    pub(crate) mode_switch: LocalSwitch,
    /// The sequence number in this node's script cache up to which each target has received the scripts.
    pub(crate) scripts_sent: Mutex<BTreeMap<NodeRef, u64>>,
    pub(crate) recently_migrated: RecentlyMigrated,
    /// Batches of slots that are leaving this node.
    pub(crate) attempts: Mutex<BTreeSet<AttemptId>>,
    /// Held by the one batch that may freeze its slots and commit them: so few slots are closed for writes at any
    /// moment, also while the NameNode is down (R2).
    pub(crate) freeze_lock: tokio::sync::Mutex<()>,
    /// Number of slots of the batch that holds `freeze_lock`.
    pub(crate) slots_in_doubt: AtomicU64,
    /// Other exports pause until this boot time in milliseconds, so that the batch that holds `freeze_lock` is quick.
    pub(crate) exports_paused_until_ms: AtomicU64,
    /// Limits the speed of all exports together.
    pub(crate) rate_limiter: RateLimiter,
    /// Slots whose last migration failed because of writes to them.
    pub(crate) overrun_slots: Mutex<SlotSet>,
    /// Memory reserved for keys that have not arrived yet, in bytes.
    pub(crate) reserved_bytes: AtomicU64,
    /// Entries that have migrated away since the last defragmentation.
    pub(crate) entries_dropped: AtomicU64,
    pub(crate) slots_leaving: AtomicU64,
    pub(crate) slots_arriving: AtomicU64,
}

impl SharedMigrationState {
    /// Creates the state, with the limit for exports that [`RateLimiter::new`] takes.
    pub(crate) fn new(rate_limit: u64) -> Self {
        Self { rate_limiter: RateLimiter::new(rate_limit), ..Self::default() }
    }
}
