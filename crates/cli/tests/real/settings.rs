//! CONFIG SET: for the whole cluster on a client port, for one node on a cluster port.

use std::time::Duration;

use crate::support::cluster::{CLUSTER, Cluster, address, key_of_each};
use crate::support::{Client, Value, wait};

fn set(port: u16, name: &str, value: &str) -> Value {
    Client::connect(port).call(&["CONFIG", "SET", name, value])
}

fn get(port: u16, name: &str) -> String {
    let mut items = Client::connect(port).call(&["CONFIG", "GET", name]).items();
    items.pop().expect("the setting").text()
}

/// Waits until a condition holds on the nodes with these ports.
#[track_caller]
fn wait_for(ports: &[u16], name: &str, value: &str) {
    wait::until("the nodes obey", Duration::from_secs(10), || {
        ports.iter().all(|&port| get(port, name) == value)
    });
}

#[test]
fn a_setting_of_a_client_port_holds_on_every_node_after_any_restart() {
    let mut cluster = Cluster::start(3);
    let ports = cluster.ports();
    assert_eq!(set(ports[0], "maxclients", "500"), Value::ok());
    assert_eq!(get(ports[0], "maxclients"), "500", "at once where it was set");
    wait_for(&ports, "maxclients", "500");

    cluster.restart_namenode();
    cluster.settle();
    assert_eq!(set(ports[1], "maxmemory-clients", "64mb"), Value::ok(), "when all are back");
    wait_for(&ports, "maxmemory-clients", "67108864");
    cluster.node(ports[2]).kill();
    cluster.start_node(ports[2]);
    let newcomer = cluster.add_node();
    for port in [ports[2], newcomer] {
        assert_eq!(get(port, "maxclients"), "500", "from the first moment");
        assert_eq!(get(port, "maxmemory-clients"), "67108864");
    }
}

#[test]
fn a_setting_of_a_cluster_port_holds_on_one_node_until_a_later_change() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    assert_eq!(set(ports[0], "maxclients", "500"), Value::ok());
    wait_for(&ports, "maxclients", "500");
    assert_eq!(set(ports[0] + CLUSTER, "maxclients", "400"), Value::ok());
    assert_eq!(get(ports[0], "maxclients"), "400");
    // Another setting is distributed in the same way, and does not change this one.
    assert_eq!(set(ports[1], "protected-mode", "no"), Value::ok());
    wait_for(&ports, "protected-mode", "no");
    assert_eq!(
        (get(ports[0], "maxclients"), get(ports[1], "maxclients")),
        ("400".into(), "500".into())
    );
    // The value is not new for this node, but for the other one.
    assert_eq!(set(ports[1], "maxclients", "500"), Value::ok());
    wait_for(&ports, "maxclients", "500");
}

#[test]
fn default_gives_each_node_its_own_setting_back() {
    let mut cluster = Cluster::start(1);
    let first = cluster.ports()[0];
    let own = cluster.next_port();
    let variables = [("ANNULET_DATANODE__MAXMEMORY", "200mb")];
    cluster.start_node_by(own, &cluster.namenode_address(), &variables);
    let all = || Client::connect(own).call(&["CONFIG", "GET", "*"]).items();
    let before = all();
    assert_eq!(set(first, "maxmemory", "100000000"), Value::ok());
    let newcomer = cluster.add_node();
    wait_for(&[first, own, newcomer], "maxmemory", "100000000");

    assert_eq!(set(first, "maxmemory", "default"), Value::ok());
    assert_ne!(get(first, "maxmemory"), "100000000");
    wait_for(&[own], "maxmemory", "209715200");
    for pair in before.chunks(2) {
        // Settings that cannot change refuse it.
        set(own + CLUSTER, &pair[0].text(), "default");
    }
    assert_eq!(all(), before);
    assert_eq!(set(first, "maxmemory", "auto"), Value::ok());
    wait_for(&[own], "maxmemory", &get(first, "maxmemory"));
}

#[test]
fn timeout_closes_idle_clients_but_neither_blocked_ones_nor_subscribers() {
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let [mut blocked, mut subscriber, mut idle] = [(); 3].map(|()| Client::connect(port));
    blocked.send(b"BLPOP jobs 0\r\n").expect("sent");
    subscriber.call(&["SUBSCRIBE", "news"]);
    idle.call(&["PING"]);
    assert_eq!(set(port, "timeout", "1"), Value::ok());
    assert_eq!(std::io::Read::read(&mut idle.socket(), &mut [0]).expect("closed in time"), 0);
    wait::until("the timeout is off", Duration::from_secs(20), || {
        Client::connect(port).try_call(&["CONFIG", "SET", "timeout", "0"]).is_ok()
    });
    assert_eq!(subscriber.call(&["PING"]).items()[0], Value::bulk("pong"));
    Client::connect(port).call(&["RPUSH", "jobs", "one"]);
    assert_eq!(blocked.read().expect("the job").items()[1], Value::bulk("one"));
}

#[test]
fn a_change_keeps_its_place_between_requests_for_other_nodes() {
    let cluster = Cluster::start(3);
    let mut client = Client::connect(cluster.ports()[0]);
    for round in 100..150 {
        let limit = round.to_string();
        let mut requests = Vec::new();
        let mut expected = Vec::new();
        for key in key_of_each(&cluster).values() {
            requests.push(["SET", key, &limit].map(str::to_owned).to_vec());
            requests.push(["CONFIG", "SET", "maxclients", &limit].map(str::to_owned).to_vec());
            requests.push(["CONFIG", "GET", "maxclients"].map(str::to_owned).to_vec());
            requests.push(["GET", key].map(str::to_owned).to_vec());
            let shown = Value::Array(vec![Value::bulk("maxclients"), Value::bulk(&limit)]);
            expected.extend([Value::ok(), Value::ok(), shown, Value::bulk(&limit)]);
        }
        assert_eq!(client.pipeline(&requests), expected);
    }
}

#[test]
fn without_the_namenode_nothing_changes_and_the_client_is_told_so() {
    let mut cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let mut client = Client::connect(port);
    cluster.namenode().kill();
    wait::until("the node has noticed", Duration::from_secs(20), || {
        cluster.node(port).log().contains("no link to the NameNode")
    });
    let requests = [vec!["CONFIG", "SET", "maxclients", "500"], vec!["PING"]];
    let mut replies = client.pipeline(&requests).into_iter();
    let refused = replies.next().expect("a reply");
    assert!(
        matches!(&refused, Value::Error(text) if text.contains("nothing was changed")),
        "{refused:?}"
    );
    assert_eq!(replies.next(), Some(Value::Simple("PONG".to_owned())));
    cluster.restart_namenode();
    cluster.settle();
    assert_eq!(set(port, "migration_rate_limit", "10mb"), Value::ok());
    assert_eq!(get(port, "maxclients"), "10000", "what was refused does not come later");
    assert!(set(port + CLUSTER, "databases", "3").is_error());
}

#[test]
fn the_environment_and_config_share_names_and_aliases() {
    let cluster = Cluster::start_with(
        2,
        &[
            ("ANNULET_DATANODE__LUA_TIME_LIMIT", "70"),
            ("ANNULET_DATANODE__SLOWLOG_LOG_SLOWER_THAN", "0"),
            ("ANNULET_DATANODE__SLOWLOG_MAX_LEN", "2"),
            ("ANNULET_DATANODE__NOTIFY_KEYSPACE_EVENTS", "E$"),
        ],
    );
    let ports = cluster.ports();
    let [mut client, mut subscriber] = [ports[0]; 2].map(Client::connect);
    let key = &key_of_each(&cluster)[&ports[0]];
    subscriber.call(&["SUBSCRIBE", "__keyevent@0__:set"]);
    for _ in 0..3 {
        client.call(&["SET", key, "v"]);
    }
    assert_eq!(subscriber.read().expect("an event").items()[2], Value::bulk(key));
    assert_eq!(Client::connect(ports[0] + CLUSTER).call(&["SLOWLOG", "LEN"]).integer(), 2);

    for (name, value, shown) in
        [("lua-time-limit", "0", "0"), ("Busy_Reply_Threshold", "default", "70")]
    {
        assert_eq!(set(ports[0], name, value), Value::ok());
        wait_for(&ports, "busy-reply-threshold", shown);
        let reply = client.call(&["CONFIG", "GET", "lua_time_limit"]).items();
        assert_eq!(reply, [Value::bulk("lua_time_limit"), Value::bulk(shown)]);
    }
    assert_eq!(get(ports[0], "weight"), "0");
    for (name, value, reason) in
        [("weight", "5", "immutable"), ("maxclients", "4294967295", "operating system")]
    {
        let reply = client.call(&["CONFIG", "SET", "timeout", "500", name, value]);
        assert!(reply.text().contains(reason), "{reply:?}");
        assert_eq!(get(ports[0], "timeout"), "0");
    }
}

#[test]
fn an_explicit_value_holds_from_each_start_until_the_next_config_set() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    let policies =
        |port| ["maxmemory-policy", "unsharded-maxmemory-policy"].map(|it| get(port, it));
    let restart = |cluster: &mut Cluster, variables: &[(&str, &str)]| {
        cluster.node(ports[0]).kill();
        cluster.start_node_by(ports[0], &cluster.namenode_address(), variables);
        cluster.settle();
    };
    let warnings = |cluster: &Cluster| cluster.ask("STATUS")["warnings"].to_string();
    assert_eq!(set(ports[0], "maxmemory-policy", "allkeys-lfu"), Value::ok());
    assert_eq!(policies(ports[0]), ["allkeys-lfu", "noeviction"]);
    assert_eq!(set(ports[0], "unsharded-maxmemory-policy", "allkeys-lfu"), Value::ok());
    assert_eq!(set(ports[0], "maxclients", "500"), Value::ok());

    // A value counts even if it is the default.
    let explicit = [
        ("ANNULET_DATANODE__MAXMEMORY_POLICY", "noeviction"),
        ("ANNULET_DATANODE__MAXCLIENTS", "10000"),
    ];
    restart(&mut cluster, &explicit);
    assert_eq!(policies(ports[0]), ["noeviction"; 2]);
    assert_eq!(policies(ports[1]), ["allkeys-lfu"; 2]);
    assert_ne!(get(ports[0], "maxclients"), "500");
    let difference = format!("noeviction on {}", address(ports[0]));
    assert!(warnings(&cluster).contains(&difference), "{}", warnings(&cluster));

    cluster.namenode().kill();
    std::fs::remove_dir_all(cluster.directory.path().join("data")).expect("the store");
    cluster.restart_namenode();
    cluster.settle();
    assert_eq!(set(ports[0], "timeout", "1000"), Value::ok());
    assert_eq!(policies(ports[0]), ["noeviction"; 2], "a rebuild of the store is no CONFIG SET");

    assert_eq!(set(ports[0], "maxmemory-policy", "volatile-ttl"), Value::ok());
    assert_eq!(policies(ports[0]), ["volatile-ttl"; 2]);
    wait::until("the nodes agree", Duration::from_secs(10), || {
        !warnings(&cluster).contains("maxmemory-policy")
    });
    restart(&mut cluster, &explicit[..1]);
    assert_eq!(policies(ports[0]), ["noeviction"; 2]);
    assert_eq!(get(ports[0], "maxclients"), "500", "the stored value fills in");
}

#[test]
fn loglevel_chooses_what_a_node_logs() {
    let mut cluster = Cluster::start(1);
    let port = cluster.next_port();
    let node = cluster.start_process(port, &["--loglevel", "warning", "--daemonize", "no"]);
    wait::until("the node is open", Duration::from_secs(20), || node.output().contains("is open"));
    assert!(node.log().contains("no effect: daemonize") && !node.log().contains("INFO"));
}
