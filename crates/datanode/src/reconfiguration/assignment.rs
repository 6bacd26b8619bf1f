//! Applies the NameNode's decisions, and the events of migrations, to the slots of a node.

use std::cell::LazyCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::key_groups::KeyGroups;
use annulet_cluster::message::{AttemptId, ClusterId, CopyVersion};
use annulet_cluster::message::{Config as Topology, SlotsConfig};
use annulet_cluster::read_lease::READ_LEASE_GRACE_PERIOD_MS;
use annulet_cluster::settings::{ACL_RECOVERED, CLIENT_PAUSE, KEY_GROUPS, READ_LEASES, SHARDING};
use annulet_cluster::sharding::Sharding;
use annulet_cluster::slot::{
    Access, Assignment, Role, Slot as SlotRole, SlotEffect, SlotEvent, SlotState,
};
use annulet_cluster::view::{View, ViewUpdateError};
use annulet_net::clock;
use annulet_ring::{Epoch, NodeRef, Slot};
use annulet_store::{DbKind, DetachedEntries, Keyspace};

use super::{settings, stale_replicas};
use crate::durability::replica::{NO_SEQUENCE, TailRecipient};
use crate::memory::mode_switch::placement;
use crate::node::Node;
use crate::state::lifecycle::SuspensionCause;
use crate::state::network::ControlLinkState;
use crate::state::slots::{SlotLock, ownership_of};
use crate::state::{acl, stats};

/// How long a backlog outlasts `replica-rebuild-delay`, in milliseconds.
const RESYNC_MS_MAX: u64 = 120_000;

/// Joins a cluster and creates the keyspace. Joining the same one again changes nothing.
pub(crate) fn join(node: &Node, cluster_id: ClusterId, hash_seed: u64) {
    // All nodes hash the members of sets with the same seed, so that SSCAN can continue at another node.
    annulet_store::value::set_member_seed(hash_seed);
    if node.topology.cluster_id().is_none() {
        let keyspace = Keyspace::new(hash_seed, |_| SlotRole::default())
            .with_ownership(ownership_of)
            .with_change_sink(node.durability.clone())
            .with_compression(Arc::clone(&node.memory.compression.state))
            .with_spill_area(node.memory.spill.as_ref().map(|spill| Arc::clone(&spill.area)));
        // What is loaded must not be logged again.
        if node.durability.persistence.is_some() && !node.lifecycle.is_loading() {
            Slot::all().for_each(|slot| keyspace.lock(slot).set_persistent());
        }
        // The keyspace comes first, because a cluster id tells other threads that there is one.
        node.slots.set_keyspace(keyspace);
        node.topology.set_cluster(cluster_id, hash_seed);
        settings::apply_initial(node);
    }
}

/// Returns the names and values of the settings that this node has to take from a new view.
fn changed_settings<'v>(node: &Node, before: &View, view: &'v View) -> Vec<(&'v str, &'v str)> {
    let mut changed = before.settings().clone().learn(view.settings());
    changed.retain(|(name, _)| {
        !matches!(*name, ACL_RECOVERED | READ_LEASES) && !SHARDING.contains(name)
    });
    // An explicit value holds until a CONFIG SET that follows the node's first configuration.
    let start_version = *node.settings.start_version.get_or_init(|| view.version());
    changed.retain(|(name, _)| {
        !node.settings.initial.explicit.contains(*name)
            || view.settings().is_set_after(name, start_version)
    });
    changed
}

/// Applies the setting for CLIENT PAUSE. It `is_new` if a command has changed it since the node's previous configuration.
fn apply_pause(node: &Node, value: &str, is_new: bool) {
    // The link is not up yet while the answer to a registration is applied, which may come long after the command.
    let is_linked = *node.network.control_link.borrow() == ControlLinkState::Linked;
    node.clients.pause.apply_stored(value, is_new && is_linked, &node.clients);
}

/// Applies one event of a migration to one slot and carries out its effects. False: the event does not fit the slot's state.
pub(crate) fn slot_event(node: &Node, slot: Slot, event: SlotEvent) -> bool {
    let mut effects = Vec::new();
    let dropped = step_slot(node, &mut node.slots.keyspace().lock(slot), event, &mut effects);
    if effects.contains(&SlotEffect::Wake) {
        node.slots.changed();
    }
    drop(dropped);
    !effects.contains(&SlotEffect::Refuse)
}

/// How the import of a slot has begun.
pub(crate) enum ImportStart {
    /// The slot's state allows no import.
    Refused,
    /// The slot has no entries.
    Empty,
    /// The slot still has the entries of a copy from disk with this version.
    FromCopy(CopyVersion),
}

/// Begins the import of a slot whose source has it at `epoch`.
pub(crate) fn start_import(
    node: &Node,
    slot: Slot,
    attempt: AttemptId,
    epoch: Epoch,
) -> ImportStart {
    let mut effects = Vec::new();
    let mut guard = node.slots.keyspace().lock(slot);
    let copy = match *guard.companion().state() {
        SlotState::Restored { term, .. } => Some(CopyVersion { term, sequence: guard.sequence() }),
        _ => None,
    };
    let dropped =
        step_slot(node, &mut guard, SlotEvent::StartImport { attempt, epoch }, &mut effects);
    let start = match copy {
        _ if effects.contains(&SlotEffect::Refuse) => ImportStart::Refused,
        None => ImportStart::Empty,
        Some(version) => {
            // After a crash, the entries with a part of the import must not pass for that version.
            node.durability.log().inspect(|log| log.end_term(slot));
            ImportStart::FromCopy(version)
        }
    };
    drop(guard);
    drop(dropped);
    start
}

/// Applies an event to a locked slot, and carries out those of its `effects` that concern only the slot. Returns the entries that
/// were dropped, to be freed after the unlock.
pub(super) fn step_slot(
    node: &Node,
    guard: &mut SlotLock<'_>,
    event: SlotEvent,
    effects: &mut Vec<SlotEffect>,
) -> Option<DetachedEntries> {
    effects.clear();
    let has_served = guard.companion().serves();
    guard.companion_mut().step(event, effects);
    if !has_served && guard.companion().serves() {
        // The former owner may have changed any key after a reader learned this node's tick (R37).
        guard.stamp_all();
    }
    let mut dropped = None;
    for effect in effects {
        match effect {
            // The exporter starts it when it first gets the entries. That of a snapshot must have ended by then.
            SlotEffect::StartLog if guard.is_checked_out() => guard.stop_export(),
            SlotEffect::StartLog => guard.entries().start_export(),
            SlotEffect::StopLog => guard.stop_export(),
            SlotEffect::Deposed => revoke_replies(node, guard),
            SlotEffect::DropData => dropped = Some(detach(node, guard)),
            SlotEffect::ImportLost => {
                stats::add(&node.stats.migration_slots_lost, 1);
                tracing::error!(slot = %guard.slot(), "this node owns a slot by a migration that it has not received: the slot starts empty, its keys are lost");
            }
            SlotEffect::Fence | SlotEffect::Wake | SlotEffect::Refuse => {}
        }
    }
    dropped
}

/// Fails the replies that wait for the replicas of a locked slot, because this node is losing the slot.
fn revoke_replies(node: &Node, guard: &mut SlotLock<'_>) {
    // A read of the key counts locks no slot. From here on it either has its ticket already, or does not count this slot.
    guard.withdraw_counts();
    node.durability.replication.revoke_tickets(guard.slot(), |_| true);
    node.durability.protection.revoke();
}

/// Applies a decision that topology `version` contains to a locked slot. The caller attaches the replicas of a slot that this node
/// owns, and reports a change if `effects` has any. Returns the entries that were dropped, to be freed after the unlock.
pub(crate) fn assign_slot(
    node: &Node,
    guard: &mut SlotLock<'_>,
    decision: Assignment,
    version: u64,
    effects: &mut Vec<SlotEffect>,
) -> Option<DetachedEntries> {
    let is_owner = |role: &SlotRole| role.access(false) != Access::NotOwner;
    let had_copy = !matches!(
        guard.companion().state(),
        SlotState::None | SlotState::Importing { .. } | SlotState::Restored { .. }
    );
    let slot = guard.slot();
    let was_owner = is_owner(guard.companion());
    #[cfg(annulet_sim)]
    crate::sim_hooks::assigning(guard, decision);
    if was_owner && decision.role == Role::None && decision.failover > guard.companion().epoch() {
        // Before the slot's held replies fail, so that their senders are told to wait for the failover.
        node.lifecycle.deposed.send_replace(());
    }
    if decision.role == Role::None && node.lifecycle.is_restarting.load(SeqCst) {
        keep_replica_for_restart(node, guard, decision);
    }
    let dropped = step_slot(node, guard, SlotEvent::Config(decision), effects);
    if effects.is_empty() {
        return None;
    }
    if effects.contains(&SlotEffect::Fence) {
        // Under the slot's lock: a record of the former owner that is skipped from now on is not acknowledged.
        node.durability.replica.grants.lock().fence(version);
        node.durability.replica.is_promoting.store(true, SeqCst);
    }
    if let Some(log) =
        node.durability.log().filter(|log| decision.role != Role::None && log.term(slot).is_none())
    {
        // The slot begins empty here. The NameNode will expect a copy on this node's disk.
        log.begin_term(slot, decision.began, guard.sequence());
        log.request_sync();
    }
    if decision.role == Role::Owner {
        node.pubsub.broker.note_owned_slot();
        // A node that has missed decisions may have lost the slot and got it back within this one.
        if !was_owner || dropped.is_some() || effects.contains(&SlotEffect::Fence) {
            node.slots.fence.raise(slot, version);
        }
    }
    let is_replica = decision.role == Role::Replica;
    // An asynchronous replica may lack the record of a write that other clients have seen.
    let may_lack_writes =
        effects.contains(&SlotEffect::Fence) && !node.durability.replication.has_sync_replicas();
    if !had_copy || dropped.is_some() || was_owner && is_replica || may_lack_writes {
        node.durability.dedup.note_new_copy(slot, version);
    }
    if !guard.companion().may_write() {
        node.durability.replication.detach(guard);
    }
    if !is_owner(guard.companion()) || effects.contains(&SlotEffect::Fence) {
        node.durability.resync_backlogs.remove(slot);
    }
    if was_owner && !is_owner(guard.companion()) {
        node.migration.recently_migrated.note(slot, clock::boot_millis());
    }
    dropped
}

/// Turns a replica that `decision` removes into a copy as from disk, so that it is not dropped. The next process continues it.
fn keep_replica_for_restart(node: &Node, guard: &mut SlotLock<'_>, decision: Assignment) {
    let epoch = guard.companion().epoch();
    if matches!(guard.companion().state(), SlotState::Replica { .. })
        && decision.epoch > epoch
        && let Some(term) = node.durability.log().and_then(|log| log.term(guard.slot()))
    {
        *guard.companion_mut() =
            SlotRole::new(epoch, SlotState::Restored { term, is_in_sync: false });
    }
}

/// Starts a backlog in each slot of this node that has a replica on a restarting node.
fn start_resync_backlogs(node: &Node, view: &View, me: &NodeRef) {
    let restarting = view.members().iter().filter(|it| it.is_restarting).map(|it| &it.node);
    let restarting: Vec<&NodeRef> = restarting.collect();
    if restarting.is_empty() || node.durability.log().is_none() {
        return;
    }
    // A node that returns at the last moment still needs time for its migrations.
    let until_ms = clock::boot_millis() + view.policy().rebuild_delay_ms + RESYNC_MS_MAX;
    let is_affected = |&slot: &Slot| {
        view.owner(slot) == Some(me)
            && view.replicas(slot).iter().any(|it| restarting.contains(&it))
    };
    for slot in Slot::all().filter(is_affected) {
        // No record can come between the version and the start.
        let _guard = node.slots.keyspace().lock(slot);
        if let Some(base) = node.durability.replication.replicated_version(slot) {
            let accesses = node.memory.new_access_sweep();
            node.durability.resync_backlogs.start(slot, base, accesses, until_ms);
        }
    }
}

/// Applies a configuration of the NameNode: first the slots, then the view by which requests are routed. So a replication frame
/// that names the new version is sent after the replies for lost slots have failed.
///
/// # Errors
/// When the configuration does not follow the known one; nothing is changed then.
pub(crate) fn configure(
    node: &Node,
    topology: &Topology,
) -> Result<Vec<DetachedEntries>, ViewUpdateError> {
    let _one_at_a_time = node.topology.configuring.lock();
    let before = node.topology.view();
    let view = before.apply(topology)?;
    // Logged before any write that it allows, so that a NameNode which has lost its store learns it from this disk (R10).
    node.durability.persistence.as_ref().inspect(|it| it.log_topology(topology, &view));
    let me = node.topology.me();
    let is_out_of_service = view.knows(&me) && !view.is_in_service(&me);
    let has_changed_service =
        is_out_of_service != (before.knows(&me) && !before.is_in_service(&me));
    let peers = view.members_in_service().filter(|_| !is_out_of_service);
    let peers: Vec<_> = peers.map(|member| &member.node).collect();
    node.pubsub.broker.set_members(&me, &peers, has_changed_service);
    let former = before.members().iter().map(|member| &member.node);
    let departed = former.clone().filter(|node| !view.knows(node)).count();
    stats::add(&node.stats.departed_members, departed as u64);
    node.durability.replica.grants.lock().fence_departed(former, |it| view.knows(it));
    if has_changed_service {
        // This node may miss a SCRIPT FLUSH meanwhile. It has no slots, and gets the scripts again with them.
        node.scripts.cache.flush();
    }
    apply_policy(node, &view);
    // Before any slot opens, because forwarded calls do not wait for the view.
    settings::apply_functions(node, view.settings());
    let is_first = node.settings.start_version.get().is_none();
    let has_moved_keys = apply_placement(node, &view, is_first);
    let mut changed = changed_settings(node, &before, &view);
    let pause = changed.extract_if(.., |(name, _)| *name == CLIENT_PAUSE).last();
    let (eviction_settings, other_settings): (Vec<_>, Vec<_>) =
        changed.into_iter().partition(|(name, _)| settings::controls_eviction(name));
    // A node that has restarted must not evict keys from the slots that open below by a default that CONFIG SET has replaced.
    settings::apply(node, &eviction_settings);
    if is_first && node.slots.keyspace().used_bytes() > 0 {
        node.memory.allow_for_loaded_keys(view.settings());
    }
    let mut effects = Vec::new();
    let mut dropped = Vec::new();
    // A former owner may not have sent its last invalidations, and a failover may undo writes that were read.
    let mut invalidates_caches =
        has_changed_service || before.members_in_service().any(|it| !view.is_in_service(&it.node));
    // `annulet export` begins again at this invalidation, because its scan may have missed keys that have moved.
    invalidates_caches |= has_moved_keys;
    let has_read_leases = view.settings().has_read_leases();
    // Measured once, and only if a slot lacks a replica.
    let may_keep_stale = LazyCell::new(|| stale_replicas::may_keep(node, &view));
    for change in &topology.slots {
        let keeps_stale = stale_replicas::lacks_replica(change, &view, &me) && *may_keep_stale;
        let is_new =
            |owner: &&NodeRef| change.slots.iter().any(|it| before.owner(it) != Some(owner));
        change
            .owner
            .iter()
            .filter(is_new)
            .for_each(|it| node.pubsub.broker.note_cached_keys_of(it));
        for slot in change.slots.iter() {
            invalidates_caches |= change.failover.max(change.began) > before.epoch(slot);
            note_owner_failure(node, slot, change, &before, &view, &me);
            let mut guard = node.slots.keyspace().lock(slot);
            let mut decision = Assignment::of(change, &me);
            if has_read_leases && decision.role == Role::Owner {
                // A slot that starts empty waits like a promoted one, because near caches may still have its lost keys (R29).
                decision.failover = decision.failover.max(decision.began);
            }
            if keeps_stale {
                stale_replicas::keep(node, &mut guard, change);
            }
            dropped.extend(assign_slot(node, &mut guard, decision, view.version(), &mut effects));
            if !effects.is_empty() && guard.companion().may_write() {
                node.durability.replication.attach(&mut guard, &view, None);
            }
            node.topology.set_remote(slot, change.owner.as_ref() != Some(&me));
        }
    }
    node.network.lease.peer_renewals.lock().retain_members(|it| view.knows(it));
    start_resync_backlogs(node, &view, &me);
    settings::apply(node, &other_settings);
    if let Some((_, pause)) = pause {
        apply_pause(node, pause, view.settings().is_set_after(CLIENT_PAUSE, before.version()));
    }
    acl::apply(&node.acl, view.settings(), &node.clients);
    node.topology.set_view(view);
    // A configuration also ends a suspension by a refusal: the NameNode has accepted this node again.
    node.lifecycle.suspension.set(is_out_of_service.then_some(SuspensionCause::OutOfService));
    if invalidates_caches {
        // After the view, so that no later read goes to the former owner.
        node.pubsub.broker.invalidate_caches();
        node.network.near_cache.clear();
    }
    node.slots.changed();
    node.pubsub.release_messages();
    Ok(dropped)
}

/// Puts the modes and the groups of a new view into effect. Returns whether a switch was committed since the previous view.
fn apply_placement(node: &Node, view: &View, is_first: bool) -> bool {
    let groups = KeyGroups::of(view.settings());
    let placement = placement(Sharding::of(view.settings()), &groups);
    let local = &node.migration.mode_switch;
    let mut has_switched = false;
    for (db, committed_ms) in DbKind::Sharded.databases().zip(&local.committed_ms) {
        if !is_first
            && !node.memory.commands.databases.current(db).is_identical(placement.select(db))
        {
            committed_ms.store(clock::boot_millis(), SeqCst);
            has_switched = true;
        }
    }
    local.sweeps.follow(&groups, view.settings().version_of(KEY_GROUPS));
    node.memory.set_placement(placement);
    has_switched
}

/// Puts the replication policy of a new view into effect, before that view is stored.
fn apply_policy(node: &Node, view: &View) {
    if view.policy().mode != node.topology.view().policy().mode {
        // An asynchronous replica may lack the records of earlier requests, and be promoted in sync mode.
        node.durability.dedup.forget_requests_before(view.version());
    }
    node.durability.replication.set_policy(view.policy());
}

/// Returns the topology version whose settings hold for all connections; 0 while a blocking command may lack a change of users,
/// or, with `includes_pause`, while a write from before a pause is in progress.
pub(crate) fn applied_version(node: &Node, includes_pause: bool) -> u64 {
    // The view is stored after the users, so the generation is at least that of this version.
    let version = node.topology.view().version();
    let is_applied = node.clients.has_applied_acl(node.acl.generation())
        && (!includes_pause || node.clients.pause.is_confirmed(&node.clients));
    if is_applied { version } else { 0 }
}

/// Notes what follows if a decision says that a slot has lost its owner since the view `before`.
fn note_owner_failure(
    node: &Node,
    slot: Slot,
    decision: &SlotsConfig,
    before: &View,
    view: &View,
    me: &NodeRef,
) {
    let has_failed_over = decision.failover > before.epoch(slot);
    let is_reset = decision.began > before.epoch(slot);
    let holders = decision.owner.iter().chain(&decision.replicas);
    let former_holders = || before.owner(slot).into_iter().chain(before.replicas(slot));
    // A copy from disk may lack its last writes. It has a new process, or was not in sync.
    let is_restored =
        holders.clone().any(|new| former_holders().any(|old| old.id == new.id && old != new))
            || has_failed_over && !former_holders().any(|old| Some(old) == decision.owner.as_ref());
    if is_reset
        || is_restored
        || has_failed_over && node.durability.replication.may_lose_writes_in_failover()
    {
        node.durability.replication.note_loss(view.version());
    }
    if let Some(deposed) = before.owner(slot).filter(|_| is_reset || has_failed_over) {
        node.network.lease.peer_renewals.lock().depose(deposed, view.version());
    }
    // A slot whose replicas do not answer is without an owner first, and has its failover in a later version.
    let has_lost_owner = has_failed_over || decision.owner.is_none();
    if let Some(owner) =
        before.owner(slot).filter(|_| has_lost_owner && holders.clone().any(|it| it == me))
    {
        node.pubsub.note_failover_of(owner, view.version());
        let others = holders
            .filter(|it| *it != me)
            .map(|it| TailRecipient { owner: owner.clone(), replica: it.clone() });
        node.durability.replica.tails_to_share.lock().extend(others);
    }
}

/// Serves the slots to which this node was promoted, if the leases of their former owners have ended. Else returns when to try again at the latest, in
/// boot milliseconds.
pub(crate) fn activate_promoted_slots(node: &Node) -> Result<(), u64> {
    // No further promotion can come between the check and the slots.
    let _one_at_a_time = node.topology.configuring.lock();
    let view = node.topology.view();
    let now_ms = clock::boot_millis();
    let delay_ms = if view.settings().has_read_leases() { READ_LEASE_GRACE_PERIOD_MS } else { 0 };
    let until_ms = node.durability.replica.grants.lock().activation_ms(now_ms, delay_ms);
    if now_ms < until_ms {
        return Err(until_ms);
    }
    let me = node.topology.me();
    let mut effects = Vec::new();
    let mut count = 0;
    let mut is_complete = true;
    for slot in view.slots_of(&me).iter() {
        let mut guard = node.slots.keyspace().lock(slot);
        if let SlotState::Promoting { term } = *guard.companion().state() {
            if guard.is_checked_out() {
                // A slow record of the former owner is being applied.
                is_complete = false;
                continue;
            }
            if guard.sequence() == NO_SEQUENCE {
                stats::add(&node.stats.migration_slots_lost, 1);
                tracing::error!(%slot, "this node was promoted after it had dropped a diverged replica: the slot starts empty, its keys are lost");
            }
            // Watchers from an earlier time as the owner have missed the changes since.
            guard.entries().clear_watchers();
            step_slot(node, &mut guard, SlotEvent::Activate, &mut effects);
            if let Some(log) = node.durability.log() {
                log.begin_term(slot, guard.companion().epoch(), guard.sequence());
            }
            node.durability.replication.attach(&mut guard, &view, term);
            count += 1;
        }
    }
    node.durability.replica.is_promoting.store(!is_complete, SeqCst);
    if count > 0 || is_complete {
        node.slots.changed();
        tracing::info!(
            "promoted: this node serves {count} slots that it has taken over after a failure or a restart"
        );
    }
    if is_complete { Ok(()) } else { Err(u64::MAX) }
}

/// Starts over after having been declared dead: with a new incarnation and without keys.
pub(crate) fn start_over(node: &Node) -> Vec<DetachedEntries> {
    let _one_at_a_time = node.topology.configuring.lock();
    node.topology.renew_incarnation();
    node.acl.may_be_outdated.store(true, SeqCst);
    node.lifecycle.deposed.send_replace(());
    node.network.unreachable.clear();
    let mut dropped = Vec::new();
    // The node may have been declared dead before it received the answer to its registration.
    if node.topology.cluster_id().is_none() {
        return dropped;
    }
    for slot in Slot::all() {
        let mut guard = node.slots.keyspace().lock(slot);
        if guard.is_replicated() || guard.companion().serves() {
            revoke_replies(node, &mut guard);
        }
        let epoch = guard.companion().epoch();
        *guard.companion_mut() = SlotRole::new(epoch, SlotState::None);
        dropped.push(detach(node, &mut guard));
    }
    node.durability.replica.inbound.lock().clear();
    node.pubsub.broker.invalidate_caches();
    node.slots.changed();
    node.pubsub.release_messages();
    dropped
}

/// Takes all entries out of a slot that this node has lost, and stops a command that works on them.
pub(crate) fn detach(node: &Node, guard: &mut SlotLock<'_>) -> DetachedEntries {
    if guard.is_checked_out() {
        node.slots.busy.revoke(guard.slot());
    }
    if let Some(log) = node.durability.log() {
        guard.seal(&[]);
        log.reset(guard.slot());
    }
    node.durability.replication.detach(guard);
    node.durability.resync_backlogs.remove(guard.slot());
    guard.detach()
}
