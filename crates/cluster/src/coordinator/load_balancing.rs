//! Placement by load: moves hot slots away from a node that stays much busier than the others (decision 0085).
//!
//! A hot slot is *swapped* for a cold slot of the node that receives it. Every node thus keeps its number of slots, and later plans
//! have no reason to undo the move. The two moves of a swap are ordinary migrations.
//!
//! A steady load cannot oscillate, because after each swap both nodes have less load per weight than the source had before.

mod history;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use annulet_ring::{NodeId, Ring, SLOT_COUNT, Slot, SlotSet};
use serde::{Deserialize, Serialize};

use self::history::{INTERVALS, LoadHistory, LoadInterval};
use super::{BATCHES_IN_FLIGHT_PER_SOURCE, Coordinator, Member};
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
/// The most swaps that start together. All their migrations can start at once, so a new plan discards none of them.
const SWAPS_MAX: usize = BATCHES_IN_FLIGHT_PER_SOURCE;
/// A hot slot has at least this many times the load of the cold slot for which it is swapped.
const HOT_FACTOR_MIN: u64 = 4;
/// At most this many sources and as many targets are considered for a swap. That limits the work in a large cluster.
const CANDIDATES_MAX: usize = 16;
/// A hot slot may make its target evict keys of at most this percentage of its memory limit.
const EVICTED_PERCENT_MAX: u64 = 10;
/// With the hot slot, unevictable keys may take at most this percentage of the target's memory limit.
const UNEVICTABLE_PERCENT_MAX: u64 = 75;

/// The exchange of a hot slot of an overloaded node for a cold slot of another node. It is displayed with its reason.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SlotSwap {
    /// The overloaded node.
    pub from: NodeId,
    /// The node that receives the hot slot.
    pub to: NodeId,
    /// The slot that moves from `from` to `to`.
    pub hot_slot: Slot,
    /// The slot that moves from `to` to `from`.
    pub cold_slot: Slot,
    /// The load of `from` before the swap, as a percentage of the cluster's load.
    pub from_percent: u64,
    /// The load of `to` before the swap, as a percentage of the cluster's load.
    pub to_percent: u64,
    /// The load of the hot slot, as a percentage of the cluster's load.
    pub slot_percent: u64,
}

impl fmt::Display for SlotSwap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, hot_slot, cold_slot, from_percent, to_percent, slot_percent } = self;
        write!(
            f,
            "{} has {slot_percent}% of the load: move it from {from} ({from_percent}%) to {to} ({to_percent}%), in exchange for cold slot {cold_slot}",
            slot_name(*hot_slot)
        )
    }
}

/// The swaps that would even out the load.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadPlan {
    /// The swaps. There are at most three, and each has a different target.
    pub swaps: Vec<SlotSwap>,
    /// The reasons why no swap is planned. It is empty if the load is known and no node is overloaded.
    pub obstacles: Vec<String>,
}

/// The state of placement by load. It is not stored, so a new NameNode begins to measure again.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct LoadBalancer {
    /// `None` until a member has reported a load.
    history: Option<LoadHistory>,
    /// For each slot that was recently chosen for its load, the time of that choice in milliseconds.
    chosen_ms: BTreeMap<Slot, u64>,
    /// The hot slots whose move is in progress.
    moving: SlotSet,
    /// The hot slots whose move has been aborted in the current step.
    aborted: Vec<Slot>,
}

impl LoadBalancer {
    /// Notes that the migration of some slots was committed.
    pub(super) fn note_commit(&mut self, slots: &SlotSet) {
        self.moving.difference_with(slots);
    }

    /// Notes that the migration of some slots was aborted.
    pub(super) fn note_abort(&mut self, slots: &SlotSet) {
        self.aborted.extend(self.moving.iter().filter(|&slot| slots.contains(slot)));
        self.moving.difference_with(slots);
    }
}

impl Coordinator {
    /// Samples the load of the members. At the end of each interval, swaps slots if a node has been overloaded for long enough.
    pub(super) fn balance_load(&mut self, now_ms: u64) {
        let is_due = match &self.balancer.history {
            Some(history) => now_ms >= history.next_sample_ms,
            None => self.workloads().any(|(_, workload)| workload.load > 0),
        };
        if !is_due {
            return;
        }
        let attempts = self.plan.attempts;
        let history = self.balancer.history.take();
        let history = history.filter(|it| it.attempts == attempts && self.is_steady());
        let mut history = history.unwrap_or_else(|| LoadHistory {
            attempts,
            valid_from_ms: now_ms + WARM_UP_MS,
            ..LoadHistory::default()
        });
        history.next_sample_ms = now_ms + SAMPLE_MS;

        let interval_ms = self.policy().load_rebalance_interval_ms.next_multiple_of(SAMPLE_MS);
        if interval_ms == 0 {
            history.current = LoadInterval::default();
            history.complete.clear();
        } else if now_ms >= history.valid_from_ms {
            history.current.add(self.workloads());
            if history.current.samples * SAMPLE_MS >= interval_ms {
                history.end_interval();
                let cooldown_ms = COOLDOWN_INTERVALS * interval_ms;
                self.balancer.chosen_ms.retain(|_, chosen_ms| now_ms < *chosen_ms + cooldown_ms);
                if history.complete.len() == INTERVALS {
                    let excluded = self.balancer.chosen_ms.keys().copied().collect();
                    let plan = self.plan_swaps(history.complete.clone().into(), excluded);
                    self.start_swaps(&plan.swaps);
                }
            }
        }
        self.balancer.history = Some(history);
    }

    /// Returns the swaps for an administrator's rebalance, which goes by the latest reports alone and ignores the cooldown.
    pub(super) fn plan_swaps_now(&self) -> LoadPlan {
        let Some(history) = &self.balancer.history else { return LoadPlan::default() };
        let is_valid = history.attempts == self.plan.attempts
            && self.last_tick_ms >= history.valid_from_ms
            && self.is_steady();
        if !is_valid {
            let obstacle = "the load is not known until the cluster has been settled for 5 seconds; try again later";
            return LoadPlan { swaps: Vec::new(), obstacles: vec![obstacle.to_owned()] };
        }
        let mut latest = LoadInterval::default();
        latest.add(self.workloads());
        self.plan_swaps(vec![latest], SlotSet::new())
    }

    /// Plans the migrations of swaps, and logs their reasons.
    pub(super) fn start_swaps(&mut self, swaps: &[SlotSwap]) {
        if swaps.is_empty() {
            return;
        }
        for swap in swaps {
            self.log_info(format!("rebalancing by load: {swap}"));
            self.balancer.chosen_ms.insert(swap.hot_slot, self.last_tick_ms);
        }
        self.balancer.moving = swaps.iter().map(|swap| swap.hot_slot).collect();
        // `replan` would start from the present owners, and thus discard the swaps.
        self.set_ring(with_swaps(&self.ring, swaps));
        self.place_replicas();
        self.plan.reset_backoffs();
        self.plan_migrations();
    }

    /// Cancels the moves of hot slots that have been aborted. They are optional, and another attempt would burden an overloaded node.
    pub(super) fn cancel_aborted_swaps(&mut self) {
        if self.balancer.aborted.is_empty() {
            return;
        }
        for slot in std::mem::take(&mut self.balancer.aborted) {
            self.log_info(format!(
                "rebalancing by load: the aborted move of {} is cancelled instead of retried",
                slot_name(slot)
            ));
        }
        // The new plan starts from the present owners, and restores the numbers of slots.
        self.replan();
    }

    /// Returns the latest reports of the members that may swap slots.
    fn workloads(&self) -> impl Iterator<Item = (&NodeId, &Workload)> {
        let sharing = self.members.iter().filter(|(_, it)| it.has_share() && !it.clock.is_wrong);
        sharing.map(|(id, member)| (id, &member.load.workload))
    }

    /// Returns whether the cluster is settled, all members answer, and no node is expected to return.
    fn is_steady(&self) -> bool {
        !self.are_decisions_paused()
            && self.absences.is_empty()
            && self.members.values().all(Member::can_migrate)
            && self.unsettled_reasons().is_empty()
    }

    /// Returns swaps that would have helped in every one of the `intervals`. The `excluded` slots do not move.
    fn plan_swaps(&self, mut intervals: Vec<LoadInterval>, mut excluded: SlotSet) -> LoadPlan {
        let mut swaps: Vec<SlotSwap> = Vec::new();
        let mut obstacles = Vec::new();
        while swaps.len() < SWAPS_MAX {
            let load =
                |id| intervals.iter().map(|it| self.per_weight(id, it.of(id).load)).sum::<f64>();
            let mut nodes: Vec<_> = self.workloads().map(|(id, _)| (load(id), id)).collect();
            nodes.sort_by(|a, b| a.0.total_cmp(&b.0));
            let nodes = nodes.into_iter().map(|(_, id)| id);
            // A node that already takes part in a swap receives nothing more, because its reported memory is about to change.
            let is_free = |id: &&NodeId| swaps.iter().all(|it| it.to != **id && it.from != **id);
            let targets: Vec<&NodeId> =
                nodes.clone().filter(is_free).take(CANDIDATES_MAX).collect();

            let weights: f64 =
                nodes.clone().map(|id| f64::from(self.members[id].info.weight)).sum();
            let means: Vec<f64> =
                intervals.iter().map(|it| it.total_load as f64 / weights).collect();
            let is_overloaded = |id: &&NodeId| {
                intervals.iter().zip(&means).all(|(interval, mean)| {
                    let sums = interval.of(id);
                    sums.busy_percent >= BUSY_PERCENT_MIN * interval.samples
                        && self.per_weight(id, sums.load) > OVERLOAD_FACTOR_MIN * mean
                })
            };
            let swap = nodes.rev().filter(is_overloaded).take(CANDIDATES_MAX).find_map(|from| {
                let swap = self.choose_swap(&intervals, from, &targets, &excluded);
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
        &self,
        intervals: &[LoadInterval],
        from: &NodeId,
        targets: &[&NodeId],
        excluded: &SlotSet,
    ) -> Result<SlotSwap, SwapObstacle> {
        let sum = |load: &dyn Fn(&LoadInterval) -> u64| intervals.iter().map(load).sum::<u64>();
        let is_worth_moving = |hot: &&SlotLoad| {
            self.ring.owner(hot.slot) == Some(from)
                && !excluded.contains(hot.slot)
                && intervals.iter().all(|it| {
                    // The slot must also be hotter than the average slot of the cluster. In a large cluster, a node has so few
                    // slots that each of them causes a large fraction of its load.
                    it.slot_load(from, hot.slot) * SLOT_COUNT as u64
                        >= HOT_FACTOR_MIN * it.total_load
                        && it.slot_load(from, hot.slot) as f64
                            >= SLOT_FRACTION_MIN * it.of(from).load as f64
                })
        };
        let reported = &self.members[from].load.workload.hot_slots;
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
                    let gap = self.per_weight(from, it.of(from).load)
                        - self.per_weight(to, it.of(to).load);
                    self.per_weight(to, it.slot_load(from, hot.slot)) <= GAP_FRACTION_MAX * gap
                })
            };
            for to in targets.iter().copied().filter(evens_out) {
                obstacle = SwapObstacle::NoRoom(hot.slot);
                if self.has_room_for(&self.members[to], hot)
                    && let Some(cold_slot) = self.cold_slot(intervals, hot.slot, to, from, excluded)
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
    fn per_weight(&self, id: &NodeId, load: u64) -> f64 {
        load as f64 / f64::from(self.members[id].info.weight.max(1))
    }

    /// Returns whether a member is healthy and has memory for a hot slot. The move is optional, so this is stricter than the target's
    /// own check.
    fn has_room_for(&self, target: &Member, hot: &SlotLoad) -> bool {
        let load = &target.load;
        let memory = &load.unevictable;
        let unevictable_bytes = match load.free_bytes {
            None => load.memory_bytes.max(load.used_bytes),
            Some(_) => {
                let id = &target.node().id;
                memory.used_bytes(self.slots.owned(id) + self.slots.replicated(id))
            }
        };
        let evicted_bytes = load.free_bytes.map_or(0, |free| hot.bytes.saturating_sub(free));
        let fits = !load.is_full
            && evicted_bytes <= memory.limit_bytes / 100 * EVICTED_PERCENT_MAX
            && unevictable_bytes.saturating_add(hot.bytes)
                <= memory.limit_bytes / 100 * UNEVICTABLE_PERCENT_MAX;
        let has_copy = self.slots.get(hot.slot).replicas.contains(target.node());
        !target.is_impaired() && (fits || has_copy)
    }

    /// Returns a slot of `owner` that is neither hot nor large, which `receiver` gets in exchange for `hot_slot`. A slot among the
    /// receiver's slots is preferred, because it keeps the ring short. So a slot that is no longer hot returns to its former owner.
    fn cold_slot(
        &self,
        intervals: &[LoadInterval],
        hot_slot: Slot,
        owner: &NodeId,
        receiver: &NodeId,
        excluded: &SlotSet,
    ) -> Option<Slot> {
        let mut excluded = excluded.clone();
        excluded.extend((0..).map_while(Slot::of_database));
        excluded.extend(self.members[owner].load.oversized_slots.iter().copied());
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
            neighbours.filter(|&it| self.ring.owner(it) == Some(id)).count()
        };
        let cold = self.ring.owners().filter(|&(slot, id)| id == owner && !excluded.contains(slot));
        cold.map(|(slot, _)| slot).max_by_key(|&slot| {
            (neighbours_at(slot, receiver), Reverse(neighbours_at(slot, owner)))
        })
    }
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

/// Returns the ring after some swaps.
pub(super) fn with_swaps(ring: &Ring, swaps: &[SlotSwap]) -> Ring {
    let moves = swaps.iter().flat_map(|it| [(it.hot_slot, &it.to), (it.cold_slot, &it.from)]);
    let moves: BTreeMap<Slot, &NodeId> = moves.collect();
    Ring::of_owners(|slot| moves.get(&slot).copied().or_else(|| ring.owner(slot)).cloned())
}

/// Returns `part` as a rounded percentage of `total`, or 0 if both are 0.
pub(super) fn percent(part: u64, total: u64) -> u64 {
    (part * 100 + total / 2) / total.max(1)
}

/// Returns the name of a slot for messages, with its unsharded database if it has one.
fn slot_name(slot: Slot) -> String {
    match slot.database() {
        Some(db) => format!("slot {slot} (unsharded database {db})"),
        None => format!("slot {slot}"),
    }
}
