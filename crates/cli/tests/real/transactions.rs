//! Transactions on the sharded port.

use std::time::Duration;

use crate::support::cluster::{CLUSTER, address, fill, info, key_of_each};
use crate::support::{Client, Cluster, Value, wait};
use crate::unsharded::{UNSHARDED, holder, resize};

#[test]
fn a_transaction_on_the_sharded_port_takes_commands_on_keys_of_many_nodes() {
    let cluster = Cluster::start(3);
    let mut client = Client::connect(cluster.ports()[0]);
    client.call(&["MULTI"]);
    assert_eq!(client.call(&["MSET", "a", "1", "b", "2", "c", "3"]).text(), "QUEUED");
    client.call(&["EXPIRE", "a", "60"]);
    client.call(&["MGET", "c", "nobody", "a"]);
    client.call(&["DEL", "a", "b", "c", "nobody"]);
    let replies = client.call(&["EXEC"]).items();
    assert_eq!((&replies[0], replies[1].integer()), (&Value::ok(), 1));
    let [_, _, read, deleted] = replies.try_into().expect("four replies");
    assert_eq!(deleted.integer(), 3);
    assert_eq!(read.items(), [Value::bulk("3"), Value::Null, Value::bulk("1")]);
}

#[test]
fn commands_behind_one_that_moves_or_copies_a_key_stay_in_their_database() {
    let cluster = Cluster::start(1);
    let mut client = Client::connect(cluster.ports()[0]);
    client.call(&["SET", "key", "value"]);
    client.call(&["MULTI"]);
    client.call(&["MOVE", "nobody", "1"]);
    client.call(&["EXISTS", "key"]);
    client.call(&["COPY", "key", "key", "DB", "1"]);
    client.call(&["APPEND", "key", "s"]);
    let replies: Vec<_> = client.call(&["EXEC"]).items().iter().map(Value::integer).collect();
    assert_eq!(replies, [0, 1, 1, 6]);
    client.call(&["SELECT", "1"]);
    assert_eq!(client.call(&["GET", "key"]).text(), "value");
}

#[test]
fn the_info_counts_clients_that_watch_and_their_keys_until_their_transaction_ends() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let counts = || (info(port, "watching_clients"), info(port, "total_watched_keys"));
    let mut first = Client::connect(port);
    let mut second = Client::connect(port);
    assert_eq!(first.call(&["WATCH", "a", "b", "a"]), Value::ok());
    assert_eq!(second.call(&["WATCH", "c"]), Value::ok());
    assert_eq!(counts(), (2, 3));
    assert_eq!(second.call(&["UNWATCH"]), Value::ok());
    assert_eq!(counts(), (1, 2));
    first.call(&["MULTI"]);
    first.call(&["EXEC"]);
    assert_eq!(counts(), (0, 0));
    assert_eq!(second.call(&["WATCH", "c"]), Value::ok());
    drop(second);
    wait::until("the client is gone", Duration::from_secs(10), || counts() == (0, 0));
}

#[test]
fn a_cluster_port_watches_keys_of_its_node_only() {
    let cluster = Cluster::start(2);
    let [here, there] = cluster.ports()[..] else { panic!("two nodes") };
    let keys = key_of_each(&cluster);
    let mut client = Client::connect(here + CLUSTER);
    assert_eq!(client.call(&["WATCH", &keys[&here]]), Value::ok());
    let moved = client.call(&["WATCH", &keys[&there]]).text();
    assert!(moved.starts_with("MOVED ") && moved.ends_with(&address(there + CLUSTER)), "{moved}");
    let crossing = client.call(&["WATCH", &keys[&here], &keys[&there]]);
    assert!(crossing.is_crossing(), "{crossing:?}");
}

#[test]
fn a_transaction_without_keys_publishes_on_every_cluster_port() {
    let cluster = Cluster::start(3);
    for port in cluster.ports() {
        let mut client = Client::connect(port + CLUSTER);
        client.call(&["MULTI"]);
        client.call(&["PUBLISH", "news", "text"]);
        assert_eq!(client.call(&["EXEC"]).items(), [Value::Integer(0)], "{port}");
    }
}

#[test]
fn scripts_that_a_transaction_removes_or_loads_are_gone_or_known_on_every_node() {
    const ONE: (&str, &str) = ("return 1", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    const TWO: (&str, &str) = ("return 2", "7f923f79fe76194c868d7e1d0820de36700eb649");
    let cluster = Cluster::start(3);
    let ports = cluster.ports();
    let keys = key_of_each(&cluster);
    let known = |scripts: [&str; 2]| {
        ports.iter().all(|port| {
            let exists = [&["SCRIPT", "EXISTS"], &[ONE.1, TWO.1][..]].concat();
            let known = Client::connect(*port).call(&exists).items();
            known.iter().map(Value::integer).eq(scripts.map(|it| i64::from(!it.is_empty())))
        })
    };
    // Without a key, and with one of each node.
    for key in keys.values().map(Some).chain([None]) {
        let mut client = Client::connect(ports[0]);
        assert_eq!(client.call(&["SCRIPT", "LOAD", ONE.0]).text(), ONE.1);
        assert!(known([ONE.1, ""]));
        client.call(&["MULTI"]);
        if let Some(key) = key {
            client.call(&["EVALSHA", ONE.1, "1", key]);
        }
        client.call(&["SCRIPT", "FLUSH"]);
        client.call(&["SCRIPT", "LOAD", TWO.0]);
        let mut replies = client.call(&["EXEC"]).items().into_iter();
        if key.is_some() {
            assert_eq!(replies.next(), Some(Value::Integer(1)), "it was there until then");
        }
        assert!(replies.eq([Value::ok(), Value::bulk(TWO.1)]));
        assert!(known(["", TWO.1]), "{key:?}");
        client.call(&["MULTI"]);
        client.call(&["SCRIPT", "FLUSH"]);
        assert_eq!(client.call(&["EXEC"]).items(), [Value::ok()]);
        assert!(known(["", ""]), "{key:?}");
    }
}

#[test]
fn watch_is_exact_in_a_busy_database_that_migrates() {
    let mut cluster = Cluster::start(2);
    let leaver = holder(&cluster.ports());
    let stay = *cluster.ports().iter().find(|port| **port != leaver).expect("one that stays");
    let mut clients = ["before", "after", "never"].map(|key| {
        let mut client = Client::connect(stay + UNSHARDED);
        assert_eq!(client.call(&["WATCH", key]), Value::ok());
        client
    });
    let mut writer = Client::connect(stay + UNSHARDED);
    writer.call(&["SET", "before", "1"]);
    fill(stay + UNSHARDED, "other", 20_000);
    resize(&mut cluster, leaver);
    writer.call(&["SET", "after", "1"]);
    let ran = clients.each_mut().map(|client| {
        client.pipeline(&[vec!["MULTI"], vec!["INCR", "count"], vec!["EXEC"]])[2] != Value::Null
    });
    assert_eq!(ran, [false, false, true]);
}

#[test]
fn a_split_write_that_one_full_node_refuses_says_that_it_ran_in_part() {
    let cluster = Cluster::start(2);
    let keys: Vec<String> = key_of_each(&cluster).into_values().collect();
    let mut client = Client::connect(cluster.ports()[0]);
    client.call(&["SETRANGE", &keys[0], "20000000", "x"]);
    client.call(&["CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "16mb"]);
    let append = |key| vec!["APPEND", key, "x"];
    let is_full = || client.call(&append(&keys[0])).is_error();
    wait::until("one node is full", Duration::from_secs(10), is_full);
    let mset = vec!["MSET", &keys[0], "1", &keys[1], "1"];
    let replies =
        client.pipeline(&[vec!["MULTI"], append(&keys[0]), append(&keys[1]), vec!["EXEC"], mset]);
    for reply in replies[3..].iter().map(Value::text) {
        assert!(reply.starts_with("INDETERMINATE The command ran for 1 of its 2 keys"), "{reply}");
    }
}

#[test]
fn scripts_run_through_every_node_for_every_key_and_loaded_ones_outlive_their_nodes() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0]);
    let loaded = client.call(&["SCRIPT", "LOAD", "return 1"]).text();
    // Only the client's node has this script.
    client.call(&["EVAL", "return 2", "0"]);
    let key = &key_of_each(&cluster)[&ports[1]];
    let run = vec!["EVALSHA", "7f923f79fe76194c868d7e1d0820de36700eb649", "1", key];
    let replies = client.pipeline(&[vec!["MULTI"], vec!["INCR", key], run, vec!["EXEC"]]);
    assert_eq!(replies[3].clone().items(), [1, 2].map(Value::Integer));
    for port in ports {
        cluster.take_node(port).kill();
        cluster.start_node(port);
        cluster.settle();
        let has_scripts = || info(port, "number_of_cached_scripts") > 0;
        wait::until("the node has copied the scripts", Duration::from_secs(10), has_scripts);
        for key in key_of_each(&cluster).values() {
            assert_eq!(Client::connect(port).call(&["EVALSHA", &loaded, "1", key]).integer(), 1);
        }
    }
}

#[test]
fn a_transaction_may_be_larger_than_64_mib() {
    let cluster = Cluster::start(1);
    let value = "x".repeat(1 << 20);
    let requests = [vec![vec!["MULTI"]], vec![vec!["SET", "key", &value]; 70], vec![vec!["EXEC"]]];
    let mut replies = Client::connect(cluster.ports()[0] + UNSHARDED).pipeline(&requests.concat());
    assert_eq!(replies.pop().map(Value::items), Some(vec![Value::ok(); 70]));
}
