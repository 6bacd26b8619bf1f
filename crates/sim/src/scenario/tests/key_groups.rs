//! A key group changes where some keys lie, and no result.

use std::collections::BTreeSet;

use super::across_slots::{exec_until, queue_increments};
use super::mode_switch::inspector;
use super::*;
use crate::check;
use crate::scenario::runner;

const ADD: &str = "GROUP ADD 0 q:*";
pub(super) const REMOVE: &str = "GROUP REMOVE 0 q:*";
pub(super) const CACHED: usize = 400;
const JOBS: usize = 100;

/// The number of configurations that a node has got in a switch before that of a phase.
const BEFORE_PAUSE: usize = 2;
const BEFORE_CLOSE: usize = 3;
const BEFORE_COMMIT: usize = 4;

/// Returns the owner of the group's slot, and then the other nodes.
pub(super) fn by_role<const NODES: usize>() -> [Node; NODES] {
    let mut nodes = cluster::nodes();
    nodes.sort_by_key(|it| *it != cluster::database_owner(0));
    nodes.try_into().expect("so many nodes run")
}

/// Returns a key of the group whose hash slot is on `node`.
fn job_on(node: Node) -> String {
    (0..).map(|it| format!("q:x{it}")).find(|it| cluster::owner(it) == node).unwrap()
}

/// Writes the keys of a cache and those of the group, and returns them all.
fn fill_both(node: Node) -> Vec<String> {
    let jobs = (0..JOBS).map(|it| format!("q:{it}"));
    let all = Vec::from_iter(keys::numbered(CACHED).into_iter().chain(jobs));
    keys::set_all(node.connect(), &all);
    all
}

/// Begins a change, and holds the configuration for `late` that follows some others.
#[track_caller]
fn change_until(change: &str, configs: usize, late: Node) -> (Connection, HeldFrame) {
    let mut admin = NAMENODE.connect();
    let trap = Trap::set_after(configs, NAMENODE, late, "CONFIG");
    admin.send(change);
    (admin, trap.wait())
}

/// Returns the patterns in one list of `STATUS`.
pub(super) fn patterns(list: &str) -> Vec<String> {
    let rows = cluster::status()[list].as_array().cloned().unwrap_or_default();
    rows.iter().map(|it| it["pattern"].as_str().unwrap().to_owned()).collect()
}

/// Waits until no key is hidden, and checks that each node has exactly these keys for its clients.
#[track_caller]
fn assert_ends_with(all: &[String]) {
    cluster::settle();
    keys::assert_listed_once(all.len());
    wait_until("no key is hidden", || runner::with(|it| check::are_switches_complete(&it.world)));
    keys::assert_listed_once(all.len());
    cluster::nodes().into_iter().for_each(|it| assert_holds(it, all));
}

#[test]
fn only_the_matching_keys_move_and_their_steps_no_longer_cross_slots() {
    let [a, b, c] = cluster::start();
    let all = fill_both(a);
    let jobs = [a, b, c].map(job_on);
    let crosses_slots = || {
        let before = cluster::total("annulet_transaction_commits");
        queue_increments(b, &jobs.each_ref()).call("EXEC").succeeds();
        a.call(["DEL", &jobs[0], &jobs[1], &jobs[2]]).is(3);
        cluster::total("annulet_transaction_commits") > before
    };
    assert!(crosses_slots());
    NAMENODE.call(ADD).is(JOBS as i64);
    assert!(!crosses_slots());
    assert_ends_with(&all);
    NAMENODE.call(REMOVE).is(JOBS as i64);
    assert!(crosses_slots());
    assert_ends_with(&all);
    assert_eq!(patterns("refused_patterns"), ["q:*"]);
}

#[test]
fn a_group_survives_a_drain_a_restart_and_both_switches_of_the_mode() {
    let [a, _, _] = cluster::with().replicas(1).data_dirs().start();
    let all = fill_both(a);
    NAMENODE.call(ADD).is(JOBS as i64);
    cluster::replace(cluster::database_owner(0));
    assert_ends_with(&all);
    cluster::restart_all();
    assert_ends_with(&all);
    for switch in ["UNSHARD 0", "SHARD 0"] {
        NAMENODE.call(switch).is(all.len() as i64);
        assert_ends_with(&all);
    }
    assert_eq!(patterns("groups"), ["q:*"]);
}

#[test]
fn a_script_in_the_group_writes_an_undeclared_key_outside_it() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    NAMENODE.call(ADD).is(0);
    let all = [job_on(other), other.key(), home.key()];
    let script = "redis.call('SET', KEYS[1], ARGV[1]) redis.call('MSET', unpack(ARGV, 2))";
    let values = all.each_ref().map(|it| keys::value_of(it));
    other
        .call(["EVAL", script, "1", &all[0], &values[0], &all[1], &values[1], &all[2], &values[2]])
        .is(NIL);
    assert_ends_with(&all);
    NAMENODE.call(REMOVE).is(1);
    assert_ends_with(&all);
}

#[test]
fn a_node_that_has_not_heard_of_the_commit_holds_back_only_the_moving_keys() {
    let [_, _, _] = cluster::start();
    let [home, source, third] = by_role();
    let job = &job_on(source);
    let mut count = 1;
    home.call(["INCR", job]).is(count);
    // The first key of a node waits for the NameNode (R33).
    for node in [home, source, third] {
        node.call(["INCR", &node.key()]).is(1);
    }
    for (late, change) in [source, third, home].into_iter().flat_map(|it| [(it, ADD), (it, REMOVE)])
    {
        let (mut admin, frame) = change_until(change, BEFORE_COMMIT, late);
        let mut clients = [home, source, third].map(Node::connect);
        clients.iter_mut().for_each(|it| it.send(["INCR", job]));
        let began = now();
        for (entry, owner) in [(late, home), (late, source), (home, late), (third, late)] {
            entry.call(["INCR", &owner.key()]).succeeds();
        }
        assert!(now() - began < Duration::from_millis(100), "{:?}", now() - began);
        frame.release();
        admin.read().is(1);
        let replies = BTreeSet::from_iter(clients.iter_mut().map(|it| it.read().integer()));
        assert_eq!(replies, BTreeSet::from_iter(count + 1..=count + 3));
        count += 3;
    }
}

#[test]
fn a_transaction_ends_if_its_node_was_no_member_during_a_change() {
    let [_, _, _] = cluster::with().setting("forward-timeout-ms", "30000").start();
    let [home, entry, owner] = by_role();
    let keys = [&home.key(), &job_on(owner)];
    let mut client = queue_increments(entry, &keys);
    let first_step = exec_until(&mut client, entry, owner, "FWD");
    entry.isolate();
    first_step.cut();
    wait_until("it has failed", || NAMENODE.log().contains("no other running copy"));
    entry.forget();
    wait_until("the pattern is added", || NAMENODE.call(ADD).error_code().is_none());
    cluster::heal();
    client.read().fails_with("was switched");
    home.call(["MGET", keys[0], keys[1]]).is([NIL, NIL]);
}

#[test]
fn a_change_waits_for_an_intent_on_a_moving_key_or_is_aborted() {
    let [_, _, _] = cluster::start();
    let [_, entry, owner] = by_role();
    let keys = [&entry.key(), &job_on(owner)];
    for (count, is_aborted) in [(1, true), (2, false)] {
        let mut client = queue_increments(entry, &keys);
        let apply = exec_until(&mut client, entry, owner, "*step");
        let mut admin = NAMENODE.connect();
        admin.send(ADD);
        if is_aborted {
            admin.read().fails("ABORTED");
            apply.release();
        } else {
            run_for(Duration::from_millis(300));
            apply.release();
            admin.read().is(1);
        }
        client.read().is([count, count]);
        owner.call(["GET", keys[1]]).is(count.to_string());
    }
}

#[test]
fn a_write_that_is_retried_after_a_failover_runs_once_because_its_key_has_not_moved() {
    let [_, _, _] = cluster::with().replicas(1).start();
    let [_, entry, owner] = by_role();
    let job = &job_on(owner);
    let mut client = entry.connect();
    let trap = Trap::set(owner, entry, "RES");
    client.send(["INCR", job]);
    let reply = trap.wait();
    let (mut admin, pause) = change_until(ADD, BEFORE_PAUSE, entry);
    pause.release();
    run_for(Duration::from_millis(100));
    owner.kill();
    reply.cut();
    admin.read().fails("ABORTED");
    client.read().is(1);
    cluster::settle();
    NAMENODE.call(ADD).is(1);
    entry.call(["GET", job]).is("1");
}

#[test]
fn a_watch_follows_its_key_and_ends_only_when_the_key_changes() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    let job = &job_on(other);
    // The number of changes of the group after which the key is written, and whether it exists.
    for (written_after, exists) in
        [None, Some(0), Some(1), Some(2)].into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        home.call(if exists { vec!["SET", job, "v"] } else { vec!["DEL", job] }).succeeds();
        let mut client = home.connect();
        client.call(["WATCH", job]).ok();
        for (changes, change) in [ADD, REMOVE, ADD].into_iter().enumerate() {
            if written_after == Some(changes) {
                other.call(["SET", job, "v"]).ok();
            }
            NAMENODE.call(change).succeeds();
        }
        client.multi([["SET", job, "w"]]);
        client.call("EXEC").is(if written_after.is_some() { NIL } else { [ok()].into() });
        NAMENODE.call(REMOVE).is(1);
    }
}

#[test]
fn the_watcher_of_an_aborted_attempt_hides_no_change() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    let job = &job_on(other);
    let mut client = other.connect();
    client.call(["WATCH", job]).ok();
    let (mut admin, frame) = change_until(ADD, BEFORE_CLOSE, home);
    wait_until("the source is closed", || inspector(other).has_closed_database());
    run_for(Duration::from_millis(100));
    NAMENODE.call("CANCELSWITCH 0").ok();
    frame.release();
    admin.read().fails("ABORTED");
    other.call(["SET", job, "v"]).ok();
    other.call(["DEL", job]).is(1);
    NAMENODE.call(ADD).is(0);
    client.multi([["SET", job, "w"]]);
    client.call("EXEC").is(NIL);
}

#[test]
fn a_job_that_an_owner_has_not_swept_before_its_crash_does_not_come_back() {
    let [_, _, _] = cluster::with().replicas(1).data_dirs().start();
    for fails_over in [false, true] {
        let [home, source, _] = by_role();
        let job = &job_on(source);
        home.call(["SET", job, "v"]).ok();
        let (_admin, frame) = change_until(ADD, BEFORE_COMMIT, source);
        source.kill();
        frame.cut();
        if fails_over {
            cluster::settle();
        }
        source.restart();
        home.call(["DEL", job]).is(1);
        home.call("DBSIZE").is(0);
        wait_until("the pattern is removed", || NAMENODE.call(REMOVE).error_code().is_none());
        home.call(["GET", job]).is(NIL);
        assert_ends_with(&[]);
    }
}

#[test]
fn a_dump_has_the_whole_group_in_its_slot_and_no_hidden_key() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    let job = &job_on(other);
    home.call(["SET", job, "the value"]).ok();
    let is_dumped_in = |slot: Slot| {
        let tag = format!("{{{}}}", key_in(|it| it == slot));
        let cursor = home.call(["DUMPSLOT", &tag, "0"]).item(0).text();
        cursor != "0"
            && home.call(["DUMPSLOT", &tag, &cursor]).value.to_string().contains("the value")
    };
    let slots = [Slot::of_key(job.as_bytes()), Slot::of_database(0).unwrap()];
    let (mut admin, frame) = change_until(ADD, BEFORE_PAUSE, other);
    assert_eq!(slots.map(is_dumped_in), [true, false]);
    frame.release();
    admin.read().is(1);
    assert_eq!(slots.map(is_dumped_in), [false, true]);
}

#[test]
fn the_nodes_bring_the_patterns_back_when_the_store_is_lost_while_all_are_down() {
    let nodes: [Node; 3] = cluster::with().data_dirs().start();
    let mut all = fill_both(nodes[0]);
    NAMENODE.call(ADD).is(JOBS as i64);
    // Only the group's slot has this key.
    all.push("q:new".to_owned());
    keys::set_all(nodes[0].connect(), &all[all.len() - 1..]);
    NAMENODE.kill();
    nodes.iter().for_each(|it| it.kill());
    runner::with(|it| it.world.disk.content().restore_backup(None));
    NAMENODE.start();
    nodes.iter().for_each(|it| it.start());
    assert_ends_with(&all);
    assert_eq!(patterns("groups"), ["q:*"]);
}

/// Lets `fault` happen to each of two nodes when it is about to hear of each phase of an addition and of a removal.
fn keeps_all_keys_at_each_step(fault: impl Fn(Node)) {
    let all = fill_both(cluster::nodes()[0]);
    for (configs, role) in (0..=BEFORE_COMMIT).flat_map(|it| [(it, 0), (it, 1)]) {
        for change in [ADD, REMOVE] {
            let victim = by_role::<3>()[role];
            let (_admin, frame) = change_until(change, configs, victim);
            fault(victim);
            frame.cut();
            assert_ends_with(&all);
            assert_eq!(
                patterns("groups").is_empty(),
                (change == ADD) != (configs == BEFORE_COMMIT)
            );
            if configs < BEFORE_COMMIT {
                NAMENODE.call(change).is(JOBS as i64);
                assert_ends_with(&all);
            }
        }
    }
}

#[test]
fn a_failover_at_any_step_keeps_all_keys_even_with_async_replicas() {
    let [_, _, _] = cluster::with().replicas(1).async_replication().start();
    keeps_all_keys_at_each_step(|victim| {
        victim.kill();
        cluster::settle();
        victim.restart();
    });
}

#[test]
fn a_restart_of_the_namenode_at_any_step_keeps_all_keys() {
    let [_, _, _] = cluster::start();
    keeps_all_keys_at_each_step(|_| {
        NAMENODE.kill();
        NAMENODE.start();
    });
}

#[test]
fn clients_see_each_key_once_while_it_has_a_copy_and_a_scan_across_the_commit_misses_none() {
    let [a, _, _] = cluster::start();
    let all = fill_both(a);
    for change in [ADD, REMOVE] {
        let (mut admin, frame) = change_until(change, BEFORE_PAUSE, a);
        let mut client = a.connect();
        client.call("DBSIZE").is(all.len() as i64);
        assert_eq!(client.call("KEYS *").texts().len(), all.len());
        let mut frame = Some(frame);
        let mut seen = BTreeSet::new();
        let mut cursor = "0".to_owned();
        while seen.is_empty() || cursor != "0" {
            let step = client.call(["SCAN", &cursor, "COUNT", "20"]);
            cursor = step.item(0).text();
            seen.extend(step.item(1).texts());
            if let Some(frame) = frame.take_if(|_| seen.len() > all.len() / 2) {
                frame.release();
                admin.read().is(JOBS as i64);
            }
        }
        assert_eq!(seen, BTreeSet::from_iter(all.clone()));
        assert_ends_with(&all);
    }
}

#[test]
fn blocked_clients_follow_their_keys() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    let job = &job_on(other);
    let outside = &other.key();
    for change in [ADD, REMOVE] {
        let mut blocked = [home, other, other].map(Node::connect);
        blocked[0].send(["BLPOP", job, "0"]);
        blocked[1].send(["BLPOP", job, "0"]);
        blocked[2].send(["BLPOP", outside, job, "0"]);
        wait_until("the clients are blocked", || cluster::total("blocked_clients") == 3);
        NAMENODE.call(change).is(0);
        home.call(["RPUSH", job, "a", "a", "a"]).succeeds();
        blocked.iter_mut().for_each(|it| it.read().is([job, "a"]));
    }
}

#[test]
fn a_pipeline_finds_the_group_right_after_select_and_reset() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    let job = &job_on(other);
    NAMENODE.call(ADD).is(0);
    let increment = &*format!("INCR {job}");
    for (node, count) in [(home, 0), (other, 2)] {
        let mut client = node.connect().select(UNSHARDED);
        let [_, first, _, _, second] =
            client.pipeline(["SELECT 0", increment, "SELECT 1", "RESET", increment]);
        first.is(count + 1);
        second.is(count + 2);
    }
}

#[test]
fn a_flush_aborts_a_change_and_no_key_returns() {
    let [a, _] = cluster::start();
    fill_both(a);
    let (mut admin, frame) = change_until(ADD, BEFORE_PAUSE, a);
    a.call("FLUSHDB SYNC").ok();
    frame.release();
    admin.read().fails("TRYAGAIN");
    NAMENODE.call(ADD).is(0);
    assert_ends_with(&[]);
}

#[test]
fn a_cluster_port_serves_a_grouped_key_on_the_owner_of_its_hash_slot() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    let job = &job_on(other);
    NAMENODE.call(ADD).is(0);
    let mut client = other.connect_to(Port::Cluster);
    client.call(["INCR", job]).is(1);
    client.call(["MGET", job, &format!("{{{job}}}x")]).is(["1".into(), NIL]);
    client.call(["MGET", job, &job_on(home)]).fails("CROSSSLOT");
    home.call(["GET", job]).is("1");
}

/// Returns the keys that a whole scan finds on the cluster port of a node.
fn scan_node(node: Node) -> Vec<String> {
    let mut client = node.connect_to(Port::Cluster);
    let mut keys = Vec::new();
    let mut cursor = None;
    while cursor.as_deref() != Some("0") {
        let page = client.call(["SCAN", cursor.as_deref().unwrap_or("0"), "COUNT", "20"]);
        cursor = Some(page.item(0).text());
        keys.extend(page.item(1).texts());
    }
    keys
}

#[test]
fn a_scan_from_node_to_node_finds_each_key_once_although_the_group_changes() {
    let [a, _] = cluster::start();
    let mut all = fill_both(a);
    all.sort();
    let [home, other] = by_role();
    for [first, second] in [[home, other], [other, home]] {
        for change in [ADD, REMOVE] {
            let mut seen = scan_node(first);
            NAMENODE.call(change).is(JOBS as i64);
            seen.extend(scan_node(second));
            seen.sort();
            assert_eq!(seen, all);
        }
    }
}

#[test]
fn keys_and_dbsize_on_a_cluster_port_do_not_depend_on_the_group() {
    let [a, _, _] = cluster::start();
    let all = fill_both(a);
    for change in [ADD, REMOVE] {
        NAMENODE.call(change).is(JOBS as i64);
        keys::assert_key_count(all.len());
    }
}

#[test]
fn a_scan_from_node_to_node_finds_the_group_although_slots_migrate() {
    let [a, b] = cluster::start();
    let all = fill_both(a);
    NAMENODE.call(ADD).is(JOBS as i64);
    let mut seen = BTreeSet::from_iter(scan_node(a));
    cluster::join();
    cluster::settle();
    seen.extend(scan_node(b));
    assert_eq!(seen, BTreeSet::from_iter(all));
}

#[test]
fn a_flush_from_node_to_node_is_refused_if_a_change_has_moved_keys_to_a_flushed_node() {
    let [_, _] = cluster::start();
    let [home, other] = by_role();
    let flush = |node: Node| node.connect_to(Port::Cluster).call("FLUSHDB SYNC");
    for (change, [first, second]) in [(ADD, [home, other]), (REMOVE, [other, home])] {
        home.call(["SET", &job_on(other), "v"]).ok();
        home.connect().select(UNSHARDED).call("SET k v").ok();
        wait_until("the first node is flushed", || flush(first).error_code().is_none());
        NAMENODE.call(change).is(1);
        flush(second).fails_with("nothing was deleted on this node");
        for node in [first, second] {
            node.connect_to(Port::Cluster).select(UNSHARDED).call("FLUSHDB").ok();
        }
        flush(first).ok();
        flush(second).ok();
        assert_ends_with(&[]);
    }
}

#[test]
fn a_full_node_that_restarts_with_hidden_keys_evicts_no_key() {
    let options = cluster::with().data_dirs().setting("maxmemory-policy", "allkeys-lru");
    let [_, _] = options.setting("maxmemory", "2mb").start();
    let [home, other] = by_role();
    NAMENODE.call(ADD).is(0);
    let value = "x".repeat(4000);
    let tag = other.key();
    let jobs = (0..200).map(|it| format!("q:{it}"));
    let cached = (0..).map(|it| format!("{{{tag}}}{it}"));
    let keys = jobs.chain(cached.take_while(|_| other.info("used_memory_dataset") < 1_850_000));
    let count = keys.map(|key| home.call(["SET", &key, &value]).ok()).count();
    let (_admin, frame) = change_until(REMOVE, BEFORE_PAUSE, other);
    // Within this time `everysec` syncs the copy.
    run_for(Duration::from_millis(1200));
    assert!(other.info("used_memory_dataset") > 2_100_000);
    other.kill();
    frame.cut();
    other.start();
    cluster::settle();
    wait_until("no key is hidden", || runner::with(|it| check::are_switches_complete(&it.world)));
    home.call("DBSIZE").is(count as i64);
}

#[test]
fn a_change_beside_a_leaving_node_keeps_all_keys() {
    let [a, _, _] = cluster::with().replicas(1).start();
    let all = fill_both(a);
    for (change, role) in [(ADD, 0), (REMOVE, 0), (ADD, 1), (REMOVE, 1)] {
        let leaving = by_role::<3>()[role];
        let (mut admin, frame) = change_until(change, BEFORE_PAUSE, leaving);
        leaving.begin_drain();
        frame.release();
        let is_aborted = admin.read().error_code().is_some();
        leaving.wait_until_left();
        leaving.restart();
        cluster::settle();
        if is_aborted {
            NAMENODE.call(change).is(JOBS as i64);
        }
        assert_ends_with(&all);
        assert_eq!(patterns("groups").is_empty(), change == REMOVE);
    }
}
