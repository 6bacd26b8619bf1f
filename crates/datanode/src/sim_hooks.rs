//! What the simulator reads of a node: the state of its slots, and every command that runs on them. Only in its build.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Weak;
use std::time::Duration;

use annulet_cluster::message::AttemptId;
use annulet_cluster::migration::ImportReceipt;
use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::protection::ProtectedSlots;
use annulet_cluster::sharding::{Sharding, SwitchPhase};
use annulet_cluster::slot::{Assignment, Role, Slot as SlotRole, SlotState};
use annulet_commands::{Flags, Spec, visit_requests};
use annulet_net::sim;
use annulet_resp::Args;
use annulet_ring::{Epoch, NodeRef, Slot};
use annulet_store::value::{Stream, StreamId};
use annulet_store::{Db, DbKind, Effect, SlotGuard, TransactionId, UnixMillis, Value};

use crate::memory::spill;
use crate::node::Node;
use crate::state::stats;

thread_local! {
    static RAN: RefCell<Vec<ExecutedCommand>> = const { RefCell::new(Vec::new()) };
    static SAID: RefCell<Vec<MigrationReport>> = const { RefCell::new(Vec::new()) };
    static RESTORED: RefCell<Vec<RestoredCopy>> = const { RefCell::new(Vec::new()) };
    static HAS_SMALL_WINDOWS: Cell<bool> = const { Cell::new(false) };
    /// The commands that PREPARE has run on trial, by attempt and slot.
    static PREPARED: RefCell<BTreeMap<(TransactionId, Slot), Vec<[Vec<u8>; 3]>>> = const { RefCell::new(BTreeMap::new()) };
    /// For [`Mutant::M40`]: the latest error of each host's wall clock that was not 0, in milliseconds.
    static STALE_OFFSETS: RefCell<BTreeMap<u32, i64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Gives every fourth client a window of a few bytes. The simulator's replies are small, and its faults have to meet parked replies too.
pub fn use_small_windows() {
    HAS_SMALL_WINDOWS.set(true);
}

/// Returns the window of a client that would normally get `bytes`. It is lower if the client has a [small window](use_small_windows).
pub(crate) fn limit_window(client_id: u64, bytes: usize) -> usize {
    if HAS_SMALL_WINDOWS.get() && client_id.is_multiple_of(4) { bytes.min(8) } else { bytes }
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
    /// The database, in the mode for which the command was sent.
    pub db: Db,
    /// Whether the command may write.
    pub write: bool,
    /// The number of the slot's latest effect before it, and after it.
    pub sequence: (u64, u64),
    /// The attempt whose intent has had the command's effect, if any.
    pub intent: Option<TransactionId>,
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

/// The steps of a transaction across slots that run or apply its commands.
#[derive(Clone, Copy)]
pub(crate) enum CommitStep {
    Prepare(TransactionId),
    Decide,
    Apply(TransactionId),
}

/// Notes a command that has run, under the slot's lock. `before` is the number of the slot's latest effect before it.
pub(crate) fn ran(
    node: &Node,
    guard: &mut SlotGuard<'_, SlotRole>,
    before: u64,
    (spec, db, args): (&Spec, Db, Args<'_>),
    step: Option<CommitStep>,
) {
    let words =
        |args: Args<'_>| [0, 1, 2].map(|index| args.get(index).unwrap_or_default().to_vec());
    let slot = guard.slot();
    let after = guard.entries().sequence();
    let ran = ExecutedCommand {
        at: sim::elapsed(),
        process: (sim::host(), sim::boot_number()),
        node: node.topology.me(),
        slot,
        epoch: guard.companion().epoch(),
        db,
        write: spec.is_write(),
        sequence: (before, after),
        args: words(args),
        intent: if let Some(CommitStep::Apply(id)) = step { Some(id) } else { None },
    };
    let mut nested = Vec::new();
    if spec.flags.contains(Flags::TRANSACTION_PARTS) {
        visit_requests(args, |args| {
            if args.get(1).is_some_and(|key| db.slot_of(key) == slot) {
                nested.push(words(args));
            }
            true
        });
    }
    // The commands of a transaction across slots count when they take effect.
    let effective = PREPARED.with_borrow_mut(|prepared| match step.filter(|_| after != before) {
        Some(CommitStep::Prepare(id)) => {
            prepared.insert((id, slot), nested);
            Vec::new()
        }
        Some(CommitStep::Decide) => nested,
        Some(CommitStep::Apply(id)) => prepared.get(&(id, slot)).cloned().unwrap_or_default(),
        _ => Vec::new(),
    });
    RAN.with_borrow_mut(|all| {
        all.push(ran.clone());
        all.extend(effective.into_iter().map(|args| ExecutedCommand {
            args,
            sequence: (after, after),
            ..ran.clone()
        }));
    });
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

/// Returns the effects that a replica applies: those that it has received, unless [`Mutant::M40`] changes their deadlines.
pub(crate) fn with_stale_clock_offset(effects: &[u8]) -> Cow<'_, [u8]> {
    if !mutant::is(Mutant::M40) {
        return effects.into();
    }
    let offset_ms = STALE_OFFSETS.with_borrow_mut(|offsets| {
        let offset_ms = offsets.entry(sim::host()).or_default();
        *offset_ms = if sim::skew_ms() == 0 { *offset_ms } else { sim::skew_ms() };
        *offset_ms
    });
    let mut converted = Vec::new();
    for mut effect in Effect::decode(effects).flatten() {
        if let Effect::Put { expires_at: Some(deadline), .. } = &mut effect {
            deadline.0 = deadline.0.saturating_add_signed(offset_ms);
        }
        effect.encode(&mut converted);
    }
    converted.into()
}

/// A summary of one copy of a slot. It is equal for the owner and a replica that has caught up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlotContent {
    /// The number of the latest effect.
    pub sequence: u64,
    /// The number of entries, including expired ones.
    pub entries: usize,
    /// Digest of the keys, their values and their deadlines.
    pub digest: u64,
}

/// A copy that a node has loaded from disk, at the moment of its promotion.
#[derive(Debug, Clone, Copy)]
pub struct RestoredCopy {
    /// Virtual time.
    pub at: Duration,
    /// Number of the simulated host.
    pub host: u32,
    /// The slot.
    pub slot: Slot,
    /// The epoch of the promotion.
    pub epoch: Epoch,
    /// What was loaded.
    pub content: SlotContent,
}

/// Takes the copies from disk that this thread's nodes have been promoted with since the last call.
pub fn take_restored() -> Vec<RestoredCopy> {
    RESTORED.take()
}

/// Notes a decision that is about to be applied to a locked slot, if it promotes a copy from disk.
pub(crate) fn assigning(guard: &mut SlotGuard<'_, SlotRole>, decision: Assignment) {
    let role = guard.companion();
    if matches!(role.state(), SlotState::Restored { .. })
        && decision.role == Role::Owner
        && decision.epoch > role.epoch()
    {
        let at = sim::elapsed();
        let host = sim::host();
        let slot = guard.slot();
        let epoch = decision.epoch;
        let copy = RestoredCopy { at, host, slot, epoch, content: summarize(guard) };
        RESTORED.with_borrow_mut(|all| all.push(copy));
    }
}

fn summarize(guard: &mut SlotGuard<'_, SlotRole>) -> SlotContent {
    let entries = guard.entries();
    let mut digest = 0_u64;
    for db in Db::all().filter(|&db| entries.len(db) > 0) {
        entries.for_each(UnixMillis(0), db, |key, entry| {
            let mut hasher = DefaultHasher::new();
            (db.code(), key, entry.expires_at().map(|it| it.0)).hash(&mut hasher);
            hash_value(entry.value(), &mut hasher);
            digest = digest.wrapping_add(hasher.finish());
        });
    }
    SlotContent { sequence: entries.sequence(), entries: entries.total_len(), digest }
}

/// Hashes a value. A stream is hashed by its entries and counters, since the bytes of its pages depend on its history.
fn hash_value(value: Value<'_>, hasher: &mut DefaultHasher) {
    if let Value::Spilled(spilled) = value {
        return hash_value(spilled.pin().value().expect("a spilled value is readable"), hasher);
    }
    if let Value::Compressed(string) = value {
        return hash_value(Value::String(&string.decompress()), hasher);
    }
    if let Some(stream) = value.view::<Stream>() {
        (stream.last_id(), stream.entries_added(), stream.max_deleted_id()).hash(hasher);
        for entry in stream.range(StreamId::MIN, StreamId::MAX) {
            (entry.id, entry.fields.collect::<Vec<_>>()).hash(hasher);
        }
        return;
    }
    let mut members = Vec::new();
    value.collection().inspect(|collection| collection.encode(&mut members));
    (value.as_string(), members).hash(hasher);
}

/// Reads the state of a node without keeping it alive.
#[derive(Debug, Clone)]
pub struct NodeInspector(pub(crate) Weak<Node>);

impl NodeInspector {
    /// The node's id and incarnation; `None` when its process has ended.
    pub fn me(&self) -> Option<NodeRef> {
        self.0.upgrade().map(|node| node.topology.me())
    }

    /// Returns whether a slot has keys that the eviction policy keeps, and the node may have acknowledged their writes.
    pub fn has_kept_keys(&self, slot: Slot) -> bool {
        self.0.upgrade().is_some_and(|node| {
            let mut guard = node.slots.keyspace().lock(slot);
            if guard.is_checked_out() || !guard.companion().serves() {
                return false;
            }
            let needed = node.memory.protection_for(&guard.entries());
            needed != ProtectedSlots::NONE && !node.durability.protection.holds_writes(needed)
        })
    }

    /// Returns whether the node refuses clients because the NameNode has told it to, or because it is cut off.
    pub fn is_suspended(&self) -> bool {
        self.0.upgrade().is_some_and(|node| node.lifecycle.suspension.is_active())
    }

    /// Returns the number of keys that the node has evicted.
    pub fn evicted_keys(&self) -> u64 {
        self.0.upgrade().map_or(0, |node| stats::get(&node.memory.evicted))
    }

    /// Returns whether the node has closed keys for a switch.
    pub fn has_closed_database(&self) -> bool {
        let view = self.0.upgrade().map(|node| node.topology.view());
        view.is_some_and(|it| {
            Sharding::of(it.settings()).switch.is_some_and(|it| it.phase == SwitchPhase::Closed)
        })
    }

    /// Returns whether the node takes part in a switch of a database's mode.
    pub fn is_switching(&self) -> bool {
        let view = self.0.upgrade().map(|node| node.topology.view());
        view.is_some_and(|it| Sharding::of(it.settings()).switch.is_some())
    }

    /// Returns the number of keys that the node stores in the other mode of their databases or in a wrong slot, as an owner or not.
    pub fn hidden_keys(&self) -> usize {
        let Some(node) = self.0.upgrade().filter(|node| node.topology.cluster_id().is_some())
        else {
            return 0;
        };
        let hidden = || Db::all().filter(|db| node.memory.commands.databases.current(*db) != *db);
        let count = |slot| -> usize {
            let mut guard = node.slots.keyspace().lock(slot);
            let entries = guard.entries();
            let mut misplaced = 0;
            for db in DbKind::Sharded.databases().filter(|db| entries.len(*db) > 0) {
                entries.for_each(UnixMillis(0), db, |key, _| {
                    misplaced += usize::from(entries.is_misplaced(db, key))
                });
            }
            hidden().map(|db| entries.len(db)).sum::<usize>() + misplaced
        };
        Slot::all().map(count).sum()
    }

    /// A number that rises whenever a slot begins or ceases to be served.
    pub fn changes(&self) -> Option<u64> {
        self.0.upgrade().map(|node| *node.slots.changes().borrow())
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
        let Some(node) = self.0.upgrade().filter(|node| node.topology.cluster_id().is_some())
        else {
            return Vec::new();
        };
        let leftovers = [
            ("migrations under way", node.migration.attempts.lock().len() as u64),
            ("slots admitted to be in doubt", stats::get(&node.migration.slots_in_doubt)),
            ("slots that leave", stats::get(&node.migration.slots_leaving)),
            ("slots that arrive", stats::get(&node.migration.slots_arriving)),
            ("promised bytes", stats::get(&node.migration.reserved_bytes)),
            ("bytes of logs", node.slots.keyspace().log_bytes() as u64),
            ("waiting commands", stats::get(&node.stats.waiting)),
            ("intents of transactions", stats::get(&node.slots.transactions.open_intents)),
            ("held replies", node.durability.gate.waiter_count() as u64),
            ("bytes of replication backlog", node.durability.replication.lag_bytes()),
            ("bytes of pinned values", spill::pinned_bytes(&node.memory)),
        ];
        leftovers.into_iter().filter(|(_, count)| *count > 0).collect()
    }

    /// Returns a summary of this node's copy of a slot; `None` when its process has ended.
    pub fn content(&self, slot: Slot) -> Option<SlotContent> {
        let node = self.0.upgrade()?;
        Some(summarize(&mut node.slots.keyspace().lock(slot)))
    }

    /// Returns the epoch at which this node serves a slot; `None` if it does not serve it.
    pub fn served_epoch(&self, slot: Slot) -> Option<Epoch> {
        let node = self.0.upgrade().filter(|node| node.topology.cluster_id().is_some())?;
        let guard = node.slots.keyspace().lock(slot);
        guard.companion().serves().then(|| guard.companion().epoch())
    }

    /// Returns whether this node has the leases of all replicas of a slot. Must be called on its host, whose clock counts.
    pub fn has_leases(&self, slot: Slot) -> bool {
        self.0.upgrade().is_some_and(|node| node.durability.replication.has_leases(slot))
    }

    /// Returns the nodes to which this node sends the changes of a slot.
    pub fn attached_replicas(&self, slot: Slot) -> Vec<NodeRef> {
        let streams =
            self.0.upgrade().map(|node| node.durability.replication.streams()).unwrap_or_default();
        let attached = streams.iter().filter(|stream| stream.slots.lock().contains(slot));
        attached.map(|stream| stream.replica.clone()).collect()
    }

    /// Calls `show` for each slot with the number of its entries, served or not. Does nothing before the node has
    /// joined.
    pub fn slots(&self, mut show: impl FnMut(Slot, &SlotRole, usize)) {
        let Some(node) = self.0.upgrade().filter(|node| node.topology.cluster_id().is_some())
        else {
            return;
        };
        for slot in Slot::all() {
            let mut guard = node.slots.keyspace().lock(slot);
            let entries = guard.entries().total_len();
            show(slot, guard.companion(), entries);
        }
    }
}
