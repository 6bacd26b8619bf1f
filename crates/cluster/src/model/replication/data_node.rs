//! What a DataNode does around the pure rules: it keeps replication streams, feeds the reply gate, and raises the fence.

use std::collections::VecDeque;
use std::task::Poll;

use annulet_ring::{Epoch, NodeRef};

use super::name_node::{MigrationOrder, NAMES, Notice, Request, Topology, index};
use crate::gate::{self, Gate, GateEvent, StreamId, StreamOffset, Ticket};
use crate::model::control_link::HashedRc;
use crate::mutant::{self, Mutant};
use crate::replication::{LeaseGrants, SlotVersion};
use crate::slot::{Assignment, RecordAction, Role, Slot, SlotEffect, SlotEvent, SlotState};

/// The content of the slot: the numbers of its writes as decimal digits, the latest last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Writes(u32);

impl Writes {
    fn then(self, write: u8) -> Self {
        Self(self.0 * 10 + u32::from(write))
    }

    pub(super) fn sequence(self) -> u64 {
        self.0.checked_ilog10().map_or(0, |digits| u64::from(digits) + 1)
    }

    pub(super) fn starts_with(self, earlier: Self) -> bool {
        let later = self.sequence().checked_sub(earlier.sequence());
        later.is_some_and(|later| self.0 / 10_u32.pow(later as u32) == earlier.0)
    }
}

/// A record of a replication stream. `base` is the owner's content before it; a replica learns only its sequence number.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) enum Record {
    Attach {
        term: Epoch,
        base_term: Option<Epoch>,
        base: Writes,
        began: Epoch,
    },
    Changes {
        term: Epoch,
        base: Writes,
        write: u8,
    },
    /// The record of a read without a lease.
    Empty,
}

/// The replication stream to one node.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Stream {
    pub(super) peer: Option<NodeRef>,
    /// The records that are not acknowledged.
    pub(super) records: Vec<Record>,
    /// The number of records that the peer has handled without an acknowledgement.
    pub(super) handled: usize,
    pub(super) has_lease: bool,
    /// The id of the stream at the gate, while replies wait for the peer.
    id: Option<StreamId>,
    /// The offset before the first of `records`. Each record counts as one byte.
    acknowledged: u64,
}

impl Stream {
    /// Returns whether replies wait for the peer.
    pub(super) fn is_awaited(&self) -> bool {
        self.id.is_some()
    }
}

/// A reply that shows the content of the slot.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Reply {
    pub(super) content: Writes,
    /// What clients had seen when the command ran.
    pub(super) seen_before: Writes,
    /// The epoch at which the content had last become empty.
    pub(super) began: Epoch,
}

/// One process of a DataNode.
#[derive(Debug, Clone, Hash)]
pub(super) struct ReplicatingNode {
    pub(super) me: NodeRef,
    pub(super) topology: HashedRc<Topology>,
    pub(super) slot: Slot,
    pub(super) content: Writes,
    term: Epoch,
    pub(super) streams: [Stream; NAMES.len()],
    pub(super) gate: Gate<Reply>,
    /// The id of the latest stream.
    last_stream_id: StreamId,
    /// The replies that have passed the gate in the present step.
    pub(super) released: Vec<Reply>,
    /// The leases since time last passed; all are granted at time 0.
    pub(super) grants: LeaseGrants,
    /// The topology version of the latest promotion.
    fence: u64,
    pub(super) migration: Option<MigrationOrder>,
    pub(super) inbox: VecDeque<Notice>,
    pub(super) outbox: VecDeque<Request>,
    pub(super) violation: Option<&'static str>,
}

impl ReplicatingNode {
    pub(super) fn new(me: NodeRef) -> Self {
        Self {
            me,
            topology: HashedRc::new(Topology::default()),
            slot: Slot::default(),
            content: Writes::default(),
            term: Epoch::default(),
            streams: Default::default(),
            gate: Gate::default(),
            last_stream_id: 0,
            released: Vec::new(),
            grants: LeaseGrants::default(),
            fence: 0,
            migration: None,
            inbox: VecDeque::new(),
            outbox: VecDeque::new(),
            violation: None,
        }
    }

    /// Whether the node has begun a term and has not heard of its end.
    fn leads(&self) -> bool {
        self.slot.serves() || matches!(self.slot.state(), SlotState::InDoubt { .. })
    }

    /// Handles one event of the slot, with its effects. Returns false if it was refused.
    pub(super) fn step(&mut self, event: SlotEvent) -> bool {
        let mut effects = Vec::new();
        let led = self.leads();
        let base_term = match *self.slot.state() {
            SlotState::Promoting { term } => term,
            _ => None,
        };
        self.slot.step(event, &mut effects);
        for effect in &effects {
            match effect {
                SlotEffect::DropData => self.content = Writes::default(),
                SlotEffect::Deposed => self.revoke_replies(),
                SlotEffect::Fence => {
                    self.fence = self.topology.version;
                    self.grants.fence(self.fence);
                }
                SlotEffect::ImportLost => {
                    self.violation = Some("I4: an owner does not hold its import")
                }
                SlotEffect::StartLog
                | SlotEffect::StopLog
                | SlotEffect::Wake
                | SlotEffect::Refuse => {}
            }
        }
        self.migration.take_if(|order| order.epoch < self.slot.epoch());
        if !self.leads() {
            self.term = Epoch::default();
            (0..NAMES.len()).for_each(|peer| self.stop_waiting_for(peer));
        } else if !led || effects.contains(&SlotEffect::DropData) {
            self.begin_term(base_term);
        }
        !effects.contains(&SlotEffect::Refuse)
    }

    /// Handles the next message of the NameNode.
    pub(super) fn hear(&mut self) {
        match self.inbox.pop_front() {
            Some(Notice::Config(topology)) => self.configure(topology),
            Some(Notice::Migrate(order)) => self.migration = Some(order),
            None => {}
        }
        self.start_export();
    }

    fn configure(&mut self, topology: HashedRc<Topology>) {
        let before = std::mem::replace(&mut self.topology, topology.clone());
        let replicas = &topology.record.replicas;
        self.step(SlotEvent::config(&topology.record, &self.me));
        for peer in 0..NAMES.len() {
            if self.streams[peer].peer.as_ref().is_some_and(|it| !replicas.contains(it)) {
                self.stop_waiting_for(peer);
            }
        }
        let has_added = replicas.iter().any(|it| !before.record.replicas.contains(it));
        if self.leads() && has_added && self.term < self.slot.epoch() {
            self.begin_term(None);
        }
    }

    /// Starts the migration that the NameNode has asked for, unless the slot waits for its activation.
    pub(super) fn start_export(&mut self) {
        if let Some(MigrationOrder { attempt, target, epoch, .. }) = self.migration.clone() {
            self.step(SlotEvent::StartExport { attempt, target, epoch });
        }
    }

    fn begin_term(&mut self, base_term: Option<Epoch>) {
        self.term = self.slot.epoch();
        for replica in &self.topology.clone().record.replicas {
            let peer = index(replica);
            if self.streams[peer].peer.as_ref() != Some(replica) {
                self.stop_waiting_for(peer);
                self.streams[peer] = Stream { peer: Some(replica.clone()), ..Stream::default() };
            }
            if !self.streams[peer].is_awaited() {
                self.open_stream(peer);
            }
        }
        let began = self.topology.record.began;
        self.append(Record::Attach { term: self.term, base_term, base: self.content, began });
    }

    fn append(&mut self, record: Record) {
        self.streams.iter_mut().filter(|it| it.is_awaited()).for_each(|it| it.records.push(record));
    }

    fn tell_gate(&mut self, event: GateEvent) {
        // The client of a reply that fails sees nothing of the slot.
        self.gate.step(event, |reply, outcome| self.released.extend(outcome.map(|()| reply)));
    }

    fn open_stream(&mut self, peer: usize) {
        self.last_stream_id += 1;
        self.streams[peer].id = Some(self.last_stream_id);
        self.streams[peer].acknowledged = 0;
        self.tell_gate(GateEvent::StreamOpened(self.last_stream_id));
    }

    /// Closes a stream at the gate. Its records may still arrive, as they do in a stream that has other slots.
    pub(super) fn stop_waiting_for(&mut self, peer: usize) {
        self.streams[peer].has_lease = false;
        if let Some(stream) = self.streams[peer].id.take() {
            self.tell_gate(GateEvent::StreamClosed { stream, log_position: 0 });
        }
    }

    /// Fails the held replies, and detaches the replicas.
    fn revoke_replies(&mut self) {
        for stream in self.streams.each_ref().map(|it| it.id).into_iter().flatten() {
            self.tell_gate(GateEvent::Revoked { stream, generation: 1 });
        }
        (0..NAMES.len()).for_each(|peer| self.stop_waiting_for(peer));
    }

    /// Starts a new gate if no ticket is left, so that states which differ only in past ids and offsets count as one state.
    pub(super) fn forget_history(&mut self) {
        if self.gate.waiter_count() == 0 {
            self.gate = Gate::default();
            self.last_stream_id = 0;
            for peer in 0..NAMES.len() {
                self.streams[peer].acknowledged = 0;
                if self.streams[peer].is_awaited() {
                    self.open_stream(peer);
                }
            }
        }
    }

    /// Whether all in-sync replicas have acknowledged all records.
    pub(super) fn is_replicated(&self) -> bool {
        self.streams.iter().all(|it| !it.is_awaited() || it.records.is_empty())
    }

    /// Runs a read, or the write with this number, and gives its reply to the gate.
    pub(super) fn execute(&mut self, write: Option<u8>, seen_before: Writes) {
        if let Some(write) = write {
            self.append(Record::Changes { term: self.term, base: self.content, write });
            self.content = self.content.then(write);
        }
        let has_all_leases = || self.streams.iter().all(|it| !it.is_awaited() || it.has_lease);
        let needs_confirmation = gate::needs_confirmation(write.is_some(), has_all_leases);
        if needs_confirmation {
            self.append(Record::Empty);
        }
        let mut ticket = Ticket::default();
        let waits = write.is_some() || needs_confirmation || !mutant::is(Mutant::M9);
        for it in self.streams.iter().filter(|it| waits && !it.records.is_empty()) {
            let offset = it.acknowledged + it.records.len() as u64;
            if let Some(stream) = it.id {
                ticket.wait_for_replica(StreamOffset { stream, generation: 0, offset });
            }
        }
        let reply = Reply { content: self.content, seen_before, began: self.topology.record.began };
        if self.gate.check_or_wait(&ticket, || reply) == Poll::Ready(Ok(())) {
            self.released.push(reply);
        }
    }

    /// Handles a record as a replica.
    pub(super) fn follow(&mut self, record: Record) -> RecordAction {
        let (action, base, write) = match record {
            Record::Empty => return RecordAction::Skip,
            Record::Attach { term, base_term, base, began } => {
                let role = Role::Replica;
                let failover = Epoch::default();
                self.step(SlotEvent::Config(Assignment {
                    epoch: term,
                    role,
                    attempt: None,
                    began,
                    failover,
                }));
                let version = SlotVersion { term: base_term, sequence: base.sequence() };
                (self.slot.attach(term, version, self.content.sequence()), base, None)
            }
            Record::Changes { term, base, write } => (
                self.slot.check_record(term, base.sequence(), self.content.sequence()),
                base,
                Some(write),
            ),
        };
        if action == RecordAction::Apply {
            if self.content != base {
                self.violation = Some("R17: copies with equal versions differ");
            }
            self.content = write.map_or(self.content, |write| self.content.then(write));
        }
        action
    }

    /// Handles the acknowledgement of all records that a peer has handled.
    pub(super) fn acknowledged(&mut self, peer: usize) {
        let stream = &mut self.streams[peer];
        stream.acknowledged +=
            stream.records.drain(..std::mem::take(&mut stream.handled)).count() as u64;
        stream.has_lease = stream.is_awaited();
        if let Stream { id: Some(stream), acknowledged: offset, .. } = *stream {
            self.tell_gate(GateEvent::Acknowledged { stream, offset });
        }
    }

    /// Ends the leases that the node holds and those that it has granted.
    pub(super) fn expire_leases(&mut self) {
        self.streams.iter_mut().for_each(|stream| stream.has_lease = false);
        self.grants = LeaseGrants::default();
        self.grants.fence(self.fence);
    }

    /// Queues a message for the NameNode, unless the same one is waiting.
    pub(super) fn request(&mut self, request: Request) {
        if !self.outbox.contains(&request) {
            self.outbox.push_back(request);
        }
    }
}
