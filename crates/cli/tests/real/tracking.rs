//! CLIENT TRACKING: a client-side cache keeps no stale value. `scripts/differential --scenarios tracking` compares the modes.

use std::collections::BTreeMap;
use std::time::Duration;

use rustix::process::Signal;

use crate::support::cluster::{LONG_FORWARD_TIMEOUT, ONE_REPLICA, address, info, key_of_each};
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, wait};
use crate::unsharded::UNSHARDED;

const TIMEOUT: Duration = Duration::from_secs(30);
const READ_SCRIPT: &str = "return redis.call('GET', KEYS[1])";

/// A client that keeps what it reads until it is invalidated.
struct Cache {
    client: Client,
    values: BTreeMap<String, Value>,
    /// The number of values that were invalidated by name.
    invalidated: usize,
}

impl Cache {
    fn connect(port: u16, options: &[&str]) -> Self {
        let mut cache =
            Self { client: Client::connect_resp3(port), values: BTreeMap::new(), invalidated: 0 };
        assert_eq!(cache.call(&[&["CLIENT", "TRACKING", "ON"], options].concat()), Value::ok());
        cache
    }

    /// Reads a reply, or applies a push and returns `None`.
    fn receive(&mut self) -> Option<Value> {
        match self.client.read().expect("a reply or a push") {
            Value::Push(push) if push[1] == Value::Null => self.values.clear(),
            Value::Push(push) if push[0] == Value::bulk("invalidate") => {
                let keys = push[1].clone().items();
                self.invalidated +=
                    keys.iter().filter_map(|key| self.values.remove(&key.text())).count();
            }
            reply => return Some(reply),
        }
        None
    }

    fn reply(&mut self) -> Value {
        std::iter::repeat_with(|| self.receive()).flatten().next().expect("a reply")
    }

    fn call(&mut self, command: &[&str]) -> Value {
        self.client.send(&request(command)).expect("a connection");
        self.reply()
    }

    /// Returns the value of a key, which on a miss is appended to `command`.
    fn read(&mut self, command: &[&str], key: &str) -> Value {
        if !self.values.contains_key(key) {
            let value = self.call(&[command, &[key]].concat());
            self.values.insert(key.to_owned(), value);
        }
        self.values[key].clone()
    }

    fn wait_until_at_most(&mut self, values: usize) {
        while self.values.len() > values {
            assert_eq!(self.receive(), None);
        }
    }
}

#[test]
fn no_value_is_stale_once_a_write_is_answered_through_a_join_a_drain_and_a_failover() {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA, LONG_FORWARD_TIMEOUT]);
    let ports = cluster.ports();
    let cases: [(u16, &[&str], &[&str]); 5] = [
        (0, &[], &["GET"]),
        (0, &["BCAST", "PREFIX", "1:"], &["GET"]),
        (0, &["NOLOOP"], &["EVAL", READ_SCRIPT, "1"]),
        (UNSHARDED, &[], &["GET"]),
        (UNSHARDED, &["OPTOUT"], &["EVAL", READ_SCRIPT, "1"]),
    ];
    let mut clients = cases.map(|(offset, options, _)| {
        (Cache::connect(ports[0] + offset, options), Client::connect(ports[1] + offset))
    });
    let mut check_all_keys = || {
        for (case, (cache, writer)) in clients.iter_mut().enumerate() {
            for key in (0..20).map(|number| format!("{case}:{number}")) {
                let written = writer.call(&["INCR", &key]).integer();
                cache.call(&["PING"]);
                assert_eq!(
                    cache.read(cases[case].2, &key),
                    Value::bulk(written.to_string()),
                    "{key}"
                );
            }
        }
    };
    check_all_keys();
    std::thread::scope(|scope| {
        let changes = scope.spawn(|| {
            let joined = cluster.add_node();
            cluster.settle();
            assert!(cluster.annulet(&["drain", &address(ports[2])]).status.success());
            drop(cluster.take_node(ports[2]));
            cluster.settle();
            cluster.take_node(joined).kill();
            wait::until("the failover", TIMEOUT, || !cluster.shares().contains_key(&joined));
        });
        while !changes.is_finished() {
            check_all_keys();
        }
    });
    check_all_keys();
    assert!(clients.iter().all(|(cache, _)| cache.invalidated > 0));
}

#[test]
fn a_read_that_races_with_a_write_leaves_no_stale_value() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut cache = Cache::connect(ports[0], &[]);
    let mut writer = Client::connect(ports[1]);
    for key in key_of_each(&cluster).values() {
        for command in [&["GET"][..], &["EVAL", READ_SCRIPT, "1"]].repeat(200) {
            cache.values.clear();
            writer.send(&request(&["INCR", key])).expect("a connection");
            cache.read(command, key);
            let written = writer.read().expect("a reply").integer();
            cache.call(&["PING"]);
            assert_eq!(cache.read(command, key), Value::bulk(written.to_string()));
        }
    }
}

#[test]
fn a_read_behind_an_own_write_and_a_blocking_read_stay_tracked() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut cache = Cache::connect(ports[0], &["NOLOOP"]);
    let mut writer = Client::connect(ports[1]);
    for key in key_of_each(&cluster).values() {
        cache
            .client
            .send(&[request(&["SET", key, "own"]), request(&["GET", key])].concat())
            .expect("a connection");
        let [_, value] = [cache.reply(), cache.reply()];
        cache.values.insert(key.clone(), value);
        writer.call(&["DEL", key]);
        cache.wait_until_at_most(0);

        cache
            .client
            .send(&request(&["XREAD", "BLOCK", "0", "STREAMS", key, "0"]))
            .expect("a connection");
        wait::until("the client is blocked", TIMEOUT, || info(ports[0], "blocked_clients") == 1);
        writer.call(&["XADD", key, "*", "field", "first"]);
        let entries = cache.reply();
        cache.values.insert(key.clone(), entries);
        writer.call(&["XADD", key, "*", "field", "second"]);
        cache.wait_until_at_most(0);
    }
}

#[test]
fn keys_that_expire_are_evicted_or_do_not_fit_the_table_are_invalidated() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut cache = Cache::connect(ports[0], &[]);
    let mut writer = Client::connect(ports[1]);
    for key in key_of_each(&cluster).values() {
        writer.call(&["SET", key, "value", "PX", "200"]);
        if cache.read(&["GET"], key) != Value::Null {
            cache.wait_until_at_most(0);
        }
        cache.values.clear();
    }

    let fill = |cache: &mut Cache, writer: &mut Client| {
        for key in (0..100).map(|number| format!("key:{number}")) {
            writer.call(&["SETRANGE", &key, "200000", "x"]);
            cache.read(&["STRLEN"], &key);
        }
    };
    fill(&mut cache, &mut writer);
    assert_eq!(writer.call(&["CONFIG", "SET", "tracking-table-max-keys", "10"]), Value::ok());
    cache.wait_until_at_most(10);
    assert!(info(ports[0], "tracking_total_keys") <= 10);

    let mut cache = Cache::connect(ports[0], &["BCAST"]);
    fill(&mut cache, &mut writer);
    assert_eq!(writer.call(&["CONFIG", "SET", "maxmemory", "2mb"]), Value::ok());
    cache.wait_until_at_most(25);
}

#[test]
fn the_loss_of_a_node_invalidates_all_keys() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    let keys = key_of_each(&cluster);
    let mut cache = Cache::connect(ports[0], &[]);
    cache.read(&["GET"], &keys[&ports[1]]);
    cluster.take_node(ports[1]).kill();
    cache.wait_until_at_most(0);
}

#[test]
fn a_silent_node_invalidates_all_keys_even_ahead_of_a_reply_that_waits_for_it() {
    let mut cluster = Cluster::start_patient(2);
    let ports = cluster.ports();
    let keys = key_of_each(&cluster);
    let mut cache = Cache::connect(ports[0], &[]);
    cache.read(&["GET"], &keys[&ports[1]]);
    // Without the NameNode, no node is declared dead.
    cluster.namenode().kill();
    cluster.node(ports[1]).pause();
    cache.client.send(&request(&["EXISTS", &keys[&ports[1]]])).expect("a connection");
    cache.wait_until_at_most(0);
    cluster.node(ports[1]).signal(Signal::CONT);
    assert_eq!(cache.reply(), Value::Integer(0));
}

#[test]
fn a_redirect_never_names_the_wrong_client_and_reports_that_its_target_is_gone() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    for port in &ports {
        let mut target = Cache::connect(*port, &["OPTIN"]);
        let mut tracker = Client::connect_resp3(ports[0]);
        let id = target.call(&["CLIENT", "ID"]).integer();
        let start = ["CLIENT", "TRACKING", "ON", "BCAST", "REDIRECT", &id.to_string()];
        if *port != ports[0] {
            assert!(tracker.call(&start).is_error(), "another node knows only subscribers");
            target.call(&["SUBSCRIBE", "__redis__:invalidate"]);
        }
        assert_eq!(tracker.call(&start), Value::ok());
        target.read(&["GET"], "key");
        let mut writer = Client::connect(ports[1]);
        writer.call(&["INCR", "key"]);
        target.wait_until_at_most(0);

        drop(target);
        let push = wait::until_some("the tracker is told", TIMEOUT, || {
            writer.call(&["INCR", "key"]);
            Some(tracker.call(&["PING"])).filter(|it| matches!(it, Value::Push(_)))
        });
        assert_eq!(push.items(), [Value::bulk("tracking-redir-broken"), Value::Integer(id)]);
        assert!(Client::connect(ports[0]).call(&["CLIENT", "LIST"]).text().contains("flags=tRB"));
    }
    wait::until("trackers are forgotten", TIMEOUT, || info(ports[0], "tracking_clients") == 0);
    assert_eq!(info(ports[0], "annulet_tracking_bytes"), 0);
}

#[test]
fn a_redirected_read_behind_an_own_write_stays_tracked() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let mut target = Cache::connect(port, &[]);
    let mut tracker = Client::connect(port);
    let id = target.call(&["CLIENT", "ID"]).integer().to_string();
    assert_eq!(tracker.call(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id]), Value::ok());
    for key in key_of_each(&cluster).values() {
        let value = tracker.pipeline(&[vec!["INCR", key], vec!["GET", key]]).remove(1);
        target.call(&["PING"]);
        target.values.insert(key.clone(), value);
        tracker.call(&["INCR", key]);
        target.wait_until_at_most(0);
    }
}
