//! What the threads of a node share about the [switches](annulet_cluster::sharding) of databases.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};

use annulet_cluster::key_groups::KeyGroups;
use annulet_cluster::sharding::SwitchReport;
use annulet_ring::{DATABASES, Slot};
use annulet_store::{AtomicDb, Db};
use parking_lot::Mutex;

use super::slots::fence::OwnershipFence;

/// The part of one node in a switch.
#[derive(Default)]
pub(crate) struct LocalSwitch {
    /// The attempt whose copy this node accepts, or 0. It is read under the lock of the slot that is written. So whoever changes it, and
    /// then locks a slot, sees no later write of that attempt there.
    pub(crate) accepted_attempt: AtomicU64,
    /// The database after the switch. It is stored before `accepted_attempt`, and read before it. So it belongs to an attempt that is accepted.
    pub(crate) target: AtomicDb,
    /// The report for the heartbeats.
    pub(crate) report: Mutex<Option<SwitchReport>>,
    /// For each database, the boot time in milliseconds at which this node last learned of a commit, or 0. It is stored before the
    /// database opens again.
    pub(crate) committed_ms: [AtomicU64; DATABASES as usize],
    pub(crate) sweeps: Sweeps,
}

/// Which slots are known to have no hidden keys from a change of a key group.
///
/// A *sweep* walks a slot, and deletes such keys. It is due after each change or attempt, and whenever this node gets a slot, because the
/// previous owner may not have finished its own. So nothing about sweeps is stored or replicated.
pub(crate) struct Sweeps {
    /// One bit for each database that has or has had a group.
    databases: AtomicU16,
    is_copying: AtomicBool,
    /// The topology version of the latest change or attempt.
    due_since: AtomicU64,
    /// For each slot, the topology version in which its latest complete sweep began.
    swept: Box<[AtomicU64]>,
    /// The latest topology version in which all slots of this node were swept.
    all_swept: AtomicU64,
}

impl Default for Sweeps {
    fn default() -> Self {
        Self {
            databases: AtomicU16::new(0),
            is_copying: AtomicBool::new(false),
            due_since: AtomicU64::new(0),
            swept: Slot::all().map(|_| AtomicU64::new(0)).collect(),
            all_swept: AtomicU64::new(0),
        }
    }
}

impl Sweeps {
    /// Takes the groups of a configuration, which were decided in topology `version`. To be called before they are put into effect.
    pub(crate) fn follow(&self, groups: &KeyGroups, version: u64) {
        self.databases.store(groups.0.keys().map(|db| 1 << db).sum(), SeqCst);
        self.due_since.store(version, SeqCst);
        // This comes last, and is read first. So a reader that finds a copy ended also finds its sweep due.
        self.is_copying.store(groups.0.values().any(|it| it.next.is_some()), SeqCst);
    }

    /// Returns whether sweeps concern a database.
    pub(crate) fn covers(&self, db: Db) -> bool {
        self.databases.load(SeqCst).unbounded_shr(db.code().into()) & 1 == 1
    }

    /// Returns whether a slot has to be swept.
    pub(crate) fn is_due(&self, fence: &OwnershipFence, slot: Slot) -> bool {
        self.swept[slot.index()].load(SeqCst)
            < self.due_since.load(SeqCst).max(fence.owned_since(slot))
    }

    /// Notes a sweep that began in topology `version`. It has covered one slot, or else all slots of this node.
    pub(crate) fn note_swept(&self, slot: Option<Slot>, version: u64) {
        slot.map_or(&self.all_swept, |it| &self.swept[it.index()]).store(version, SeqCst);
    }

    /// Returns whether the key counts of `db` may include hidden keys, in one slot or else in any slot of this node.
    pub(crate) fn may_have_hidden_keys(
        &self,
        fence: &OwnershipFence,
        db: Db,
        slot: Option<Slot>,
    ) -> bool {
        let is_any_due = || {
            let swept = self.all_swept.load(SeqCst);
            swept < self.due_since.load(SeqCst) || fence.may_reject(swept)
        };
        self.covers(db)
            && (self.is_copying.load(SeqCst)
                || slot.map_or_else(is_any_due, |it| self.is_due(fence, it)))
    }
}
