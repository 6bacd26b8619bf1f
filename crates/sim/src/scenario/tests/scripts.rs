//! Which nodes know a script, and how often it runs.

use super::failover::kill_owner_with_reply;
use super::*;

const INCR: &str = "return redis.call('INCR', KEYS[1])";
/// A script and its SHA1.
const ONE: [&str; 2] = ["return 1", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"];
const TWO: [&str; 2] = ["return 2", "7f923f79fe76194c868d7e1d0820de36700eb649"];

#[test]
fn scripts_that_a_transaction_removes_or_loads_are_gone_or_known_on_every_node() {
    let nodes: [Node; 3] = cluster::start();
    let assert_known = |known: [i64; 2]| {
        for node in nodes {
            node.call(["SCRIPT", "EXISTS", ONE[1], TWO[1]]).is(known);
        }
    };
    let mut client = nodes[0].connect();
    // With a key of each node, and without a key.
    for key in nodes.map(Node::key).iter().map(Some).chain([None]) {
        client.call(["SCRIPT", "LOAD", ONE[0]]).is(ONE[1]);
        assert_known([1, 0]);
        let run = key.map(|key| vec!["EVALSHA", ONE[1], "1", key]);
        client.multi(
            run.into_iter().chain([vec!["SCRIPT", "FLUSH"], vec!["SCRIPT", "LOAD", TWO[0]]]),
        );
        match key {
            Some(_) => client.call("EXEC").is([1.into(), ok(), TWO[1].into()]),
            None => client.call("EXEC").is([ok(), TWO[1].into()]),
        }
        assert_known([0, 1]);
        client.multi(["SCRIPT FLUSH"]);
        client.call("EXEC").is([ok()]);
        assert_known([0, 0]);
    }
}

#[test]
fn scripts_run_through_every_node_for_every_key_and_loaded_ones_outlive_their_nodes() {
    let [a, b] = cluster::start();
    let mut client = a.connect();
    client.call(["SCRIPT", "LOAD", ONE[0]]).is(ONE[1]);
    // Only the client's node has this script.
    client.call(["EVAL", TWO[0], "0"]).is(2);
    client.multi([format!("INCR {}", b.key()), format!("EVALSHA {} 1 {}", TWO[1], b.key())]);
    client.call("EXEC").is([1, 2]);
    for node in [a, b] {
        node.restart();
        cluster::settle();
        wait_until("the node has copied the scripts", || node.info("number_of_cached_scripts") > 0);
        for key in [a.key(), b.key()] {
            node.call(["EVALSHA", ONE[1], "1", &key]).is(1);
        }
    }
}

#[test]
fn scripts_and_waiting_clients_follow_a_database_at_once() {
    cluster::start::<3>();
    let [leaver, other, _] = cluster::nodes_by_database_role();
    let mut client = other.connect().select(UNSHARDED);
    let loaded = client.call(["SCRIPT", "LOAD", INCR]).text();
    client.call(["EVAL", "return redis.call('DECR', KEYS[1])", "1", "left"]).is(-1);
    let mut waiting = other.connect().select(UNSHARDED);
    waiting.send("BLPOP queue 0");
    cluster::replace(leaver);
    client.multi([
        ["EVALSHA", &loaded, "1", "counter"],
        ["EVALSHA", "3d313f4d1760202a7cf5249a568eac4cce3cd361", "1", "left"],
    ]);
    client.call("EXEC").is([1, -2]);
    let pushed = now();
    client.call("RPUSH queue element").is(1);
    waiting.read().is(["queue", "element"]);
    assert!(now() - pushed < Duration::from_millis(100), "{:?}", now() - pushed);
}

#[test]
fn a_script_that_only_publishes_does_not_run_again_when_its_reply_dies_with_its_owner() {
    let [a, owner] = cluster::with().replicas(1).start();
    // A second run would not count this subscriber.
    let mut subscriber = owner.connect();
    subscriber.call("SUBSCRIBE news").succeeds();
    let mut client = a.connect();
    let script = "return redis.call('PUBLISH', 'news', 'once')";
    kill_owner_with_reply(owner, a, &mut client, &["EVAL", script, "1", &owner.key()]);
    client.read().is(1);
}

#[test]
fn an_evalsha_whose_reply_dies_with_its_owner_runs_once() {
    let [a, owner, _] = cluster::with().replicas(1).start();
    let sha1 = owner.call(["SCRIPT", "LOAD", INCR]).text();
    let evalsha = ["EVALSHA", &sha1, "1", &owner.key()];
    let mut client = a.connect();
    kill_owner_with_reply(owner, a, &mut client, &evalsha);
    client.read().is(1);
    client.call(evalsha).is(2);
}

#[test]
fn a_script_that_was_loaded_while_a_node_was_isolated_runs_there_after_it_has_rejoined() {
    let [a, _, isolated] = cluster::with().replicas(1).start();
    isolated.isolate();
    isolated.wait_until_removed();
    let sha1 = a.call(["SCRIPT", "LOAD", INCR]).text();
    cluster::heal();
    cluster::settle();
    let evalsha = ["EVALSHA", &sha1, "1", &isolated.key()];
    isolated.call(evalsha).is(1);
    a.call(evalsha).is(2);
}

#[test]
fn random_numbers_differ_between_runs_and_between_nodes() {
    let nodes: [Node; 3] = cluster::start();
    let draw =
        |node: &Node| node.call(["EVAL", "return math.random(2e9)", "1", &node.key()]).integer();
    let numbers: std::collections::BTreeSet<i64> = nodes.iter().chain(&nodes).map(draw).collect();
    assert_eq!(numbers.len(), 6);
}
