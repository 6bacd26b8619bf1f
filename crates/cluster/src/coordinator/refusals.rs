//! Refuses registrations, and remembers for the status the refusals that an operator has to know of.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, NodeRef};

use super::{Coordinator, Effect, LinkId};
use crate::message::{Refusal, ToNode};

/// How long the status shows a refusal, in milliseconds. A running node repeats its registration much sooner.
const REFUSAL_SHOWN_MS: u64 = 10_000;
/// The largest number of refusals that the status shows.
const REFUSALS_MAX: usize = 16;

/// The latest refusal of each node that the status shows: when it was sent, its code, and its reason.
pub(super) type RecentRefusals = BTreeMap<NodeId, (u64, Refusal, String)>;

impl Coordinator {
    /// Refuses a node, logs that, and closes its link.
    pub(super) fn refuse(
        &mut self,
        link: LinkId,
        node: &NodeRef,
        refusal: Refusal,
        reason: String,
    ) {
        self.log_info(format!("{node}: refused: {reason}"));
        self.send_refusal(link, refusal, reason);
    }

    /// Refuses a node that may have data which the cluster lacks. The status shows a warning for as long as the node keeps trying.
    pub(super) fn refuse_with_warning(
        &mut self,
        link: LinkId,
        node: &NodeRef,
        refusal: Refusal,
        reason: String,
    ) {
        let now_ms = self.last_tick_ms;
        self.refusals.retain(|_, (at_ms, ..)| now_ms < *at_ms + REFUSAL_SHOWN_MS);
        if self.refusals.remove(&node.id).is_none_or(|(.., earlier)| earlier != reason) {
            self.log_warning(format!("{node}: refused: {reason}"));
        }
        if self.refusals.len() < REFUSALS_MAX {
            self.refusals.insert(node.id.clone(), (now_ms, refusal, reason.clone()));
        }
        self.send_refusal(link, refusal, reason);
    }

    /// Refuses a node without a line in the log, and closes its link.
    pub(super) fn send_refusal(&mut self, link: LinkId, refusal: Refusal, reason: String) {
        self.send(link, ToNode::Refused { refusal, reason });
        self.then(Effect::CloseLink(link));
    }

    /// Returns a dead node that was recently told to keep its data directory, because that may have the last copy of some slots.
    pub(super) fn last_copy_holder(&self) -> Option<&NodeId> {
        let mut refusals = self.refusals.iter();
        let found = refusals.find(|(id, (at_ms, refusal, _))| {
            *refusal == Refusal::Suspended
                && self.last_tick_ms < at_ms + REFUSAL_SHOWN_MS
                && !self.members.contains_key(*id)
        });
        found.map(|(id, _)| id)
    }

    /// Returns a warning for each recent refusal.
    pub(super) fn refusal_warnings(&self) -> impl Iterator<Item = String> {
        let recent = self
            .refusals
            .iter()
            .filter(|(_, (at_ms, ..))| self.last_tick_ms < at_ms + REFUSAL_SHOWN_MS);
        recent.map(|(id, (.., reason))| {
            format!("{id} is refused: {}", reason.replace(char::is_control, " "))
        })
    }
}
