//! CLIENT TRACKING while the threads of a node race. The scenarios of the simulator cover the rest.

use std::collections::BTreeMap;

use crate::support::cluster::key_of_each;
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value};

const READ_SCRIPT: &str = "return redis.call('GET', KEYS[1])";

/// A client that keeps what it reads until it is invalidated.
struct Cache {
    client: Client,
    values: BTreeMap<String, Value>,
}

impl Cache {
    fn connect(port: u16) -> Self {
        let mut cache = Self { client: Client::connect_resp3(port), values: BTreeMap::new() };
        assert_eq!(cache.call(&["CLIENT", "TRACKING", "ON"]), Value::ok());
        cache
    }

    /// Reads a reply, or applies a push and returns `None`.
    fn receive(&mut self) -> Option<Value> {
        match self.client.read().expect("a reply or a push") {
            Value::Push(push) if push[1] == Value::Null => self.values.clear(),
            Value::Push(push) if push[0] == Value::bulk("invalidate") => {
                for key in push[1].clone().items() {
                    self.values.remove(&key.text());
                }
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
}

#[test]
fn a_read_that_races_with_a_write_leaves_no_stale_value() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut cache = Cache::connect(ports[0]);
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
