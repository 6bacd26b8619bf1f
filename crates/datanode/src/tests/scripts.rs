//! Tests of slow scripts and transactions: busy slots, SCRIPT KILL and rollback.

use std::sync::atomic::Ordering::Relaxed;

use super::*;

/// Takes much longer than a worker may.
const SPIN: &str = "for i = 1, 5e6 do end";

fn eval(script: &str) -> Vec<u8> {
    request(&["EVAL", script, "1", "b"])
}

/// Starts a script that sets `b` and never ends, and waits until its slot is busy. No command gets `-BUSY`.
async fn start_endless(member: &Member) -> Wire {
    member.node.settings.busy_reply_threshold_ms.store(0, Relaxed);
    let mut client = Wire::to(&member.client).await;
    client.send(&eval("redis.call('SET', 'b', 'script') while true do end")).await;
    while !member.node.slots.busy.await_slot(Slot::of_key(b"b")) {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    client
}

/// Sends SCRIPT KILL until it finds a script. Returns the reply.
async fn kill(member: &Member, options: &[&str]) -> String {
    let mut client = Wire::to(&member.client).await;
    loop {
        client.send(&request(&[&["SCRIPT", "KILL"], options].concat())).await;
        match client.line().await {
            reply if reply.starts_with("-NOTBUSY") => {}
            reply => return reply,
        }
    }
}

#[tokio::test]
async fn only_commands_on_a_busy_slot_wait_and_none_times_out() {
    let member = Member::with(Config { forward_timeout_ms: 20, ..Config::default() });
    let mut link = Wire::link(&member).await;
    let mut other = Wire::to(&member.client).await;
    let mut script = start_endless(&member).await;
    let mut writer = Wire::to(&member.client).await;
    writer.send(&request(&["APPEND", "b", "x"])).await;
    link.send(&forward_within(100, 1, &[&request(&["TTL", "{b}c"])])).await;
    // The sender is told to wait on, again and again.
    link.receives(&answer(1, &[0], b"").repeat(4)).await;
    other.send(&request(&["GET", "other"])).await;
    other.receives(b"$-1\r\n").await;
    assert_eq!(kill(&member, &["FORCE"]).await, "+OK\r\n");
    script.receives(b"-ERR Script killed").await;
    writer.receives(b":1\r\n").await;
}

#[tokio::test]
async fn commands_that_wait_get_busy_at_the_threshold_and_blocked_clients_wait_on() {
    let member = Member::new();
    let mut blocked = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    blocked.send(&request(&["BLPOP", "{b}q", "0"])).await;
    member.waits(1).await;
    let _script = start_endless(&member).await;
    other.send(OPEN).await;
    member.waits(3).await;
    member.node.settings.busy_reply_threshold_ms.store(1, Relaxed);
    assert!(other.line().await.starts_with("-BUSY "));
    kill(&member, &["FORCE"]).await;
    other.send(&eval(&format!("redis.call('RPUSH', '{{b}}q', 'x') {SPIN}"))).await;
    blocked.receives(b"*2\r\n$4\r\n{b}q\r\n$1\r\nx\r\n").await;
}

#[tokio::test]
async fn script_kill_waits_for_the_threshold_and_spares_a_script_that_ends_before() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    member.node.settings.busy_reply_threshold_ms.store(3_600_000, Relaxed);
    client.send(&eval(&format!("{SPIN} return 1"))).await;
    tokio::select! {
        reply = kill(&member, &[]) => panic!("{reply}"),
        () = client.receives(b":1\r\n") => {}
    }
    // Another node, since the last SCRIPT KILL may still be under way.
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    member.node.settings.busy_reply_threshold_ms.store(50, Relaxed);
    client.send(&request(&["EVAL", "while true do end", "0"])).await;
    assert_eq!(kill(&member, &[]).await, "+OK\r\n");
    client.receives(b"-ERR Script killed by user with SCRIPT KILL.").await;
}

#[tokio::test]
async fn a_topology_change_does_not_wait_for_a_script_and_ends_it() {
    let member = Member::new();
    let _script = start_endless(&member).await;
    member.configure(
        member.node.settings.resolved.announce.clone(),
        another(),
        (2, Epoch(EPOCH.0 + 1)),
    );
    let queue = member.node.slots.busy.queue(Some(Slot::of_key(b"b")));
    drop(tokio::time::timeout(TIMEOUT, queue.lock()).await.expect("the script ends"));
    assert_eq!(member.node.slots.stats(Slot::of_key(b"b")).keys, 0);
}

#[tokio::test]
async fn a_transaction_that_restarts_on_another_thread_takes_effect_once() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let mut subscriber = Wire::to(&member.client).await;
    subscriber.send(&request(&["SUBSCRIBE", "c"])).await;
    subscriber.receives(b"*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n").await;
    let script = eval(&format!("redis.call('PUBLISH', 'c', redis.call('INCR', 'b')) {SPIN}"));
    let words: [&[&str]; 5] =
        [&["WATCH", "b"], &["MULTI"], &["INCR", "b"], &["EXEC"], &["PUBLISH", "c", "."]];
    let [watch, multi, increment, exec, end] = words.map(request);
    client.send(&[watch, multi, increment, script, exec, end].concat()).await;
    client.receives(b"+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n$-1\r\n").await;
    subscriber.receives(&["2", "."].map(|text| request(&["message", "c", text])).concat()).await;
}

#[tokio::test]
async fn a_script_is_rolled_back_at_every_limit_and_not_after_an_error_of_its_own() {
    let member = Member::with(Config { maxmemory: "8mb".to_owned(), ..Config::default() });
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["MSET", "b", "old", "c", "old"])).await;
    client.receives(b"+OK\r\n").await;
    // Makes the slot record every change.
    let mut blocked = Wire::to(&member.client).await;
    blocked.send(&request(&["BLPOP", "{b}q", "0"])).await;
    member.waits(1).await;
    for (rest, error, value) in [
        ("for i = 1, 1e9 do redis.pcall('SETRANGE', '{b}' .. i, 1e6, 'x') end", "-OOM", "old"),
        (
            "local m = ('x'):rep(1e6) while true do redis.pcall('PUBLISH', 'c', m) end",
            "-ERR",
            "old",
        ),
        ("local s = 'x' while true do s = s .. s end", "-", "old"),
        ("local k = ('{b}'):rep(1e5) while true do redis.pcall('INCR', k) end", "-OOM", "old"),
        ("error('own')", "-ERR", "new"),
    ] {
        client.send(&eval(&format!("redis.call('SET', 'b', 'new') {rest}"))).await;
        let reply = client.line().await;
        assert!(reply.starts_with(error), "{rest}: {reply}");
        client.send(&request(&["MGET", "b", "c"])).await;
        client.receives(&request(&[value, "old"])).await;
    }
}

#[tokio::test]
async fn between_the_slow_scripts_of_several_clients_others_are_served() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let script = eval(&format!("{SPIN} return redis.call('EXISTS', 'b')"));
    let repeat = async || {
        let mut client = Wire::to(&member.client).await;
        client.send(&script).await;
        while client.line().await == ":0\r\n" {
            client.send(&script).await;
        }
    };
    let write = async {
        member.waits(3).await;
        client.send(&request(&["SET", "b", "x"])).await;
        client.receives(b"+OK\r\n").await;
    };
    tokio::join!(repeat(), repeat(), repeat(), write);
}

#[tokio::test]
async fn running_scripts_share_one_limit_for_their_growth() {
    let member = Member::with(Config { maxmemory: "8mb".to_owned(), ..Config::default() });
    let mut first = Wire::to(&member.client).await;
    let mut second = Wire::to(&member.client).await;
    let grow = "redis.call('SETRANGE', KEYS[1], 9e7, 'x') while true do end";
    first.send(&eval(grow)).await;
    while stats::get(&member.node.slots.busy.uncommitted_bytes) == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    second.send(&request(&["EVAL", grow, "1", "c"])).await;
    second.receives(b"-OOM").await;
    member.node.settings.busy_reply_threshold_ms.store(0, Relaxed);
    kill(&member, &["FORCE"]).await;
    first.receives(b"-ERR Script killed").await;
    assert_eq!(stats::get(&member.node.slots.busy.uncommitted_bytes), 0);
}

#[tokio::test]
async fn no_script_waits_for_ever_behind_an_endless_one_without_keys() {
    let member = Member::new();
    member.node.settings.busy_reply_threshold_ms.store(1, Relaxed);
    let mut first = Wire::to(&member.client).await;
    let mut second = Wire::to(&member.client).await;
    first.send(&request(&["EVAL", "while true do end", "0"])).await;
    member.waits(1).await;
    for (name, script, code) in [("EVAL", SPIN, "-BUSY"), ("EVALSHA", &"0".repeat(40), "-NOSCRIPT")]
    {
        second.send(&request(&[name, script, "0"])).await;
        assert!(second.line().await.starts_with(code), "{name}");
    }
    kill(&member, &[]).await;
}

#[tokio::test]
async fn clients_that_block_on_a_busy_slot_keep_their_order() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["RPUSH", "{b}q", "0", "1", "2", "3", "4", "5"])).await;
    client.receives(b":6\r\n").await;
    let _script = start_endless(&member).await;
    let mut blocked = Vec::new();
    for count in 2..8 {
        let mut client = Wire::to(&member.client).await;
        client.send(&request(&["BLPOP", "{b}q", "0"])).await;
        member.waits(count).await;
        blocked.push(client);
    }
    kill(&member, &["FORCE"]).await;
    for (index, client) in blocked.iter_mut().enumerate() {
        client.receives(&request(&["{b}q", &index.to_string()])).await;
    }
}

#[tokio::test]
async fn a_script_that_reaches_another_slot_writes_and_publishes_once() {
    let member = Member::with(Config { notify_keyspace_events: "KA".into(), ..Config::default() });
    let mut client = Wire::to(&member.client).await;
    let mut subscriber = Wire::to(&member.client).await;
    subscriber.send(&request(&["SUBSCRIBE", "__keyspace@0__:b"])).await;
    subscriber.receives(b"*3\r\n$9\r\nsubscribe\r\n$16\r\n__keyspace@0__:b\r\n:1\r\n").await;
    for (delay, count) in [("", 1), (SPIN, 2)] {
        let script = eval(&format!(
            "redis.call('INCR', 'b') redis.call('PUBLISH', '__keyspace@0__:b', 'm') {delay} return redis.call('INCR', 'c')"
        ));
        client.send(&script).await;
        client.receives(format!(":{count}\r\n").as_bytes()).await;
        for text in ["incrby", "m"] {
            subscriber.receives(&request(&["message", "__keyspace@0__:b", text])).await;
        }
    }
    client.send(&request(&["APPEND", "b", "x"])).await;
    client.receives(b":2\r\n").await;
    subscriber.receives(&request(&["message", "__keyspace@0__:b", "append"])).await;
}

#[tokio::test]
async fn a_command_with_too_many_arguments_for_a_worker_runs_once() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    for (key, element) in [("{b}numbers", "i"), ("{b}strings", "'x'")] {
        let script = format!(
            "local t = {{}} for i = 1, 7999 do t[i] = {element} end redis.call('RPUSH', '{key}', 0)
             return select(2, pcall(redis.call, 'RPUSH', '{key}', unpack(t)))"
        );
        client.send(&eval(&script)).await;
        client.receives(b":8000\r\n").await;
    }
}
