//! A connection between two nodes breaks without notice: no data arrives, and there is no reset.

use std::time::{Duration, Instant};

use crate::support::cluster::{Cluster, key_of_each};
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};
use crate::support::{Client, Value};

/// Longer than a link with an outstanding answer may be silent, and shorter than a command may wait.
const NOTICED_WITHIN: Duration = Duration::from_millis(4500);

/// A client of one node, and a key with the value "1" on another one behind a proxy.
struct Fixture {
    far: ProxiedNode,
    key: String,
    client: Client,
    cluster: Cluster,
}

impl Fixture {
    fn begin() -> Self {
        let mut cluster = Cluster::start(1);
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
    let began = Instant::now();
    let answer = client.call(&["INCR", &key]).text();
    far.peer.wait_until_fired();
    assert!(answer.starts_with("INDETERMINATE") && answer.contains("silent"), "{answer}");
    assert!(began.elapsed() < NOTICED_WITHIN, "only after {:?}", began.elapsed());
    assert_eq!(client.call(&["GET", &key]), Value::bulk("1"), "over a new link");

    // A read is repeated on another link: it only takes longer.
    far.peer.set_trap(("FWD", Direction::In, 0), FrameAction::Swallow, |_| {});
    let began = Instant::now();
    let answer = client.call(&["GET", &key]);
    let took = began.elapsed();
    assert_eq!(answer, Value::bulk("1"), "after {took:?}");
    assert!(took > NOTICED_WITHIN / 4, "the link has not died: {took:?}");
    assert!(took < NOTICED_WITHIN, "only after {took:?}");
    assert_eq!(client.call(&["INCR", &key]), Value::Integer(2));
}

#[test]
fn a_flush_that_may_still_run_is_not_sent_again() {
    let Fixture { far, key, mut client, cluster: _cluster } = Fixture::begin();
    far.peer.set_trap(("GATHER", Direction::In, 0), FrameAction::Cut, |_| {});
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
