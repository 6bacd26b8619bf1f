//! A fault occurs at a certain message of a migration: it completes or is repeated, and acknowledged writes are lost
//! only with the node that held them.
//!
//! A node drains while others take its slots; it and one of them are behind proxies that recognise the messages. Each
//! message and each fault has one test here, for effects that need real processes, sockets and signals. The simulator
//! and the model check cover every fault at every message.

use std::time::Duration;

use rustix::process::Signal;

use crate::support::Load;
use crate::support::cluster::{Cluster, address, assert_holds, fill, info};
use crate::support::load::ClusterChange;
use crate::support::process::signal;
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};

/// A node that is stopped for this long is not declared dead: it is suspected after 900 ms, and three probes follow.
const PAUSE: Duration = Duration::from_millis(600);
/// The longest time until the outcome for a node is visible.
const TURN_OUT_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of matching frames before the fault: some batches have moved by then.
const PASSES: u32 = 3;
const KEYS: usize = 3000;

/// A message of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultPoint {
    /// NameNode to source.
    Move,
    /// Source to target.
    Learn,
    Data,
    Fin,
    /// Target to source.
    Ready,
    /// Source to NameNode.
    Commit,
    /// NameNode to source: the configuration after the commit.
    Told,
    /// NameNode to target: the configuration after the commit.
    TargetTold,
}

/// The fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    KillSource,
    KillTarget,
    /// The source dies and starts again at once, empty, with the same id.
    RestartSource,
    RestartTarget,
    /// The NameNode dies and starts again with its store.
    KillNameNode,
    PauseSource,
    PauseTarget,
    PauseNameNode,
    /// The connection breaks, and the message is lost.
    Cut,
    /// The connection breaks after the message.
    CutBehind,
}

impl Fault {
    /// Whether the source dies.
    fn ends_source(self) -> bool {
        matches!(self, Self::KillSource | Self::RestartSource)
    }

    fn ends_target(self) -> bool {
        matches!(self, Self::KillTarget | Self::RestartTarget)
    }
}

/// Stops a process for a while.
fn pause(pid: u32) {
    signal(pid, Signal::STOP);
    std::thread::spawn(move || {
        std::thread::sleep(PAUSE);
        signal(pid, Signal::CONT);
    });
}

fn drain_with_fault(at: FaultPoint, fault: Fault) {
    eprintln!("--- {fault:?} at {at:?}");
    let mut cluster = Cluster::start(1);
    let bystander = cluster.ports()[0];
    let mut source = ProxiedNode::start(&mut cluster);
    let mut target = ProxiedNode::start(&mut cluster);
    cluster.settle();
    fill(bystander, "k", KEYS);
    let load = Load::start(&[bystander], ClusterChange::Crash);

    let (proxy, frame) = match at {
        FaultPoint::Move => (&source.control, ("MOVE", Direction::Out, 0)),
        FaultPoint::Learn => (&target.peer, ("LEARN", Direction::In, PASSES)),
        FaultPoint::Data => (&target.peer, ("DATA", Direction::In, PASSES)),
        FaultPoint::Fin => (&target.peer, ("FIN", Direction::In, PASSES)),
        FaultPoint::Ready => (&target.peer, ("READY", Direction::Out, PASSES)),
        FaultPoint::Commit => (&source.control, ("COMMIT", Direction::In, PASSES)),
        FaultPoint::Told => (&source.control, ("CONFIG", Direction::Out, PASSES)),
        FaultPoint::TargetTold => (&target.control, ("CONFIG", Direction::Out, PASSES)),
    };
    let then = match fault {
        Fault::Cut => FrameAction::Cut,
        Fault::CutBehind => FrameAction::ForwardAndCut,
        _ => FrameAction::Forward,
    };
    let from = source.pid;
    let to = target.pid;
    let namenode = cluster.namenode().pid();
    proxy.set_trap(frame, then, move |_| match fault {
        Fault::KillSource | Fault::RestartSource => signal(from, Signal::KILL),
        Fault::KillTarget | Fault::RestartTarget => signal(to, Signal::KILL),
        Fault::KillNameNode => signal(namenode, Signal::KILL),
        Fault::PauseSource => pause(from),
        Fault::PauseTarget => pause(to),
        Fault::PauseNameNode => pause(namenode),
        Fault::Cut | Fault::CutBehind => {}
    });
    let mut drain = cluster.start_subcommand(&["drain", &address(source.port)]);
    proxy.wait_until_fired();

    match fault {
        Fault::KillNameNode => cluster.restart_namenode(),
        Fault::RestartSource => source.restart(&mut cluster),
        Fault::RestartTarget => target.restart(&mut cluster),
        _ => {}
    }
    let ended = drain.wait_for_exit(Duration::from_secs(60));
    assert_eq!(ended.success(), !fault.ends_source(), "{}{}", drain.output(), drain.log());
    match fault {
        Fault::KillSource => drop(cluster.take_node(source.port)),
        Fault::KillTarget => drop(cluster.take_node(target.port)),
        _ => {}
    }
    if !fault.ends_source() {
        cluster.take_node(source.port).wait_for_exit(TURN_OUT_TIMEOUT);
    }
    cluster.settle();
    cluster.assert_fair();
    for port in cluster.ports() {
        assert_eq!(info(port, "annulet_migration_slots_lost"), 0, "{port}");
    }
    load.wait_for_more(1000);
    let report = load.finish();
    report.assert_no_wrong_values();
    if !fault.ends_source() && !fault.ends_target() {
        assert_eq!(report.vanished(), 0, "nobody died, and yet: {report:?}");
        assert_holds(bystander, "k", KEYS);
    }
    eprintln!(
        "told: {fault:?} at {at:?}: {} operations, slowest {:?}, {} keys vanished, errors {:?}",
        report.operations,
        report.slowest,
        report.vanished(),
        report.faults.errors
    );
}

#[test]
fn a_source_that_stands_still_when_it_is_told_to_move_slots_loses_nothing() {
    drain_with_fault(FaultPoint::Move, Fault::PauseSource);
}

#[test]
fn a_target_that_is_killed_and_back_while_a_commit_is_asked_for_never_owns_what_it_does_not_hold() {
    drain_with_fault(FaultPoint::Commit, Fault::RestartTarget);
}

#[test]
fn a_connection_that_breaks_when_the_target_begins_to_learn_loses_nothing() {
    drain_with_fault(FaultPoint::Learn, Fault::CutBehind);
}

#[test]
fn a_target_that_dies_during_a_migration_takes_only_with_it_what_was_its_own() {
    drain_with_fault(FaultPoint::Data, Fault::KillTarget);
}

#[test]
fn a_target_that_stands_still_with_frozen_slots_loses_nothing() {
    drain_with_fault(FaultPoint::Fin, Fault::PauseTarget);
}

#[test]
fn a_target_whose_ready_is_lost_loses_nothing() {
    drain_with_fault(FaultPoint::Ready, Fault::Cut);
}

#[test]
fn a_namenode_that_dies_when_it_is_asked_to_commit_loses_nothing() {
    drain_with_fault(FaultPoint::Commit, Fault::KillNameNode);
}

#[test]
fn a_source_that_dies_when_it_is_told_of_the_commit_takes_only_with_it_what_was_still_its_own() {
    drain_with_fault(FaultPoint::Told, Fault::KillSource);
}

#[test]
fn a_namenode_that_stands_still_between_source_and_target_loses_nothing() {
    drain_with_fault(FaultPoint::TargetTold, Fault::PauseNameNode);
}

#[test]
fn a_source_that_is_killed_and_back_during_a_migration_owns_what_it_held_empty() {
    drain_with_fault(FaultPoint::Data, Fault::RestartSource);
}
