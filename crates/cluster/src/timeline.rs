//! The timeline history of a cluster, which exposes a fork after the NameNode's store was lost or restored from a backup (R21).
//!
//! Epochs and versions cannot do that: two NameNodes that start from copies of one store issue the same numbers.

use std::collections::BTreeSet;

use annulet_ring::Epoch;
use serde::{Deserialize, Serialize};

/// The largest number of timelines in a history; older ones are dropped.
const TIMELINES_MAX: usize = 64;

/// The decisions of one NameNode process since it first promoted a copy or emptied a slot, and all later ones. Only clusters with data
/// directories have timelines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timeline {
    /// The decisions of this timeline have higher epochs than this one, and all earlier decisions do not.
    pub epoch: Epoch,
    /// The topology version before it began: all later ones have this timeline in their history.
    pub version: u64,
    /// The random number of that NameNode's start.
    pub instance: u64,
}

/// The latest timelines that have led to a topology, ordered by their epochs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimelineHistory(BTreeSet<Timeline>);

impl TimelineHistory {
    /// Whether no timeline has begun.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the NameNode process with this instance number has begun a timeline.
    pub fn has_instance(&self, instance: u64) -> bool {
        self.0.iter().any(|it| it.instance == instance)
    }

    /// Adds a timeline.
    pub fn insert(&mut self, timeline: Timeline) {
        self.0.insert(timeline);
        if self.0.len() > TIMELINES_MAX {
            self.0.pop_first();
        }
    }

    /// Adds the timelines of another history.
    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|&timeline| self.insert(timeline));
    }

    /// Returns the first timeline of this history that `other` lacks. Timelines that `other` may have dropped do not count.
    pub fn first_not_in(&self, other: &Self) -> Option<Timeline> {
        let oldest_kept = other.0.first().filter(|_| other.0.len() >= TIMELINES_MAX);
        self.0.difference(&other.0).find(|&it| Some(it) > oldest_kept).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(n: u64) -> Timeline {
        Timeline { epoch: Epoch(n), version: n, instance: n }
    }

    fn history(epochs: impl IntoIterator<Item = u64>) -> TimelineHistory {
        let mut history = TimelineHistory::default();
        epochs.into_iter().for_each(|n| history.insert(timeline(n)));
        history
    }

    #[test]
    fn a_history_branches_off_at_its_first_timeline_that_the_other_lacks() {
        let left = history([1, 5, 6]);
        let right = history([1, 4]);
        assert_eq!(left.first_not_in(&right), Some(timeline(5)));
        assert_eq!(right.first_not_in(&left), Some(timeline(4)));
        assert_eq!(history([1]).first_not_in(&left), None);
    }

    #[test]
    fn dropped_timelines_are_no_branch() {
        let early = history(1..10);
        let late = history(1..200);
        assert_eq!(late.0.len(), TIMELINES_MAX);
        assert_eq!(early.first_not_in(&late), None);
        assert_eq!(late.first_not_in(&early), Some(timeline(136)));
    }
}
