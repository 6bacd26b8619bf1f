//! The reply gate of an owner whose two slots have different replicas. The test acknowledges their streams.

use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::policy::{ClusterPolicy, ReplicationMode};
use annulet_resp::{Reply, Version};
use annulet_ring::{Incarnation, NodeId, NodeRef};
use bytes::BytesMut;

use super::positions::DiskFault;
use super::replication::ReplicationStream;
use super::*;
use crate::config::Config;
use crate::node::Node;
use crate::pubsub::broker::{DeliveryScope, Mailbox, Publication};
use crate::state::workers::Workers;
use crate::tests::member::subscribe;

const SLOTS: [Slot; 2] = [Slot::FIRST, Slot::LAST];

struct Owner {
    node: Node,
    /// By slot.
    streams: [Arc<ReplicationStream>; 2],
    subscriber: Arc<Mailbox>,
}

fn node_ref(index: usize) -> NodeRef {
    NodeRef { id: NodeId::new(&format!("node-{index}")).expect("an id"), inc: Incarnation(1) }
}

/// Appends a record to the streams of a slot, and returns a ticket for it.
fn write_record(durability: &Durability, slot: Slot) -> Ticket {
    let record =
        ChangeRecord { slot, sequence: 1, effects: b"x", offloaded: None, annotation: &[] };
    durability.replication.append(record);
    durability.replication.slot_ticket(slot)
}

fn acknowledge_all(durability: &Durability, stream: &ReplicationStream) {
    durability.gate.acknowledge(&stream.offsets, stream.offsets.appended());
}

impl Owner {
    fn new() -> Self {
        let config = Config::default();
        let resolved = config.resolve().expect("settings");
        let workers = Workers::start(1);
        let control = tokio::sync::mpsc::channel(1).0;
        let node =
            Node::new(config, resolved, Default::default(), workers.expect("a thread"), control);
        let streams = [0, 1]
            .map(|index| node.durability.replication.add_replica(SLOTS[index], &node_ref(index)));
        Self { subscriber: subscribe(&node.pubsub.broker), node, streams }
    }

    /// Writes to the slots with these indices, publishes `text`, and returns the ticket of the reply.
    fn write(&self, indices: &[usize], text: &str) -> Ticket {
        let slots = indices.iter().map(|&it| SLOTS[it]);
        let mut ticket = Ticket::default();
        for slot in slots.clone() {
            ticket.merge(&write_record(&self.node.durability, slot));
        }
        let audience = DeliveryScope::Channel;
        let channel = b"news".to_vec();
        let message = Publication { audience, channel, text: text.into() };
        self.node.pubsub.publish_after(ticket, slots, vec![message], None)
    }

    fn acknowledge(&self, index: usize) {
        acknowledge_all(&self.node.durability, &self.streams[index]);
        self.node.pubsub.release_messages();
    }

    /// Returns the texts of the messages since the last call.
    fn received(&self) -> Vec<String> {
        let mut out = BytesMut::new();
        self.subscriber.take_all(&mut Reply::new(&mut out, Version::Resp3));
        String::from_utf8_lossy(&out).lines().skip(6).step_by(7).map(str::to_owned).collect()
    }
}

#[test]
fn a_message_does_not_overtake_an_earlier_one_of_its_slot_that_waits_for_another_replica() {
    let owner = Owner::new();
    let _ = owner.write(&[0], "first");
    let _ = owner.write(&[0, 1], "second");
    let third = owner.write(&[0], "third");
    owner.acknowledge(0);
    assert_eq!(owner.received(), ["first"]);
    assert!(owner.node.durability.gate.check(&third).is_pending(), "the reply follows its message");
    owner.acknowledge(1);
    assert_eq!(owner.received(), ["second", "third"]);
}

#[test]
fn a_read_of_all_slots_needs_every_lease_and_waits_for_every_record() {
    let owner = Owner::new();
    let durability = &owner.node.durability;
    let policy = ClusterPolicy { mode: ReplicationMode::Sync, ..ClusterPolicy::default() };
    durability.replication.set_policy(policy);
    for stream in &owner.streams {
        assert_eq!(durability.ticket_for_all_slots(), None);
        stream.extend_lease(u64::MAX);
    }
    assert_eq!(durability.ticket_for_all_slots(), Some(Ticket::default()));
    let _ = write_record(durability, SLOTS[1]);
    let ticket = durability.ticket_for_all_slots().expect("all leases");
    assert!(durability.gate.check(&ticket).is_pending());
    owner.acknowledge(1);
    assert_eq!(durability.gate.check(&ticket), Poll::Ready(Ok(())));
}

#[test]
fn the_loss_of_a_slot_fails_no_reply_that_waits_only_for_other_replicas() {
    let owner = Owner::new();
    let tickets = [owner.write(&[0], "lost"), owner.write(&[1], "kept")];
    owner.node.durability.replication.revoke_tickets(SLOTS[0], |_| true);
    [0, 1].into_iter().for_each(|index| owner.acknowledge(index));
    let outcomes = tickets.map(|ticket| owner.node.durability.gate.check(&ticket));
    assert_eq!(outcomes, [Poll::Ready(Err(NotAcknowledged::Revoked)), Poll::Ready(Ok(()))]);
    assert!(!owner.subscriber.is_open());
}

#[test]
fn messages_for_an_unresponsive_replica_are_discarded_before_they_pause_other_slots() {
    let owner = Owner::new();
    let text = "x".repeat(400 * 1024);
    (0..100).for_each(|_| _ = owner.write(&[0], &text));
    assert!(owner.node.pubsub.is_publishing_paused() && owner.subscriber.is_open());
    owner.node.durability.gate.note_unresponsive(&owner.streams[0].offsets);
    owner.node.pubsub.release_messages();
    assert!(!owner.node.pubsub.is_publishing_paused() && !owner.subscriber.is_open());
}

#[test]
fn a_replica_reports_pending_messages_as_lost_whether_it_hears_of_them_or_the_failover_first() {
    // `None` is the failover in version 8, and the others are frames.
    let pending = Some(Some(7));
    let delivered = Some(None);
    let later = Some(Some(8));
    for (steps, is_lost) in [
        (vec![pending, None], true),
        (vec![None, pending], true),
        (vec![pending, delivered, None], false),
        (vec![None, later], false),
    ] {
        let replica = Owner::new();
        let failed = node_ref(9);
        for step in &steps {
            match *step {
                Some(pending_at) => replica.node.pubsub.note_pending_messages(&failed, pending_at),
                None => replica.node.pubsub.note_failover_of(&failed, 8),
            }
        }
        assert_eq!(replica.subscriber.is_open(), !is_lost, "{steps:?}");
    }
}

#[test]
fn a_replaced_owner_that_goes_on_sending_closes_subscribers_only_until_the_promotion_is_complete() {
    for is_promoting in [true, false] {
        let replica = Owner::new();
        let failed = node_ref(9);
        replica.node.pubsub.note_pending_messages(&failed, Some(7));
        replica.node.pubsub.note_failover_of(&failed, 8);
        replica.node.durability.replica.is_promoting.store(is_promoting, SeqCst);
        let subscriber = subscribe(&replica.node.pubsub.broker);
        replica.node.pubsub.note_pending_messages(&failed, Some(7));
        assert_eq!(subscriber.is_open(), !is_promoting);
    }
}

#[test]
fn the_loss_of_a_slot_fails_no_later_reply_of_the_slots_that_share_its_stream() {
    let durability = Durability::with_log(None, Arc::default());
    let streams = SLOTS.map(|slot| durability.replication.add_replica(slot, &node_ref(0)));
    let earlier = write_record(&durability, SLOTS[1]);
    durability.replication.revoke_tickets(SLOTS[0], |_| true);
    let later_read = durability.replication.slot_ticket(SLOTS[1]);
    acknowledge_all(&durability, &streams[0]);
    let verdicts = [earlier, later_read].map(|ticket| durability.gate.check(&ticket));
    assert_eq!(verdicts, [Poll::Ready(Err(NotAcknowledged::Revoked)), Poll::Ready(Ok(()))]);
}

#[test]
fn a_failover_may_lose_writes_also_after_a_switch_to_sync_mode() {
    let replication = Durability::with_log(None, Arc::default()).replication;
    let may_lose_in = |mode| {
        replication.set_policy(ClusterPolicy { replicas: 1, mode, ..ClusterPolicy::default() });
        replication.may_lose_writes_in_failover()
    };
    let modes = [ReplicationMode::Sync, ReplicationMode::Async, ReplicationMode::Sync];
    assert_eq!(modes.map(may_lose_in), [false, true, true]);
}

#[test]
fn a_ticket_fails_without_a_yield_when_the_disk_has_failed() {
    let log = Arc::new(LogQueue::default());
    log.reset(Slot::FIRST);
    log.report(0, 0, Some((DiskFault::Failed, "EIO".to_owned())));
    let mut ticket = Ticket::default();
    ticket.wait_for_log(log.position());
    let context = Context::from_waker(std::task::Waker::noop());
    let verdict = Durability::with_log(Some(log), Arc::default()).poll(
        &ticket,
        &mut TicketWait::default(),
        &context,
    );
    assert_eq!(verdict, Poll::Ready(Err(NotAcknowledged::DiskFailed)));
}

#[test]
fn the_removal_of_a_replica_releases_no_reply_before_the_log_has_it() {
    let log = Arc::new(LogQueue::default());
    let durability = Durability::with_log(Some(Arc::clone(&log)), Arc::default());
    let stream = durability.replication.add_replica(SLOTS[0], &node_ref(0));
    let acknowledged = write_record(&durability, SLOTS[0]);
    acknowledge_all(&durability, &stream);
    let waiting = write_record(&durability, SLOTS[0]);

    log.append(annulet_disk::Record::Topology(b"without the replica"));
    durability.replication.remove_replicas(SLOTS[0]);
    assert_eq!(durability.gate.check(&acknowledged), Poll::Ready(Ok(())));
    assert!(durability.gate.check(&waiting).is_pending());
    let read_position = log.positions.reply_position(SLOTS[0].index(), false);
    assert_eq!(read_position, log.position(), "a later read waits too");
    log.report(log.position(), 0, None);
    assert_eq!(durability.gate.check(&waiting), Poll::Ready(Ok(())));
}

#[test]
fn a_reply_that_is_revoked_before_its_first_poll_fails_although_the_disk_hangs() {
    let log = Arc::new(LogQueue::default());
    let durability = Durability::with_log(Some(Arc::clone(&log)), Arc::default());
    log.reset(Slot::FIRST);
    let mut ticket = Ticket::revoked();
    ticket.wait_for_log(log.position());
    let context = Context::from_waker(std::task::Waker::noop());
    let mut wait = TicketWait::default();
    let mut poll = || durability.poll_queue(&ticket, &ticket, &mut wait, &context);
    assert_eq!([poll(), poll()], [Poll::Pending, Poll::Ready(())], "the task yields once");
}
