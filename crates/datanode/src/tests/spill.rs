//! Which commands wait while the spiller is behind.

use std::sync::atomic::Ordering::SeqCst;

use super::member::until;
use super::offload::with_sets_and;
use super::*;
use crate::memory::spill::pinned_bytes;

fn spilling() -> Config {
    Config { spill_dir: Some("unused".into()), spill_max: 1 << 30, ..Config::default() }
}

/// Returns a node with two large sets whose memory is 99 % full, and whose spiller makes no progress.
async fn with_stalled_spiller() -> Member {
    let member = with_sets_and(spilling()).await;
    let node = &member.node;
    node.memory.set_max(node.slots.keyspace().used_bytes() / 99 * 100);
    member
}

#[tokio::test]
async fn a_large_write_waits_for_the_spiller_while_small_ones_run() {
    let member = with_stalled_spiller().await;
    let mut large = Wire::to(&member.client).await;
    let mut small = Wire::to(&member.client).await;
    large.send(&request(&["SET", "large", &"v".repeat(1000)])).await;
    member.waits(1).await;
    small.send(&[request(&["SET", "small", "v"]), request(&["EXISTS", "large"])].concat()).await;
    small.receives(b"+OK\r\n:0\r\n").await;
    member.node.memory.set_max(0);
    member.node.slots.changed();
    large.receives(b"+OK\r\n").await;
}

#[tokio::test]
async fn a_slow_read_of_values_in_memory_does_not_wait_for_the_spiller() {
    let member = with_stalled_spiller().await;
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SORT_RO", "{b}one", "BY", "{b}*", "LIMIT", "0", "1"])).await;
    assert_eq!(client.line().await, "*1\r\n");
}

#[tokio::test]
async fn a_slow_write_waits_for_the_spiller_although_its_request_is_small() {
    let member = with_stalled_spiller().await;
    let mut slow = Wire::to(&member.client).await;
    let mut small = Wire::to(&member.client).await;
    slow.send(&request(&["SINTERSTORE", "{b}one", "{b}one", "{b}other"])).await;
    let spill = member.node.memory.spill.as_ref().expect("it spills");
    until("the write waits", || spill.has_waiters.load(SeqCst)).await;
    small.send(&[request(&["SET", "small", "v"]), request(&["EXISTS", "{b}one"])].concat()).await;
    small.receives(b"+OK\r\n:1\r\n").await;
    member.node.memory.set_max(0);
    member.node.slots.changed();
    slow.receives(b":0\r\n").await;
}

#[tokio::test]
async fn writes_that_have_loaded_their_values_exceed_the_limit_by_an_eighth() {
    const CLIENTS: u64 = 40;
    const GROWTH_BYTES: u64 = 50_000;
    let member = with_stalled_spiller().await;
    let node = &member.node;
    let spill = member.node.memory.spill.as_ref().expect("it spills");
    node.memory.set_max(0);
    let mut clients = Vec::new();
    for key in (0..CLIENTS).map(|number| format!("cold{number}")) {
        let mut client = Wire::to(&member.client).await;
        client.send(&request(&["SET", &key, &"v".repeat(10_000)])).await;
        client.receives(b"+OK\r\n").await;
        node.slots.lock(Slot::of_key(key.as_bytes())).expect("a slot").entries().spill_all();
        clients.push((client, key));
    }
    spill.flush();
    let max = node.slots.keyspace().used_bytes() / 95 * 100;
    node.memory.set_max(max);

    // All writes are admitted before the first of them has its value.
    spill.readers.forget_permits(usize::MAX);
    for (client, key) in &mut clients {
        client.send(&request(&["SETRANGE", key, &(GROWTH_BYTES - 1).to_string(), "x"])).await;
    }
    let pinned = spill.area.bytes();
    until("all values are pinned", || pinned_bytes(&node.memory) == pinned).await;
    // One reader keeps the writes in order.
    spill.readers.add_permits(1);
    until("each write has run or waits", || pinned_bytes(&node.memory) == 0).await;

    let used = node.slots.keyspace().used_bytes();
    let bound = max / 8 * 9;
    assert!((bound..bound + 2 * GROWTH_BYTES).contains(&used), "{used} bytes, bound {bound}");
    node.memory.set_max(0);
    node.slots.changed();
    for (client, _) in &mut clients {
        client.receives(format!(":{GROWTH_BYTES}\r\n").as_bytes()).await;
    }
}

#[tokio::test]
async fn a_write_that_exceeds_the_credit_is_not_refused_again_for_its_cold_value() {
    let member = Member::with(Config { maxmemory_policy: "noeviction".to_owned(), ..spilling() });
    member.thaw();
    let node = &member.node;
    let spill = member.node.memory.spill.as_ref().expect("it spills");
    let mut client = Wire::to(&member.client).await;
    let value = "v".repeat(10_000);
    for key in (0..300).map(|number| format!("key{number}")) {
        client.send(&request(&["SET", &key, &value])).await;
        client.receives(b"+OK\r\n").await;
    }
    node.slots.lock(Slot::of_key(b"key0")).expect("a slot").entries().spill_all();
    // Loads have room, but the request has none: without eviction it counts against the limit.
    let leave_little_room = || node.memory.set_max(node.slots.keyspace().used_bytes() / 97 * 100);
    leave_little_room();
    client.send(&request(&["APPEND", "key0", &value.repeat(10)])).await;
    // Each batch grants a small part of the request as credit.
    let spill_batches = async {
        loop {
            until("the write waits", || spill.has_waiters.swap(false, SeqCst)).await;
            spill.flush();
            assert!(spill.select_batch(&node.memory) > 0, "the write starves");
            leave_little_room();
            node.slots.changed();
        }
    };
    tokio::select! {
        () = client.receives(b":110000\r\n") => {}
        () = spill_batches => {}
    }
}
