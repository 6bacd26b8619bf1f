//! Blocking commands that end early, at the node of the client and at the owner of the key.

use super::*;

/// Much less than the time for which a request waits at the owner of its slot before it is repeated.
const AT_ONCE: Duration = Duration::from_millis(500);

/// Connects a client that sends requests and blocks in the first one. Returns it with its id.
#[track_caller]
fn block(node: Node, requests: &[&str]) -> (Connection, i64) {
    let mut client = node.connect();
    let id = client.call("CLIENT ID").integer();
    client.send_all(requests.iter().copied());
    node.wait_for_info("blocked_clients", 1);
    (client, id)
}

#[test]
fn client_unblock_ends_a_wait_for_keys_of_any_node_at_once_and_takes_no_element() {
    let [a, b] = cluster::start();
    let unblocked = error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
    for key in [a.key(), b.key()] {
        for request in [format!("BLPOP {key} 0"), format!("XREAD BLOCK 60000 STREAMS {key} $")] {
            for (reason, reply) in [("", NIL), (" TIMEOUT", NIL), (" ERROR", unblocked.clone())] {
                let (mut blocked, id) = block(a, &[&request]);
                a.call(format!("CLIENT LIST ID {id}")).contains(" flags=b ");
                let began = now();
                a.call(format!("CLIENT UNBLOCK {id}{reason}")).is(1);
                blocked.read().is(reply);
                assert!(now() - began < AT_ONCE, "{request} went on for {:?}", now() - began);
                a.call(format!("CLIENT UNBLOCK {id}{reason}")).is(0);
                assert_eq!(a.info("blocked_clients"), 0);
                assert_eq!(blocked.call("PING").text(), "PONG");
            }
        }
        a.call(["RPUSH", &key, "element"]).is(1);
        a.call(["LLEN", &key]).is(1);
    }
}

#[test]
fn client_unblock_answers_0_if_the_element_is_already_on_its_way() {
    let [a, b] = cluster::start();
    let key = b.key();
    let (mut blocked, id) = block(a, &[&format!("BLPOP {key} 0")]);
    let [mut admin, mut producer] = [a.connect(), b.connect()];
    run_for(Duration::from_millis(100));
    a.partition_from(b);
    producer.call(["RPUSH", &key, "element"]).is(1);
    admin.send(format!("CLIENT UNBLOCK {id}"));
    run_for(Duration::from_millis(100));
    cluster::heal();
    admin.read().is(0);
    blocked.read().is([key.as_str(), "element"]);
}

#[test]
fn a_client_that_has_gone_or_was_killed_takes_no_element() {
    let [a, b] = cluster::start();
    for key in [a.key(), b.key()] {
        for is_killed in [false, true] {
            // The second request begins to wait when the connection is closed already.
            let pop = &*format!("BLPOP {key} 0");
            let (gone, id) = block(a, &[pop, pop]);
            let began = now();
            match is_killed {
                true => a.call(format!("CLIENT KILL ID {id}")).is(1),
                false => drop(gone),
            }
            a.wait_for_info("blocked_clients", 0);
            assert!(now() - began < AT_ONCE, "it went on for {:?}", now() - began);
            a.call(["RPUSH", &key, "element"]).is(1);
            a.call(["DEL", &key]).is(1);
        }
    }
}

#[test]
fn a_push_right_behind_client_kill_stays_in_its_list() {
    let [a, b] = cluster::start();
    for key in [a.key(), b.key()] {
        let (mut killed, _) = block(a, &[&format!("BLPOP {key} 0")]);
        let [_, _, length] = a.connect().pipeline([
            "CLIENT KILL TYPE normal",
            &format!("RPUSH {key} job"),
            &format!("LLEN {key}"),
        ]);
        length.is(1);
        killed.closes();
    }
}

#[test]
fn a_client_of_a_node_that_was_declared_dead_takes_no_element() {
    let [silent, owner, _] = cluster::start();
    cluster::wait_until_unprotected();
    let key = &owner.key();
    let _blocked = block(silent, &[&format!("BLPOP {key} 0")]);
    owner.wait_for_info("total_blocking_keys", 1);
    silent.pause();
    let mut observer = owner.connect_to(Port::Cluster);
    wait_until("the owner knows that the node is dead", || {
        observer.call("CLUSTER NODES").text().lines().count() == 2
    });
    owner.call(["RPUSH", key, "job"]).is(1);
    owner.call(["LLEN", key]).is(1);
}

#[test]
fn errors_that_come_up_while_clients_wait_are_those_of_redis_through_any_node() {
    const WRONG: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
    const NO_GROUP: &str =
        "NOGROUP No such key '{b}1' or consumer group 'g' in XREADGROUP with GROUP option";
    let read = "XREADGROUP GROUP g c BLOCK 0 STREAMS {b}1 >";
    let moves = "BLMOVE {b}1 {b}2 LEFT LEFT 0";
    let group = "XGROUP CREATE {b}1 g $ MKSTREAM";
    // What happens before, what waits, what happens meanwhile, and the error.
    let cases: [(&str, &str, &[&str], &str); 4] = [
        (group, read, &["SET {b}1 v"], WRONG),
        (group, read, &["DEL {b}1"], NO_GROUP),
        (group, read, &["XGROUP DESTROY {b}1 g"], NO_GROUP),
        ("SET {b}2 v", moves, &["SET {b}1 v", "DEL {b}1", "RPUSH {b}1 v"], WRONG),
    ];
    for node in cluster::start::<2>() {
        let mut blocked = node.connect();
        for (before, waits, meanwhile, text) in cases {
            node.call("DEL {b}1 {b}2").succeeds();
            node.call(before).succeeds();
            blocked.send(waits);
            node.wait_for_info("blocked_clients", 1);
            meanwhile.iter().for_each(|request| node.call(*request).succeeds());
            blocked.read().is(error(text));
        }
    }
}

#[test]
fn a_client_that_waits_for_a_list_goes_on_when_its_key_has_another_type_meanwhile() {
    cluster::start::<3>();
    let [leaver, other, _] = cluster::nodes_by_database_role();
    let mut waiting = other.connect().select(UNSHARDED);
    let mut client = other.connect().select(UNSHARDED);
    waiting.send("BLPOP queue 0");
    leaver.wait_for_info("total_blocking_keys", 1);
    client.call("SET queue text").ok();
    // The request runs again at the next owner of the database.
    cluster::replace(leaver);
    client.call("DEL queue").is(1);
    client.call("RPUSH queue element").is(1);
    waiting.read().is(["queue", "element"]);
}

#[test]
fn a_reader_of_new_entries_skips_none_when_its_link_breaks() {
    let [a, b] = cluster::start();
    let key = b.key();
    let (mut blocked, _) = block(a, &[&format!("XREAD BLOCK 5000 STREAMS {key} $")]);
    run_for(Duration::from_millis(20));
    let trap = Trap::set(b, a, "1-0");
    b.call(["XADD", &key, "1-0", "field", "value"]).is("1-0");
    trap.wait().cut();
    blocked.read().item(0).item(1).item(0).item(0).is("1-0");
}
