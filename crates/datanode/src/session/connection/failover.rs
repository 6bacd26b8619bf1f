//! Makes a forwarded command run exactly once, even if its answer is lost (R18).
//!
//! Such a command is *in doubt*: it may or may not have run. It is retried at the node that owns its slot by then, which may be the
//! same node. That node fences the earlier attempts off, and [deduplicates](crate::durability::dedup) the retry. A former owner has
//! [a fence of its own](crate::state::slots::fence). If no retry is answered before the command's deadline, the client gets
//! `-INDETERMINATE`.

use std::collections::BTreeMap;

use annulet_commands::Spec;
use annulet_net::clock;

use super::replies::ReplyIndex;
use super::state::ConnectionState;
use crate::durability::dedup::{DedupRequest, LostAttempts, RequestId, SendTime};
use crate::peer::wire::dedup::{EncodedIds, IdsHeader};

/// A forwarded command whose response was lost, so that it may or may not have run.
#[derive(Clone)]
pub(crate) struct InDoubtRequest {
    /// The command that was forwarded. For a transaction this is the internal command `*exec`, which carries the whole transaction
    /// and, unlike EXEC, is flagged as a write.
    pub(crate) spec: &'static Spec,
    pub(crate) lost: LostAttempts,
    /// The reason why no response has arrived. It appears in the error for the client.
    pub(crate) reason: String,
}

/// The forwarded commands of one connection that may or may not have run, because their responses were lost. The key is the position
/// of each command's reply.
pub(crate) type InDoubtRequests = BTreeMap<ReplyIndex, InDoubtRequest>;

impl ConnectionState {
    /// Returns the current time and topology version, to be attached to a forwarded request. The slot's owner needs them to
    /// deduplicate a retry.
    pub(crate) fn send_time(&self) -> SendTime {
        SendTime { topology: self.node.topology.view().version(), boot_ms: clock::boot_millis() }
    }

    /// Returns whether a write is retried as soon as its link falls silent, because a replica may have its outcome. Otherwise only the
    /// owner has it. The write then waits until the link breaks, because the owner stores no large reply for a retry.
    pub(crate) fn retries_writes_on_silence(&self) -> bool {
        self.node.durability.replication.has_sync_replicas()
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
        let lost: Vec<Option<LostAttempts>> = match in_doubt.as_ref() {
            Some(attempts) => {
                commands.clone().map(|index| Some(attempts.get(&index)?.lost)).collect()
            }
            None => Vec::new(),
        };
        let header =
            IdsHeader { client: self.client_id, answered_below: answered_below.get(), sent };
        header.encode(commands.map(ReplyIndex::get), &lost)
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

    /// Records that the response to a command that was forwarded at `sent` was lost, so that the command may or may not have run.
    pub(crate) fn note_in_doubt(
        &self,
        reply_index: ReplyIndex,
        spec: &'static Spec,
        sent: SendTime,
        reason: &str,
    ) {
        let mut in_doubt = self.in_doubt.borrow_mut();
        let attempts = in_doubt.get_or_insert_default();
        let lost = LostAttempts::add(attempts.get(&reply_index).map(|it| it.lost), sent);
        attempts.insert(reply_index, InDoubtRequest { spec, lost, reason: reason.to_owned() });
    }

    /// Removes and returns the record that a forwarded command may have run although its response was lost. Returns `None` if the
    /// command has no such record. It is called when the command's outcome is final.
    pub(crate) fn take_in_doubt(&self, reply_index: ReplyIndex) -> Option<InDoubtRequest> {
        self.in_doubt.borrow_mut().as_mut()?.remove(&reply_index)
    }

    /// Returns the id that keeps a forwarded command from running twice when this node retries it locally. That happens if this node
    /// has taken over the slot in a failover. Returns `None` if every earlier attempt was answered.
    pub(crate) fn local_retry(&self, reply_index: ReplyIndex) -> Option<DedupRequest> {
        let lost = self.in_doubt.borrow().as_ref()?.get(&reply_index)?.lost;
        let id = RequestId {
            origin: self.node.topology.me().inc.0 as u64,
            client: self.client_id,
            index: reply_index.get(),
        };
        Some(DedupRequest { id, sent: lost.first, lost: Some(lost), ..DedupRequest::default() })
    }
}
