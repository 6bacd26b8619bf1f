//! Transactions, commands on several keys and pipelines whose keys are on several nodes.
//!
//! A node decides a transaction itself if it owns one of the keys. Its first `FWD` to another owner is PREPARE, and `*step` is APPLY.

use annulet_cluster::mutant::{self, Mutant};

use super::*;

const FINISH: &str = "*step";

/// Returns a client of `entry` that has queued an INCR of each key.
pub(super) fn queue_increments(entry: Node, keys: &[&String]) -> Connection {
    let mut client = entry.connect();
    client.multi(keys.iter().map(|key| ["INCR", key]));
    client
}

/// Sends EXEC, and holds the first frame with `word` between two nodes.
pub(super) fn exec_until(
    client: &mut Connection,
    sender: Node,
    receiver: Node,
    word: &str,
) -> HeldFrame {
    let trap = Trap::set(sender, receiver, word);
    client.send("EXEC");
    trap.wait()
}

/// Sends EXEC, and holds DECIDE on its way to an anchor on another node.
fn exec_until_decide(client: &mut Connection, entry: Node, anchor: Node) -> HeldFrame {
    // The first frame asks whether the anchor runs.
    let trap = Trap::set_after(1, entry, anchor, "FWD");
    client.send("EXEC");
    trap.wait()
}

#[test]
fn a_command_waits_for_the_rest_of_a_transaction() {
    let [entry, owner] = cluster::start();
    let [a, b] = &[entry, owner].map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let apply = exec_until(&mut client, entry, owner, FINISH);
    entry.call(["GET", a]).is("1");
    let mut reader = owner.connect();
    reader.send(["GET", b]);
    owner.wait_for_info("annulet_open_intents", 1);
    run_for(Duration::from_millis(50));
    apply.release();
    reader.read().is("1");
    client.read().is([1, 1]);
    let stalls = owner.call("INFO stallstats").text();
    assert!(stalls.contains("key_lock:count=") && !stalls.contains("key_lock:count=0"), "{stalls}");
    assert_eq!(entry.info("annulet_transaction_commits"), 1);
    owner.wait_for_info("annulet_open_intents", 0);
}

#[test]
fn a_transaction_whose_coordinator_dies_is_applied_whole_or_not_at_all() {
    let nodes: [Node; 4] = cluster::with().replicas(1).start();
    let [early, late, owner, _] = nodes;
    let b = &owner.key();
    for (entry, is_decided) in [(early, false), (late, true)] {
        let a = &entry.key();
        let mut client = queue_increments(entry, &[a, b]);
        let frame = match is_decided {
            false => exec_until(&mut client, owner, entry, "RES"),
            true => exec_until(&mut client, entry, owner, FINISH),
        };
        entry.kill();
        frame.cut();
        owner.call(["MGET", a, b]).is(if is_decided {
            ["1".into(), "1".into()]
        } else {
            [NIL, NIL]
        });
        cluster::settle();
    }
}

#[test]
fn a_client_does_not_notice_that_the_owner_of_an_intent_fails_over() {
    let [entry, owner, _] = cluster::with().replicas(1).start();
    let [a, b] = &[entry, owner].map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let apply = exec_until(&mut client, entry, owner, FINISH);
    owner.kill();
    apply.cut();
    client.read().is([1, 1]);
    entry.call(["MGET", a, b]).is(["1", "1"]);
}

#[test]
fn a_client_learns_that_an_intent_was_lost_before_the_decision() {
    let [entry, anchor, owner] = cluster::with().setting("forward_timeout_ms", "20000").start();
    let [a, b] = &[anchor, owner].map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let decide = exec_until_decide(&mut client, entry, anchor);
    owner.kill();
    owner.start();
    wait_until("the slot is served again", || entry.call(["GET", b]).error_code().is_none());
    decide.release();
    client.read().fails("INDETERMINATE");
}

#[test]
fn a_client_learns_that_an_intent_was_released_because_the_decision_was_lost() {
    let [entry, anchor, owner] = cluster::with().setting("forward_timeout_ms", "20000").start();
    let [a, b] = &[anchor, owner].map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let apply = exec_until(&mut client, entry, owner, FINISH);
    anchor.kill();
    anchor.start();
    owner.call(["GET", b]).is(NIL);
    apply.release();
    client.read().fails("INDETERMINATE");
}

#[test]
fn a_decided_transaction_is_completed_after_all_nodes_have_lost_power() {
    let nodes: [Node; 2] = cluster::with().data_dirs().setting("appendfsync", "always").start();
    let [entry, owner] = nodes;
    let [a, b] = &nodes.map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let apply = exec_until(&mut client, entry, owner, FINISH);
    nodes.into_iter().for_each(Node::lose_power);
    apply.cut();
    nodes.into_iter().for_each(Node::start);
    cluster::settle();
    owner.call(["MGET", a, b]).is(["1", "1"]);
}

#[test]
fn an_intent_migrates_with_its_slot() {
    let [entry, owner, other] = cluster::start();
    let [a, b] = &[entry, owner].map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let apply = exec_until(&mut client, entry, owner, FINISH);
    owner.begin_drain();
    wait_until("the slot has migrated", || cluster::owner(b) != owner);
    apply.cut();
    client.read().is([1, 1]);
    other.call(["MGET", a, b]).is(["1", "1"]);
}

/// Holds DECIDE until the owner of the intent has asked the anchor, and has released its key. Returns the values of both keys.
fn counts_after_a_late_decision() -> Reply {
    let [entry, anchor, owner] = cluster::with().setting("forward_timeout_ms", "20000").start();
    let [a, b] = &[anchor, owner].map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let decide = exec_until_decide(&mut client, entry, anchor);
    owner.call(["GET", b]).is(NIL);
    decide.release();
    client.read().is([1, 1]);
    owner.call(["MGET", a, b])
}

#[test]
fn a_decision_that_arrives_after_its_intent_was_given_up_is_refused() {
    counts_after_a_late_decision().is(["1", "1"]);
}

#[test]
fn a_late_decision_tears_its_transaction_in_the_mutant_that_accepts_it() {
    mutant::choose(Some(Mutant::M101));
    counts_after_a_late_decision().is(["1".into(), NIL]);
}

#[test]
fn a_node_that_hangs_keeps_no_key_of_another_node_locked() {
    let [entry, healthy, hung] = cluster::start();
    let [a, b, c] = &[entry, healthy, hung].map(Node::key);
    let mut client = queue_increments(entry, &[a, b, c]);
    hung.pause();
    client.send("EXEC");
    let began = now();
    while now() < began + Duration::from_secs(2) {
        let sent = now();
        healthy.call(["GET", b]).is(NIL);
        assert!(now() < sent + Duration::from_millis(200));
        run_for(Duration::from_millis(20));
    }
    hung.resume();
    client.read().is([1, 1, 1]);
}

#[test]
fn a_large_write_to_a_node_that_hangs_keeps_no_key_of_another_node_locked() {
    let [entry, healthy, hung] = cluster::start();
    let [a, b, c] = &[entry, healthy, hung].map(Node::key);
    let mut client = entry.connect();
    client.call(["GET", c]).is(NIL);
    hung.pause();
    client.send(["MSET", a, "1", b, "1", c, &"x".repeat(2_000_000)]);
    run_for(Duration::from_millis(500));
    let sent = now();
    healthy.call(["GET", b]).is(NIL);
    assert!(now() < sent + Duration::from_millis(200));
    hung.resume();
    client.read().ok();
}

#[test]
fn status_names_the_slot_that_keeps_a_transaction_in_doubt() {
    let [entry, owner, _] = cluster::start();
    let [a, b] = &[entry, owner].map(Node::key);
    let mut client = queue_increments(entry, &[a, b]);
    let apply = exec_until(&mut client, entry, owner, FINISH);
    entry.partition_from(owner);
    apply.cut();
    let warning = format!("slot {} keeps transactions in doubt", Slot::of_key(a.as_bytes()));
    wait_until("the status warns", || cluster::status().to_string().contains(&warning));
    cluster::heal();
    wait_until("the warning is gone", || !cluster::status().to_string().contains(&warning));
    owner.call(["MGET", a, b]).is(["1", "1"]);
}

#[test]
fn a_write_that_does_not_fit_into_one_node_changes_no_node() {
    let [entry, full] =
        cluster::with().setting("maxmemory", "8000000").setting("compression", "false").start();
    let [a, b] = &[entry, full].map(Node::key);
    let mut filler = full.connect();
    let value = "x".repeat(100_000);
    let is_refused = |number| {
        filler.call(["SET", &format!("{{{b}}}{number}"), &value]).error_code() == Some("OOM")
    };
    assert!((0..200).any(is_refused));
    for node in [entry, full] {
        node.call(["MSET", a, &value, b, &value]).fails("OOM");
    }
    entry.call(["EXISTS", a, b]).is(0);
}

#[test]
fn watch_guards_keys_on_any_nodes() {
    let nodes: [Node; 3] = cluster::start();
    let [a, b, c] = &nodes.map(Node::key);
    let mut client = nodes[0].connect();
    for changed in [Some(a), Some(b), None] {
        client.call(["WATCH", a, b]).ok();
        changed.inspect(|key| nodes[2].call(["SET", key, "changed"]).ok());
        client.multi([["INCR", c]]);
        client.call("EXEC").is(if changed.is_some() { NIL } else { [1].into() });
    }
}

#[test]
fn a_read_on_two_nodes_is_repeated_if_a_write_comes_between_its_parts() {
    let [entry, owner] = cluster::start();
    let [a, b] = &[entry, owner].map(Node::key);
    entry.call(["MSET", a, "old", b, "old"]).ok();
    let mut client = entry.connect();
    let trap = Trap::set(entry, owner, "FWD");
    client.send(["MGET", a, b]);
    let read = trap.wait();
    entry.call(["SET", a, "new"]).ok();
    owner.call(["SET", b, "new"]).ok();
    read.release();
    client.read().is(["new", "new"]);
}

#[test]
fn a_job_is_not_seen_before_the_data_that_its_pipeline_has_stored_first() {
    let [entry, owner] = cluster::start();
    let [queue, data] = &[entry, owner].map(Node::key);
    let mut client = entry.connect();
    for (is_ordered, early_jobs) in [("yes", 0), ("no", 1)] {
        cluster::config_set("ordered-pipelines", is_ordered);
        let trap = Trap::set(entry, owner, "FWD");
        client.send_all([["SET", data, "payload"], ["RPUSH", queue, "job"]]);
        let write = trap.wait();
        entry.call(["LLEN", queue]).is(early_jobs);
        write.release();
        client.read().ok();
        client.read().is(1);
        entry.call(["LPOP", queue]).is("job");
    }
}

#[test]
fn a_job_is_not_pushed_before_its_data_has_reached_the_replica() {
    let nodes: [Node; 4] = cluster::with().replicas(1).start();
    let entry = nodes[0];
    let data = &entry.key();
    let replica = cluster::replica(data);
    // The queue is on another node, or on the same node with another replica.
    for is_local in [false, true] {
        let queue = &key_in(|slot| {
            let holders = cluster::holders(slot);
            !holders.contains(&replica) && (holders[0] == entry) == is_local
        });
        let mut client = entry.connect();
        entry.delay_link_to(replica, Duration::from_millis(200));
        client.send_all([["SET", data, "payload"], ["RPUSH", queue, "job"]]);
        run_for(Duration::from_millis(100));
        cluster::owner(queue).call(["LLEN", queue]).is(0);
        client.read().ok();
        client.read().is(1);
    }
}

#[test]
fn a_node_that_hangs_does_not_become_the_anchor_of_intents() {
    let [entry, healthy, hung] = cluster::start();
    let [b, c] = &[healthy, hung].map(Node::key);
    let mut client = entry.connect();
    client.call(["MSET", c, "1", b, "1"]).ok();
    run_for(Duration::from_millis(100));
    hung.pause();
    client.send(["MSET", c, "2", b, "2"]);
    run_for(Duration::from_secs(1));
    healthy.call(["GET", b]).is("1");
    hung.resume();
    client.read().ok();
}

#[test]
fn sort_waits_for_a_locked_key_that_its_pattern_names() {
    let [entry, owner] = cluster::start();
    let list = &format!("{{{}}}", owner.key());
    owner.call(["RPUSH", list, "1"]).is(1);
    let mut client = queue_increments(entry, &[&entry.key(), &format!("{list}1")]);
    let apply = exec_until(&mut client, entry, owner, FINISH);
    let mut reader = owner.connect();
    reader.send(["SORT", list, "GET", &format!("{list}*")]);
    run_for(Duration::from_millis(50));
    apply.release();
    reader.read().is(["1"]);
}

#[test]
fn transactions_that_meet_on_the_same_keys_wait_only_for_each_other() {
    let nodes: [Node; 2] = cluster::start();
    let [a, b] = &nodes.map(Node::key);
    let mut clients = nodes.map(Node::connect);
    for _ in 0..300 {
        let began = now();
        clients.iter_mut().for_each(|client| client.send(["MSET", a, "1", b, "1"]));
        clients.iter_mut().for_each(|client| client.read().ok());
        assert!(now() - began < Duration::from_millis(90), "{:?}", now() - began);
    }
    assert!(cluster::total("annulet_transaction_restarts") > 0);
}

#[test]
fn transactions_that_share_a_hot_key_soon_stop_restarting() {
    const ROUNDS: usize = 100;
    let nodes: [Node; 3] = cluster::start();
    let mut clients = Vec::from_iter(nodes.repeat(4).into_iter().map(Node::connect));
    for (number, client) in clients.iter_mut().enumerate() {
        let transaction = |round| {
            [
                "MULTI".to_owned(),
                format!("SET {number}:{round} 1"),
                "INCR hot".to_owned(),
                "EXEC".to_owned(),
            ]
        };
        client.send_all((0..ROUNDS).flat_map(transaction));
    }
    for client in &mut clients {
        (0..4 * ROUNDS).for_each(|_| client.read().succeeds());
    }
    nodes[0].call("GET hot").is("1200");
    let restarts = cluster::total("annulet_transaction_restarts");
    assert!(restarts < 120, "{restarts} restarts");
}

#[test]
fn a_transaction_that_ends_wakes_only_the_next_of_those_that_wait() {
    const CLIENTS: usize = 150;
    let nodes: [Node; 3] = cluster::start();
    let [a, b, c] = &nodes.map(Node::key);
    let mut clients = Vec::from_iter(nodes.repeat(CLIENTS / 3).into_iter().map(Node::connect));
    let began = now();
    clients.iter_mut().for_each(|client| client.send(["MSET", a, "1", b, "1", c, "1"]));
    clients.iter_mut().for_each(|client| client.read().ok());
    let renewals = (now() - began).as_millis() as usize / 80;
    let tries = |node: &Node| {
        let stalls = node.call("INFO stallstats").text();
        let count = stalls.lines().find_map(|it| it.strip_prefix("stallstat_key_lock:count="));
        count.map_or(0, |it| it.parse::<usize>().unwrap())
    };
    let tries: usize = nodes.iter().map(tries).sum();
    assert!((CLIENTS / 2..CLIENTS * (12 + renewals)).contains(&tries), "{tries}, {renewals}");
}

#[test]
fn pipelines_that_keep_meeting_on_the_same_keys_stop_locking_them() {
    const ROUNDS: usize = 60;
    let nodes: [Node; 3] = cluster::start();
    let keys = nodes.map(Node::key);
    let mut clients = Vec::from_iter(nodes.repeat(4).into_iter().map(Node::connect));
    for _ in 0..ROUNDS {
        for client in &mut clients {
            client.send_all(keys.iter().cycle().take(15).map(|key| format!("INCR {key}")));
        }
        clients.iter_mut().for_each(|client| (0..15).for_each(|_| client.read().succeeds()));
    }
    nodes[0].call(["MGET", &keys[0], &keys[1], &keys[2]]).is(["3600", "3600", "3600"]);
    let commits = cluster::total("annulet_transaction_commits");
    assert!((1..240).contains(&commits), "{commits} of 720 pipelines were transactions");
}

#[test]
fn a_command_that_has_met_a_lock_and_gone_on_as_a_transaction_delays_nobody() {
    let [entry, owner] = cluster::start();
    let [a, b] = &[entry, owner].map(Node::key);
    let other = (0..).map(|it| format!("other{it}")).find(|key| cluster::owner(key) == owner);
    let other = other.unwrap();
    let pipeline = Vec::from_iter([b, a].repeat(20).iter().map(|key| format!("SET {key} 5")));
    for requests in [vec![format!("MSET {b} 5 {other} 5")], vec![format!("MGET {a} {b}")], pipeline]
    {
        let mut first = queue_increments(entry, &[a, b]);
        let apply = exec_until(&mut first, entry, owner, FINISH);
        let mut client = owner.connect();
        client.send_all(requests.clone());
        run_for(Duration::from_millis(30));
        apply.release();
        let began = now();
        first.read().succeeds();
        requests.iter().for_each(|_| client.read().succeeds());
        entry.call(["MSET", a, "1", b, "1"]).ok();
        assert!(now() - began < Duration::from_millis(70), "{requests:?}: {:?}", now() - began);
    }
}
