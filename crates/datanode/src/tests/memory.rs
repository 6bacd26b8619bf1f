//! Tests of writes to a full node.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use annulet_resp::OwnedArgs;
use annulet_ring::{ShardedDatabases, SlotSet};
use annulet_store::value::{Hash, HashEdit};
use annulet_store::{Db, DbKind, Placement, UnixMillis};

use super::member::until;
use super::*;
use crate::exec::call::Call;
use crate::exec::run::execute;
use crate::memory::compression;
use crate::memory::policy;
use crate::peer::requests::{Gather, PeerRequest};
use crate::reconfiguration::settings;

const LIMIT: u64 = 8_000_000;

fn pure_cache() -> Config {
    Config {
        maxmemory: LIMIT.to_string(),
        maxmemory_policy: "allkeys-lru".into(),
        ..Config::default()
    }
}

#[tokio::test]
async fn a_node_that_evicts_nothing_refuses_writes_for_its_keys() {
    let member = Member::with(Config {
        maxmemory: LIMIT.to_string(),
        maxmemory_policy: "noeviction".to_owned(),
        ..Config::default()
    });
    member.thaw();
    let mut client = Wire::to(&member.client).await;
    let large = "x".repeat(5_000_000);
    let refused = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";
    for (key, value, reply) in [
        ("b", &*large, "+OK\r\n"),
        ("c", "small", "+OK\r\n"),
        ("d", &*large, "+OK\r\n"),
        ("f", "small", refused),
    ] {
        client.send(&request(&["SET", key, value])).await;
        client.receives(reply.as_bytes()).await;
    }
    client.send(&request(&["DEL", "d"])).await;
    client.receives(b":1\r\n").await;
    client.send(&request(&["EVAL", "return redis.call('SET', KEYS[1], 'x')", "1", "e"])).await;
    client.receives(b"+OK\r\n").await;
}

#[tokio::test]
async fn keys_are_evicted_again_soon_after_there_were_none_to_evict() {
    let member = Member::with(pure_cache());
    let node = &member.node;
    let put = |db: Db, key: &[u8], value: &[u8]| {
        let mut guard = node.slots.keyspace().lock(db.slot_of(key));
        guard.entries().put(UnixMillis(1), db, key, value, None);
    };
    let unsharded = Db::unsharded(0).expect("a database");
    put(unsharded, b"queue", &vec![0; LIMIT as usize]);
    assert!(
        (0..100).all(|_| !node.memory.evict_to_fit(unsharded, None)),
        "unsharded keys are kept"
    );
    put(Db::default(), b"b", &vec![0; 1_000_000]);
    let evicted = async {
        while stats::get(&node.memory.evicted) == 0 {
            assert!(!node.memory.evict_to_fit(unsharded, None));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, evicted).await.expect("the new key is evicted");
}

/// Writes values of 10 kB, as much as twice the limit. Returns how many were refused.
fn overfill(node: &Node, db: Db) -> usize {
    let is_refused = |number: &u64| {
        let has_room = node.memory.is_below_limit(db, None) || node.memory.evict_to_fit(db, None);
        if has_room {
            let key = number.to_string().into_bytes();
            let mut guard = node.slots.keyspace().lock(db.slot_of(&key));
            guard.entries().put(UnixMillis(1), db, &key, &[0; 10_000], None);
        }
        !has_room
    };
    (0..2 * LIMIT / 10_000).filter(is_refused).count()
}

/// Returns the shares of the limit that the sharded and the unsharded databases take, in percent.
fn shares(node: &Node) -> [u64; 2] {
    DbKind::ALL.map(|kind| node.slots.keyspace().used_bytes_of(kind) * 100 / LIMIT)
}

#[tokio::test]
async fn a_queue_displaces_the_cache_down_to_its_reserve_and_never_fails_its_writes() {
    let member = Member::with(pure_cache());
    let node = &member.node;
    let queue = Db::unsharded(0).expect("a database");
    assert_eq!(overfill(node, Db::default()), 0);
    assert!(overfill(node, queue) > 0);
    assert!(matches!(shares(node), [2..=3, 96..=97]), "{:?}", shares(node));
    let mut guard = node.slots.keyspace().lock(queue.slot_of(b"large"));
    guard.entries().put(UnixMillis(1), queue, b"large", &vec![0; LIMIT as usize / 4], None);
    drop(guard);
    assert_eq!(overfill(node, Db::default()), 0, "the queue has overshot the limit");
    assert!(matches!(shares(node), [2..=3, 121..=123]), "{:?}", shares(node));
}

#[tokio::test]
async fn two_kinds_of_databases_that_evict_share_the_memory_and_refuse_nothing() {
    let member = Member::with(pure_cache());
    let node = &member.node;
    let unsharded = Db::unsharded(1).expect("a database");
    node.memory.set_policy(DbKind::Unsharded, "allkeys-lru");
    assert_eq!(overfill(node, unsharded) + overfill(node, Db::default()), 0);
    assert!(matches!(shares(node), [48..=51, 48..=51]), "{:?}", shares(node));
    node.memory.set_policy(DbKind::Sharded, "noeviction");
    assert!(overfill(node, Db::default()) > 0);
    assert_eq!(overfill(node, unsharded), 0, "it has a reserve, too");
}

#[tokio::test]
async fn reads_that_have_waited_for_a_slot_run_as_fast_as_the_client_takes_their_replies() {
    let member = Member::with(Config { maxmemory_clients: LIMIT, ..Config::default() });
    let value = "v".repeat(1_000_000);
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SET", "a", &value])).await;
    client.send(&request(&["GET", "a"]).repeat(100)).await;
    member.waits(101).await;
    member.thaw();
    client.receives(b"+OK\r\n").await;
    assert!(stats::get(&member.node.stats.waiting) > 0, "all replies are in memory");
    let mut reply = vec![0; value.len() + 2];
    for _ in 0..100 {
        assert_eq!(client.line().await, "$1000000\r\n");
        client.0.read_exact(&mut reply).await.expect("a connection");
    }
}

#[tokio::test]
async fn nothing_changes_for_a_reply_that_is_refused() {
    let member = Member::new();
    let db = Db::unsharded(0).expect("a database");
    member.node.memory.commands.databases.set(Placement::new(ShardedDatabases::NONE));
    let slot = db.slot_of(b"");
    let value = "v".repeat(2000);
    // Returns the reply, and whether anything has changed.
    let run = |words: Vec<Vec<u8>>| {
        let mut args = annulet_resp::OwnedArgs::default();
        words.iter().for_each(|word| args.push(word));
        let args = args.as_args();
        let spec = annulet_commands::resolve_checked(&annulet_commands::CommandTable, args).ok();
        let call = Call {
            tracker_id: 0,
            routed_by: crate::state::slots::fence::NOT_FORWARDED,
            priority: crate::state::clients::reply_room::ReplyPriority::Urgent,
            spec: spec.expect("a command"),
            args,
            db,
            now: UnixMillis(1),
            is_blocked: false,
            waits_for_locks: true,
            dedup: None,
            step: None,
        };
        let mut out = bytes::BytesMut::new();
        let mut reply = annulet_resp::Reply::new(&mut out, annulet_resp::Version::Resp2);
        reply.limit(1000);
        let sequence = || member.node.slots.keyspace().lock(slot).entries().sequence();
        let before = sequence();
        // A transaction is offloaded if this thread is very slow.
        while execute(&member.node, &call, &[slot], &mut reply).is_err() {}
        (text(&out), sequence() != before)
    };
    let words = |line: &str| line.replace('#', &value).split(' ').map(Vec::from).collect();
    let transaction = |first: &[&str], second: &[&str]| {
        vec![b"*exec".to_vec(), b"l".to_vec(), request(first), b"l".to_vec(), request(second)]
    };
    let fill =
        "RPUSH l a #,SADD s #,ZADD z 1 #,SET k #,HSET h f #,XADD x 1 f #,XGROUP CREATE x g 0";
    fill.split(',').for_each(|line| assert!(run(words(line)).1, "{line}"));
    let pops = "RPOP l,LPOP l 2,LMPOP 1 l RIGHT,BRPOP l 0,RPOPLPUSH l m,RPOPLPUSH l l,SPOP s,ZPOPMIN z,BZPOPMAX z 0,\
                ZMPOP 1 z MIN,GETDEL k,GETSET k 1,SET k 1 GET,GETEX k EX 1,HGETDEL h FIELDS 1 f,\
                XREADGROUP GROUP g c NOACK STREAMS x >,XCLAIM x g c 0 1 FORCE";
    let read = ["LRANGE", "l", "0", "-1"];
    for (index, words) in
        pops.split(',').map(words).chain([transaction(&read, &["DEL", "l"])]).enumerate()
    {
        let (reply, has_changed) = run(words);
        assert!(reply.contains("the reply is larger") && !has_changed, "{index}: {reply}");
    }
    let (reply, has_changed) = run(transaction(&["LPOP", "l"], &read));
    assert!(reply.starts_with("-ERR the reply") && !has_changed, "it is rolled back: {reply}");
}

#[tokio::test]
async fn a_busy_database_that_evicts_neither_displaces_the_cache_nor_refuses_writes() {
    let member = Member::with(pure_cache());
    let node = &member.node;
    let db = Db::unsharded(1).expect("a database");
    node.memory.set_policy(DbKind::Unsharded, "allkeys-lru");
    let put = |db: Db, key: &[u8], bytes: u64| {
        let mut guard = node.slots.keyspace().lock(db.slot_of(key));
        guard.entries().put(UnixMillis(1), db, key, &vec![0; bytes as usize], None);
    };
    put(Db::default(), b"b", LIMIT / 4);
    (0..50).for_each(|key| put(db, &[key], LIMIT / 64));
    let lock = || node.slots.keyspace().lock(db.slot_of(b""));
    let call = Arc::default();
    let mut entries = node.slots.busy.check_out(&call, &mut [lock()]);
    assert!(!node.memory.is_below_limit(db, None) && node.memory.evict_to_fit(db, None));
    assert_eq!(stats::get(&node.memory.evicted), 0);
    lock().check_in(entries.remove(0)).expect("not revoked");
    node.slots.busy.remove(&call);
    (50..90).for_each(|key| put(db, &[key], LIMIT / 64));
    assert!(node.memory.evict_to_fit(db, None));
}

#[tokio::test]
async fn the_close_of_a_blocked_client_is_seen_behind_a_long_pipeline_while_buffers_are_short() {
    let member = Member::with(Config { maxmemory_clients: LIMIT, ..Config::default() });
    let writes = |count| request(&["SET", "b", &"x".repeat(1000)]).repeat(count);
    let mut other = Wire::to(&member.client).await;
    let mut gone = Wire::to(&member.client).await;
    other.send(&[request(&["MULTI"]), writes(4000)].concat()).await;
    other.receives(&[&b"+OK\r\n"[..], &b"+QUEUED\r\n".repeat(4000)].concat()).await;
    gone.send(&request(&["BLPOP", "b", "0"])).await;
    member.waits(1).await;
    assert!(member.node.clients.is_memory_short());
    gone.send(&writes(1200)).await;
    drop(gone);
    member.has_clients(1).await;
    other.send(&[request(&["DISCARD"]), request(&["RPUSH", "b", "job"])].concat()).await;
    other.send(&request(&["LLEN", "b"])).await;
    other.receives(b"+OK\r\n:1\r\n:1\r\n").await;
}

/// Returns a member whose buffer budget is the smallest, 32 MiB.
pub(super) fn member_in_a_small_container() -> Member {
    let member = Member::new();
    member.thaw();
    member.node.memory.update_budget(|inputs| inputs.node_bytes = 64 << 20);
    member
}

#[tokio::test]
async fn keys_is_refused_if_its_names_exceed_the_room_of_this_node_or_of_the_asking_node() {
    let member = member_in_a_small_container();
    let mut client = Wire::to(&member.client).await;
    for number in 0..100 {
        let name = format!("{{b}}{number:02}{}", "x".repeat(100_000));
        client.send(&request(&["SET", &name, "v"])).await;
        client.receives(b"+OK\r\n").await;
    }
    client.send(&request(&["KEYS", "*"])).await;
    client.receives(b"-ERR the reply to KEYS is too large").await;
    for (pattern, key_list_bytes_max, expected) in
        [("*", u64::MAX, None), ("{b}0*", 500_000, None), ("{b}0*", 2_000_000, Some(10))]
    {
        let command = OwnedArgs::from_iter(["KEYS", pattern]);
        let slots = SlotSet::all();
        let request = Gather {
            db: Db::default(),
            topology: u64::MAX,
            slots,
            hash_slots: None,
            key_list_bytes_max,
            command,
        };
        let mut names = 0;
        let rest = request.handle(&member.node, |part| names += part.result.items_len()).await;
        assert_eq!(rest.ok().map(|rest| names + rest.result.items_len()), expected, "{pattern}");
    }
}

#[tokio::test]
async fn keys_in_an_unsharded_database_is_refused_early_and_rolls_back_its_transaction() {
    let member = member_in_a_small_container();
    member.node.memory.commands.databases.set(Placement::new(ShardedDatabases::NONE));
    let mut client = Wire::to(&member.client).await;
    for number in 0..100 {
        client.send(&request(&["SET", &format!("{number}{}", "x".repeat(100_000)), "v"])).await;
        client.receives(b"+OK\r\n").await;
    }
    let set = request(&["SET", "b", "v"]);
    let keys = request(&["KEYS", "*"]);
    let script = request(&["EVAL", "redis.call('SET', 'b', 'v') redis.pcall('KEYS', '*')", "0"]);
    let transaction = [request(&["MULTI"]), set, keys.clone(), request(&["EXEC"])].concat();
    for (requests, queued) in
        [(keys, ""), (script, ""), (transaction, "+OK\r\n+QUEUED\r\n+QUEUED\r\n")]
    {
        let mut refused = Wire::to(&member.client).await;
        refused.send(&requests).await;
        refused.receives(format!("{queued}-ERR the reply to KEYS is too large").as_bytes()).await;
        client.send(&request(&["EXISTS", "b"])).await;
        client.receives(b":0\r\n").await;
    }
}

#[tokio::test]
async fn a_request_beyond_the_buffer_budget_is_refused_before_it_has_arrived() {
    let member = member_in_a_small_container();
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SET", "b", &"x".repeat(3_300_000)])).await;
    client.receives(b"+OK\r\n").await;
    client.send(b"*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$3400000\r\n").await;
    client.receives(b"-ERR the request exceeds 3355443 bytes").await;
}

#[tokio::test]
async fn a_client_that_sends_all_of_a_request_beyond_the_buffer_budget_gets_the_error() {
    let member = member_in_a_small_container();
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SET", "b", &"x".repeat(40_000_000)])).await;
    client.receives(b"-ERR the request exceeds").await;
}

#[tokio::test]
async fn commands_beyond_the_buffer_budget_fail_and_change_nothing() {
    let member = member_in_a_small_container();
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SETRANGE", "b", "1999999", "x"])).await;
    client.receives(b":2000000\r\n").await;
    let too_long = "-ERR the string would be longer than 3355443 bytes.";
    let large_reply =
        "local b = redis.call('GET', KEYS[1]) redis.call('DEL', KEYS[1]) return {b, b, b, b}";
    let large_string = "redis.call('DEL', KEYS[1]) return #string.rep('x', 8e6)";
    let many_reads = [&["MGET"], &["b"; 1001][..]].concat();
    let cases: [(&[&str], &str); 5] = [
        (&["SETRANGE", "b", "3400000", "x"], too_long),
        (&["APPEND", "b", &"x".repeat(1_400_000)], too_long),
        (&many_reads, "-ERR the reply is larger"),
        (&["EVAL", large_reply, "1", "b"], "-ERR "),
        (&["EVAL", large_string, "1", "b"], "-ERR not enough memory"),
    ];
    for (words, error) in cases {
        let mut refused = Wire::to(&member.client).await;
        refused.send(&request(words)).await;
        refused.receives(error.as_bytes()).await;
        client.send(&request(&["STRLEN", "b"])).await;
        client.receives(b":2000000\r\n").await;
    }
}

#[tokio::test]
async fn the_waiting_commands_of_an_evicted_client_are_freed_at_once() {
    // No timer retries the command during the test.
    let member = Member::with(Config { forward_timeout_ms: 600_000, ..Config::default() });
    let clients = &member.node.clients;
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SET", "a", &"x".repeat(10_000)])).await;
    member.waits(1).await;
    member.node.memory.update_budget(|inputs| inputs.maxmemory_clients = 1000);
    until("the client is evicted", || {
        clients.keep_to_limit();
        clients.evicted() == 1
    })
    .await;
    member.waits(0).await;
}

/// A node has 10 MB of keys. Neither of its two configurations evicts them, but the limit of one with the policy of the other does.
#[tokio::test]
async fn a_limit_and_a_policy_that_change_together_evict_no_key_in_between() {
    let member = Member::with(Config { maxmemory: "0".to_owned(), ..Config::default() });
    let node = &member.node;
    let mut guard = node.slots.keyspace().lock(Slot::of_key(b"b"));
    guard.entries().put(UnixMillis(1), Db::default(), b"b", &vec![0; 10_000_000], None);
    drop(guard);
    std::thread::scope(|scope| {
        let changing = scope.spawn(|| {
            for _ in 0..2000 {
                settings::apply(node, &[("maxmemory", "8mb"), ("maxmemory-policy", "noeviction")]);
                settings::apply(node, &[("maxmemory-policy", "allkeys-lru"), ("maxmemory", "0")]);
            }
        });
        while !changing.is_finished() {
            node.memory.evict_to_fit(Db::default(), None);
        }
    });
    assert_eq!(stats::get(&node.memory.evicted), 0);
}

/// A node that has restarted holds as many keys as the cluster's limit allows, which may be more than its own limit does.
#[tokio::test]
async fn the_limit_of_the_cluster_holds_before_the_first_slot_can_lose_a_key() {
    let config = Config { maxmemory: LIMIT.to_string(), ..Config::default() };
    let (member, _peer) = member::Member::new(1, config);
    let mut settings = Settings::default();
    settings.set([("maxmemory".to_owned(), "1gb".to_owned())].into(), 1).expect("a setting");
    let decision = member::decision(&Slot::all().collect(), 1, Some(&member), &[]);
    let keyspace = member.node.slots.keyspace();
    let first = Slot::all().next().expect("a slot");
    let limit = std::thread::scope(|scope| {
        // The configuration stops at this slot, after it has opened the others.
        let _last = keyspace.lock(Slot::all().last().expect("a slot"));
        scope.spawn(|| member.configure_with(&[&member], &decision, settings));
        while !keyspace.lock(first).companion().may_write() {
            std::thread::yield_now();
        }
        member.node.memory.max()
    });
    assert_eq!(limit, 1 << 30);
}

#[tokio::test]
async fn expired_keys_and_fields_make_room_before_a_key_is_evicted_or_a_write_is_refused() {
    for policy in ["noeviction", "allkeys-lru", "volatile-ttl"] {
        let member = Member::with(Config {
            maxmemory: LIMIT.to_string(),
            unsharded_maxmemory_policy: policy.to_owned(),
            ..Config::default()
        });
        member.thaw();
        let node = &member.node;
        let db = Db::unsharded(1).expect("a database");
        let lock = || node.slots.keyspace().lock(db.slot_of(b""));
        let mut live_keys = 0_u32;
        while node.slots.keyspace().used_bytes() < LIMIT / 100 * 90 {
            lock().entries().put(UnixMillis(1), db, &live_keys.to_le_bytes(), &[0; 1000], None);
            live_keys += 1;
        }
        // No scheduled scan runs here, and each of these values has expired when it is written.
        let deadline = UnixMillis(2);
        for number in 0..200 {
            assert!(node.memory.is_below_limit(db, None) || node.memory.evict_to_fit(db, None));
            let key = format!("result:{number}").into_bytes();
            let value = &[0; 30_000];
            let mut guard = lock();
            let mut entries = guard.entries();
            if number < 100 {
                entries.put(UnixMillis(1), db, &key, value, Some(deadline));
            } else {
                let mut hash = entries.edit::<Hash>(UnixMillis(1), db, b"hash").expect("a hash");
                hash.apply(HashEdit::Set { field: &key, value, keeps_deadline: false });
                hash.apply(HashEdit::SetDeadline { field: &key, deadline: Some(deadline) });
            }
            drop(guard);
            // The search rests for a millisecond after it has found nothing.
            let written_ms = annulet_net::clock::boot_millis();
            until("the next millisecond", || annulet_net::clock::boot_millis() > written_ms).await;
        }
        assert_eq!(stats::get(&node.memory.evicted), 0, "{policy}");
    }
}

#[tokio::test]
async fn the_search_for_expired_keys_rests_after_a_round_that_has_freed_little() {
    const KEYS: u32 = 100_000;
    for (expired_share, rests) in [(200, true), (4, false)] {
        let member = Member::with(Config { maxmemory: "0".to_owned(), ..Config::default() });
        member.thaw();
        let node = &member.node;
        let db = Db::unsharded(1).expect("a database");
        let lock = || node.slots.keyspace().lock(db.slot_of(b""));
        for key in 0..KEYS {
            let deadline = (key % expired_share == 0).then_some(UnixMillis(2));
            lock().entries().put(UnixMillis(1), db, &key.to_le_bytes(), &[0; 40], deadline);
        }
        // Not even the removal of all expired keys is enough, and the policy evicts nothing.
        node.memory.set_max(node.slots.keyspace().used_bytes() / 2);
        assert!(!node.memory.evict_to_fit(db, None));
        let left = lock().entries().remove_expired(UnixMillis(2), usize::MAX).keys;
        assert_eq!(left > 0, rests, "{left} expired keys are left");
    }
}

#[tokio::test]
async fn lowering_maxmemory_again_and_again_does_not_raise_the_limit() {
    let member = Member::with(pure_cache());
    let memory = &member.node.memory;
    let keyspace = member.node.slots.keyspace();
    let db = Db::default();
    let mut keys = (0_u64..).map(u64::to_le_bytes);
    let mut limits = Vec::new();
    for step in 1..=5 {
        while keyspace.used_bytes() < memory.max() {
            let key = keys.next().expect("a key");
            keyspace.lock(db.slot_of(&key)).entries().put(
                UnixMillis(1),
                db,
                &key,
                &[7; 1500],
                None,
            );
        }
        memory.set_max(LIMIT - step * 1000);
        memory.adapt_to_limit();
        limits.push(memory.max());
    }
    assert!(limits[0] > LIMIT, "the node compresses before it evicts");
    assert!(limits.is_sorted_by(|earlier, later| earlier >= later), "{limits:?}");
}

#[tokio::test]
async fn compression_is_due_before_a_nearly_full_node_would_evict_even_after_many_reads() {
    let member = Member::with(pure_cache());
    let memory = &member.node.memory;
    let keyspace = member.node.slots.keyspace();
    let db = Db::default();
    let key = |number: u64| number.to_string().into_bytes();
    // These hexadecimal digits shrink to about half.
    let put = |number: u64| {
        let word = |part: u64| BuildHasherDefault::<DefaultHasher>::new().hash_one((number, part));
        let value: String = (0..120).map(|part| format!("{:016x}", word(part))).collect();
        let mut guard = keyspace.lock(db.slot_of(&key(number)));
        guard.entries().put(UnixMillis(1), db, &key(number), value.as_bytes(), None);
    };
    let mut keys = 0;
    while keyspace.used_bytes() < policy::SPILL.of(LIMIT) {
        put(keys);
        keys += 1;
        compression::make_room_blocking(memory);
    }
    for number in (0..keys).cycle().take(5 * keys as usize) {
        keyspace.lock(db.slot_of(&key(number))).entries().peek_plain(
            UnixMillis(1),
            db,
            &key(number),
        );
        compression::make_room_blocking(memory);
    }
    while !compression::is_due(memory) {
        assert!(keyspace.used_bytes() < policy::EVICTION.of(LIMIT));
        put(keys);
        keys += 1;
    }
}
