//! Tests of the modes of the databases, and of their switch.

use super::*;
use crate::sharding::{
    Measurement, ModeSwitch, Sharding, SwitchKind, SwitchPhase, SwitchReport, SwitchState,
    SwitchStep,
};

const DB: u8 = 3;
const SHARD: ModeSwitch = ModeSwitch { db: DB, is_sharded: true, kind: SwitchKind::Copy };
const FLUSH: ModeSwitch = ModeSwitch { kind: SwitchKind::Flush, ..SHARD };
const PHASES: [SwitchPhase; 4] =
    [SwitchPhase::Measuring, SwitchPhase::Copying, SwitchPhase::Pausing, SwitchPhase::Closed];

/// The number of keys in a successful answer.
type Answer = Option<Result<Option<u64>, AdminError>>;

fn request(world: &mut TestCluster, switch: ModeSwitch) -> Answer {
    world.step(Event::SwitchMode { request: RequestId(0), switch });
    answer(world)
}

fn answer(world: &mut TestCluster) -> Answer {
    let AdminReply::SwitchMode(result) = world.answers.remove(&RequestId(0))? else { panic!() };
    Some(result.map(|summary| summary.map(|it| it.keys)))
}

fn state(world: &TestCluster) -> Option<SwitchState> {
    Sharding::of(&world.stored.settings).switch
}

/// Lets a node report a step in all its further heartbeats.
fn report_step(world: &mut TestCluster, name: &str, step: SwitchStep) {
    let attempt = state(world).expect("a switch is under way").attempt;
    world.process(name).load.mode_switch = Some(SwitchReport { attempt, step });
    world.heartbeats();
}

/// Lets a node that has these keys report the end of the present phase.
fn report(world: &mut TestCluster, name: &str, old_keys: u64, new_keys: u64) {
    let step = match state(world).expect("a switch is under way").phase {
        SwitchPhase::Measuring => SwitchStep::Measured(Box::new(Measurement {
            keys: old_keys,
            has_hidden_keys: new_keys > 0,
            ..Measurement::default()
        })),
        SwitchPhase::Copying => SwitchStep::Copied,
        SwitchPhase::Pausing => SwitchStep::Paused,
        SwitchPhase::Closed => SwitchStep::Closed { old_keys, new_keys },
    };
    report_step(world, name, step);
}

/// Begins a switch of an empty database on the nodes `a` and `b`, and runs it up to the beginning of `phase`.
fn begin(world: &mut TestCluster, phase: SwitchPhase) {
    assert_eq!(request(world, SHARD), None);
    while state(world).expect("it goes on").phase < phase {
        ["a", "b"].into_iter().for_each(|name| report(world, name, 0, 0));
    }
}

/// Runs a switch in which each of the nodes `a` and `b` reports these keys.
fn switch(world: &mut TestCluster, switch: ModeSwitch, old_keys: u64, new_keys: u64) -> Answer {
    assert_eq!(request(world, switch), None);
    while state(world).is_some() {
        ["a", "b"].into_iter().for_each(|name| report(world, name, old_keys, new_keys));
    }
    world.heartbeats();
    answer(world)
}

/// Checks that the store and all running nodes have these sharded databases, and that none is being switched.
#[track_caller]
fn assert_open(world: &TestCluster, sharded: &str) {
    let stored = Sharding::of(&world.stored.settings);
    assert_eq!((stored.sharded.to_string().as_str(), stored.switch), (sharded, None));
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
fn a_change_of_maxmemory_is_published_after_the_switch_and_does_not_abort_it() {
    let mut world = TestCluster::of(&["a", "b"]);
    begin(&mut world, SwitchPhase::Copying);
    ["a", "b"].into_iter().for_each(|name| world.process(name).load.maxmemory = 200 << 20);
    world.run(5000);
    assert_eq!(answer(&mut world), None);
    while state(&world).is_some() {
        ["a", "b"].into_iter().for_each(|name| report(&mut world, name, 0, 0));
    }
    world.heartbeats();
    assert_open(&world, "0,3");
    assert!(world.stored.members.values().all(|it| it.info.maxmemory == 200 << 20));
}

#[test]
fn a_switch_goes_on_after_all_reports_and_is_answered_when_all_nodes_have_the_new_mode() {
    let mut world = TestCluster::of(&["a", "b"]);
    assert_eq!(request(&mut world, SHARD), None);
    for phase in PHASES {
        report(&mut world, "a", 5, 0);
        assert_eq!(state(&world).map(|it| it.phase), Some(phase));
        assert!(!world.status().settled);
        assert_eq!(discards(&world), phase != SwitchPhase::Measuring);
        report(&mut world, "b", 5, 0);
    }
    assert_open(&world, "0,3");
    assert_eq!(answer(&mut world), None);
    world.heartbeats();
    assert_eq!(answer(&mut world), Some(Ok(Some(10))));
    assert!(world.status().settled && world.stored.settings.overrides().is_empty());

    let before = world.stored.clone();
    assert_eq!(request(&mut world, FLUSH), Some(Ok(None)));
    assert_eq!(world.stored, before);
}

#[test]
fn a_dry_run_changes_no_mode_and_lets_no_key_be_deleted() {
    let mut world = TestCluster::of(&["a", "b"]);
    let dry_run = ModeSwitch { kind: SwitchKind::DryRun, ..SHARD };
    assert_eq!(switch(&mut world, dry_run, 5, 0), Some(Ok(Some(10))));
    assert_open(&world, "0");
    assert!(!discards(&world));
}

#[test]
fn flushed_keys_have_to_be_gone_before_a_switch_back() {
    let mut world = TestCluster::of(&["a", "b"]);
    assert_eq!(switch(&mut world, FLUSH, 5, 0), Some(Ok(Some(10))));
    let back = ModeSwitch { is_sharded: false, ..FLUSH };
    assert_eq!(switch(&mut world, back, 0, 1), Some(Err(AdminError::StillDiscarding(DB))));
    assert_open(&world, "0,3");
    assert_eq!(switch(&mut world, back, 0, 0), Some(Ok(Some(0))));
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
fn only_the_pause_times_out_and_a_report_about_an_earlier_attempt_does_not_count() {
    let mut world = TestCluster::of(&["a", "b"]);
    for phase in PHASES {
        begin(&mut world, phase);
        report(&mut world, "a", 0, 0);
        let mut earlier = world.process("a").load.mode_switch.clone().unwrap();
        earlier.attempt -= 1;
        world.process("b").load.mode_switch = Some(earlier);
        world.run(1900);
        assert_eq!(answer(&mut world), None);
        world.run(100);
        world.step(Event::CancelSwitch { db: DB });
        let error = match phase >= SwitchPhase::Pausing {
            true => AdminError::SwitchTimeout(world.node("b").id),
            false => AdminError::SwitchCancelled,
        };
        assert_eq!(answer(&mut world), Some(Err(error)));
        assert_open(&world, "0");
    }
}

#[test]
fn a_committed_switch_succeeds_although_it_is_cancelled_and_a_node_does_not_confirm_it() {
    let mut world = TestCluster::of(&["a", "b"]);
    begin(&mut world, SwitchPhase::Closed);
    ["a", "b"].into_iter().for_each(|name| report(&mut world, name, 0, 0));
    world.process("b").mute = true;
    world.step(Event::CancelSwitch { db: DB });
    world.run(2000);
    assert_eq!(answer(&mut world), Some(Ok(Some(0))));
}

#[test]
fn a_failure_or_a_change_of_the_members_aborts_a_switch_in_any_phase() {
    let changes: [fn(&mut TestCluster); 5] = [
        |world| world.start("c"),
        |world| world.kill("b"),
        |world| world.drain("b", true).unwrap(),
        |world| report_step(world, "a", SwitchStep::Failed("no".to_owned())),
        |world| world.step(Event::CancelSwitch { db: DB }),
    ];
    for (change, phase) in changes.into_iter().flat_map(|it| PHASES.map(|phase| (it, phase))) {
        let mut world = TestCluster::of(&["a", "b"]);
        begin(&mut world, phase);
        report(&mut world, "a", 0, 0);
        change(&mut world);
        world.run(1900);
        assert_eq!(answer(&mut world).unwrap().unwrap_err().code(), "ABORTED");
        assert_open(&world, "0");
    }
}

#[test]
fn a_change_of_a_setting_does_not_abort_a_switch() {
    let mut world = TestCluster::of(&["a", "b"]);
    begin(&mut world, SwitchPhase::Copying);
    _ = settings::change(&mut world, "a", &[("maxclients", "5")]);
    world.run(1900);
    assert_eq!(world.stored.settings.get("maxclients"), Some("5"));
    assert_eq!(answer(&mut world), None);
}

#[test]
fn a_restart_or_rebuild_reopens_a_closed_database_and_keeps_a_committed_mode() {
    for restart in RESTARTS {
        let mut world = TestCluster::of(&["a", "b"]);
        for (is_committed, sharded) in [(false, "0"), (true, "0,3")] {
            begin(&mut world, SwitchPhase::Closed);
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
            assert!(discards(&world));
        }
    }
}

#[test]
fn a_rebuild_without_an_owner_that_may_have_heard_of_the_commit_deletes_no_hidden_key() {
    let mut world = TestCluster::of(&["a", "b", "c"]);
    assert_eq!(request(&mut world, SHARD), None);
    while state(&world).expect("it goes on").phase < SwitchPhase::Closed {
        ["a", "b", "c"].into_iter().for_each(|name| report(&mut world, name, 0, 0));
    }
    world.lose_store();
    world.kill("c");
    world.reconnect_all();
    world.forget_when_failed("c");
    world.settle();
    assert_open(&world, "0");
    assert!(!discards(&world));
}

#[test]
fn a_backup_of_the_store_from_before_the_commit_does_not_reopen_the_old_mode() {
    let mut world = TestCluster::of(&["a", "b"]);
    begin(&mut world, SwitchPhase::Closed);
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
    assert!(shown.len() == 1 && shown[0].contains("\"annulet shard 3\""), "{shown:?}");
    let refusal = AdminError::HiddenKeys(DB);
    assert_eq!(switch(&mut world, SHARD, 1, 7), Some(Err(refusal.clone())));
    assert_eq!(switch(&mut world, FLUSH, 1, 7), Some(Err(refusal)), "it would leave keys");
    assert!(!discards(&world));
    assert_eq!(request(&mut world, ModeSwitch { kind: SwitchKind::DryRun, ..SHARD }), None);
    ["a", "b"].into_iter().for_each(|name| report(&mut world, name, 0, 7));
    let plan = format!("{:?}", world.answers.remove(&RequestId(0)));
    assert!(plan.contains("They become visible"), "{plan}");
    world.heartbeats();
    assert_eq!(switch(&mut world, SHARD, 0, 7), Some(Ok(Some(0))));
    assert_eq!(warnings(&mut world), [""; 0], "the nodes' last measurement is outdated");
}
