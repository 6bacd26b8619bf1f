//! A node leaves: by telnet, by `annulet drain`, by SIGTERM. The last node is not drained.

use std::time::Duration;

use rustix::process::Signal;

use crate::support::cluster::{CLUSTER, Cluster, DRAIN, address, assert_holds, fill, text};
use crate::support::load::ClusterChange;
use crate::support::process::{self, ClosedOutputProcess};
use crate::support::proxy::{Direction, FrameAction, Proxy};
use crate::support::tools::Telnet;
use crate::support::{Client, Load, Value, wait};

/// The longest duration of a drain of a small node.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_node_leaves_by_telnet_under_load_and_no_client_notices() {
    let mut cluster = Cluster::start(3);
    let ports = cluster.ports();
    let leaver = ports[1];
    let stay = [ports[0], ports[2]];
    fill(leaver, "k", 5000);
    let load = Load::start(&stay, ClusterChange::Resize);
    let mut process = cluster.take_node(leaver);

    let mut telnet = Telnet::open(leaver + DRAIN);
    telnet.type_line("s");
    telnet.wait_for("slots", Duration::from_secs(5));
    telnet.type_line("k");
    let last = telnet.wait_for("drained; exiting", DRAIN_TIMEOUT);
    assert!(last.contains(&process.pid().to_string()), "{last}");
    telnet.wait_for_close(Duration::from_secs(5));
    let lines = telnet.lines();
    assert!(lines.iter().any(|line| line.contains("draining")), "no progress: {lines:?}");
    let after = lines.iter().skip_while(|line| !line.contains("drained; exiting")).skip(1);
    let after: Vec<&String> =
        after.filter(|line| !line.contains("closed by foreign host")).collect();
    assert!(after.is_empty(), "that is the last line, but then came {after:?}");
    let exit = process.wait_for_exit(Duration::from_secs(10));
    assert_eq!(exit.code(), Some(0), "{}", process.log());

    cluster.settle();
    cluster.assert_fair();
    load.wait_for_more(1000);
    load.finish().assert_no_faults();
    for port in stay {
        assert_holds(port, "k", 5000);
    }
    let keys = Client::connect(ports[0]).call(&["DBSIZE"]).integer();
    cluster.assert_keys(keys as usize);
}

#[test]
fn annulet_drain_and_sigterm_migrate_all_slots_under_load() {
    let mut cluster = Cluster::start(4);
    let ports = cluster.ports();
    let stay = &ports[..2];
    fill(ports[3], "k", 3000);
    let load = Load::start(stay, ClusterChange::Resize);

    let output = cluster.annulet(&["drain", &address(ports[2])]);
    assert!(output.status.success(), "{}", text(&output));
    let mut drained = cluster.take_node(ports[2]);
    assert_eq!(drained.wait_for_exit(Duration::from_secs(10)).code(), Some(0), "{}", drained.log());

    let mut terminated = cluster.take_node(ports[3]);
    terminated.signal(Signal::TERM);
    let exit = terminated.wait_for_exit(DRAIN_TIMEOUT);
    assert_eq!(exit.code(), Some(0), "{}", terminated.log());
    assert!(terminated.output().contains("drained; exiting"), "{}", terminated.output());

    cluster.settle();
    cluster.assert_fair();
    load.finish().assert_no_faults();
    for &port in stay {
        assert_holds(port, "k", 3000);
    }
}

#[test]
fn a_node_that_is_asked_to_stay_serves_on_without_slots() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    fill(ports[0], "k", 1000);
    for time in ["once", "and again"] {
        let output = cluster.annulet(&["drain", "--stay", &address(ports[1])]);
        assert!(output.status.success(), "{time}: {}", text(&output));
        assert!(text(&output).contains("stays up"), "{time}: {}", text(&output));
    }
    cluster.settle();
    assert_eq!(cluster.shares()[&ports[1]], 0);
    assert_holds(ports[1], "k", 1000);
    assert_eq!(Client::connect(ports[1] + CLUSTER).call(&["DBSIZE"]), Value::Integer(0));
}

#[test]
fn a_closed_terminal_takes_no_node_down_and_a_signal_sent_twice_at_once_drains() {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    fill(ports[0], "k", 1000);
    cluster.namenode().signal(Signal::HUP);
    let mut process = cluster.take_node(ports[1]);
    process.signal(Signal::HUP);
    wait::until("both have heard of it", Duration::from_secs(10), || {
        process.log().contains("SIGHUP") && cluster.namenode().log().contains("SIGHUP")
    });
    assert!(process.is_running() && cluster.namenode().is_running());
    assert_holds(ports[1], "k", 1000);

    // Like timeout(1), which signals its child and then its group.
    for _ in 0..3 {
        process.signal(Signal::TERM);
        std::thread::sleep(Duration::from_millis(2));
    }
    let exit = process.wait_for_exit(DRAIN_TIMEOUT);
    assert_eq!(exit.code(), Some(0), "{}", process.log());
    cluster.settle();
    assert_holds(ports[0], "k", 1000);
}

#[test]
fn the_last_node_is_told_why_it_cannot_leave_and_serves_on() {
    let mut cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    fill(port, "k", 100);
    let mut telnet = Telnet::open(port + DRAIN);
    telnet.type_line("k");
    let refusal = telnet.wait_for("refused", Duration::from_secs(10));
    assert!(refusal.contains("last"), "{refusal}");
    let output = cluster.annulet(&["drain", &address(port)]);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("last"), "{}", text(&output));
    assert_holds(port, "k", 100);
    cluster.settle();

    // SIGTERM cannot be refused: the node stops at once and logs what is lost.
    let mut process = cluster.take_node(port);
    process.signal(Signal::TERM);
    let exit = process.wait_for_exit(Duration::from_secs(5));
    assert_eq!(exit.code(), Some(1), "{}", process.log());
    assert!(process.log().contains("last"), "{}", process.log());
}

#[test]
fn sigterm_while_the_namenode_is_down_waits_for_it_as_long_as_a_peer_stays() {
    let mut cluster = Cluster::start(3);
    let ports = cluster.ports();
    fill(ports[0], "k", 1000);
    cluster.namenode().kill();
    let mut process = cluster.take_node(ports[0]);
    process.signal(Signal::TERM);
    wait::until("the node waits", DRAIN_TIMEOUT, || process.log().contains("the drain waits"));
    cluster.restart_namenode();
    assert_eq!(process.wait_for_exit(DRAIN_TIMEOUT).code(), Some(0), "{}", process.log());
    assert_holds(ports[1], "k", 1000);

    cluster.namenode().kill();
    let mut processes: Vec<_> = ports[1..].iter().map(|&port| cluster.take_node(port)).collect();
    processes.iter().for_each(|process| process.signal(Signal::TERM));
    for process in &mut processes {
        assert_eq!(process.wait_for_exit(DRAIN_TIMEOUT / 2).code(), Some(1), "{}", process.log());
        assert!(process.log().contains("stopped without a drain"), "{}", process.log());
    }
}

#[test]
fn when_every_process_is_told_to_stop_none_waits_for_a_drain() {
    // Less than the time for a drain, and enough for a busy machine.
    const SOON: Duration = Duration::from_secs(8);
    for namenode_too in [true, false] {
        let mut cluster = Cluster::start(3);
        let ports = cluster.ports();
        fill(ports[0], "k", 30_000);
        let mut processes: Vec<_> = ports.iter().map(|&port| cluster.take_node(port)).collect();
        processes.iter().for_each(|process| process.signal(Signal::TERM));
        if namenode_too {
            cluster.namenode().signal(Signal::TERM);
        }
        for process in &mut processes {
            process.wait_for_exit(SOON);
        }
    }
}

#[test]
fn a_drain_whose_answer_is_lost_is_followed_and_one_that_was_not_heard_has_failed() {
    let cluster = Cluster::start(2);
    let name = address(cluster.ports()[1]);
    let namenode = Proxy::start(cluster.namenode_port());
    let drain = |then: FrameAction| {
        namenode.set_trap(("DRAIN", Direction::In, 0), then, |_| {});
        let mut command = process::annulet();
        command.args(["drain", "--stay", &name, "--namenode", &namenode.address()]);
        command.output().expect("annulet starts")
    };
    let unheard = drain(FrameAction::Cut);
    assert_eq!(unheard.status.code(), Some(1), "{}", text(&unheard));
    assert!(text(&unheard).contains("the server closed the connection"), "{}", text(&unheard));
    cluster.assert_fair();
    let unanswered = drain(FrameAction::ForwardAndCut);
    assert!(unanswered.status.success(), "{}", text(&unanswered));
    assert_eq!(cluster.shares()[&cluster.ports()[1]], 0);
}

#[test]
fn a_drain_whose_node_dies_in_the_middle_fails_and_says_what_is_lost() {
    let mut cluster = Cluster::start(3);
    let ports = cluster.ports();
    fill(ports[0], "k", 500);
    let watch = cluster.start_subcommand(&["watch"]);
    wait::until("the watch knows the node", DRAIN_TIMEOUT, || {
        watch.output().contains(&format!("{} is active", address(ports[2])))
    });
    // A stopped process sends no slots.
    let mut process = cluster.take_node(ports[2]);
    process.signal(Signal::STOP);
    let name = address(ports[2]);
    let mut drain = cluster.start_subcommand(&["drain", &name]);
    wait::until("the drain has begun", DRAIN_TIMEOUT, || {
        let nodes = cluster.ask("NODES");
        nodes.as_array().expect("nodes").iter().any(|node| node["state"] == "draining")
    });
    process.kill();
    let exit = drain.wait_for_exit(DRAIN_TIMEOUT);
    assert_eq!(exit.code(), Some(1), "{} {}", drain.output(), drain.log());
    let told = format!("{name} died while it drained; the keys of the slots it still had are lost");
    assert!(drain.log().contains(&told), "{}", drain.log());
    wait::until("the watch tells the crash", DRAIN_TIMEOUT, || {
        watch
            .output()
            .contains(&format!("{name} has crashed; its keys without a replica are lost\n"))
    });
    assert!(!watch.output().contains("has drained and left"), "{}", watch.output());
    cluster.settle();
}

#[test]
fn a_node_whose_output_nobody_reads_serves_and_drains_all_the_same() {
    let mut cluster = Cluster::start(1);
    let port = cluster.next_port();
    let stays = cluster.ports()[0];
    let mut process =
        ClosedOutputProcess::start(cluster.command(&["datanode", "--listen", &address(port)]));
    wait::until("the node serves", DRAIN_TIMEOUT, || Client::try_connect(port).is_ok());
    cluster.settle();
    fill(port, "k", 1000);
    process.signal(Signal::TERM);
    assert_eq!(process.wait_for_exit(DRAIN_TIMEOUT).code(), Some(0));
    cluster.settle();
    assert_holds(stays, "k", 1000);
}
