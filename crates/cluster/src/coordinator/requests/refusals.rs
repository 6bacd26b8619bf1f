//! Remembers for the status the refused registrations that an operator has to know of.

use std::collections::BTreeMap;

use annulet_ring::NodeId;

use crate::coordinator::state::Cluster;
use crate::message::Refusal;

/// How long the status shows a refusal, in milliseconds. A running node repeats its registration much sooner.
const REFUSAL_SHOWN_MS: u64 = 10_000;
/// The largest number of refusals that the status shows.
const REFUSALS_MAX: usize = 16;

/// The latest refusal of each node that the status shows: until when it is shown, its code, and its reason.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct RecentRefusals(BTreeMap<NodeId, (u64, Refusal, String)>);

impl RecentRefusals {
    /// Records a refusal, and returns whether its reason is new.
    pub(super) fn record(
        &mut self,
        now_ms: u64,
        id: &NodeId,
        refusal: Refusal,
        reason: &str,
    ) -> bool {
        self.0.retain(|_, (until_ms, ..)| now_ms < *until_ms);
        let is_new = self.0.remove(id).is_none_or(|(.., earlier)| earlier != reason);
        if self.0.len() < REFUSALS_MAX {
            self.0.insert(id.clone(), (now_ms + REFUSAL_SHOWN_MS, refusal, reason.to_owned()));
        }
        is_new
    }

    /// Forgets the refusal of a node that has been accepted.
    pub(super) fn remove(&mut self, id: &NodeId) {
        self.0.remove(id);
    }

    /// Returns a dead node that was recently told to keep its data directory, because that may have the last copy of some slots.
    pub(super) fn last_copy_holder(&self, cluster: &Cluster) -> Option<&NodeId> {
        let found = self.0.iter().find(|(id, (until_ms, refusal, _))| {
            *refusal == Refusal::Suspended
                && cluster.last_tick_ms < *until_ms
                && !cluster.members.contains_key(*id)
        });
        found.map(|(id, _)| id)
    }

    /// Returns a warning for each recent refusal.
    pub(crate) fn warnings(&self, now_ms: u64) -> impl Iterator<Item = String> {
        let recent = self.0.iter().filter(move |(_, (until_ms, ..))| now_ms < *until_ms);
        recent.map(|(id, (.., reason))| {
            format!("{id} is refused: {}", reason.replace(char::is_control, " "))
        })
    }
}
