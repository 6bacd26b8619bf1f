//! Two nodes whose batches the test carries by hand.

use annulet_cluster::message::SlotsConfig;
use annulet_commands::{TrackingMode, TrackingOptions};
use annulet_resp::{Reply, RequestParser, Version};
use annulet_ring::{Epoch, Incarnation, NodeId, Slot, SlotSet};
use bytes::BytesMut;

use super::peer::SILENCE_TIMEOUT_MS;
use super::tracking::{ChangedKey, TrackingLimits};
use super::*;
use crate::peer::wire::LIMITS;
use crate::state::buffer_budget::BufferClass;
use crate::tests::member::{Member, decision};

const QUEUE_BYTES_MAX: usize = BufferClass::PeerMessages.ceiling_bytes() as usize;
/// A time at which every lease has expired.
const MUCH_LATER_MS: u64 = u64::MAX / 2;

struct TestNode {
    me: NodeRef,
    channels: Arc<PubSubBroker>,
}

/// Returns a publisher and a receiver that know each other as members, and lack each other's subscription counts.
fn unsynced_nodes() -> [TestNode; 2] {
    let names =
        ["a", "b"].map(|id| NodeRef { id: NodeId::new(id).expect("an id"), inc: Incarnation(1) });
    names.clone().map(|me| {
        let channels = Arc::<PubSubBroker>::default();
        channels.set_members(&me, &names.each_ref(), false);
        let node = TestNode { me, channels };
        node.peer(|peer, _| peer.note_contact(true, 0));
        node
    })
}

fn message(bytes: usize) -> Publication {
    Publication {
        audience: DeliveryScope::Channel,
        channel: b"news".to_vec(),
        text: vec![b'x'; bytes],
    }
}

impl TestNode {
    fn subscribe(&self) -> Arc<Mailbox> {
        crate::tests::member::subscribe(&self.channels)
    }

    fn confirm(&self, now_ms: u64) -> bool {
        let version = self.channels.state.lock().version;
        self.channels.confirm(version, now_ms).is_none()
    }

    fn publish(&self, bytes: usize) -> u64 {
        self.channels.publish(message(bytes)).remote
    }

    fn peer<T>(&self, change: impl FnOnce(&mut PubSubPeer, u64) -> T) -> T {
        let state = &mut *self.channels.state.lock();
        state.sequence += 1;
        let peer = state.peers.values_mut().next().expect("a peer");
        let result = change(peer, state.sequence);
        self.channels.shed(peer);
        self.channels.update_backpressure(state);
        result
    }

    /// Carries the next batch, twice as after a broken connection. Its lease counts from `sent_ms`.
    fn send(&self, to: &Self, sent_ms: u64) -> Option<()> {
        let batch = self.peer(|peer, sequence| peer.next_batch(sequence, MUCH_LATER_MS))?;
        let mut frame = BytesMut::new();
        let mut parser = RequestParser::new(LIMITS);
        batch.encode(1, &mut frame);
        parser.parse(&frame).expect("a frame");
        let decoded = MessageBatch::decode(parser.args(&frame)).expect("a batch");
        to.channels.receive(&to.me, &self.me, &decoded);
        let answer = to.channels.receive(&to.me, &self.me, &decoded).expect("a member");
        self.peer(|peer, _| peer.acknowledge(&batch, answer, sent_ms));
        Some(())
    }

    /// Carries all batches. Their leases have expired.
    fn flush(&self, to: &Self) {
        while self.send(to, 0).is_some() {}
    }
}

fn received(mailbox: &Mailbox) -> usize {
    let mut out = BytesMut::new();
    mailbox.take_all(&mut Reply::new(&mut out, Version::Resp3));
    out.iter().filter(|byte| **byte == b'>').count()
}

#[test]
fn a_full_queue_holds_publishers_back_and_every_message_arrives_once() {
    let [a, b] = unsynced_nodes();
    let mailbox = b.subscribe();
    b.flush(&a);
    (0..20).for_each(|_| assert_eq!(a.publish(QUEUE_BYTES_MAX / 16), 1));
    assert!(a.channels.is_full());
    a.flush(&b);
    assert!(!a.channels.is_full() && mailbox.is_open());
    assert_eq!(received(&mailbox), 20);
}

#[test]
fn a_node_without_subscribers_holds_no_publisher_back_and_gets_nothing_under_a_lease() {
    let [a, b] = unsynced_nodes();
    b.flush(&a);
    (0..20).for_each(|_| assert_eq!(a.publish(QUEUE_BYTES_MAX / 16), 0));
    assert!(!a.channels.is_full());
    while a.send(&b, MUCH_LATER_MS).is_some() {}
    a.publish(1);
    assert_eq!(a.send(&b, 0), None);
}

#[test]
fn a_subscription_that_a_paused_node_has_not_acknowledged_gets_its_messages() {
    let [a, b] = unsynced_nodes();
    b.flush(&a);
    let mailbox = b.subscribe();
    assert!(!b.confirm(0) && b.confirm(MUCH_LATER_MS), "only when the lease is over");
    for _ in 0..2 {
        a.publish(1);
        a.send(&b, MUCH_LATER_MS);
        assert_eq!(received(&mailbox), 1);
    }
    a.publish(QUEUE_BYTES_MAX);
    a.flush(&b);
    assert!(!mailbox.is_open(), "too large to be sent speculatively");
}

#[test]
fn a_subscriber_is_not_affected_by_messages_from_before_its_subscription() {
    let [a, b] = unsynced_nodes();
    a.publish(1);
    a.publish(QUEUE_BYTES_MAX);
    let mailbox = b.subscribe();
    b.flush(&a);
    assert!(b.confirm(0));
    a.flush(&b);
    assert_eq!((received(&mailbox), mailbox.is_open()), (0, true));
}

#[test]
fn messages_for_a_silent_node_are_counted_as_lost_and_its_subscribers_closed_at_the_gap() {
    let [a, b] = unsynced_nodes();
    let mailbox = b.subscribe();
    b.flush(&a);
    a.publish(QUEUE_BYTES_MAX);
    a.peer(|peer, _| peer.silent_ms = SILENCE_TIMEOUT_MS);
    assert_eq!((a.channels.is_full(), stats::get(&a.channels.lost_messages)), (false, 1));
    a.publish(1);
    a.flush(&b);
    assert_eq!((received(&mailbox), mailbox.is_open()), (0, false));
}

#[test]
fn subscribers_are_closed_when_a_node_dies_while_it_publishes_or_their_own_starts_over() {
    for (is_idle, inc, stays_open) in [(true, 1, true), (false, 1, false), (true, 2, false)] {
        let [a, b] = unsynced_nodes();
        let mailbox = b.subscribe();
        b.flush(&a);
        a.publish(1);
        a.send(&b, 0);
        if is_idle {
            a.flush(&b);
        }
        b.channels.set_members(&NodeRef { inc: Incarnation(inc), ..b.me.clone() }, &[], false);
        assert_eq!(mailbox.is_open(), stays_open);
    }
}

#[test]
fn a_snapshot_replaces_changes_that_pile_up_and_a_replica_that_was_lost() {
    let [a, b] = unsynced_nodes();
    let mailbox = b.subscribe();
    let name = vec![b'n'; 100_000];
    for _ in 0..100 {
        b.channels.subscribe(ChannelKind::Named, &name, &mailbox);
        b.channels.unsubscribe(ChannelKind::Named, &name, &mailbox);
    }
    assert!(std::iter::from_fn(|| b.send(&a, 0)).count() < 10);
    assert_eq!(a.channels.names(ChannelKind::Named, None, Mode::Standalone).len(), 1);
    a.flush(&b);
    a.channels.set_members(&a.me, &[], false);
    a.channels.set_members(&a.me, &[&b.me], false);
    a.flush(&b);
    assert!(!mailbox.is_open(), "it has missed what was published in between");
    b.flush(&a);
    assert_eq!(a.publish(1), 1);
}

#[test]
fn a_discarded_message_closes_its_subscribers_also_one_that_its_node_has_not_heard_of() {
    for is_known in [true, false] {
        let [a, b] = unsynced_nodes();
        b.flush(&a);
        let mailboxes = [a.subscribe(), b.subscribe()];
        if is_known {
            b.flush(&a);
        }
        assert!(b.confirm(MUCH_LATER_MS));
        let number = a.channels.discard(&message(1));
        assert_eq!(a.channels.has_delivered(number), !is_known, "the loss is pending");
        a.flush(&b);
        assert!(a.channels.has_delivered(number));
        assert!(!mailboxes.iter().any(|mailbox| mailbox.is_open()));
    }
}

#[test]
fn a_node_that_has_rejoined_delivers_nothing_to_the_subscribers_of_its_former_incarnation() {
    let [a, b] = unsynced_nodes();
    let mailbox = b.subscribe();
    b.flush(&a);
    a.publish(1);
    let batch = a.peer(|peer, sequence| peer.next_batch(sequence, 0)).expect("a batch");
    let rejoined = NodeRef { inc: Incarnation(2), ..b.me.clone() };
    assert!(b.channels.receive(&rejoined, &a.me, &batch).is_none());
    assert_eq!(received(&mailbox), 0);
}

const TRACKER: u64 = 1;
const ALL_KEYS: &str = ">2 $10 invalidate _ ";

impl TestNode {
    /// Starts tracking, in broadcast mode if there are prefixes.
    fn start_tracking(&self, prefixes: &[&str]) {
        let mode =
            if prefixes.is_empty() { TrackingMode::Default } else { TrackingMode::Broadcast };
        let prefixes = prefixes.iter().map(|it| it.as_bytes().to_vec()).collect();
        let options = TrackingOptions { mode, prefixes, ..TrackingOptions::default() };
        self.channels.add_recipient(TRACKER, &self.subscribe().client);
        self.channels.set_tracking(TRACKER, Some(Arc::new(options)));
    }

    /// Publishes a change, and returns whether the other node gets it.
    fn change(&self, key: &str) -> bool {
        let change = ChangedKey { key: key.as_bytes(), writer: 0 };
        self.channels.publish_changes([change].into_iter()) > 0
    }

    fn invalidations(&self) -> String {
        let mut out = BytesMut::new();
        self.channels.take_invalidations(TRACKER).write(&mut Reply::new(&mut out, Version::Resp3));
        String::from_utf8_lossy(&out).replace("\r\n", " ")
    }
}

#[test]
fn only_the_changes_under_a_tracked_prefix_leave_their_node() {
    let [a, b] = unsynced_nodes();
    b.start_tracking(&["a", "abc", "c:"]);
    b.flush(&a);
    assert_eq!(
        ["", "abd", "b", "c", "c:"].map(|key| a.change(key)),
        [false, true, false, false, true]
    );
    a.flush(&b);
    assert_eq!(b.invalidations(), ">2 $10 invalidate *1 $3 abd >2 $10 invalidate *1 $2 c: ");
}

#[test]
fn an_owner_that_learns_late_of_a_tracker_invalidates_all_keys() {
    for (is_owner, is_late) in [(true, true), (true, false), (false, true)] {
        let [a, b] = unsynced_nodes();
        b.flush(&a);
        if is_owner {
            a.channels.note_owned_slot();
        }
        b.start_tracking(&[]);
        b.confirm(if is_late { MUCH_LATER_MS } else { 0 });
        b.flush(&a);
        a.flush(&b);
        assert_eq!(b.invalidations(), if is_owner && is_late { ALL_KEYS } else { "" });
    }
}

#[test]
fn caches_are_invalidated_when_a_node_answers_but_its_changes_do_not_arrive() {
    let [a, b] = unsynced_nodes();
    b.start_tracking(&[]);
    b.flush(&a);
    let is_late_at = |now_ms| {
        a.change("key");
        b.send(&a, now_ms);
        b.peer(|peer, _| {
            peer.may_own_cached_keys = true;
            peer.check_lag(true, now_ms)
        })
    };
    for now_ms in (100..5000).step_by(100) {
        assert!(!is_late_at(now_ms));
        a.flush(&b);
    }
    assert!((5000..6000).step_by(100).any(is_late_at));
}

#[test]
fn the_memory_for_a_tracker_that_takes_no_invalidations_is_limited() {
    let [a, _] = unsynced_nodes();
    a.start_tracking(&[]);
    a.channels.limit_tracking(TrackingLimits { keys_max: 0, bytes_max: 100_000 });
    for key in 0..10_000_u32 {
        a.channels.track(TRACKER, &key.to_le_bytes());
        assert!(a.channels.tracking_stats().bytes <= 150_000);
    }
    assert_eq!(a.invalidations(), ALL_KEYS);
}

#[test]
fn a_key_that_changes_before_its_read_is_reported_is_invalidated_at_once() {
    let [a, _] = unsynced_nodes();
    a.start_tracking(&[]);
    for later_changes in [0, 5000] {
        a.channels.expect_reads(TRACKER, true);
        a.change("a");
        (0..later_changes).for_each(|_| _ = a.change("other"));
        a.channels.track_reported(TRACKER, Some(&[b"a"]));
        assert_eq!(a.invalidations(), ">2 $10 invalidate *1 $1 a ");
    }
    a.channels.track_reported(TRACKER, None);
    assert_eq!(a.invalidations(), ALL_KEYS);
}

#[test]
fn changes_for_a_stalled_node_hold_no_writer_back() {
    let [a, b] = unsynced_nodes();
    b.start_tracking(&[]);
    b.flush(&a);
    (0..3).for_each(|_| _ = a.change(&"k".repeat(QUEUE_BYTES_MAX / 2)));
    assert!(a.channels.is_full());
    a.peer(|peer, _| peer.silent_ms = SILENCE_TIMEOUT_MS / 2);
    assert!(!a.channels.is_full());
    a.flush(&b);
    assert_eq!(b.invalidations(), ALL_KEYS);
}

#[tokio::test]
async fn a_failover_a_reset_and_a_departure_invalidate_all_keys_and_a_migration_none() {
    let [me, a, b] = [1, 2, 3].map(|it| Member::new(it, Default::default()).0);
    let all = [&me, &a, &b];
    let slots = SlotSet::from_iter([Slot::FIRST]);
    let owned = |epoch, owner| decision(&slots, epoch, Some(owner), &[]);
    me.configure(&all[..2], &owned(1, &a));
    let node = TestNode { me: me.node.topology.me(), channels: Arc::clone(&me.node.pubsub.broker) };
    node.start_tracking(&[]);
    for (members, change, expected) in [
        (&all[..], owned(2, &b), ""),
        (&all, SlotsConfig { failover: Epoch(3), ..owned(3, &a) }, ALL_KEYS),
        (&all, SlotsConfig { began: Epoch(4), ..owned(4, &b) }, ALL_KEYS),
        (&[&me, &b], SlotsConfig { began: Epoch(4), ..owned(5, &b) }, ALL_KEYS),
    ] {
        me.configure(members, &change);
        assert_eq!(node.invalidations(), expected);
    }
}

#[test]
fn a_node_that_dies_while_sending_invalidations_closes_no_subscriber() {
    let [a, b] = unsynced_nodes();
    let mailbox = b.subscribe();
    b.start_tracking(&[]);
    b.flush(&a);
    assert!(a.change("key"));
    a.send(&b, 0);
    b.channels.set_members(&b.me, &[&b.me], false);
    assert!(mailbox.is_open());
}
