//! Replies of commands that have run on this node, and wait at the reply gate until replicas have acknowledged them, and other
//! nodes their invalidations. The connection goes on with its next requests meanwhile.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use annulet_commands::Spec;
use bytes::{Buf, BytesMut};

use super::replies::ReplyIndex;
use super::state::{ConnectionState, encode};
use crate::durability::replication::{GateRegistration, ReplyBarrier};
use crate::state::stats::CallReport;

/// Memory that a connection keeps for its next held replies, in bytes.
const KEPT_BYTES_MAX: usize = 4096;

/// The held replies of one connection.
#[derive(Default)]
pub(crate) struct HeldReplies {
    /// In the order in which their commands ran.
    queue: VecDeque<HeldReply>,
    /// The concatenated replies.
    bytes: BytesMut,
    /// The barriers of all of them: the connection is woken once for a whole batch.
    barrier: ReplyBarrier,
    registration: GateRegistration,
    /// Set while the first reply waits only for its invalidations to arrive.
    arrival: Option<Pin<Box<dyn Future<Output = ()>>>>,
}

struct HeldReply {
    reply_index: ReplyIndex,
    length: usize,
    is_write: bool,
    barrier: ReplyBarrier,
    /// See [`CallReport::published`].
    published: u64,
}

impl HeldReplies {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.queue.capacity() * size_of::<HeldReply>()
    }
}

impl ConnectionState {
    /// Returns whether the reply of a command cannot be sent yet.
    #[inline(always)]
    pub(crate) fn must_hold(&self, report: &CallReport) -> bool {
        !report.barrier.is_empty() || report.published > 0 && self.node.pubsub.broker.has_trackers()
    }

    /// Holds the reply for `reply_index` until the barrier in `report` has passed.
    #[inline(never)]
    pub(crate) fn hold(
        &self,
        reply_index: ReplyIndex,
        spec: &Spec,
        report: &CallReport,
        reply: &[u8],
    ) {
        let mut held = self.held.borrow_mut();
        let held = held.get_or_insert_default();
        let CallReport { barrier, published, .. } = *report;
        held.queue.push_back(HeldReply {
            reply_index,
            length: reply.len(),
            is_write: spec.is_write(),
            barrier,
            published,
        });
        held.bytes.extend_from_slice(reply);
        held.barrier.merge(barrier);
        self.held_count.set(held.queue.len());
        self.replies.borrow_mut().set_held_bytes(held.bytes.len());
    }

    /// Moves the held replies whose barriers have passed to the reply queue, and errors for those whose barriers have failed.
    #[inline(never)]
    pub(crate) fn release_held(&self) {
        let mut slot = self.held.borrow_mut();
        let mut replies = self.replies.borrow_mut();
        let Some(held) = slot.as_mut() else { return };
        let has_all_passed =
            self.node.durability.replication.check(held.barrier) == Poll::Ready(Ok(()));
        held.arrival = None;
        while let Some(first) = held.queue.front_mut() {
            let outcome = if has_all_passed {
                Poll::Ready(Ok(()))
            } else {
                self.node.durability.replication.check(first.barrier)
            };
            match outcome {
                Poll::Pending => break,
                Poll::Ready(Ok(())) => {
                    first.published = self.node.pubsub.resolve_published(first.published);
                    let channels = &self.node.pubsub.broker;
                    let number = first.published;
                    if number > 0 && channels.has_trackers() && !channels.has_arrived(number) {
                        let channels = Arc::clone(channels);
                        held.arrival =
                            Some(Box::pin(async move { channels.arrived(number).await }));
                        break;
                    }
                    replies.fill(first.reply_index, &held.bytes[..first.length]);
                    self.note_published(number);
                }
                Poll::Ready(Err(failure)) => {
                    let error = failure.error(first.is_write);
                    self.node.stats.errors.add(&error.code(), 1);
                    replies.fill(first.reply_index, &encode(&error));
                }
            }
            held.bytes.advance(first.length);
            held.queue.pop_front();
        }
        if self.held_count.replace(held.queue.len()) != held.queue.len() {
            held.barrier = ReplyBarrier::default();
            held.queue.iter().for_each(|reply| held.barrier.merge(reply.barrier));
            replies.set_held_bytes(held.bytes.len());
        }
        if held.queue.is_empty()
            && (held.memory_bytes() > KEPT_BYTES_MAX || !held.bytes.try_reclaim(1))
        {
            *slot = None;
        }
    }

    /// Returns ready when [`release_held`](Self::release_held) has work.
    #[inline(never)]
    pub(crate) fn poll_held(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut held = self.held.borrow_mut();
        let Some(held) = held.as_mut() else { return Poll::Pending };
        if let Some(arrival) = &mut held.arrival {
            return arrival.as_mut().poll(context).map(|()| held.arrival = None);
        }
        let Some(first) = held.queue.front() else { return Poll::Pending };
        let replication = &self.node.durability.replication;
        match replication.poll_barrier(held.barrier, &mut held.registration, context) {
            // A later reply has failed, and the first one may still pass.
            Poll::Ready(Err(_)) => {
                replication.poll_barrier(first.barrier, &mut held.registration, context).map(drop)
            }
            outcome => outcome.map(drop),
        }
    }
}
