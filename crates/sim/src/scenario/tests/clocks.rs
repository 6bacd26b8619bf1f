//! A wrong wall clock leaves no lasting damage (I11).

use super::*;

const HOUR_S: i64 = 3_600;

/// Sets keys that live for half an hour. Returns each key with its deadline.
fn fill_expiring(node: Node) -> Vec<(String, i64)> {
    let mut client = node.connect();
    let keys = keys::numbered(300);
    client
        .call_all(keys.iter().map(|key| format!("SET {key} 1 EX 1800")))
        .iter()
        .for_each(Reply::ok);
    let deadlines = client.call_all(keys.iter().map(|key| ["PEXPIRETIME", key]));
    keys.iter().cloned().zip(deadlines.iter().map(Reply::integer)).collect()
}

#[track_caller]
fn assert_deadlines(node: Node, expected: &[(String, i64)]) {
    let replies = node.connect().call_all(expected.iter().map(|(key, _)| ["PEXPIRETIME", key]));
    replies.iter().zip(expected).for_each(|(reply, (_, deadline))| reply.is(*deadline));
}

/// Waits until the status names the clock of this node, or until it does not, and the cluster is settled.
#[track_caller]
fn wait_for_warning(node: Node, is_expected: bool) {
    let warning = format!("the clock of {} is", node.id());
    wait_until("the status has followed the clock", || {
        cluster::status()["warnings"].to_string().contains(&warning) == is_expected
    });
    cluster::settle();
}

fn correct(node: Node) {
    node.set_clock_error(0);
    wait_for_warning(node, false);
}

#[test]
fn a_node_that_joins_with_a_wrong_clock_gets_slots_and_replicas_only_after_the_correction() {
    let [a, _] = cluster::with().replicas(1).start();
    let deadlines = fill_expiring(a);
    for error in [HOUR_S, -HOUR_S] {
        cluster::next_to_join().set_clock_error(error);
        let newcomer = cluster::join();
        wait_for_warning(newcomer, true);
        assert!(Slot::all().all(|slot| !cluster::holders(slot).contains(&newcomer)));
        assert_deadlines(newcomer, &deadlines);
        correct(newcomer);
        cluster::assert_fair();
        assert_deadlines(a, &deadlines);
    }
}

#[test]
fn a_node_that_returns_with_a_wrong_clock_costs_no_key_after_a_crash_or_a_planned_restart() {
    let [a, b, _] = cluster::with().replicas(1).data_dirs().start();
    let deadlines = fill_expiring(b);
    for (error, stop) in
        [HOUR_S, -HOUR_S].map(|it| [(it, Node::kill as fn(Node)), (it, Node::stop)]).concat()
    {
        stop(a);
        a.wait_until_removed();
        a.set_clock_error(error);
        a.restart();
        wait_for_warning(a, true);
        assert_eq!(cluster::status()["replication"]["under_replicated_slots"], 0);
        assert_deadlines(a, &deadlines);
        correct(a);
        cluster::assert_fair();
        assert_deadlines(a, &deadlines);
    }
}

#[test]
fn a_replica_keeps_the_deadlines_that_it_received_and_saved_while_its_clock_was_wrong() {
    let [_, _] = cluster::with().replicas(1).data_dirs().start();
    let [owner, replica] = cluster::nodes_by_database_role();
    let mut client = owner.connect();
    client.call("SELECT 1").ok();
    for error in [HOUR_S, -20, 0] {
        replica.set_clock_error(error);
        client.call(format!("SET k{error} 1 EX 1800")).ok();
        client.call(format!("HSET h{error} f 1")).is(1);
        client.call(format!("HEXPIRE h{error} 1800 FIELDS 1 f")).succeeds();
        replica.call("SAVE").ok();
        replica.restart();
        cluster::settle();
    }
    owner.kill();
    owner.wait_until_removed();
    let mut client = replica.connect();
    client.call("SELECT 1").ok();
    for error in [HOUR_S, -20, 0] {
        let key_left = client.call(format!("TTL k{error}")).integer();
        let field_left = client.call(format!("HTTL h{error} FIELDS 1 f")).items()[0].integer();
        let least = 1800 - now().as_secs() as i64 - 1;
        assert!([key_left, field_left].iter().all(|it| (least..=1800).contains(it)), "{error}");
    }
}

#[test]
fn a_key_that_is_copied_to_a_node_whose_clock_is_behind_keeps_its_deadline() {
    let [_, _] = cluster::start();
    let [target, source] = cluster::nodes_by_database_role();
    let key = source.key();
    let mut client = source.connect();
    client.call(["SET", &key, "1", "EX", "1800"]).ok();
    let deadline = client.call(["PEXPIRETIME", &key]).integer();
    target.set_clock_error(-HOUR_S);
    client.call(["COPY", &key, "copy", "DB", "1"]).is(1);
    target.set_clock_error(0);
    client.call("SELECT 1").ok();
    client.call("PEXPIRETIME copy").is(deadline);
}

#[test]
fn a_client_pause_from_a_node_whose_clock_is_ahead_lasts_no_longer_than_requested() {
    let [a, b] = cluster::start();
    a.set_clock_error(HOUR_S);
    a.call("CLIENT PAUSE 1000 WRITE").ok();
    a.set_clock_error(0);
    let began = now();
    [a, b].iter().for_each(|node| node.call("SET k 1").ok());
    assert!((500..2000).contains(&(now() - began).as_millis()));
}

#[test]
fn a_client_pause_also_holds_on_a_node_whose_clock_is_ahead() {
    let [a, b] = cluster::start();
    b.set_clock_error(HOUR_S);
    a.call("CLIENT PAUSE 1000 WRITE").ok();
    let began = now();
    b.call("SET k 1").ok();
    assert!((500..2000).contains(&(now() - began).as_millis()));
}

#[test]
fn a_client_pause_that_has_ended_does_not_return_when_the_store_is_rebuilt() {
    let [a, _] = cluster::start();
    a.call("CLIENT PAUSE 20000 WRITE").ok();
    run_for(Duration::from_secs(21));
    cluster::lose_store();
    let began = now();
    a.call("SET k 1").ok();
    assert!(now() - began < Duration::from_secs(1));
}
