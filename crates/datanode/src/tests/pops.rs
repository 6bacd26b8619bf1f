//! Tests of pops that wait because other clients have not read their replies.

use tokio::io::AsyncWriteExt;

use super::member::until;
use super::memory::member_in_a_small_container;
use super::offload::{check, take_all_threads, with_sets_and};
use super::*;
use crate::state::clients::buffers::BufferUsage;
use crate::state::clients::reply_room::{LARGE_REPLY_BYTES, ReplyWaiter};
use crate::state::clients::tests::client;
use crate::state::clients::{Client, Clients};
use crate::state::slots::busy::CHECKOUT_THREADS_MAX;

fn popped(bytes: usize) -> BufferUsage {
    BufferUsage { bytes, reply_bytes: bytes, answers_writes: true, ..BufferUsage::default() }
}

/// Leaves so many replies to writes unread in a small container that no pop runs, until the returned client has no buffers.
fn fill_room(clients: &Clients) -> Arc<Client> {
    let [first, second] = [(); 2].map(|()| client(clients, true));
    clients.measured(&first, popped(clients.buffer_bytes_max()), false);
    clients.measured(&second, popped(clients.buffer_bytes_max()), false);
    second
}

#[tokio::test]
async fn a_pop_that_waits_for_room_runs_only_if_its_client_is_still_there() {
    let member = member_in_a_small_container();
    let clients = &member.node.clients;
    let mut patient = Wire::to(&member.client).await;
    patient.send(&request(&["RPUSH", "b", "first", "second"])).await;
    patient.receives(b":2\r\n").await;
    // The pops behind this turn cannot time out.
    let first_in_queue = clients.wait_in_turn(ReplyWaiter::Pop).await;
    let reader = fill_room(clients);

    // The node does not read to the end of the long pipeline while memory is short.
    let long_write = request(&["SET", "b:1", &"x".repeat(48 * 1024)]);
    let mut leaving = Vec::new();
    for rest in [&[][..], &long_write] {
        let mut wire = Wire::to(&member.client).await;
        wire.send(&[&request(&["LPOP", "b"]), rest].concat()).await;
        member.waits(leaving.len() as u64 + 1).await;
        wire.0.shutdown().await.expect("a socket");
        leaving.push(wire);
    }
    // The only worker sees the end of those inputs before the second of these requests.
    for _ in 0..2 {
        patient.send(&request(&["LLEN", "b"])).await;
        patient.receives(b":2\r\n").await;
    }
    patient.send(&request(&["LPOP", "b"])).await;
    member.waits(3).await;
    clients.measured(&reader, BufferUsage::default(), false);
    drop(first_in_queue);
    for wire in &mut leaving {
        wire.receives(b"-TRYAGAIN ").await;
    }
    patient.receives(b"$5\r\nfirst\r\n").await;
    patient.send(&request(&["LLEN", "b"])).await;
    patient.receives(b":1\r\n").await;
}

#[tokio::test]
async fn a_transaction_that_pops_and_a_large_push_wait_but_other_writes_do_not() {
    let member = member_in_a_small_container();
    let clients = &member.node.clients;
    let mut popper = Wire::to(&member.client).await;
    let mut producer = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    let reader = fill_room(clients);
    let multi = ("MULTI", "+OK\r\n");
    check(&mut other, &[multi, ("RPUSH b job", "+QUEUED\r\n"), ("EXEC", "*1\r\n:1\r\n")]).await;
    check(&mut popper, &[multi, ("LPOP b", "+QUEUED\r\n"), ("EXEC", "")]).await;
    member.waits(1).await;
    producer.send(&request(&["RPUSH", "{b}large", &"x".repeat(LARGE_REPLY_BYTES)])).await;
    member.waits(2).await;
    check(&mut other, &[("LLEN b", ":1\r\n"), ("LLEN {b}large", ":0\r\n")]).await;
    clients.measured(&reader, BufferUsage::default(), false);
    popper.receives(b"*1\r\n$3\r\njob\r\n").await;
    producer.receives(b":1\r\n").await;
}

#[tokio::test]
async fn an_offloaded_pop_waits_only_briefly_and_takes_half_the_threads_of_a_small_node() {
    let member = with_sets_and(Config::default()).await;
    member.node.memory.update_budget(|inputs| inputs.node_bytes = 64 << 20);
    let clients = &member.node.clients;
    let mut popper = Wire::to(&member.client).await;
    let threads = take_all_threads(&member).await;
    check(&mut popper, &[("SPOP {b}one 59999", "")]).await;
    member.waits(1).await;
    let bytes = clients.buffer_bytes_max();
    let unread = BufferUsage { unsent_bytes: bytes, ..popped(bytes) };
    (0..2).for_each(|_| clients.measured(&client(clients, true), unread, false));
    assert!(!clients.has_room(ReplyWaiter::Read));
    drop(threads);
    let free = || member.node.slots.busy.checkout_threads.available_permits();
    until("the pop has its permits", || free() == CHECKOUT_THREADS_MAX / 2).await;
    popper.receives(b"*59999\r\n").await;
    assert!(clients.has_room(ReplyWaiter::Read), "the pop has waited until its timeout");
}
