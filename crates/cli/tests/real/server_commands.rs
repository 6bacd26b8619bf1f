//! Commands on the server that tools send, through owners and other nodes.

mod client_pause;
mod monitor;

use crate::support::cluster::{CLUSTER, key_of_each, texts};
use crate::support::{Client, Cluster, Value, both_modes, wait};

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

#[track_caller]
fn call(client: &mut Client, line: &str) -> Value {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

/// Changes a setting, and waits until every node shows it.
fn configure(cluster: &Cluster, name: &str, value: &str) {
    assert_eq!(
        Client::connect(cluster.ports()[0]).call(&["CONFIG", "SET", name, value]),
        Value::ok()
    );
    for mut client in cluster.ports().into_iter().map(Client::connect) {
        wait::until("the node has the setting", TIMEOUT, || {
            texts(client.call(&["CONFIG", "GET", name]))[1] == value
        });
    }
}

#[test]
fn a_tiny_maxmemory_refuses_writes_and_can_be_raised_again() {
    let cluster = Cluster::start(2);
    let mut clients: Vec<_> =
        cluster.ports().into_iter().flat_map(both_modes).map(Client::connect).collect();
    assert_eq!(call(&mut clients[1], "SET kept 1"), Value::ok());
    configure(&cluster, "maxmemory", "1");
    for client in &mut clients {
        assert!(call(client, "SET k v").text().starts_with("OOM"));
        assert!(call(client, "EVAL redis.call('SET','k',1) 1 k").text().starts_with("OOM"));
    }
    assert_eq!(call(&mut clients[3], "GET kept"), Value::bulk("1"));
    configure(&cluster, "maxmemory", "0");
    assert_eq!(call(&mut clients[0], "SET k v"), Value::ok());
}

#[test]
fn scripts_and_transactions_count_subscribers_and_see_their_own_writes_in_info() {
    let cluster = Cluster::start(2);
    let mut subscriber = Client::connect(cluster.ports()[0]);
    call(&mut subscriber, "SUBSCRIBE news");
    for endpoint in cluster.ports().into_iter().flat_map(both_modes) {
        let client = &mut Client::connect(endpoint);
        call(client, "DEL k");
        let script = "local r = redis.call
            return {r('INCR', 'k'), r('PUBLISH', 'news', 1), r('PUBSUB', 'NUMSUB', 'news')[2], r('INFO')}";
        let replies = client.call(&["EVAL", script, "1", "k"]).items();
        assert_eq!(replies[..3], [1; 3].map(Value::Integer));
        let count = format!("db{}:keys=1,", endpoint.database);
        assert!(replies[3].text().contains(&count), "{replies:?}");
        for line in ["MULTI", "PUBLISH news 2", "PUBSUB CHANNELS", "INFO keyspace"] {
            call(client, line);
        }
        let replies = call(client, "EXEC").items();
        assert_eq!(replies[..2], [Value::Integer(1), Value::Array(vec![Value::bulk("news")])]);
        assert_eq!(replies[2], call(client, "INFO keyspace"));
        for message in ["1", "2"] {
            assert_eq!(texts(subscriber.read().unwrap())[2], message);
        }
    }
}

#[test]
fn slot_stats_count_the_sharded_keys_of_the_slots_of_one_node() {
    let cluster = Cluster::start(2);
    for (port, key) in key_of_each(&cluster) {
        let client = &mut Client::connect(port + CLUSTER);
        client.call(&["SET", &key, "v"]);
        let slot = client.call(&["CLUSTER", "KEYSLOT", &key]);
        let row = Value::Array(vec![
            slot,
            Value::Array(vec![Value::bulk("key-count"), Value::Integer(1)]),
        ]);
        let largest = call(client, "CLUSTER SLOT-STATS ORDERBY key-count").items();
        assert_eq!((largest.len(), &largest[0]), (16, &row));
        assert_eq!(
            call(client, "CLUSTER SLOT-STATS ORDERBY key-count LIMIT 16384 ASC").items().pop(),
            Some(row)
        );
        assert_eq!(
            call(client, "CLUSTER SLOT-STATS SLOTSRANGE 0 16383").items().len(),
            cluster.shares()[&port]
        );
        for wrong in ["SLOTSRANGE 2 1", "ORDERBY cpu-usec", "ORDERBY key-count LIMIT 0"] {
            assert!(call(client, &format!("CLUSTER SLOT-STATS {wrong}")).is_error());
        }
    }
}

#[test]
fn memory_and_latency_are_described_in_text() {
    let cluster = Cluster::start(1);
    configure(&cluster, "latency-monitor-threshold", "1");
    let client = &mut Client::connect(cluster.ports()[0]);
    client.call(&["EVAL", "for i = 1, 3e6 do end", "0"]);
    assert!(call(client, "LATENCY GRAPH command").text().contains(" ms ####"));
    assert_eq!(call(client, "MEMORY PURGE"), Value::ok());
    assert!(call(client, "MEMORY MALLOC-STATS").text().contains("allocator_allocated:"));
    assert!(call(client, "MEMORY DOCTOR").text().contains("little memory"));
}
