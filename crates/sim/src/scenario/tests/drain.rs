//! A node leaves. The tests with real processes cover the ways to ask for that: the drain port, `annulet drain` and SIGTERM.

use super::*;
use crate::scenario::runner::step_until;

#[test]
fn only_the_slots_of_the_leaver_move() {
    let [_, _, leaver, _] = cluster::start();
    let before = cluster::owners();
    leaver.drain();
    cluster::settle();
    for (old, new) in before.into_iter().zip(cluster::owners()) {
        assert!(old == new || old == Some(leaver), "a slot moved from {old:?} to {new:?}");
    }
    cluster::assert_fair();
}

#[test]
fn a_client_of_the_leaver_gets_every_reply_before_the_node_goes() {
    let [leaver, other] = cluster::start();
    let key = &leaver.key();
    let mut client = leaver.connect();
    leaver.begin_drain();
    // Writes are acknowledged until the connection closes, and every write that has run is acknowledged.
    let mut acknowledged = 0;
    while let Some(reply) = client.try_call(["INCR", key]) {
        acknowledged += 1;
        reply.is(acknowledged);
    }
    leaver.wait_until_left();
    other.call(["GET", key]).is(acknowledged.to_string());
}

#[test]
fn a_client_that_goes_on_asking_is_not_hung_up_on_the_moment_the_leaver_has_nothing_left() {
    let [_, leaver] = cluster::start();
    let mut client = leaver.connect();
    let mut count = 0;
    let mut ask = || {
        count += 1;
        client.call("INCR asked").is(count);
    };
    leaver.begin_drain();
    wait_until("the node has no slots", || {
        ask();
        leaver.slot_count() == 0
    });
    // The client learns of the change late, as one that follows the topology may.
    (0..20).for_each(|_| ask());
    leaver.wait_until_left();
}

#[test]
fn a_node_whose_drain_is_cancelled_opens_its_ports_again() {
    let [leaver, other] = cluster::start();
    // An unread reply keeps the node in the cluster after its ports are closed.
    let mut client = leaver.connect();
    client.send(["ECHO", &"x".repeat(2_000_000)]);
    leaver.begin_drain();
    wait_until("the port is closed", || !leaver.accepts_connections());
    other.kill();
    wait_until("the port is open", || leaver.accepts_connections());
    leaver.call("INCR k").is(1);
}

#[test]
fn nodes_join_and_leave_at_the_same_time_and_no_client_notices() {
    let [a, b, leaver] = cluster::start();
    let keys = fill(a, 3000);
    let load = Load::start(&[a, b]);
    cluster::join();
    leaver.begin_drain();
    let last = cluster::join();
    leaver.wait_until_left();
    load.finish_unnoticed();
    cluster::assert_fair();
    assert_holds(b, &keys);
    assert_holds(last, &keys);
}

#[test]
fn a_drain_and_two_joins_at_once_leave_shares_by_weight() {
    let [a, b, leaver] = cluster::start();
    let keys = fill(a, 5000);
    let load = Load::start(&[a, b]);
    let light = cluster::begin_join(&[("weight", "50")]);
    let heavy = cluster::begin_join(&[("weight", "250")]);
    leaver.drain();
    load.finish_unnoticed();
    for (node, weight) in [(a, 100), (b, 100), (light, 50), (heavy, 250)] {
        let quota = SLOT_COUNT * weight / 500;
        let share = node.slot_count();
        assert!((quota..=quota + 1).contains(&share), "{share} slots at weight {weight}");
    }
    assert_key_count(5000);
    assert_holds(light, &keys);
}

#[test]
fn ten_joins_and_drains_in_a_row_overlap_and_no_client_notices() {
    let [a, b, mut oldest] = cluster::start();
    let keys = fill(a, 5000);
    let load = Load::start(&[a, b]);
    let mut leavers = Vec::new();
    for _ in 0..5 {
        // The next change begins before the last one is complete.
        let newcomer = cluster::join();
        oldest.begin_drain();
        leavers.push(oldest);
        oldest = newcomer;
    }
    leavers.into_iter().for_each(Node::wait_until_left);
    load.finish_unnoticed();
    cluster::assert_fair();
    for node in cluster::nodes() {
        assert_holds(node, &keys);
    }
}

#[test]
fn a_sentinel_port_that_hears_of_a_switch_late_does_not_name_the_old_master_again() {
    let nodes: [Node; 3] = cluster::with().setting("sentinel_listen", "0.0.0.0:26379").start();
    let sentinel = |node: Node| Connection::open(&format!("{}:26379", node.name()));
    let master_at = |node| {
        let reply = sentinel(node)?.try_call("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")?;
        nodes.into_iter().find(|it| it.name() == reply.item(0).text())
    };
    let old = step_until("the port answers", || master_at(nodes[0]));
    wait_until("the master is stored", || {
        let info = sentinel(nodes[0]).expect("open").call("INFO").text();
        info.contains("sentinel_unstored_clients:0")
    });
    cluster::settle();
    let others = Vec::from_iter(nodes.into_iter().filter(|it| *it != old));
    let [prompt, late] = others[..] else { panic!("three nodes") };

    let trap = Trap::set(NAMENODE, late, "CONFIG");
    old.begin_drain();
    let frame = trap.wait();
    let new = step_until("a port has switched", || master_at(prompt).filter(|it| *it != old));
    assert_eq!(master_at(late), None, "the connection is closed, so the client asks another port");
    frame.release();
    assert_eq!(step_until("the late port answers", || master_at(late)), new);
}
