//! Tests of a source whose target is played by the test.

use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::coordinator::BUSY_COMMANDS_PER_SECOND;

use super::*;
use crate::tasks::migration::freeze_permit::{EXPORT_PAUSE_MS_MAX, FreezeTicket};

struct World {
    source: Member,
    target: Member,
    listener: TcpListener,
    slots: SlotSet,
}

impl World {
    /// Creates a source with some keys in one slot, which is about to move.
    fn new() -> World {
        let source = Member::serving(1, Config::default());
        let (target, listener) = Member::new(2, Config::default());
        decide(&[&source, &target], &Slot::all().collect(), (1, &source, None));
        (0..100).for_each(|number| source.put(&format!("{{a}}{number}"), b"value"));
        World { source, target, listener, slots: slots_of(&["{a}"]) }
    }

    fn start(&self, attempt: AttemptId) {
        start(&self.source, &self.target.node.topology.me(), attempt, &self.slots);
    }

    async fn called(&self) -> FakePeer {
        FakePeer::answer(&self.listener, &self.target).await
    }

    /// Checks that the target receives CANCEL and that the source serves its slots.
    async fn is_cancelled(&mut self, peer: &mut FakePeer) {
        peer.until("CANCEL").await;
        assert!(peer.next().await.is_none(), "nothing follows");
        assert_eq!(self.source.state(Slot::of_key(b"{a}")), SlotState::Owner);
        assert!(
            !self.source.node.slots.keyspace().lock(Slot::of_key(b"{a}")).entries().is_exporting()
        );
        until("it is over", || self.source.node.migration.attempts.lock().is_empty()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_that_is_requested_twice_runs_once() {
    let world = World::new();
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    world.start(ATTEMPT);
    peer.send(&["LEARNING"]).await;
    peer.until("MARK").await;
    let slot = Slot::of_key(b"{a}");
    assert!(matches!(world.source.state(slot), SlotState::Exporting { .. }), "it goes on");
    let second = tokio::time::timeout(Duration::from_millis(100), world.listener.accept()).await;
    assert!(second.is_err(), "nobody else calls");
}

#[tokio::test(flavor = "multi_thread")]
async fn frozen_slots_pause_the_exports_of_a_busy_node_until_the_permit_is_released() {
    let world = World::new();
    let node = &world.source.node;
    for (pace, stand_back) in
        [(BUSY_COMMANDS_PER_SECOND, false), (BUSY_COMMANDS_PER_SECOND + 1, true)]
    {
        node.stats.pace.store(pace, Relaxed);
        let mut turn = FreezeTicket::default();
        turn.ask(node, 7);
        turn.granted().await;
        assert_eq!(crate::state::stats::get(&node.migration.slots_in_doubt), 7);
        assert_eq!(
            crate::state::stats::get(&node.migration.exports_paused_until_ms),
            0,
            "they are open yet"
        );
        let before_ms = clock::boot_millis();
        turn.pause_other_exports();
        let until_ms = crate::state::stats::get(&node.migration.exports_paused_until_ms);
        let allowed_ms = before_ms..=clock::boot_millis() + EXPORT_PAUSE_MS_MAX;
        assert_eq!(allowed_ms.contains(&until_ms), stand_back, "{until_ms} is not {allowed_ms:?}");
        turn.withdraw();
        assert_eq!(crate::state::stats::get(&node.migration.slots_in_doubt), 0);
        assert_eq!(crate::state::stats::get(&node.migration.exports_paused_until_ms), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_initial_export_pauses_as_long_as_it_has_to() {
    let world = World::new();
    world.source.node.migration.exports_paused_until_ms.store(u64::MAX, Relaxed);
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    peer.send(&["LEARNING"]).await;
    let early = tokio::time::timeout(Duration::from_millis(100), peer.next()).await;
    assert!(early.is_err(), "nothing is copied");
    world.source.node.migration.exports_paused_until_ms.store(0, Relaxed);
    peer.until("DATA").await;
    peer.until("MARK").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_side_that_aborts_reports_it() {
    let mut world = World::new();
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    peer.send(&["LEARNING"]).await;
    peer.until("DATA").await;
    peer.send(&["REFUSED", "trouble", "no"]).await;
    assert_eq!(world.source.aborts().await, "the target refused: no");
    world.is_cancelled(&mut peer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_freezes_before_the_target_has_marked_what_was_sent() {
    let mut world = World::new();
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    peer.send(&["LEARNING"]).await;
    let mark = peer.until("MARK").await;
    assert_eq!(mark.as_args().at(1), b"1");
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(world.source.node.slots.keyspace().lock(Slot::of_key(b"{a}")).companion().may_write());
    world.source.put("{a}since", b"value");
    peer.send(&["MARKED", "1"]).await;
    peer.until("DATA").await;
    let fin = FinFrame::decode(peer.until("FIN").await.as_args()).expect("FIN");
    assert_eq!((fin.keys, fin.sequence), (101, 101));
    assert!(!world.source.node.slots.keyspace().lock(Slot::of_key(b"{a}")).companion().may_write());
    let promise = annulet_cluster::migration::ImportReceipt {
        attempt: ATTEMPT,
        target: world.target.node.topology.me(),
        digest: 12,
    };
    encode_ready(&promise, &mut peer.0.output);
    peer.flush().await;
    assert!(world.source.aborts().await.contains("acknowledged"), "a wrong digest is no promise");
    world.is_cancelled(&mut peer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_aborted_with_the_link_to_the_namenode() {
    let mut world = World::new();
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    world.source.node.network.control_link.send_replace(ControlLinkState::Unreachable);
    assert!(world.source.aborts().await.contains("NameNode"));
    world.is_cancelled(&mut peer).await;
    world.source.node.network.control_link.send_replace(ControlLinkState::Linked);
    world.start(NEXT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    peer.send(&["LEARNING"]).await;
    peer.until("MARK").await;
    world.source.node.network.control_link.send_replace(ControlLinkState::Unreachable);
    assert!(world.source.aborts().await.contains("NameNode"));
    world.is_cancelled(&mut peer).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_that_is_dead_is_replaced() {
    let world = World::new();
    let silent = tcp::listen("127.0.0.1:0").expect("a port");
    let address = silent.local_addr().expect("an address").to_string();
    let stream = tcp::connect(&address, Duration::from_secs(5)).await.expect("a connection");
    world
        .source
        .node
        .migration
        .sockets
        .put(world.target.node.topology.me(), Socket::new(annulet_net::Stream::plaintext(stream)));
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    let learn = ImportOfferFrame::decode(peer.until("LEARN").await.as_args()).expect("LEARN");
    let offer = learn.offers[0];
    assert_eq!((offer.slot, offer.epoch, offer.keys), (Slot::of_key(b"{a}"), Epoch(1), 100));
    assert!(offer.bytes > 1_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_outrun_a_migration_wait_until_it_ends_and_those_of_other_slots_do_not() {
    let mut world = World { slots: slots_of(&["{a}", "{b}"]), ..World::new() };
    let node = Arc::clone(&world.source.node);
    let waits = |key: &str| node.slots.paused.delays(Slot::of_key(key.as_bytes()), true);
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    peer.send(&["LEARNING"]).await;
    peer.until("MARK").await;
    assert!(!waits("{a}"));
    world.source.put("{b}", b"small");
    world.source.put("{a}", &vec![0; 5_000_000]);
    until("writes wait", || waits("{a}")).await;
    assert!(!waits("{b}"));
    peer.send(&["REFUSED", "trouble", "no"]).await;
    world.source.aborts().await;
    assert!(!waits("{a}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_overflows_ends_the_batch_and_a_drain_pauses_writes_for_the_next_attempt() {
    let mut world = World::new();
    world.start(ATTEMPT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    peer.send(&["LEARNING"]).await;
    peer.until("MARK").await;
    for number in 0..600 {
        let value = vec![0; 60_000];
        (0..2).for_each(|_| world.source.put(&format!("{{a}}{number}"), &value));
    }
    peer.send(&["MARKED", "1"]).await;
    let reason = world.source.aborts().await;
    assert!(reason.contains("faster than"), "{reason}");
    world.is_cancelled(&mut peer).await;
    assert_eq!(world.source.node.slots.keyspace().log_bytes(), 0);

    world.source.node.lifecycle.drain.send_if_modified(|state| state.leaving(false, 0));
    world.start(NEXT);
    let mut peer = world.called().await;
    peer.until("LEARN").await;
    peer.send(&["LEARNING"]).await;
    peer.until("DATA").await;
    assert!(world.source.node.slots.paused.delays(Slot::of_key(b"{a}"), true));
}
