//! The replies of a connection whose commands have run on this node, but which may not be sent yet.
//!
//! Such a reply waits for its [hold](crate::gated): for replicas, for the log, or for its invalidations to reach the other nodes.
//! The connection runs its next requests meanwhile. A held reply keeps its place in the connection's queue of replies.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use annulet_cluster::gate::Ticket;
use annulet_commands::Spec;
use annulet_net::clock;
use annulet_ring::Slot;
use bytes::{Buf, BytesMut};

use super::replies::ReplyIndex;
use super::state::{ConnectionState, encode};
use crate::durability::TicketWait;
use crate::exec::accounting::RequestArgs;
use crate::exec::latency::Execution;
use crate::gated::{Executed, Hold, ReplyState, failure_error};
use crate::state::stats::CauseKind;

/// When no reply is held back for an acknowledgement any more, a connection keeps the buffers for such replies only if they take at
/// most this many bytes.
const KEPT_BYTES_MAX: usize = 8192;

/// The replies of one connection that may not be sent yet, although their commands have run. They wait until the replicas or the disk
/// have acknowledged the changes, or until CLIENT TRACKING invalidations have reached the other nodes.
#[derive(Default)]
pub(crate) struct HeldReplies {
    /// The replies, in the order in which their commands ran.
    queue: VecDeque<HeldReply>,
    /// The bytes of all replies in `queue`, one after another.
    bytes: BytesMut,
    /// An excerpt of the request of each reply in `queue`, for the slow log.
    excerpts: BytesMut,
    /// The changes that the replicas and the disk must acknowledge for all replies in `queue` together. By waiting for all of them at
    /// once, the connection is woken only once for a whole pipeline.
    ticket: Ticket,
    wait: TicketWait,
    /// The slot of the latest write in `queue` that the replicas or the disk have to acknowledge.
    write_slot: Option<Slot>,
    /// Completes when the CLIENT TRACKING invalidations of the first reply's command have reached the other nodes. It is set only
    /// while that reply waits for nothing else.
    arrival: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

struct HeldReply {
    reply_index: ReplyIndex,
    /// The length of the reply in [`HeldReplies::bytes`].
    length: usize,
    /// The length of the request's excerpt in [`HeldReplies::excerpts`].
    excerpt_length: usize,
    spec: &'static Spec,
    execution: Execution,
    ran_ms: u64,
    /// Whether the reply has also had to wait for its invalidations to reach the other nodes.
    has_awaited_messages: bool,
    hold: Hold,
}

/// The request whose reply is to be held.
#[derive(Clone, Copy)]
pub(crate) struct HeldRequest<'a> {
    /// The first of its slots.
    pub(crate) slot: Option<Slot>,
    pub(crate) spec: &'static Spec,
    pub(crate) args: RequestArgs<'a>,
    pub(crate) execution: Execution,
    /// When the command ran, in milliseconds since boot.
    pub(crate) ran_ms: u64,
}

impl HeldReplies {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.capacity()
            + self.excerpts.capacity()
            + self.queue.capacity() * size_of::<HeldReply>()
    }
}

impl ConnectionState {
    /// Returns whether this connection may send the reply of a command that has run. The caller passes a held reply to
    /// [`hold`](Self::hold).
    #[inline(always)]
    pub(crate) fn reply_state<'e>(&self, executed: &'e Executed) -> ReplyState<'e> {
        match executed.reply_state() {
            ReplyState::Held(report, hold)
                if hold.ticket.is_empty() && !self.node.pubsub.broker.has_trackers() =>
            {
                // The command has published messages, but no invalidations. Only the connection's next command waits for them.
                self.note_published(hold.last_message);
                ReplyState::Ready(report)
            }
            state => state,
        }
    }

    /// Returns the slot of a write of this connection that a failure of this node could still undo, if its commands have to keep their order.
    /// A later write must not take effect anywhere that would survive that failure (R38).
    #[inline]
    pub(crate) fn held_write(&self) -> Option<Slot> {
        self.held.borrow().as_ref()?.write_slot.filter(|_| self.is_ordered())
    }

    /// Holds back the reply for `reply_index` until the acknowledgements that `hold` names have arrived from replicas, the disk or
    /// other nodes.
    #[inline(never)]
    pub(crate) fn hold(
        &self,
        reply_index: ReplyIndex,
        request: HeldRequest<'_>,
        hold: &Hold,
        reply: &[u8],
    ) {
        debug_assert!(
            reply_index >= self.replies.borrow().first_missing(),
            "a reply is held after its place in the queue of replies has been passed"
        );
        let mut held = self.held.borrow_mut();
        let held = held.get_or_insert_default();
        let HeldRequest { slot, spec, args, execution, ran_ms } = request;
        if spec.is_write() && !hold.ticket.is_empty() {
            held.write_slot = slot;
        }
        let excerpt_start = held.excerpts.len();
        args.write_excerpt(&mut held.excerpts);
        held.queue.push_back(HeldReply {
            reply_index,
            length: reply.len(),
            excerpt_length: held.excerpts.len() - excerpt_start,
            spec,
            execution,
            ran_ms,
            has_awaited_messages: false,
            hold: hold.clone(),
        });
        held.bytes.extend_from_slice(reply);
        held.ticket.merge(&hold.ticket);
        self.held_count.set(held.queue.len());
        self.replies.borrow_mut().set_held_bytes(held.bytes.len());
    }

    /// Moves the replies that no longer wait for an acknowledgement to the connection's reply queue. If a replica or the disk has
    /// failed to acknowledge a command's changes, the reply is replaced by an error.
    #[inline(never)]
    pub(crate) fn release_held(&self) {
        let mut slot = self.held.borrow_mut();
        let mut replies = self.replies.borrow_mut();
        let Some(held) = slot.as_mut() else { return };
        let has_all_passed = self.node.durability.gate.check(&held.ticket) == Poll::Ready(Ok(()));
        held.arrival = None;
        let now_ms = clock::boot_millis();
        while let Some(first) = held.queue.front_mut() {
            let outcome = if has_all_passed {
                Poll::Ready(Ok(()))
            } else {
                self.node.durability.gate.check(&first.hold.ticket)
            };
            match outcome {
                Poll::Pending => break,
                Poll::Ready(Ok(())) => {
                    let number = first.hold.last_message_number(&self.node.pubsub);
                    first.hold.last_message = number;
                    let channels = &self.node.pubsub.broker;
                    if number > 0 && channels.has_trackers() && !channels.has_arrived(number) {
                        first.has_awaited_messages = true;
                        let channels = Arc::clone(channels);
                        held.arrival =
                            Some(Box::pin(async move { channels.arrived(number).await }));
                        break;
                    }
                    replies.fill(first.reply_index, &held.bytes[..first.length]);
                    self.note_published(number);
                }
                Poll::Ready(Err(failure)) => {
                    let error = failure_error(&self.node.network, failure, first.spec.is_write());
                    self.node.stats.errors.add(&error.code(), 1);
                    replies.fill(first.reply_index, &encode(&error));
                }
            }
            if first.has_awaited_messages {
                self.node.stats.delays.note(CauseKind::Subscribers, None, first.ran_ms);
            } else if self.node.stats.delays.is_long(first.ran_ms, now_ms) {
                let awaited = held.wait.awaited();
                self.node.durability.note_wait(&first.hold.ticket, awaited, first.ran_ms);
            }
            if self.times.may_be_slow(now_ms) {
                let args = RequestArgs::Excerpt(&held.excerpts[..first.excerpt_length]);
                self.report_late_reply(first.reply_index, first.spec, args, first.execution);
            }
            held.bytes.advance(first.length);
            held.excerpts.advance(first.excerpt_length);
            held.queue.pop_front();
        }
        if self.held_count.replace(held.queue.len()) != held.queue.len() {
            held.ticket = Ticket::default();
            held.queue.iter().for_each(|reply| held.ticket.merge(&reply.hold.ticket));
            replies.set_held_bytes(held.bytes.len());
            held.write_slot =
                held.write_slot.filter(|_| held.queue.iter().any(|it| it.spec.is_write()));
        }
        if held.queue.is_empty()
            && (held.memory_bytes() > KEPT_BYTES_MAX
                || !held.bytes.try_reclaim(1)
                || !held.excerpts.try_reclaim(1))
        {
            *slot = None;
        }
    }

    /// Returns `Poll::Ready` when a reply that was held back for an acknowledgement may have finished waiting. The caller then calls
    /// [`release_held`](Self::release_held).
    #[inline(never)]
    pub(crate) fn poll_held(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut held = self.held.borrow_mut();
        let Some(held) = held.as_mut() else { return Poll::Pending };
        if let Some(arrival) = &mut held.arrival {
            return arrival.as_mut().poll(context).map(|()| held.arrival = None);
        }
        let Some(first) = held.queue.front() else { return Poll::Pending };
        self.node.durability.poll_queue(&held.ticket, &first.hold.ticket, &mut held.wait, context)
    }
}
