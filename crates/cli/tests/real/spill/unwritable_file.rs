//! Nodes whose spill file cannot be written.

use rustix::process::Signal;

use super::*;
use crate::databases::database_owner;
use crate::disk_faults::break_disk;
use crate::support::cluster::key_of_each;

#[test]
fn a_failing_disk_costs_no_spilled_key_and_writes_resume_after_it() {
    let mut cluster = Cluster::start_with(1, &[SMALL_MEMORY, LARGE_DISK]);
    let port = cluster.ports()[0];
    each(port, 0..KEYS, |number| [set(number), vec!["EX".into(), "10000".into()]].concat());
    break_disk(&mut cluster, port, true);
    let spilled = info(port, "spill_values");
    // Keys without a TTL take the place of all those that the policy finds in memory.
    let replies = each(port, KEYS..2 * KEYS, set);
    assert!(replies[KEYS - 1].text().starts_with("OOM"));
    assert!(info(port, "evicted_keys") > 0);
    // Values that are only read must not stay in memory, where they would be evicted.
    let mut client = Client::connect(port);
    let script = "return redis.call('STRLEN', KEYS[1])";
    for key in (0..KEYS).step_by(5).map(|number| format!("k{number}")) {
        let replies = client.pipeline(&[
            vec!["MULTI"],
            vec!["STRLEN", &key],
            vec!["DEL", &format!("{{{key}}}other")],
            vec!["EXEC"],
            vec!["EVAL", script, "1", &key],
            vec!["GETEX", &key, "EX", "20000"],
        ]);
        assert!(!replies.iter().any(Value::is_error), "{replies:?}");
    }
    let is_kept = |(number, reply): &(usize, Value)| *reply == Value::bulk(value(*number));
    let kept = each(port, 0..KEYS, get).into_iter().enumerate().filter(is_kept).count() as u64;
    assert!(kept >= spilled, "{kept} of {spilled} spilled keys are left");

    let written = info(port, "spill_writes");
    break_disk(&mut cluster, port, false);
    wait::until("values are spilled again", WITHIN, || info(port, "spill_writes") > written);
    fill(port);
    assert_values(port, KEYS, "");
}

#[test]
fn an_owner_evicts_no_spilled_key_for_a_replica_whose_disk_fails() {
    let mut cluster = start_pure_cache(2, &[SMALL_MEMORY, LARGE_DISK, ONE_REPLICA]);
    let [healthy, failing] = cluster.ports()[..] else { panic!("two nodes") };
    // All keys have the healthy owner, so only that node evicts.
    let tag = &key_of_each(&cluster)[&healthy];
    let key = |number| format!("{{{tag}}}{number}");
    let set = |number| vec!["SET".to_owned(), key(number), value(number)];
    each(healthy, 0..KEYS, set);
    break_disk(&mut cluster, failing, true);
    let spilled = info(healthy, "spill_values");
    each(healthy, KEYS..2 * KEYS, set);
    assert!(info(healthy, "evicted_keys") > 0);
    // Values that are read often must not return to memory, where they would be evicted.
    each(healthy, 0..KEYS, |number| vec!["STRLEN".to_owned(), key(number / 10)]);
    each(healthy, 2 * KEYS..3 * KEYS, set);
    let exists = |number| vec!["EXISTS".to_owned(), key(number)];
    let kept = each(healthy, 0..KEYS, exists).iter().map(Value::integer).sum::<i64>() as u64;
    assert!(kept >= spilled, "{kept} of {spilled} spilled keys are left");
}

#[test]
fn slots_migrate_to_a_node_only_when_its_disk_works_again() {
    let mut cluster = start_pure_cache(2, &[SMALL_MEMORY, LARGE_DISK]);
    let [healthy, failing] = cluster.ports()[..] else { panic!("two nodes") };
    fill(healthy);
    break_disk(&mut cluster, failing, true);
    let mut drain = cluster.start_subcommand(&["drain", &address(healthy)]);
    wait::until("the target refuses", WITHIN, || {
        cluster.namenode().log().contains("cannot write to its spill file")
    });
    break_disk(&mut cluster, failing, false);
    assert!(drain.wait_for_exit(2 * WITHIN).success());
    // The frames that arrive before the first write fails may cost some keys.
    assert!(Client::connect(failing).call(&["DBSIZE"]).integer() as usize > KEYS - KEYS / 20);
}

/// Fills a node with cache keys, most of them spilled, and breaks its disk. Returns when it has noticed.
fn fill_and_break(cluster: &mut Cluster, port: u16) {
    let tag = &key_of_each(cluster)[&port];
    let set = |number| vec!["SET".to_owned(), format!("{{{tag}}}{number}"), value(number)];
    each(port, 0..KEYS, set);
    break_disk(cluster, port, true);
    each(port, KEYS..KEYS + KEYS / 10, set);
    wait::until("a write has failed", WITHIN, || info(port, "spill_write_errors") > 0);
}

#[test]
fn a_node_keeps_trying_its_failing_disk_when_it_has_nothing_to_spill() {
    let mut cluster = start_pure_cache(2, &[SMALL_MEMORY, LARGE_DISK]);
    let [healthy, failing] = cluster.ports()[..] else { panic!("two nodes") };
    break_disk(&mut cluster, failing, true);
    each(healthy, 0..KEYS, set);
    wait::until("a write has failed", WITHIN, || info(failing, "spill_write_errors") > 0);
    assert_eq!(Client::connect(healthy).call(&["FLUSHALL"]), Value::ok());
    let errors = info(failing, "spill_write_errors");
    wait::until("more writes fail", WITHIN, || info(failing, "spill_write_errors") > errors + 2);
    break_disk(&mut cluster, failing, false);
    // The node accepts slots only after it has noticed the repair.
    let mut drain = cluster.start_subcommand(&["drain", &address(healthy)]);
    assert!(drain.wait_for_exit(2 * WITHIN).success());
}

/// Writes keys to unsharded database 1, stops its owner with SIGTERM, and checks them through `survivor`.
fn assert_database_survives_sigterm(cluster: &mut Cluster, survivor: u16, keys: usize) {
    let owner = database_owner(cluster, 1);
    assert!(each(unsharded(owner), 0..keys, set).iter().all(|reply| *reply == Value::ok()));
    let mut process = cluster.take_node(owner);
    process.signal(Signal::TERM);
    assert_eq!(process.wait_for_exit(2 * WITHIN).code(), Some(0), "{}", process.log());
    assert_values(unsharded(survivor), keys, "");
}

#[test]
fn a_node_with_a_failing_disk_takes_the_slots_that_sigterm_would_lose() {
    let mut cluster = start_pure_cache(2, &[SMALL_MEMORY, LARGE_DISK]);
    let failing = database_owner(&cluster, 2);
    fill_and_break(&mut cluster, failing);
    assert_database_survives_sigterm(&mut cluster, failing, KEYS / 10);
}

#[test]
fn after_sigterm_a_database_that_needs_a_disk_goes_to_the_node_that_has_one() {
    // Either other node may be the preferred target, so each fails in turn.
    for index in 0..2 {
        let mut cluster = start_pure_cache(3, &[SMALL_MEMORY, LARGE_DISK]);
        let owner = database_owner(&cluster, 1);
        let mut others = cluster.ports().into_iter().filter(|port| *port != owner);
        let failing = others.nth(index).expect("three nodes");
        fill_and_break(&mut cluster, failing);
        assert_database_survives_sigterm(&mut cluster, failing, KEYS * 2 / 3);
        assert_ne!(database_owner(&cluster, 1), failing);
    }
}

#[test]
fn after_sigterm_cache_keys_go_to_the_node_whose_disk_works() {
    let mut cluster = start_pure_cache(3, &[SMALL_MEMORY, LARGE_DISK]);
    let [leaving, failing, healthy] = cluster.ports()[..] else { panic!("three nodes") };
    let keys = 2 * KEYS;
    each(healthy, 0..keys, set);
    fill_and_break(&mut cluster, failing);
    let exists = |number| vec!["EXISTS".to_owned(), format!("k{number}")];
    let count = || each(healthy, 0..keys, exists).iter().map(Value::integer).sum::<i64>();
    let before = count();
    let mut process = cluster.take_node(leaving);
    process.signal(Signal::TERM);
    assert_eq!(process.wait_for_exit(2 * WITHIN).code(), Some(0), "{}", process.log());
    assert_eq!(info(failing, "annulet_keys_received"), 0);
    // The node with the fault may still be evicting a few keys of its own.
    assert!(count() > before - 50);
    break_disk(&mut cluster, failing, false);
    wait::until("the node gets its share", WITHIN, || info(failing, "annulet_keys_received") > 0);
}

#[test]
fn a_node_with_a_failing_disk_refuses_a_database_above_twice_its_memory_until_the_disk_works() {
    for is_fault_known in [true, false] {
        let mut cluster = start_pure_cache(2, &[SMALL_MEMORY, LARGE_DISK]);
        let owner = database_owner(&cluster, 1);
        let failing = database_owner(&cluster, 2);
        let keys = KEYS * 4 / 3;
        match is_fault_known {
            true => fill_and_break(&mut cluster, failing),
            false => break_disk(&mut cluster, failing, true),
        }
        each(unsharded(owner), 0..keys, set);
        let mut process = cluster.take_node(owner);
        process.signal(Signal::TERM);
        wait::until("the target refuses", WITHIN, || {
            cluster.namenode().log().contains("it has no memory for")
        });
        break_disk(&mut cluster, failing, false);
        assert_eq!(process.wait_for_exit(2 * WITHIN).code(), Some(0), "{}", process.log());
        assert_values(unsharded(failing), keys, "");
    }
}

#[test]
fn a_restart_fails_instead_of_evicting_what_the_disk_does_not_take() {
    const LARGE_KEYS: usize = 120;
    let memory = (SMALL_MEMORY.0, "16mb");
    let mut cluster = start_pure_cache(1, &[memory, LARGE_DISK, DATA_DIRS]);
    let port = cluster.ports()[0];
    let large = "v".repeat(1 << 20);
    let mut client = Client::connect(port);
    for number in 0..LARGE_KEYS {
        assert_eq!(client.call(&["SET", &format!("k{number}"), &large]), Value::ok());
    }
    cluster.take_node(port).kill();
    // A shell sets the limit, so that it holds from the first instruction on. It counts blocks of 512 bytes or more.
    let mut command = std::process::Command::new("sh");
    let directory = cluster.data_dir(port);
    command
        .args(["-c", "ulimit -f 4096 && exec \"$@\"", "sh"])
        .arg(process::annulet().get_program());
    command.args([
        "datanode",
        "--listen",
        &address(port),
        "--namenode",
        &cluster.namenode_address(),
    ]);
    command
        .arg("--data-dir")
        .arg(&directory)
        .arg("--spill-dir")
        .arg(&directory)
        .env_clear()
        .envs([memory, LARGE_DISK]);
    let mut process = process::Process::spawn(cluster.directory.path(), "limited", &mut command);
    assert!(!process.wait_for_exit(WITHIN).success());
    assert!(process.log().contains("its values cannot be spilled"), "{}", process.log());
    cluster.start_node(port);
    cluster.wait_until_loaded();
    assert_eq!(Client::connect(port).call(&["DBSIZE"]).integer() as usize, LARGE_KEYS);
}
