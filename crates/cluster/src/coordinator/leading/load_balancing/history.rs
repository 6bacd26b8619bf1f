//! Sums the workloads that the members report over intervals.

use std::collections::{BTreeMap, VecDeque};

use annulet_ring::{NodeId, Slot};

use crate::message::Workload;

/// A node has to be overloaded for this many intervals in a row before its slots move by themselves.
pub(super) const INTERVALS: usize = 5;

/// The sums of one member's samples in an interval.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct LoadSums {
    pub(super) busy_percent: u64,
    pub(super) load: u64,
    pub(super) slot_loads: BTreeMap<Slot, u64>,
}

/// The loads of all members in one interval. Each sample covers all members, so their sums can be compared directly.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct LoadInterval {
    pub(super) samples: u64,
    /// The load of all members together.
    pub(super) total_load: u64,
    nodes: BTreeMap<NodeId, LoadSums>,
}

impl LoadInterval {
    /// Adds one sample.
    pub(super) fn add<'a>(&mut self, workloads: impl Iterator<Item = (&'a NodeId, &'a Workload)>) {
        self.samples += 1;
        for (id, workload) in workloads {
            let sums = self.nodes.entry(id.clone()).or_default();
            sums.busy_percent += u64::from(workload.busy_percent);
            sums.load += u64::from(workload.load);
            self.total_load += u64::from(workload.load);
            for hot in &workload.hot_slots {
                *sums.slot_loads.entry(hot.slot).or_default() += u64::from(hot.load);
            }
        }
    }

    /// Returns the sums of a member, which are 0 if it has not been sampled.
    pub(super) fn of(&self, id: &NodeId) -> &LoadSums {
        static IDLE: LoadSums = LoadSums { busy_percent: 0, load: 0, slot_loads: BTreeMap::new() };
        self.nodes.get(id).unwrap_or(&IDLE)
    }

    /// Returns the load that a slot has caused on a member. It is 0 if the slot was not hot.
    pub(super) fn slot_load(&self, id: &NodeId, slot: Slot) -> u64 {
        self.of(id).slot_loads.get(&slot).copied().unwrap_or(0)
    }

    /// Changes the loads to what they would have been if `to` had owned a slot of `from`.
    pub(super) fn transfer(&mut self, slot: Slot, from: &NodeId, to: &NodeId) {
        let Some(source) = self.nodes.get_mut(from) else { return };
        let load = source.slot_loads.remove(&slot).unwrap_or(0);
        source.load = source.load.saturating_sub(load);
        self.nodes.entry(to.clone()).or_default().load += load;
    }
}

/// The loads since the cluster last changed.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct LoadHistory {
    /// The number of migration attempts when this history began. A further attempt makes the history obsolete.
    pub(super) attempts: u64,
    /// The time from which the members' reports describe the present owners of the slots.
    pub(super) valid_from_ms: u64,
    pub(super) next_sample_ms: u64,
    pub(super) current: LoadInterval,
    /// The latest complete intervals, the oldest first. There are at most [`INTERVALS`].
    pub(super) complete: VecDeque<LoadInterval>,
}

impl LoadHistory {
    /// Completes the current interval, and begins the next one.
    pub(super) fn end_interval(&mut self) {
        if self.complete.len() == INTERVALS {
            self.complete.pop_front();
        }
        self.complete.push_back(std::mem::take(&mut self.current));
    }
}
