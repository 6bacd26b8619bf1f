//! A node answers hot reads for other nodes from its near cache, and no such reply is stale.

use super::*;

const HITS: &str = "annulet_near_cache_hits";

fn with_near_cache() -> cluster::ClusterBuilder {
    cluster::with().setting("near_cache_size", "1mb")
}

/// Repeats a read until the near cache of the client's node has answered it for a while.
#[track_caller]
pub(super) fn warm(node: Node, client: &mut Connection, read: &str) {
    let hits = node.info(HITS);
    wait_until("the read is cached", || {
        (0..10).for_each(|_| client.call(read).succeeds());
        node.info(HITS) > hits + 20
    });
}

/// Sets a key of `owner` to "old". Returns a client of `holder`, the key, and its GET, which is cached there.
#[track_caller]
fn cached_key(holder: Node, owner: Node) -> (Connection, String, String) {
    let key = owner.key();
    let get = format!("GET {key}");
    let mut client = holder.connect();
    client.call(["SET", &key, "old"]).ok();
    warm(holder, &mut client, &get);
    (client, key, get)
}

/// Runs `change` while `holder` gets no message from other nodes. Checks that `holder` uses its lease no longer than that takes.
#[track_caller]
fn assert_outlasts_lease(
    holder: Node,
    client: &mut Connection,
    read: &str,
    change: impl FnOnce(),
) -> Reply {
    holder.isolate();
    client.call(read).succeeds();
    let hits = holder.info(HITS);
    change();
    client.send(read);
    assert_eq!(holder.info(HITS), hits, "a stale reply was sent");
    cluster::heal();
    client.read()
}

#[test]
fn a_hot_read_stays_cached_and_each_request_is_counted_once() {
    let [near, far] = with_near_cache().start();
    let (mut client, key, get) = cached_key(near, far);
    let missing = format!("GET {{{key}}}missing");
    warm(near, &mut client, &missing);
    let counts = || {
        ["keyspace_hits", "keyspace_misses", HITS, "annulet_forwarded_commands"].map(cluster::total)
    };
    let before = counts();
    for _ in 0..50 {
        client.call(&*get).is("old");
        client.call(&*missing).is(NIL);
        run_for(Duration::from_millis(100));
    }
    let after = counts();
    assert_eq!([0, 1, 2, 3].map(|at| after[at] - before[at]), [50, 50, 100, 0]);
    assert!(far.call(["OBJECT", "IDLETIME", &key]).integer() <= 1, "hits count as accesses");
    far.wait_for_info("annulet_read_leases", 0);
    near.wait_for_info("annulet_near_cache_bytes", 0);
}

#[test]
fn a_cached_reply_goes_only_to_equal_requests_that_overtake_nothing() {
    let [near, far] = with_near_cache().sharded_databases("0,1").start();
    let (mut client, key, get) = cached_key(near, far);
    near.connect().pipeline(["SELECT 1", &get])[1].is(NIL);
    near.connect_to(Port::Cluster).call(&*get).fails("MOVED");
    let hits = near.info(HITS);
    near.connect().pipeline(["CLIENT TRACKING ON", &get])[1].is("old");
    assert_eq!(near.info(HITS), hits);
    let began = now();
    let [before, _, after] = client.pipeline([&*get, &format!("SET {key} new"), &get]);
    before.is("old");
    after.is("new");
    assert!(now() - began < Duration::from_millis(50), "the write has waited for the whole lease");
}

#[test]
fn every_kind_of_write_waits_for_the_lease_of_a_silent_holder() {
    let [near, far] = with_near_cache().sharded_databases("0,1").start();
    for write in [
        "DEL K",
        "RENAME K {K}other",
        "PEXPIREAT K 1",
        "MOVE K 1",
        "EVAL redis.call('DEL','K') 1 {K}other",
        "FLUSHDB",
    ] {
        let (mut client, key, get) = cached_key(near, far);
        let port = if write == "FLUSHDB" { Port::Cluster } else { Port::Client };
        let change = || far.connect_to(port).call(write.replace('K', &key)).succeeds();
        assert_outlasts_lease(near, &mut client, &get, change).is(NIL);
    }
}

#[test]
fn a_cached_key_expires_on_time_also_if_the_clock_of_its_owner_jumps() {
    let [near, far] = with_near_cache().start();
    let (mut client, key, get) = cached_key(near, far);
    far.call(["PEXPIRE", &key, "2000"]).is(1);
    let deadline = now() + Duration::from_secs(2);
    warm(near, &mut client, &get);
    while now() <= deadline {
        client.call(&*get).succeeds();
    }
    client.call(&*get).is(NIL);

    far.call(["SET", &key, "old", "EX", "100"]).ok();
    warm(near, &mut client, &get);
    let jump = || {
        far.set_clock_error(1_000);
        far.call(&*get).is(NIL);
    };
    assert_outlasts_lease(near, &mut client, &get, jump).is(NIL);
}

#[test]
fn reads_that_cannot_be_leased_are_always_forwarded() {
    let [near, far] = with_near_cache().start();
    let (mut client, key, _) = cached_key(near, far);
    let named = |request: &str| request.replace('K', &format!("{{{key}}}"));
    for write in [
        "HSET Khash f v",
        "HEXPIRE Khash 100 FIELDS 1 f",
        "SADD Kset a b",
        "SETRANGE Klarge 70000 v",
    ] {
        far.call(named(write)).succeeds();
    }
    let hits = near.info(HITS);
    for read in ["HGET Khash f", "TTL Khash", "SRANDMEMBER Kset", "GET Kset", "GET Klarge"] {
        (0..30).for_each(|_| _ = client.call(named(read)));
        assert_eq!(near.info(HITS), hits, "{read}");
    }
}

#[test]
fn a_blocked_client_gets_its_element_first_although_its_target_is_hot() {
    let [near, far] = with_near_cache().start();
    let key = far.key();
    let length = format!("LLEN {{{key}}}target");
    let mut reader = near.connect();
    warm(near, &mut reader, &length);
    let mut blocked = far.connect();
    blocked.send(format!("BRPOPLPUSH {key} {{{key}}}target 0"));
    for _ in 0..200 {
        reader.call(&*length).is(0);
        run_for(Duration::from_millis(30));
    }
    far.connect().pipeline([format!("RPUSH {key} job"), format!("LPOP {key}")])[1].is(NIL);
    blocked.read().is("job");
    reader.call(&*length).is(1);
}

#[test]
fn a_cached_key_is_evicted_only_after_its_lease() {
    let [near, far] = with_near_cache().start();
    let key = far.key();
    far.call(["SETRANGE", &key, "3000000", "v"]).succeeds();
    let read = format!("STRLEN {key}");
    let mut client = near.connect();
    warm(near, &mut client, &read);
    far.call("CONFIG SET maxmemory-policy allkeys-lru").ok();
    let limit =
        |bytes| far.connect_to(Port::Cluster).call(["CONFIG", "SET", "maxmemory", bytes]).ok();
    let evict = || {
        limit("2mb");
        // This write evicts at once what can be evicted.
        let _ = far.call(format!("SET {{{key}}}other v"));
        far.wait_for_info("evicted_keys", 1);
    };
    assert_outlasts_lease(near, &mut client, &read, evict).is(0);
    assert_eq!(far.info("annulet_lease_recalls"), 1);
}

#[test]
fn a_migration_waits_for_the_leases_of_its_slots() {
    let [near, far] = with_near_cache().start();
    let (mut client, key, get) = cached_key(near, far);
    let trap = Trap::set(far, near, "RecallLeases");
    far.begin_drain();
    let recall = trap.wait();
    run_for(Duration::from_millis(140));
    assert_eq!(cluster::owner(&key), far);
    recall.release();
    far.wait_until_left();
    client.call(&*get).is("old");
}

#[test]
fn a_slot_that_starts_empty_waits_for_the_leases_of_its_dead_owner() {
    // The node `next` has its near cache off.
    let [near, far, next] = cluster::start();
    for node in [near, far] {
        node.connect_to(Port::Cluster).call("CONFIG SET near-cache-size 1mb").ok();
    }
    let owners = cluster::owners();
    cached_key(near, far);
    far.kill();
    far.wait_until_removed();
    let removed = now();
    let successors = cluster::owners();
    let key = key_in(|it| owners[it.index()] == Some(far) && successors[it.index()] == Some(next));
    next.call(["GET", &key]).is(NIL);
    assert!((200..400).contains(&(now() - removed).as_millis()), "{:?}", now() - removed);
}

#[test]
fn an_owner_renews_no_lease_while_its_replica_may_be_promoted() {
    let nodes: [Node; 3] = with_near_cache().replicas(1).start();
    let owner = nodes[0];
    let replica = cluster::replica(&owner.key());
    let holder = nodes.into_iter().find(|it| ![owner, replica].contains(it)).unwrap();
    let (mut client, _, get) = cached_key(holder, owner);
    owner.partition_from(replica);
    let cut = now();
    wait_until("a read is forwarded", || {
        let hits = holder.info(HITS);
        client.send(&*get);
        let is_hit = holder.info(HITS) > hits;
        if is_hit {
            client.read().is("old");
        }
        !is_hit
    });
    assert!(now() - cut < Duration::from_millis(650), "{:?}", now() - cut);
    cluster::heal();
    client.read().is("old");
}

#[test]
fn a_takeover_completes_also_if_its_wait_includes_the_periodic_pruning() {
    let [near, far] = with_near_cache().start();
    let (mut client, _, get) = cached_key(near, far);
    // The task that completes takeovers prunes old state every ten seconds.
    run_for(Duration::from_millis(9400) - now());
    far.kill();
    far.wait_until_removed();
    assert!(now() < Duration::from_secs(10), "the takeover has begun too late, at {:?}", now());
    run_for(Duration::from_millis(50));
    client.call(&*get).is(NIL);
    assert!(now() < Duration::from_millis(10_500));
}

#[test]
fn a_holder_that_gets_no_recalls_delays_only_one_write() {
    let [near, far] = with_near_cache().start();
    let (mut client, key, get) = cached_key(near, far);
    let mut writer = far.connect();
    let trap = Trap::set(far, near, "RecallLeases");
    writer.send(["SET", &key, "new"]);
    trap.wait().swallow();
    writer.read().ok();
    // The read is cached again only when the owner has replaced its dead link.
    warm(near, &mut client, &get);
    writer.call(["SET", &key, "newer"]).ok();
    assert_eq!(
        ["annulet_lease_recalls", "annulet_lease_recall_timeouts"].map(|it| far.info(it)),
        [2, 1]
    );
}

#[test]
fn a_transaction_and_a_write_to_several_slots_wait_for_leases() {
    let [near, far] = with_near_cache().start();
    let owners = cluster::owners();
    let other =
        key_in(|it| owners[it.index()] == Some(far) && it != Slot::of_key(far.key().as_bytes()));
    for requests in [&["MULTI", "SET K new", "EXEC"][..], &[&format!("MSET {other} 1 K new")]] {
        let (mut client, key, get) = cached_key(near, far);
        let change = || {
            far.connect()
                .call_all(requests.iter().map(|it| it.replace('K', &key)))
                .iter()
                .for_each(Reply::succeeds)
        };
        assert_outlasts_lease(near, &mut client, &get, change).is("new");
    }
}

#[test]
fn a_write_waits_for_memory_while_all_evictable_keys_are_leased() {
    let [near, far] = with_near_cache().setting("maxmemory_policy", "volatile-lru").start();
    let key = far.key();
    far.call(["SETRANGE", &key, "3000000", "v"]).succeeds();
    far.call(["EXPIRE", &key, "1000"]).is(1);
    warm(near, &mut near.connect(), &format!("STRLEN {key}"));
    near.isolate();
    far.connect_to(Port::Cluster).call("CONFIG SET maxmemory 2mb").ok();
    far.call(format!("SET {{{key}}}other v")).ok();
    cluster::heal();
}
