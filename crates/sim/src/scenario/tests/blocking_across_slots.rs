//! Blocking commands whose keys are on several nodes.

use annulet_cluster::mutant::{self, Mutant};

use super::*;

/// Connects a client that blocks on one key of each of the `owners`.
fn block(entry: Node, owners: [Node; 2]) -> Connection {
    let mut client = entry.connect();
    client.send(["BLPOP", &owners[0].key(), &owners[1].key(), "0"]);
    owners.iter().for_each(|owner| owner.wait_for_info("total_blocking_keys", 1));
    run_for(Duration::from_millis(20));
    client
}

#[test]
fn the_first_key_has_priority_and_the_other_keeps_its_element() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    let mut blocked = block(entry, [first, second]);
    let mut producer = second.connect();
    producer.multi([["RPUSH", b, "later"], ["RPUSH", a, "urgent"]]);
    producer.call("EXEC").is([1, 1]);
    blocked.read().is([a, "urgent"]);
    entry.call(["LRANGE", b, "0", "-1"]).is(["later"]);
    [first, second].iter().for_each(|owner| owner.wait_for_info("total_blocking_keys", 0));
}

#[test]
fn a_client_that_has_gone_or_was_unblocked_takes_no_element() {
    let [entry, first, second] = cluster::start();
    let key = &second.key();
    for is_unblocked in [false, true] {
        let mut blocked = block(entry, [first, second]);
        let trap = Trap::set(entry, second, "BLPOP");
        second.call(["RPUSH", key, "job"]).is(1);
        let pop = trap.wait();
        if is_unblocked {
            let clients = entry.call("CLIENT LIST").text();
            let line = clients.lines().find(|it| it.contains(" flags=b ")).unwrap();
            entry.call(["CLIENT", "UNBLOCK", &line[3..line.find(' ').unwrap()]]).is(1);
            pop.release();
            blocked.read().is(NIL);
        } else {
            drop(blocked);
            entry.wait_for_info("blocked_clients", 0);
            pop.release();
        }
        second.call(["LPOP", key]).is("job");
    }
}

#[test]
fn a_client_that_is_closed_during_its_first_try_gets_no_error() {
    let [entry, first, second] = cluster::start();
    let key = &second.key();
    second.call(["RPUSH", key, "job"]).is(1);
    let mut client = entry.connect();
    let id = client.call("CLIENT ID").integer();
    let trap = Trap::set(entry, second, "BLPOP");
    client.send(["BLPOP", &first.key(), key, "0"]);
    let pop = trap.wait();
    let mut killer = entry.connect();
    killer.send(format!("CLIENT KILL ID {id}"));
    run_for(Duration::from_millis(10));
    pop.release();
    client.closes();
    second.call(["LPOP", key]).is("job");
}

#[test]
fn a_client_goes_on_if_its_database_is_unsharded_during_its_first_try() {
    let [entry, owner] = cluster::start();
    let [a, b] = &[entry, owner].map(Node::key);
    let mut client = entry.connect();
    let trap = Trap::set(entry, owner, "FWD");
    client.send(["BLPOP", a, b, "0"]);
    let probe = trap.wait();
    NAMENODE.call("UNSHARD 0 FLUSH").succeeds();
    probe.release();
    entry.call(["RPUSH", b, "job"]).is(1);
    client.read().is([b, "job"]);
}

#[test]
fn a_client_goes_on_waiting_through_a_migration_and_a_failover() {
    let [entry, first, second, _, _] = cluster::with().replicas(1).start();
    let [a, b] = &[first, second].map(Node::key);
    let mut clients = [entry; 2].map(|entry| block(entry, [first, second]));
    first.begin_drain();
    wait_until("the slot has migrated", || cluster::owner(a) != first);
    cluster::settle();
    second.kill();
    entry.call(["RPUSH", a, "x"]).is(1);
    entry.call(["RPUSH", b, "y"]).is(1);
    let mut elements = clients.each_mut().map(|client| client.read().item(1).text());
    elements.sort();
    assert_eq!(elements, ["x", "y"]);
    entry.call(["EXISTS", a, b]).is(0);
}

/// Tells a client of an element, and stops its node. Returns the length of the list soon after, although a second client waits for it.
fn length_behind_a_silent_client() -> Reply {
    let [silent, first, second] = cluster::start();
    let _told = block(silent, [first, second]);
    let _next = block(second, [first, second]);
    silent.pause();
    first.call(["RPUSH", &first.key(), "job"]).is(1);
    run_for(Duration::from_millis(400));
    first.call(["LLEN", &first.key()])
}

#[test]
fn an_element_that_one_client_does_not_take_goes_to_the_next() {
    length_behind_a_silent_client().is(0);
}

#[test]
fn an_element_stays_in_the_mutant_that_tells_only_one_client() {
    mutant::choose(Some(Mutant::M105));
    length_behind_a_silent_client().is(1);
}

#[test]
fn a_reader_of_new_entries_gets_those_of_any_node() {
    let [entry, first, second] = cluster::start();
    let [a, b] = &[first, second].map(Node::key);
    entry.call(["XADD", a, "1-0", "old", "1"]).is("1-0");
    let mut blocked = entry.connect();
    blocked.send(["XREAD", "BLOCK", "0", "STREAMS", a, b, "$", "$"]);
    second.wait_for_info("total_blocking_keys", 1);
    entry.call(["XADD", b, "2-0", "new", "1"]).is("2-0");
    let stream = blocked.read().item(0);
    stream.item(0).is(b.as_str());
    stream.item(1).item(0).item(0).is("2-0");
}
