//! The reply gate of an owner whose two slots have different replicas. The test acknowledges their streams.

use std::collections::VecDeque;
use std::task::Poll;

use annulet_resp::{Reply, Version};
use annulet_ring::{Incarnation, NodeId};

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

impl Owner {
    fn new() -> Self {
        let config = Config::default();
        let resolved = config.resolve().expect("settings");
        let workers = Workers::start(1);
        let control = tokio::sync::mpsc::channel(1).0;
        let node =
            Node::new(config, resolved, Default::default(), workers.expect("a thread"), control);
        let streams = [0, 1].map(|index| {
            let stream = node.durability.replication.join_stream(&node_ref(index), SLOTS[index]);
            node.durability.replication.slot(SLOTS[index]).streams.push(Arc::clone(&stream));
            stream
        });
        Self { subscriber: subscribe(&node.pubsub.broker), node, streams }
    }

    /// Writes to the slots with these indices, publishes `text`, and returns the barrier of the reply.
    fn write(&self, indices: &[usize], text: &str) -> ReplyBarrier {
        let slots = indices.iter().map(|&it| SLOTS[it]);
        let mut barrier = ReplyBarrier::default();
        for slot in slots.clone() {
            let record =
                ChangeRecord { slot, sequence: 1, effects: b"x", offloaded: None, annotation: &[] };
            self.node.durability.replication.append(record, true);
            barrier.merge(self.node.durability.replication.slot_barrier(slot));
        }
        let audience = DeliveryScope::Channel;
        let channel = b"news".to_vec();
        let message = Publication { audience, channel, text: text.into() };
        self.node.pubsub.publish_after(barrier, slots, vec![message], None)
    }

    fn acknowledge(&self, index: usize) {
        self.streams[index].take_unsent(&mut VecDeque::new(), &mut Vec::new());
        self.streams[index].acknowledge(self.streams[index].backlog_bytes(), u64::MAX);
        self.node.pubsub.release_held_replies();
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
    owner.write(&[0], "first");
    owner.write(&[0, 1], "second");
    let third = owner.write(&[0], "third");
    owner.acknowledge(0);
    assert_eq!(owner.received(), ["first"]);
    assert!(
        owner.node.durability.replication.check(third).is_pending(),
        "the reply follows its message"
    );
    owner.acknowledge(1);
    assert_eq!(owner.received(), ["second", "third"]);
}

#[test]
fn the_loss_of_a_slot_fails_no_reply_that_waits_only_for_other_replicas() {
    let owner = Owner::new();
    let barriers = [owner.write(&[0], "lost"), owner.write(&[1], "kept")];
    owner.node.durability.replication.fail_held_replies(SLOTS[0], |_| true);
    [0, 1].into_iter().for_each(|index| owner.acknowledge(index));
    let outcomes = barriers.map(|barrier| owner.node.durability.replication.check(barrier));
    assert_eq!(outcomes, [Poll::Ready(Err(NotAcknowledged::Replica)), Poll::Ready(Ok(()))]);
    assert!(!owner.subscriber.is_open());
}

#[test]
fn messages_for_an_unresponsive_replica_are_discarded_before_they_pause_other_slots() {
    let owner = Owner::new();
    let text = "x".repeat(400 * 1024);
    (0..100).for_each(|_| _ = owner.write(&[0], &text));
    assert!(owner.node.pubsub.is_publishing_paused() && owner.subscriber.is_open());
    owner.streams[0].set_unresponsive(true);
    owner.node.pubsub.release_held_replies();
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
        replica.node.durability.replication.is_promoting.store(is_promoting, SeqCst);
        let subscriber = subscribe(&replica.node.pubsub.broker);
        replica.node.pubsub.note_pending_messages(&failed, Some(7));
        assert_eq!(subscriber.is_open(), !is_promoting);
    }
}

#[test]
fn a_message_does_not_overtake_an_earlier_one_whose_barrier_is_pending_again() {
    let owner = Owner::new();
    let late_position = owner.node.durability.replication.position.fetch_add(1, SeqCst) + 1;
    owner.write(&[0, 1], "first");
    for stream in &owner.streams {
        stream.take_unsent(&mut VecDeque::new(), &mut Vec::new());
        stream.acknowledge(stream.backlog_bytes(), u64::MAX);
    }
    owner.write(&[0], "second");
    owner.streams[1].append(late_position, |out| out.bytes.push(0));
    owner.acknowledge(0);
    assert!(owner.received().is_empty());
    owner.acknowledge(1);
    assert_eq!(owner.received(), ["first", "second"]);
}

#[test]
fn a_failover_may_lose_writes_also_after_a_switch_to_sync_mode() {
    let replication = Replication::default();
    let may_lose_in = |mode| {
        replication.set_policy(ReplicationPolicy {
            replicas: 1,
            mode,
            ..ReplicationPolicy::default()
        });
        replication.may_lose_writes_in_failover()
    };
    let modes = [ReplicationMode::Sync, ReplicationMode::Async, ReplicationMode::Sync];
    assert_eq!(modes.map(may_lose_in), [false, true, true]);
}

#[test]
fn a_barrier_fails_without_a_yield_when_the_disk_has_failed() {
    let log = Arc::new(LogQueue::default());
    log.reset(Slot::FIRST);
    log.report(0, 0, Some((crate::durability::log_queue::DiskFault::Failed, "EIO".to_owned())));
    let barrier = ReplyBarrier::default().with_log(log.position());
    let context = std::task::Context::from_waker(std::task::Waker::noop());
    let outcome = Replication::with_log(log).poll_barrier(
        barrier,
        &mut GateRegistration::default(),
        &context,
    );
    assert_eq!(outcome, Poll::Ready(Err(NotAcknowledged::Disk)));
}

#[test]
fn the_removal_of_a_replica_releases_no_reply_before_the_log_has_it() {
    let log = Arc::new(LogQueue::default());
    let replication = Replication::with_log(Arc::clone(&log));
    let stream = replication.join_stream(&node_ref(0), SLOTS[0]);
    replication.slot(SLOTS[0]).streams.push(Arc::clone(&stream));
    let write = || {
        replication.append_to_streams(&mut replication.slot(SLOTS[0]), |out| out.bytes.push(0));
        replication.slot_barrier(SLOTS[0])
    };
    let acknowledged = write();
    stream.take_unsent(&mut VecDeque::new(), &mut Vec::new());
    stream.acknowledge(stream.backlog_bytes(), u64::MAX);
    let waiting = write();

    log.append(annulet_disk::Record::Topology(b"without the replica"));
    replication.leave_stream(&stream, SLOTS[0]);
    assert_eq!(replication.check(acknowledged), Poll::Ready(Ok(())));
    assert!(replication.check(waiting).is_pending());
    assert_eq!(log.reply_position(SLOTS[0], false), log.position(), "a later read waits too");
    log.report(log.position(), 0, None);
    assert_eq!(replication.check(waiting), Poll::Ready(Ok(())));
}
