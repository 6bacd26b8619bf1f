//! Settles forwarded commands when the owner's response arrives, or when it is clear that none will.

use std::rc::Rc;

use annulet_cluster::mutant::{self, Mutant};
use annulet_net::clock;

use super::large_reply;
use crate::exec::accounting::RequestArgs;
use crate::exec::call::outcome_unknown;
use crate::exec::latency::Execution;
use crate::exec::wait_reason::WaitReason;
use crate::node::Node;
use crate::peer::wire::forward::{ForwardResponse, ForwardResult};
use crate::peer::{LargeAnswer, LinkResponse, PeerLink, ResponseHandler};
use crate::session::connection::features::{CORKED_BACKLOG_MAX, CORKED_BYTES_MAX, Cork};
use crate::session::connection::order::{CommandOrder, FrameId, FrameOutcome};
use crate::session::connection::state::ConnectionState;
use crate::state::stats::{CallReport, CauseKind};

/// Returns a counter that rises whenever the state of a slot on this node or the cluster topology changes.
pub(super) fn change(node: &Node) -> u64 {
    *node.slots.changes().borrow()
}

impl ResponseHandler for ConnectionState {
    fn answered(&self, id: usize, answer: LinkResponse<'_>) -> bool {
        match answer {
            LinkResponse::Results { response, received_ms } => {
                self.settle_frame(id, response, received_ms);
            }
            LinkResponse::Unsent(reason) => self.send_back(id, reason),
            LinkResponse::Unknown { reason, may_fail_over } => {
                self.give_up(id, reason, may_fail_over)
            }
            LinkResponse::Answer(_) => self.give_up(id, "unexpected response", true),
        }
        let has_ended = self
            .order()
            .frame(id)
            .is_none_or(|frame| frame.uncoalesced().all(|(_, it)| it.settled));
        self.wake_unless_corked(has_ended);
        has_ended
    }

    fn parked(self: Rc<Self>, id: usize, answer: LargeAnswer) {
        let order = self.order();
        if let Some((_, command)) =
            order.frame(id).and_then(|it| it.uncoalesced().nth(answer.index))
        {
            large_reply::fetch(&self, command.reply_index, 1, answer);
        }
    }

    fn note_progress(&self, id: usize, now_ms: u64) {
        self.order().note_frame_progress(id, now_ms);
    }

    fn is_repeatable(&self, id: usize) -> bool {
        let order = self.order();
        order.frame(id).is_none_or(|frame| {
            self.retries_writes_on_silence()
                || frame.commands.iter().all(|it| it.settled || !it.spec.is_write())
        })
    }

    fn note_overdue(&self) {
        if self.output.cork.replace(Cork::Off) == Cork::On {
            self.wake.raise();
            self.count();
        }
    }
}

impl ConnectionState {
    /// Records the value that this node's counter of slot and topology changes had when a command was tried. The lowest value is kept,
    /// so that the retry task notices every change since the oldest failed attempt.
    pub(super) fn tried_at(&self, change: u64) {
        self.routing.tried_at_change.set(self.routing.tried_at_change.get().min(change));
    }

    /// Handles another node's response to a batch of forwarded commands. Stores the replies, and queues the commands that did not run
    /// for a retry.
    fn settle_frame(&self, id: FrameId, response: ForwardResponse<'_>, received_ms: u64) {
        let mut order = self.order();
        let Some(frame) = order.frame_mut(id) else { return };
        let sent_ms = frame.timed_since_ms.take();
        let has_coalesced = frame.coalesced > 0;
        if response.has_replies() {
            if let Some(sent_ms) = sent_ms {
                frame.owner.queue_delay.add_sample(sent_ms, received_ms);
            }
            // The owner makes progress: the rest of a pipeline that it slows down must not time out.
            order.note_frame_progress(id, received_ms);
        }
        let commands_before = order.len();
        let bytes_before = self.replies.borrow().ready_bytes();
        let mut index = 0;
        for result in response.results() {
            // The response has no results for the commands that were left out of the message.
            while has_coalesced
                && order
                    .frame(id)
                    .and_then(|it| it.commands.get(index))
                    .is_some_and(|it| it.is_coalesced)
            {
                index += 1;
            }
            self.settle(&mut order, id, index, result, received_ms);
            index += 1;
        }
        let bytes = self.replies.borrow().ready_bytes() - bytes_before;
        self.note_replies(commands_before - order.len(), bytes);
    }

    /// Stores the reply to the command at `index` in the frame `id`, or queues the command for a retry if it did not run.
    #[inline]
    pub(super) fn settle(
        &self,
        order: &mut CommandOrder<Rc<PeerLink>>,
        id: FrameId,
        index: usize,
        result: ForwardResult<'_>,
        received_ms: u64,
    ) {
        let Some(sent) = order.unsettled(id, index) else { return };
        let settled = match result {
            ForwardResult::Reply { reply, report } => {
                let report = CallReport::decode(report).unwrap_or_default();
                self.record(sent.spec, &report, reply);
                if self.times.may_be_slow(received_ms)
                    && let Some(frame) = order.frame(id)
                {
                    let args = RequestArgs::Encoded(frame.request(index));
                    self.report_late_reply(
                        sent.reply_index,
                        sent.spec,
                        args,
                        Execution::of(&report),
                    );
                }
                // No limit counts the memory of a connection that has ended.
                let reply = if self.is_abandoned() { &[] } else { reply };
                self.replies.borrow_mut().fill(sent.reply_index, reply);
                FrameOutcome::Answered
            }
            ForwardResult::Deferred => return,
            ForwardResult::Again => FrameOutcome::Again,
            ForwardResult::NeedsOtherSlots => FrameOutcome::NeedsOtherSlots,
            ForwardResult::NotOwner | ForwardResult::Stalled(_) => {
                // The change counter is read before the topology. A change between the two reads then causes one more
                // attempt, and is never missed.
                self.tried_at(change(&self.node));
                match order.frame(id).map(|frame| frame.topology) {
                    Some(topology) if topology == self.node.topology.view().version() => {
                        FrameOutcome::Stalled(result.wait_reason())
                    }
                    Some(_) | None => FrameOutcome::Again,
                }
            }
            ForwardResult::Overloaded => {
                self.tried_at(change(&self.node));
                // Backpressure: the owner is up, and the commands that wait there end.
                order.note_frame_progress(id, clock::boot_millis());
                FrameOutcome::Stalled(WaitReason::Overloaded)
            }
            ForwardResult::Malformed => {
                self.tried_at(change(&self.node));
                FrameOutcome::Stalled(WaitReason::Unreachable(
                    "it does not know the command".to_owned(),
                ))
            }
        };
        order.settle(id, index, settled);
    }

    /// Wakes the connection's loop after a response, unless it is [corked](Cork) and still waits for other responses. `is_final` says
    /// whether the response has settled all commands of this connection that waited for it.
    pub(super) fn wake_unless_corked(&self, is_final: bool) {
        let may_stay_corked = self.output.cork.get() == Cork::On
            && is_final
            && self.replies.borrow().ready_bytes() < CORKED_BYTES_MAX;
        if may_stay_corked && self.order().only_awaits_responses() {
            return;
        }
        // The loop starts the rest of a short backlog, and decides again then.
        if !(may_stay_corked
            && self.order().is_backlog_due()
            && self.order().len() <= CORKED_BACKLOG_MAX)
        {
            self.output.cork.set(Cork::Off);
        }
        self.wake.raise();
        self.count();
    }

    /// Queues the commands of a batch for a retry, after the batch could not be sent to the node that owns their slots. None of the
    /// commands has run.
    fn send_back(&self, id: FrameId, reason: &str) {
        self.tried_at(change(&self.node));
        let mut order = self.order();
        self.note_unreachable(&order, id);
        for (index, _) in order.all_unsettled(id) {
            order.settle(
                id,
                index,
                FrameOutcome::Stalled(WaitReason::Unreachable(reason.to_owned())),
            );
        }
    }

    /// Notes that the commands of a frame have waited for a node that cannot be reached.
    fn note_unreachable(&self, order: &CommandOrder<Rc<PeerLink>>, id: FrameId) {
        if let Some(frame) = order.frame(id) {
            let owner = frame.owner.peer().id.clone();
            self.node.stats.delays.note(CauseKind::Node, Some(owner), frame.since_ms);
        }
    }

    /// Handles a batch of forwarded commands whose response was lost, so that the commands may have run. Reads that are safe to repeat
    /// are tried again. The other commands are retried with their ids, unless the owner has given them up.
    fn give_up(&self, id: FrameId, reason: &str, may_fail_over: bool) {
        self.tried_at(change(&self.node));
        let mut order = self.order();
        let retryable = order
            .frame(id)
            .filter(|_| may_fail_over && !mutant::is(Mutant::M92))
            .and_then(|it| it.retryable_since);
        for (index, command, again) in order.all_unknown(id) {
            let stalled = FrameOutcome::Stalled(WaitReason::Unreachable(reason.to_owned()));
            let settled = match retryable {
                _ if again => stalled,
                Some(sent) => {
                    self.note_in_doubt(command.reply_index, command.spec, sent, reason);
                    stalled
                }
                None => {
                    self.fail(
                        command.reply_index,
                        command.spec,
                        order.frame(id).map_or(&[], |frame| frame.request(index)),
                        &outcome_unknown(&self.node.network, command.spec, reason),
                    );
                    FrameOutcome::Answered
                }
            };
            order.settle(id, index, settled);
        }
    }
}
