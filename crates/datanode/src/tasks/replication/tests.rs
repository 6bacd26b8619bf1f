//! Tests of a replica whose owners are played by the test, and of an owner whose replicas never answer.

use std::pin::pin;
use std::task::{Context, Waker};

use annulet_cluster::gate::Ticket;
use annulet_cluster::message::{SlotsConfig, ToNameNode};
use annulet_cluster::replication::SlotVersion;
use annulet_commands::EventClasses;
use annulet_resp::{OwnedArgs, Version};
use annulet_ring::{Epoch, Slot, SlotSet};
use annulet_store::Db;
use bytes::BytesMut;

use super::frames::{AckFrame, RecordsFrame};
use super::*;
use crate::blocked_clients::BlockedRequest;
use crate::config::Config;
use crate::durability::replication::record::{Attach, Record};
use crate::exec::blocking::{self, WaitOutcome};
use crate::exec::call::{OwnedCall, RequestHead, Slots, slots_of};
use crate::exec::offload;
use crate::exec::run::execute_buffered;
use crate::gated::{Executed, ReplyState};
use crate::state::slots::busy::OffloadedCall;
use crate::tests::member::{FakePeer, Member, decision, subscribe, until};
use crate::util::notify::Cancellation;

const KEY: &str = "key";

fn slot() -> Slot {
    Slot::of_key(KEY.as_bytes())
}

fn slots() -> SlotSet {
    SlotSet::from_iter([slot()])
}

fn head_of(name: &str) -> RequestHead {
    let spec = annulet_commands::find(name.as_bytes()).expect("a command");
    RequestHead { spec, db: Db::default(), version: Version::Resp2 }
}

/// The owner of a slot and its two replicas, as the last of them knows it.
struct ReplicaSet {
    owner: Member,
    successor: Member,
    replica: Member,
}

impl ReplicaSet {
    fn new() -> Self {
        let [owner, successor, replica] =
            [1, 2, 3].map(|it| Member::serving(it, Config::default()));
        let first = decision(&slots(), 1, Some(&owner), &[&successor, &replica]);
        replica.configure(&[&owner, &successor, &replica], &first);
        Self { owner, successor, replica }
    }

    fn fail_over(&self) {
        let Self { successor, replica, .. } = self;
        let second = decision(&slots(), 2, Some(successor), &[replica]);
        replica.configure(&[successor, replica], &SlotsConfig { failover: Epoch(2), ..second });
    }

    /// Opens a stream from a member to the replica, and sends one frame.
    async fn send(&self, from: &Member, topology: u64, bytes: &[u8]) -> FakePeer {
        let mut peer = FakePeer::call(from, &self.replica, LinkPurpose::Replication).await;
        RecordsFrame {
            stream: 1,
            offset: 0,
            topology,
            sent_ms: 1,
            has_pending_messages: false,
            bytes,
        }
        .encode(&mut peer.0.output);
        peer.flush().await;
        peer
    }

    /// Runs `test` in the state of a replica that applies a slow record of the owner.
    async fn during_slow_record<T>(&self, test: impl Future<Output = T>) -> T {
        let node = &self.replica.node;
        let call = Arc::new(OffloadedCall::new(None));
        let stream = Arc::clone(
            node.durability
                .replica
                .inbound
                .lock()
                .entry(self.owner.node.topology.me())
                .or_default(),
        );
        let _stream = stream.lock().await;
        let entries =
            node.slots.busy.check_out(&call, &mut [node.slots.keyspace().lock(slot())]).remove(0);
        let result = test.await;
        assert!(node.slots.keyspace().lock(slot()).check_in(entries).is_ok());
        node.slots.busy.remove(&call);
        result
    }
}

async fn is_keepalive(peer: &mut FakePeer) -> bool {
    AckFrame::decode(peer.until("ACK").await.as_args()).expect("a header").sent_ms == 0
}

/// Returns the record with which the successor begins its term after so many writes.
fn attach_record(sequence: u64) -> Vec<u8> {
    let base = SlotVersion { term: None, sequence };
    let mut bytes = Vec::new();
    Record::encode_attach(
        slot(),
        Epoch(2),
        &Attach { base, began: Epoch(1), topology: 2 },
        &mut bytes,
    );
    bytes
}

#[tokio::test]
async fn a_new_connection_gets_keepalives_while_the_one_before_applies_a_slow_record() {
    let set = ReplicaSet::new();
    let reconnect = async {
        let mut peer = set.send(&set.owner, 1, &[]).await;
        assert!(is_keepalive(&mut peer).await);
        peer
    };
    let mut peer = set.during_slow_record(reconnect).await;
    while is_keepalive(&mut peer).await {}
}

#[tokio::test]
async fn the_successor_of_a_failed_owner_waits_for_its_slow_record_and_the_replica_stays() {
    for hears_of_failover_first in [true, false] {
        let mut set = ReplicaSet::new();
        let attach = async {
            if hears_of_failover_first {
                set.fail_over();
            }
            let mut peer = set.send(&set.successor, 2, &attach_record(0)).await;
            assert!(is_keepalive(&mut peer).await);
            if !hears_of_failover_first {
                set.fail_over();
            }
            peer
        };
        let mut peer = set.during_slow_record(attach).await;
        while is_keepalive(&mut peer).await {}
        assert!(set.replica.said.try_recv().is_err(), "it has asked to be removed");
    }
}

#[tokio::test]
async fn a_replica_that_differs_from_the_successor_asks_to_be_removed() {
    let mut set = ReplicaSet::new();
    set.fail_over();
    let _peer = set.send(&set.successor, 2, &attach_record(7)).await;
    assert!(matches!(set.replica.says().await, ToNameNode::RemoveReplica { .. }));
}

#[tokio::test]
async fn a_flush_waits_for_a_slow_record_in_either_mode() {
    let set = ReplicaSet::new();
    let is_skipped = |db| set.replica.node.slots.busy.is_irrelevant_to(slot(), db);
    let databases = [Db::default(), Db::unsharded(0).expect("a database")];
    assert_eq!(set.during_slow_record(async { databases.map(is_skipped) }).await, [false; 2]);
}

#[tokio::test]
async fn pending_messages_are_lost_when_their_slot_is_left_without_an_owner() {
    let ReplicaSet { owner, successor, replica } = &ReplicaSet::new();
    let subscriber = subscribe(&replica.node.pubsub.broker);
    replica.node.pubsub.note_pending_messages(&owner.node.topology.me(), Some(1));
    replica.configure(&[successor, replica], &decision(&slots(), 2, None, &[successor, replica]));
    assert!(!subscriber.is_open());
    let subscriber = subscribe(&replica.node.pubsub.broker);
    replica.node.pubsub.note_pending_messages(&owner.node.topology.me(), Some(1));
    assert!(!subscriber.is_open(), "the records of a late frame survive too");
}

#[tokio::test]
async fn a_read_of_a_busy_slot_waits_for_the_replicas() {
    let ReplicaSet { owner, replica, .. } = &ReplicaSet::new();
    owner.configure(&[owner, replica], &decision(&slots(), 1, Some(owner), &[replica]));
    let node = &owner.node;
    let call = Arc::new(OffloadedCall::new(Some(Db::default())));
    let _entries = node.slots.busy.check_out(&call, &mut [node.slots.keyspace().lock(slot())]);
    let confirming = pin!(node.durability.confirm_read(&node.slots, slot()));
    assert!(confirming.poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

#[tokio::test]
async fn an_offloaded_write_fails_if_its_slot_falls_below_min_replicas_to_write_meanwhile() {
    let ReplicaSet { owner, replica, .. } = &ReplicaSet::new();
    let node = &owner.node;
    let others = SlotSet::from_iter([Slot::FIRST]);
    owner.configure(&[owner, replica], &decision(&slots(), 1, Some(owner), &[]));
    owner.configure(&[owner, replica], &decision(&others, 1, Some(owner), &[replica]));
    let script = "for i = 1, 100000 do redis.call('INCR', KEYS[1]) end";
    // Repeated if the script ends before this thread has seen it run.
    let completion = loop {
        let call =
            OwnedCall::new(head_of("EVAL"), OwnedArgs::from_iter(["EVAL", script, "1", KEY]));
        let mut running = pin!(offload::run(node, call, Slots::from([slot()]), || u64::MAX));
        let raise_minimum = until("the script runs", || {
            // The lock delays the check-in.
            let guard = node.slots.keyspace().lock(slot());
            guard
                .is_checked_out()
                .then(|| node.durability.replication.min_replicas_to_write.store(1, SeqCst))
                .is_some()
        });
        tokio::select! {
            _ = &mut running => {}
            () = raise_minimum => break running.await.expect("it has run"),
        }
    };
    assert!(completion.reply.starts_with(b"-INDETERMINATE"), "{:?}", completion.reply);
}

#[tokio::test]
async fn a_write_waits_for_the_replicas_of_an_earlier_command_only_if_it_publishes() {
    let ReplicaSet { owner, successor, replica } = &ReplicaSet::new();
    let node = &owner.node;
    let members = [owner, successor, replica];
    let other = SlotSet::from_iter([Slot::of_key(b"other")]);
    owner.configure(&members, &decision(&slots(), 1, Some(owner), &[replica]));
    owner.configure(&members, &decision(&other, 1, Some(owner), &[successor]));
    node.pubsub.key_events.set_classes(EventClasses::parse("E$m").expect("classes"));
    let execute = |args: &[&str]| {
        let head = head_of(args[0]);
        let args = OwnedArgs::from_iter(args);
        let call = head.call(args.as_args());
        let slots = slots_of(head.spec, head.db, args.as_args());
        ticket_of(
            execute_buffered(node, &call, &slots, &mut BytesMut::new(), head.version)
                .expect("it runs"),
        )
    };
    let _ = execute(&["SET", "other", "1"]);
    let tickets = [
        // Its event about the missing key waits for the replicas of both slots.
        execute(&["MGET", KEY, "other"]),
        execute(&["SET", KEY, "2"]),
        execute(&["EVAL", "redis.call('PUBLISH', 'news', 'x')", "1", KEY]),
    ];
    for stream in node
        .durability
        .replication
        .streams()
        .iter()
        .filter(|it| it.replica == replica.node.topology.me())
    {
        node.durability.gate.acknowledge(&stream.offsets, stream.offsets.appended());
    }
    assert_eq!(tickets.map(|it| node.durability.gate.check(&it).is_pending()), [true, false, true]);
}

#[tokio::test]
async fn a_reply_waits_until_a_replica_that_has_restarted_from_disk_is_removed() {
    let ReplicaSet { owner, replica, .. } = &ReplicaSet::new();
    owner.configure(&[owner, replica], &decision(&slots(), 1, Some(owner), &[replica]));
    let head = head_of("SET");
    let args = OwnedArgs::from_iter(["SET", KEY, "1"]);
    let call = head.call(args.as_args());
    let ticket = ticket_of(
        execute_buffered(&owner.node, &call, &[slot()], &mut BytesMut::new(), head.version)
            .expect("it runs"),
    );
    let restarted = &Member::serving(3, Config::default());
    assert_eq!(restarted.info.node.id, replica.info.node.id);
    owner.configure(&[owner, restarted], &decision(&slots(), 2, Some(owner), &[restarted]));
    // An acknowledgement of the new process would say nothing about the write.
    assert!(!owner.node.durability.replication.is_attached(slot(), &restarted.info.node));
    assert!(owner.node.durability.gate.check(&ticket).is_pending());
    owner.configure(&[owner, restarted], &decision(&slots(), 3, Some(owner), &[]));
    assert_eq!(owner.node.durability.gate.check(&ticket), std::task::Poll::Ready(Ok(())));
}

#[tokio::test]
async fn a_blocking_command_that_has_never_seen_its_key_does_not_time_out() {
    let ReplicaSet { replica, .. } = &ReplicaSet::new();
    // Its promotion waits for a lease, and it will refuse writes afterwards.
    replica.node.durability.replica.grants.lock().assume_granted_at(u64::MAX / 2);
    replica.node.durability.replication.min_replicas_to_write.store(1, SeqCst);
    let promotion = SlotsConfig { failover: Epoch(2), ..decision(&slots(), 2, Some(replica), &[]) };
    replica.configure(&[replica], &promotion);
    let RequestHead { spec, db, version } = head_of("BLPOP");
    let (_guard, cancellation) = Cancellation::new();
    let request = BlockedRequest {
        tracker_id: 0,
        routed_by: crate::state::slots::fence::NOT_FORWARDED,
        spec,
        db,
        version,
        args: OwnedArgs::from_iter(["BLPOP", KEY, "0.001"]),
        since: (0, 0),
        has_waited: false,
        only_reports: false,
        origin: None,
        dedup: None,

        cancellation,
        lease: None,
    };
    assert_eq!(blocking::wait(&replica.node, slot(), request, 1).await, WaitOutcome::NotRun);
}

fn ticket_of(executed: Executed) -> Ticket {
    match executed.reply_state() {
        ReplyState::Ready(_) => Ticket::default(),
        ReplyState::Held(_, hold) => hold.ticket.clone(),
    }
}
