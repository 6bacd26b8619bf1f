//! What a leading NameNode does about events: it fails over, demotes, drains and waits for nodes.
//!
//! These flows change members and slots, but never plan. [`reconcile`] plans once at the end of the step, and starts the migrations.

pub(super) mod absence;
pub(super) mod demotion;
pub(super) mod drain;
pub(super) mod failover;
pub(super) mod grouping;
pub(super) mod handover;
mod join;
pub(super) mod load_balancing;
mod maxmemory;
pub(super) mod rebalance;
pub(super) mod replica_removal;
pub(super) mod restored_copies;
pub(super) mod settings;
pub(super) mod sharding;
mod sole_copies;

use crate::coordinator::mover::batches::{log_overdue_migrations, start_migrations};
use crate::coordinator::mover::queue::update_plan;
use crate::coordinator::mover::surplus_replicas::resume_trimming;
use crate::coordinator::state::Leader;

/// Does the work that depends on time.
pub(super) fn tick(leader: &mut Leader<'_>, now_ms: u64) {
    // The first three steps rely on the plan, so they run before a failover or a demotion makes it outdated.
    resume_trimming(leader);
    absence::end_absences(leader, now_ms);
    // Plan once for all refusals since the last tick. A drain counts as stuck only in a later tick, since the plan may redirect it.
    match std::mem::take(&mut leader.migrations.has_new_refusal) {
        true => leader.invalidate_plan(),
        false => drain::cancel_stuck_drains(leader),
    }
    demotion::update_demotions(leader, now_ms);
    handover::remove_restarting_replicas(leader);
    restored_copies::store_synced_positions(leader, now_ms);
    failover::promote_where_ownerless(leader);
    log_overdue_migrations(leader, now_ms);
}

/// Ends a step: makes the decisions that follow from the facts, whichever event has led to them.
pub(super) fn reconcile(leader: &mut Leader<'_>, now_ms: u64, is_tick: bool) {
    failover::remove_forgotten_members(leader);
    let outdated_copies = restored_copies::settle_restored_copies(leader, now_ms);
    join::finish_bootstrap(leader.cluster, now_ms, is_tick);
    drain::cancel_drains_without_target(leader.cluster);
    load_balancing::end_swaps(leader);
    maxmemory::follow_maxmemory(leader.cluster, now_ms);
    if leader.migrations.yields_to_switch {
        leader.abort_where(|batch| batch.reason.can_wait());
    }
    if leader.timers.drain_check_ms.is_some_and(|due_ms| now_ms >= due_ms) {
        leader.invalidate_plan();
    }

    // The loop repeats only after a drain was cancelled.
    loop {
        if update_plan(leader) {
            absence::release_rebalanced_slots(leader);
        }
        if !drain::cancel_drain_without_room(leader, now_ms) {
            break;
        }
    }

    restored_copies::discard_outdated_copies(leader, outdated_copies);
    join::activate_joined_members(leader);
    drain::finish_drains(leader);
    start_migrations(leader, now_ms);
    restored_copies::discard_removed_replicas(leader.cluster);
}
