//! Starts the waiting migrations in batches.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use annulet_ring::{NodeId, Slot, SlotSet};

use super::fallback_replicas::{FallbackSync, next_fallback_sync};
use super::limits::{
    BATCHES_IN_FLIGHT_PER_SOURCE, BATCHES_IN_FLIGHT_PER_TARGET, MIGRATION_OVERDUE_MS,
    SLOTS_PER_HANDOVER_BATCH_MAX, slots_per_batch,
};
use crate::coordinator::state::{Cluster, Leader, Member, MigrationBatch, Reason, Route};
use crate::message::{AttemptId, ImportRoom, MigrationKind, MigrationOrder, ToNode};

/// Starts as many batches as the limits of sources and targets allow.
pub(crate) fn start_migrations(leader: &mut Leader<'_>, now_ms: u64) {
    while let Some(key) = next_route(leader, now_ms) {
        let slots = next_batch(leader, &key);
        leader.migrations.remove_waiting(&key, &slots);
        order_batch(leader, now_ms, key, slots, None);
    }
    while let Some(FallbackSync { planned, route, slots }) = next_fallback_sync(leader, now_ms) {
        leader.migrations.remove_waiting(&planned, &slots);
        order_batch(leader, now_ms, (route, Reason::MissingReplica), slots, Some(planned.0.target));
    }
}

/// Returns the entry of the queue that moves next. The source with the fewest batches goes first. Then the reason decides, and then the
/// number of waiting slots.
fn next_route(leader: &Leader<'_>, now_ms: u64) -> Option<(Route, Reason)> {
    if leader.migrations.waiting.is_empty() {
        return None;
    }
    let mut leaving = BTreeMap::new();
    let mut arriving = BTreeMap::new();
    for batch in leader.migrations.under_way.values() {
        *leaving.entry(&batch.source.id).or_insert(0) += 1;
        *arriving.entry(&batch.target.id).or_insert(0) += 1;
    }
    let count = |of: &BTreeMap<&NodeId, usize>, id: &NodeId| of.get(id).copied().unwrap_or(0);
    let ready = |id: &NodeId| leader.cluster.members.get(id).is_some_and(Member::is_reachable);
    let open = |route: &Route| {
        let Route { source, target, .. } = route;
        count(&leaving, source) < BATCHES_IN_FLIGHT_PER_SOURCE
            && count(&arriving, target) < BATCHES_IN_FLIGHT_PER_TARGET
            && !leader.migrations.backoffs.is_paused(now_ms, route)
            && !leader.cluster.cannot_reach(source, target)
            && ready(source)
            && ready(target)
    };
    // Slots that will probably fail go last whatever their reason is, because each failure pauses their whole route.
    let may_fail = |slot| {
        leader.migrations.failed_slots.contains_key(&slot)
            || leader.plan.placement.unplaced.contains(slot)
    };
    // A drain that may lack room must not fill the other nodes first, or move slots to the shares that they would have after it.
    let is_drain_undecided = leader.plan.is_drain_undecided(leader.cluster);
    // A node that has returned gets its own copies first. Replicas that stand in for another node would take their memory.
    // A copy whose source is down might never come, so it holds nothing back.
    let is_returning = |target: &NodeId| {
        let mut waiting = leader.migrations.waiting.keys().filter(|(route, _)| {
            leader.cluster.members.get(&route.source).is_some_and(Member::is_reachable)
        });
        let mut batches = leader.migrations.under_way.values();
        waiting.any(|(route, reason)| *reason == Reason::Return && route.target == *target)
            || batches.any(|it| it.reason == Reason::Return && it.target.id == *target)
    };
    let is_held_back = |(route, reason): &(Route, Reason)| match reason {
        _ if leader.migrations.yields_to_switch && reason.can_wait() => true,
        Reason::Drain | Reason::Memory | Reason::LargeDatabase | Reason::Weight => {
            is_drain_undecided
        }
        Reason::MissingReplica | Reason::Unhealthy => {
            leader.plan.is_rebuild_delayed
                && route.kind == MigrationKind::FullSync
                && is_returning(&route.target)
        }
        Reason::Handover | Reason::Return | Reason::HotSlot => false,
    };
    let needs_room = |target, kind| {
        kind != MigrationKind::Switchover && leader.plan.placement.vacating.contains(target)
    };
    let entries = leader.migrations.waiting.iter().filter(|(key, _)| !is_held_back(key));
    let (key @ (route, _), _) =
        entries.filter(|((route, _), _)| open(route)).min_by_key(|((route, reason), slots)| {
            let is_last = needs_room(&route.target, route.kind);
            (
                is_last,
                count(&leaving, &route.source),
                slots.iter().all(may_fail),
                *reason,
                Reverse(slots.len()),
            )
        })?;
    // A node that has to give copies away gets its new copies when the other migrations have ended.
    let mut batches = leader.migrations.under_way.values();
    let must_wait = needs_room(&route.target, route.kind)
        && batches.any(|it| !needs_room(&it.target.id, it.kind));
    (!must_wait).then(|| key.clone())
}

/// Returns the slots of the next batch from an entry of the queue.
fn next_batch(leader: &Leader<'_>, key: &(Route, Reason)) -> SlotSet {
    let (Route { source, .. }, reason) = key;
    let slots_max = match *reason == Reason::Handover {
        true => SLOTS_PER_HANDOVER_BATCH_MAX,
        false => slots_per_batch(
            &leader.cluster.members[source].load,
            leader.cluster.slots.owned(source),
        ),
    };
    leader.migrations.choose_batch(
        &leader.migrations.waiting[key],
        &leader.plan.placement,
        slots_max,
    )
}

/// Tells a source to migrate slots that were taken from the waiting ones. Both nodes must have a link.
fn order_batch(
    leader: &mut Leader<'_>,
    now_ms: u64,
    (Route { source, target, kind }, reason): (Route, Reason),
    slots: SlotSet,
    fallback_for: Option<NodeId>,
) {
    let (Some(source), Some(target)) =
        (leader.cluster.members.get(&source), leader.cluster.members.get(&target))
    else {
        return;
    };
    let Some(link) = source.link else { return };
    // A drain has to wait for these migrations, or competes with them for the same memory.
    let is_for_drain = reason <= Reason::MissingReplica
        && !leader.cluster.draining().is_empty()
        && (leader.plan.placement.unplaced.is_empty() || source.load.is_stopping);
    let moving = source.load.unevictable.large_slots.iter().filter(|it| slots.contains(it.slot));
    let evictable_bytes = moving.map(|it| it.evictable_bytes).fold(0, u64::saturating_add);
    let is_last_copy = || slots.iter().any(|slot| are_all_holders_stopping(leader.cluster, slot));
    let stands_in = reason != Reason::Return && leader.cluster.is_rebuild_delayed();
    // No keys are evicted to replace a replica that is still in sync, because its connection may be back in a moment.
    let replaces_in_sync_replica = fallback_for.as_ref().is_some_and(|planned| {
        slots
            .iter()
            .any(|slot| leader.cluster.slots.get(slot).replicas.iter().any(|it| it.id == *planned))
    });
    let room = match kind {
        MigrationKind::Move if is_last_copy() => ImportRoom::Urgent,
        MigrationKind::FullSync if stands_in || replaces_in_sync_replica => ImportRoom::Free,
        _ if is_for_drain || reason == Reason::Return => ImportRoom::Whole,
        _ => ImportRoom::Normal,
    };
    leader.cluster.identity.attempts += 1;
    let attempt = AttemptId {
        generation: leader.cluster.identity.generation,
        number: leader.cluster.identity.attempts,
    };
    let source = source.node().clone();
    let target = target.node().clone();
    let message = ToNode::Migrate(MigrationOrder {
        attempt,
        kind,
        target: target.clone(),
        slots: slots.clone(),
        room,
        evictable_bytes: if is_for_drain { evictable_bytes } else { 0 },
    });
    let batch = MigrationBatch {
        kind,
        reason,
        source,
        target,
        fallback_for,
        slots,
        started_ms: now_ms,
        overdue_noted: false,
    };
    leader.migrations.under_way.insert(attempt, batch);
    leader.cluster.send(link, message);
}

/// Returns whether the owner and every replica of a slot are stopping, so that it is lost unless it moves.
fn are_all_holders_stopping(cluster: &Cluster, slot: Slot) -> bool {
    let mut holders =
        cluster.slots.get(slot).holders().filter_map(|it| cluster.members.get(&it.id));
    holders.all(|member| member.load.is_stopping)
}

pub(crate) fn log_overdue_migrations(leader: &mut Leader<'_>, now_ms: u64) {
    let mut overdue = Vec::new();
    for (attempt, batch) in &mut leader.migrations.under_way {
        if !batch.overdue_noted && now_ms >= batch.started_ms + MIGRATION_OVERDUE_MS {
            batch.overdue_noted = true;
            overdue.push(format!(
                "migration {attempt} of {} to {} has been running for more than {} s",
                batch.source,
                batch.target,
                MIGRATION_OVERDUE_MS / 1000
            ));
        }
    }
    for text in overdue {
        leader.cluster.log_info(text);
    }
}
