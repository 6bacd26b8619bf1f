//! Sharded and unsharded databases behind one port: how a cluster gets and keeps its modes, and commands that see both.

use std::time::Duration;

use annulet_ring::ShardedDatabases;

use crate::databases::database_owner;
use crate::support::cluster::{
    CLUSTER, DATA_DIRS, ONE_REPLICA, SHARDED_DATABASES, address, assert_holds, fill, info,
    info_text, texts,
};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Endpoint, Value, both_modes, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of keys that a test writes. It is large enough that every node
/// of a small cluster gets a key.
const KEYS: usize = 50;

#[track_caller]
pub(crate) fn call(client: &mut Client, line: &str) -> Value {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

/// Returns whether a script with two keys is a transaction across slots in the selected database.
#[track_caller]
pub(crate) fn is_sharded(client: &mut Client) -> bool {
    let commits = |client: &mut Client| {
        let info = call(client, "INFO").text();
        info.lines()
            .find(|it| it.starts_with("annulet_transaction_commits:"))
            .expect("a field")
            .to_owned()
    };
    let before = commits(client);
    assert_eq!(
        call(client, "EVAL return(redis.call('EXISTS',unpack(KEYS))) 2 none nothing"),
        Value::Integer(0)
    );
    commits(client) != before
}

/// Returns the reply to DBSIZE.
#[track_caller]
pub(crate) fn count_keys(port: u16, database: u8) -> usize {
    call(&mut Client::connect(Endpoint { port, database }), "DBSIZE").integer() as usize
}

/// Checks that these client ports report the modes, and apply them to new connections and after SELECT.
#[track_caller]
pub(crate) fn assert_modes(ports: &[u16], modes: &str) {
    let sharded: ShardedDatabases = modes.parse().expect("modes");
    for &port in ports {
        let client = &mut Client::connect(port);
        assert_eq!(is_sharded(client), sharded.contains(0), "a new connection under {modes}");
        for database in (0..16).rev() {
            client.select(database);
            assert_eq!(is_sharded(client), sharded.contains(database), "{database} under {modes}");
        }
        assert_eq!(texts(call(client, "CONFIG GET sharded-databases"))[1], modes);
        assert_eq!(info_text(port, "annulet_sharded_databases"), modes);
    }
}

#[test]
fn a_new_cluster_spreads_database_0_or_the_databases_that_its_setting_names() {
    for setting in [None, Some("none"), Some("all"), Some("0,2")] {
        let cluster = Cluster::start_with(2, setting.map(|it| (SHARDED_DATABASES, it)).as_slice());
        let ports = cluster.ports();
        let modes = setting.unwrap_or("0");
        for port in [ports[0], ports[0] + CLUSTER] {
            assert!(call(&mut Client::connect(port), "CONFIG SET sharded-databases 5").is_error());
        }
        assert_modes(&ports, modes);
        assert_eq!(cluster.ask("STATUS")["sharded_databases"], modes);
        let sharded: ShardedDatabases = modes.parse().expect("modes");
        for database in 0..16 {
            fill(Endpoint { port: ports[0], database }, "k", KEYS);
            assert_holds(Endpoint { port: ports[1], database }, "k", KEYS);
            let held = count_keys(database_owner(&cluster, database) + CLUSTER, database);
            let expected = if sharded.contains(database) { 1..=KEYS - 1 } else { KEYS..=KEYS };
            assert!(expected.contains(&held), "{held} keys of {database} under {modes}");
        }
    }
}

#[test]
fn a_cluster_keeps_its_modes_under_another_setting_even_when_the_store_is_lost() {
    for (modes, other) in [("0", "1"), ("1", "0"), ("none", "all")] {
        let mut cluster = Cluster::start_with(2, &[DATA_DIRS, (SHARDED_DATABASES, modes)]);
        let store = cluster.directory.path().join("data");
        both_modes(cluster.ports()[0]).into_iter().for_each(|it| fill(it, "k", KEYS));
        cluster.variables = vec![DATA_DIRS, (SHARDED_DATABASES, other)];
        let assert_unchanged = |cluster: &Cluster, step: &str| {
            cluster.settle();
            assert_eq!(cluster.ask("STATUS")["sharded_databases"], modes, "after {step}");
            assert_modes(&cluster.ports(), modes);
            for endpoint in cluster.ports().into_iter().flat_map(both_modes) {
                assert_holds(endpoint, "k", KEYS);
            }
        };
        cluster.restart_namenode();
        assert_unchanged(&cluster, "a restart");

        cluster.namenode().kill();
        std::fs::remove_dir_all(&store).expect("the store");
        cluster.restart_namenode();
        assert_unchanged(&cluster, "a rebuild from running nodes");

        cluster.namenode().kill();
        std::fs::remove_dir_all(&store).expect("the store");
        let ports = cluster.ports();
        ports.iter().for_each(|&port| cluster.take_node(port).kill());
        cluster.restart_namenode();
        ports.iter().for_each(|&port| cluster.start_node(port));
        cluster.wait_until_loaded();
        assert_unchanged(&cluster, "a rebuild from data directories");

        cluster.add_node();
        assert_unchanged(&cluster, "a join");
    }
}

#[test]
fn a_connection_that_was_opened_while_its_node_was_loading_gets_the_modes_of_the_cluster() {
    for modes in ["none", "all"] {
        let mut cluster = Cluster::start_with(1, &[DATA_DIRS, (SHARDED_DATABASES, modes)]);
        let port = cluster.ports()[0];
        for endpoint in both_modes(port) {
            assert_eq!(call(&mut Client::connect(endpoint), "SET n 41"), Value::ok());
        }
        cluster.kill_all();
        // The node stays in the loading state until the NameNode is back.
        cluster.start_node(port);
        let mut clients = both_modes(port).map(Client::connect);
        for client in &mut clients {
            assert!(call(client, "GET n").text().starts_with("LOADING "));
        }
        cluster.restart_namenode();
        cluster.wait_until_loaded();
        for client in &mut clients {
            assert_eq!(call(client, "INCR n"), Value::Integer(42), "under {modes}");
            assert_eq!(is_sharded(client), modes == "all");
        }
    }
}

#[test]
fn reset_selects_database_0_in_its_own_mode() {
    for modes in ["0", "1"] {
        let cluster = Cluster::start_with(1, &[(SHARDED_DATABASES, modes)]);
        let client = &mut Client::connect(cluster.ports()[0]);
        assert_eq!(call(client, "SET k zero"), Value::ok());
        client.select(1);
        assert_eq!(call(client, "SET k one"), Value::ok());
        assert_eq!(call(client, "RESET").text(), "RESET");
        assert_eq!(call(client, "GET k"), Value::bulk("zero"));
        assert_eq!(is_sharded(client), modes == "0");
    }
}

#[test]
fn flushall_clears_the_databases_of_both_modes_from_either_mode() {
    let cluster = Cluster::start_with(2, &[(SHARDED_DATABASES, "0,2")]);
    for endpoint in cluster.ports().into_iter().flat_map(both_modes) {
        let port = endpoint.port;
        let total = || (0..16).map(|database| count_keys(port, database)).sum::<usize>();
        (0..16).for_each(|database| fill(Endpoint { port, database }, "k", KEYS));
        let client = &mut Client::connect(endpoint);
        assert_eq!(call(client, "FLUSHDB"), Value::ok());
        assert_eq!(total(), 15 * KEYS, "{endpoint:?}");
        assert_eq!(call(client, "FLUSHALL"), Value::ok());
        assert_eq!(total(), 0, "{endpoint:?}");
    }
}

/// Returns the databases that INFO lists, with their numbers of keys, once every owner has answered in time.
fn keyspace(endpoint: Endpoint) -> Vec<(u8, usize)> {
    let text = wait::until_some("all owners answer in time", TIMEOUT, || {
        let text = call(&mut Client::connect(endpoint), "INFO annulet keyspace").text();
        text.contains("annulet_databases_not_counted:0").then_some(text)
    });
    let parse = |line: &str| {
        let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse().ok()?, rest.split_once(',')?.0.parse().ok()?))
    };
    text.lines().filter_map(parse).collect()
}

#[test]
fn info_in_a_script_says_that_it_leaves_out_the_databases_of_other_nodes() {
    let cluster = Cluster::start(2);
    let left_out = |port: u16| -> usize {
        let script = "EVAL return(redis.call('INFO'):match('databases_not_counted:(%d+)')) 0";
        call(&mut Client::connect(port), script).text().parse().expect("a number")
    };
    assert_eq!(cluster.ports().into_iter().map(left_out).sum::<usize>(), 15);
}

#[test]
fn info_counts_the_local_part_of_a_sharded_database_and_all_of_an_unsharded_one() {
    let cluster = Cluster::start_with(2, &[ONE_REPLICA, (SHARDED_DATABASES, "0,3")]);
    for (database, keys) in [(0, KEYS), (1, 11), (2, 22), (3, 2 * KEYS)] {
        fill(Endpoint { port: cluster.ports()[0], database }, "k", keys);
    }
    for port in cluster.ports() {
        let local = |database| (database, count_keys(port + CLUSTER, database));
        for endpoint in both_modes(port) {
            assert_eq!(keyspace(endpoint), [local(0), (1, 11), (2, 22), local(3)], "{endpoint:?}");
        }
        let owned = if database_owner(&cluster, 1) == port { (1, 11) } else { (2, 22) };
        for endpoint in both_modes(port + CLUSTER) {
            assert_eq!(keyspace(endpoint), [local(0), owned, local(3)], "{endpoint:?}");
        }
    }
}

#[test]
fn the_cluster_port_forwards_the_commands_of_an_unsharded_database() {
    for (modes, database) in [("0", 1), ("none", 0)] {
        let cluster = Cluster::start_with(2, &[(SHARDED_DATABASES, modes)]);
        let ports = cluster.ports();
        let other = &mut Client::connect(Endpoint { port: ports[0], database });
        let blocked = || ports.iter().map(|&port| info(port, "blocked_clients")).sum::<u64>();
        for port in &ports {
            let client = &mut Client::connect(Endpoint { port: port + CLUSTER, database });
            assert_eq!(call(client, "MSET a 1 b 2"), Value::ok());
            assert_eq!(call(client, "GET a"), Value::bulk("1"));
            assert_eq!(call(client, "EVAL return(redis.call('GET','b')) 1 a"), Value::bulk("2"));
            for line in ["WATCH a b", "MULTI", "INCR a", "RENAME b c"] {
                let reply = call(client, line);
                assert!(!reply.is_error(), "{line}: {reply:?}");
            }
            assert_eq!(call(client, "EXEC").items(), [Value::Integer(2), Value::ok()]);
            assert_eq!(texts(call(other, "MGET a c")), ["2", "2"]);

            client.send(&request(&["BLPOP", "high", "low", "0"])).expect("sent");
            wait::until("the client is blocked", TIMEOUT, || blocked() > 0);
            assert_eq!(call(other, "RPUSH low job"), Value::Integer(1));
            assert_eq!(texts(client.read().expect("a reply")), ["low", "job"]);
            wait::until("no client is blocked", TIMEOUT, || blocked() == 0);
        }
    }
}

#[test]
fn a_drained_node_redirects_the_cluster_clients_of_an_unsharded_database() {
    let cluster = Cluster::start_with(2, &[(SHARDED_DATABASES, "none")]);
    let ports = cluster.ports();
    let client = &mut Client::connect(ports[0] + CLUSTER);
    assert!(cluster.annulet(&["drain", "--stay", &address(ports[0])]).status.success());
    wait::until("the node redirects", TIMEOUT, || call(client, "GET a").is_error());
    // The client has chosen this node by the hash slot of the key, so the error names that slot.
    let moved = Value::error(&format!("MOVED 15495 {}", address(ports[1] + CLUSTER)));
    for line in ["GET a", "MGET a b", "EVAL return(1) 1 a", "WATCH a"] {
        assert_eq!(call(client, line), moved, "{line}");
    }
    call(client, "MULTI");
    call(client, "SET a 1");
    assert_eq!(call(client, "EXEC"), moved);
}

/// Returns the keys of a whole SCAN, with any duplicates.
fn scan(client: &mut Client) -> Vec<String> {
    let mut keys = Vec::new();
    let mut cursor = "0".to_owned();
    loop {
        let mut reply = client.call(&["SCAN", &cursor]).items();
        keys.extend(texts(reply.remove(1)));
        cursor = reply[0].text();
        if cursor == "0" {
            return keys;
        }
    }
}

#[test]
fn the_cluster_ports_together_count_each_key_of_an_unsharded_database_once() {
    let cluster = Cluster::start_with(3, &[ONE_REPLICA]);
    let owner = database_owner(&cluster, 1);
    fill(unsharded(owner), "k", KEYS);
    let mut ports = cluster.ports();
    // The owner comes last, so it shows that FLUSHDB on the other nodes has deleted nothing.
    ports.sort_by_key(|port| *port == owner);
    for port in ports {
        let client = &mut Client::connect(unsharded(port + CLUSTER));
        let owned = if port == owner { KEYS } else { 0 };
        let mut expected: Vec<_> = (0..owned).map(|number| format!("k:{number}")).collect();
        expected.sort();
        assert_eq!(call(client, "DBSIZE"), Value::Integer(owned as i64));
        for mut listed in [texts(call(client, "KEYS *")), scan(client)] {
            listed.sort();
            assert_eq!(listed, expected);
        }
        assert_eq!(call(client, "FLUSHDB"), Value::ok());
    }
    assert_eq!(count_keys(owner, 1), 0);
}
