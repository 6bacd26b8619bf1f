//! The simulated NameNode: its state machine, and a store that survives it.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, VecDeque};

use annulet_ring::{Generation, NodeRef};

use super::control_link::HashedRc;
use super::data_node::ModelDataNode;
use super::world::ModelCluster;
use crate::coordinator::{
    Coordinator, Decision, DurableState, Effect, Event, LinkId, Options, PROBE_INTERVAL_MS,
    ProbeId, ProbeOutcome, RequestId, SlotRecord,
};
use crate::message::{Load, ToNameNode, ToNode};
use crate::mutant::{self, Mutant};

/// Rounds of probes until a death must be declared, including those of the time after a start.
const PROBE_ROUNDS_MAX: usize = 40;
/// A pause that ends every back-off after a single failure, in steps that are too short for a process stall.
const WAIT_STEPS: usize = 3;
const WAIT_STEP_MS: u64 = 600;
/// The number of short pauses after which a NameNode decides again, even if members are missing.
const GATHER_STEPS_MAX: usize = 20;

/// The machine after a step, and its effects.
type StepResult = (HashedRc<Coordinator>, HashedRc<Vec<Effect>>);

thread_local! {
    /// Results of earlier steps: the same step occurs in many states.
    static DECIDED: RefCell<HashMap<u64, StepResult>> = RefCell::default();
    static STORED: RefCell<HashMap<u64, HashedRc<DurableState>>> = RefCell::default();
}

/// Clears the results, which do not hold for another mutant.
pub(super) fn forget() {
    DECIDED.with_borrow_mut(HashMap::clear);
    STORED.with_borrow_mut(HashMap::clear);
}

fn decide(coordinator: &Coordinator, now_ms: u64, event: &Event) -> StepResult {
    let mut coordinator = coordinator.clone();
    let mut effects = Vec::new();
    coordinator.step(now_ms, event.clone(), &mut effects);
    (HashedRc::new(coordinator), HashedRc::new(effects))
}

pub(super) fn options() -> Options {
    Options::default()
}

impl ModelCluster {
    /// The NameNode receives a message, stores its decision and publishes it.
    pub(super) fn take_up(&mut self, id: LinkId) {
        let is_deposed = self.links.iter().any(|link| link.id == id && link.is_deposed);
        match self.pop_up(id) {
            Some(event) if is_deposed => self.deposed_step(event),
            Some(event) => self.name_node_step(event),
            None => {}
        }
    }

    /// Starts a second NameNode on the store while the first one runs.
    pub(super) fn take_over(&mut self) {
        self.deposed = self.name_node.take();
        self.probes.clear();
        self.links.iter_mut().for_each(|link| link.is_deposed = true);
        self.name_node_start();
    }

    /// The former leader handles an event. This also stands for an earlier write of unknown outcome that reaches the store only now.
    /// One that had reached it in time is [`Self::take_up_and_crash`].
    fn deposed_step(&mut self, event: Event) {
        let Some(coordinator) = self.deposed.take() else { return };
        let (coordinator, effects) = self.decide(&coordinator, event);
        let writes = effects.iter().any(|effect| matches!(effect, Effect::Persist(_)));
        if writes && !mutant::is(Mutant::M19) {
            return self.step_down();
        }
        self.deposed = Some(coordinator);
        self.persist(&effects);
        // Its probes could only lead to further writes.
        let probes = std::mem::take(&mut self.probes);
        self.perform(&effects);
        self.probes = probes;
    }

    pub(super) fn step_down(&mut self) {
        self.deposed = None;
        self.close_links(true);
    }

    /// Closes the NameNode's end of all links of the former leader, or of the present one.
    fn close_links(&mut self, is_deposed: bool) {
        for link in self.links.iter_mut().filter(|link| link.is_deposed == is_deposed) {
            (link.name_open, link.is_deposed) = (false, false);
            link.up.clear();
        }
        self.links.retain(|link| link.node_open || link.name_open);
    }

    /// The NameNode dies while it handles a message: its decision is stored and not published, or published and not
    /// stored.
    pub(super) fn take_up_and_crash(&mut self, id: LinkId, durable: bool) {
        let (Some(event), Some(coordinator)) = (self.pop_up(id), self.name_node.clone()) else {
            return;
        };
        let (_, effects) = self.decide(&coordinator, event);
        match durable {
            true => self.persist(&effects),
            false => drop(self.perform(&effects)),
        }
        self.name_node_crash();
    }

    pub(super) fn repeat_up(&mut self, id: LinkId) {
        let Some(link) = self.links.iter_mut().find(|link| link.id == id) else { return };
        if let Some(message) = link.up.front().cloned() {
            link.up.push_front(message);
        }
    }

    fn pop_up(&mut self, id: LinkId) -> Option<Event> {
        let link = self.links.iter_mut().find(|link| link.id == id)?;
        let message = link.up.pop_front()?;
        Some(match ToNameNode::clone(&message) {
            ToNameNode::Register(registration) => Event::Registered { link: id, registration },
            message => Event::Message { link: id, message },
        })
    }

    fn decide(&mut self, coordinator: &HashedRc<Coordinator>, event: Event) -> StepResult {
        self.action_log.tell(|| format!("    NameNode hears {}", heard(&event)));
        let step = HashedRc::new((coordinator.hash_code(), self.now_ms, event));
        DECIDED.with_borrow_mut(|decided| {
            let known = decided.entry(step.hash_code());
            known.or_insert_with(|| decide(coordinator, self.now_ms, &step.2)).clone()
        })
    }

    /// Handles one event of the NameNode and carries out all effects.
    fn name_node_step(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let Some(coordinator) = self.name_node.take() else { return };
            let held_back = coordinator.are_decisions_paused();
            let (coordinator, effects) = self.decide(&coordinator, event);
            if held_back && !coordinator.are_decisions_paused() {
                self.excuse(&coordinator);
            }
            self.name_node = Some(coordinator);
            self.persist(&effects);
            events.extend(self.perform(&effects));
        }
    }

    /// Notes that the NameNode decides again. If its store is stale, and a running node did not report that in
    /// time, two nodes may serve the slot from here on, though not under one epoch.
    fn excuse(&mut self, coordinator: &Coordinator) {
        let stays_away = |node: &ModelDataNode| {
            node.running
                && !self.history.dead.contains(&node.me)
                && coordinator.is_unlinked(&node.me)
        };
        self.history.excused |= self.restored && self.nodes.iter().any(stays_away);
    }

    fn persist(&mut self, effects: &[Effect]) {
        let decisions = effects.iter().filter_map(|effect| match effect {
            Effect::Persist(decisions) => Some(decisions),
            _ => None,
        });
        let mut stored = None;
        for decision in decisions.flatten() {
            let stored = stored.get_or_insert_with(|| DurableState::clone(&self.stored));
            let before = stored.slots[self.slot].clone();
            if stored.apply(decision).is_err() {
                self.history.record_violation("R1: a decision does not fit the store");
            }
            self.check_decision(&before, decision);
        }
        if let Some(stored) = stored.map(HashedRc::new) {
            let same = |known: &mut HashMap<u64, HashedRc<DurableState>>| {
                known.entry(stored.hash_code()).or_insert(stored).clone()
            };
            self.stored = STORED.with_borrow_mut(same);
        }
    }

    /// Checks a decision when it becomes durable.
    fn check_decision(&mut self, before: &SlotRecord, decision: &Decision) {
        match decision {
            Decision::Departed(departed) if departed.dead => {
                self.history.dead.insert(departed.node.clone());
            }
            Decision::Slots { slots, record, .. } if slots.contains(self.slot) => {
                if record.epoch <= before.epoch {
                    self.history.record_violation("I3: an epoch did not rise");
                }
                let latest = self.history.latest_owner();
                self.history.issued.insert(record.epoch, record.clone());
                if latest != record.owner {
                    self.check_owner_change(latest.as_ref(), record);
                }
            }
            _ => {}
        }
    }

    /// Checks a decision when a node receives it.
    pub(super) fn check_received_decision(&mut self, boot: u8, record: SlotRecord) {
        // A decision that was in flight when the store was lost is known again.
        self.history.issued.entry(record.epoch).or_insert_with(|| record.clone());
        let first = (record.clone(), BTreeSet::new());
        let (first, hearers) = self.history.heard.entry(record.epoch).or_insert(first);
        hearers.insert(boot);
        if *first != record {
            self.history.record_violation("I3: two decisions have one epoch");
        }
    }

    /// Checks a change of owner: it requires a receipt, or that the old owner is gone.
    fn check_owner_change(&mut self, before: Option<&NodeRef>, record: &SlotRecord) {
        if let (Some(attempt), Some(owner)) = (record.attempt, &record.owner) {
            if !self.history.receipts.contains(&(attempt, owner.clone())) {
                self.history.record_violation("I4: a commit without a promise");
            }
            return;
        }
        let lives = |owner: &NodeRef| {
            !self.history.dead.contains(owner)
                && self.nodes.iter().any(|node| node.running && node.me == *owner)
        };
        // The last report of a crashed owner may bring back a commit that the history had forgotten.
        let is_lost_already = self.restored && self.history.lost.is_some();
        if before.is_some_and(lives) && !self.history.excused && !is_lost_already {
            self.history.record_violation("I5: a slot is taken from an owner that lives");
        }
        // The entries of the old owner are lost.
        self.history.lost.get_or_insert(self.history.truth);
    }

    /// Carries out the effects; returns events for the NameNode itself that result.
    fn perform(&mut self, effects: &[Effect]) -> Vec<Event> {
        let mut events = Vec::new();
        for effect in effects.iter().cloned() {
            match effect {
                Effect::Publish { links, config } => {
                    let message = HashedRc::new(ToNode::Config(config));
                    links.into_iter().for_each(|link| self.send_down(link, message.clone()));
                }
                Effect::Send { link, message } => self.send_down(link, HashedRc::new(message)),
                Effect::CloseLink(id) => {
                    if self.close_at_name_node(id) {
                        events.push(Event::LinkLost { link: id });
                    }
                }
                Effect::Probe { probe, expected, .. } => self.probes.push((probe, expected)),
                Effect::LogInfo(text) | Effect::LogWarning(text) | Effect::LogDebug(text) => {
                    self.action_log.tell(|| format!("    NameNode: {text}"))
                }
                Effect::Persist(_) | Effect::AdminReply { .. } => {}
            }
        }
        events
    }

    fn send_down(&mut self, id: LinkId, message: HashedRc<ToNode>) {
        let link = self.links.iter_mut().find(|link| link.id == id);
        if let Some(link) = link.filter(|link| link.node_open && link.name_open) {
            link.down.push_back(message);
        }
    }

    fn close_at_name_node(&mut self, id: LinkId) -> bool {
        let Some(link) = self.links.iter_mut().find(|link| link.id == id && link.name_open) else {
            return false;
        };
        link.name_open = false;
        link.up.clear();
        self.links.retain(|link| link.node_open || link.name_open);
        true
    }

    /// Closes the NameNode's end of a link.
    pub(super) fn notice_at_name_node(&mut self, id: LinkId) {
        if self.close_at_name_node(id) {
            self.name_node_step(Event::LinkLost { link: id });
        }
    }

    pub(super) fn name_node_crash(&mut self) {
        self.name_node = None;
        self.probes.clear();
        self.close_links(false);
    }

    pub(super) fn name_node_start(&mut self) {
        let mut stored = DurableState::clone(&self.stored);
        stored.generation = Generation(stored.generation.0 + 1);
        self.name_nodes += 1;
        let mut coordinator =
            Coordinator::new(stored.clone(), options(), self.name_nodes.into(), self.now_ms);
        // A real NameNode on a network waits too. Otherwise a restarted node would begin a second cluster in an empty store.
        coordinator.await_running_nodes(self.now_ms);
        self.name_node = Some(HashedRc::new(coordinator));
        self.stored = HashedRc::new(stored);
    }

    /// Answers a probe: a process at the address, or no one.
    pub(super) fn answer_probe(&mut self, probe: ProbeId) {
        let Some(index) = self.probes.iter().position(|(other, _)| *other == probe) else { return };
        let (_, expected) = self.probes.remove(index);
        let there = self.nodes.iter().find(|node| node.me.id == expected.id && node.running);
        let outcome =
            there.map_or(ProbeOutcome::Refused, |node| ProbeOutcome::Alive(node.me.clone()));
        self.name_node_step(Event::ProbeAnswered { probe, outcome });
    }

    /// Whether the NameNode does not hear this member, so that it may declare it dead.
    pub(super) fn could_die(&self, n: usize) -> bool {
        let Some(coordinator) = &self.name_node else { return false };
        coordinator.is_unlinked(&self.nodes[n].me)
    }

    /// Fails the probes of this node until it is declared dead; the others answer normally. If its slot waits, an operator forgets it.
    pub(super) fn let_die(&mut self, n: usize) {
        let victim = self.nodes[n].me.clone();
        for _ in 0..PROBE_ROUNDS_MAX {
            self.pass(PROBE_INTERVAL_MS);
            for (probe, expected) in self.probes.clone() {
                match expected == victim && self.is_running(&victim) {
                    true => {
                        self.probes.retain(|(other, _)| *other != probe);
                        let outcome = ProbeOutcome::Silent;
                        self.name_node_step(Event::ProbeAnswered { probe, outcome });
                    }
                    false => self.answer_probe(probe),
                }
            }
            if self.name_node.as_ref().is_some_and(|it| it.has_failed(&victim)) {
                self.name_node_step(Event::Forget { request: RequestId(0), id: victim.id.clone() });
            }
            if self.history.dead.contains(&victim) {
                return;
            }
        }
    }

    pub(super) fn is_running(&self, node: &NodeRef) -> bool {
        self.nodes.iter().any(|process| process.running && process.me == *node)
    }

    /// Lets all pauses end, and the time after a start; running members are heard meanwhile.
    pub(super) fn wait(&mut self) {
        let are_decisions_paused = |world: &Self| {
            world.name_node.as_ref().is_some_and(|coordinator| coordinator.are_decisions_paused())
        };
        for step in 0..GATHER_STEPS_MAX {
            if step >= WAIT_STEPS && !are_decisions_paused(self) {
                return;
            }
            self.pass(WAIT_STEP_MS);
            for (probe, _) in self.probes.clone() {
                self.answer_probe(probe);
            }
        }
    }

    /// Lets time pass, with heartbeats on all links that work.
    pub(super) fn pass(&mut self, span_ms: u64) {
        self.now_ms += span_ms;
        let working = self
            .links
            .iter()
            .filter(|link| !link.is_deposed)
            .filter(|link| link.node_open && link.name_open && self.nodes[link.node].welcomed);
        let beats: Vec<Event> = working
            .map(|link| {
                let version = self.nodes[link.node].view.version();
                let message = ToNameNode::Heartbeat { sequence: 1, version, load: Load::default() };
                Event::Message { link: link.id, message }
            })
            .collect();
        beats.into_iter().for_each(|beat| self.name_node_step(beat));
        // Answers to heartbeats have no effect here.
        for link in &mut self.links {
            link.down.retain(|message| !matches!(**message, ToNode::Grant { .. }));
        }
        self.name_node_step(Event::Tick);
    }
}

fn heard(event: &Event) -> String {
    match event {
        Event::Registered { registration, .. } => format!("REGISTER of {}", registration.node),
        Event::Message { message, .. } => {
            let (verb, body) = message.encode();
            format!("{verb} {body}")
        }
        other => format!("{other:?}"),
    }
}
