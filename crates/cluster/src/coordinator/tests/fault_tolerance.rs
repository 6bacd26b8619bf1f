//! Tests of the single points of failure that the status names.

use super::failure_detector::silence;
use super::*;
use FailureCause::*;

/// Returns the domain of `host` or `zone/host`.
fn domain(machine: &str) -> FailureDomain {
    let (zone, host) = machine.split_once('/').unwrap_or(("", machine));
    FailureDomain { zone: zone.to_owned(), host: host.to_owned() }
}

fn namenode(machine: &str) -> NameNodeLocation {
    let domain = domain(machine);
    NameNodeLocation { address: format!("{}:7000", domain.host), domain, ..Default::default() }
}

impl TestCluster {
    /// Creates a settled cluster of the nodes a, b, c and d, or the first ones of them, on these machines.
    fn on_machines(machines: &[&str], replicas: usize, namenodes: &[&str]) -> Self {
        let replication = ClusterPolicy { replicas, ..ClusterPolicy::default() };
        let mut world = Self::with(Options { replication, ..Options::default() });
        for (name, machine) in ["a", "b", "c", "d"].into_iter().zip(machines) {
            world.add_process(name);
            world.connect_from(name, machine, "");
        }
        world.settle();
        world.locate(namenodes.iter().map(|it| namenode(it)));
        world
    }

    fn connect_from(&mut self, name: &'static str, machine: &str, namenodes: &str) {
        let domain = domain(machine);
        let namenodes = namenodes.to_owned();
        self.connect_as(name, Registration { domain, namenodes, ..self.registration(name) });
    }

    fn locate(&mut self, namenodes: impl IntoIterator<Item = NameNodeLocation>) {
        self.step(Event::NameNodesLocated(namenodes.into_iter().collect()));
    }

    #[track_caller]
    fn assert_single_points(&mut self, expected: &[(&str, FailureCause)]) {
        let found = self.status().fault_tolerance.expect("a verdict").single_points_of_failure;
        assert_eq!(Vec::from_iter(found.iter().map(|it| (&*it.name, it.cause))), expected);
    }
}

const THREE_MACHINES: [&str; 3] = ["m1", "m2", "m3"];

#[test]
fn the_only_namenode_matters_only_on_a_machine_with_slots() {
    let mut world = TestCluster::on_machines(&THREE_MACHINES, 1, &["m1"]);
    world.assert_single_points(&[("m1", LastNamenode)]);
    let status = world.status();
    assert!(status.settled);
    assert_eq!(status.warnings.len(), 1);
    assert!(status.warnings[0].contains("loss of machine m1: no NameNode would be left"));
    world.locate(["m1", "m1"].map(namenode));
    world.assert_single_points(&[("m1", LastNamenode)]);
    for namenodes in [&["m1", "m2"][..], &["apart"]] {
        world.locate(namenodes.iter().map(|it| namenode(it)));
        world.assert_single_points(&[]);
    }
}

#[test]
fn a_namenode_is_on_the_machine_of_a_datanode_with_its_address_whatever_its_host_is_called() {
    let mut world = TestCluster::on_machines(&THREE_MACHINES, 1, &["b"]);
    world.assert_single_points(&[("m2", LastNamenode)]);
    world.locate([NameNodeLocation { local_ips: ["c".to_owned()].into(), ..namenode("name") }]);
    world.assert_single_points(&[("m3", LastNamenode)]);
}

#[test]
fn a_standby_does_not_help_a_datanode_that_lacks_its_address() {
    let mut world = TestCluster::on_machines(&THREE_MACHINES, 1, &["m1", "m2"]);
    for (listed, expected) in [
        ("m1:7000", &[("m1", UnlistedStandby)][..]),
        ("m1:7000,m2:7000", &[]),
        ("name-of-all:7000", &[]),
    ] {
        world.disconnect("c");
        world.connect_from("c", "m3", listed);
        world.settle();
        world.assert_single_points(expected);
    }
}

#[test]
fn etcd_needs_a_majority_of_its_members_elsewhere() {
    let mut world = TestCluster::on_machines(&THREE_MACHINES, 1, &[]);
    for (members, expected) in [
        ("m1:1,m2:1,m3:1", &[][..]),
        ("m1:1", &[("m1", EtcdQuorum)]),
        ("m1:1,m2:1", &[("m1", EtcdQuorum), ("m2", EtcdQuorum)]),
        ("m1:1,m3:1,m3:2", &[("m3", EtcdQuorum)]),
        ("elsewhere:1", &[]),
    ] {
        let etcd = Vec::from_iter(members.split(',').map(str::to_owned));
        world
            .locate(["m1", "m2"].map(|it| NameNodeLocation { etcd: etcd.clone(), ..namenode(it) }));
        world.assert_single_points(expected);
    }
}

#[test]
fn the_verdict_on_a_machine_with_many_nodes_is_what_the_failure_detector_does() {
    for (machines, survives) in
        [(&["m1", "m1", "m2"][..], false), (&["m1", "m1", "m2", "m2"], true)]
    {
        let mut world = TestCluster::on_machines(machines, 1, &["apart"]);
        world.assert_single_points(if survives { &[] } else { &[("m1", MostDatanodes)] });
        silence(&mut world, &["a", "b"], true);
        world.run(5000);
        assert_eq!(world.owned("a").is_empty() && world.owned("b").is_empty(), survives);
    }
}

#[test]
fn min_replicas_to_write_needs_nodes_on_which_the_replicas_can_be_rebuilt() {
    for (machines, expected) in [
        (&["m1", "m2"][..], &[("m1", MinReplicasToWrite), ("m2", MinReplicasToWrite)][..]),
        (&THREE_MACHINES, &[]),
    ] {
        let mut world = TestCluster::on_machines(machines, 1, &["apart"]);
        world.assert_single_points(&[]);
        world.processes.values_mut().for_each(|it| it.load.min_replicas_to_write = 1);
        world.heartbeats();
        world.assert_single_points(expected);
    }
}

#[test]
fn a_zone_needs_a_namenode_that_is_known_to_be_in_another_one() {
    let mut world = TestCluster::on_machines(&["x/m1", "x/m2", "y/m3", "y/m4"], 1, &["m1", "m2"]);
    world.assert_single_points(&[("x", LastNamenode)]);
    world.locate([namenode("apart")]);
    world.assert_single_points(&[("x", LastNamenode), ("y", LastNamenode)]);
    assert!(world.status().warnings[0].contains("loss of zone x or y: "));
    world.locate([namenode("z/apart")]);
    world.assert_single_points(&[]);
}

#[test]
fn a_single_zone_is_not_named_and_neither_is_a_zone_with_one_machine_that_is() {
    for machines in [["x/m1", "x/m2", "x/m3"], ["x/m1", "y/m2", "z/m3"]] {
        TestCluster::on_machines(&machines, 1, &["m1"])
            .assert_single_points(&[("m1", LastNamenode)]);
    }
}

#[test]
fn a_copy_on_a_node_that_does_not_answer_does_not_count() {
    let mut world = TestCluster::on_machines(&THREE_MACHINES, 1, &["apart"]);
    world.disconnect("a");
    world.assert_single_points(&[
        ("m2", LastCopy),
        ("m2", MostDatanodes),
        ("m3", LastCopy),
        ("m3", MostDatanodes),
    ]);
    world.disconnect("b");
    assert_eq!(world.status().fault_tolerance, None, "some slots have no running copy");
}

#[test]
fn one_machine_and_a_cache_without_replicas_get_no_warning() {
    for (machines, replicas, namenode) in [(&["m1", "m1"], 1, "m1"), (&["m1", "m2"], 0, "apart")] {
        let status = TestCluster::on_machines(machines, replicas, &[namenode]).status();
        assert_eq!(status.warnings, [""; 0]);
        assert_eq!(status.fault_tolerance.unwrap().single_points_of_failure[0].cause, LastCopy);
    }
}

#[test]
fn a_member_of_etcd_that_is_down_is_no_survivor() {
    let mut world = TestCluster::on_machines(&THREE_MACHINES, 1, &[]);
    let etcd = Vec::from(["m1:1", "m2:1", "m3:1"].map(str::to_owned));
    let location = |machine, silent: &[String]| NameNodeLocation {
        etcd: etcd.clone(),
        silent_etcd: silent.to_vec(),
        ..namenode(machine)
    };
    world.locate([location("m1", &etcd[2..]), location("m2", &[])]);
    world.assert_single_points(&[]);
    world.locate([location("m1", &etcd[2..]), location("m2", &etcd[2..])]);
    world.assert_single_points(&[("m1", EtcdQuorum), ("m2", EtcdQuorum)]);
}

#[test]
fn a_datanode_that_announces_a_name_is_recognised_by_the_address_of_its_link() {
    let mut world = TestCluster::on_machines(&THREE_MACHINES, 1, &["10.0.0.3"]);
    world.assert_single_points(&[]);
    world.disconnect("c");
    let local_ip = "10.0.0.3".to_owned();
    world.connect_as(
        "c",
        Registration { domain: domain("m3"), local_ip, ..world.registration("c") },
    );
    world.settle();
    world.assert_single_points(&[("m3", LastNamenode)]);
}

#[test]
fn copies_on_one_machine_get_a_warning_if_the_cluster_has_another_one() {
    let warnings = TestCluster::on_machines(&["m1", "m1"], 1, &["apart"]).status().warnings;
    assert!(warnings[0].contains("machine m1: some slots have no in-sync copy"), "{warnings:?}");
}
