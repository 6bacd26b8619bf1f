//! Tests the router's guarantee with a model of nodes that fail at random, and then single cases.

mod model;

use bytes::Bytes;

use super::*;
use crate::reply_channel::{self, CancelOutcome, ReplyFuture};
use crate::topology::{Member, MemberState, Ownership};
use model::Model;

/// Creates a topology with these cluster ports; member `owner` owns every slot, since `epoch`.
fn topology(addresses: &[&str], owner: u16, epoch: u64) -> Topology {
    let member = |address: &&str| Member {
        is_out_of_service: false,
        id: (*address).to_owned(),
        incarnation: "1".to_owned(),
        client: format!("client.{address}"),
        cluster: (*address).to_owned(),
        state: MemberState::Active,
        weight: 100,
    };
    Topology {
        cluster_id: "c".to_owned(),
        generation: 1,
        version: epoch,
        sharded_databases: Default::default(),
        members: addresses.iter().map(member).collect(),
        slots: vec![Ownership { epoch, owner: Some(owner) }; SLOT_COUNT],
    }
}

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("a slot")
}

/// A router, and the tickets of its callers.
struct Fixture {
    router: Router,
    nodes: Vec<NodeIndex>,
    on_wire: Vec<(usize, Request)>,
}

impl Fixture {
    /// Creates a router with two nodes, of which the first one owns all slots.
    fn new() -> Self {
        let mut router = Router::new();
        router.apply(&topology(&["a:1", "b:1"], 0, 1));
        let nodes = router.drain().1.into_iter().map(|node| node.index).collect();
        Self { router, nodes, on_wire: Vec::new() }
    }

    fn issue(&mut self, name: &'static str, access: Access) -> ReplyFuture {
        let (ticket, reply_sender) = reply_channel::pair();
        let wire = Bytes::from_static(name.as_bytes());
        self.router.submit(Request::new(Target::Slot(slot(7)), access, wire, reply_sender, None));
        ticket
    }

    fn write(&mut self, name: &'static str) -> ReplyFuture {
        self.issue(name, Access::Write)
    }

    fn read(&mut self, name: &'static str) -> ReplyFuture {
        self.issue(name, Access::Read)
    }

    /// Takes the waiting requests for the node's connection; returns their names.
    fn take(&mut self, node: usize) -> Vec<String> {
        let mut taken = Vec::new();
        self.router.take(self.nodes[node], usize::MAX, &mut taken);
        let names = taken.iter().map(|request| String::from_utf8_lossy(&request.wire).into_owned());
        let names = names.collect();
        self.on_wire.extend(taken.into_iter().map(|request| (node, request)));
        names
    }

    /// Answers the oldest request on the node's connection.
    fn answer(&mut self, node: usize, reply: Value) {
        let at = self.on_wire.iter().position(|(at, _)| *at == node).expect("one is on the wire");
        let (_, request) = self.on_wire.remove(at);
        self.router.answer(self.nodes[node], request, reply);
        self.tell();
    }

    /// Ends the node's connection; this many of its requests were not written.
    fn break_off(&mut self, node: usize, untouched: usize) {
        let (here, rest) =
            std::mem::take(&mut self.on_wire).into_iter().partition(|(at, _)| *at == node);
        self.on_wire = rest;
        let here: Vec<(usize, Request)> = here;
        let touched = here.len() - untouched;
        let unanswered = here
            .into_iter()
            .enumerate()
            .map(|(at, (_, request))| UnansweredRequest { request, untouched: at >= touched });
        self.router.disconnected(self.nodes[node], unanswered, "reset");
        self.tell();
    }

    fn flip(&mut self, owner: u16, epoch: u64) {
        self.router.apply(&topology(&["a:1", "b:1"], owner, epoch));
        self.tell();
    }

    fn tell(&mut self) {
        for (reply_sender, outcome) in self.router.drain().0 {
            reply_sender.fulfil(outcome);
        }
    }
}

fn ok() -> Value {
    Value::Simple(Bytes::from_static(b"OK"))
}

fn error(line: &str) -> Value {
    Value::Error(ServerError::new(line))
}

#[track_caller]
fn check_error(ticket: ReplyFuture, text: &str) {
    match ticket.cancel() {
        CancelOutcome::Done(Err(error)) => assert!(error.to_string().contains(text), "{error}"),
        other => panic!("{other:?} instead of {text}"),
    }
}

#[test]
fn whatever_happens_requests_of_a_slot_run_in_the_order_of_issue_and_writes_never_twice() {
    for seed in 1..=60 {
        Model::new(seed).run(500);
    }
}

#[test]
fn a_push_sends_what_was_not_written_yet_to_the_new_owner_and_nobody_is_told_twice() {
    let mut fixture = Fixture::new();
    let first = fixture.write("1");
    let second = fixture.write("2");
    fixture.flip(1, 2);
    assert_eq!(fixture.take(0), Vec::<String>::new());
    assert_eq!(fixture.take(1), ["1", "2"]);
    fixture.answer(1, ok());
    fixture.answer(1, ok());
    assert_eq!(
        (first.cancel(), second.cancel()),
        (CancelOutcome::Done(Ok(ok())), CancelOutcome::Done(Ok(ok())))
    );
    assert_eq!(fixture.router.counts.moved, 0);
}

#[test]
fn after_a_flip_new_writes_wait_until_the_fate_of_the_old_ones_is_known() {
    let mut fixture = Fixture::new();
    let _first = fixture.write("1");
    assert_eq!(fixture.take(0), ["1"]);
    fixture.flip(1, 2);
    let _second = fixture.write("2");
    assert_eq!(fixture.take(1), Vec::<String>::new());
    fixture.answer(0, error("MOVED 7 b:1"));
    assert_eq!(fixture.take(1), ["1", "2"]);
}

#[test]
fn a_moved_is_followed_at_once_and_for_the_whole_slot() {
    let mut fixture = Fixture::new();
    let _tickets = [fixture.write("1"), fixture.write("2"), fixture.write("3")];
    assert_eq!(fixture.take(0), ["1", "2", "3"]);
    for _ in 0..3 {
        fixture.answer(0, error("MOVED 7 b:1"));
    }
    assert_eq!(fixture.take(1), ["1", "2", "3"]);
    assert_eq!((fixture.router.counts.moved, fixture.router.counts.moved_again), (3, 0));
    let _fourth = fixture.write("4");
    assert_eq!(fixture.take(1), ["4"], "the route is known now");
}

#[test]
fn a_hint_holds_until_a_higher_epoch_and_not_longer() {
    let mut fixture = Fixture::new();
    let _first = fixture.write("1");
    fixture.take(0);
    fixture.answer(0, error("MOVED 7 b:1"));
    fixture.flip(0, 1);
    assert_eq!(fixture.take(1), ["1"], "the same decision again says nothing new");
    fixture.answer(1, ok());
    fixture.flip(0, 2);
    let _second = fixture.write("2");
    assert_eq!(fixture.take(0), ["2"]);
}

#[test]
fn a_hint_to_a_node_that_has_left_gives_way_to_what_was_decided() {
    let mut fixture = Fixture::new();
    let _first = fixture.write("1");
    fixture.take(0);
    fixture.answer(0, error("MOVED 7 b:1"));
    fixture.router.apply(&topology(&["a:1"], 0, 1));
    assert_eq!(fixture.take(0), ["1"]);
    assert!(fixture.router.retire(fixture.nodes[1]), "nothing is routed to it any more");
}

#[test]
fn a_hint_to_a_node_that_cannot_be_reached_gives_way_to_what_was_decided() {
    let mut fixture = Fixture::new();
    let _first = fixture.write("1");
    fixture.take(0);
    fixture.answer(0, error("MOVED 7 gone:1"));
    let gone = fixture.router.routes.owner(slot(7)).expect("the node of the hint");
    fixture.router.unreachable(gone, "refused".to_owned());
    assert_eq!(fixture.take(0), ["1"]);
}

#[test]
fn the_table_never_goes_back_to_a_lower_epoch() {
    let mut fixture = Fixture::new();
    fixture.flip(1, 5);
    fixture.flip(0, 4);
    let _first = fixture.write("1");
    assert_eq!(fixture.take(1), ["1"]);
}

#[test]
fn nodes_that_send_each_other_a_slot_are_asked_ever_more_slowly() {
    let mut fixture = Fixture::new();
    let _first = fixture.write("1");
    let mut ticks = Vec::new();
    for round in 0..10 {
        let node = round % 2;
        let mut waited = 0;
        while fixture.take(node).is_empty() {
            assert!(fixture.router.is_waiting());
            fixture.router.tick();
            waited += 1;
        }
        ticks.push(waited);
        fixture.answer(node, error(["MOVED 7 b:1", "MOVED 7 a:1"][node]));
    }
    assert_eq!(ticks, [0, 0, 1, 2, 4, 8, 16, 32, 64, 64]);
}

#[test]
fn a_write_that_did_not_run_is_not_repeated_once_a_later_one_has_run() {
    let mut fixture = Fixture::new();
    let first = fixture.write("1");
    let second = fixture.write("2");
    let third = fixture.write("3");
    fixture.take(0);
    fixture.answer(0, error("TRYAGAIN Slot 7 is migrating; the command did not run"));
    fixture.answer(0, ok());
    check_error(first, "TRYAGAIN");
    fixture.answer(0, ok());
    assert_eq!(fixture.take(0), Vec::<String>::new(), "nothing is sent again");
    assert_eq!(
        (second.cancel(), third.cancel()),
        (CancelOutcome::Done(Ok(ok())), CancelOutcome::Done(Ok(ok())))
    );
    assert_eq!(fixture.router.counts.overtaken, 1);
}

#[test]
fn a_write_waits_behind_one_that_was_told_to_wait() {
    let mut fixture = Fixture::new();
    let _first = fixture.write("1");
    fixture.take(0);
    fixture.answer(0, error("TRYAGAIN not now"));
    let _second = fixture.write("2");
    assert_eq!(fixture.take(0), Vec::<String>::new());
    fixture.router.tick();
    assert_eq!(fixture.take(0), ["1", "2"]);
}

#[test]
fn reads_may_pass_each_other_and_nothing_else() {
    let mut fixture = Fixture::new();
    let _reads = [fixture.read("read 1"), fixture.read("read 2")];
    let write = fixture.write("write 3");
    fixture.take(0);
    fixture.answer(0, error("TRYAGAIN not now"));
    fixture.answer(0, ok());
    fixture.answer(0, error("TRYAGAIN not now"));
    fixture.router.tick();
    assert_eq!(fixture.take(0), ["read 1", "write 3"]);
    drop(write);
}

#[test]
fn of_a_broken_connection_writes_are_indeterminate_reads_go_again_and_the_untouched_too() {
    let mut fixture = Fixture::new();
    let write = fixture.write("write 1");
    let _rest = [fixture.read("read 2"), fixture.write("write 3"), fixture.write("write 4")];
    fixture.take(0);
    let _later = fixture.write("write 5");
    fixture.break_off(0, 2);
    check_error(write, "may or may not have run: reset");
    assert_eq!(fixture.take(0), ["read 2", "write 3", "write 4", "write 5"]);
}

#[test]
fn a_read_is_not_repeated_behind_a_later_write_that_may_have_run() {
    let mut fixture = Fixture::new();
    let read = fixture.read("read 1");
    let write = fixture.write("write 2");
    fixture.take(0);
    fixture.break_off(0, 0);
    check_error(read, "may or may not have run");
    check_error(write, "may or may not have run");
    assert_eq!(fixture.take(0), Vec::<String>::new());
}

#[test]
fn what_nobody_waits_for_any_more_is_not_sent() {
    let mut fixture = Fixture::new();
    let first = fixture.write("1");
    let second = fixture.write("2");
    assert_eq!(first.cancel(), CancelOutcome::NeverSent);
    assert_eq!(fixture.take(0), ["2"]);
    fixture.answer(0, ok());
    assert_eq!(second.cancel(), CancelOutcome::Done(Ok(ok())));
}

#[test]
fn a_slot_without_an_owner_waits_for_one_and_says_so() {
    let mut router = Router::new();
    let (ticket, reply_sender) = reply_channel::pair();
    router.submit(Request::new(
        Target::Slot(slot(7)),
        Access::Write,
        Bytes::new(),
        reply_sender,
        None,
    ));
    assert!(router.is_waiting());
    assert_eq!(router.waiting_for(Target::Slot(slot(7))), "slot 7 to have an owner");
    assert_eq!(ticket.cancel(), CancelOutcome::NeverSent);
    router.tick();
    assert!(!router.is_waiting(), "what nobody waits for is dropped");
}

#[test]
fn a_moved_without_a_host_means_the_host_that_said_so() {
    let mut fixture = Fixture::new();
    let _first = fixture.write("1");
    fixture.take(0);
    fixture.answer(0, error("MOVED 7 :9"));
    let new = fixture.router.drain().1;
    assert_eq!(new.iter().map(|node| &*node.address).collect::<Vec<_>>(), [] as [&str; 0]);
    assert!(fixture.router.addresses().contains(&"a:9".to_owned()));
}

#[test]
fn a_moved_to_an_ipv6_host_leads_to_the_address_that_the_topology_has() {
    for told in ["MOVED 7 fd00::7:9", "MOVED 7 [fd00::7]:9"] {
        let mut fixture = Fixture::new();
        let _first = fixture.write("1");
        fixture.take(0);
        fixture.answer(0, error(told));
        assert!(fixture.router.addresses().contains(&"[fd00::7]:9".to_owned()), "{told}");
    }
}

#[test]
fn a_moved_that_cannot_be_read_is_an_error_of_the_command() {
    for line in ["MOVED", "MOVED 7", "MOVED 16384 b:1", "MOVED 7 b", "MOVED 7 b:x"] {
        let mut fixture = Fixture::new();
        let first = fixture.write("1");
        fixture.take(0);
        fixture.answer(0, error(line));
        check_error(first, line);
    }
}

#[test]
fn a_question_to_the_nodes_does_not_undo_what_was_learnt_after_it_was_asked() {
    let mut fixture = Fixture::new();
    let asked_at = fixture.router.hints();
    let _first = fixture.write("1");
    fixture.take(0);
    fixture.answer(0, error("MOVED 7 b:1"));
    fixture.router.apply_hints(&topology(&["a:1", "b:1"], 0, 0), asked_at, &[]);
    assert_eq!(fixture.take(1), ["1"]);
}

#[test]
fn a_write_on_the_whole_cluster_that_some_nodes_did_not_answer_may_have_run() {
    for (access, may_have_run) in [(Access::Write, true), (Access::Read, false)] {
        let mut fixture = Fixture::new();
        let (ticket, reply_sender) = reply_channel::pair();
        let target = Target::Any(Port::Client);
        fixture.router.submit(Request::new(target, access, Bytes::new(), reply_sender, None));
        let node = fixture.router.drain().1.pop().expect("a client port").index;
        let mut taken = Vec::new();
        fixture.router.take(node, usize::MAX, &mut taken);
        let said = error("TRYAGAIN 7 slots did not answer in time; the others did");
        fixture.router.answer(node, taken.pop().expect("the request"), said);
        fixture.tell();
        match ticket.cancel() {
            CancelOutcome::Done(Err(error)) => {
                assert_eq!(error.may_have_run(), may_have_run, "{error}");
                assert!(error.to_string().contains("7 slots did not answer"), "{error}");
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_node_that_has_left_is_forgotten_when_nothing_is_routed_to_it() {
    let mut fixture = Fixture::new();
    assert!(!fixture.router.retire(fixture.nodes[1]), "a member stays");
    fixture.router.apply(&topology(&["a:1"], 0, 2));
    assert!(!fixture.router.is_member(fixture.nodes[1]));
    assert!(fixture.router.retire(fixture.nodes[1]));
    assert_eq!(fixture.router.addresses(), ["a:1"]);
}
