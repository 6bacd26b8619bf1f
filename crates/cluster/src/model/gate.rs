//! A model check of the [reply gate](crate::gate) alone, with two replication streams and a log.
//!
//! The [model of replication](super::replication) runs the gate inside a cluster, but has no disk and checks each ticket at once. This
//! model adds what that one leaves out: the log, merged tickets, and any delay between a command and the check of its ticket.
//!
//! Each reply keeps a plain list of what it still lacks. The verdict of the gate has to agree with that list in every state.

use std::task::Poll;

use super::control_link::ActionLog;
use super::explore::TransitionSystem;
use super::tests::{assert_found, assert_no_violation, search_from};
use crate::gate::{Gate, GateEvent, LogState, NotAcknowledged, StreamOffset, Ticket};
use crate::mutant::{self, Mutant};

const STATES_MAX: usize = 2_000_000;

/// An owner with its gate. Its streams have the indices 0 and 1, and the ids 1 and 2.
#[derive(Debug, Clone, Hash)]
struct Owner {
    /// A waiter is the index of its reply.
    gate: Gate<usize>,
    streams: [ModelStream; 2],
    /// The position after the latest record in the log.
    log_end: u64,
    log: LogState,
    /// A reply is `None` once it has been answered or merged into another one.
    replies: Vec<Option<HeldReply>>,
    writes_left: u8,
    faults_left: u8,
    violation: Option<&'static str>,
    action_log: ActionLog,
}

#[derive(Debug, Clone, Copy, Default, Hash)]
struct ModelStream {
    end: u64,
    acknowledged: u64,
    generation: u64,
    is_unresponsive: bool,
    is_closed: bool,
}

#[derive(Debug, Clone, Default, Hash)]
struct HeldReply {
    ticket: Ticket,
    is_waiting: bool,
    /// The records of the reply's commands, each as the index of its stream and its offset.
    records: Vec<(usize, u64)>,
    /// The positions of the commands' records in the log.
    logged: Vec<u64>,
    /// The streams that were closed before they had acknowledged a record, with the position of the removal in the log.
    removals: Vec<(usize, u64)>,
    is_revoked: bool,
}

#[derive(Debug, Clone, Copy)]
enum Action {
    /// A command writes to a slot that has replicas on these streams.
    Write(&'static [usize]),
    /// The second reply is sent together with the first.
    Merge(usize, usize),
    /// The task of a reply checks its ticket, and waits.
    Poll(usize),
    Acknowledge(usize),
    /// An unresponsive replica answers again, but has applied no further record.
    Resume(usize),
    WriteLog,
    FallSilent(usize),
    Revoke(usize),
    Close(usize),
    FailDisk,
}

impl Owner {
    fn new(writes: u8, faults: u8) -> Self {
        let mut owner = Self {
            gate: Gate::default(),
            streams: Default::default(),
            log_end: 0,
            log: LogState::default(),
            replies: Vec::new(),
            writes_left: writes,
            faults_left: faults,
            violation: None,
            action_log: ActionLog::default(),
        };
        (1..=2).for_each(|stream| owner.step(GateEvent::StreamOpened(stream)));
        owner
    }

    fn step(&mut self, event: GateEvent) {
        let mut released = Vec::new();
        self.gate.step(event, |index, outcome| released.push((index, outcome)));
        released.into_iter().for_each(|(index, outcome)| self.answer(index, outcome));
    }

    /// Sends a reply or its error, and checks that this was right.
    fn answer(&mut self, index: usize, outcome: Result<(), NotAcknowledged>) {
        let reply = self.replies[index].take().expect("a reply is answered once");
        if outcome.is_ok() && !self.is_durable(&reply) {
            self.violation = Some("R7: a reply is sent although its write can be undone");
        } else if outcome.is_err() && !self.must_fail(&reply) {
            self.violation = Some("a reply fails without a cause");
        }
    }

    /// Returns the streams whose replicas lack a record of the reply, unless their removal is in the log.
    fn lacking_streams(&self, reply: &HeldReply) -> impl Iterator<Item = &ModelStream> {
        let is_removed = |index| {
            reply
                .removals
                .iter()
                .any(|&(it, position)| it == index && position <= self.log.position)
        };
        let lacks = move |&&(index, offset): &&(usize, u64)| {
            self.streams[index].acknowledged < offset && !is_removed(index)
        };
        reply.records.iter().filter(lacks).map(|(index, _)| &self.streams[*index])
    }

    fn is_durable(&self, reply: &HeldReply) -> bool {
        !reply.is_revoked
            && self.lacking_streams(reply).next().is_none()
            && reply.logged.iter().all(|position| *position <= self.log.position)
    }

    fn must_fail(&self, reply: &HeldReply) -> bool {
        let lacks_log = reply.logged.iter().any(|position| *position > self.log.position)
            || self.lacking_streams(reply).any(|it| it.is_closed);
        let lacks_silent_replica = self.lacking_streams(reply).any(|it| it.is_unresponsive);
        reply.is_revoked || if lacks_log { self.log.has_failed } else { lacks_silent_replica }
    }

    fn held_on(&mut self, stream: usize) -> impl Iterator<Item = &mut HeldReply> {
        let replies = self.replies.iter_mut().flatten();
        replies.filter(move |reply| reply.records.iter().any(|(index, _)| *index == stream))
    }

    fn write(&mut self, indices: &[usize]) {
        self.writes_left -= 1;
        self.log_end += 1;
        let mut reply = HeldReply { logged: vec![self.log_end], ..HeldReply::default() };
        reply.ticket.wait_for_log(self.log_end);
        for &index in indices {
            let stream = &mut self.streams[index];
            stream.end += 1;
            reply.records.push((index, stream.end));
            let generation = stream.generation;
            let record = StreamOffset { stream: index as u64 + 1, generation, offset: stream.end };
            reply.ticket.wait_for_replica(record);
        }
        self.replies.push(Some(reply));
    }

    fn perform(&mut self, action: Action) {
        use Action::{Close, FailDisk, FallSilent, Revoke};
        self.faults_left -=
            u8::from(matches!(action, FallSilent(_) | Revoke(_) | Close(_) | FailDisk));
        match action {
            Action::Write(indices) => self.write(indices),
            Action::Merge(first, second) => {
                let second = self.replies[second].take().expect("it is held");
                let first = self.replies[first].as_mut().expect("it is held");
                first.ticket.merge(&second.ticket);
                first.records.extend(second.records);
                first.logged.extend(second.logged);
                first.removals.extend(second.removals);
                first.is_revoked |= second.is_revoked;
            }
            Action::Poll(index) => {
                let reply = self.replies[index].as_mut().expect("it is held");
                match self.gate.check_or_wait(&reply.ticket, || index) {
                    Poll::Ready(outcome) => self.answer(index, outcome),
                    Poll::Pending => reply.is_waiting = true,
                }
            }
            Action::Acknowledge(index) | Action::Resume(index) => {
                self.streams[index].acknowledged +=
                    u64::from(matches!(action, Action::Acknowledge(_)));
                self.streams[index].is_unresponsive = false;
                let offset = self.streams[index].acknowledged;
                self.step(GateEvent::Acknowledged { stream: index as u64 + 1, offset });
            }
            Action::WriteLog => {
                self.log = LogState { position: self.log.position + 1, has_failed: false };
                self.step(GateEvent::LogProgress(self.log));
            }
            FallSilent(index) => {
                self.streams[index].is_unresponsive = true;
                self.step(GateEvent::Unresponsive(index as u64 + 1));
            }
            Revoke(index) => {
                self.streams[index].generation += 1;
                self.held_on(index).for_each(|reply| reply.is_revoked = true);
                let generation = self.streams[index].generation;
                self.step(GateEvent::Revoked { stream: index as u64 + 1, generation });
            }
            Close(index) => {
                self.streams[index].is_closed = true;
                self.log_end += 1;
                let log_position = self.log_end;
                self.held_on(index).for_each(|reply| reply.removals.push((index, log_position)));
                self.step(GateEvent::StreamClosed { stream: index as u64 + 1, log_position });
            }
            FailDisk => {
                self.log.has_failed = true;
                self.step(GateEvent::LogProgress(self.log));
            }
        }
    }
}

impl TransitionSystem for Owner {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        for indices in [&[0][..], &[0, 1]] {
            if self.writes_left > 0 && indices.iter().all(|it| !self.streams[*it].is_closed) {
                actions.push(Action::Write(indices));
            }
        }
        let is_unchecked = |it: &usize| self.replies[*it].as_ref().is_some_and(|it| !it.is_waiting);
        let unchecked: Vec<_> = (0..self.replies.len()).filter(is_unchecked).collect();
        actions.extend(unchecked.iter().map(|index| Action::Poll(*index)));
        actions.extend(unchecked.windows(2).map(|pair| Action::Merge(pair[0], pair[1])));
        actions.extend((self.log.position < self.log_end).then_some(Action::WriteLog));
        actions.extend((self.faults_left > 0).then_some(Action::FailDisk));
        for (index, stream) in self.streams.iter().enumerate() {
            // An acknowledgement may arrive after the stream was closed.
            actions
                .extend((stream.acknowledged < stream.end).then_some(Action::Acknowledge(index)));
            actions.extend(stream.is_unresponsive.then_some(Action::Resume(index)));
            if self.faults_left > 0 && !stream.is_closed {
                actions.extend(
                    [Action::FallSilent, Action::Revoke, Action::Close].map(|it| it(index)),
                );
            }
        }
        actions
    }

    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        next.action_log.tell(|| format!("{action:?}"));
        next.perform(*action);
        next
    }

    fn fault(&self) -> Option<String> {
        let is_overdue =
            |it: &HeldReply| it.is_waiting && (self.must_fail(it) || self.is_durable(it));
        let overdue = self.replies.iter().flatten().any(is_overdue);
        self.violation
            .or(overdue.then_some("a reply waits although its fate is known"))
            .map(str::to_owned)
    }

    /// Every reply is durable once all records are acknowledged, and [`Self::fault`] finds a durable reply that still waits.
    fn liveness_violation(&self) -> Option<String> {
        None
    }

    fn with_action_log(&self) -> Self {
        let mut owner = self.clone();
        owner.action_log.begin();
        owner
    }

    fn action_log(&self) -> Vec<String> {
        self.action_log.lines()
    }
}

#[test]
fn the_gate_sends_exactly_the_durable_replies_in_every_order_of_events() {
    for (writes, faults) in [(2, 3), (3, 1)] {
        let name = format!("the gate, {writes} writes, {faults} faults");
        let report = search_from(&name, &Owner::new(writes, faults), STATES_MAX);
        assert_no_violation(&report);
        assert!(report.complete, "there are more than {STATES_MAX} states");
    }
}

#[test]
fn every_mutant_of_the_gate_is_found() {
    let mutants = [
        (Mutant::M20, "a reply waits"),
        (Mutant::M22, "R7"),
        (Mutant::M23, "a reply waits"),
        (Mutant::M24, "a reply waits"),
        (Mutant::M25, "a reply waits"),
        (Mutant::M26, "a reply waits"),
    ];
    for (mutant, violation) in mutants {
        mutant::choose(Some(mutant));
        let report = search_from(&format!("{mutant:?}"), &Owner::new(2, 1), STATES_MAX);
        mutant::choose(None);
        assert_found(mutant, report, violation);
    }
}
