//! Retries forwarded commands whose owner has failed before it answered, so that they run exactly once (R18).
//!
//! A command is retried only when its slot has another owner: until then the first attempt may still take effect, and from then on it
//! is [fenced](crate::state::slots::fence). The new owner [deduplicates](crate::durability::dedup) the retry. A command that cannot be retried
//! in time gets `-INDETERMINATE`.

use std::collections::BTreeMap;

use annulet_commands::Spec;
use annulet_net::clock;
use annulet_ring::{NodeRef, Slot};

use super::replies::ReplyIndex;
use super::state::ConnectionState;
use crate::durability::dedup::{DedupRequest, RequestId, SendTime};
use crate::peer::wire::dedup::{EncodedIds, IdsHeader};

/// An attempt whose answer was lost.
#[derive(Clone)]
pub(crate) struct InDoubtRequest {
    /// The command that was sent. For EXEC this is `*exec`, which is a write although EXEC is not.
    pub(crate) spec: &'static Spec,
    pub(crate) slot: Slot,
    /// The node to which the command was last sent.
    pub(crate) owner: NodeRef,
    /// When it was sent for the first time that had no answer.
    pub(crate) sent: SendTime,
    /// Why there is no answer.
    pub(crate) reason: String,
}

/// The commands of one connection that may have run, by their replies.
pub(crate) type InDoubtRequests = BTreeMap<ReplyIndex, InDoubtRequest>;

impl ConnectionState {
    /// Returns the time for a request that is sent now, if it could be retried after a failover.
    pub(crate) fn retryable_send_time(&self) -> Option<SendTime> {
        let is_retryable =
            self.node.durability.replication.allows_retries() || self.in_doubt.borrow().is_some();
        is_retryable.then(|| SendTime {
            topology: self.node.topology.view().version(),
            boot_ms: clock::boot_millis(),
        })
    }

    /// Encodes the ids of the commands with these replies.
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

    /// Notes that a command may have run.
    pub(crate) fn note_in_doubt(&self, reply_index: ReplyIndex, mut attempt: InDoubtRequest) {
        let mut in_doubt = self.in_doubt.borrow_mut();
        let attempts = in_doubt.get_or_insert_default();
        attempt.sent = attempts.get(&reply_index).map_or(attempt.sent, |first| first.sent);
        attempts.insert(reply_index, attempt);
    }

    /// Forgets the lost attempt of a command whose outcome is settled, and returns it.
    pub(crate) fn take_in_doubt(&self, reply_index: ReplyIndex) -> Option<InDoubtRequest> {
        self.in_doubt.borrow_mut().as_mut()?.remove(&reply_index)
    }

    /// Returns why no command on a slot may be sent yet: an earlier attempt on it may still take effect.
    pub(crate) fn pending_failover_reason(&self, slot: Slot) -> Option<String> {
        let in_doubt = self.in_doubt.borrow();
        let mut attempts = in_doubt.as_ref()?.values();
        let view = self.node.topology.view();
        attempts
            .find(|it| it.slot == slot && view.owner(slot) == Some(&it.owner))
            .map(|it| it.reason.clone())
    }

    /// Returns the id of a retry that runs on this node; `None` if the command is no retry.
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
