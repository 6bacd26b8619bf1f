//! Tests of the modes of the databases, and of their switch.

use super::*;
use crate::sharding::{ClosedReport, ModeSwitch, Sharding};

const DB: u8 = 3;
const SHARD: ModeSwitch = ModeSwitch { db: DB, is_sharded: true, flush: false };
const UNSHARD: ModeSwitch = ModeSwitch { is_sharded: false, ..SHARD };

type Answer = Option<Result<Option<u64>, AdminError>>;

fn request(world: &mut TestCluster, switch: ModeSwitch) -> Answer {
    world.step(Event::SwitchMode { request: RequestId(0), switch });
    answer(world)
}

fn answer(world: &mut TestCluster) -> Answer {
    let AdminReply::SwitchMode(result) = world.answers.remove(&RequestId(0))? else { panic!() };
    Some(result)
}

/// Lets a node report the closed database in all its further heartbeats.
fn report(world: &mut TestCluster, name: &str, old_keys: u64, new_keys: u64) {
    let process = world.process(name);
    let version = Sharding::of(process.view.settings()).closed.expect("it is closed").version;
    process.load.closed_database = Some(ClosedReport { version, old_keys, new_keys });
    world.heartbeats();
}

/// Runs a switch in which each of the nodes `a` and `b` reports these keys.
fn switch(world: &mut TestCluster, switch: ModeSwitch, old_keys: u64, new_keys: u64) -> Answer {
    assert_eq!(request(world, switch), None);
    ["a", "b"].into_iter().for_each(|name| report(world, name, old_keys, new_keys));
    world.heartbeats();
    answer(world)
}

/// Checks that the store and all running nodes have these sharded databases, and that none is closed.
#[track_caller]
fn assert_open(world: &TestCluster, sharded: &str) {
    let stored = Sharding::of(&world.stored.settings);
    assert_eq!((stored.sharded.to_string().as_str(), stored.closed), (sharded, None));
    for process in world.processes.values().filter(|it| it.running) {
        assert_eq!(Sharding::of(process.view.settings()), stored, "{}", process.node);
    }
}

fn discards(world: &TestCluster) -> bool {
    Sharding::of(&world.stored.settings).discards_hidden_keys(DB)
}

#[track_caller]
fn assert_unsettled(answer: Answer, part: &str) {
    let is_so = matches!(&answer, Some(Err(AdminError::NotSettled(it))) if it.contains(part));
    assert!(is_so, "{answer:?}");
}

/// The two ways in which a NameNode starts again.
const RESTARTS: [fn(&mut TestCluster); 2] =
    [TestCluster::restart_name_node, TestCluster::lose_store];

#[test]
fn only_a_new_cluster_takes_its_modes_from_the_options() {
    for initial in ["0", "1,2", "none"] {
        let sharded_databases = initial.parse().unwrap();
        let mut world = TestCluster::with(Options { sharded_databases, ..Options::default() });
        world.start("a");
        assert_open(&world, initial);
        world.settle();
        world.options.sharded_databases = "all".parse().unwrap();
        for restart in RESTARTS {
            restart(&mut world);
            world.reconnect_all();
            world.settle();
            assert_open(&world, initial);
        }
    }
}

#[test]
fn a_switch_is_committed_after_all_reports_and_answered_when_all_nodes_have_it() {
    let mut world = TestCluster::of(&["a", "b"]);
    assert_eq!(request(&mut world, SHARD), None);
    report(&mut world, "a", 0, 0);
    assert!(!world.status().settled && !discards(&world));
    report(&mut world, "b", 0, 0);
    assert_open(&world, "0,3");
    assert_eq!(answer(&mut world), None);
    world.heartbeats();
    assert_eq!(answer(&mut world), Some(Ok(Some(0))));
    assert!(world.status().settled && world.stored.settings.overrides().is_empty());

    let before = world.stored.clone();
    assert_eq!(request(&mut world, ModeSwitch { flush: true, ..SHARD }), Some(Ok(None)));
    assert_eq!(world.stored, before);
}

#[test]
fn keys_need_a_flush_and_have_to_be_gone_before_a_switch_back() {
    let mut world = TestCluster::of(&["a", "b"]);
    let refusal = AdminError::NotEmpty { db: DB, keys: 10 };
    assert_eq!(switch(&mut world, SHARD, 5, 0), Some(Err(refusal)));
    assert_open(&world, "0");
    assert!(!discards(&world));
    assert_eq!(switch(&mut world, ModeSwitch { flush: true, ..SHARD }, 5, 0), Some(Ok(Some(10))));
    for flush in [false, true] {
        let answer = switch(&mut world, ModeSwitch { flush, ..UNSHARD }, 0, 1);
        assert_eq!(answer, Some(Err(AdminError::StillDiscarding(DB))));
        assert_open(&world, "0,3");
        assert!(discards(&world));
    }
    assert_eq!(switch(&mut world, UNSHARD, 0, 0), Some(Ok(Some(0))));
    assert_open(&world, "0");
}

#[test]
fn a_cluster_that_is_not_settled_refuses_a_switch() {
    assert_unsettled(request(&mut TestCluster::new(), SHARD), "no DataNode");
    let mut world = TestCluster::of(&["a", "b"]);
    for restart in RESTARTS {
        restart(&mut world);
        world.connect("a");
        assert_unsettled(request(&mut world, SHARD), "");
        world.reconnect_all();
        world.settle();
    }
    world.hold_after(0);
    world.start("c");
    assert_unsettled(request(&mut world, SHARD), "c is joining");
    assert_open(&world, "0");
    world.let_go();
    world.settle();
    assert_eq!(request(&mut world, SHARD), None);
    assert_unsettled(request(&mut world, ModeSwitch { db: 4, ..SHARD }), "database 3");
}

#[test]
fn a_switch_times_out_on_a_node_that_only_repeats_an_earlier_report() {
    let mut world = TestCluster::of(&["a", "b"]);
    for (reporting, silent) in [("a", "b"), ("b", "a")] {
        assert_eq!(request(&mut world, SHARD), None);
        report(&mut world, reporting, 0, 0);
        world.run(1900);
        assert_eq!(answer(&mut world), None);
        world.run(100);
        assert_eq!(answer(&mut world), Some(Err(AdminError::SwitchTimeout(world.node(silent).id))));
        assert_open(&world, "0");
    }
}

#[test]
fn a_committed_switch_succeeds_although_a_node_does_not_confirm_it() {
    let mut world = TestCluster::of(&["a", "b"]);
    request(&mut world, SHARD);
    ["a", "b"].into_iter().for_each(|name| report(&mut world, name, 0, 0));
    world.process("b").mute = true;
    world.run(2000);
    assert_eq!(answer(&mut world), Some(Ok(Some(0))));
}

#[test]
fn any_change_of_the_topology_aborts_a_switch() {
    let changes: [fn(&mut TestCluster); 4] = [
        |world| world.start("c"),
        |world| world.kill("b"),
        |world| world.drain("b", true).unwrap(),
        |world| _ = settings::change(world, "a", &[("maxclients", "5")]),
    ];
    for change in changes {
        let mut world = TestCluster::of(&["a", "b"]);
        request(&mut world, SHARD);
        report(&mut world, "a", 0, 0);
        change(&mut world);
        world.run(1900);
        assert_eq!(answer(&mut world), Some(Err(AdminError::SwitchInterrupted)));
        assert_open(&world, "0");
    }
}

#[test]
fn a_restart_or_rebuild_reopens_a_closed_database_and_keeps_a_committed_mode() {
    for restart in RESTARTS {
        let mut world = TestCluster::of(&["a", "b"]);
        for (is_committed, sharded) in [(false, "0"), (true, "0,3")] {
            request(&mut world, SHARD);
            report(&mut world, "a", 0, 0);
            let closed_view = world.process("a").view.clone();
            if is_committed {
                report(&mut world, "b", 0, 0);
            }
            // Only `b` hears of the commit.
            world.process("a").view = closed_view;
            restart(&mut world);
            world.connect("a");
            assert!(!Sharding::of(world.process("a").view.settings()).admits(DB, false));
            world.reconnect_all();
            world.settle();
            assert_open(&world, sharded);
            assert_eq!(discards(&world), is_committed);
        }
    }
}

#[test]
fn a_backup_of_the_store_from_before_the_commit_does_not_reopen_the_old_mode() {
    let mut world = TestCluster::of(&["a", "b"]);
    request(&mut world, SHARD);
    let backup = world.stored.clone();
    ["a", "b"].into_iter().for_each(|name| report(&mut world, name, 0, 0));
    world.stored = backup;
    world.restart_name_node();
    world.reconnect_all();
    assert_unsettled(request(&mut world, SHARD), "stale");
    world.delete_stale_store();
    world.settle();
    assert_open(&world, "0,3");
}

#[test]
fn status_names_the_switch_that_recovers_hidden_keys() {
    let mut world = TestCluster::of(&["a", "b"]);
    let warnings = |world: &mut TestCluster| -> Vec<String> {
        world.status().warnings.into_iter().filter(|it| it.contains("cannot see")).collect()
    };
    world.processes.values_mut().for_each(|it| it.load.hidden_databases = vec![DB]);
    world.heartbeats();
    let shown = warnings(&mut world);
    assert!(shown.len() == 1 && shown[0].contains("\"annulet shard 3 --flush\""), "{shown:?}");
    assert_eq!(switch(&mut world, SHARD, 0, 7), Some(Ok(Some(0))));
    assert_eq!(warnings(&mut world), [""; 0], "the nodes' last measurement is outdated");
}
