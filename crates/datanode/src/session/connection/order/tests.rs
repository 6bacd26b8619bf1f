//! Tests the order of each connection's commands while slots change their owners.

mod model;

use annulet_commands::Spec;
use annulet_resp::{OwnedArgs, Version};
use annulet_ring::Slot;
use annulet_store::Db;
use proptest::prelude::*;

use self::model::{Event, Model};
use super::*;
use crate::exec::call::Slots;
use crate::session::connection::frame::Route;
use crate::session::connection::replies::ReplyQueue;

const FRAMES_IN_FLIGHT_MAX: usize = 16;

fn slot(number: u16) -> Slot {
    Slot::new(number).expect("a slot")
}

fn slots(numbers: &[u16]) -> Slots {
    numbers.iter().map(|&number| slot(number)).collect()
}

fn spec(name: &str) -> &'static Spec {
    let args: OwnedArgs =
        [name, "key", "value"][..if name == "get" { 2 } else { 3 }].iter().collect();
    annulet_commands::resolve(args.as_args()).expect("a command")
}

fn head(name: &str) -> RequestHead {
    RequestHead { spec: spec(name), db: Db::default(), version: Version::Resp2 }
}

/// Another node that owns all slots.
struct Remote;

impl Executor<u8> for Remote {
    fn attempt(
        &mut self,
        _: Slot,
        _: &PendingCommand,
        _: Option<&WaitReason>,
        _: &mut u64,
    ) -> AttemptOutcome<u8> {
        AttemptOutcome::NotOwner(Route { owner: 1, index: 1, topology: 1 })
    }

    fn start(&mut self, _: Rc<PendingCommand>, _: u64) {}
}

struct Connection {
    order: CommandOrder<u8>,
    replies: ReplyQueue,
}

impl Connection {
    fn new() -> Self {
        Self { order: CommandOrder::default(), replies: ReplyQueue::default() }
    }

    fn queue(&mut self, numbers: &[u16], request: &str) -> ReplyIndex {
        let reply_index = self.replies.reserve();
        let head = head("set");
        if let [number] = *numbers {
            let route = || Some(Route { owner: 1, index: 1, topology: 1 });
            let write = |out: &mut BytesMut| out.extend_from_slice(request.as_bytes());
            if self.order.join(slot(number), (reply_index, head, 1), 10, route, write) {
                return reply_index;
            }
        }
        let request = request.as_bytes().to_vec();
        let slots = slots(numbers);
        let command = PendingCommand {
            needs_other_slots: false.into(),
            reply_index,
            head,
            slots,
            request,
            arrival_ms: 10,
        };
        assert!(self.order.wait(command).is_none(), "it waits for an earlier command");
        reply_index
    }

    /// Returns the requests of the next frame to be sent.
    fn next_to_send(&mut self) -> Option<(FrameId, String)> {
        self.order.advance(&mut Remote);
        let id = self.order.next_to_send(FRAMES_IN_FLIGHT_MAX)?;
        let requests = &self.order.frame(id)?.requests;
        Some((id, String::from_utf8_lossy(requests).into_owned()))
    }
}

#[test]
fn commands_of_one_batch_travel_together_and_later_ones_on_their_slots_wait() {
    let mut connection = Connection::new();
    for (number, request) in [(1, "a"), (2, "b"), (1, "c")] {
        connection.queue(&[number], request);
    }
    let (first, requests) = connection.next_to_send().expect("a frame");
    assert_eq!(requests, "abc");
    connection.queue(&[1], "d");
    connection.queue(&[3], "e");
    assert_eq!(connection.next_to_send().map(|(_, requests)| requests), Some("e".to_owned()));
    connection.order.settle(first, 0, FrameOutcome::Answered);
    assert_eq!(connection.next_to_send(), None, "c is still under way");
    connection.order.settle(first, 2, FrameOutcome::Answered);
    assert_eq!(connection.next_to_send().map(|(_, requests)| requests), Some("d".to_owned()));
    assert_eq!((connection.order.len(), connection.order.bytes()), (3, 3));
}

#[test]
fn what_did_not_run_goes_before_what_came_later() {
    let mut connection = Connection::new();
    connection.queue(&[1], "a");
    connection.queue(&[1], "b");
    let (first, _) = connection.next_to_send().expect("a frame");
    connection.queue(&[1], "c");
    connection.order.settle(first, 1, FrameOutcome::Again);
    connection.order.settle(first, 0, FrameOutcome::Stalled(WaitReason::Unavailable));
    assert_eq!(connection.next_to_send(), None, "something is in the way");
    assert!(connection.order.take_newly_stalled());
    connection.order.resume_stalled(|_, _| true);
    assert_eq!(connection.next_to_send().map(|(_, requests)| requests), Some("abc".to_owned()));
}

#[test]
fn a_command_on_two_slots_waits_for_both_and_holds_both() {
    let mut connection = Connection::new();
    connection.queue(&[1], "a");
    connection.queue(&[1, 2], "both");
    connection.queue(&[2], "behind");
    let (first, requests) = connection.next_to_send().expect("a frame");
    assert_eq!(requests, "a");
    assert_eq!(connection.next_to_send(), None);
    connection.order.settle(first, 0, FrameOutcome::Answered);
    let mut starter = Starter(None, 0);
    connection.order.advance(&mut starter);
    let both = starter.0.expect("both slots are free");
    assert_eq!(both.request, b"both");
    assert_eq!(connection.next_to_send(), None, "it holds both");
    connection.order.release(&both, 0);
    assert_eq!(connection.next_to_send().map(|(_, requests)| requests), Some("behind".to_owned()));
    assert!(!connection.order.is_busy(&slots(&[1])) && connection.order.is_busy(&slots(&[1, 2])));
}

struct Starter(Option<Rc<PendingCommand>>, u64);

impl Executor<u8> for Starter {
    fn attempt(
        &mut self,
        _: Slot,
        _: &PendingCommand,
        _: Option<&WaitReason>,
        _: &mut u64,
    ) -> AttemptOutcome<u8> {
        AttemptOutcome::Stalled(WaitReason::Unavailable)
    }

    fn start(&mut self, command: Rc<PendingCommand>, progress_ms: u64) {
        *self = Self(Some(command), progress_ms);
    }
}

#[test]
fn only_so_many_frames_are_on_their_way_and_the_next_one_fills_meanwhile() {
    let mut connection = Connection::new();
    let mut frames = Vec::new();
    for number in 0..FRAMES_IN_FLIGHT_MAX as u16 {
        connection.queue(&[number], "x");
        frames.extend(connection.next_to_send());
    }
    assert_eq!(frames.len(), FRAMES_IN_FLIGHT_MAX);
    for number in 100..103 {
        connection.queue(&[number], "y");
        assert_eq!(connection.next_to_send(), None);
    }
    connection.order.settle(frames[0].0, 0, FrameOutcome::Answered);
    assert_eq!(connection.next_to_send().map(|(_, requests)| requests), Some("yyy".to_owned()));
}

#[test]
fn a_command_has_as_much_time_as_the_one_before_it_on_its_slot() {
    let mut connection = Connection::new();
    connection.queue(&[1], "long");
    let (first, _) = connection.next_to_send().expect("a frame");
    connection.queue(&[1], "behind");
    connection.order.frame_mut(first).expect("a frame").since_ms = 50;
    connection.order.settle(first, 0, FrameOutcome::Again);
    let (again, requests) = connection.next_to_send().expect("a frame");
    let since_ms = connection.order.frame(again).expect("a frame").since_ms;
    assert_eq!((&*requests, since_ms), ("longbehind", 50));
}

#[test]
fn a_command_that_comes_back_from_a_frame_does_not_inherit_the_age_of_an_earlier_one() {
    let mut connection = Connection::new();
    connection.queue(&[1], "early");
    let route = || Some(Route { owner: 1, index: 1, topology: 1 });
    let late = (connection.replies.reserve(), head("set"), 1);
    assert!(connection.order.join(slot(2), late, 40, route, |_| {}));
    let (both, _) = connection.next_to_send().expect("a frame");
    connection.order.settle(both, 0, FrameOutcome::Answered);
    connection.order.settle(both, 1, FrameOutcome::Again);
    let (again, _) = connection.next_to_send().expect("a frame");
    assert_eq!(connection.order.frame(again).expect("a frame").since_ms, 40);
}

#[test]
fn a_command_has_as_much_time_as_one_before_it_that_has_waited_for_another_slot() {
    let mut connection = Connection::new();
    connection.queue(&[1], "long");
    connection.queue(&[1, 2], "both");
    connection.queue(&[2], "behind");
    let (first, _) = connection.next_to_send().expect("a frame");
    connection.order.frame_mut(first).expect("a frame").since_ms = 50;
    connection.order.settle(first, 0, FrameOutcome::Answered);
    let mut starter = Starter(None, 0);
    connection.order.advance(&mut starter);
    connection.order.release(&starter.0.expect("both slots are free"), starter.1);
    let (behind, _) = connection.next_to_send().expect("a frame");
    assert_eq!(connection.order.frame(behind).expect("a frame").since_ms, 50);
}

#[test]
fn once_a_write_may_have_run_nothing_else_on_its_slot_is_sent_again() {
    let mut connection = Connection::new();
    let names = ["get", "set", "get", "get"];
    for (name, number) in names.into_iter().zip([1, 1, 1, 2]) {
        let reply_index = connection.replies.reserve();
        let route = || Some(Route { owner: 1, index: 1, topology: 1 });
        assert!(connection.order.join(
            slot(number),
            (reply_index, head(name), 1),
            10,
            route,
            |_| {}
        ));
    }
    let (id, _) = connection.next_to_send().expect("a frame");
    let again: Vec<bool> =
        connection.order.all_unknown(id).into_iter().map(|(_, _, again)| again).collect();
    assert_eq!(again, [false, false, false, true], "a read before it might see what it wrote");
}

#[test]
fn a_frame_takes_no_request_that_would_make_it_too_long() {
    let mut connection = Connection::new();
    for (number, length) in [(1, 1000), (2, 1 << 30), (3, 1000)] {
        let reply_index = connection.replies.reserve();
        let route = || Some(Route { owner: 1, index: 1, topology: 1 });
        let write = |out: &mut BytesMut| out.extend_from_slice(number.to_string().as_bytes());
        let joined = connection.order.join(
            slot(number),
            (reply_index, head("set"), length),
            10,
            route,
            write,
        );
        assert!(joined, "in a frame of its own if need be");
    }
    let frames: Vec<String> =
        std::iter::from_fn(|| connection.next_to_send()).map(|(_, requests)| requests).collect();
    assert_eq!(
        frames,
        ["1", "23"],
        "what is in a frame is known exactly, what joins by its length"
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// Slots flip and close, links break, answers come late: the commands of each connection on each slot run in the order in
    /// which they were sent, a write at most once, and each command gets one reply. Several connections share each link.
    #[test]
    fn commands_of_a_slot_keep_their_order_whatever_the_cluster_does(
        events in prop::collection::vec(Event::any(), 1..400)
    ) {
        let mut model = Model::new();
        for event in events {
            model.step(event);
        }
        model.finish();
    }
}
