//! The Sentinel port. `scripts/checks/apps --sentinel` tries it with real client libraries.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::net::{Ipv4Addr, Shutdown};
use std::thread;
use std::time::Duration;

use annulet_ring::Slot;
use rustix::process::Signal;

use crate::support::cluster::{
    CLUSTER, Cluster, DATA_DIRS, ONE_REPLICA, SENTINEL, SENTINEL_PORTS, address, info, text,
};
use crate::support::resp::request;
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

/// The address of the Sentinel clients in the tests of planned changes.
const APPLICATION: Ipv4Addr = Ipv4Addr::new(127, 0, 2, 1);

/// How a client learns of its new master.
#[derive(Clone, Copy)]
enum Discovery {
    Event,
    Poll,
}

/// Runs pipelines of INCR in database 3 while `change` takes the clients of `name` away from their master, whose port it gets.
///
/// The clients behave like go-redis. When they learn of the new master, they close their connections. They would then repeat each
/// pipeline that lacks a reply, so no command of such a pipeline may have run.
fn assert_no_write_is_repeated(
    cluster: &mut Cluster,
    name: &str,
    discovery: Discovery,
    change: impl FnOnce(&mut Cluster, u16),
) {
    let old = master(cluster.ports()[0], APPLICATION, name).expect("a master");
    let other = cluster.ports().into_iter().find(|it| *it != old).expect("another node");
    wait_until_stored(cluster);
    let mut subscriber = subscribe(other, APPLICATION);
    let mut reader = Client::connect(other);
    reader.select(3);
    reader.call(&["FLUSHDB"]);
    let lengths = [1, 1, 1, 1, 10, 10, 100, 100];
    let clients = lengths.map(|_| Client::connect_from(APPLICATION, old).expect("connected"));
    let sockets = clients.each_ref().map(|it| it.socket().try_clone().expect("a socket"));
    let count = |(mut client, length): (Client, usize)| {
        client.select(3);
        let pipeline = request(&["INCR", "count"]).repeat(length);
        let mut acknowledged = 0;
        while client.send(&pipeline).is_ok()
            && (0..length).all(|_| client.read().map(|it| it.integer()).is_ok())
        {
            acknowledged += length;
        }
        acknowledged
    };
    let counters: Vec<_> =
        clients.into_iter().zip(lengths).map(|it| thread::spawn(move || count(it))).collect();
    let name = name.to_owned();
    let follower = thread::spawn(move || {
        match discovery {
            Discovery::Event => assert_eq!(next_switch(&mut subscriber, &name)[0], old),
            Discovery::Poll => wait::until("the answer changes", TIMEOUT, || {
                master(other, APPLICATION, &name).is_some_and(|it| it != old)
            }),
        }
        sockets.iter().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
    });
    wait::until("the clients count", TIMEOUT, || {
        reader.call(&["INCRBY", "count", "0"]).integer() > 5000
    });
    change(cluster, old);
    follower.join().expect("the switch is announced");
    let acknowledged: usize = counters.into_iter().map(|it| it.join().expect("no error")).sum();
    assert_eq!(reader.call(&["GET", "count"]).text(), acknowledged.to_string());
}

#[test]
fn a_drain_repeats_no_write() {
    let mut cluster = Cluster::start_with(3, &[SENTINEL_PORTS]);
    assert_no_write_is_repeated(&mut cluster, "mymaster", Discovery::Event, |cluster, old| {
        let drain = cluster.annulet(&["drain", &address(old)]);
        assert!(drain.status.success(), "{}", text(&drain));
        cluster.take_node(old).wait_for_exit(TIMEOUT);
    });
    assert_no_write_is_repeated(&mut cluster, "mymaster-db3", Discovery::Poll, |cluster, old| {
        cluster.node(old).signal(Signal::TERM);
    });
}

#[test]
fn a_restart_repeats_no_write() {
    for (replicas, name) in [(Some(ONE_REPLICA), "mymaster-db3"), (None, "mymaster")] {
        let variables: Vec<_> = [SENTINEL_PORTS, DATA_DIRS].into_iter().chain(replicas).collect();
        let mut cluster = Cluster::start_with(3, &variables);
        assert_no_write_is_repeated(&mut cluster, name, Discovery::Event, |cluster, old| {
            let mut process = cluster.take_node(old);
            process.signal(Signal::TERM);
            process.wait_for_exit(TIMEOUT);
            // Without replicas, nothing is handed over, and the clients learn of a failure.
            wait::until("the node is not named", TIMEOUT, || {
                master(cluster.ports()[0], APPLICATION, name) != Some(old)
            });
            cluster.start_node(old);
            cluster.wait_until_loaded();
        });
    }
}

#[test]
fn the_move_of_a_database_repeats_no_write_and_leaves_other_sentinel_clients_alone() {
    let mut cluster = Cluster::start_with(2, &[SENTINEL_PORTS]);
    let owner = owner_of_database(&cluster, 3);
    let neighbour = clients().find(|it| master(owner, *it, "mymaster") == Some(owner));
    let mut neighbour =
        Client::connect_from(neighbour.expect("a client"), owner).expect("connected");
    neighbour.select(3);
    assert_no_write_is_repeated(&mut cluster, "mymaster-db3", Discovery::Event, |cluster, old| {
        let other = cluster.ports().into_iter().find(|it| *it != old).expect("another node");
        let weights = [format!("{}=1", address(old)), format!("{}=10000", address(other))];
        let moved =
            cluster.annulet(&["rebalance", "--weight", &weights[0], "--weight", &weights[1]]);
        assert!(moved.status.success(), "{}", text(&moved));
    });
    assert_eq!(neighbour.call(&["EXISTS", "count"]).integer(), 1);
}

#[test]
fn the_switch_waits_for_a_pipeline_and_closes_the_connections_that_ignore_it() {
    let cluster = Cluster::start_with(2, &[SENTINEL_PORTS]);
    let old = master(cluster.ports()[0], APPLICATION, "mymaster").expect("a master");
    let other = cluster.ports().into_iter().find(|it| *it != old).expect("another node");
    wait_until_stored(&cluster);
    let mut events = subscribe(other, APPLICATION);
    let connect = |port| Client::connect_from(APPLICATION, port).expect("connected");
    let [mut blocked, mut transaction, mut listener, mut slow] = [old; 4].map(connect);
    let mut cluster_client = connect(old + CLUSTER);
    let push = request(&["RPUSH", "queue", "job"]);
    blocked.send(&[request(&["BLPOP", "queue", "0"]), push].concat()).expect("it is sent");
    transaction.pipeline(&[vec!["MULTI"], vec!["RPUSH", "queue", "job"]]);
    listener.call(&["SUBSCRIBE", "news"]);
    let mut observer = Client::connect(other);
    wait::until("the client waits", TIMEOUT, || info(old, "blocked_clients") == 1);
    let increment = request(&["INCR", "count"]);
    let (head, tail) = increment.split_at(10);
    slow.send(&[&increment[..], head].concat()).expect("it is sent");
    assert_eq!(slow.read().expect("a reply").integer(), 1);

    let mut drain = cluster.start_subcommand(&["drain", &address(old), "--stay"]);
    // A connection that is opened during the switch gets no reply, and so shows that the switch has begun.
    wait::until("new connections are held", TIMEOUT, || {
        let mut probe = connect(old);
        probe.socket().set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
        probe.try_call(&["PING"]).is_err() && info(old, "blocked_clients") == 0
    });
    slow.send(tail).expect("it is sent");
    assert_eq!(slow.read().expect("the rest of the pipeline").integer(), 2);
    assert_eq!(next_switch(&mut events, "mymaster"), [old, other]);
    // The connections may be closed already.
    let _ = transaction.send(&request(&["EXEC"]));
    let _ = slow.send(&increment);
    for client in [blocked, transaction, listener, slow] {
        let mut replies = Vec::new();
        let ended = client.socket().read_to_end(&mut replies).map_err(|error| error.kind());
        assert!(matches!(ended, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{ended:?}");
    }
    assert!(drain.wait_for_exit(TIMEOUT).success(), "{}", drain.log());
    assert_eq!(observer.call(&["LLEN", "queue"]).integer(), 0);
    assert_eq!(observer.call(&["GET", "count"]).text(), "2");
    assert_eq!(cluster_client.call(&["PING"]).text(), "PONG");
    assert_eq!(connect(old).call(&["PING"]).text(), "PONG", "a new connection is served again");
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
    assert_eq!(connection.call(&["SET", "another address", "is not disturbed"]), Value::ok());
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
fn addresses_that_only_ask_displace_no_client_and_make_room_for_new_ones() {
    let mut cluster = Cluster::start_with(1, &[SENTINEL_PORTS]);
    let port = cluster.ports()[0];
    let connect = |address| {
        assert_eq!(master(port, address, "mymaster"), Some(port));
        let mut client = Client::connect_from(address, port).expect("connected");
        assert_eq!(client.call(&["PING"]).text(), "PONG");
        client
    };
    let _early = connect(APPLICATION);
    wait_until_stored(&cluster);
    for address in (1..=130).map(|number| Ipv4Addr::new(127, 0, 3, number)) {
        let mut idle = Client::connect_from(address, port + SENTINEL).expect("connected");
        for number in 0..16 {
            idle.call(&["SENTINEL", "MASTER", &format!("mymaster-db{number}")]);
        }
    }
    wait_until_stored(&cluster);
    let latecomer = Ipv4Addr::new(127, 0, 2, 2);
    let _late = connect(latecomer);
    wait_until_stored(&cluster);
    // Only a client that is in the table is told of its new master in a drain.
    let successor = cluster.add_node();
    cluster.settle();
    let subscribers = [APPLICATION, latecomer].map(|it| subscribe(successor, it));
    let drain = cluster.annulet(&["drain", &address(port)]);
    assert!(drain.status.success(), "{}", text(&drain));
    for mut subscriber in subscribers {
        assert_eq!(next_switch(&mut subscriber, "mymaster"), [port, successor]);
    }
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
        cluster.node(all[1]).log().contains("no link to the NameNode")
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
            ("ANNULET_DATANODE__MAXMEMORY", "100%"),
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
