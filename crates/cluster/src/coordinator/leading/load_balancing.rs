//! Placement by load: moves hot slots away from a node that stays much busier than the others
//! (docs/internals/migration.md#placement-by-load).
//!
//! A hot slot is *swapped* for a cold slot of the node that receives it. Every node thus keeps its number of slots, and later plans
//! have no reason to undo the move. The two moves of a swap are ordinary migrations.
//!
//! A steady load cannot oscillate, because after each swap both nodes have less load per weight than the source had before.

mod history;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use annulet_ring::{NodeId, SLOT_COUNT, Slot, SlotSet};

use self::history::{INTERVALS, LoadHistory, LoadInterval};
use crate::coordinator::api::{LoadPlan, SlotSwap, slot_name};
use crate::coordinator::mover::limits::BATCHES_IN_FLIGHT_PER_SOURCE;
use crate::coordinator::state::{Cluster, Leader, Member};
use crate::message::{SlotLoad, WORKLOAD_WINDOW_MS, Workload};

/// The time between two samples of the members' latest reports, in milliseconds.
const SAMPLE_MS: u64 = 1000;
/// After a change of the cluster, reports are ignored for this many milliseconds. Each node has then reported a whole new window.
const WARM_UP_MS: u64 = 2 * WORKLOAD_WINDOW_MS + 1000;
/// An overloaded node is busy for at least this percentage of the time.
const BUSY_PERCENT_MIN: u64 = 50;
/// An overloaded node has at least this many times its fair share of the cluster's load.
const OVERLOAD_FACTOR_MIN: f64 = 1.25;
/// A slot is worth moving if it causes at least this fraction of its node's load.
const SLOT_FRACTION_MIN: f64 = 0.05;
/// A slot may raise the load of its target by this fraction of the difference between the two nodes. With 1/2, noise would decide whether
/// two equal slots are separated. With 1, noise would move a single hot slot back and forth.
const GAP_FRACTION_MAX: f64 = 2.0 / 3.0;
/// After a swap, its hot slot is not moved automatically for this many intervals.
const COOLDOWN_INTERVALS: u64 = 60;
/// The most swaps that start together. All their migrations can start at once.
const SWAPS_MAX: usize = BATCHES_IN_FLIGHT_PER_SOURCE;
/// A hot slot has at least this many times the load of the cold slot for which it is swapped.
const HOT_FACTOR_MIN: u64 = 4;
/// At most this many sources and as many targets are considered for a swap. That limits the work in a large cluster.
const CANDIDATES_MAX: usize = 16;
/// A hot slot may make its target evict keys of at most this percentage of its memory limit.
const EVICTED_PERCENT_MAX: u64 = 10;
/// With the hot slot, unevictable keys may take at most this percentage of the target's memory limit.
const UNEVICTABLE_PERCENT_MAX: u64 = 75;

/// The state of placement by load. It is not stored, so a new NameNode begins to measure again.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct LoadBalancer {
    /// `None` until a member has reported a load.
    history: Option<LoadHistory>,
    /// For each slot that was recently chosen for its load, the time of that choice in milliseconds.
    chosen_ms: BTreeMap<Slot, u64>,
}

/// Returns whether it is time for [`balance_load`].
pub(crate) fn is_sample_due(cluster: &Cluster, balancer: &LoadBalancer, now_ms: u64) -> bool {
    match &balancer.history {
        Some(history) => now_ms >= history.next_sample_ms,
        None => workloads(cluster).any(|(_, workload)| workload.load > 0),
    }
}

/// Samples the load of the members. At the end of each interval, swaps slots if a node has been overloaded for long enough.
pub(crate) fn balance_load(
    leader: &mut Leader<'_>,
    balancer: &mut LoadBalancer,
    now_ms: u64,
    is_settled: bool,
) {
    let attempts = leader.cluster.identity.attempts;
    let history = balancer.history.take();
    let history =
        history.filter(|it| it.attempts == attempts && is_settled && is_steady(leader.cluster));
    let mut history = history.unwrap_or_else(|| LoadHistory {
        attempts,
        valid_from_ms: now_ms + WARM_UP_MS,
        ..LoadHistory::default()
    });
    history.next_sample_ms = now_ms + SAMPLE_MS;

    let interval_ms =
        leader.cluster.policy().load_rebalance_interval_ms.next_multiple_of(SAMPLE_MS);
    if interval_ms == 0 {
        history.current = LoadInterval::default();
        history.complete.clear();
    } else if now_ms >= history.valid_from_ms {
        history.current.add(workloads(leader.cluster));
        if history.current.samples * SAMPLE_MS >= interval_ms {
            history.end_interval();
            let cooldown_ms = COOLDOWN_INTERVALS * interval_ms;
            balancer.chosen_ms.retain(|_, chosen_ms| now_ms < *chosen_ms + cooldown_ms);
            if history.complete.len() == INTERVALS {
                let excluded = balancer.chosen_ms.keys().copied().collect();
                let plan = plan_swaps(leader.cluster, history.complete.clone().into(), excluded);
                start_swaps(leader, balancer, &plan.swaps);
            }
        }
    }
    balancer.history = Some(history);
}

/// Returns the swaps for an administrator's rebalance, which goes by the latest reports alone and ignores the cooldown.
pub(super) fn plan_swaps_now(
    cluster: &Cluster,
    balancer: &LoadBalancer,
    is_settled: bool,
) -> LoadPlan {
    let Some(history) = &balancer.history else { return LoadPlan::default() };
    let is_valid = history.attempts == cluster.identity.attempts
        && cluster.last_tick_ms >= history.valid_from_ms
        && is_settled
        && is_steady(cluster);
    if !is_valid {
        let obstacle = "the load is not known until the cluster has been settled for 5 seconds; try again later";
        return LoadPlan { swaps: Vec::new(), obstacles: vec![obstacle.to_owned()] };
    }
    let mut latest = LoadInterval::default();
    latest.add(workloads(cluster));
    plan_swaps(cluster, vec![latest], SlotSet::new())
}

/// Asks the planner for swaps, and logs their reasons.
pub(super) fn start_swaps(
    leader: &mut Leader<'_>,
    balancer: &mut LoadBalancer,
    swaps: &[SlotSwap],
) {
    if swaps.is_empty() {
        return;
    }
    for swap in swaps {
        leader.cluster.log_info(format!("rebalancing by load: {swap}"));
        balancer.chosen_ms.insert(swap.hot_slot, leader.cluster.last_tick_ms);
        leader
            .requests
            .swaps
            .extend([(swap.hot_slot, swap.to.clone()), (swap.cold_slot, swap.from.clone())]);
    }
    leader.requests.are_swaps_new = true;
    leader.migrations.reset_backoffs();
    leader.invalidate_plan();
}

/// Forgets the swapped slots whose migration has ended. An aborted one is not retried, because that would burden an overloaded node.
pub(super) fn end_swaps(leader: &mut Leader<'_>) {
    if leader.requests.swaps.is_empty() || leader.requests.are_swaps_new {
        return;
    }
    let moving = leader.migrations.moving_slots();
    let ended = leader.requests.swaps.extract_if(.., |&slot, _| !moving.contains(slot));
    for (slot, target) in Vec::from_iter(ended) {
        if leader.cluster.slots.get(slot).owner.as_ref().is_none_or(|it| it.id != target) {
            leader.cluster.log_info(format!(
                "rebalancing by load: the aborted move of {} is cancelled instead of retried",
                slot_name(slot)
            ));
            // The new plan starts from the present owners, and restores the numbers of slots.
            leader.invalidate_plan();
        }
    }
}

/// Returns the latest reports of the members that may swap slots.
fn workloads(cluster: &Cluster) -> impl Iterator<Item = (&NodeId, &Workload)> {
    let sharing = cluster.members.iter().filter(|(_, it)| it.has_share() && !it.clock.is_wrong);
    sharing.map(|(id, member)| (id, &member.load.workload))
}

/// Returns whether all members answer, and no node is expected to return.
fn is_steady(cluster: &Cluster) -> bool {
    cluster.absences.is_empty() && cluster.members.values().all(Member::is_reachable)
}

/// Returns swaps that would have helped in every one of the `intervals`. The `excluded` slots do not move.
fn plan_swaps(
    cluster: &Cluster,
    mut intervals: Vec<LoadInterval>,
    mut excluded: SlotSet,
) -> LoadPlan {
    let mut swaps: Vec<SlotSwap> = Vec::new();
    let mut obstacles = Vec::new();
    while swaps.len() < SWAPS_MAX {
        let load =
            |id| intervals.iter().map(|it| per_weight(cluster, id, it.of(id).load)).sum::<f64>();
        let mut nodes: Vec<_> = workloads(cluster).map(|(id, _)| (load(id), id)).collect();
        nodes.sort_by(|a, b| a.0.total_cmp(&b.0));
        let nodes = nodes.into_iter().map(|(_, id)| id);
        // A node that already takes part in a swap receives nothing more, because its reported memory is about to change.
        let is_free = |id: &&NodeId| swaps.iter().all(|it| it.to != **id && it.from != **id);
        let targets: Vec<&NodeId> = nodes.clone().filter(is_free).take(CANDIDATES_MAX).collect();

        let weights: f64 = nodes.clone().map(|id| f64::from(cluster.members[id].info.weight)).sum();
        let means: Vec<f64> = intervals.iter().map(|it| it.total_load as f64 / weights).collect();
        let is_overloaded = |id: &&NodeId| {
            intervals.iter().zip(&means).all(|(interval, mean)| {
                let sums = interval.of(id);
                sums.busy_percent >= BUSY_PERCENT_MIN * interval.samples
                    && per_weight(cluster, id, sums.load) > OVERLOAD_FACTOR_MIN * mean
            })
        };
        let swap = nodes.rev().filter(is_overloaded).take(CANDIDATES_MAX).find_map(|from| {
            let swap = choose_swap(cluster, &intervals, from, &targets, &excluded);
            swap.map_err(|why| obstacles.push(format!("{from} is overloaded, but {why}"))).ok()
        });
        let Some(swap) = swap else { break };
        intervals.iter_mut().for_each(|it| it.transfer(swap.hot_slot, &swap.from, &swap.to));
        excluded.extend([swap.hot_slot, swap.cold_slot]);
        swaps.push(swap);
    }
    if !swaps.is_empty() {
        obstacles.clear();
    }
    LoadPlan { swaps, obstacles }
}

/// Chooses the hottest slot of `from` that one of the `targets` can take, or returns why there is none. The `targets` are sorted by
/// their load, the lowest first.
fn choose_swap(
    cluster: &Cluster,
    intervals: &[LoadInterval],
    from: &NodeId,
    targets: &[&NodeId],
    excluded: &SlotSet,
) -> Result<SlotSwap, SwapObstacle> {
    let sum = |load: &dyn Fn(&LoadInterval) -> u64| intervals.iter().map(load).sum::<u64>();
    let is_worth_moving = |hot: &&SlotLoad| {
        cluster.ring().owner(hot.slot) == Some(from)
            && !excluded.contains(hot.slot)
            && intervals.iter().all(|it| {
                // The slot must also be hotter than the average slot of the cluster. In a large cluster, a node has so few
                // slots that each of them causes a large fraction of its load.
                it.slot_load(from, hot.slot) * SLOT_COUNT as u64 >= HOT_FACTOR_MIN * it.total_load
                    && it.slot_load(from, hot.slot) as f64
                        >= SLOT_FRACTION_MIN * it.of(from).load as f64
            })
    };
    let reported = &cluster.members[from].load.workload.hot_slots;
    let mut hot_slots: Vec<&SlotLoad> = reported.iter().filter(is_worth_moving).collect();
    hot_slots.sort_by_key(|hot| Reverse(sum(&|it| it.slot_load(from, hot.slot))));

    // A node with little load may be saturated by forwarding or by its replicas. Such a node is the last choice.
    let busy = |id: &NodeId| sum(&|it| it.of(id).busy_percent);
    let mut targets = targets.to_vec();
    targets.sort_by_key(|to| busy(to) > busy(from));

    let mut obstacle =
        hot_slots.first().map_or(SwapObstacle::NoHotSlot, |it| SwapObstacle::TooHot(it.slot));
    for hot in hot_slots {
        let evens_out = |to: &&NodeId| {
            intervals.iter().all(|it| {
                let gap = per_weight(cluster, from, it.of(from).load)
                    - per_weight(cluster, to, it.of(to).load);
                per_weight(cluster, to, it.slot_load(from, hot.slot)) <= GAP_FRACTION_MAX * gap
            })
        };
        for to in targets.iter().copied().filter(evens_out) {
            obstacle = SwapObstacle::NoRoom(hot.slot);
            if has_room_for(cluster, &cluster.members[to], hot)
                && let Some(cold_slot) = cold_slot(cluster, intervals, hot.slot, to, from, excluded)
            {
                let total = sum(&|it| it.total_load);
                return Ok(SlotSwap {
                    from: from.clone(),
                    to: to.clone(),
                    hot_slot: hot.slot,
                    cold_slot,
                    from_percent: percent(sum(&|it| it.of(from).load), total),
                    to_percent: percent(sum(&|it| it.of(to).load), total),
                    slot_percent: percent(sum(&|it| it.slot_load(from, hot.slot)), total),
                });
            }
        }
    }
    Err(obstacle)
}

/// Returns a load divided by the weight of a member.
fn per_weight(cluster: &Cluster, id: &NodeId, load: u64) -> f64 {
    load as f64 / f64::from(cluster.members[id].info.weight.max(1))
}

/// Returns whether a member is healthy and has memory for a hot slot. The move is optional, so this is stricter than the target's
/// own check.
fn has_room_for(cluster: &Cluster, target: &Member, hot: &SlotLoad) -> bool {
    let load = &target.load;
    let memory = &load.unevictable;
    let unevictable_bytes = match load.free_bytes {
        None => load.memory_bytes.max(load.used_bytes),
        Some(_) => {
            let id = &target.node().id;
            memory.used_bytes(cluster.slots.owned(id) + cluster.slots.replicated(id))
        }
    };
    let evicted_bytes = load.free_bytes.map_or(0, |free| hot.bytes.saturating_sub(free));
    let fits = !load.is_full
        && evicted_bytes <= memory.limit_bytes / 100 * EVICTED_PERCENT_MAX
        && unevictable_bytes.saturating_add(hot.bytes)
            <= memory.limit_bytes / 100 * UNEVICTABLE_PERCENT_MAX;
    let has_copy = cluster.slots.get(hot.slot).replicas.contains(target.node());
    !target.is_impaired() && (fits || has_copy)
}

/// Returns a slot of `owner` that is neither hot nor large, which `receiver` gets in exchange for `hot_slot`. A slot among the
/// receiver's slots is preferred, because it keeps the ring short. So a slot that is no longer hot returns to its former owner.
fn cold_slot(
    cluster: &Cluster,
    intervals: &[LoadInterval],
    hot_slot: Slot,
    owner: &NodeId,
    receiver: &NodeId,
    excluded: &SlotSet,
) -> Option<Slot> {
    let mut excluded = excluded.clone();
    excluded.extend((0..).map_while(Slot::of_database));
    excluded.extend(cluster.members[owner].load.oversized_slots.iter().copied());
    for interval in intervals {
        let load_max = interval.slot_load(receiver, hot_slot) / HOT_FACTOR_MIN;
        let warm = interval.of(owner).slot_loads.iter().filter(|(_, load)| **load > load_max);
        excluded.extend(warm.map(|(slot, _)| *slot));
    }
    // Two neighbours on each side count, so that the cold slot joins a long arc. A hot slot has to stay alone in its arc, because
    // later plans give such arcs away last.
    let neighbours_at = |slot: Slot, id| {
        let neighbours = [-2, -1, 1, 2]
            .into_iter()
            .filter_map(|step| Slot::new(slot.get().wrapping_add_signed(step)));
        neighbours.filter(|&it| cluster.ring().owner(it) == Some(id)).count()
    };
    let cold =
        cluster.ring().owners().filter(|&(slot, id)| id == owner && !excluded.contains(slot));
    cold.map(|(slot, _)| slot)
        .max_by_key(|&slot| (neighbours_at(slot, receiver), Reverse(neighbours_at(slot, owner))))
}

/// Why no slot of an overloaded node can move. The message continues a sentence that names the node.
#[derive(Debug, thiserror::Error)]
enum SwapObstacle {
    #[error("its load is spread over many slots; a lower weight would relieve it")]
    NoHotSlot,
    #[error("{} would overload any other node too; spread its keys over more databases or hash tags", slot_name(*.0))]
    TooHot(Slot),
    #[error("none of the healthy nodes with the least load has memory for {}; add a node, or raise maxmemory", slot_name(*.0))]
    NoRoom(Slot),
}

/// Returns `part` as a rounded percentage of `total`, or 0 if both are 0.
pub(super) fn percent(part: u64, total: u64) -> u64 {
    (part * 100 + total / 2) / total.max(1)
}
