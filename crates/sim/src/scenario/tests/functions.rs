//! Functions in a cluster. `scripts/checks/differential` compares their replies with Redis.

use super::failover::kill_owner_with_reply;
use super::*;

/// Returns a library with one function of the same name.
fn library(name: &str, body: &str) -> String {
    format!("#!lua name={name}\nredis.register_function('{name}', function(keys) {body} end)")
}

#[track_caller]
fn load(node: Node, name: &str, body: &str) -> Reply {
    node.call(["FUNCTION", "LOAD", "REPLACE", &library(name, body)])
}

#[test]
fn functions_hold_on_all_nodes_at_once_on_later_ones_and_after_a_restart_of_everything() {
    let [a, b] = cluster::with().replicas(1).data_dirs().start();
    let mut client = a.connect();
    for (number, key) in (0..20).zip([a.key(), b.key()].iter().cycle()) {
        let code = library("f", &format!("return {number}"));
        let fcall = ["FCALL", "f", "1", key];
        let [before, _, after] =
            client.pipeline([fcall, ["FUNCTION", "LOAD", "REPLACE", &code], fcall]);
        if number > 0 {
            before.is(number - 1);
        }
        after.is(number);
    }
    let large = format!("return #'{}'", "\x01".repeat(780_000));
    load(a, "large", &large).is("large");
    load(a, "more", &large).fails_with("at most 768 KiB");
    client.call(format!("ACL SETUSER u ~{}", "k".repeat(10_000))).ok();
    let check = |node: Node| {
        node.call("FCALL f 0").is(19);
        node.call("FCALL large 0").is(780_000);
    };
    check(cluster::join());
    cluster::settle();
    assert!(!cluster::status().to_string().contains("functions"));
    assert!(NAMENODE.log().len() < large.len());

    NAMENODE.kill();
    a.wait_for_info("annulet_namenode_link", "down");
    client.call("FUNCTION FLUSH").fails_with("nothing was changed");
    check(a);
    NAMENODE.restart();
    cluster::restart_all();
    cluster::nodes().into_iter().for_each(check);
}

#[test]
fn concurrent_loads_are_all_kept_and_cluster_clients_may_repeat_a_change_on_every_node() {
    let nodes: [Node; 3] = cluster::start();
    let mut clients = nodes.map(|node| node.connect_to(Port::Cluster));
    let names =
        |index| (0..10).flat_map(move |it| [format!("own_{index}_{it}"), format!("common_{it}")]);
    for (index, client) in clients.iter_mut().enumerate() {
        let libraries: Vec<String> = names(index).map(|name| library(&name, "")).collect();
        client.send_all(libraries.iter().map(|code| ["FUNCTION", "LOAD", code]));
    }
    for (index, client) in clients.iter_mut().enumerate() {
        names(index).for_each(|name| client.read().is(name));
    }
    for (node, client) in nodes.into_iter().zip(&mut clients) {
        let other = library("common_1", "return 1");
        client.call(["FUNCTION", "LOAD", &other]).fails_with("already exists");
        client.call("FUNCTION DELETE common_0").ok();
        assert_eq!(node.info("number_of_libraries"), 39);
    }
}

#[test]
fn a_write_pause_holds_a_queued_change_of_libraries_but_no_function_without_writes() {
    let [a] = cluster::start();
    let mut client = a.connect();
    let code = "#!lua name=l\nredis.register_function{function_name='f', callback=function() return 1 end, flags={'no-writes'}}";
    client.call(["FUNCTION", "LOAD", code]).is("l");
    client.multi(["FUNCTION FLUSH"]);
    a.call("CLIENT PAUSE 600000 WRITE").ok();
    client.send("EXEC");
    a.wait_for_info("blocked_clients", 1);
    a.call("FCALL f 0").is(1);
    a.call("CLIENT UNPAUSE").ok();
    client.read().is([ok()]);
}

#[test]
fn an_fcall_whose_reply_dies_with_its_owner_runs_once() {
    let [a, owner, _] = cluster::with().replicas(1).start();
    load(owner, "f", "return redis.call('INCR', keys[1])").is("f");
    let fcall = ["FCALL", "f", "1", &owner.key()];
    let mut client = a.connect();
    kill_owner_with_reply(owner, a, &mut client, &fcall);
    client.read().is(1);
    client.call(fcall).is(2);
}

#[test]
fn a_function_that_was_replaced_while_a_node_was_isolated_is_the_new_one_after_it_has_rejoined() {
    let [a, _, isolated] = cluster::with().replicas(1).start();
    load(a, "f", "return 'old'").is("f");
    isolated.isolate();
    isolated.wait_until_removed();
    load(a, "f", "return 'new'").is("f");
    isolated.wait_for_info("annulet_namenode_link", "down");
    load(isolated, "f", "return 'isolated'").fails("CLUSTERDOWN");
    cluster::heal();
    cluster::settle();
    for node in [a, isolated] {
        node.call(["FCALL", "f", "1", &isolated.key()]).is("new");
    }
}

#[test]
fn a_change_of_a_function_is_not_confirmed_while_a_member_still_has_the_old_one() {
    let [a, b] = cluster::with().namenode_setting("cluster-node-timeout", "60000").start();
    load(a, "f", "return 'old'").is("f");
    b.partition_from(NAMENODE);
    load(a, "f", "return 'new'").fails("INDETERMINATE");
    cluster::heal();
    wait_until("b has the new function", || b.call("FCALL f 0").text() == "new");
}
