//! What the simulator reads of a node: the state of its slots, and every command that runs on them. Only in its build.

use std::cell::RefCell;
use std::sync::Weak;
use std::time::Duration;

use annulet_cluster::message::AttemptId;
use annulet_cluster::migration::ImportReceipt;
use annulet_cluster::slot::Slot as SlotRole;
use annulet_net::sim;
use annulet_resp::Args;
use annulet_ring::{Epoch, NodeRef, Slot};
use annulet_store::SlotGuard;

use super::node::Node;
use super::stats;

thread_local! {
    static RAN: RefCell<Vec<ExecutedCommand>> = const { RefCell::new(Vec::new()) };
    static SAID: RefCell<Vec<MigrationReport>> = const { RefCell::new(Vec::new()) };
}

/// A command that a node let run on one of its slots.
#[derive(Debug, Clone)]
pub struct ExecutedCommand {
    /// Virtual time.
    pub at: Duration,
    /// Number and start of the simulated host: one process.
    pub process: (u32, u32),
    /// The node that the process registered as.
    pub node: NodeRef,
    /// The slot.
    pub slot: Slot,
    /// The slot's epoch when the command ran.
    pub epoch: Epoch,
    /// Whether the command may write.
    pub write: bool,
    /// The number of the slot's latest effect before it, and after it.
    pub sequence: (u64, u64),
    /// The command's name and first two arguments.
    pub args: [Vec<u8>; 3],
}

/// Takes the commands that have run on this thread's nodes since the last call.
pub fn take_executed() -> Vec<ExecutedCommand> {
    RAN.take()
}

/// Returns the number of the latest effect of each slot.
pub(crate) fn sequences(guards: &mut [SlotGuard<'_, SlotRole>]) -> Vec<u64> {
    guards.iter_mut().map(|guard| guard.entries().sequence()).collect()
}

/// Notes a command that has run, under the slot's lock. `before` is the number of the slot's latest effect before it.
pub(crate) fn ran(
    node: &Node,
    guard: &mut SlotGuard<'_, SlotRole>,
    before: u64,
    write: bool,
    args: Args<'_>,
) {
    let arg = |index| args.get(index).unwrap_or_default().to_vec();
    let ran = ExecutedCommand {
        at: sim::elapsed(),
        process: (sim::host(), sim::boot_number()),
        node: node.me(),
        slot: guard.slot(),
        epoch: guard.companion().epoch(),
        write,
        sequence: (before, guard.entries().sequence()),
        args: [arg(0), arg(1), arg(2)],
    };
    RAN.with_borrow_mut(|all| all.push(ran));
}

/// What each side of a migration reports when a batch is complete.
#[derive(Debug, Clone)]
pub enum MigrationReport {
    /// The source has sent all of it.
    Sent {
        /// The attempt.
        attempt: AttemptId,
        /// Digest of everything that was sent.
        digest: u64,
    },
    /// The target holds all of it: READY.
    Ready {
        /// The READY that was sent.
        promise: ImportReceipt,
        /// Number and start of the simulated host of the target.
        process: (u32, u32),
        /// The slots of the batch.
        slots: Vec<Slot>,
    },
}

/// Takes the reports of migrations on this thread's nodes since the last call.
pub fn take_migration_reports() -> Vec<MigrationReport> {
    SAID.take()
}

/// Notes that a source has sent a whole batch.
pub(crate) fn sent(attempt: AttemptId, digest: u64) {
    SAID.with_borrow_mut(|all| all.push(MigrationReport::Sent { attempt, digest }));
}

/// Notes that a target holds a whole batch.
pub(crate) fn ready(promise: &ImportReceipt, slots: &[Slot]) {
    let process = (sim::host(), sim::boot_number());
    let said = MigrationReport::Ready { promise: promise.clone(), process, slots: slots.to_vec() };
    SAID.with_borrow_mut(|all| all.push(said));
}

/// Reads the state of a node without keeping it alive.
#[derive(Debug, Clone)]
pub struct NodeInspector(pub(crate) Weak<Node>);

impl NodeInspector {
    /// The node's id and incarnation; `None` when its process has ended.
    pub fn me(&self) -> Option<NodeRef> {
        self.0.upgrade().map(|node| node.me())
    }

    /// A number that rises whenever a slot begins or ceases to be served.
    pub fn changes(&self) -> Option<u64> {
        self.0.upgrade().map(|node| *node.changes().borrow())
    }

    /// The node's own count of slots that are frozen, in doubt, or about to be.
    pub fn slots_in_doubt(&self) -> u64 {
        self.0.upgrade().map_or(0, |node| stats::get(&node.migration.slots_in_doubt))
    }

    /// The number of slots that the node came to own without the entries it should have imported.
    pub fn migration_slots_lost(&self) -> u64 {
        self.0.upgrade().map_or(0, |node| stats::get(&node.stats.migration_slots_lost))
    }

    /// Names and amounts of what an idle node must not hold any more; only those above 0.
    pub fn leftovers(&self) -> Vec<(&'static str, u64)> {
        let Some(node) = self.0.upgrade().filter(|node| node.cluster_id().is_some()) else {
            return Vec::new();
        };
        let leftovers = [
            ("migrations under way", node.migration.attempts.lock().len() as u64),
            ("slots admitted to be in doubt", stats::get(&node.migration.slots_in_doubt)),
            ("slots that leave", stats::get(&node.migration.slots_leaving)),
            ("slots that arrive", stats::get(&node.migration.slots_arriving)),
            ("promised bytes", stats::get(&node.migration.reserved_bytes)),
            ("bytes of logs", node.keyspace().log_bytes() as u64),
            ("waiting commands", stats::get(&node.stats.waiting)),
        ];
        leftovers.into_iter().filter(|(_, count)| *count > 0).collect()
    }

    /// Calls `show` for each slot with the number of its entries, served or not. Does nothing before the node has
    /// joined.
    pub fn slots(&self, mut show: impl FnMut(Slot, &SlotRole, usize)) {
        let Some(node) = self.0.upgrade().filter(|node| node.cluster_id().is_some()) else {
            return;
        };
        for slot in Slot::all() {
            let mut guard = node.keyspace().lock(slot);
            let entries = guard.entries().total_len();
            show(slot, guard.companion(), entries);
        }
    }
}
