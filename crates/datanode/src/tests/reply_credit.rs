//! Tests of the credit for replies.

use tokio::io::AsyncWriteExt;

use super::member::until;
use super::memory::member_in_a_small_container;
use super::offload::{check, take_all_threads, with_sets_and};
use super::*;
use crate::state::clients::reply_credit::{CreditReservation, LARGE_REPLY_BYTES, ReplyClass};
use crate::state::slots::busy::CHECKOUT_THREADS_MAX;
use crate::tasks::drain::shutdown;

const POP_SCRIPT: &str = "return(redis.call('LPOP',KEYS[1]))";

/// Takes all room for replies, until the result is dropped.
async fn take_all_credit(member: &Member) -> [CreditReservation; 2] {
    let take = |class| Arc::clone(&member.node.clients).reserve_credit(class, u32::MAX);
    [take(ReplyClass::Ordinary).await, take(ReplyClass::Protected).await]
}

/// Waits until this many commands wait for a reservation.
async fn until_queued(member: &Member, commands: usize) {
    let waiting = || member.node.clients.waiting_for_credit() as usize;
    until("the commands wait for credit", || waiting() == commands).await;
}

/// Waits until no credit is booked or reserved, and no reply is unread.
async fn until_all_credit_is_free(member: &Member, share_at_start: usize) {
    until("all credit is free", || member.node.clients.credit_share() == share_at_start).await;
}

fn large_job() -> String {
    "x".repeat(LARGE_REPLY_BYTES)
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

#[tokio::test]
async fn every_kind_of_large_pop_waits_for_room_and_changes_nothing_meanwhile() {
    let job = large_job();
    let multi = [
        ("MULTI", "+OK\r\n"),
        ("INCR {b}count", "+QUEUED\r\n"),
        ("LPOP b", "+QUEUED\r\n"),
        ("EXEC", ""),
    ];
    let watched = [&[("WATCH b", "+OK\r\n")], &multi[..]].concat();
    let script = format!("EVAL {POP_SCRIPT} 1 b");
    for (steps, prefix) in [
        (&[("LPOP b", "")][..], ""),
        (&[("LMOVE b {b}other LEFT LEFT", "")], ""),
        (&[("BLPOP b 0.001", "")], "*2\r\n$1\r\nb\r\n"),
        (&[(script.as_str(), "")], ""),
        (&multi, "*2\r\n:1\r\n"),
        (&watched, "*2\r\n:1\r\n"),
    ] {
        let member = member_in_a_small_container();
        let share = member.node.clients.credit_share();
        let mut popper = Wire::to(&member.client).await;
        let mut other = Wire::to(&member.client).await;
        let credit = take_all_credit(&member).await;
        // Neither a large push nor a small pop waits.
        check(
            &mut other,
            &[(&format!("RPUSH b small {job}"), ":2\r\n"), ("LPOP b", "$5\r\nsmall\r\n")],
        )
        .await;
        check(&mut popper, steps).await;
        member.waits(1).await;
        check(&mut other, &[("LLEN b", ":1\r\n"), ("EXISTS {b}count {b}other", ":0\r\n")]).await;
        drop(credit);
        popper.receives((prefix.to_owned() + &bulk(&job)).as_bytes()).await;
        check(&mut other, &[("LLEN b", ":0\r\n")]).await;
        until_all_credit_is_free(&member, share).await;
    }
}

#[tokio::test]
async fn a_large_element_is_offered_to_one_blocked_client_at_a_time_and_none_times_out_beside_it() {
    let member = member_in_a_small_container();
    let job = large_job();
    let reply = |element: &str| format!("*2\r\n$1\r\nb\r\n{}", bulk(element));
    let share = member.node.clients.credit_share();
    let credit = take_all_credit(&member).await;
    let mut producer = Wire::to(&member.client).await;
    let mut workers = Vec::new();
    for count in 1..=5 {
        workers.push(Wire::to(&member.client).await);
        check(&mut workers[count - 1], &[("BLPOP b 0", "")]).await;
        member.waits(count as u64).await;
    }
    check(&mut producer, &[(&format!("RPUSH b {job} {job}"), ":2\r\n"), ("LLEN b", ":2\r\n")])
        .await;
    until_queued(&member, 1).await;
    drop(credit);
    for worker in &mut workers[..2] {
        worker.receives(reply(&job).as_bytes()).await;
    }

    until_all_credit_is_free(&member, share).await;
    let credit = take_all_credit(&member).await;
    let mut impatient = Wire::to(&member.client).await;
    check(&mut producer, &[(&format!("RPUSH b {job} {job} {job} {job}"), ":4\r\n")]).await;
    check(&mut impatient, &[("BLPOP b 0.001", "")]).await;
    until_queued(&member, 4).await;
    drop(credit);
    for worker in workers[2..].iter_mut().chain([&mut impatient]) {
        worker.receives(reply(&job).as_bytes()).await;
    }
}

#[tokio::test]
async fn a_pop_that_waits_for_room_runs_only_if_its_client_is_still_there() {
    let member = member_in_a_small_container();
    let job = large_job();
    let mut patient = Wire::to(&member.client).await;
    check(&mut patient, &[(&format!("RPUSH b {job} small"), ":2\r\n")]).await;
    let credit = take_all_credit(&member).await;
    let mut leaving = Vec::new();
    for count in 1..=2 {
        let mut wire = Wire::to(&member.client).await;
        let pop = [&["LPOP", "b"][..], &["EVAL", POP_SCRIPT, "1", "b"]][count - 1];
        // The last pop needs no credit, but its element would be lost too.
        wire.send(
            &[request(pop), request(&["SET", "{b}x", "1"]), request(&["RPOP", "b"])].concat(),
        )
        .await;
        until_queued(&member, count).await;
        // These are more than a connection starts at a time.
        wire.send(&request(&["RPOP", "b"]).repeat(1100)).await;
        wire.0.shutdown().await.expect("a socket");
        leaving.push(wire);
    }
    // The only worker sees the end of those inputs before the second of these requests.
    check(&mut patient, &[("LLEN b", ":2\r\n"), ("LLEN b", ":2\r\n"), ("LPOP b", "")]).await;
    until_queued(&member, 3).await;
    drop(credit);
    for wire in &mut leaving {
        for _ in 0..1103 {
            assert!(wire.line().await.starts_with("-TRYAGAIN "));
        }
    }
    patient.receives(bulk(&job).as_bytes()).await;
    check(&mut patient, &[("LLEN b", ":1\r\n")]).await;
}

#[tokio::test]
async fn a_pop_that_waits_for_room_fails_before_its_node_stops() {
    let member = member_in_a_small_container();
    let mut poppers = [Wire::to(&member.client).await, Wire::to(&member.client).await];
    check(&mut poppers[0], &[(&format!("RPUSH b {}", large_job()), ":1\r\n")]).await;
    let credit = take_all_credit(&member).await;
    check(&mut poppers[0], &[("LPOP b", "")]).await;
    check(&mut poppers[1], &[(&format!("EVAL {POP_SCRIPT} 1 b"), "")]).await;
    until_queued(&member, 2).await;
    shutdown::close_clients(&member.node, Duration::ZERO).await;
    // The process may end at any moment now, so a job that is popped may never be sent.
    until_queued(&member, 0).await;
    drop(credit);
    for popper in &mut poppers {
        assert!(popper.line().await.starts_with("-TRYAGAIN "));
    }
    let keys = member.node.slots.keyspace().lock(Slot::of_key(b"b")).entries().total_len();
    assert_eq!(keys, 1, "the job is still there");
    member.node.clients.reopen();
    assert!(!member.node.clients.are_credit_waits_cancelled());
}

#[tokio::test]
async fn an_owner_declines_a_pop_beyond_its_credit_and_the_later_commands_of_its_slot() {
    let member = with_sets_and(Config::default()).await;
    let mut client = Wire::to(&member.client).await;
    let job = "x".repeat(60);
    check(&mut client, &[(&format!("RPUSH c {job} {job} {job}{job}"), ":3\r\n")]).await;
    let mut link = Wire::link(&member).await;
    let pop = request(&["LPOP", "c"]);
    let other_slot = request(&["GET", "d"]);
    // The second job would fit into the credit of a frame of its own.
    link.send(&forward_with_credit(100, 1, 20_000, 1, &[&pop, &pop])).await;
    link.receives(&answer(1, &[67, -2], bulk(&job).as_bytes())).await;
    check(&mut client, &[("LPOP c", &bulk(&job))]).await;
    link.send(&forward_with_credit(100, 1, 20_000, 2, &[&pop, &request(&["DEL", "c"])])).await;
    link.receives(&answer(2, &[-1024 - 134; 2], b"")).await;
    link.send(&forward_with_credit(139, 1, 20_000, 3, &[&other_slot, &pop])).await;
    let replies = "$-1\r\n".to_owned() + &bulk(&job.repeat(2));
    link.receives(&answer(3, &[5, 128], replies.as_bytes())).await;

    let slow_pop = request(&["SPOP", "{b}one", "60000"]);
    link.send(&forward_with_credit(100, 1, 20_000, 4, &[&slow_pop, &request(&["DEL", "{b}one"])]))
        .await;
    let needed =
        8 + (0..60_000).map(|number| bulk(&format!("{{b}}one:{number}")).len() as i32).sum::<i32>();
    link.receives(
        &[answer(4, &[0, 0], b""), answer(4, &[0, 0], b""), answer(4, &[-1024 - needed, -2], b"")]
            .concat(),
    )
    .await;
    check(&mut client, &[("SCARD {b}one", ":60000\r\n")]).await;
}

#[tokio::test]
async fn an_offloaded_pop_waits_for_credit() {
    let member = with_sets_and(Config::default()).await;
    member.node.memory.update_budget(|inputs| inputs.node_bytes = 64 << 20);
    let mut popper = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    let credit = take_all_credit(&member).await;
    check(&mut popper, &[("SPOP {b}one 59999", "")]).await;
    until_queued(&member, 1).await;
    check(&mut other, &[("SCARD {b}one", ":60000\r\n")]).await;
    drop(credit);
    popper.receives(b"*59999\r\n").await;
    check(&mut other, &[("SCARD {b}one", ":1\r\n")]).await;
}

#[tokio::test]
async fn an_offloaded_pop_needs_half_the_threads_of_a_small_node() {
    let member = with_sets_and(Config::default()).await;
    member.node.memory.update_budget(|inputs| inputs.node_bytes = 64 << 20);
    let mut popper = Wire::to(&member.client).await;
    let threads = &member.node.slots.busy.checkout_threads;
    let mut taken =
        threads.acquire_many(CHECKOUT_THREADS_MAX as u32 / 2 + 1).await.expect("permits");
    check(&mut popper, &[("SPOP {b}one 59999", "")]).await;
    until("the pop waits for one more permit", || threads.available_permits() == 0).await;
    drop(taken.split(1));
    popper.receives(b"*59999\r\n").await;
}

#[tokio::test]
async fn a_pop_that_waits_for_a_thread_does_not_run_after_its_connection_has_ended() {
    let member = with_sets_and(Config::default()).await;
    let mut popper = Wire::to(&member.client).await;
    let threads = take_all_threads(&member).await;
    check(&mut popper, &[("SPOP {b}one 59999", "")]).await;
    member.waits(1).await;
    popper.0.set_zero_linger().expect("a socket");
    drop(popper);
    member.has_clients(0).await;
    drop(threads);
    member.waits(0).await;
    check(&mut Wire::to(&member.client).await, &[("SCARD {b}one", ":60000\r\n")]).await;
}

#[tokio::test]
async fn a_command_that_finds_nothing_needs_no_credit_even_for_a_large_key() {
    let member = member_in_a_small_container();
    let key = large_job();
    let mut client = Wire::to(&member.client).await;
    let _credit = take_all_credit(&member).await;
    let steps = [
        (format!("BZPOPMIN {key} 0.001"), "*-1\r\n"),
        (format!("XGROUP CREATE {key} g $ MKSTREAM"), "+OK\r\n"),
        (format!("XREADGROUP GROUP g c BLOCK 1 STREAMS {key} >"), "*-1\r\n"),
    ];
    for (command, reply) in &steps {
        check(&mut client, &[(command, reply)]).await;
    }
}

#[tokio::test]
async fn every_kind_of_large_read_waits_for_room_and_counts_once() {
    let value = large_job();
    for (read, prefix) in [
        ("LRANGE b 0 -1", "*1\r\n"),
        ("MGET {b}string", "*1\r\n"),
        ("SRANDMEMBER {b}set 1", "*1\r\n"),
        ("EVAL_RO return(redis.call('GET',KEYS[1])) 1 {b}string", ""),
    ] {
        let member = member_in_a_small_container();
        let share = member.node.clients.credit_share();
        let mut reader = Wire::to(&member.client).await;
        let mut other = Wire::to(&member.client).await;
        for (write, reply) in [("RPUSH b", ":1"), ("SADD {b}set", ":1"), ("SET {b}string", "+OK")] {
            check(&mut other, &[(&format!("{write} {value}"), &format!("{reply}\r\n"))]).await;
        }
        let credit = take_all_credit(&member).await;
        // The GET needs credit too, because a reply that waits behind another one is copied.
        check(&mut reader, &[(read, ""), ("GET {b}string", "")]).await;
        // Unlike a pop, a read still runs after this.
        reader.0.shutdown().await.expect("a socket");
        until_queued(&member, 1).await;
        check(&mut other, &[("LLEN b", ":1\r\n")]).await;
        drop(credit);
        reader.receives((prefix.to_owned() + &bulk(&value).repeat(2)).as_bytes()).await;
        assert_eq!(member.node.stats.tally().hits, 3, "{read}");
        until_all_credit_is_free(&member, share).await;
    }
}

#[tokio::test]
async fn an_owner_declines_a_read_beyond_its_credit_and_the_later_commands_of_its_slot() {
    let member = with_sets_and(Config::default()).await;
    let mut client = Wire::to(&member.client).await;
    let value = "x".repeat(60);
    check(&mut client, &[(&format!("SET c {value}"), "+OK\r\n")]).await;
    let mut link = Wire::link(&member).await;
    let get = request(&["GET", "c"]);
    link.send(&forward_with_credit(66, 1, 20_000, 1, &[&get, &request(&["DEL", "c"])])).await;
    link.receives(&answer(1, &[-1024 - 67; 2], b"")).await;
    link.send(&forward_with_credit(134, 1, 20_000, 2, &[&get, &get, &get])).await;
    link.receives(&answer(2, &[67, 67, -2], bulk(&value).repeat(2).as_bytes())).await;
}

#[tokio::test]
async fn a_small_reply_does_not_wait_behind_large_ones() {
    let member = member_in_a_small_container();
    // This is more than the allowance.
    let small = "x".repeat(LARGE_REPLY_BYTES - 100);
    let mut client = Wire::to(&member.client).await;
    check(&mut client, &[(&format!("RPUSH b {small}"), ":1\r\n")]).await;
    assert!(member.node.clients.credit_allowance() < small.len());
    let _credit = take_all_credit(&member).await;
    let list = format!("*1\r\n{}", bulk(&small));
    check(&mut client, &[("LRANGE b 0 -1", &list), ("LPOP b", &bulk(&small))]).await;
}

#[tokio::test]
async fn a_blocked_read_gets_a_large_entry_before_it_is_trimmed() {
    let member = member_in_a_small_container();
    let value = large_job();
    let mut reader = Wire::to(&member.client).await;
    let mut writer = Wire::to(&member.client).await;
    let _credit = take_all_credit(&member).await;
    check(&mut reader, &[("XREAD BLOCK 0 STREAMS b $", "")]).await;
    member.waits(1).await;
    let add = format!("XADD b 1-0 f {value}");
    check(&mut writer, &[(&add, "$3\r\n1-0\r\n"), ("XTRIM b MAXLEN 0", ":1\r\n")]).await;
    reader.receives(b"*1\r\n*2\r\n$1\r\nb\r\n*1\r\n*2\r\n$3\r\n1-0\r\n").await;
}
