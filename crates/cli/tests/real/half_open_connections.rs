//! A connection between two nodes breaks without notice: no data arrives, and there is no reset.

use crate::support::cluster::{Cluster, LONG_FORWARD_TIMEOUT, SHORT_PEER_TIMEOUT, key_of_each};
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};
use crate::support::{Client, Value};

/// A client of one node, and a key with the value "1" on another one behind a proxy.
struct Fixture {
    far: ProxiedNode,
    key: String,
    client: Client,
    cluster: Cluster,
}

impl Fixture {
    fn begin() -> Self {
        let mut cluster = Cluster::start_with(1, &[SHORT_PEER_TIMEOUT, LONG_FORWARD_TIMEOUT]);
        let near = cluster.ports()[0];
        let far = ProxiedNode::start(&mut cluster);
        cluster.settle();
        let key = key_of_each(&cluster).remove(&far.port).expect("a key of the far node");
        let mut client = Client::connect(near);
        assert_eq!(client.call(&["SET", &key, "1"]), Value::ok());
        Self { far, key, client, cluster }
    }
}

#[test]
fn a_link_that_died_in_silence_is_replaced_before_a_command_has_waited_for_long() {
    let Fixture { far, key, mut client, cluster: _cluster } = Fixture::begin();

    // A write that may have run or not: the client gets that error.
    far.peer.set_trap(("FWD", Direction::In, 0), FrameAction::Swallow, |_| {});
    let answer = client.call(&["INCR", &key]).text();
    far.peer.wait_until_fired();
    assert!(answer.starts_with("INDETERMINATE") && answer.contains("silent"), "{answer}");
    assert_eq!(client.call(&["GET", &key]), Value::bulk("1"), "over a new link");

    // A read is repeated on another link: it only takes longer.
    far.peer.set_trap(("FWD", Direction::In, 0), FrameAction::Swallow, |_| {});
    let answer = client.call(&["GET", &key]);
    far.peer.wait_until_fired();
    assert_eq!(answer, Value::bulk("1"), "before the forward timeout");
    assert_eq!(client.call(&["INCR", &key]), Value::Integer(2));
}

#[test]
fn a_flush_that_may_still_run_is_not_sent_again() {
    let Fixture { far, key, mut client, cluster: _cluster } = Fixture::begin();
    far.peer.set_trap(("Gather", Direction::In, 0), FrameAction::Cut, |_| {});
    let answer = client.call(&["FLUSHALL"]).text();
    far.peer.wait_until_fired();
    assert!(answer.starts_with("INDETERMINATE"), "{answer}");
    assert_eq!(client.call(&["GET", &key]), Value::bulk("1"), "nobody has sent it a second time");
    assert_eq!(client.call(&["FLUSHALL"]), Value::ok());
    assert_eq!(client.call(&["GET", &key]), Value::Null);
}

#[test]
fn a_read_does_not_see_the_write_behind_it_when_both_are_in_doubt() {
    let Fixture { far, key, mut client, cluster: _cluster } = Fixture::begin();
    far.peer.set_trap(("FWD", Direction::In, 0), FrameAction::ForwardAndCut, |_| {});
    let answers = client.pipeline(&[vec!["GET", &key], vec!["SET", &key, "2"]]);
    far.peer.wait_until_fired();
    assert!(answers[0].text().starts_with("TRYAGAIN"), "{answers:?}");
    assert!(answers[1].text().starts_with("INDETERMINATE"), "{answers:?}");
}
