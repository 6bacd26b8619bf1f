//! `annulet drain` follows a drain through a fault in one of its migrations. The scenarios of the simulator have more such faults.

use std::time::Duration;

use rustix::process::Signal;

use crate::support::Load;
use crate::support::cluster::{Cluster, address, assert_holds, fill};
use crate::support::load::ClusterChange;
use crate::support::process::signal;
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Number of commits before the fault.
const PASSES: u32 = 3;
const KEYS: usize = 3000;

/// Starts two nodes. Returns the port of the first one, and the second one, which is behind proxies.
fn start() -> (Cluster, u16, ProxiedNode) {
    let mut cluster = Cluster::start(1);
    let bystander = cluster.ports()[0];
    let source = ProxiedNode::start(&mut cluster);
    cluster.settle();
    fill(bystander, "k", KEYS);
    (cluster, bystander, source)
}

/// Kills a process when the source asks the NameNode for a commit.
fn kill_at_commit(source: &ProxiedNode, pid: u32) {
    let kill = move |_: &[u8]| signal(pid, Signal::KILL);
    source.control.set_trap(("COMMIT", Direction::In, PASSES), FrameAction::Forward, kill);
}

#[test]
fn a_drain_succeeds_through_a_restart_of_the_namenode() {
    let (mut cluster, bystander, source) = start();
    let load = Load::start(&[bystander], ClusterChange::Crash);
    kill_at_commit(&source, cluster.namenode().pid());
    let mut drain = cluster.start_subcommand(&["drain", &address(source.port)]);
    source.control.wait_until_fired();
    cluster.restart_namenode();
    assert!(drain.wait_for_exit(TIMEOUT).success(), "{}{}", drain.output(), drain.log());
    cluster.take_node(source.port).wait_for_exit(TIMEOUT);
    cluster.settle();
    let report = load.finish();
    report.assert_no_wrong_values();
    assert_eq!(report.vanished(), 0, "{report:?}");
    assert_holds(bystander, "k", KEYS);
}

#[test]
fn a_drain_fails_when_its_node_is_killed_and_starts_again() {
    let (mut cluster, _, mut source) = start();
    kill_at_commit(&source, source.pid);
    let mut drain = cluster.start_subcommand(&["drain", &address(source.port)]);
    source.control.wait_until_fired();
    source.restart(&mut cluster);
    assert!(!drain.wait_for_exit(TIMEOUT).success(), "{}{}", drain.output(), drain.log());
    cluster.settle();
    cluster.assert_fair();
}
