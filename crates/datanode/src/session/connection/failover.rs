//! Makes a forwarded command run exactly once, even if its owner fails before it has answered (R18).
//!
//! Such a command is *in doubt*: it may or may not have run. It is retried only when its slot has a new owner. Until then the
//! first attempt may still take effect, and from then on that attempt is [fenced](crate::state::slots::fence) off. The new owner
//! [deduplicates](crate::durability::dedup) the retry. If the command cannot be retried before its deadline, the client gets
//! `-INDETERMINATE`.

use std::collections::BTreeMap;

use annulet_commands::Spec;
use annulet_net::clock;
use annulet_ring::{NodeRef, Slot};

use super::replies::ReplyIndex;
use super::state::ConnectionState;
use crate::durability::dedup::{DedupRequest, RequestId, SendTime};
use crate::peer::wire::dedup::{EncodedIds, IdsHeader};

/// A forwarded command whose response was lost, so that it may or may not have run.
#[derive(Clone)]
pub(crate) struct InDoubtRequest {
    /// The command that was sent. For a transaction this is the internal `*exec`, which counts as a write although EXEC does
    /// not.
    pub(crate) spec: &'static Spec,
    pub(crate) slot: Slot,
    /// The node to which the command was last sent.
    pub(crate) owner: NodeRef,
    /// The time at which the command's first unanswered attempt was sent.
    pub(crate) sent: SendTime,
    /// The reason why no response has arrived. It appears in the error for the client.
    pub(crate) reason: String,
}

/// The commands of one connection that are in doubt, by the places of their replies.
pub(crate) type InDoubtRequests = BTreeMap<ReplyIndex, InDoubtRequest>;

impl ConnectionState {
    /// Returns the send time to attach to a request that is sent now. Returns `None` if the request could not be retried after a
    /// failover anyway.
    pub(crate) fn retryable_send_time(&self) -> Option<SendTime> {
        let is_retryable =
            self.node.durability.replication.allows_retries() || self.in_doubt.borrow().is_some();
        is_retryable.then(|| SendTime {
            topology: self.node.topology.view().version(),
            boot_ms: clock::boot_millis(),
        })
    }

    /// Encodes the ids by which an owner recognises retries of these commands. Each command is identified by the place of its
    /// reply.
    pub(crate) fn encode_ids(
        &self,
        sent: SendTime,
        commands: impl Iterator<Item = ReplyIndex> + Clone,
    ) -> EncodedIds {
        let answered_below = self.replies.borrow().first_missing();
        let mut in_doubt = self.in_doubt.borrow_mut();
        if let Some(attempts) = in_doubt.as_mut() {
            attempts.retain(|index, _| *index >= answered_below);
        }
        in_doubt.take_if(|attempts| attempts.is_empty());
        let first_attempts: Vec<Option<SendTime>> = match in_doubt.as_ref() {
            Some(attempts) => {
                commands.clone().map(|index| Some(attempts.get(&index)?.sent)).collect()
            }
            None => Vec::new(),
        };
        let header =
            IdsHeader { client: self.client_id, answered_below: answered_below.get(), sent };
        header.encode(commands.map(ReplyIndex::get), &first_attempts)
    }

    /// Records that the response to a command was lost. If an earlier attempt was lost too, the send time of that attempt is
    /// kept.
    pub(crate) fn note_in_doubt(&self, reply_index: ReplyIndex, mut attempt: InDoubtRequest) {
        let mut in_doubt = self.in_doubt.borrow_mut();
        let attempts = in_doubt.get_or_insert_default();
        attempt.sent = attempts.get(&reply_index).map_or(attempt.sent, |first| first.sent);
        attempts.insert(reply_index, attempt);
    }

    /// Removes and returns the record of a command's lost attempt, if there is one. It is called when the command's outcome is
    /// final.
    pub(crate) fn take_in_doubt(&self, reply_index: ReplyIndex) -> Option<InDoubtRequest> {
        self.in_doubt.borrow_mut().as_mut()?.remove(&reply_index)
    }

    /// Checks whether a lost attempt on `slot` may still take effect, because the slot has the same owner as then. If so, no
    /// command may be sent for the slot yet, and the reason for the loss is returned.
    pub(crate) fn pending_failover_reason(&self, slot: Slot) -> Option<String> {
        let in_doubt = self.in_doubt.borrow();
        let mut attempts = in_doubt.as_ref()?.values();
        let view = self.node.topology.view();
        attempts
            .find(|it| it.slot == slot && view.owner(slot) == Some(&it.owner))
            .map(|it| it.reason.clone())
    }

    /// Returns the id with which a retried command is deduplicated when it runs on this node. Returns `None` if the command is
    /// not a retry.
    pub(crate) fn local_retry(&self, reply_index: ReplyIndex) -> Option<DedupRequest> {
        let sent = self.in_doubt.borrow().as_ref()?.get(&reply_index)?.sent;
        let id = RequestId {
            origin: self.node.topology.me().inc.0 as u64,
            client: self.client_id,
            index: reply_index.get(),
        };
        Some(DedupRequest { id, sent, first_attempt: Some(sent), ..DedupRequest::default() })
    }
}
