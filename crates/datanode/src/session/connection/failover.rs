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
    /// The command that was forwarded. For a transaction this is the internal command `*exec`, which carries the whole transaction
    /// and, unlike EXEC, is flagged as a write.
    pub(crate) spec: &'static Spec,
    pub(crate) slot: Slot,
    /// The node to which the command was last sent.
    pub(crate) owner: NodeRef,
    /// The time at which the command's first unanswered attempt was sent.
    pub(crate) sent: SendTime,
    /// The reason why no response has arrived. It appears in the error for the client.
    pub(crate) reason: String,
}

/// The forwarded commands of one connection that may or may not have run, because their responses were lost. The key is the position
/// of each command's reply.
pub(crate) type InDoubtRequests = BTreeMap<ReplyIndex, InDoubtRequest>;

impl ConnectionState {
    /// Returns the current time and topology version, to be attached to a forwarded request. After a failover, the slot's new owner
    /// needs them to deduplicate a retry. Returns `None` if the request would not be retried after a failover anyway.
    pub(crate) fn retryable_send_time(&self) -> Option<SendTime> {
        let is_retryable =
            self.node.durability.replication.allows_retries() || self.in_doubt.borrow().is_some();
        is_retryable.then(|| SendTime {
            topology: self.node.topology.view().version(),
            boot_ms: clock::boot_millis(),
        })
    }

    /// Encodes an id for each command that is about to be forwarded, so that the receiving node can recognise a retry and not run it
    /// twice. An id consists of the client's id and the position of the command's reply.
    pub(crate) fn encode_ids(
        &self,
        sent: SendTime,
        commands: impl Iterator<Item = ReplyIndex> + Clone,
    ) -> EncodedIds {
        let answered_below = self.replies.borrow().first_missing();
        debug_assert!(
            commands.clone().all(|index| index >= answered_below),
            "a command is forwarded although it has been answered"
        );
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

    /// Asserts that a command which may have run is forwarded again only with an id for deduplication. `ids` has the encoded ids that
    /// are sent with `commands`. Does nothing in a release build.
    #[inline(always)]
    pub(crate) fn debug_assert_retries_have_ids(
        &self,
        commands: impl IntoIterator<Item = ReplyIndex>,
        ids: &[u8],
    ) {
        let is_in_doubt =
            |index| self.in_doubt.borrow().as_ref().is_some_and(|it| it.contains_key(&index));
        debug_assert!(
            !ids.is_empty() || !commands.into_iter().any(is_in_doubt),
            "a command that may have run is sent again without an id"
        );
    }

    /// Records that the response to a forwarded command was lost, so that the command may or may not have run. If the response to an
    /// earlier attempt was lost too, the send time of that earlier attempt is kept.
    pub(crate) fn note_in_doubt(&self, reply_index: ReplyIndex, mut attempt: InDoubtRequest) {
        let mut in_doubt = self.in_doubt.borrow_mut();
        let attempts = in_doubt.get_or_insert_default();
        attempt.sent = attempts.get(&reply_index).map_or(attempt.sent, |first| first.sent);
        attempts.insert(reply_index, attempt);
    }

    /// Removes and returns the record that a forwarded command may have run although its response was lost. Returns `None` if the
    /// command has no such record. It is called when the command's outcome is final.
    pub(crate) fn take_in_doubt(&self, reply_index: ReplyIndex) -> Option<InDoubtRequest> {
        self.in_doubt.borrow_mut().as_mut()?.remove(&reply_index)
    }

    /// Returns `Some` if the connection's commands on `slot` must wait for a failover. This is so if the response to a forwarded
    /// command was lost and the same node still owns the slot, because that node may still run the command. The text says why the
    /// response was lost.
    pub(crate) fn pending_failover_reason(&self, slot: Slot) -> Option<String> {
        let in_doubt = self.in_doubt.borrow();
        let mut attempts = in_doubt.as_ref()?.values();
        let view = self.node.topology.view();
        attempts
            .find(|it| it.slot == slot && view.owner(slot) == Some(&it.owner))
            .map(|it| it.reason.clone())
    }

    /// Returns the id that keeps a forwarded command from running twice when this node retries it locally. That happens if this node
    /// has taken over the slot in a failover. Returns `None` if every earlier attempt was answered.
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
