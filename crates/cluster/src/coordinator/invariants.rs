//! What holds at the end of every step. Debug builds check it, and so do the tests, the model check and the simulator.

use std::collections::BTreeSet;

use annulet_ring::{Slot, SlotSet};

use super::mover::limits::{BATCHES_IN_FLIGHT_PER_SOURCE, BATCHES_IN_FLIGHT_PER_TARGET};
use super::planner::next_migration;
use super::state::{BootstrapState, Cluster, LeaderState, Phase};
use crate::message::MigrationKind;

/// Panics if an invariant is broken. It runs before the step's output is taken. `was_halted` tells whether the step began in that phase.
pub(super) fn check_invariants(cluster: &Cluster, phase: &Phase, was_halted: bool) {
    check_members(cluster);
    let output = &cluster.output;
    match phase {
        Phase::Starting | Phase::Rebuilding(_) => {
            assert!(output.before.is_empty(), "only a leader decides about slots")
        }
        Phase::Halted(_) => {
            assert!(
                cluster.links.is_empty() && cluster.takeovers.is_empty(),
                "a halted NameNode has a link"
            );
            let has_decided = output.is_topology_change() || !output.decisions.is_empty();
            assert!(!(was_halted && has_decided), "a halted NameNode decides: {output:?}");
        }
        Phase::Leading(state) if cluster.bootstrap == BootstrapState::Done => {
            assert!(state.plan.is_valid && state.plan.basis.holds(cluster), "the plan is outdated");
            let moving = check_migrations(cluster, state);
            // Most steps are heartbeats or commits, which would be much slower with a check of all slots.
            let slots = match output.changed_members.is_empty() {
                true => output.changed_slots().collect(),
                false => SlotSet::all(),
            };
            for slot in slots.iter() {
                check_record(cluster, slot);
                check_targets(cluster, state, slot, moving.contains(slot));
            }
        }
        Phase::Leading(state) => {
            assert!(state.migrations.is_idle(), "slots migrate before the cluster is formed")
        }
    }
}

fn check_members(cluster: &Cluster) {
    let linked = cluster.members.iter().filter_map(|(id, member)| Some((member.link?, id)));
    assert_eq!(linked.clone().count(), cluster.links.len(), "a link has no member");
    for (link, id) in linked {
        assert_eq!(cluster.links.get(&link), Some(id), "a member has the link of another one");
    }
    let demoted = cluster.members.values().filter(|member| member.demotion.is_some());
    let zones: BTreeSet<_> = demoted.map(|member| &member.info.domain.zone).collect();
    assert!(zones.len() <= 1, "members of several zones are demoted (R25)");
    for member in cluster.output.changed_members.iter().filter_map(|id| cluster.members.get(id)) {
        let node = member.node();
        assert!(cluster.departed.iter().all(|it| it.node != *node), "{node} has returned (R9)");
    }
}

/// Checks the owner, the replicas and the epoch of a slot.
fn check_record(cluster: &Cluster, slot: Slot) {
    let record = cluster.slots.get(slot);
    let before = cluster.output.before.get(&slot);
    assert!(
        before.is_none_or(|&it| it < record.epoch),
        "the epoch of slot {slot} has not risen (I3)"
    );
    for (index, node) in record.holders().enumerate() {
        assert!(cluster.member(node).is_some(), "{node} has slot {slot}, and is no member");
        assert!(
            record.holders().take(index).all(|it| it != node),
            "{node} has two copies of slot {slot}"
        );
    }
}

/// Checks that the plan gives a slot all its copies, and that the queue has the slot's next migration.
fn check_targets(cluster: &Cluster, state: &LeaderState, slot: Slot, is_moving: bool) {
    let Some(owner) = cluster.ring().owner(slot).filter(|id| cluster.has_share(id)) else { return };
    assert!(cluster.slots.get(slot).holders().next().is_some(), "slot {slot} is not assigned");
    let replicas = state.plan.target_replicas(slot);
    for (index, id) in replicas.iter().enumerate() {
        let is_distinct = id != owner && !replicas[..index].contains(id);
        assert!(
            is_distinct && cluster.has_share(id),
            "slot {slot} is planned for {owner} and {replicas:?}"
        );
    }
    let sharing = cluster.members.values().filter(|member| member.has_share());
    let copies = sharing.take(state.plan.basis.replicas + 1).count();
    assert_eq!(1 + replicas.len(), copies, "the planned copies of slot {slot}");

    if let Some(next) = next_migration(cluster, &state.plan, slot).filter(|_| !is_moving) {
        let waiting = state.migrations.waiting.get(&next.queue_key());
        assert!(
            waiting.is_some_and(|it| it.contains(slot)),
            "slot {slot} is not queued for {next:?}"
        );
    }
}

/// Checks the batches and the queue, and returns the slots of the batches.
fn check_migrations(cluster: &Cluster, LeaderState { migrations, .. }: &LeaderState) -> SlotSet {
    let batches = migrations.under_way.values();
    for batch in batches.clone() {
        assert!(cluster.member(&batch.target).is_some(), "the target is no member: {batch:?}");
        for record in batch.slots.iter().map(|slot| cluster.slots.get(slot)) {
            assert_eq!(record.owner.as_ref(), Some(&batch.source), "the source is not the owner");
            // A switchover sends no keys, so a target that is not in sync would lose some.
            let has_copy = record.holders().any(|it| *it == batch.target);
            assert_eq!(
                has_copy,
                batch.kind == MigrationKind::Switchover,
                "{batch:?} of {record:?}"
            );
        }
    }
    for node in BTreeSet::from_iter(batches.clone().flat_map(|it| [&it.source, &it.target])) {
        assert!(
            batches.clone().filter(|it| it.source == *node).count() <= BATCHES_IN_FLIGHT_PER_SOURCE
        );
        assert!(
            batches.clone().filter(|it| it.target == *node).count() <= BATCHES_IN_FLIGHT_PER_TARGET
        );
    }
    let moving = migrations.moving_slots();
    let mut pending = moving.clone();
    migrations.waiting.values().for_each(|slots| pending.union_with(slots));
    assert_eq!(
        pending.len(),
        migrations.moving() + migrations.planned(),
        "a slot has two migrations"
    );
    assert_eq!(migrations.done + pending.len(), migrations.total, "the progress is wrong");
    moving
}
