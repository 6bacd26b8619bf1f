//! The NameNode is paused, dies and returns: clients are not affected, and no slots move because of it.

use super::join::join_halfway;
use super::*;

#[test]
fn a_namenode_that_stands_still_takes_no_data_traffic_down_and_nothing_moves() {
    let nodes: [Node; 3] = cluster::start();
    let keys = fill(nodes[0], 2000);
    let ring = NAMENODE.call("RING").text();
    let owners = cluster::owners();
    let load = Load::start(&nodes);
    NAMENODE.pause();
    for node in nodes {
        node.wait_for_info("annulet_namenode_link", "down");
    }
    load.wait_for_progress();
    NAMENODE.resume();
    load.finish_unnoticed();
    NAMENODE.call("RING").is(ring);
    assert_eq!(cluster::owners(), owners);
    assert_holds(nodes[1], &keys);
}

#[test]
fn a_namenode_that_dies_in_the_middle_of_a_join_finishes_it_when_it_is_back() {
    let [a, b] = cluster::start();
    let keys = fill(a, 5000);
    let load = Load::start(&[a, b]);
    let (_, frame) = join_halfway(a);
    NAMENODE.kill();
    frame.release();
    NAMENODE.restart();
    assert_eq!(cluster::status()["settled"], false);
    load.finish_unnoticed();
    cluster::assert_fair();
    for node in cluster::nodes() {
        assert_holds(node, &keys);
    }
}
