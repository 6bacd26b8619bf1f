//! The requests of one slot: the number at a node, and those that wait.

use std::collections::VecDeque;

use super::{NodeIndex, Request};
use crate::Error;
use crate::command::Access;

/// The slot queue of a slot. It is small, since most slot queues are empty.
#[derive(Debug, Default)]
pub(crate) struct SlotQueue {
    /// The node with the outstanding requests.
    node: NodeIndex,
    /// Number of requests in that node's queue or on its connection.
    outstanding: u32,
    /// Waiting requests; while there are any, later ones are added behind them.
    held: Option<Box<WaitingRequests>>,
}

#[derive(Debug, Default)]
struct WaitingRequests {
    /// Waiting requests, in the order in which they were issued.
    requests: VecDeque<Request>,
    pause_ticks: u32,
    /// Whether the slot queue is on the router's list of resting slot queues.
    resting: bool,
}

impl SlotQueue {
    /// Whether a new request may be sent to `node` at once without overtaking another one.
    pub(crate) fn can_send_to(&self, node: NodeIndex) -> bool {
        self.held.is_none() && (self.outstanding == 0 || self.node == node)
    }

    /// Counts a request that is sent to `node`.
    pub(crate) fn mark_sent(&mut self, node: NodeIndex) {
        debug_assert!(
            self.outstanding == 0 || self.node == node,
            "a slot's requests are at one node at a time"
        );
        self.node = node;
        self.outstanding += 1;
    }

    /// Counts a request that is not at the node any more.
    pub(crate) fn mark_returned(&mut self) {
        debug_assert!(self.outstanding > 0, "only a sent request returns");
        self.outstanding -= 1;
    }

    /// Adds a request at its place among the waiting ones.
    pub(crate) fn hold(&mut self, request: Request) {
        let held = self.held.get_or_insert_default();
        held.pause_ticks = held.pause_ticks.max(request.pause_ticks());
        let place = held.requests.partition_point(|other| other.sequence < request.sequence);
        held.requests.insert(place, request);
    }

    /// Removes the returned requests that must not be sent again, because a later one has run or may have.
    pub(crate) fn overtaken_by(&mut self, ran: &Request) -> Vec<Request> {
        let Some(held) = &mut self.held else { return Vec::new() };
        let mut overtaken = Vec::new();
        let mut rest = VecDeque::new();
        for request in held.requests.drain(..) {
            let reads = request.access == Access::Read && ran.access == Access::Read;
            match request.sequence < ran.sequence && !reads {
                true => overtaken.push(request),
                false => rest.push_back(request),
            }
        }
        held.requests = rest;
        self.forget_if_empty();
        overtaken
    }

    /// Whether requests wait and none is at a node.
    pub(crate) fn is_ready(&self) -> bool {
        self.outstanding == 0 && self.held.is_some()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.held.as_ref().is_some_and(|held| held.pause_ticks > 0)
    }

    pub(crate) fn end_pause(&mut self) {
        if let Some(held) = &mut self.held {
            held.pause_ticks = 0;
        }
    }

    /// Takes all waiting requests whose callers have not cancelled.
    pub(crate) fn release(&mut self) -> impl Iterator<Item = Request> + use<> {
        let held = self.held.take().unwrap_or_default();
        held.requests.into_iter().filter(|request| !request.reply_sender.is_over())
    }

    /// Marks the slot queue as resting; false when it was already.
    pub(crate) fn rest(&mut self) -> bool {
        self.held.as_mut().is_some_and(|held| !std::mem::replace(&mut held.resting, true))
    }

    /// Counts a tick for a slot queue that rests, which ends the rest.
    pub(crate) fn tick(&mut self) {
        let Some(held) = &mut self.held else { return };
        held.resting = false;
        held.pause_ticks = held.pause_ticks.saturating_sub(1);
        held.requests.retain(|request| !request.reply_sender.is_over());
        self.forget_if_empty();
    }

    /// Returns why the first of the waiting requests was returned.
    pub(crate) fn retry_reason(&self) -> Option<&Error> {
        self.held.as_ref()?.requests.iter().find_map(|request| request.retry_reason.as_ref())
    }

    fn forget_if_empty(&mut self) {
        self.held.take_if(|held| held.requests.is_empty());
    }
}
