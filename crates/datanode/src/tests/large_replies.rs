//! Tests of the flow control for replies.

use annulet_net::clock;
use tokio::io::AsyncWriteExt;

use super::member::until;
use super::memory::member_in_a_small_container;
use super::offload::{check, take_all_threads, with_sets_and};
use super::*;
use crate::peer::server::serve_link;
use crate::state::clients::reply_room::{
    LARGE_REPLY_BYTES, ReplyCharge, ReplyClass, ReplyPlace, ReplyPriority,
};
use crate::state::slots::busy::CHECKOUT_THREADS_MAX;
use crate::state::stall::Stall;
use crate::util::socket::Socket;

const POP_SCRIPT: &str = "return(redis.call('LPOP',KEYS[1]))";

/// Takes all room for replies.
fn take_all_room(member: &Member) -> [ReplyCharge; 2] {
    [ReplyClass::Ordinary, ReplyClass::Protected].map(|class| {
        member.node.clients.charge(ReplyPlace::Arriving, ReplyPriority::Next(class), 1 << 40)
    })
}

/// Frees the room, and wakes the commands as the reclaimer would.
fn free(member: &Member, room: [ReplyCharge; 2]) {
    drop(room);
    assert!(member.node.clients.take_room_waiters());
    member.node.slots.changed();
}

async fn until_stalled(member: &Member) {
    let stalls = &member.node.stats.stalls[Stall::ReplyRoom as usize];
    until("a command waits for room", || stats::get(stalls) > 0).await;
}

fn large_job() -> String {
    "x".repeat(LARGE_REPLY_BYTES)
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

/// Reads the `LARGE` message of a request, and returns the bytes that it announces.
async fn announced_bytes(link: &mut Wire, id: u64, index: u32) -> usize {
    let mut words = Vec::new();
    // Whether a `DELAY` frame comes first depends on time.
    while words.get(2).is_none_or(|name| name != "LARGE\r\n") {
        words = vec![link.line().await];
        for _ in 0..2 * words[0][1..].trim().parse::<usize>().expect("an array") {
            words.push(link.line().await);
        }
    }
    assert_eq!([words[4].trim(), words[6].trim()], [id.to_string(), index.to_string()]);
    words[8].trim().parse().expect("a number")
}

#[tokio::test]
async fn pops_and_small_replies_never_wait_for_room() {
    let member = member_in_a_small_container();
    let job = large_job();
    let [mut client, mut blocked] =
        [Wire::to(&member.client).await, Wire::to(&member.client).await];
    let _room = take_all_room(&member);
    check(&mut blocked, &[("BLPOP b 0", "")]).await;
    member.waits(1).await;
    let items = (0..2000).map(|it| format!("{it:0100}")).collect::<Vec<_>>().join(" ");
    let steps = [
        (format!("RPUSH b {job} {job}"), ":2\r\n".to_owned()),
        ("LLEN b".to_owned(), ":1\r\n".to_owned()),
        ("LPOP b".to_owned(), bulk(&job)),
        (format!("RPUSH b {items}"), ":2000\r\n".to_owned()),
        ("LRANGE b 0 0".to_owned(), format!("*1\r\n{}", bulk(&items[..100]))),
    ];
    for (command, reply) in &steps {
        check(&mut client, &[(command, reply)]).await;
    }
    blocked.receives(format!("*2\r\n$1\r\nb\r\n{}", bulk(&job)).as_bytes()).await;
}

#[tokio::test]
async fn a_write_that_copies_a_large_value_waits_for_room_before_it_runs() {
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
        (&[("LMOVE b {b}other LEFT LEFT", "")][..], ""),
        (&[("BLMOVE b {b}other LEFT LEFT 0.001", "")], ""),
        (&[(script.as_str(), "")], ""),
        (&multi, "*2\r\n:1\r\n"),
        (&watched, "*2\r\n:1\r\n"),
    ] {
        let member = member_in_a_small_container();
        let mut popper = Wire::to(&member.client).await;
        let mut other = Wire::to(&member.client).await;
        let room = take_all_room(&member);
        check(&mut other, &[(&format!("RPUSH b {job}"), ":1\r\n")]).await;
        check(&mut popper, steps).await;
        until_stalled(&member).await;
        check(&mut other, &[("LLEN b", ":1\r\n"), ("EXISTS {b}count {b}other", ":0\r\n")]).await;
        free(&member, room);
        popper.receives((prefix.to_owned() + &bulk(&job)).as_bytes()).await;
        check(&mut other, &[("LLEN b", ":0\r\n")]).await;
    }
}

#[tokio::test]
async fn blocked_clients_behind_one_that_waits_for_room_come_to_rest_and_go_on_when_it_leaves() {
    let member = member_in_a_small_container();
    let job = large_job().repeat(4);
    let mut clients = Vec::new();
    for command in ["BLMOVE b {b}other LEFT LEFT 0", "BLPOP b 0", "BLPOP b 0"] {
        let mut client = Wire::to(&member.client).await;
        check(&mut client, &[(command, "")]).await;
        clients.push(client);
        member.waits(clients.len() as u64).await;
    }
    let _room = take_all_room(&member);
    let mut other = Wire::to(&member.client).await;
    check(&mut other, &[(&format!("RPUSH b x y {job}"), ":3\r\n")]).await;
    until_stalled(&member).await;
    for _ in 0..20 {
        check(&mut other, &[("LLEN b", ":3\r\n")]).await;
    }
    let tries = stats::get(&member.node.stats.stalls[Stall::ReplyRoom as usize]);
    assert!(tries < 100, "{tries} tries");
    drop(clients.remove(0));
    clients[0].receives(b"*2\r\n$1\r\nb\r\n$1\r\nx\r\n").await;
    clients[1].receives(b"*2\r\n$1\r\nb\r\n$1\r\ny\r\n").await;
}

#[tokio::test]
async fn a_script_that_waits_for_room_runs_only_if_its_client_is_still_there() {
    let member = member_in_a_small_container();
    let mut other = Wire::to(&member.client).await;
    check(&mut other, &[(&format!("RPUSH b {}", large_job()), ":1\r\n")]).await;
    let room = take_all_room(&member);
    let mut leaving = Wire::to(&member.client).await;
    leaving.send(&request(&["EVAL", POP_SCRIPT, "1", "b"])).await;
    leaving.0.shutdown().await.expect("a socket");
    until_stalled(&member).await;
    // The only worker sees the end of that input before the second of these requests.
    check(&mut other, &[("LLEN b", ":1\r\n"), ("LLEN b", ":1\r\n")]).await;
    free(&member, room);
    assert!(leaving.line().await.starts_with("-TRYAGAIN "));
    check(&mut other, &[("LLEN b", ":1\r\n")]).await;
}

#[tokio::test]
async fn every_kind_of_large_read_waits_for_room_and_runs_once() {
    let value = large_job();
    let items = vec![&value[..1000]; 100];
    for (read, reply) in [
        ("LRANGE b 0 -1", format!("*100\r\n{}", bulk(items[0]).repeat(100))),
        ("MGET {b}string", format!("*1\r\n{}", bulk(&value))),
        ("SRANDMEMBER {b}set 1", format!("*1\r\n{}", bulk(&value))),
        ("EVAL_RO return(redis.call('GET',KEYS[1])) 1 {b}string", bulk(&value)),
    ] {
        let member = member_in_a_small_container();
        let mut reader = Wire::to(&member.client).await;
        let mut other = Wire::to(&member.client).await;
        check(&mut other, &[(&format!("RPUSH b {}", items.join(" ")), ":100\r\n")]).await;
        for (write, reply) in [("SADD {b}set", ":1"), ("SET {b}string", "+OK")] {
            check(&mut other, &[(&format!("{write} {value}"), &format!("{reply}\r\n"))]).await;
        }
        let room = take_all_room(&member);
        check(&mut reader, &[(read, ""), ("GET {b}string", "")]).await;
        until("the read waits", || member.node.clients.take_room_waiters()).await;
        check(&mut other, &[("LLEN b", ":100\r\n")]).await;
        assert_eq!(member.node.stats.tally().hits, 1, "{read}");
        drop(room);
        member.node.slots.changed();
        reader.receives((reply + &bulk(&value)).as_bytes()).await;
        assert_eq!(member.node.stats.tally().hits, 3, "{read}");
    }
}

#[tokio::test]
async fn an_owner_ends_a_frame_at_its_window_and_parks_a_larger_reply_until_it_is_fetched() {
    let member = with_sets_and(Config::default()).await;
    let mut client = Wire::to(&member.client).await;
    let job = "x".repeat(60);
    check(&mut client, &[(&format!("RPUSH c {job} {job} {job}{job} {job}"), ":4\r\n")]).await;
    let mut link = Wire::link(&member).await;
    let pop = request(&["LPOP", "c"]);
    link.send(&forward_with_window(100, 1, 20_000, 1, &[&pop, &pop, &pop])).await;
    link.receives(&answer(1, &[67, 67, -2], bulk(&job).repeat(2).as_bytes())).await;

    link.send(&forward_with_window(100, 1, 20_000, 2, &[&pop, &request(&["DEL", "c"])])).await;
    link.receives(&answer(2, &[0, -2], b"")).await;
    let bytes = announced_bytes(&mut link, 2, 0).await;
    check(&mut client, &[("LLEN c", ":1\r\n")]).await;
    assert_eq!(member.node.clients.parked_bytes(), bytes as u64);
    link.send(&request(&["FETCH", "2"])).await;
    let mut fetched = vec![0; bytes];
    link.0.read_exact(&mut fetched).await.expect("a connection");
    assert!(text(&fetched).contains(&job.repeat(2)));
    assert_eq!(member.node.clients.parked_bytes(), 0);
}

#[tokio::test]
async fn a_parked_reply_is_dropped_after_a_minute_of_silence() {
    let member = with_sets_and(Config::default()).await;
    let job = "x".repeat(200);
    check(&mut Wire::to(&member.client).await, &[(&format!("RPUSH c {job}"), ":1\r\n")]).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let mut link = Wire::to(&listener.local_addr().expect("an address").to_string()).await;
    let (stream, _) = listener.accept().await.expect("a call");
    let socket = Socket::new(annulet_net::Stream::plaintext(stream));
    let is_closing = member.node.lifecycle.is_closing_links.subscribe();
    // The link is served on this thread, whose timers the test can fast-forward.
    let serve = serve_link(&member.node, socket, another(), clock::boot_millis(), is_closing);
    let pop = async {
        link.send(&forward_with_window(100, 1, 20_000, 1, &[&request(&["LPOP", "c"])])).await;
        link.receives(&answer(1, &[0], b"")).await;
        announced_bytes(&mut link, 1, 0).await;
        assert!(member.node.clients.parked_bytes() > 200);
        tokio::time::pause();
        tokio::time::Instant::now()
    };
    let both = tokio::task::LocalSet::new().run_until(async { tokio::join!(serve, pop) }).await;
    assert!((30..=61).contains(&both.1.elapsed().as_secs()));
    assert_eq!(member.node.clients.parked_bytes(), 0);
}

#[tokio::test]
async fn no_command_runs_behind_a_parked_slow_one_and_the_end_of_the_link_frees_its_reply() {
    let member = with_sets_and(Config::default()).await;
    let mut client = Wire::to(&member.client).await;
    let mut link = Wire::link(&member).await;
    let requests = [request(&["SMEMBERS", "{b}one"]), request(&["DEL", "{b}one"])];
    link.send(&forward_with_window(100, 1, 20_000, 4, &[&requests[0], &requests[1]])).await;
    link.receives(&answer(4, &[0, 0], b"")).await;
    assert!(announced_bytes(&mut link, 4, 0).await > 60_000);
    // If the link broke now, the read would be repeated, and must not see the later write.
    link.receives(&answer(4, &[0, -2], b"")).await;
    check(&mut client, &[("SCARD {b}one", ":60000\r\n")]).await;
    drop(link);
    until("the reply is freed", || member.node.clients.parked_bytes() == 0).await;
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
async fn blocked_readers_share_one_copy_of_an_entry_and_get_it_before_it_is_trimmed() {
    const READERS: u64 = 10;
    const ENTRY_BYTES: usize = 20_000_000;
    let member = Member::new();
    member.thaw();
    let mut readers = Vec::new();
    for count in 1..=READERS {
        let mut reader = Wire::to(&member.client).await;
        check(&mut reader, &[("XREAD BLOCK 0 STREAMS b $", "")]).await;
        member.waits(count).await;
        readers.push(reader);
    }
    let _room = take_all_room(&member);
    let add = format!("XADD b 1-0 f {}", "x".repeat(ENTRY_BYTES));
    let steps = [(add.as_str(), "$3\r\n1-0\r\n"), ("XTRIM b MAXLEN 0", ":1\r\n")];
    check(&mut Wire::to(&member.client).await, &steps).await;
    for reader in &mut readers {
        reader.receives(b"*1\r\n*2\r\n$1\r\nb\r\n*1\r\n*2\r\n$3\r\n1-0\r\n").await;
    }
    let bytes = || member.node.clients.buffer_bytes() as usize;
    until("one copy is counted", || (ENTRY_BYTES / 2..2 * ENTRY_BYTES).contains(&bytes())).await;
}
