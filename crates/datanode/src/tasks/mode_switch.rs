//! Follows the [switches](annulet_cluster::sharding) of the databases' modes and key groups.
//!
//! One task runs the switches and deletes hidden keys. It does one thing at a time, so it never deletes the copy of a running switch.

mod copy;
mod sweep;

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use annulet_cluster::key_groups::KeyGroups;
use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::sharding::{
    Measurement, Sharding, SwitchPhase, SwitchReport, SwitchState, SwitchStep,
};
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_ring::{DATABASES, NodeId, SLOT_COUNT, Slot, SlotSet};
use annulet_store::{Db, Relocation};

use self::copy::{DatabaseCopy, SlotExports, failure};
use crate::exec::mode_switch::{
    COPY_TOO_LARGE, discard_hidden_keys, pace_deletions, prepare_switch,
};
use crate::memory::mode_switch::placement;
use crate::node::Node;
use crate::peer::requests::Peers;
use crate::state::workers::Worker;
use crate::util::time_slice::TimeSlice;

/// The pause after a search for hidden keys. Each search locks all slots of this node, and the topology may change often.
const DISCARD_PAUSE: Duration = Duration::from_millis(200);
/// How often the hidden keys that no switch may delete are measured again. A FLUSHALL deletes them without a change of the topology.
const KEPT_KEYS_INTERVAL: Duration = Duration::from_secs(60);
/// The deletion of hidden keys waits for the replicas after about this many keys.
const UNCONFIRMED_KEYS_MAX: u64 = 1000;
/// How long a switch waits for the hidden keys of earlier switches to be deleted, in milliseconds.
const DISCARD_TIMEOUT_MS: u64 = 60_000;
/// The size of the smallest table, in bytes. A sharded database has a table in each slot that has keys.
const SLOT_TABLE_BYTES: u64 = 64;
/// The pause between two rounds of a copy that has caught up.
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// How often the copy on this node is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long the requests that have begun may take while a database is paused, in milliseconds. The NameNode waits longer.
const PAUSE_TIMEOUT_MS: u64 = 1500;

/// Runs until the node stops. It waits for slot locks, so it must not run on the control thread.
pub(crate) async fn run(node: Arc<Node>) {
    let worker = Worker::without_clients();
    let work = async {
        loop {
            let switch = tokio::select! {
                biased;
                switch = until(&node, |switch| switch) => switch,
                never = keep_discarding(&node) => match never {},
            };
            take_part(&node, Peers::new(&node, &worker), switch).await;
        }
    };
    node.lifecycle.until_stopped(work).await;
}

/// Does this node's part of one attempt, until the NameNode has committed or aborted it.
async fn take_part(node: &Arc<Node>, peers: Peers<'_>, switch: SwitchState) {
    let local = &node.migration.mode_switch;
    let mut exports = SlotExports::default();
    let work = async {
        // A process that has missed the beginning is no member of this attempt. It must not delete the copy that its disk may have.
        if switch.phase == SwitchPhase::Measuring {
            let (Ok(last) | Err(last)) = run_phases(node, peers, switch, &mut exports).await;
            report(node, switch, last);
        }
        pending::<()>().await
    };
    let has_ended = |now: Option<SwitchState>| now.is_none_or(|it| it.attempt != switch.attempt);
    tokio::select! {
        biased;
        () = until(node, |now| has_ended(now).then_some(())) => {}
        () = work => {}
    }
    local.accepted_attempt.store(0, SeqCst);
    *local.report.lock() = None;
    node.slots.keyspace().count_copy_into(None);
    exports.stop(node).await;
}

/// Runs the phases of a switch, and reports the end of each. Returns the report for the last phase, or for a failure.
async fn run_phases(
    node: &Arc<Node>,
    peers: Peers<'_>,
    switch: SwitchState,
    exports: &mut SlotExports,
) -> Result<SwitchStep, SwitchStep> {
    // The NameNode aborts the switch if an owner or a replica changes, so this view holds for all phases.
    let view = node.topology.view();
    let sharding = Sharding::of(view.settings());
    let placed = placement(sharding, &KeyGroups::of(view.settings())).switch;
    let Some((relocation, _)) =
        placed.filter(|_| sharding.switch.is_some_and(|it| it.attempt == switch.attempt))
    else {
        return Err(failure("the switch has ended"));
    };
    let accepted = &node.migration.mode_switch.accepted_attempt;
    let until_phase = |phase| until(node, move |now| now.filter(|it| it.phase >= phase));

    let deadline = clock::boot_millis() + DISCARD_TIMEOUT_MS;
    while !discard_once(node, &view).await {
        if clock::boot_millis() >= deadline {
            return Err(failure(
                "the hidden keys of an earlier switch are not deleted yet; check the replicas and disks, and try again",
            ));
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
    let kept_bytes = node.slots.keyspace().copy_bytes();
    let mut measured = Measurement::default();
    if switch.copies {
        measured = measure(node, &view, relocation).await?;
        node.migration.mode_switch.target.store(relocation.to);
        accepted.store(switch.attempt, SeqCst);
    }
    report(node, switch, SwitchStep::Measured(Box::new(measured.clone())));
    let copies = until_phase(SwitchPhase::Copying).await.copies;
    let check_copy = || {
        let copy_bytes = node.slots.keyspace().copy_bytes().saturating_sub(kept_bytes);
        match copies {
            true if accepted.load(SeqCst) != switch.attempt => Err(SwitchStep::Flushed),
            true if copy_bytes > measured.capacity.room_bytes()
                || node.memory.has_copy_exhausted_system() =>
            {
                Err(failure(COPY_TOO_LARGE))
            }
            _ => Ok(()),
        }
    };

    let mut copy =
        DatabaseCopy::new(node, peers, &view, (switch.attempt, relocation), &measured, exports);
    let copying = async {
        if copies {
            copy.catch_up().await?;
            report(node, switch, SwitchStep::Copied);
            while tokio::time::timeout(ROUND_PAUSE, until_phase(SwitchPhase::Closed)).await.is_err()
            {
                copy.send_round().await?;
            }
        }
        until_phase(SwitchPhase::Closed).await;
        // A node applies the placement of a configuration before it publishes the view, so no command on a moving key begins any more.
        let counted = prepare_switch(node, relocation, owned_slots(node, &view)).await;
        let [old_keys, new_keys] =
            counted.map_err(|_| failure("a replica or the disk has failed; try again"))?;
        if copies {
            // The keys cannot change any more, so one complete round sends the rest.
            while !mutant::is(Mutant::M41) && !copy.send_round().await? {}
            if !relocation.changes_mode() {
                copy.send_watchers().await?;
            }
            copy.make_durable().await?;
        }
        // `prepare_switch` has locked each slot since the close, so this check sees every flush that has not waited.
        check_copy()?;
        // The commit hides the old keys. A node that has held them all must not stay full until they are deleted.
        let old_bytes = relocation.source_slot().map_or(0, |slot| node.slots.stats(slot).bytes);
        node.memory.allow_at_least(if copies { kept_bytes + old_bytes } else { 0 });
        Ok(SwitchStep::Closed { old_keys, new_keys })
    };
    let pausing = async {
        until_phase(SwitchPhase::Pausing).await;
        finish_requests(node).await?;
        report(node, switch, SwitchStep::Paused);
        pending().await
    };
    let checking = async {
        loop {
            check_copy()?;
            node.memory.update_budget_for_copy();
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        failed = checking => failed,
        failed = pausing => failed,
        last = copying => last,
    }
}

/// Makes `step` this node's report, and sends a heartbeat with it now.
fn report(node: &Node, switch: SwitchState, step: SwitchStep) {
    *node.migration.mode_switch.report.lock() =
        Some(SwitchReport { attempt: switch.attempt, step });
    node.network.heartbeat_requested.notify_one();
}

/// Measures this node's moving keys, and its memory. From now on, their copy may exceed `maxmemory`.
async fn measure(
    node: &Node,
    view: &View,
    relocation @ Relocation { from: old, to: new }: Relocation,
) -> Result<Measurement, SwitchStep> {
    let changes_mode = relocation.changes_mode();
    let source = relocation.source_slot();
    let mut measured = Measurement::default();
    let mut old_bytes = vec![0; SLOT_COUNT];
    let mut new_bytes = vec![0; SLOT_COUNT];
    let mut unspillable_bytes = vec![0; SLOT_COUNT];
    let mut spillable_bytes = vec![0; SLOT_COUNT];
    let mut has_volatile_keys = false;
    let mut time_slice = TimeSlice::new();
    for slot in owned_slots(node, view) {
        let stats = node.slots.stats(slot);
        measured.has_hidden_keys |= changes_mode && stats.database(new).keys > 0;
        has_volatile_keys |= stats.database(old).expires > 0;
        let mut next =
            (stats.database(old).keys > 0 && source.is_none_or(|it| it == slot)).then_some(0);
        while let Some(position) = next {
            let mut guard = copy::lock(node, slot).await?;
            let is_moving = |key: &[u8]| relocation.takes(old, key, slot);
            next = guard.entries().measure(relocation, position, is_moving, |key, size| {
                measured.keys += 1;
                if let Some(group) = new.group()
                    && let Some(index) = group.position(key)
                {
                    *measured.pattern_bytes.entry(group.patterns()[index].clone()).or_default() +=
                        size.bytes;
                }
                let new_slot = new.slot_of(key).index();
                old_bytes[slot.index()] += size.bytes;
                spillable_bytes[slot.index()] += size.spillable_bytes;
                new_bytes[new_slot] += size.bytes + size.growth_bytes;
                unspillable_bytes[new_slot] += size.unspillable_bytes
                    + if size.spillable_bytes == 0 { size.growth_bytes } else { 0 };
            });
            drop(guard);
            time_slice.step().await;
        }
        time_slice.step().await;
    }
    if source.is_some() {
        let sizes = new_bytes.iter_mut().chain(&mut unspillable_bytes);
        sizes.filter(|it| **it > 0).for_each(|it| *it += SLOT_TABLE_BYTES);
    }
    let by_node = |bytes: &[u64]| {
        let mut sums = std::collections::BTreeMap::<NodeId, u64>::new();
        for slot in Slot::all().filter(|slot| bytes[slot.index()] > 0) {
            for holder in view.owner(slot).into_iter().chain(view.replicas(slot)) {
                *sums.entry(holder.id.clone()).or_default() += bytes[slot.index()];
            }
        }
        sums
    };
    Ok(Measurement {
        bytes: old_bytes.iter().sum(),
        old_bytes: by_node(&old_bytes),
        spillable_bytes: by_node(&spillable_bytes),
        new_bytes: by_node(&new_bytes),
        unspillable_bytes: by_node(&unspillable_bytes),
        evicting_policy: node
            .memory
            .more_evicting_policy(old)
            .filter(|_| changes_mode)
            .map(str::to_owned),
        keeping_policy: node
            .memory
            .less_evicting_policy(old, has_volatile_keys)
            .filter(|_| changes_mode)
            .map(str::to_owned),
        capacity: node.memory.begin_copy(relocation),
        ..measured
    })
}

/// Waits until the requests that this node's clients began before the pause have ended, apart from blocked commands.
async fn finish_requests(node: &Node) -> Result<(), SwitchStep> {
    // A node applies the pause before it publishes the view. So a connection that confirms this generation holds its later requests back.
    let generation = node.clients.pause.request_confirmations(&node.clients);
    let deadline = clock::boot_millis() + PAUSE_TIMEOUT_MS;
    while let Some(client) = node.clients.find_unconfirmed(generation) {
        if clock::boot_millis() >= deadline {
            return Err(failure(format!(
                "a request of the client {} has not ended in time; look for a long script, or a client that does not read its replies, and try again",
                client.session().remote
            )));
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Deletes the keys that switches have hidden. It searches after every change of the topology, because a slot may bring such keys
/// from a replica, a disk or a migration.
async fn keep_discarding(node: &Arc<Node>) -> Infallible {
    loop {
        let view = node.topology.view();
        let is_complete = discard_once(node, &view).await;
        tokio::time::sleep(DISCARD_PAUSE).await;
        if is_complete {
            let mut changes = node.slots.state_changes();
            let has_kept_keys = node.slots.has_keyspace() && node.slots.keyspace().copy_bytes() > 0;
            let mut due = pin!(tokio::time::sleep(KEPT_KEYS_INTERVAL));
            while node.topology.view().version() == view.version() {
                tokio::select! {
                    biased;
                    // The sender lives as long as the node.
                    _ = changes.changed() => {}
                    () = &mut due, if has_kept_keys => break,
                }
            }
        }
    }
}

/// Searches this node's slots for the hidden keys that switches have left, and deletes them. If none of them is left, it lowers the
/// memory limit and returns true.
async fn discard_once(node: &Arc<Node>, view: &View) -> bool {
    if !node.slots.has_keyspace() {
        return true;
    }
    let sharding = Sharding::of(view.settings());
    let switched = (0..DATABASES).filter(|db| sharding.discards_hidden_keys(*db));
    let switched = switched.filter_map(|db| Db::select(db, sharding.sharded));
    let switched = Vec::from_iter(switched.map(|db| node.memory.commands.databases.regrouped(db)));
    let me = node.topology.me();
    // The limit stays raised until the owners of this node's replicas have deleted their hidden keys too.
    let is_limit_raised = node.slots.keyspace().copy_bytes() > 0;
    let mut is_complete = sweep::sweep_slots(node, view, is_limit_raised).await;
    let mut unconfirmed_slots = SlotSet::new();
    let mut unconfirmed_keys = 0;
    let mut time_slice = TimeSlice::new();
    for slot in Slot::all().filter(|_| !switched.is_empty()) {
        let is_owner = view.owner(slot) == Some(&me);
        if !is_owner && !is_limit_raised {
            continue;
        }
        let stats = node.slots.stats(slot);
        // A promoted replica may still apply records before it serves.
        is_complete &= stats.serves || !is_owner;
        for &db in switched.iter().filter(|db| stats.database(db.in_other_mode()).keys > 0) {
            is_complete &= is_owner && discard_hidden_keys(node, db, slot, &mut time_slice).await;
            if is_owner {
                unconfirmed_slots.insert(slot);
                unconfirmed_keys += stats.database(db.in_other_mode()).keys;
            }
        }
        if unconfirmed_keys >= UNCONFIRMED_KEYS_MAX {
            pace_deletions(node, &std::mem::take(&mut unconfirmed_slots)).await;
            unconfirmed_keys = 0;
        }
        time_slice.step().await;
    }
    if is_complete {
        // Hidden keys are left only if the cluster has lost the record of their switch.
        let kept_bytes = if is_limit_raised { node.memory.hidden_bytes(sharding) } else { 0 };
        node.memory.allow_for_hidden_keys(kept_bytes);
    }
    is_complete
}

fn owned_slots(node: &Node, view: &View) -> impl Iterator<Item = Slot> {
    let me = node.topology.me();
    Slot::all().filter(move |slot| view.owner(*slot) == Some(&me))
}

/// Waits until `find` returns a value for the switch in this node's view.
async fn until<T>(node: &Node, find: impl Fn(Option<SwitchState>) -> Option<T>) -> T {
    let mut changes = node.slots.state_changes();
    loop {
        if let Some(found) = find(Sharding::of(node.topology.view().settings()).switch) {
            return found;
        }
        // The sender lives as long as the node.
        let _ = changes.changed().await;
    }
}
