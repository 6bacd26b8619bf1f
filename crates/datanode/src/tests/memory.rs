//! Tests of writes to a full node.

use annulet_store::{Db, DbKind, UnixMillis};

use super::*;
use crate::memory::{self, Policy};

const LIMIT: u64 = 8_000_000;

#[tokio::test]
async fn a_node_that_evicts_nothing_refuses_writes_for_its_keys_and_not_for_unused_pages() {
    let member = Member::with(Config {
        maxmemory: LIMIT.to_string(),
        maxmemory_policy: "noeviction".to_owned(),
        ..Config::default()
    });
    member.thaw();
    member.node.memory.resident.measure_waste(10 * LIMIT, 0, LIMIT, || u64::MAX);
    let mut client = Wire::to(&member.client).await;
    let large = "x".repeat(5_000_000);
    let refused = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    for (key, value, reply) in [
        ("b", &*large, "+OK\r\n"),
        ("c", "small", "+OK\r\n"),
        ("d", &*large, "+OK\r\n"),
        ("f", "small", refused),
    ] {
        client.send(&request(&["SET", key, value])).await;
        client.receives(reply.as_bytes()).await;
    }
    client.send(&request(&["DEL", "d"])).await;
    client.receives(b":1\r\n").await;
    client.send(&request(&["EVAL", "return redis.call('SET', KEYS[1], 'x')", "1", "e"])).await;
    client.receives(b"+OK\r\n").await;
}

#[tokio::test]
async fn keys_are_evicted_again_soon_after_there_were_none_to_evict() {
    let member = Member::with(Config { maxmemory: LIMIT.to_string(), ..Config::default() });
    let node = &member.node;
    let put = |db: Db, key: &[u8], value: &[u8]| {
        let mut guard = node.keyspace().lock(db.slot_of(key));
        guard.entries().put(UnixMillis(1), db, key, value, None);
    };
    let unsharded = Db::unsharded(0).expect("a database");
    put(unsharded, b"queue", &vec![0; LIMIT as usize]);
    assert!((0..100).all(|_| !memory::make_room(node, unsharded)), "unsharded keys are kept");
    put(Db::default(), b"b", &vec![0; 1_000_000]);
    let evicted = async {
        while stats::get(&node.memory.evicted) == 0 {
            assert!(!memory::make_room(node, unsharded));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, evicted).await.expect("the new key is evicted");
}

/// Writes values of 10 kB, as much as twice the limit. Returns how many were refused.
fn overfill(node: &Node, db: Db) -> usize {
    let is_refused = |number: &u64| {
        let has_room = memory::has_room(node, db) || memory::make_room(node, db);
        if has_room {
            let key = number.to_string().into_bytes();
            let mut guard = node.keyspace().lock(db.slot_of(&key));
            guard.entries().put(UnixMillis(1), db, &key, &[0; 10_000], None);
        }
        !has_room
    };
    (0..2 * LIMIT / 10_000).filter(is_refused).count()
}

/// Returns the shares of the limit that the sharded and the unsharded keyspace take, in percent.
fn shares(node: &Node) -> [u64; 2] {
    DbKind::ALL.map(|kind| node.keyspace().used_bytes_of(kind) * 100 / LIMIT)
}

#[tokio::test]
async fn a_queue_displaces_the_cache_down_to_its_reserve_and_never_fails_its_writes() {
    let member = Member::with(Config { maxmemory: LIMIT.to_string(), ..Config::default() });
    let (node, queue) = (&member.node, Db::unsharded(0).expect("a database"));
    assert_eq!(overfill(node, Db::default()), 0);
    assert!(overfill(node, queue) > 0);
    assert!(matches!(shares(node), [2..=3, 96..=97]), "{:?}", shares(node));
    let mut guard = node.keyspace().lock(queue.slot_of(b"large"));
    guard.entries().put(UnixMillis(1), queue, b"large", &vec![0; LIMIT as usize / 4], None);
    drop(guard);
    assert_eq!(overfill(node, Db::default()), 0, "the queue has overshot the limit");
    assert!(matches!(shares(node), [2..=3, 121..]), "{:?}", shares(node));
}

#[tokio::test]
async fn two_keyspaces_that_evict_share_the_memory_and_refuse_nothing() {
    let member = Member::with(Config { maxmemory: LIMIT.to_string(), ..Config::default() });
    let (node, unsharded) = (&member.node, Db::unsharded(0).expect("a database"));
    memory::set_policy(node, DbKind::Unsharded, Policy::AllKeysLru);
    assert_eq!(overfill(node, unsharded) + overfill(node, Db::default()), 0);
    assert!(matches!(shares(node), [48..=51, 48..=51]), "{:?}", shares(node));
    memory::set_policy(node, DbKind::Sharded, Policy::NoEviction);
    assert!(overfill(node, Db::default()) > 0);
    assert_eq!(overfill(node, unsharded), 0, "it has a reserve, too");
}
