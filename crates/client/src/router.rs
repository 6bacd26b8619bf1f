//! The router: decides to which node each request goes, and in which order, without I/O. `node/` sends the requests.
//!
//! Guarantee: requests of one slot take effect in the order in which they were issued, also when its owner changes.
//! Therefore
//! - a slot has a *slot queue*: its requests are at one node at a time; when the owner changes, later ones wait until
//!   the outcome of those at the old one is known;
//! - a request that did not run returns to its old place in the slot queue, and is sent again in order;
//! - a returned request is not sent again if a later one has run or may have: it ends with the error that returned it.
//!   Two reads may overtake each other.

mod nodes;
mod request;
mod routing_table;
mod slot_queue;
#[cfg(test)]
mod tests;

use annulet_ring::{SLOT_COUNT, Slot};

use crate::command::Access;
use crate::reply_channel::{Outcome, ReplySender};
use crate::topology::Topology;
use crate::{Error, ReplyError, ServerError, Stats, Value};
use nodes::NodeTable;
use routing_table::RoutingTable;
use slot_queue::SlotQueue;

pub(crate) use nodes::{NewNode, NodeIndex, Port};
pub(crate) use request::{Request, RetryableError, Target, refusal};

/// Outcomes that are delivered after the router's lock is released.
pub(crate) type CompletedRequests = Vec<(ReplySender, Outcome)>;

/// A request that was on a connection when it ended.
#[derive(Debug)]
pub(crate) struct UnansweredRequest {
    pub(crate) request: Request,
    /// Whether no byte of the request was written to the socket.
    pub(crate) untouched: bool,
}

/// The state of the router. One lock guards it; no method blocks.
#[derive(Debug)]
pub(crate) struct Router {
    routes: RoutingTable,
    slot_queues: Vec<SlotQueue>,
    nodes: NodeTable,
    /// Slots whose slot queues have waiting requests and none at a node.
    resting: Vec<Slot>,
    next_sequence: u64,
    decided: CompletedRequests,
    pub(crate) counts: Stats,
}

impl Router {
    pub(crate) fn new() -> Self {
        Self {
            routes: RoutingTable::default(),
            slot_queues: (0..SLOT_COUNT).map(|_| SlotQueue::default()).collect(),
            nodes: NodeTable::default(),
            resting: Vec::new(),
            next_sequence: 0,
            decided: Vec::new(),
            counts: Stats::default(),
        }
    }

    /// Adds a request, which gets its place in the order of its slot.
    pub(crate) fn submit(&mut self, mut request: Request) {
        self.next_sequence += 1;
        request.sequence = self.next_sequence;
        let slot = match request.target {
            Target::Slot(slot) => slot,
            Target::Any(port) => return self.nodes.push_to_any(port, request),
        };
        let slot_queue = &mut self.slot_queues[slot.index()];
        match self.routes.owner(slot) {
            Some(node) if slot_queue.can_send_to(node) => {
                slot_queue.mark_sent(node);
                self.nodes.push(node, request);
            }
            _ => {
                slot_queue.hold(request);
                self.settle(slot);
            }
        }
    }

    /// Takes the next requests for this node, of approximately `bytes_max` bytes.
    pub(crate) fn take(&mut self, node: NodeIndex, bytes_max: usize, taken: &mut Vec<Request>) {
        let mut bytes = 0;
        while bytes < bytes_max {
            let Some(request) = self.nodes.pop(node) else { break };
            match request.slot() {
                Some(slot) if self.routes.owner(slot) != Some(node) => {
                    self.requeue(request);
                    self.settle(slot);
                }
                _ if request.reply_sender.send() => {
                    bytes += request.wire.len();
                    self.counts.sent += 1;
                    taken.push(request);
                }
                Some(slot) => {
                    self.slot_queues[slot.index()].mark_returned();
                    self.settle(slot);
                }
                None => {}
            }
        }
    }

    /// Handles the reply to a request at this node.
    pub(crate) fn answer(&mut self, node: NodeIndex, mut request: Request, reply: Value) {
        let error = match reply {
            Value::Error(error) => error,
            value => return self.finish(request, Ok(value)),
        };
        // Without a slot there is no other owner to try.
        match request.slot().and_then(|_| refusal(&error)) {
            None if may_have_run_partly(&request, &error) => {
                let node = self.nodes.address(node).to_owned();
                let reason = error.to_string();
                return self.finish(request, Err(Error::Indeterminate { node, reason }));
            }
            None => return self.finish(request, Err(Error::Server(error))),
            Some(RetryableError::Moved(address)) => {
                self.counts.moved += 1;
                self.counts.moved_again += u64::from(request.was_moved());
                // The error names the hash slot of the key, but a request for an unsharded database is routed by the database's slot.
                if let Some((slot, owner)) =
                    request.slot().zip(self.nodes.find_moved(node, &address))
                {
                    self.routes.hint(slot, owner);
                }
            }
            Some(RetryableError::Wait) => self.counts.told_to_wait += 1,
        }
        request.record_retry(Error::Server(error));
        let slot = request.slot();
        self.requeue(request);
        slot.into_iter().for_each(|slot| self.settle(slot));
    }

    /// Ends a request whose reply cannot be decoded.
    pub(crate) fn fail_malformed(&mut self, node: NodeIndex, request: Request, error: ReplyError) {
        let node = self.nodes.address(node).to_owned();
        self.finish(request, Err(Error::BadReply { node, error }));
    }

    /// Handles the end of the connection to this node; `requests` were on it, oldest first.
    pub(crate) fn disconnected(
        &mut self,
        node: NodeIndex,
        unanswered: impl IntoIterator<Item = UnansweredRequest>,
        reason: &str,
    ) {
        let address = self.nodes.address(node).to_owned();
        self.nodes.set_connect_error(node, Some(reason.to_owned()));
        // All are returned before one is sent again, so that their order is restored.
        let mut slots = Vec::new();
        for UnansweredRequest { mut request, untouched } in unanswered {
            slots.extend(request.slot());
            let lost = Error::Indeterminate { node: address.clone(), reason: reason.to_owned() };
            if !untouched && request.access == Access::Write {
                self.counts.indeterminate += 1;
                self.conclude(request, Err(lost));
            } else {
                if untouched {
                    request.reply_sender.mark_unsent();
                } else {
                    request.record_retry(lost);
                }
                self.requeue(request);
            }
        }
        self.recall(node, |_, _| true, &mut slots);
        slots.into_iter().for_each(|slot| self.settle(slot));
    }

    /// Notes that no connection to this node can be opened. Its requests wait, unless any node can run them or the node
    /// was only a hint.
    pub(crate) fn unreachable(&mut self, node: NodeIndex, reason: String) {
        self.nodes.set_connect_error(node, Some(reason));
        let mut slots = Vec::new();
        self.recall(
            node,
            |_, request| request.slot().is_none() || request.reply_sender.is_over(),
            &mut slots,
        );
        slots.into_iter().for_each(|slot| self.settle(slot));
        let changed = self.routes.unhint(node);
        self.follow(&changed);
    }

    /// Notes that the connection to this node is open.
    pub(crate) fn connected(&mut self, node: NodeIndex) {
        self.nodes.set_connect_error(node, None);
    }

    /// Applies a topology that the NameNode has published.
    pub(crate) fn apply(&mut self, topology: &Topology) {
        let clusters = topology.members().iter().map(|member| member.cluster.as_str());
        let nodes: Vec<NodeIndex> = self.nodes.set_members(clusters);
        self.nodes.set_client_ports(topology.members().iter().map(|member| member.client.as_str()));
        for member in topology.members().iter().filter(|member| member.is_leaving()) {
            self.nodes.avoid_client_port(&member.client);
        }
        let owner_of = |owner: u16| nodes.get(usize::from(owner)).copied();
        let is_member = |node: NodeIndex| self.nodes.is_member(node);
        let changed = self.routes.apply(topology, owner_of, is_member);
        self.follow(&changed);
    }

    /// Applies the owners that DataNodes have reported, in answer to a question sent at `asked_at` (see
    /// [`Self::hints`]).
    pub(crate) fn apply_hints(
        &mut self,
        topology: &Topology,
        asked_at: u64,
        client_ports: &[String],
    ) {
        let clusters = topology.members().iter().map(|member| member.cluster.as_str());
        let nodes = self.nodes.set_members(clusters);
        if !client_ports.is_empty() {
            self.nodes.set_client_ports(client_ports.iter().map(String::as_str));
        }
        let owner_of = |owner: u16| nodes.get(usize::from(owner)).copied();
        let changed = self.routes.apply_hints(topology, owner_of, asked_at);
        self.follow(&changed);
    }

    /// Returns the number of hints so far; an answer to a question that was sent before a hint does not replace it.
    pub(crate) fn hints(&self) -> u64 {
        self.routes.hints()
    }

    /// Continues slot queues whose pause has ended, and drops requests whose callers have cancelled.
    pub(crate) fn tick(&mut self) {
        for slot in std::mem::take(&mut self.resting) {
            self.slot_queues[slot.index()].tick();
            self.settle(slot);
        }
        self.nodes.purge_stranded();
    }

    /// Whether [`Self::tick`] is needed.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.resting.is_empty() || self.nodes.has_stranded()
    }

    /// Takes the outcomes since the last call, and the new nodes that need a connection.
    pub(crate) fn drain(&mut self) -> (CompletedRequests, Vec<NewNode>) {
        (std::mem::take(&mut self.decided), self.nodes.take_new())
    }

    /// Whether the cluster still has this node.
    pub(crate) fn is_member(&self, node: NodeIndex) -> bool {
        self.nodes.is_member(node)
    }

    /// Whether requests wait to be sent to this node.
    pub(crate) fn has_work(&self, node: NodeIndex) -> bool {
        self.nodes.has_work(node)
    }

    /// Removes a node without outstanding requests, if it is not needed any more.
    pub(crate) fn retire(&mut self, node: NodeIndex) -> bool {
        !self.routes.name(node) && self.nodes.retire(node)
    }

    /// Returns the known client ports.
    pub(crate) fn client_ports(&self) -> &[String] {
        self.nodes.client_ports()
    }

    /// Returns addresses for cluster clients, those of connected nodes first.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.addresses()
    }

    /// Returns what a request with this target is waiting for, as text.
    pub(crate) fn waiting_for(&self, target: Target) -> String {
        let held = target.slot().and_then(|slot| self.slot_queues[slot.index()].retry_reason());
        let node = match target {
            Target::Slot(slot) => self.routes.owner(slot),
            Target::Any(_) => None,
        };
        match (held, node) {
            (Some(Error::Server(error)), _) => {
                format!("a node that runs it; the last one said {error}")
            }
            (Some(error), _) => error.to_string(),
            (None, Some(node)) => self.nodes.describe(node),
            (None, None) => match target {
                Target::Slot(slot) => format!("slot {slot} to have an owner"),
                Target::Any(_) => "any node".to_owned(),
            },
        }
    }

    /// Sends requests that are still in a queue to the new owners of these slots.
    fn follow(&mut self, changed: &[Slot]) {
        let mut slots = changed.to_vec();
        if !changed.is_empty() {
            for node in self.nodes.indexes() {
                let elsewhere = |routes: &RoutingTable, request: &Request| {
                    request.slot().is_some_and(|slot| routes.owner(slot) != Some(node))
                };
                self.recall(node, elsewhere, &mut slots);
            }
        }
        for slot in slots {
            self.slot_queues[slot.index()].end_pause();
            self.settle(slot);
        }
        self.nodes.push_stranded();
    }

    /// Returns requests from the queue of this node to their slot queues. Call [`Self::settle`] for their slots
    /// afterwards.
    fn recall(
        &mut self,
        node: NodeIndex,
        which: impl Fn(&RoutingTable, &Request) -> bool,
        slots: &mut Vec<Slot>,
    ) {
        for request in self.nodes.recall(node, |request| which(&self.routes, request)) {
            slots.extend(request.slot());
            self.requeue(request);
        }
    }

    /// Ends a request. Call [`Self::settle`] for its slot afterwards.
    fn conclude(&mut self, request: Request, outcome: Outcome) {
        if let Target::Slot(slot) = request.target {
            let slot_queue = &mut self.slot_queues[slot.index()];
            slot_queue.mark_returned();
            for overtaken in slot_queue.overtaken_by(&request) {
                self.counts.overtaken += 1;
                self.decided.push(overtaken.cancel());
            }
        }
        self.decided.push((request.reply_sender, outcome));
    }

    fn finish(&mut self, request: Request, outcome: Outcome) {
        let slot = request.slot();
        self.conclude(request, outcome);
        slot.into_iter().for_each(|slot| self.settle(slot));
    }

    /// Returns a request that did not run to its slot queue. Call [`Self::settle`] for its slot afterwards.
    fn requeue(&mut self, request: Request) {
        match request.target {
            Target::Slot(slot) => {
                let slot_queue = &mut self.slot_queues[slot.index()];
                slot_queue.mark_returned();
                slot_queue.hold(request);
            }
            Target::Any(port) => self.nodes.push_to_any(port, request),
        }
    }

    /// Sends the waiting requests of a slot, if possible.
    fn settle(&mut self, slot: Slot) {
        let slot_queue = &mut self.slot_queues[slot.index()];
        if !slot_queue.is_ready() {
            return;
        }
        match self.routes.owner(slot).filter(|_| !slot_queue.is_paused()) {
            Some(node) => {
                for request in slot_queue.release() {
                    slot_queue.mark_sent(node);
                    self.nodes.push(node, request);
                }
            }
            None if slot_queue.rest() => self.resting.push(slot),
            None => {}
        }
    }
}

/// Whether a write on the whole cluster may have run on a part of it: the node that forwards it replies TRYAGAIN when
/// some nodes did not answer.
fn may_have_run_partly(request: &Request, error: &ServerError) -> bool {
    request.slot().is_none() && request.access == Access::Write && error.code == "TRYAGAIN"
}
