//! Keeps the parts of a write from running twice when their responses are lost.
//!
//! A command on one slot is retried like any [forwarded command](crate::session::connection::failover). The part of another command
//! is known only to the owner that got it, so it is sent to that node again, with the same keys and the same id. The command's other
//! keys wait until no part is in doubt, because an owner could not tell a new part from a retried one.

use std::collections::BTreeMap;
use std::ops::Range;

use annulet_commands::Spec;
use annulet_resp::Error;
use annulet_ring::NodeRef;

use super::ReplyTarget;
use crate::durability::dedup::{DedupRequest, LostAttempts, SendTime};
use crate::exec::call::outcome_unknown;
use crate::peer::wire::dedup::{EncodedIds, IdsHeader};
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::routes::SlotOwner;
use crate::session::connection::state::ConnectionState;

/// The ids of one command's parts, and those of its parts that may or may not have run.
pub(super) struct WriteDoubts<'a> {
    shared: &'a ConnectionState,
    spec: &'static Spec,
    /// The index in the ids. The owners keep their records until the connection has answered the request with this index.
    index: ReplyIndex,
    has_one_slot: bool,
    /// When the current attempt was sent.
    sent: SendTime,
    /// The [number](crate::durability::dedup::RequestId::part) of the parts of the current attempt.
    part: u64,
    lost: Option<LostParts>,
}

/// The parts that are in doubt. They were all first sent in the same attempt.
struct LostParts {
    attempts: LostAttempts,
    /// The indices of their keys, each with the node to which it was sent.
    keys: BTreeMap<usize, NodeRef>,
    /// Why the latest response was lost.
    reason: String,
}

impl<'a> WriteDoubts<'a> {
    pub(super) fn new(
        shared: &'a ConnectionState,
        spec: &'static Spec,
        target: Option<ReplyTarget>,
    ) -> Self {
        // A command without a target is a step of a barrier, so the connection's next request is not answered before it has ended.
        let next_index = || {
            let replies = shared.replies.borrow();
            replies.end_if_waiting().unwrap_or(replies.first_missing())
        };
        let index = target.map_or_else(next_index, |it| it.index);
        let has_one_slot = target.is_some_and(|it| it.has_one_slot);
        Self { shared, spec, index, has_one_slot, sent: SendTime::default(), part: 0, lost: None }
    }

    /// Removes the keys for the next attempt from `todo`, and returns them. While parts are in doubt, these are only their keys.
    pub(super) fn next_keys(&self, todo: &mut Vec<usize>) -> Vec<usize> {
        match &self.lost {
            Some(lost) => todo.extract_if(.., |key| lost.keys.contains_key(key)).collect(),
            None => std::mem::take(todo),
        }
    }

    /// Returns the encoded id for an attempt that sends each of the `owners` its range of `keys`. It is empty if none is needed.
    ///
    /// # Errors
    /// Fails if a key of a part that is in doubt has got another owner, which cannot know whether the part has run.
    pub(super) fn begin_attempt(
        &mut self,
        keys: &[usize],
        owners: &[(SlotOwner, Range<usize>)],
    ) -> Result<EncodedIds, Error> {
        let shared = self.shared;
        let sent = shared.send_time();
        self.sent = sent;
        if self.has_one_slot {
            return Ok(shared.encode_ids(sent, std::iter::once(self.index)));
        }
        if !self.spec.is_write() {
            return Ok(EncodedIds::new());
        }
        if let Some(lost) = &self.lost {
            let is_unchanged = owners.iter().all(|(owner, range)| {
                let SlotOwner::Remote(route) = owner else { return false };
                keys[range.clone()].iter().all(|key| lost.keys.get(key) == Some(route.owner.peer()))
            });
            if !is_unchanged {
                return Err(self.unknown(&lost.reason));
            }
        }
        if self.lost.is_none() {
            self.part = shared.node.durability.dedup.new_part();
        }
        let answered_below = shared.replies.borrow().first_missing().min(self.index).get();
        let header = IdsHeader { client: shared.client_id, answered_below, sent, part: self.part };
        let lost = self.lost.as_ref().map(|it| Some(it.attempts));
        Ok(header.encode(std::iter::once(self.index.get()), lost.as_slice()))
    }

    /// Returns the id for the part that runs on this node, if it is a retry.
    pub(super) fn local_retry(&self) -> Option<DedupRequest> {
        debug_assert!(self.lost.is_none(), "a part that is in doubt would run on another node");
        self.shared.local_retry(self.index).filter(|_| self.has_one_slot)
    }

    /// Notes that the response of `owner` to the part with these `keys` was lost in the current attempt.
    ///
    /// # Errors
    /// Fails if the part is a write, and no retry `may_succeed`.
    pub(super) fn note_lost(
        &mut self,
        owner: &SlotOwner,
        keys: &[usize],
        reason: &str,
        may_succeed: bool,
    ) -> Result<(), Error> {
        if !self.spec.is_write() {
            return Ok(());
        }
        let (SlotOwner::Remote(route), true) = (owner, may_succeed) else {
            return Err(self.unknown(reason));
        };
        if self.has_one_slot {
            self.shared.note_in_doubt(self.index, self.spec, self.sent, reason);
            return Ok(());
        }
        let earlier = self.lost.take();
        let attempts = LostAttempts::add(earlier.as_ref().map(|it| it.attempts), self.sent);
        let mut all_keys = earlier.map(|it| it.keys).unwrap_or_default();
        all_keys.extend(keys.iter().map(|key| (*key, route.owner.peer().clone())));
        self.lost = Some(LostParts { attempts, keys: all_keys, reason: reason.to_owned() });
        Ok(())
    }

    /// Ends the doubts about the parts that have got a reply. `todo` has all keys that have not.
    pub(super) fn end_attempt(&mut self, todo: &[usize]) {
        if let Some(lost) = &mut self.lost {
            lost.keys = todo.iter().filter_map(|key| lost.keys.remove_entry(key)).collect();
        }
        self.lost.take_if(|it| it.keys.is_empty());
    }

    /// Returns whether a part may have run although it has no reply.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.lost.is_some() || self.has_one_slot && self.shared.local_retry(self.index).is_some()
    }

    /// Returns the error that replaces any other while parts are in doubt, because no error may say that they did not run. For a
    /// command on one slot, its barrier does that.
    pub(super) fn error(&self) -> Option<Error> {
        self.lost.as_ref().map(|it| self.unknown(&it.reason))
    }

    fn unknown(&self, reason: &str) -> Error {
        outcome_unknown(&self.shared.node.network, self.spec, reason)
    }
}
