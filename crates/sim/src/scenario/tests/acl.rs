//! Users in a cluster: on every node, after restarts, on open connections. `scripts/checks/differential` compares the rules with Redis.

use super::*;

/// Connects as a user whose password is `pw`.
#[track_caller]
fn log_in(node: Node, user: &str) -> Connection {
    let mut client = node.connect();
    client.call(["AUTH", user, "pw"]).ok();
    client
}

#[test]
fn users_hold_on_all_nodes_at_once_on_later_ones_and_after_a_restart_of_everything() {
    let [a, b] = cluster::start();
    let mut admin = a.connect_to(Port::Cluster);
    admin.call("ACL SETUSER alice on >pw ~a* +get").ok();
    admin.call("ACL SETUSER gone on >pw").ok();
    admin.call("ACL DELUSER gone").is(1);
    let check = |node| {
        let mut alice = log_in(node, "alice");
        alice.call("GET a").is(NIL);
        alice.call("GET b").fails("NOPERM");
        alice.call("AUTH gone pw").fails("WRONGPASS");
    };
    check(b);
    check(cluster::join());
    cluster::settle();

    NAMENODE.kill();
    check(a);
    a.wait_for_info("annulet_namenode_link", "down");
    admin.call("ACL DELUSER alice").fails_with("nothing was changed");
    NAMENODE.restart();
    cluster::restart_all();
    cluster::nodes().into_iter().for_each(check);
}

#[test]
fn concurrent_changes_of_one_user_through_different_nodes_are_all_kept() {
    let nodes: [Node; 3] = cluster::start();
    let mut clients: Vec<_> = nodes
        .iter()
        .flat_map(|node| [SHARDED, UNSHARDED].map(|it| node.connect().select(it)))
        .collect();
    for (index, client) in clients.iter_mut().enumerate() {
        client.send_all((0..15).map(|number| format!("ACL SETUSER u (~{index}:{number})")));
    }
    for client in &mut clients {
        (0..15).for_each(|_| client.read().ok());
    }
    let selectors = nodes[0].call("ACL GETUSER u").items().pop().expect("the last field");
    assert_eq!(selectors.items().len(), 90);
}

#[test]
fn a_change_reaches_subscribers_blocked_clients_and_idle_connections_of_another_node() {
    let [a, b] = cluster::start();
    let mut admin = a.connect();
    admin.call("ACL SETUSER u on >pw ~* &* +@all").ok();
    let [mut kept, mut dropped, mut waiting, mut idle] = [(); 4].map(|()| log_in(b, "u"));
    kept.call("SUBSCRIBE kept").succeeds();
    dropped.call("SUBSCRIBE dropped").succeeds();
    waiting.send("BLPOP kept 0");
    let blocked = [a.key(), b.key()].map(|key| {
        let mut client = log_in(b, "u");
        client.send(["BLPOP", &key, "0"]);
        (key, client)
    });
    b.wait_for_info("blocked_clients", 3);

    admin.call("ACL SETUSER u reset off ~kept &kept +@all").ok();
    for (key, mut client) in blocked {
        admin.call(["RPUSH", &key, "job"]).is(1);
        client.read().is(error("NOPERM No permissions to access a key"));
        admin.call(["LLEN", &key]).is(1);
    }
    for request in ["PUBLISH dropped x", "PUBLISH kept x", "RPUSH kept job"] {
        admin.call(request).succeeds();
    }
    dropped.closes();
    kept.read().is(["message", "kept", "x"]);
    waiting.read().is(["kept", "job"]);
    idle.call("CLIENT INFO").contains(" user=u ");
    idle.call("ACL DELUSER u").is(1);
    for mut client in [kept, waiting, idle] {
        assert!(client.try_call("PING").is_none());
    }
}

#[test]
fn a_client_of_a_loading_node_does_not_get_around_the_stored_password() {
    let [a] = cluster::with().data_dirs().start();
    a.call("CONFIG SET requirepass pw").ok();
    NAMENODE.kill();
    a.kill();
    a.start();
    wait_until("the port is open", || a.accepts_connections());
    let mut early = a.connect();
    for request in
        ["GET k", "SHUTDOWN", "ACL SETUSER intruder on nopass", "CONFIG GET *", "AUTH pw"]
    {
        early.call(request).fails("LOADING");
    }
    NAMENODE.restart();
    cluster::settle();
    assert!(early.try_call("GET k").is_none());
    log_in(a, "default").call("GET k").is(NIL);
}

#[test]
fn a_user_keeps_its_connection_and_its_permissions_through_a_failover() {
    let [owner, b, _] = cluster::with().replicas(1).start();
    let allowed = &owner.key();
    let denied = &format!("{{{allowed}}}:denied");
    owner.call(format!("ACL SETUSER u on >pw ~{allowed} +@all")).ok();
    let mut client = log_in(b, "u");
    owner.kill();
    client.call(["INCR", allowed]).is(1);
    client.call(["INCR", denied]).fails("NOPERM");
    let script = format!("return redis.call('INCR', '{denied}')");
    client.call(["EVAL", &script, "1", allowed]).fails_with("ACL failure in script");
}

#[test]
fn a_user_that_was_deleted_while_a_node_was_isolated_is_gone_there_after_it_has_rejoined() {
    let [a, _, isolated] = cluster::with().replicas(1).start();
    a.call("ACL SETUSER u on >pw ~* +@all").ok();
    let mut client = log_in(isolated, "u");
    isolated.isolate();
    isolated.wait_until_removed();
    a.call("ACL DELUSER u").is(1);
    cluster::heal();
    cluster::settle();
    client.closes();
    isolated.call("AUTH u pw").fails("WRONGPASS");
}

#[test]
fn a_node_that_was_away_when_the_password_was_set_gives_no_access_without_it() {
    let [a, _, away] = cluster::with().replicas(1).start();
    let key = &a.key();
    a.call(["SET", key, "private"]).ok();
    away.isolate();
    away.wait_until_removed();
    a.call("CONFIG SET requirepass pw").ok();
    let [mut idle, mut reader] = [away, away].map(Node::connect);
    // The node reaches the owner again, and does not hear of the password yet.
    cluster::heal();
    away.partition_from(NAMENODE);
    reader.send(["GET", key]);
    run_for(Duration::from_secs(2));
    cluster::heal();
    reader.closes();
    idle.closes();
    away.call(["GET", key]).fails("NOAUTH");
}

#[test]
fn a_change_of_a_user_is_not_confirmed_while_a_member_still_has_the_old_rules() {
    let [a, b] = cluster::with().namenode_setting("cluster-node-timeout", "60000").start();
    a.call("ACL SETUSER u on >pw ~* +@all").ok();
    let mut client = log_in(b, "u");
    b.partition_from(NAMENODE);
    a.call("ACL SETUSER u -get").fails("INDETERMINATE");
    cluster::heal();
    wait_until("b has the new rules", || client.call("GET k").error_code() == Some("NOPERM"));
}
