//! Tests of a target whose source is played by the test.

use annulet_cluster::message::{ImportRoom, MigrationKind};

use super::*;
use crate::tasks::migration::reservation::MemoryReservation;

fn offer(key: &str, epoch: u64) -> SlotOffer {
    SlotOffer { slot: Slot::of_key(key.as_bytes()), epoch: Epoch(epoch), keys: 1, bytes: 100 }
}

fn effects(effects: &[Effect<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    effects.iter().for_each(|effect| effect.encode(&mut bytes));
    bytes
}

fn put<'a>(key: &'a str, value: &'a [u8], expires_at: Option<UnixMillis>) -> Effect<'a> {
    Effect::Put { db: Db::default(), key: key.as_bytes(), value, expires_at }
}

impl FakePeer {
    async fn learn(&mut self, attempt: AttemptId, offers: Vec<SlotOffer>) {
        ImportOfferFrame {
            kind: Default::default(),
            attempt,
            room: Default::default(),
            evictable_bytes: 0,
            offers,
        }
        .encode(&mut self.0.output);
        self.flush().await;
    }

    async fn data(&mut self, slot: Slot, effects: &[u8]) {
        let slot = slot.to_string();
        let args: [&[u8]; 3] = [b"DATA", slot.as_bytes(), effects];
        write_request(&mut self.0.output, args);
        self.flush().await;
    }

    async fn answer_is(&mut self, expected: &[&str]) {
        let frame = self.next().await.expect("an answer");
        let words: Vec<_> = frame.as_args().iter().map(String::from_utf8_lossy).collect();
        assert_eq!(words, expected);
    }
}

async fn pair() -> (Member, Member, FakePeer) {
    let source = Member::serving(1, Config::default());
    let target = Member::serving(2, Config::default());
    decide(&[&source, &target], &Slot::all().collect(), (1, &source, None));
    let peer = FakePeer::call(&source, &target, LinkPurpose::Migration).await;
    (source, target, peer)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mark_comes_back_when_everything_before_it_is_applied() {
    let (_source, target, mut peer) = pair().await;
    peer.learn(ATTEMPT, vec![offer("{a}", 1)]).await;
    peer.answer_is(&["LEARNING"]).await;
    for mark in ["1", "2"] {
        let value = mark.as_bytes();
        peer.data(Slot::of_key(b"{a}"), &effects(&[put("{a}", value, None)])).await;
        peer.send(&["MARK", mark]).await;
        peer.answer_is(&["MARKED", mark]).await;
        assert_eq!(target.get("{a}").as_deref(), Some(value));
    }
    peer.send(&["CANCEL"]).await;
    until("the import is forgotten", || target.keys() == 0).await;
    assert_eq!(target.state(Slot::of_key(b"{a}")), SlotState::None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_refused_once_and_the_next_one_is_taken() {
    let (source, target, mut peer) = pair().await;
    decide(&[&source, &target], &slots_of(&["{b}"]), (2, &target, None));
    peer.learn(ATTEMPT, vec![offer("{a}", 1), offer("{b}", 2)]).await;
    let slot = Slot::of_key(b"{b}");
    let reason = format!("slot {slot} cannot be imported now");
    peer.answer_is(&["REFUSED", "trouble", &reason]).await;
    peer.data(Slot::of_key(b"{a}"), &effects(&[put("{a}", b"late", None)])).await;
    peer.send(&["MARK", "1"]).await;
    peer.send(&["FIN", "7", "1", "1", "1"]).await;
    peer.learn(NEXT, vec![offer("{a}", 1)]).await;
    peer.answer_is(&["LEARNING"]).await;
    assert_eq!(
        (target.keys(), crate::state::stats::get(&target.node.migration.slots_arriving)),
        (0, 1)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn what_does_not_agree_with_its_fin_is_refused() {
    let (_source, target, mut peer) = pair().await;
    let slot = Slot::of_key(b"{a}");
    let stream = effects(&[put("{a}", b"value", None)]);
    let mut digest = Digest::default();
    digest.update(&stream);
    let mut refused = 0;
    for (number, (keys, digest)) in
        [(2, digest), (1, Digest(1)), (1, digest)].into_iter().enumerate()
    {
        let attempt = AttemptId { number: number as u64, ..ATTEMPT };
        peer.learn(attempt, vec![offer("{a}", 1)]).await;
        peer.answer_is(&["LEARNING"]).await;
        peer.data(slot, &stream).await;
        let fin = FinFrame { slot, keys, sequence: 0, digest };
        fin.encode(&mut peer.0.output);
        peer.flush().await;
        let answer = peer.next().await.expect("an answer");
        match answer.as_args().name() {
            b"REFUSED" => refused += 1,
            b"READY" => {
                let mut batch = Digest::default();
                fin.add_to(&mut batch);
                let me = target.node.topology.me();
                let words = [
                    "READY".to_owned(),
                    attempt.to_string(),
                    me.id.to_string(),
                    me.inc.to_string(),
                    batch.0.to_string(),
                ];
                assert_eq!(answer, words.iter().collect::<OwnedArgs>());
            }
            other => panic!("{:?}", String::from_utf8_lossy(other)),
        }
    }
    assert_eq!((refused, target.keys()), (2, 1));
    assert!(matches!(target.state(slot), SlotState::Importing { sealed: true, .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_is_gone_before_all_is_promised_leaves_nothing_behind() {
    let (_source, target, mut peer) = pair().await;
    peer.learn(ATTEMPT, vec![offer("{a}", 1), offer("{b}", 1)]).await;
    peer.answer_is(&["LEARNING"]).await;
    let slot = Slot::of_key(b"{a}");
    let stream = effects(&[put("{a}", b"value", None)]);
    let mut digest = Digest::default();
    digest.update(&stream);
    peer.data(slot, &stream).await;
    FinFrame { slot, keys: 1, sequence: 1, digest }.encode(&mut peer.0.output);
    peer.flush().await;
    let is_sealed = || matches!(target.state(slot), SlotState::Importing { sealed: true, .. });
    until("the first of two slots is complete", is_sealed).await;
    drop(peer);
    until("its import is forgotten", || target.state(slot) == SlotState::None).await;
    assert_eq!(
        (target.keys(), crate::state::stats::get(&target.node.migration.slots_arriving)),
        (0, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deadline_stays_as_it_is_even_if_it_has_passed_by_the_clock_of_the_target() {
    let (_source, target, mut peer) = pair().await;
    peer.learn(ATTEMPT, vec![offer("{a}", 1)]).await;
    peer.answer_is(&["LEARNING"]).await;
    let deadline = Some(UnixMillis(clock::unix_millis() - 3_600_000));
    peer.data(Slot::of_key(b"{a}"), &effects(&[put("{a}", b"value", deadline)])).await;
    peer.send(&["MARK", "1"]).await;
    peer.answer_is(&["MARKED", "1"]).await;
    let mut guard = target.node.slots.keyspace().lock(Slot::of_key(b"{a}"));
    let mut entries = guard.entries();
    let at = entries.get(UnixMillis(1), Db::default(), b"{a}").and_then(|entry| entry.expires_at());
    assert_eq!(at, deadline);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_takes_no_more_than_it_has_memory_for() {
    let config = || Config {
        maxmemory: "1000000".to_owned(),
        maxmemory_policy: "noeviction".to_owned(),
        ..Config::default()
    };
    let source = Member::serving(1, Config::default());
    let target = Member::serving(2, config());
    decide(&[&source, &target], &Slot::all().collect(), (1, &source, None));
    let mut peer = FakePeer::call(&source, &target, LinkPurpose::Migration).await;
    let large = |bytes| SlotOffer { keys: 1_000, bytes, ..offer("{a}", 1) };
    peer.learn(ATTEMPT, vec![large(1_000_001)]).await;
    let refused = peer.next().await.expect("an answer");
    let words: Vec<_> = refused.as_args().iter().take(2).collect();
    assert_eq!(words, [b"REFUSED".as_slice(), b"full"]);
    assert_eq!((target.state(Slot::of_key(b"{a}")), target.keys()), (SlotState::None, 0));
    peer.learn(NEXT, vec![large(990_000)]).await;
    peer.answer_is(&["LEARNING"]).await;
    let table = target.node.slots.keyspace().lock(Slot::of_key(b"{a}")).entries().used_bytes();
    assert!(table > 7_000, "{table} bytes of table for 1000 keys");
    // The slot grows beyond its declared size, and beyond the free memory.
    let value = vec![0; 60_000];
    for number in 0..20 {
        let key = format!("{{a}}{number}");
        peer.data(Slot::of_key(b"{a}"), &effects(&[put(&key, &value, None)])).await;
    }
    let refused = peer.next().await.expect("an answer");
    assert_eq!(refused.as_args().at(1), b"full");
    until("the import is forgotten", || target.keys() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_source_declares_takes_no_memory() {
    let (_source, target, mut peer) = pair().await;
    let slot = Slot::of_key(b"{a}");
    peer.learn(ATTEMPT, vec![SlotOffer { keys: u64::MAX, bytes: 1 << 30, ..offer("{a}", 1) }])
        .await;
    peer.answer_is(&["LEARNING"]).await;
    let table = target.node.slots.keyspace().lock(slot).entries().used_bytes();
    assert!(table < 32 << 20, "{table} bytes of table for keys that may never come");
    let both = vec![
        SlotOffer { bytes: u64::MAX, ..offer("{a}", 1) },
        SlotOffer { bytes: u64::MAX, ..offer("{b}", 1) },
    ];
    peer.learn(NEXT, both).await;
    let refused = peer.next().await.expect("an answer");
    assert_eq!(refused.as_args().at(1), b"full", "beside what is promised already");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_evicts_takes_no_unsharded_database_for_which_it_could_evict_nothing() {
    let maxmemory_policy = "allkeys-lru".to_owned();
    let config = Config { maxmemory: "1000000".to_owned(), maxmemory_policy, ..Config::default() };
    let source = Member::serving(1, Config::default());
    let target = Member::serving(2, config);
    decide(&[&source, &target], &Slot::all().collect(), (1, &source, None));
    let mut peer = FakePeer::call(&source, &target, LinkPurpose::Migration).await;
    let slots: Vec<Slot> = Db::all().filter_map(Db::slot).take(2).collect();
    let large = |slot, bytes| SlotOffer { slot, bytes, ..offer("{a}", 1) };
    peer.learn(ATTEMPT, vec![large(Slot::of_key(b"{a}"), 2_000_000)]).await;
    peer.answer_is(&["LEARNING"]).await;
    peer.learn(ATTEMPT, vec![large(slots[0], 2_000_000)]).await;
    assert_eq!(peer.next().await.expect("an answer").as_args().at(1), b"full");
    peer.learn(ATTEMPT, vec![large(slots[0], 500_000)]).await;
    peer.answer_is(&["LEARNING"]).await;
    // Another source comes at the same time, before anything has arrived and after.
    let mut second = FakePeer::call(&source, &target, LinkPurpose::Migration).await;
    let db = Db::unsharded(0).expect("a database");
    let value = vec![0; 450_000];
    let put = Effect::Put { db, key: b"queue", value: &value, expires_at: None };
    for arriving in [Vec::new(), effects(&[put])] {
        peer.data(slots[0], &arriving).await;
        peer.send(&["MARK", "1"]).await;
        peer.answer_is(&["MARKED", "1"]).await;
        second.learn(NEXT, vec![large(slots[1], 600_000)]).await;
        assert_eq!(second.next().await.expect("an answer").as_args().at(1), b"full");
        second.learn(NEXT, vec![large(slots[1], 300_000)]).await;
        second.answer_is(&["LEARNING"]).await;
        second.send(&["CANCEL"]).await;
    }
}

#[tokio::test]
async fn a_full_sync_leaves_memory_for_writes_that_a_move_may_take() {
    let maxmemory = "32mb".to_owned();
    let maxmemory_policy = "noeviction".to_owned();
    let node = Member::serving(1, Config { maxmemory, maxmemory_policy, ..Config::default() }).node;
    let fits = |kind, mebibytes| has_room(&node, kind, mebibytes, true);
    assert!(fits(MigrationKind::Move, 31) && fits(MigrationKind::FullSync, 29));
    assert!(!fits(MigrationKind::FullSync, 31));
}

#[tokio::test]
async fn a_full_sync_that_may_not_evict_has_to_fit_beside_the_keys_of_a_cache() {
    let node =
        Member::serving(1, Config { maxmemory: "32mb".to_owned(), ..Config::default() }).node;
    let db = Db::default();
    let mut guard = node.slots.keyspace().lock(db.slot_of(b"cached"));
    guard.entries().put(
        UnixMillis(1),
        db,
        b"cached",
        &vec![0; 20 << 20],
        Some(UnixMillis(1 << 45)),
    );
    drop(guard);
    let fits =
        |mebibytes, may_evict| has_room(&node, MigrationKind::FullSync, mebibytes, may_evict);
    assert!(fits(20, true) && fits(5, false));
    assert!(!fits(11, false));
}

#[tokio::test]
async fn the_room_for_an_import_follows_from_the_limit_of_the_target() {
    let maxmemory = "32mb".to_owned();
    let maxmemory_policy = "noeviction".to_owned();
    let node = Member::serving(1, Config { maxmemory, maxmemory_policy, ..Config::default() }).node;
    let fits = |mebibytes, room, evictable_bytes| {
        let learn = learn_frame(MigrationKind::FullSync, mebibytes);
        MemoryReservation::new(&node, &ImportOfferFrame { room, evictable_bytes, ..learn }).is_ok()
    };
    assert!(fits(29, ImportRoom::Normal, 0) && !fits(31, ImportRoom::Normal, 0));
    assert!(fits(31, ImportRoom::Whole, 0) && !fits(33, ImportRoom::Whole, 0));
    assert!(fits(33, ImportRoom::Whole, 2 << 20));
    assert!(fits(59, ImportRoom::Urgent, 0) && !fits(65, ImportRoom::Urgent, 0));
}

/// Returns whether a node can reserve the memory for a slot of this size.
fn has_room(
    node: &crate::node::Node,
    kind: MigrationKind,
    mebibytes: u64,
    may_evict: bool,
) -> bool {
    let room = if may_evict { ImportRoom::Normal } else { ImportRoom::Free };
    let learn = ImportOfferFrame { room, ..learn_frame(kind, mebibytes) };
    MemoryReservation::new(node, &learn).is_ok()
}

/// Returns the offer of one slot of this size.
fn learn_frame(kind: MigrationKind, mebibytes: u64) -> ImportOfferFrame {
    let offer = SlotOffer { slot: Slot::LAST, epoch: Epoch(1), keys: 1, bytes: mebibytes << 20 };
    ImportOfferFrame {
        attempt: AttemptId { generation: annulet_ring::Generation(1), number: 1 },
        room: Default::default(),
        kind,
        evictable_bytes: 0,
        offers: vec![offer],
    }
}
