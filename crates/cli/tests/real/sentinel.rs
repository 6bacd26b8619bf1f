//! The Sentinel port. `scripts/apps --sentinel` tries it with real client libraries.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use annulet_ring::Slot;
use rustix::process::Signal;

use crate::support::cluster::{
    Cluster, DATA_DIRS, ONE_REPLICA, SENTINEL, SENTINEL_PORTS, address, text,
};
use crate::support::tls::TLS;
use crate::support::{Client, Value, wait};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns so many client addresses that each node of a small cluster gets some.
fn clients() -> impl Iterator<Item = Ipv4Addr> {
    (1..=60).map(|number| Ipv4Addr::new(127, 0, 1, number))
}

/// Returns the port that `node` names to a client, or `None` if it does not answer.
fn master(node: u16, client: Ipv4Addr, name: &str) -> Option<u16> {
    let mut sentinel = Client::connect_from(client, node + SENTINEL).ok()?;
    let reply = sentinel.try_call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]).ok()?.items();
    assert_eq!(reply[0].text(), "127.0.0.1");
    reply[1].text().parse().ok()
}

/// Waits until all these nodes name the same master to each client, and all of them are masters. Returns the master of each client.
fn agreed_masters(nodes: &[u16], masters: &[u16]) -> BTreeMap<Ipv4Addr, u16> {
    wait::until_some("the nodes agree on live masters", TIMEOUT, || {
        let agreed = |client| {
            let first = master(nodes[0], client, "mymaster").filter(|it| masters.contains(it))?;
            let is_agreed =
                nodes.iter().all(|node| master(*node, client, "mymaster") == Some(first));
            is_agreed.then_some((client, first))
        };
        clients().map(agreed).collect()
    })
}

/// Waits until the NameNode has stored the masters that were named so far.
fn wait_until_stored(cluster: &Cluster) {
    for node in cluster.ports() {
        wait::until("the assignments are stored", TIMEOUT, || {
            let info = Client::connect(node + SENTINEL).call(&["INFO"]).text();
            info.contains("sentinel_unstored_clients:0\r\n")
        });
    }
}

/// Waits until the NameNode has received a new heartbeat from each node.
fn wait_for_heartbeats(cluster: &Cluster) {
    let began = std::time::Instant::now();
    wait::until("each node has sent a heartbeat", TIMEOUT, || {
        let waited_ms = began.elapsed().as_millis() as u64;
        let nodes = cluster.ask("NODES");
        let mut ages =
            nodes.as_array().expect("nodes").iter().map(|it| it["heartbeat_age_ms"].as_u64());
        ages.all(|age_ms| age_ms.is_some_and(|age_ms| age_ms < waited_ms))
    });
}

fn subscribe(node: u16, client: Ipv4Addr) -> Client {
    let mut subscriber = Client::connect_from(client, node + SENTINEL).expect("connected");
    subscriber.call(&["SUBSCRIBE", "+switch-master"]);
    subscriber
}

/// Returns the old and the new port in the next `+switch-master` for a name.
fn next_switch(subscriber: &mut Client, name: &str) -> [u16; 2] {
    loop {
        let message = subscriber.read().expect("an event").items()[2].text();
        let fields: Vec<&str> = message.split(' ').collect();
        if fields[0] == name {
            return [2, 4].map(|index| fields[index].parse().expect("a port"));
        }
    }
}

fn owner_of_database(cluster: &Cluster, number: u8) -> u16 {
    cluster.owners()[Slot::of_database(number).expect("a database").index()].expect("an owner")
}

#[test]
fn clients_are_spread_and_keep_their_master_through_joins_until_it_drains() {
    let mut cluster = Cluster::start_with(2, &[SENTINEL_PORTS]);
    let old = cluster.ports();
    let before = agreed_masters(&old, &old);
    assert_eq!(before.values().collect::<BTreeSet<_>>().len(), 2);
    wait_until_stored(&cluster);

    cluster.restart_namenode();
    let new = cluster.add_node();
    cluster.settle();
    let all = cluster.ports();
    wait::until("a new client gets the new node", TIMEOUT, || {
        (1..=60).any(|it| master(new, Ipv4Addr::new(127, 0, 3, it), "mymaster") == Some(new))
    });
    assert_eq!(agreed_masters(&all, &all), before);

    let (&client, &drained) = before.first_key_value().expect("a client");
    let mut subscribers = all.iter().map(|node| subscribe(*node, client)).collect::<Vec<_>>();
    let mut connection = Client::connect(drained);
    let drain = cluster.annulet(&["drain", &address(drained), "--stay"]);
    assert!(drain.status.success(), "{}", text(&drain));
    let staying: Vec<u16> = all.iter().copied().filter(|it| *it != drained).collect();
    let after = agreed_masters(&all, &staying);
    for subscriber in &mut subscribers {
        assert_eq!(next_switch(subscriber, "mymaster"), [drained, after[&client]]);
    }
    assert_eq!(connection.call(&["SET", "the event comes before", "the close"]), Value::ok());
    assert!(before.iter().all(|(client, master)| *master == drained || after[client] == *master));
}

#[test]
fn the_name_of_a_database_follows_its_owner_through_a_crash_and_a_restart() {
    let mut cluster = Cluster::start_with(3, &[SENTINEL_PORTS, ONE_REPLICA, DATA_DIRS]);
    let client = Ipv4Addr::LOCALHOST;
    for signal in [Signal::KILL, Signal::TERM] {
        // Until its next heartbeat is answered, a node may still have heard that the owner is loading, and would then name another node.
        wait_for_heartbeats(&cluster);
        let owner = owner_of_database(&cluster, 3);
        let other = cluster.ports().into_iter().find(|it| *it != owner).expect("another node");
        wait::until("the owner is named", TIMEOUT, || {
            master(other, client, "mymaster-db3") == Some(owner)
        });
        let mut subscriber = subscribe(other, client);
        let mut process = cluster.take_node(owner);
        process.signal(signal);
        let [old, new] = next_switch(&mut subscriber, "mymaster-db3");
        assert_eq!([old, new], [owner, owner_of_database(&cluster, 3)]);
        process.wait_for_exit(TIMEOUT);
        cluster.start_node(owner);
        cluster.settle();
    }
}

#[test]
fn a_dead_node_is_not_named_while_its_slots_wait_for_it() {
    let mut cluster = Cluster::start_with(3, &[SENTINEL_PORTS, DATA_DIRS]);
    let all = cluster.ports();
    agreed_masters(&all, &all);
    cluster.take_node(all[0]).kill();
    let after = agreed_masters(&all[1..], &all[1..]);
    wait_until_stored(&cluster);

    cluster.start_node(all[0]);
    cluster.wait_until_loaded();
    assert_eq!(agreed_masters(&all, &all), after);
}

#[test]
fn the_ports_of_a_new_cluster_agree_from_their_first_answer() {
    let cluster = Cluster::start_with(3, &[SENTINEL_PORTS]);
    let ports = cluster.ports();
    for client in clients() {
        let named: BTreeSet<_> = ports.iter().map(|it| master(*it, client, "mymaster")).collect();
        assert!(named.len() == 1 && !named.contains(&None), "{client}: {named:?}");
    }
}

#[test]
fn without_a_namenode_the_answers_stay_and_half_of_a_cluster_does_not_answer() {
    let mut cluster = Cluster::start_with(4, &[SENTINEL_PORTS]);
    let all = cluster.ports();
    let before = agreed_masters(&all, &all);
    cluster.namenode().kill();
    cluster.take_node(all[0]).kill();
    wait::until("the loss is noticed", TIMEOUT, || {
        cluster.node(all[1]).log().contains("another node cannot be reached from here")
    });
    assert_eq!(agreed_masters(&all[1..], &all), before);
    let quorum = Client::connect(all[1] + SENTINEL).call(&["SENTINEL", "CKQUORUM", "mymaster"]);
    assert!(quorum.text().starts_with("NOQUORUM "), "{quorum:?}");

    cluster.take_node(all[1]).kill();
    wait::until("the other two nodes close connections", TIMEOUT, || {
        master(all[2], Ipv4Addr::LOCALHOST, "mymaster").is_none()
    });
}

#[test]
fn the_port_has_tls_and_its_own_password_and_changes_nothing() {
    let settings = [
        SENTINEL_PORTS,
        ("ANNULET_DATANODE__SENTINEL_PASSWORD", "watchword"),
        ("ANNULET_DATANODE__SENTINEL_MASTER_NAME", "cache"),
    ];
    let cluster = Cluster::start_with(1, &[&TLS[..], &settings].concat());
    let port = cluster.ports()[0];
    let mut client =
        wait::until_some("the port is open", TIMEOUT, || Client::try_connect(port + SENTINEL).ok());
    for (request, error) in [
        ("SENTINEL MASTERS", "NOAUTH "),
        ("SUBSCRIBE +switch-master", "NOAUTH "),
        ("HELLO 3", "NOAUTH "),
        ("AUTH wrong", "WRONGPASS "),
        ("HELLO 3 AUTH other watchword", "WRONGPASS "),
        ("AUTH watchword", "OK"),
        ("GET key", "ERR unknown command 'GET'"),
        ("CONFIG GET *", "ERR unknown command 'CONFIG'"),
        ("PUBLISH +switch-master x", "ERR PUBLISH is not supported on the Sentinel port"),
        ("SENTINEL FAILOVER cache", "ERR SENTINEL FAILOVER is not supported. The NameNode decides"),
        ("SENTINEL remove cache", "ERR SENTINEL REMOVE is not supported. The masters are"),
        (
            "SENTINEL SET cache quorum 1",
            "ERR SENTINEL SET is not supported. This port has no state",
        ),
        ("SENTINEL MASTER mymaster", "ERR No such master with that name"),
        ("SENTINEL MASTER", "ERR wrong number of arguments for 'sentinel|master' command"),
    ] {
        let reply = client.call(&request.split(' ').collect::<Vec<_>>()).text();
        assert!(reply.starts_with(error), "{request}: {reply}");
    }
    assert_eq!(client.call(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "cache-db16"]), Value::Null);
    assert_eq!(client.call(&["SENTINEL", "REPLICAS", "cache"]), Value::Array(Vec::new()));
    assert!(client.call(&["INFO"]).text().contains("redis_mode:sentinel\r\n"));

    let shown = Client::connect(port).call(&["CONFIG", "GET", "sentinel-password"]).items();
    assert_eq!(shown[1].text(), "(redacted)");

    assert!(matches!(client.call(&["HELLO", "3"]), Value::Map(_)));
    let masters = client.call(&["SENTINEL", "MASTERS"]).items();
    assert_eq!(masters.len(), 17);
    let expected = ["name", "cache", "ip", "127.0.0.1", "port", &port.to_string()].map(Value::bulk);
    assert!(
        matches!(&masters[0], Value::Map(fields) if fields.starts_with(&expected)),
        "{masters:?}"
    );
}

#[test]
fn connections_without_the_password_do_not_displace_those_with_it() {
    let cluster = Cluster::start_with(
        1,
        &[
            SENTINEL_PORTS,
            ("ANNULET_DATANODE__SENTINEL_PASSWORD", "watchword"),
            ("ANNULET_DATANODE__MAXMEMORY_CLIENTS", "4mb"),
            ("ANNULET_DATANODE__AUTH_TIMEOUT_MS", "600000"),
        ],
    );
    let port = cluster.ports()[0] + SENTINEL;
    let mut client =
        wait::until_some("the port is open", TIMEOUT, || Client::try_connect(port).ok());
    assert_eq!(client.call(&["AUTH", "watchword"]), Value::ok());
    assert_eq!(client.call(&["PING"]).text(), "PONG");

    let connect = |_| {
        let mut stranger = Client::connect(port);
        assert!(stranger.call(&["PING"]).is_error());
        stranger
    };
    let mut strangers: Vec<Client> = (0..300).map(connect).collect();
    assert!(strangers[0].try_call(&["PING"]).is_err(), "the oldest one is closed");
    assert_eq!(client.call(&["PING"]).text(), "PONG");
}
