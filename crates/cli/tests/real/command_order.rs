//! A command runs after the commands that its client has sent before it, forwarded or not.

use std::time::Duration;

use crate::support::cluster::{Cluster, info};
use crate::support::resp::request;
use crate::support::{Client, Value, unsharded, wait};
use crate::unsharded::holder;

#[test]
fn what_is_sent_behind_a_command_on_the_whole_cluster_runs_after_it() {
    let cluster = Cluster::start(2);
    for port in cluster.ports() {
        let mut client = Client::connect(port);
        for round in 0..20 {
            let value = format!("value {round}");
            let requests: [&[&str]; 6] = [
                &["SET", "old", "x"],
                &["FLUSHALL"],
                &["MSET", "a", &value, "b", &value, "c", &value],
                &["DBSIZE"],
                &["DEL", "b"],
                &["GET", "a"],
            ];
            let requests: Vec<Vec<String>> = requests
                .iter()
                .map(|request| request.iter().map(|&arg| arg.to_owned()).collect())
                .collect();
            let replies = client.pipeline(&requests);
            assert_eq!(replies[3], Value::Integer(3), "on port {port}");
            assert_eq!(replies[4], Value::Integer(1), "on port {port}");
            assert_eq!(replies[5], Value::bulk(&value), "on port {port}");
        }
    }
}

#[test]
fn what_is_sent_behind_a_long_command_of_another_node_runs_however_long_it_has_waited() {
    let cluster = Cluster::start_impatient(2);
    let ports = cluster.ports();
    let holder = holder(&ports);
    let other = *ports.iter().find(|port| **port != holder).expect("two nodes");
    let mut client = Client::connect(unsharded(holder));
    for set in ["one", "two"] {
        for part in 0..30 {
            let members = (0..10_000).map(|member| format!("{set}:{part}:{member}"));
            let add: Vec<String> =
                ["SADD", set].map(str::to_owned).into_iter().chain(members).collect();
            assert_eq!(client.call(&add), Value::Integer(10_000));
        }
    }
    let mut client = Client::connect(unsharded(other));
    client.send(&request(&["SUNIONSTORE", "all", "one", "two"])).expect("a connection");
    wait::until("the union is under way", Duration::from_secs(10), || {
        info(other, "annulet_commands_waiting") == 1
    });
    client.send(&request(&["SET", "behind", "it"])).expect("a connection");
    let replies = [client.read(), client.read()].map(|reply| reply.expect("a reply"));
    assert_eq!(replies, [Value::Integer(600_000), Value::ok()]);
}
