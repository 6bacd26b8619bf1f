//! Functions in a cluster. `scripts/checks/differential` compares their replies with Redis, and `scripts/checks/rdb` checks backups and imports.

use std::time::Duration;

use annulet_client::Options;

use crate::support::cluster::{FORWARD_TIMEOUT, key_of_each, texts};
use crate::support::{Client, Cluster, Value, resp, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a library with one function of the same name.
fn library(name: &str, body: &str) -> String {
    format!(
        "#!lua name={name}\nlocal calls = 0 redis.register_function('{name}', function(keys, args) {body} end)"
    )
}

#[track_caller]
fn load(client: &mut Client, name: &str, body: &str) {
    assert_eq!(client.call(&["FUNCTION", "LOAD", &library(name, body)]).text(), name);
}

#[track_caller]
fn assert_error(reply: &Value, part: &str) {
    assert!(matches!(reply, Value::Error(text) if text.contains(part)), "{reply:?}");
}

#[test]
fn each_call_begins_with_a_fresh_library_and_what_cannot_work_is_refused() {
    let cluster = Cluster::start(1);
    let mut client = Client::connect(cluster.ports()[0]);
    // A long loop makes the function start again on another thread.
    load(
        &mut client,
        "f",
        "\n-- annulet: stateless\ncalls = calls + 1 redis.call('INCR', keys[1]) for i = 1, args[1] do end return calls",
    );
    for rounds in ["1", "1", "3e6", "1"] {
        assert_eq!(client.call(&["FCALL", "f", "1", "k", rounds]).integer(), 1);
    }
    load(&mut client, "counter", "redis.call('INCR', keys[1]) calls = calls + 1");
    assert_error(&client.call(&["FCALL", "counter", "1", "k"]), "changes a top-level variable");
    assert_eq!(client.call(&["GET", "k"]).text(), "4");
    for (code, reason) in [
        ("while true do end", "FUNCTION LOAD timeout"),
        ("local s = 'x' while true do s = s .. s end", "Error registering"),
        ("redis.register_function(('f'):rep(2e6), function() end)", "too long"),
    ] {
        assert_error(
            &client.call(&["FUNCTION", "LOAD", "REPLACE", &format!("#!lua name=f\n{code}")]),
            reason,
        );
    }
    let fcall = vec!["FCALL", "f", "1", "k", "1"];
    let replies = client.pipeline(&[
        vec!["MULTI"],
        vec!["FUNCTION", "FLUSH"],
        fcall.clone(),
        vec!["EXEC"],
        fcall,
        vec!["GET", "k"],
    ]);
    assert_error(&replies[2], "before MULTI");
    assert_error(&replies[3], "EXECABORT");
    assert_eq!(replies[5].text(), "5");
}

#[test]
fn a_busy_function_is_shown_and_killed_through_any_node_and_a_script_is_spared() {
    let cluster = Cluster::start(2);
    for port in cluster.ports() {
        let [mut caller, mut admin] = [unsharded(port); 2].map(Client::connect);
        assert_eq!(admin.call(&["CONFIG", "SET", "busy-reply-threshold", "50"]), Value::ok());
        load(&mut admin, "f", "while true do end");
        caller.send(&resp::request(&["FCALL", "f", "1", "k"])).unwrap();
        wait::until("the function is busy", TIMEOUT, || admin.call(&["GET", "k"]).is_error());
        assert_eq!(admin.call(&["FUNCTION", "FLUSH"]), Value::ok());
        let running = admin.call(&["FUNCTION", "STATS"]).items().remove(1);
        assert_eq!(texts(running.items().remove(3)), ["FCALL", "f", "1", "k"]);
        assert_eq!(admin.call(&["FUNCTION", "KILL"]), Value::ok());
        assert_error(&caller.read().unwrap(), "killed");

        caller.send(&resp::request(&["EVAL", "while true do end", "1", "k"])).unwrap();
        wait::until("the script is busy", TIMEOUT, || admin.call(&["GET", "k"]).is_error());
        assert_error(&admin.call(&["FUNCTION", "KILL"]), "NOTBUSY");
        assert_eq!(admin.call(&["SCRIPT", "KILL"]), Value::ok());
        assert_error(&caller.read().unwrap(), "killed");
    }
}

#[tokio::test]
async fn the_rust_client_loads_and_calls_functions() {
    let cluster = Cluster::start(2);
    let code = library("f", "return redis.call('INCR', keys[1])");
    for options in [Options::new(), Options::new().database(5)] {
        let client = options.timeout(TIMEOUT).connect([&cluster.namenode_address()]).await.unwrap();
        client.cmd(["FUNCTION", "LOAD", &code]).await.unwrap();
        for key in key_of_each(&cluster).values() {
            assert_eq!(client.cmd(["FCALL", "f", "1", key]).await.unwrap().as_integer(), Some(1));
        }
        client.cmd(["FUNCTION", "DELETE", "f"]).await.unwrap();
        assert!(client.cmd(["FUNCTION", "DELETE", "f"]).await.is_err());
    }
}

#[test]
fn users_change_while_a_pause_waits_for_an_endless_function() {
    let cluster = Cluster::start_with(
        1,
        &[(FORWARD_TIMEOUT, "1000"), ("ANNULET_DATANODE__BUSY_REPLY_THRESHOLD", "1")],
    );
    let [mut admin, mut caller] = [cluster.ports()[0]; 2].map(Client::connect);
    load(&mut admin, "f", "while true do end");
    caller.send(&resp::request(&["FCALL", "f", "1", "k"])).unwrap();
    wait::until("the function is busy", TIMEOUT, || admin.call(&["GET", "k"]).is_error());
    assert_error(&admin.call(&["CLIENT", "PAUSE", "600000", "WRITE"]), "INDETERMINATE");
    assert_eq!(admin.call(&["ACL", "SETUSER", "u"]), Value::ok());
}
