//! Commands that wait for a slot whose migration is stuck, and clients that are not affected by them.

use std::sync::mpsc;
use std::time::Duration;

use annulet_ring::{Slot, SlotSet};
use rustix::process::Signal;

use crate::support::cluster::{
    Cluster, FORWARD_TIMEOUT, LONG_FORWARD_TIMEOUT, SHORT_PEER_TIMEOUT, Variable, address, info,
};
use crate::support::process::{Process, signal};
use crate::support::proxy::{Direction, FrameAction, ProxiedNode};
use crate::support::resp::request;
use crate::support::{Client, Value, wait};

/// Number of batches that move before the NameNode is stopped at a COMMIT.
const BATCHES: u32 = 3;
/// Longer than a link with an outstanding answer may be silent, and shorter than a command may wait.
const STANDSTILL: Duration = Duration::from_millis(1800);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a key in a slot that the COMMIT among these bytes names.
fn committed_key(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let (_, frame) = text.split_once("COMMIT").expect("the frame");
    let (_, slots) = frame.split_once(r#""slots":""#).expect("its slots");
    let (slots, _) = slots.split_once('"').expect("their end");
    let slots: SlotSet = slots.parse().expect("slots");
    let mut keys = (0..).map(|number| format!("one:{number}"));
    keys.find(|key| slots.contains(Slot::of_key(key.as_bytes()))).expect("one in many")
}

/// A cluster whose NameNode was stopped when a source requested a commit.
struct StalledMigration {
    cluster: Cluster,
    bystander: u16,
    source: ProxiedNode,
    target: ProxiedNode,
    drain: Process,
    /// A key in a slot that is in doubt.
    key: String,
}

impl StalledMigration {
    fn new(variables: &[Variable]) -> Self {
        let mut cluster = Cluster::start_with(1, variables);
        let bystander = cluster.ports()[0];
        let source = ProxiedNode::start(&mut cluster);
        let target = ProxiedNode::start(&mut cluster);
        cluster.settle();
        let namenode = cluster.namenode().pid();
        let (tell, told) = mpsc::channel();
        let stop = move |bytes: &[u8]| {
            signal(namenode, Signal::STOP);
            tell.send(bytes.to_vec()).expect("somebody to tell");
        };
        source.control.set_trap(("COMMIT", Direction::In, BATCHES), FrameAction::Forward, stop);
        let drain = cluster.start_subcommand(&["drain", "--stay", &address(source.port)]);
        source.control.wait_until_fired();
        let key = committed_key(&told.recv().expect("a COMMIT"));
        Self { cluster, bystander, source, target, drain, key }
    }

    fn go_on(&mut self) {
        signal(self.cluster.namenode().pid(), Signal::CONT);
    }
}

#[test]
fn a_command_at_a_slot_in_doubt_is_told_to_try_again_when_its_time_is_over_and_has_not_run() {
    let mut story = StalledMigration::new(&[(FORWARD_TIMEOUT, "1500")]);
    let ports = [story.source.port, story.bystander];
    let mut clients = ports.map(Client::connect);
    for client in &mut clients {
        client.send(&request(&["APPEND", &story.key, "x"])).expect("a connection");
    }
    for client in &mut clients {
        let reply = client.read().expect("a reply").text();
        assert!(reply.starts_with("TRYAGAIN ") && reply.contains("did not run"), "{reply}");
    }
    story.go_on();
    assert!(story.drain.wait_for_exit(TIMEOUT).success(), "{}", story.drain.log());
    assert_eq!(Client::connect(story.target.port).call(&["GET", &story.key]), Value::Null);
}

#[test]
fn clients_that_die_with_commands_at_a_slot_in_doubt_leave_nothing_and_the_next_one_is_served() {
    let mut story = StalledMigration::new(&[SHORT_PEER_TIMEOUT, LONG_FORWARD_TIMEOUT]);
    let key = story.key.clone();
    let source = story.source.port;
    let bystander = story.bystander;

    let append = |letter: &str| request(&["APPEND", &key, letter]);
    let waiting = || info(source, "annulet_commands_waiting");
    let before = waiting();
    // One client at the source, one at another node.
    let mut near = Client::connect(source);
    near.send(&append("n").repeat(3)).expect("a connection");
    let mut far = Client::connect(bystander);
    far.send(&append("f")).expect("a connection");
    wait::until("all of them wait", TIMEOUT, || waiting() == before + 4);
    drop((near, far));
    let mut next = Client::connect(bystander);
    next.send(&append("x")).expect("a connection");
    wait::until("the next one waits", TIMEOUT, || waiting() == before + 5);
    std::thread::sleep(STANDSTILL);
    story.go_on();

    let length = next.read().expect("a reply").integer();
    drop(next);
    let value = Client::connect(story.target.port).call(&["GET", &key]).text();
    assert_eq!(value.find('x').map(|at| at as i64 + 1), Some(length), "{value}");
    assert!(story.drain.wait_for_exit(TIMEOUT).success(), "{}", story.drain.log());
    story.cluster.settle();
    for port in [bystander, source, story.target.port] {
        wait::until(&format!("nothing is left on {port}"), TIMEOUT, || {
            let left = ["annulet_commands_waiting", "annulet_commands_waiting_bytes"];
            let left = left.iter().chain(&["blocked_clients", "annulet_slots_in_doubt"]);
            left.map(|field| info(port, field)).sum::<u64>() == 0
                && info(port, "connected_clients") == 1
        });
    }
    // Requests that a dead client had sent to another node may have arrived after the first read.
    let last = Client::connect(source).call(&["GET", &key]).text();
    assert!(last.starts_with(&value), "{value} became {last}");
    let count = |letter| last.matches(letter).count();
    assert!(count('n') <= 3 && count('f') <= 1 && count('x') == 1, "each once or not: {last}");
}
