//! Keyspace events and the messages of scripts wait at the reply gate, like the reply of their command.
//!
//! A write may survive a failure although its messages do not. The subscribers that may have missed a message are then closed:
//! - If the ticket of the write fails, the owner discards the messages, which closes their subscribers.
//! - If the owner fails while it has [pending messages](super::pending_messages), its replicas report the loss.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Poll;

use annulet_cluster::gate::{NotAcknowledged, Ticket};
use annulet_ring::{NodeRef, Slot, SlotSet};
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::PubSub;
use super::pending_messages::{PendingMessages, PendingMessagesGuard};
use crate::pubsub::broker::Publication;
use crate::state::buffer_budget::BufferClass;

/// Bytes of held messages above which those that wait for an unresponsive replica are discarded, so that other slots go on.
const UNRESPONSIVE_BYTES_MAX: usize = 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    queue: Mutex<MessageQueue>,
    /// The bytes that the queue takes. The number is written under the queue's lock, and read without it.
    bytes: AtomicUsize,
    pending: PendingMessages,
    /// For each owner of which this node is a replica, whether that owner may have lost messages.
    owners: Mutex<BTreeMap<NodeRef, LossDetector>>,
}

#[derive(Debug, Default)]
struct MessageQueue {
    /// The held messages, in the order of their commands.
    groups: Vec<MessageGroup>,
    /// For each slot with held messages, the ticket of its last group.
    last_tickets: BTreeMap<Slot, Ticket>,
}

/// The messages of one command.
#[derive(Debug)]
struct MessageGroup {
    ticket: Ticket,
    slots: SmallVec<Slot, 4>,
    messages: Vec<Publication>,
    bytes: usize,
    _pending: Option<PendingMessagesGuard>,
}

/// Detects that an owner has failed with pending messages.
#[derive(Debug, Default)]
pub(super) struct LossDetector {
    /// The topology version of the owner's latest frame, if that says that messages are pending.
    pending_at: Option<u64>,
    /// The topology version of the latest failover of its slots.
    failed_at: u64,
    /// The topology version of the latest failover for which a loss was reported.
    reported_at: u64,
}

impl PubSub {
    /// Returns whether commands that may publish have to wait. The node's `changes` say when that is over.
    #[inline]
    pub(crate) fn holds_too_many_messages(&self) -> bool {
        self.held_bytes() >= self.budget.limit(BufferClass::HeldMessages)
    }

    /// Returns the memory of the held messages, in bytes.
    #[inline]
    pub(crate) fn held_bytes(&self) -> u64 {
        self.held.bytes.load(SeqCst) as u64
    }

    /// Returns a guard under which messages count as pending, whether or not they have subscribers.
    pub(crate) fn pending_guard(&self) -> PendingMessagesGuard {
        self.held.pending.guard()
    }

    /// Marks the messages of a replicated write as pending if other nodes have subscribers for them. Call this before the write is
    /// sealed.
    pub(crate) fn mark_pending(&self, messages: &[Publication]) -> Option<PendingMessagesGuard> {
        (!messages.is_empty() && self.broker.has_remote_subscribers(messages))
            .then(|| self.pending_guard())
    }

    /// Returns whether messages of the records that are sealed by now may be pending.
    pub(crate) fn has_pending_messages(&self) -> bool {
        self.held.pending.any(|number| self.broker.has_delivered(number))
    }

    /// Forgets the owners from which this node no longer has a replication stream.
    pub(crate) fn prune_former_owners(&self) {
        let inbound = self.durability.replica.inbound.lock();
        self.held.owners.lock().retain(|owner, _| inbound.contains_key(owner));
    }

    /// Notes the topology version of an owner's frame if that says that messages are pending, and else `None`.
    pub(crate) fn note_pending_messages(&self, owner: &NodeRef, pending_at: Option<u64>) {
        self.check_for_lost_messages(owner, |it| it.pending_at = pending_at);
    }

    /// Notes that slots of an owner have had a failover in this topology version.
    pub(crate) fn note_failover_of(&self, owner: &NodeRef, version: u64) {
        self.check_for_lost_messages(owner, |it| it.failed_at = version);
    }

    /// Updates what is known of an owner, and reports a loss if the owner has failed with pending messages. The owner's last frame may
    /// arrive before or after the news of its failover.
    fn check_for_lost_messages(&self, owner: &NodeRef, update: impl FnOnce(&mut LossDetector)) {
        let mut owners = self.held.owners.lock();
        let state = owners.entry(owner.clone()).or_default();
        update(state);
        // An owner that has not heard of its failover goes on sending frames, whose records count only until the promotion is complete.
        if state.pending_at.take_if(|version| *version < state.failed_at).is_some()
            && (std::mem::replace(&mut state.reported_at, state.failed_at) < state.failed_at
                || self.awaits_promotion())
        {
            self.broker.report_loss();
        }
    }

    /// Returns whether this node has a copy of a slot that has lost its owner and is not served again yet.
    fn awaits_promotion(&self) -> bool {
        let view = self.topology.view();
        let me = self.topology.me();
        self.durability.replica.is_promoting.load(SeqCst)
            || Slot::all().any(|it| view.owner(it).is_none() && view.replicas(it).contains(&me))
    }

    /// Publishes the messages of a command on `slots` when a ticket has passed, and discards them if it fails. The messages of a slot
    /// stay in order if it is locked. Returns the ticket that they wait for, which includes those of earlier messages.
    pub(crate) fn publish_after(
        &self,
        mut ticket: Ticket,
        slots: impl Iterator<Item = Slot>,
        messages: Vec<Publication>,
        pending: Option<PendingMessagesGuard>,
    ) -> Ticket {
        let held = &self.held;
        if messages.is_empty() || ticket.is_empty() && held.bytes.load(SeqCst) == 0 {
            messages.into_iter().for_each(|message| self.publish_now(message));
            return ticket;
        }
        let slots: SmallVec<_, _> = slots.collect();
        let bytes = messages.iter().map(|it| size_of_val(it) + it.channel.len() + it.text.len());
        let bytes = size_of::<MessageGroup>() + bytes.sum::<usize>();
        let mut queue = held.queue.lock();
        // An earlier command may wait for other replicas: it had further slots, or ran in another mode.
        for earlier in slots.iter().filter_map(|slot| queue.last_tickets.get(slot)) {
            ticket.merge(&self.durability.gate.unacknowledged_part(earlier));
        }
        queue.last_tickets.extend(slots.iter().map(|&slot| (slot, ticket.clone())));
        queue.groups.push(MessageGroup {
            ticket: ticket.clone(),
            slots,
            messages,
            bytes,
            _pending: pending,
        });
        held.bytes.fetch_add(bytes, SeqCst);
        drop(queue);
        // No reply may wait for their records, and only the log writer releases them.
        self.durability
            .log()
            .filter(|log| !log.has_acknowledged(ticket.log_position()))
            .inspect(|log| log.wake.notify_one());
        // An acknowledgement from now on finds the messages.
        if self.durability.gate.check(&ticket).is_ready() {
            self.release_messages();
        }
        ticket
    }

    /// Publishes the held messages whose tickets have passed, and discards those whose tickets have failed. Call this after each event
    /// of the gate. Returns a number that is at least that of any such message.
    pub(crate) fn release_messages(&self) -> u64 {
        let held = &self.held;
        if held.bytes.load(SeqCst) > 0 {
            let MessageQueue { groups, last_tickets } = &mut *held.queue.lock();
            let was_full = self.holds_too_many_messages();
            let can_wait = held.bytes.load(SeqCst) <= UNRESPONSIVE_BYTES_MAX;
            // The copy is made under the queue's lock, so it is newer than every ticket in the queue. The thread of a later event
            // calls this function again.
            let progress = self.durability.gate.progress();
            // A message that has to wait holds back the later messages of its slots.
            let mut blocked = SlotSet::new();
            groups.retain_mut(|group| {
                match progress.check(&group.ticket) {
                    Poll::Ready(Ok(())) if !group.slots.iter().any(|&it| blocked.contains(it)) => {
                        group.messages.drain(..).for_each(|it| self.publish_now(it));
                    }
                    // Unlike a reply, a message can wait for an unresponsive replica. Its write stays if that returns or is removed.
                    Poll::Ready(Err(failure))
                        if !can_wait || failure == NotAcknowledged::Revoked =>
                    {
                        for message in &group.messages {
                            held.pending.note_published(self.broker.discard(message));
                        }
                    }
                    Poll::Ready(_) | Poll::Pending => {
                        blocked.extend(group.slots.iter().copied());
                        return true;
                    }
                }
                for slot in &group.slots {
                    if last_tickets.get(slot) == Some(&group.ticket) {
                        last_tickets.remove(slot);
                    }
                }
                held.bytes.fetch_sub(group.bytes, SeqCst);
                false
            });
            if was_full && !self.holds_too_many_messages() {
                self.slots.changed();
            }
        }
        held.pending.last_published()
    }

    fn publish_now(&self, message: Publication) {
        let number = self.broker.publish(message).number;
        self.held.pending.note_published(number);
    }
}
