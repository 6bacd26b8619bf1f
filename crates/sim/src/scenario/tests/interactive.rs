//! Scripts and commands such as RENAME and MOVE whose keys are on several nodes.
//!
//! Each call of such a transaction is one `FWD` to the owner of its key, and the frames with `*step` are PREPARE and then APPLY.

use annulet_cluster::mutant::{self, Mutant};

use super::*;

/// Increments its keys in their order.
const INCREMENTS: &str =
    "local all = {} for i, key in ipairs(ARGV) do all[i] = redis.call('INCR', key) end return all";

fn increment(client: &mut Connection, keys: &[&String]) {
    client.send(Vec::from_iter(
        ["EVAL", INCREMENTS, "0"].into_iter().chain(keys.iter().map(|it| it.as_str())),
    ));
}

/// Starts a script that increments two keys of other nodes, and holds its second call.
fn hold_second_call(entry: Node, [first, second]: [Node; 2]) -> (Connection, HeldFrame) {
    let mut client = entry.connect();
    let trap = Trap::set(entry, second, "INCR");
    increment(&mut client, &[&first.key(), &second.key()]);
    (client, trap.wait())
}

#[test]
fn a_reader_waits_for_the_rest_of_a_script() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    let (mut client, call) = hold_second_call(entry, [first, second]);
    let mut reader = first.connect();
    reader.send(["MGET", a, b]);
    run_for(Duration::from_millis(20));
    call.release();
    client.read().is([1, 1]);
    reader.read().is(["1", "1"]);
}

#[test]
fn a_script_whose_node_dies_changes_nothing_and_frees_its_keys() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    let (_client, call) = hold_second_call(entry, [first, second]);
    entry.kill();
    call.cut();
    first.call(["MGET", a, b]).is([NIL, NIL]);
    first.call(["INCR", a]).is(1);
}

#[test]
fn a_script_runs_again_if_an_owner_fails_over_between_its_calls() {
    let [entry, first, second, _] = cluster::with().replicas(1).start();
    let [a, b] = &[first, second].map(Node::key);
    let (mut client, call) = hold_second_call(entry, [first, second]);
    first.kill();
    call.release();
    client.read().is([1, 1]);
    entry.call(["MGET", a, b]).is(["1", "1"]);
}

#[test]
fn a_script_runs_again_if_a_slot_migrates_between_its_calls() {
    let [entry, first, second] = cluster::with().setting("forward_timeout_ms", "20000").start();
    let [a, b] = &[first, second].map(Node::key);
    let (mut client, call) = hold_second_call(entry, [first, second]);
    first.begin_drain();
    wait_until("the slot has migrated", || cluster::owner(a) != first);
    call.release();
    client.read().is([1, 1]);
    entry.call(["MGET", a, b]).is(["1", "1"]);
}

/// Stops the node of a script until its first workspace has expired. Returns the values of both keys.
fn counts_after_a_lost_workspace() -> Reply {
    let [entry, owner] = cluster::with().setting("forward_timeout_ms", "20000").start();
    let [a, b] = &[owner, entry].map(Node::key);
    let mut client = entry.connect();
    let trap = Trap::set(owner, entry, "RES");
    increment(&mut client, &[a, b]);
    let answer = trap.wait();
    // The script has its answer, but its node renews no lease.
    entry.pause();
    answer.release();
    owner.call(["GET", a]).is(NIL);
    entry.resume();
    client.read().is([1, 1]);
    entry.call(["MGET", a, b])
}

#[test]
fn a_script_runs_again_if_its_workspace_has_expired() {
    counts_after_a_lost_workspace().is(["1", "1"]);
}

#[test]
fn a_script_is_torn_in_the_mutant_that_ignores_a_lost_workspace() {
    mutant::choose(Some(Mutant::M104));
    counts_after_a_lost_workspace().is([NIL, "1".into()]);
}

#[test]
fn a_script_that_runs_again_publishes_once() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    let mut subscriber = second.connect();
    subscriber.call("SUBSCRIBE news").succeeds();
    let script = "redis.call('INCR', ARGV[1]) redis.call('PUBLISH', 'news', 'script') return redis.call('INCR', ARGV[2])";
    let mut clients = [entry, first, second].map(Node::connect);
    for _ in 0..20 {
        for (client, [x, y]) in clients.iter_mut().zip([[a, b], [b, a], [a, b]]) {
            client.send(["EVAL", script, "0", x, y]);
        }
        clients.iter_mut().for_each(|client| client.read().succeeds());
    }
    assert!(cluster::total("annulet_transaction_restarts") > 0);
    entry.call(["MGET", a, b]).is(["60", "60"]);
    (0..60).for_each(|_| subscriber.read().item(2).is("script"));
    entry.call("PUBLISH news end").succeeds();
    subscriber.read().item(2).is("end");
}

#[test]
fn a_script_sees_keys_and_fields_with_one_deadline_expire_together() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    let script = "return {redis.call('HLEN', ARGV[1]), redis.call('HLEN', ARGV[2])}";
    for (name, fields) in [("PEXPIREAT", ""), ("HPEXPIREAT", " FIELDS 1 f")] {
        let deadline = unix_millis(first) + 30;
        for key in [a, b] {
            entry.call(["HSET", key, "f", "v"]).is(1);
            entry.call(format!("{name} {key} {deadline}{fields}")).succeeds();
        }
        let mut client = entry.connect();
        let trap = Trap::set(entry, second, "HLEN");
        client.send(["EVAL", script, "0", a, b]);
        let call = trap.wait();
        run_for(Duration::from_millis(50));
        call.release();
        client.read().is([0, 0]);
    }
}

#[test]
fn keys_that_a_script_writes_with_one_deadline_exist_together() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    let script = "local time = redis.call('TIME') local deadline = math.floor(time[1] * 1000 + time[2] / 1000) + 30 \
        for i = 1, 2 do redis.call('SET', ARGV[i], 1, 'PXAT', string.format('%d', deadline)) end return redis.call('EXISTS', ARGV[1], ARGV[2])";
    let mut client = entry.connect();
    let trap = Trap::set(entry, second, "PXAT");
    client.send(["EVAL", script, "0", a, b]);
    let call = trap.wait();
    run_for(Duration::from_millis(50));
    call.release();
    client.read().is(2);
}

#[test]
fn the_time_of_a_script_is_not_before_that_of_a_write_which_it_sees() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    let script = "local time = redis.call('TIME') redis.call('GET', ARGV[1]) \
        return time[1] * 1000 + time[2] / 1000 - redis.call('INCRBY', ARGV[2], 0)";
    let mut client = entry.connect();
    let trap = Trap::set(entry, second, "INCRBY");
    client.send(["EVAL", script, "0", a, b]);
    let call = trap.wait();
    run_for(Duration::from_millis(30));
    second.call(["SET", b, &unix_millis(second).to_string()]).ok();
    call.release();
    let elapsed_ms = client.read().integer();
    assert!((0..100).contains(&elapsed_ms), "{elapsed_ms}");
}

fn unix_millis(node: Node) -> i64 {
    let script = "local time = redis.call('TIME') return time[1] * 1000 + time[2] / 1000";
    node.call(["EVAL", script, "0"]).integer()
}

#[test]
fn a_script_ends_although_its_keys_expire_all_the_time() {
    const KEYS: i64 = 600;
    let [entry, owner] = cluster::start();
    let [a, b] = &[owner, entry].map(Node::key);
    // Each pair lives for two milliseconds longer than the one before it.
    let fill = "for n = 1, ARGV[3] do for i = 1, 2 do redis.call('SET', '{' .. ARGV[i] .. '}' .. n, 1, 'PXAT', ARGV[4] + 2 * n) end end";
    let start = unix_millis(entry) + 10_000;
    entry.call(["EVAL", fill, "0", a, b, &KEYS.to_string(), &start.to_string()]).is(NIL);
    run_for(Duration::from_millis((start - unix_millis(entry)) as u64));
    let script = "local counts = {0, 0} for i = 1, 2 do for n = 1, ARGV[3], 10 do local keys = {} \
        for m = n, n + 9 do keys[#keys + 1] = '{' .. ARGV[i] .. '}' .. m end \
        counts[i] = counts[i] + redis.call('EXISTS', unpack(keys)) end end return counts";
    let counts = entry.call(["EVAL", script, "0", b, a, &KEYS.to_string()]);
    let count = counts.item(0).integer();
    counts.item(1).is(count);
    assert!(0 < count && count < KEYS, "{count}");
    // The script has not seen the future.
    assert!(unix_millis(entry) >= start + 2 * (KEYS - count));
}

#[test]
fn the_wrong_clock_of_the_clients_node_expires_no_key_of_a_script() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    first.call(["SET", a, "5", "PX", "30"]).ok();
    second.call(["SET", b, "5", "EX", "60"]).ok();
    entry.set_clock_error(3600);
    let (mut client, call) = hold_second_call(entry, [first, second]);
    run_for(Duration::from_millis(50));
    call.release();
    client.read().is([1, 6]);
}

#[test]
fn the_events_of_each_key_keep_their_order() {
    let [entry, _] = cluster::start();
    cluster::config_set("notify-keyspace-events", "KA");
    let mut subscriber = entry.connect();
    subscriber.call("PSUBSCRIBE __keyspace*").succeeds();
    let script = "local keys = {} for i = 1, 12 do keys[i] = i redis.call('SET', i, 1) end return redis.call('DEL', unpack(keys))";
    entry.call(["EVAL", script, "0"]).is(12);
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..24 {
        let event = subscriber.read();
        event.item(3).is(if seen.insert(event.item(2).text()) { "set" } else { "del" });
    }
}

#[test]
fn a_script_that_fails_keeps_its_earlier_writes() {
    let [entry, owner] = cluster::start();
    let [a, b] = &[owner, entry].map(Node::key);
    entry.call(["RPUSH", b, "element"]).is(1);
    entry.call(["EVAL", INCREMENTS, "0", a, b]).fails("WRONGTYPE");
    entry.call(["GET", a]).is("1");
}

#[test]
fn a_script_in_a_transaction_uses_any_keys() {
    let [entry, owner] = cluster::start();
    let [a, b] = &[owner, entry].map(Node::key);
    let mut client = entry.connect();
    client.multi([&["SET", a, "1"][..], &["EVAL", INCREMENTS, "1", b, a, b]]);
    client.call("EXEC").is([ok(), [2, 1].into()]);
}

#[test]
fn a_script_across_nodes_survives_a_loss_of_power() {
    let nodes: [Node; 2] = cluster::with().data_dirs().setting("appendfsync", "always").start();
    let [entry, owner] = nodes;
    let [a, b] = &nodes.map(Node::key);
    let mut client = entry.connect();
    let trap = Trap::set_after(1, entry, owner, "*step");
    increment(&mut client, &[a, b]);
    let apply = trap.wait();
    nodes.into_iter().for_each(Node::lose_power);
    apply.cut();
    nodes.into_iter().for_each(Node::start);
    cluster::settle();
    owner.call(["MGET", a, b]).is(["1", "1"]);
}
