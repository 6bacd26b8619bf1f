//! Keeps the plan and the queue of migrations up to date with the facts.

use std::collections::BTreeMap;

use annulet_ring::{Slot, SlotSet};

use super::surplus_replicas::trim_replicas;
use crate::coordinator::planner;
use crate::coordinator::planner::facts::Facts;
use crate::coordinator::planner::weights::changed_weights;
use crate::coordinator::planner::{NextMigration, next_migration};
use crate::coordinator::state::{BootstrapState, Leader, MemberFacts, Standing};
use crate::message::MigrationKind;

/// Makes a new plan if the facts have changed, and queues the migrations that it needs. Returns whether the plan is new.
pub(crate) fn update_plan(leader: &mut Leader<'_>) -> bool {
    if leader.cluster.bootstrap != BootstrapState::Done {
        return false;
    }
    let is_current = leader.plan.is_valid
        && leader.plan.basis.holds(leader.cluster)
        && leader.plan.is_rebuild_delayed == leader.cluster.is_rebuild_delayed()
        && leader.plan.is_drain_room_unknown == leader.cluster.is_drain_room_unknown();
    if !is_current {
        review_migrations(leader);
        for (id, weight) in changed_weights(leader.cluster) {
            leader.cluster.update_member(&id, |info| info.weight = weight);
            leader.cluster.log_info(format!(
                "{id}: its weight is {weight} now, which follows from the nodes' maxmemory"
            ));
        }
        replan(leader);
    }
    if std::mem::take(&mut leader.migrations.is_queue_outdated) || !is_current {
        fill_queue(leader);
    }
    !is_current
}

/// Aborts the migrations of owners to nodes whose clocks have become wrong. Resets the back-offs if a retry should not wait.
fn review_migrations(leader: &mut Leader<'_>) {
    let basis = leader.plan.basis.clone();
    let changed = leader.cluster.members.iter().filter_map(|(id, member)| {
        let (id, &before) = basis.members.get_key_value(id)?;
        Some((id, before, MemberFacts::of(member))).filter(|(_, before, now)| before != now)
    });
    // When the cluster stops waiting for a node, targets that had no free memory may evict keys.
    let mut should_retry =
        basis.absences.keys().any(|id| !leader.cluster.absences.contains_key(id))
            || (leader.plan.is_rebuild_delayed && !leader.cluster.is_rebuild_delayed());
    for (id, before, now) in Vec::from_iter(changed) {
        // A drain or a handover may have less time than a back-off lasts, and a node that has recovered need not wait.
        should_retry |= (now.is_restarting && !before.is_restarting)
            || (now.standing != before.standing
                && (now.standing == Standing::Leaving || before.standing == Standing::Demoted));
        // A node that was full may have room now.
        should_retry |= now.maxmemory != before.maxmemory || now.incarnation != before.incarnation;
        if now.has_wrong_clock && !before.has_wrong_clock {
            leader.abort_where(|it| it.target.id == *id && it.kind != MigrationKind::FullSync);
        }
    }
    if should_retry {
        leader.migrations.reset_backoffs();
    }
}

/// Replaces the plan, and makes the changes that need no migration. Migrations in progress continue (R14).
fn replan(leader: &mut Leader<'_>) {
    let (ring, plan) = planner::plan(&Facts {
        cluster: leader.cluster,
        migrations: leader.migrations,
        requests: leader.requests,
        previous: leader.plan,
    });
    if plan.placement.is_limited && !leader.plan.placement.is_limited {
        leader.cluster.log_info(
            "some slots are not placed by the weights, because nodes lack memory".to_owned(),
        );
    }
    *leader.plan = plan;
    leader.requests.is_rebalance = false;
    leader.requests.are_swaps_new = false;
    for slot in leader.cluster.slots.slots_where(|it| it.holders().next().is_none()).iter() {
        if let Some(owner) = ring.owner(slot).and_then(|id| leader.cluster.members.get(id)) {
            leader.assign_empty(slot, Some(owner.node().clone()));
        }
    }
    // These assignments follow the plan, so they do not invalidate it.
    leader.plan.is_valid = true;
    leader.set_ring(ring);
    trim_replicas(leader);
}

/// Computes the waiting migrations: the difference between the plan and the slot table, without the migrations in progress.
fn fill_queue(leader: &mut Leader<'_>) {
    let Leader { cluster, plan, migrations, .. } = leader;
    if migrations.is_idle() {
        migrations.done = 0;
        migrations.failed_slots.clear();
        migrations.logged_reasons.clear();
    }
    let moving = migrations.moving_slots();
    let mut waiting: BTreeMap<NextMigration<'_>, SlotSet> = BTreeMap::new();
    for slot in Slot::all().filter(|&slot| !moving.contains(slot)) {
        if let Some(next) = next_migration(cluster, plan, slot) {
            waiting.entry(next).or_default().insert(slot);
        }
    }
    migrations.waiting =
        waiting.into_iter().map(|(next, slots)| (next.queue_key(), slots)).collect();
    migrations.total = migrations.done + migrations.planned() + migrations.moving();
    migrations.backoffs.retain_members(|id| cluster.members.contains_key(id));
    for (reason, slots) in migrations.slots_by_reason() {
        if migrations.logged_reasons.insert(reason) {
            cluster.log_info(format!("{slots} slots to migrate because {reason}"));
        }
    }
}
