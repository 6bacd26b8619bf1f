//! Tests of commands that take long: they run on a thread that serves no client.

use std::cell::Cell;

use super::*;
use crate::reconfiguration::assignment;
use crate::state::slots::busy::{CHECKOUT_THREADS_MAX, SNAPSHOT_THREADS_MAX};
use crate::state::slots::paused::WritePause;

/// More than are looked up at once.
const MEMBERS: usize = 60_000;
const UNION: [&str; 4] = ["SUNIONSTORE", "{b}all", "{b}one", "{b}other"];

/// Returns a node with two sets that have no member in common.
async fn with_sets() -> Member {
    with_sets_and(Config::default()).await
}

pub(super) async fn with_sets_and(config: Config) -> Member {
    let member = Member::with(config);
    member.thaw();
    add_sets(&member, ["{b}one", "{b}other"]).await;
    member
}

/// Keeps offloaded commands from beginning, until the result is dropped.
pub(super) async fn take_all_threads(member: &Member) -> impl Sized {
    let busy = &member.node.slots.busy;
    (
        busy.snapshot_threads.acquire_many(SNAPSHOT_THREADS_MAX as u32).await,
        busy.checkout_threads.acquire_many(CHECKOUT_THREADS_MAX as u32).await,
    )
}

async fn add_sets(member: &Member, names: [&str; 2]) {
    let mut client = Wire::to(&member.client).await;
    for name in names {
        let members: Vec<String> = (0..MEMBERS).map(|number| format!("{name}:{number}")).collect();
        for members in members.chunks(3000) {
            let words = ["SADD", name].into_iter().chain(members.iter().map(String::as_str));
            client.send(&request(&words.collect::<Vec<_>>())).await;
            client.receives(format!(":{}\r\n", members.len()).as_bytes()).await;
        }
    }
}

#[tokio::test]
async fn others_are_served_while_large_sets_are_combined_and_the_clients_own_commands_wait() {
    let member = with_sets().await;
    let mut slow = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    member.node.stats.reset(Default::default());
    let turns = take_all_threads(&member).await;
    let count = request(&["SCARD", "{b}all"]);
    slow.send(&[request(&UNION), count.clone(), request(&["GET", "a"])].concat()).await;
    member.waits(3).await;
    other.send(&[request(&["SADD", "{b}other", "new"]), count].concat()).await;
    other.receives(b":1\r\n:0\r\n").await;
    drop(turns);
    let size = 2 * MEMBERS + 1;
    slow.receives(format!(":{size}\r\n:{size}\r\n$-1\r\n").as_bytes()).await;
    member.waits(0).await;
    let locked_micros = stats::get(&member.node.stats.lock_micros_max);
    assert!(locked_micros < 2000, "{locked_micros} microseconds of processor time");
}

#[tokio::test]
async fn a_long_command_of_another_node_is_answered_when_it_has_ended_and_those_behind_it_later() {
    let member = with_sets().await;
    let mut link = Wire::link(&member).await;
    let turns = take_all_threads(&member).await;
    let union = request(&UNION);
    let count = request(&["SCARD", "{b}all"]);
    let elsewhere = request(&["GET", "a"]);
    link.send(&forward(1, &[&union, &count, &elsewhere])).await;
    link.receives(&answer(1, &[0, 0, 5], b"$-1\r\n")).await;
    drop(turns);
    let size = format!(":{}\r\n", 2 * MEMBERS);
    let length = size.len() as i32;
    link.receives(&answer(1, &[length, 0, 0], size.as_bytes())).await;
    link.receives(&answer(1, &[0, length, 0], size.as_bytes())).await;
}

#[tokio::test]
async fn each_of_several_long_commands_in_a_frame_is_answered() {
    let member = with_sets().await;
    let mut link = Wire::link(&member).await;
    let count = request(&["SINTERCARD", "2", "{b}one", "{b}other"]);
    link.send(&forward(1, &[&count, &count])).await;
    link.receives(&answer(1, &[0, 0], b"")).await;
    link.receives(&answer(1, &[4, 0], b":0\r\n")).await;
    link.receives(&answer(1, &[0, 4], b":0\r\n")).await;
}

#[tokio::test]
async fn a_node_waits_on_for_a_long_command_and_what_it_has_cancelled_does_not_run_later() {
    let member = with_sets().await;
    let mut link = Wire::link(&member).await;
    let mut client = Wire::to(&member.client).await;
    let turns = take_all_threads(&member).await;
    let union = request(&UNION);
    let remove = request(&["DEL", "{b}one"]);
    link.send(&forward_within(300, 1, &[&union, &remove])).await;
    // The first answer, and one for each half of the time limit.
    for _ in 0..4 {
        link.receives(&answer(1, &[0, 0], b"")).await;
    }
    drop(link);
    member.waits(0).await;
    drop(turns);
    client.send(&request(&["EXISTS", "{b}all", "{b}one"])).await;
    client.receives(b":1\r\n").await;
}

#[tokio::test]
async fn a_long_command_does_not_wait_for_its_turn_when_another_node_owns_its_slot() {
    let member = with_sets().await;
    let mut link = Wire::link(&member).await;
    let turns = take_all_threads(&member).await;
    link.send(&forward(1, &[&request(&UNION)])).await;
    link.receives(&answer(1, &[0], b"")).await;
    let addresses = member.node.settings.resolved.announce.clone();
    member.configure(addresses, another(), (2, Epoch(EPOCH.0 + 1)));
    // An empty answer, and one by which the other node sends the command to the new owner.
    link.receives(&answer(1, &[0], b"")).await;
    link.receives(&answer(1, &[-1], b"")).await;
    drop(turns);
}

#[tokio::test]
async fn the_time_of_a_long_command_counts_neither_for_it_nor_for_those_behind_it() {
    let timeout_ms = 2000;
    let member =
        with_sets_and(Config { forward_timeout_ms: timeout_ms, ..Config::default() }).await;
    let mut client = Wire::to(&member.client).await;
    let turns = take_all_threads(&member).await;
    client.send(&[request(&UNION), request(&["APPEND", "{b}text", "x"])].concat()).await;
    member.waits(2).await;
    tokio::time::sleep(Duration::from_millis(timeout_ms + 1)).await;
    let slot = Slot::of_key(b"b");
    for event in [
        SlotEvent::StartExport { attempt: ATTEMPT, target: another(), epoch: EPOCH },
        SlotEvent::Freeze { attempt: ATTEMPT },
    ] {
        assert!(assignment::slot_event(&member.node, slot, event));
    }
    drop(turns);
    let reply = tokio::time::timeout(Duration::from_millis(100), client.0.readable());
    assert!(reply.await.is_err(), "both wait for the slot");
    assert!(assignment::slot_event(&member.node, slot, SlotEvent::Cancel { attempt: ATTEMPT }));
    client.receives(format!(":{}\r\n:1\r\n", 2 * MEMBERS).as_bytes()).await;
}

#[tokio::test]
async fn a_client_has_one_turn_at_a_time_and_none_when_it_has_left() {
    let member = with_sets().await;
    add_sets(&member, ["{c}one", "{c}other"]).await;
    let mut greedy = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    let count = |tag: &str| {
        let sets = ["one", "other"].map(|name| format!("{{{tag}}}{name}"));
        request(&["SINTERCARD", "2", &sets[0], &sets[1]])
    };
    let turns = &member.node.slots.busy.snapshot_threads;
    let [one, rest] = [turns.acquire().await, turns.acquire().await];
    greedy.send(&[count("b"), count("c")].concat()).await;
    member.waits(2).await;
    other.send(&count("b")).await;
    member.waits(3).await;
    drop(one);
    // It comes after all that wait for a turn now.
    let last = turns.acquire().await;
    greedy.receives(b":0\r\n").await;
    other.receives(b":0\r\n").await;
    member.waits(1).await;
    // Else the node waits for some seconds: the client may have closed only its sending side.
    greedy.0.set_zero_linger().expect("an open connection");
    drop(greedy);
    member.waits(0).await;
    drop((last, rest));
}

#[tokio::test]
async fn after_a_reset_requests_run_up_to_the_first_that_may_pop_or_has_to_wait_for_its_slot() {
    let member = Member::new();
    add_sets(&member, ["{b}one", "{b}other"]).await;
    let mut other = Wire::to(&member.client).await;
    let slow = request(&["SINTERCARD", "2", "{b}one", "{b}other"]);
    let write = request(&["APPEND", "{b}log", "x"]);
    let pop = request(&["GETDEL", "{b}log"]);
    let script = request(&["EVAL", "return redis.call('GETDEL', KEYS[1])", "1", "{b}log"]);
    // PUBLISH and all behind it stay in the input until the commands before it have run.
    let barrier = request(&["PUBLISH", "c", ""]);
    let many = write.repeat(300);
    let read = request(&["HGETALL", "none"]);
    let blocking = request(&["BLPOP", "none", "0"]);
    let cases: [(&[&[u8]], _, _); 6] = [
        (&[&barrier, &many, &blocking, &write], 1, ":300\r\n"),
        (&[&write, &barrier, &read, &many], 2, ":301\r\n"),
        (&[&barrier, &many, &pop, &write], 1, ":300\r\n"),
        (&[&barrier, &many, &script, &write], 1, ":300\r\n"),
        (&[&barrier, &many, CLOSED, &barrier, &write], 1, ":300\r\n"),
        (&[&write, &pop, &write], 4, ":0\r\n"),
    ];
    for (requests, queued, length) in cases {
        let turns = take_all_threads(&member).await;
        let mut gone = Wire::to(&member.client).await;
        gone.send(&[&slow[..], &requests.concat()].concat()).await;
        member.waits(queued).await;
        gone.0.set_zero_linger().expect("a socket");
        drop(gone);
        // The only worker sees the reset before the second of these requests.
        for _ in 0..2 {
            other.send(OPEN).await;
            other.receives(b"$-1\r\n").await;
        }
        drop(turns);
        member.has_clients(1).await;
        other
            .send(&[request(&["STRLEN", "{b}log"]), request(&["SET", "{b}log", ""])].concat())
            .await;
        other.receives(&[length, "+OK\r\n"].concat().into_bytes()).await;
    }
    assert!(
        member.node.stats.calls.figures().iter().all(|it| it.name != "hgetall"),
        "it is skipped"
    );
    member.thaw();
    member.waits(0).await;
    other.send(&request(&["EXISTS", "a"])).await;
    other.receives(b":0\r\n").await;
}

#[tokio::test]
async fn a_stored_union_shows_its_sets_at_one_moment_however_often_they_change() {
    let member = with_sets().await;
    let mut slow = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    slow.send(&request(&UNION)).await;
    let mut added = 0;
    // Both sets get each new member, the second one first.
    let add = async {
        loop {
            let new = added.to_string();
            let [second, first] = ["{b}other", "{b}one"].map(|set| request(&["SADD", set, &new]));
            other.send(&[second, first].concat()).await;
            other.receives(b":1\r\n:1\r\n").await;
            added += 1;
        }
    };
    let mut reply = [0; 9];
    tokio::select! {
        biased;
        read = slow.0.read_exact(&mut reply) => drop(read.expect("a reply")),
        () = add => {}
    }
    let size: usize = text(&reply[1..7]).parse().expect("a number");
    let seen = size - 2 * MEMBERS;
    assert!(seen <= added + 1, "{seen} of {added}");
    for (number, is_member) in [(seen.saturating_sub(1), seen > 0), (seen, false)] {
        slow.send(&request(&["SISMEMBER", "{b}all", &number.to_string()])).await;
        slow.receives(format!(":{}\r\n", u8::from(is_member)).as_bytes()).await;
    }
}

#[tokio::test]
async fn very_many_members_are_changed_while_no_thread_waits_for_their_slot() {
    let member = with_sets().await;
    let mut client = Wire::to(&member.client).await;
    let names: Vec<String> = (0..MEMBERS).map(|number| number.to_string()).collect();
    let with_names = |words: &[&str], before_each: &[&str]| {
        let names = names.iter().flat_map(|name| before_each.iter().copied().chain([&**name]));
        request(&words.iter().copied().chain(names).collect::<Vec<_>>())
    };
    let all = format!(":{MEMBERS}\r\n");
    let half = format!(":{}\r\n", MEMBERS / 2);
    let middle = (MEMBERS / 2).to_string();
    member.node.stats.reset(Default::default());
    for (command, reply) in [
        (with_names(&["SADD", "{b}set"], &[]), &*all),
        (with_names(&["SREM", "{b}set", "x"], &[]), &all),
        (request(&["EXISTS", "{b}set"]), ":0\r\n"),
        (with_names(&["HSET", "{b}hash"], &[]), &half),
        (with_names(&["HDEL", "{b}hash"], &[]), &half),
        (with_names(&["ZADD", "{b}scores"], &["7"]), &all),
        (with_names(&["ZADD", "{b}scores", "CH"], &["8"]), &all),
        (request(&["ZREMRANGEBYRANK", "{b}scores", &middle, "-1"]), &half),
        (request(&["ZCOUNT", "{b}scores", "8", "8"]), &half),
        (with_names(&["ZREM", "{b}scores"], &[]), &half),
        (with_names(&["PFADD", "{b}estimate"], &[]), ":1\r\n"),
    ] {
        client.send(&command).await;
        client.receives(reply.as_bytes()).await;
    }
    let locked_micros = stats::get(&member.node.stats.lock_micros_max);
    assert!(locked_micros < 2000, "{locked_micros} microseconds of processor time");
}

#[tokio::test]
async fn a_long_list_is_sorted_into_the_key_that_was_named() {
    let member = Member::new();
    member.thaw();
    let mut client = Wire::to(&member.client).await;
    let numbers: Vec<String> = (0..20_000).map(|number| number.to_string()).collect();
    let push = ["RPUSH", "{b}list"].into_iter().chain(numbers.iter().map(String::as_str));
    client.send(&request(&push.collect::<Vec<_>>())).await;
    client.receives(b":20000\r\n").await;
    for (command, reply) in [
        ("SET {b}sorted old", "+OK\r\n"),
        ("SORT {b}list DESC STORE {b}sorted", ":20000\r\n"),
        ("LRANGE {b}sorted 0 0", "*1\r\n$5\r\n19999\r\n"),
        ("LRANGE {b}list 0 0", "*1\r\n$1\r\n0\r\n"),
        ("SORT {b}list DESC LIMIT 0 1", "*1\r\n$5\r\n19999\r\n"),
    ] {
        client.send(&request(&command.split(' ').collect::<Vec<_>>())).await;
        client.receives(reply.as_bytes()).await;
    }
}

#[tokio::test]
async fn a_large_string_grows_and_is_taken_while_no_thread_waits_for_its_slot() {
    let member = Member::new();
    member.thaw();
    let mut client = Wire::to(&member.client).await;
    for (command, reply) in [
        ("SETRANGE text 50000000 w", ":50000001\r\n"),
        ("APPEND text x", ":50000002\r\n"),
        ("APPEND text y", ":50000003\r\n"),
        ("SETBIT text 400000031 1", ":0\r\n"),
        ("GETRANGE text -4 -1", "$4\r\nwxy\u{1}\r\n"),
        ("EXPIREAT text 9000000000", ":1\r\n"),
        ("SETRANGE text 60000000 z", ":60000001\r\n"),
        ("EXPIRETIME text", ":9000000000\r\n"),
        ("GETDEL text", "$60000001\r\n"),
    ] {
        client.send(&request(&command.split(' ').collect::<Vec<_>>())).await;
        client.receives(reply.as_bytes()).await;
    }
    let locked_micros = stats::get(&member.node.stats.lock_micros_max);
    assert!(locked_micros < 2000, "{locked_micros} microseconds of processor time");
}

#[tokio::test]
async fn no_change_of_another_client_is_lost_while_very_many_members_are_added() {
    let member = with_sets().await;
    let mut slow = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    let new: Vec<String> = (0..MEMBERS).map(|number| format!("new:{number}")).collect();
    let words = ["SADD", "{b}one"].into_iter().chain(new.iter().map(String::as_str));
    slow.send(&request(&words.collect::<Vec<_>>())).await;
    let is_done = Cell::new(false);
    let mut added = 0;
    let wait = async {
        slow.receives(format!(":{MEMBERS}\r\n").as_bytes()).await;
        is_done.set(true);
    };
    let add = async {
        while !is_done.get() {
            other.send(&request(&["SADD", "{b}one", &added.to_string()])).await;
            other.receives(b":1\r\n").await;
            added += 1;
        }
    };
    tokio::join!(wait, add);
    other.send(&request(&["SCARD", "{b}one"])).await;
    other.receives(format!(":{}\r\n", 2 * MEMBERS + added).as_bytes()).await;
}

#[tokio::test]
async fn writes_to_a_slot_wait_while_they_are_paused_and_reads_go_on() {
    let member = with_sets().await;
    let mut writer = Wire::to(&member.client).await;
    let mut reader = Wire::to(&member.client).await;
    let mut worker = Wire::to(&member.client).await;
    reader.send(&request(&["RPUSH", "{b}jobs", "job"])).await;
    reader.receives(b":1\r\n").await;
    let hold = WritePause::new(&member.node.slots, Slot::of_key(b"b"));
    writer.send(&request(&["SADD", "{b}one", "new"])).await;
    worker.send(&request(&["BLMOVE", "{b}jobs", "{b}taken", "LEFT", "LEFT", "0"])).await;
    member.waits(2).await;
    reader.send(&request(&["EXISTS", "{b}taken"])).await;
    reader.receives(b":0\r\n").await;
    reader.send(&request(&["SISMEMBER", "{b}one", "new"])).await;
    reader.receives(b":0\r\n").await;
    drop(hold);
    writer.receives(b":1\r\n").await;
    worker.receives(b"$3\r\njob\r\n").await;
}

#[tokio::test]
async fn places_and_bits_are_searched_elsewhere_too_and_stored_under_the_right_key() {
    let member = Member::new();
    member.thaw();
    let mut client = Wire::to(&member.client).await;
    for first in (0..MEMBERS).step_by(3000) {
        let places = (first..first + 3000).map(|number| number.to_string());
        let places = places.flat_map(|place| ["1".to_owned(), "2".to_owned(), place]);
        let places: Vec<String> = places.collect();
        let words = ["GEOADD", "{b}places"].into_iter().chain(places.iter().map(String::as_str));
        client.send(&request(&words.collect::<Vec<_>>())).await;
        client.receives(b":3000\r\n").await;
    }
    let size = format!(":{MEMBERS}\r\n");
    for (command, reply) in [
        ("GEORADIUS {b}places 1 2 9 km STORE {b}near", &*size),
        ("ZCARD {b}near", &*size),
        ("GEORADIUS {b}places 1 2 9 km COUNT 1 ANY", "*1\r\n$1\r\n0\r\n"),
        ("GEOSEARCHSTORE {b}near {b}places FROMLONLAT 9 9 BYRADIUS 9999 km", &*size),
        ("ZCARD {b}places", &*size),
        ("SETBIT {b}bits 400000000 1", ":0\r\n"),
        ("BITOP NOT {b}not {b}bits", ":50000001\r\n"),
        ("BITCOUNT {b}not", ":400000007\r\n"),
        ("BITPOS {b}bits 1", ":400000000\r\n"),
    ] {
        client.send(&request(&command.split(' ').collect::<Vec<_>>())).await;
        client.receives(reply.as_bytes()).await;
    }
    let locked_micros = stats::get(&member.node.stats.lock_micros_max);
    assert!(locked_micros < 50_000, "{locked_micros} microseconds of processor time");
}

#[tokio::test]
async fn a_large_payload_is_restored_while_its_slot_is_unlocked() {
    let member = with_sets().await;
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["DUMP", "{b}one"])).await;
    let mut length = Vec::new();
    while !length.ends_with(b"\r\n") {
        length.push(client.0.read_u8().await.expect("a reply"));
    }
    let length: usize = text(&length[1..length.len() - 2]).parse().expect("a length");
    let mut payload = vec![0; length + 2];
    client.0.read_exact(&mut payload).await.expect("a payload");
    payload.truncate(length);
    member.node.stats.reset(Default::default());
    let restore = |option: &[&[u8]]| {
        let words = [&[b"RESTORE", &b"{b}new"[..], b"0", &payload][..], option].concat();
        let words = words
            .iter()
            .map(|word| [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        [format!("*{}\r\n", words.len()).into_bytes(), words.collect::<Vec<_>>().concat()].concat()
    };
    for (options, reply) in [
        (&[][..], "+OK\r\n"),
        (&[], "-BUSYKEY Target key name already exists.\r\n"),
        (&[&b"REPLACE"[..]], "+OK\r\n"),
    ] {
        client.send(&restore(options)).await;
        client.receives(reply.as_bytes()).await;
        client.send(&request(&["SCARD", "{b}new"])).await;
        client.receives(format!(":{MEMBERS}\r\n").as_bytes()).await;
    }
    let locked_micros = stats::get(&member.node.stats.lock_micros_max);
    assert!(locked_micros < 2000, "{locked_micros} microseconds of processor time");
}

#[tokio::test]
async fn a_few_bits_of_a_large_string_are_counted_without_a_turn() {
    let member = Member::new();
    member.thaw();
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SETBIT", "bits", "400000000", "1"])).await;
    client.receives(b":0\r\n").await;
    let _turns = take_all_threads(&member).await;
    client.send(&request(&["BITCOUNT", "bits", "-1", "-1"])).await;
    client.receives(b":1\r\n").await;
    client.send(&request(&["BITPOS", "bits", "1", "-1"])).await;
    client.receives(b":400000000\r\n").await;
}

/// Sends commands and checks the beginning of each reply.
pub(super) async fn check(client: &mut Wire, steps: &[(&str, &str)]) {
    for (command, reply) in steps {
        client.send(&request(&command.split(' ').collect::<Vec<_>>())).await;
        client.receives(reply.as_bytes()).await;
    }
}

#[tokio::test]
async fn a_large_blocking_pop_is_offloaded_and_later_clients_get_what_is_left() {
    for has_to_wait in [false, true] {
        let member = with_sets().await;
        let [mut large, mut small, mut other] = [
            Wire::to(&member.client).await,
            Wire::to(&member.client).await,
            Wire::to(&member.client).await,
        ];
        let rename = [("RENAME {b}new {b}z", "+OK\r\n")];
        check(&mut other, &[("ZUNIONSTORE {b}new 1 {b}one", ":60000\r\n")]).await;
        let threads =
            member.node.slots.busy.unblock_threads.acquire_many(CHECKOUT_THREADS_MAX as u32).await;
        check(&mut other, &rename[..usize::from(!has_to_wait)]).await;
        check(&mut large, &[("BZMPOP 0 1 {b}z MIN COUNT 59999", "")]).await;
        member.waits(1).await;
        check(&mut small, &[("BZPOPMIN {b}z 0", "")]).await;
        member.waits(2).await;
        check(&mut other, &rename[..usize::from(has_to_wait)]).await;
        if has_to_wait {
            check(&mut other, &[("ZCARD {b}z", "")]).await;
            member.waits(3).await;
        }
        drop(threads);
        large.receives(b"*2\r\n$4\r\n{b}z\r\n*59999\r\n").await;
        small.receives(b"*3\r\n$4\r\n{b}z\r\n$11\r\n{b}one:9999\r\n").await;
        if has_to_wait {
            other.receives(b":0\r\n").await;
        }
    }
}

#[tokio::test]
async fn a_large_blocking_pop_waits_for_no_script_and_is_not_overtaken_through_another_key() {
    let member = with_sets().await;
    let mut large = Wire::to(&member.client).await;
    let mut small = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    check(&mut other, &[("ZUNIONSTORE {b}new 1 {b}one", ":60000\r\n")]).await;
    check(&mut large, &[("BZMPOP 0 1 {b}z MIN COUNT 60000", "")]).await;
    member.waits(1).await;
    check(&mut small, &[("BZPOPMIN {b}z {b}second 0", "")]).await;
    member.waits(2).await;
    let held =
        member.node.slots.busy.unblock_threads.acquire_many(CHECKOUT_THREADS_MAX as u32).await;
    let steps = [
        ("MULTI", "+OK\r\n"),
        ("RENAME {b}new {b}z", "+QUEUED\r\n"),
        ("ZADD {b}second 1 m", "+QUEUED\r\n"),
        ("EXEC", "*2\r\n+OK\r\n:1\r\n"),
    ];
    check(&mut other, &steps).await;
    let _threads = take_all_threads(&member).await;
    drop(held);
    large.receives(b"*2\r\n$4\r\n{b}z\r\n*60000\r\n").await;
    small.receives(b"*3\r\n$9\r\n{b}second\r\n").await;
}

#[tokio::test]
async fn others_are_served_before_a_slow_lcs() {
    let member = Member::new();
    let mut slow = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    let threads = take_all_threads(&member).await;
    check(&mut slow, &[("SETRANGE b 2999 x", ":3000\r\n"), ("LCS b b LEN", "")]).await;
    member.waits(1).await;
    check(&mut other, &[("APPEND b x", ":3001\r\n")]).await;
    drop(threads);
    slow.receives(b":3001\r\n").await;
}

#[tokio::test]
async fn very_many_keys_of_one_slot_change_at_one_moment() {
    let member = Member::new();
    let mut writer = Wire::to(&member.client).await;
    let mut reader = Wire::to(&member.client).await;
    let words: Vec<String> = (0..MEMBERS).map(|number| format!("{{b}}{number}")).collect();
    for (name, reply, count) in
        [("MSETNX", ":1", ":2"), ("DEL", ":30000", ":0"), ("MSET", "+OK", ":2")]
    {
        check(&mut writer, &[(&format!("{name} {}", words.join(" ")), "")]).await;
        loop {
            reader.send(&request(&["EXISTS", "{b}0", "{b}59998"])).await;
            match reader.line().await.trim() {
                seen if seen == count => break,
                seen => assert_ne!(seen, ":1", "{name} is half done"),
            }
        }
        assert_eq!(writer.line().await.trim(), reply);
    }
}

#[tokio::test]
async fn a_full_node_refuses_a_blocking_move_and_serves_one_that_waits_already() {
    let policy = "noeviction".to_owned();
    let member = Member::with(Config {
        maxmemory: "8mb".to_owned(),
        maxmemory_policy: policy,
        ..Config::default()
    });
    let mut early = Wire::to(&member.client).await;
    let mut late = Wire::to(&member.client).await;
    check(&mut early, &[("BLMOVE {b}jobs {b}taken LEFT LEFT 0", "")]).await;
    member.waits(1).await;
    let steps = [
        ("RPUSH {b}new x y", ":2\r\n"),
        ("SETRANGE b 9999999 x", ":10000000\r\n"),
        ("RENAME {b}new {b}jobs", "+OK\r\n"),
        ("BLMOVE {b}jobs {b}taken LEFT LEFT 0", "-OOM"),
    ];
    check(&mut late, &steps).await;
    early.receives(b"$1\r\nx\r\n").await;
}

#[tokio::test]
async fn slow_reads_that_waited_for_a_thread_do_not_begin_while_their_link_is_full() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let mut link = Wire::link(&member).await;
    check(&mut client, &[("SETRANGE b 999 x", ":1000\r\n")]).await;
    let read = request(&[vec!["MGET"], vec!["b"; MEMBERS]].concat());
    let threads = take_all_threads(&member).await;
    for id in 1..=8 {
        link.send(&forward_within(1000, id, &[&read])).await;
    }
    member.waits(8).await;
    drop(threads);
    member.waits(0).await;
    let replies = member.node.stats.tally().hits / MEMBERS as u64;
    assert!((1..=3).contains(&replies), "{replies} replies of 60 MB that nobody reads");
}
