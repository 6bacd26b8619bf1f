//! CLIENT TRACKING: a client-side cache keeps no stale value. `scripts/checks/differential --scenarios tracking` compares the modes.

use std::collections::BTreeMap;

use super::*;
use crate::raw_client::RawReply;
use crate::scenario::connection::Request;

const READ_SCRIPT: &str = "return redis.call('GET', KEYS[1])";

/// A client that keeps what it reads until it is invalidated.
struct Cache {
    client: Connection,
    values: BTreeMap<String, Reply>,
    /// The number of values that were invalidated by name.
    invalidated: usize,
}

impl Cache {
    fn new(client: Connection, options: &[&str]) -> Self {
        let mut cache = Self { client: client.resp3(), values: BTreeMap::new(), invalidated: 0 };
        cache.call([&["CLIENT", "TRACKING", "ON"], options].concat()).ok();
        cache
    }

    /// Reads a reply, or applies an invalidation and returns `None`.
    #[track_caller]
    fn receive(&mut self) -> Option<Reply> {
        let reply = self.client.read();
        match &reply.value {
            RawReply::Push(push) if push[1] == NIL => self.values.clear(),
            RawReply::Push(push) if push[0] == "invalidate".into() => {
                let keys = reply.item(1).texts();
                self.invalidated += keys.iter().filter_map(|key| self.values.remove(key)).count();
            }
            _ => return Some(reply),
        }
        None
    }

    #[track_caller]
    fn reply(&mut self) -> Reply {
        loop {
            if let Some(reply) = self.receive() {
                return reply;
            }
        }
    }

    #[track_caller]
    fn call(&mut self, request: impl Request) -> Reply {
        self.client.send(request);
        self.reply()
    }

    /// Applies the invalidations that the node has sent so far.
    #[track_caller]
    fn catch_up(&mut self) {
        self.call("PING").succeeds();
    }

    /// Returns the value of a key. On a miss, it sends `command` with the key as its last argument.
    #[track_caller]
    fn read(&mut self, command: &[&str], key: &str) -> Reply {
        if !self.values.contains_key(key) {
            let value = self.call([command, &[key]].concat());
            self.values.insert(key.to_owned(), value);
        }
        self.values[key].clone()
    }

    #[track_caller]
    fn get(&mut self, key: &str) -> Reply {
        self.read(&["GET"], key)
    }

    #[track_caller]
    fn wait_until_at_most(&mut self, values: usize) {
        while self.values.len() > values {
            if let Some(reply) = self.receive() {
                panic!("{reply}; expected an invalidation");
            }
        }
    }

    #[track_caller]
    fn wait_until_empty(&mut self) {
        self.wait_until_at_most(0);
    }
}

#[test]
fn no_value_is_stale_once_a_write_is_answered_through_a_join_a_drain_and_a_failover() {
    let [a, b, c] = cluster::with().replicas(1).start();
    let cases: [(u8, &[&str], &[&str]); 5] = [
        (SHARDED, &[], &["GET"]),
        (SHARDED, &["BCAST", "PREFIX", "1:"], &["GET"]),
        (SHARDED, &["NOLOOP"], &["EVAL", READ_SCRIPT, "1"]),
        (UNSHARDED, &[], &["GET"]),
        (UNSHARDED, &["OPTOUT"], &["EVAL", READ_SCRIPT, "1"]),
    ];
    let mut clients = cases.map(|(database, options, _)| {
        (Cache::new(a.connect().select(database), options), b.connect().select(database))
    });
    // Checks one key of each case after another, until the cluster is settled, and then all keys once more.
    let mut check_until_settled = || {
        let mut check = |number: usize| {
            for (case, (cache, writer)) in clients.iter_mut().enumerate() {
                let key = format!("{case}:{}", number % 20);
                let written = writer.call(["INCR", &key]).integer();
                cache.catch_up();
                cache.read(cases[case].2, &key).is(written.to_string());
            }
        };
        let mut number = 0;
        wait_until("the cluster is settled", || {
            number += 1;
            check(number);
            cluster::is_settled()
        });
        (0..20).for_each(check);
    };
    check_until_settled();
    let newcomer = cluster::join();
    check_until_settled();
    c.begin_drain();
    check_until_settled();
    c.wait_until_left();
    newcomer.kill();
    check_until_settled();
    assert!(clients.iter().all(|(cache, _)| cache.invalidated > 0));
}

#[test]
fn a_write_invalidates_its_key_in_the_databases_of_both_modes() {
    let [a, b] = cluster::start();
    for options in [&[][..], &["BCAST"]] {
        for (read, written) in [(SHARDED, UNSHARDED), (UNSHARDED, SHARDED)] {
            let mut cache = Cache::new(a.connect().select(read), options);
            // One of the keys has different owners in the two databases.
            for key in [a.key(), b.key()] {
                cache.get(&key).succeeds();
                b.connect().select(written).call(["INCR", &key]).succeeds();
                cache.wait_until_empty();
            }
            assert_eq!(cache.invalidated, 2);
        }
    }
}

#[test]
fn a_read_behind_an_own_write_and_a_blocking_read_stay_tracked() {
    let [a, b] = cluster::start();
    let mut cache = Cache::new(a.connect(), &["NOLOOP"]);
    for key in [a.key(), b.key()] {
        cache.client.send_all([format!("SET {key} own"), format!("GET {key}")]);
        cache.reply().ok();
        let value = cache.reply();
        cache.values.insert(key.clone(), value);
        b.call(["DEL", &key]).is(1);
        cache.wait_until_empty();

        cache.client.send(format!("XREAD BLOCK 0 STREAMS {key} 0"));
        a.wait_for_info("blocked_clients", 1);
        b.call(format!("XADD {key} * field first")).succeeds();
        let entries = cache.reply();
        cache.values.insert(key.clone(), entries);
        b.call(format!("XADD {key} * field second")).succeeds();
        cache.wait_until_empty();
    }
}

#[test]
fn keys_that_expire_are_evicted_or_do_not_fit_the_table_are_invalidated() {
    let [a, b] = cluster::start();
    let mut cache = Cache::new(a.connect(), &[]);
    let mut writer = b.connect();
    for key in [a.key(), b.key()] {
        writer.call(format!("SET {key} value PX 200")).ok();
        cache.get(&key).is("value");
        cache.wait_until_empty();
    }

    let fill = |cache: &mut Cache, writer: &mut Connection| {
        for key in keys::numbered(100) {
            writer.call(format!("SETRANGE {key} 200000 x")).succeeds();
            cache.read(&["STRLEN"], &key).is(200_001);
        }
    };
    fill(&mut cache, &mut writer);
    writer.call("CONFIG SET tracking-table-max-keys 10").ok();
    cache.wait_until_at_most(10);
    assert!(a.info("tracking_total_keys") <= 10);

    let mut cache = Cache::new(a.connect(), &["BCAST"]);
    fill(&mut cache, &mut writer);
    writer.call("CONFIG SET maxmemory 2mb maxmemory-policy allkeys-lru").ok();
    cache.wait_until_at_most(25);
}

#[test]
fn the_loss_of_a_node_invalidates_all_keys() {
    let [a, b] = cluster::start();
    let mut cache = Cache::new(a.connect(), &[]);
    cache.get(&b.key()).is(NIL);
    b.kill();
    cache.wait_until_empty();
}

#[test]
fn a_silent_node_invalidates_all_keys_even_ahead_of_a_reply_that_waits_for_it() {
    let [a, b] = cluster::with().setting("forward-timeout-ms", "25000").start();
    let key = b.key();
    let mut cache = Cache::new(a.connect(), &[]);
    cache.get(&key).is(NIL);
    // Without the NameNode, no node is declared dead.
    NAMENODE.kill();
    b.pause();
    cache.client.send(["EXISTS", &key]);
    cache.wait_until_empty();
    b.resume();
    cache.reply().is(0);
}

#[test]
fn a_member_that_is_down_invalidates_all_keys_once() {
    let [a, b] = cluster::with().data_dirs().start();
    let key = a.key();
    let mut cache = Cache::new(a.connect(), &[]);
    cache.get(&key).is(NIL);
    b.kill();
    cache.wait_until_empty();
    cache.get(&key).is(NIL);
    run_for(Duration::from_secs(5));
    cache.catch_up();
    assert_eq!(cache.values.len(), 1);
}

#[test]
fn a_cache_is_invalidated_when_its_key_migrates_to_a_node_behind_a_partition() {
    let [a, b, c] = cluster::with().data_dirs().start();
    let keys: Vec<String> =
        keys::numbered(100).into_iter().filter(|it| cluster::owner(it) == c).collect();
    let mut cache = Cache::new(a.connect(), &[]);
    cache.get(&b.key()).is(NIL);
    a.partition_from(b);
    cache.wait_until_empty();
    run_for(Duration::from_secs(2));
    keys.iter().for_each(|key| _ = cache.get(key).is(NIL));
    c.begin_drain();
    wait_until("a key has migrated", || keys.iter().any(|it| cluster::owner(it) == b));
    run_for(Duration::from_secs(1));
    cache.catch_up();
    assert!(cache.values.is_empty());
}

#[test]
fn a_cache_that_is_filled_through_a_node_behind_a_partition_is_invalidated_again_and_again() {
    let [a, b] = cluster::with().data_dirs().start();
    let mut target = Cache::new(a.connect(), &["OPTIN"]);
    let start = &*format!("CLIENT TRACKING ON REDIRECT {}", target.call("CLIENT ID").integer());
    target.call("SUBSCRIBE __redis__:invalidate").succeeds();
    let mut tracker = b.connect();
    tracker.call(start).ok();
    a.partition_from(b);
    let key = b.key();
    for _ in 0..3 {
        target.values.insert(key.clone(), tracker.call(["GET", &key]));
        b.call(["INCR", &key]).succeeds();
        target.wait_until_empty();
    }
    drop(tracker);
    run_for(Duration::from_millis(100));
    b.call(start).fails("TRYAGAIN");
}

#[test]
fn a_partition_from_the_owner_invalidates_all_keys_and_tracking_goes_on_after_it() {
    let [a, b] = cluster::start();
    let key = b.key();
    let mut cache = Cache::new(a.connect(), &[]);
    cache.get(&key).is(NIL);
    a.partition_from(b);
    b.call(["SET", &key, "1"]).ok();
    cache.wait_until_empty();

    cluster::heal();
    wait_until("a reaches b", || a.call(["GET", &key]).error_code().is_none());
    cache.get(&key).is("1");
    b.call(["SET", &key, "2"]).ok();
    cache.wait_until_empty();
    cache.get(&key).is("2");
}

#[test]
fn the_client_of_an_isolated_owner_keeps_no_value_that_the_new_owner_has_changed() {
    let [a, b, _] = cluster::with().replicas(1).start();
    let key = a.key();
    let mut cache = Cache::new(a.connect(), &[]);
    cache.get(&key).is(NIL);
    a.isolate();
    a.wait_until_removed();
    b.call(["SET", &key, "new"]).ok();
    cache.wait_until_empty();
}

#[test]
fn a_write_whose_reply_dies_with_its_owner_leaves_no_stale_value() {
    let [a, b, c] = cluster::with().replicas(2).start();
    let key = b.key();
    let mut cache = Cache::new(a.connect(), &[]);
    cache.get(&key).is(NIL);
    let trap = Trap::set(b, c, "RES");
    let mut writer = c.connect();
    writer.send(["SET", &key, "new"]);
    let frame = trap.wait();
    b.kill();
    frame.cut();
    writer.read().ok();
    cache.catch_up();
    cache.get(&key).is("new");
}

#[test]
fn a_redirect_never_names_the_wrong_client_and_reports_that_its_target_is_gone() {
    let [a, b] = cluster::start();
    for node in [a, b] {
        let mut target = Cache::new(node.connect(), &["OPTIN"]);
        let mut tracker = a.connect().resp3();
        let id = target.call("CLIENT ID").integer();
        let start = &*format!("CLIENT TRACKING ON BCAST REDIRECT {id}");
        if node != a {
            // Of the clients of other nodes, a node knows only the subscribers.
            tracker.call(start).fails("ERR");
            target.call("SUBSCRIBE __redis__:invalidate").succeeds();
        }
        tracker.call(start).ok();
        target.get("key").succeeds();
        b.call("INCR key").succeeds();
        target.wait_until_empty();

        drop(target);
        let broken = push([RawReply::from("tracking-redir-broken"), id.into()]);
        wait_until("the tracker is told", || {
            b.call("INCR key").succeeds();
            tracker.call("PING").value == broken
        });
        a.call("CLIENT LIST").contains("flags=tRB");
    }
    a.wait_for_info("tracking_clients", 0);
    assert_eq!(a.info("annulet_tracking_bytes"), 0);
}

#[test]
fn a_redirected_read_behind_an_own_write_stays_tracked() {
    let [a, b] = cluster::start();
    let mut target = Cache::new(a.connect(), &[]);
    let mut tracker = a.connect();
    let id = target.call("CLIENT ID").integer();
    tracker.call(format!("CLIENT TRACKING ON REDIRECT {id}")).ok();
    for key in [a.key(), b.key()] {
        let [_, value] = tracker.pipeline([["INCR", &key], ["GET", &key]]);
        target.catch_up();
        target.values.insert(key.clone(), value);
        tracker.call(["INCR", &key]).is(2);
        target.wait_until_empty();
    }
}
