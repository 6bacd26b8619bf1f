//! Ports that are turned off, or that another node has.

use std::time::Duration;

use crate::support::cluster::{
    CLUSTER, Cluster, DRAIN, address, assert_holds, fill, text, wait_open,
};
use crate::support::ports::PortRange;
use crate::support::process::Process;
use crate::support::{Client, unsharded};

#[test]
fn a_node_whose_optional_ports_are_off_holds_keys_of_both_modes() {
    let mut cluster = Cluster::start(1);
    let first = cluster.ports()[0];
    let second = cluster.next_port();
    fill(unsharded(first), "job", 10);
    fill(first, "page", 10);
    let off =
        [("ANNULET_DATANODE__CLUSTER_LISTEN", "off"), ("ANNULET_DATANODE__DRAIN_LISTEN", "off")];
    cluster.start_node_by(second, &cluster.namenode_address(), &off);
    assert!(cluster.annulet(&["drain", "--stay", &address(first)]).status.success());
    for offset in [CLUSTER, DRAIN] {
        assert!(Client::try_connect(second + offset).is_err(), "+{offset} is open");
    }
    assert_holds(unsharded(first), "job", 10);
    assert_holds(second, "page", 10);
    assert_eq!(text(&cluster.annulet(&["nodes"])).matches(" off ").count(), 2);
    assert!(text(&cluster.annulet(&["status"])).contains("cluster clients cannot reach its keys"));
}

#[test]
fn of_two_nodes_with_one_drain_port_the_second_ends_before_it_registers() {
    let block = PortRange::take();
    let directory = tempfile::tempdir().expect("a directory");
    let namenode = address(block.base);
    let port = block.base + 1;
    let start = |host: &str| {
        let arguments =
            ["datanode", "--listen", &format!("{host}:{port}"), "--namenode", &namenode];
        Process::start(directory.path(), host, &arguments, &[])
    };
    let mut first = start("127.0.0.2");
    wait_open(&mut first, port + DRAIN);
    let mut second = start("127.0.0.3");
    assert!(!second.wait_for_exit(Duration::from_secs(20)).success());
    assert!(second.log().contains("drain_listen: cannot listen"), "{}", second.log());
}
