//! The simulated DataNode: its state machines, as far as one slot needs it.

use std::collections::VecDeque;

use annulet_ring::{NodeRef, SlotSet};

use super::control_link::{HashedRc, SlotContent};
use super::migration_stream::{MigrationStream, ToTarget};
use super::world::ModelCluster;
use crate::coordinator::{LinkId, SlotRecord};
use crate::message::{
    AbortCause, AttemptId, Config, MigrationOrder, Refusal, Registration, SlotsAtEpoch, ToNameNode,
    ToNode,
};
use crate::migration::{MigrationEffect, MigrationEvent, MigrationPhase, MigrationSource};
use crate::slot::{Slot, SlotEffect, SlotEvent, SlotState};
use crate::view::View;

#[derive(Debug, Clone, Hash)]
pub(super) struct ModelDataNode {
    /// Unique number of the process; unlike an incarnation a mutant cannot change it.
    pub(super) boot: u8,
    pub(super) me: NodeRef,
    pub(super) running: bool,
    pub(super) link: Option<LinkId>,
    pub(super) welcomed: bool,
    /// Messages that wait for a link.
    pub(super) outbox: VecDeque<HashedRc<ToNameNode>>,
    pub(super) view: HashedRc<View>,
    pub(super) slot: Slot,
    pub(super) content: SlotContent,
    pub(super) log: Option<SlotContent>,
    pub(super) outgoing: Vec<OutgoingMigration>,
}

/// A batch that is being sent.
#[derive(Debug, Clone, Hash)]
pub(super) struct OutgoingMigration {
    pub(super) batch: MigrationSource,
    groups: HashedRc<Vec<SlotsAtEpoch>>,
    stream: u32,
    /// Copied and not sent yet.
    unsent: SlotContent,
    sent: SlotContent,
}

impl ModelDataNode {
    pub(super) fn new(boot: u8, me: NodeRef) -> Self {
        Self {
            boot,
            me,
            running: true,
            link: None,
            welcomed: false,
            outbox: VecDeque::new(),
            view: HashedRc::new(View::default()),
            slot: Slot::default(),
            content: SlotContent::default(),
            log: None,
            outgoing: Vec::new(),
        }
    }

    pub(super) fn write(&mut self, write: u8) {
        self.content.push(write);
        if let Some(log) = &mut self.log {
            log.push(write);
        }
    }

    /// Returns the slots grouped by their epochs on this node; only `moving` has a state machine.
    fn groups(&self, slots: &SlotSet, moving: annulet_ring::Slot) -> Vec<SlotsAtEpoch> {
        let mut groups: Vec<SlotsAtEpoch> = Vec::new();
        for slot in slots.iter() {
            let epoch = if slot == moving { self.slot.epoch() } else { self.view.epoch(slot) };
            match groups.iter_mut().find(|group| group.epoch == epoch) {
                Some(group) => drop(group.slots.insert(slot)),
                None => groups.push(SlotsAtEpoch { slots: SlotSet::from_iter([slot]), epoch }),
            }
        }
        groups
    }

    pub(super) fn registration(&self) -> Registration {
        let known = self.view.version() > 0;
        Registration {
            disk: None,
            large_slots: Vec::new(),
            unix_ms: None,
            cluster_id: known.then(ModelCluster::cluster_id),
            hash_seed: known.then_some(0),
            epoch_max: self.view.epoch_max(),
            generation_max: self.view.generation(),
            instance: self.view.instance(),
            timelines: self.view.timelines().clone(),
            version: self.view.version(),
            known: self.view.decisions(),
            members: self.view.members().to_vec(),
            settings: self.view.settings().clone(),
            ..ModelCluster::registration(&self.me)
        }
    }
}

impl ModelCluster {
    pub(super) fn failed(reason: &str) -> MigrationEvent {
        MigrationEvent::Failed { reason: reason.to_owned(), cause: AbortCause::Other }
    }

    /// Handles one event of the slot, with its effects. False: it was refused.
    pub(super) fn slot_event(&mut self, n: usize, event: SlotEvent) -> bool {
        let node = &mut self.nodes[n];
        let mut effects = Vec::new();
        let said = format!("{event:?}");
        node.slot.step(event, &mut effects);
        let slot = &node.slot;
        let content = node.content;
        self.action_log.tell(|| {
            format!("    {}: {said} -> {effects:?}; {slot:?} with {:x}", node.me, content.digest())
        });
        for effect in &effects {
            match effect {
                SlotEffect::StartLog => node.log = Some(SlotContent::default()),
                SlotEffect::StopLog => node.log = None,
                SlotEffect::DropData => node.content = SlotContent::default(),
                SlotEffect::ImportLost => {
                    self.history
                        .record_violation("I4: an owner does not hold the import of its attempt");
                }
                SlotEffect::Deposed | SlotEffect::Fence | SlotEffect::Wake | SlotEffect::Refuse => {
                }
            }
        }
        !effects.contains(&SlotEffect::Refuse)
    }

    /// Sends a message on the control link, or keeps it for the next one.
    fn tell_name_node(&mut self, n: usize, message: ToNameNode) {
        let message = HashedRc::new(message);
        let node = &mut self.nodes[n];
        let link = self.links.iter_mut().find(|link| Some(link.id) == node.link);
        match link.filter(|_| node.welcomed) {
            Some(link) if link.name_open => link.up.push_back(message),
            Some(_) => {}
            None => node.outbox.push_back(message),
        }
    }

    /// Handles a message of the NameNode.
    pub(super) fn handle_message(&mut self, n: usize, message: &ToNode) {
        let me = &self.nodes[n].me;
        self.action_log.tell(|| format!("    {me} hears {}", message.encode().0));
        match message {
            ToNode::Welcome { config, .. } => {
                if config.as_ref().is_none_or(|config| self.configure(n, config)) {
                    self.nodes[n].welcomed = true;
                    for outgoing in self.nodes[n].outgoing.clone() {
                        let attempt = outgoing.batch.attempt();
                        if self.is_in_doubt(n, attempt) {
                            let slots = outgoing.groups.to_vec();
                            self.tell_name_node(n, ToNameNode::Query { attempt, slots });
                        }
                    }
                    for message in std::mem::take(&mut self.nodes[n].outbox) {
                        self.tell_name_node(n, ToNameNode::clone(&message));
                    }
                }
            }
            ToNode::Config(config) => drop(self.configure(n, config)),
            ToNode::Migrate(MigrationOrder { attempt, target, slots, .. }) => {
                self.start(n, *attempt, target, slots)
            }
            ToNode::Refused { refusal: Refusal::DeclaredDead, .. } => self.rejoin_empty(n),
            ToNode::Refused { .. } => self.leave_link(n),
            ToNode::Grant { .. }
            | ToNode::Leaving { .. }
            | ToNode::Changed { .. }
            | ToNode::ListRestored
            | ToNode::Discard { .. }
            | ToNode::Drained => {}
        }
        self.settle(n);
    }

    fn configure(&mut self, n: usize, config: &Config) -> bool {
        let Ok(view) = self.nodes[n].view.apply(config) else {
            self.leave_link(n);
            return false;
        };
        let change = config.slots.iter().find(|change| change.slots.contains(self.slot));
        if let Some(change) = change {
            let boot = self.nodes[n].boot;
            let record = SlotRecord::from(change);
            self.check_received_decision(boot, record);
            let event = SlotEvent::config(change, &self.nodes[n].me);
            self.slot_event(n, event);
        }
        self.nodes[n].view = HashedRc::new(view);
        true
    }

    /// Starts over after having been declared dead: with a new incarnation, empty.
    fn rejoin_empty(&mut self, n: usize) {
        self.leave_link(n);
        self.incarnations += 1;
        let node = &mut self.nodes[n];
        node.me.inc = annulet_ring::Incarnation(self.incarnations.into());
        node.slot = Slot::new(node.slot.epoch(), SlotState::None);
        (node.content, node.log) = (SlotContent::default(), None);
    }

    /// Closes the node's end of the link. Batches that are not in doubt are aborted.
    pub(super) fn leave_link(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.welcomed = false;
        let Some(id) = node.link.take() else { return };
        if let Some(link) = self.links.iter_mut().find(|link| link.id == id) {
            link.node_open = false;
            link.down.clear();
        }
        self.links.retain(|link| link.node_open || link.name_open);
        for attempt in self.attempts(n) {
            self.step_migration(n, attempt, ModelCluster::failed("no link"));
        }
    }

    fn attempts(&self, n: usize) -> Vec<AttemptId> {
        self.nodes[n].outgoing.iter().map(|outgoing| outgoing.batch.attempt()).collect()
    }

    fn start(&mut self, n: usize, attempt: AttemptId, target: &NodeRef, slots: &SlotSet) {
        // Batches of other slots, which follow a death, never end; they are not part of the model.
        if !slots.contains(self.slot) || self.attempts(n).contains(&attempt) {
            return;
        }
        let mut migration_effects = Vec::new();
        let node = &self.nodes[n];
        let outgoing = OutgoingMigration {
            batch: MigrationSource::new(
                attempt,
                target.clone(),
                self.now_ms,
                &mut migration_effects,
            ),
            groups: HashedRc::new(node.groups(slots, self.slot)),
            stream: 0,
            unsent: SlotContent::default(),
            sent: SlotContent::default(),
        };
        self.nodes[n].outgoing.push(outgoing);
        self.run_effects(n, attempt, migration_effects);
    }

    /// Handles one event of a batch, with its effects.
    pub(super) fn step_migration(&mut self, n: usize, attempt: AttemptId, event: MigrationEvent) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut outgoing = self.nodes[n].outgoing.iter_mut();
            let Some(outgoing) = outgoing.find(|outgoing| outgoing.batch.attempt() == attempt)
            else {
                return;
            };
            let now_ms = match event {
                MigrationEvent::Tick => outgoing.batch.wake_ms().unwrap_or(self.now_ms),
                _ => self.now_ms,
            };
            let mut migration_effects = Vec::new();
            outgoing.batch.step(now_ms, event.clone(), &mut migration_effects);
            let me = &self.nodes[n].me;
            self.action_log
                .tell(|| format!("    {me}: batch {attempt}: {event:?} -> {migration_effects:?}"));
            events.extend(self.run_effects(n, attempt, migration_effects));
        }
        self.nodes[n].outgoing.retain(|outgoing| *outgoing.batch.phase() != MigrationPhase::Done);
    }

    fn run_effects(
        &mut self,
        n: usize,
        attempt: AttemptId,
        migration_effects: Vec<MigrationEffect>,
    ) -> Vec<MigrationEvent> {
        let index =
            self.nodes[n].outgoing.iter().position(|outgoing| outgoing.batch.attempt() == attempt);
        let Some(index) = index else { return Vec::new() };
        migration_effects
            .into_iter()
            .filter_map(|migration_effect| self.run_effect(n, index, migration_effect))
            .collect()
    }

    fn run_effect(
        &mut self,
        n: usize,
        at: usize,
        effect: MigrationEffect,
    ) -> Option<MigrationEvent> {
        let outgoing = self.nodes[n].outgoing[at].clone();
        let attempt = outgoing.batch.attempt();
        let target = outgoing.batch.target().clone();
        let meanwhile = || Some(ModelCluster::failed("decided about meanwhile"));
        match effect {
            MigrationEffect::Connect => self.connect(n, at),
            MigrationEffect::Export => {
                let group = outgoing.groups.iter().find(|group| group.slots.contains(self.slot));
                let epoch = group.map(|group| group.epoch).unwrap_or_default();
                if !self.slot_event(n, SlotEvent::StartExport { attempt, target, epoch }) {
                    return meanwhile();
                }
                self.nodes[n].outgoing[at].unsent = self.nodes[n].content;
                Some(MigrationEvent::Exported)
            }
            MigrationEffect::SendChanges { mark } => {
                let copies = matches!(
                    self.nodes[n].slot.state(),
                    SlotState::Exporting { attempt: under_way, .. } if *under_way == attempt
                );
                if !copies {
                    return meanwhile();
                }
                let changes = self.take_changes(n, at);
                self.send_to_target(&outgoing, ToTarget::Changes { changes, mark });
                None
            }
            MigrationEffect::Admit => Some(MigrationEvent::Admitted),
            MigrationEffect::Withdraw => None,
            MigrationEffect::Freeze => {
                if !self.slot_event(n, SlotEvent::Freeze { attempt }) {
                    return meanwhile();
                }
                let changes = self.take_changes(n, at);
                let digest = self.nodes[n].outgoing[at].sent.digest();
                self.send_to_target(&outgoing, ToTarget::Fin { changes, digest });
                Some(MigrationEvent::Finished { digest })
            }
            MigrationEffect::PrepareCommit => Some(MigrationEvent::Prepared {
                all: self.slot_event(n, SlotEvent::PrepareCommit { attempt }),
            }),
            MigrationEffect::Commit => {
                let slots = outgoing.groups.to_vec();
                self.tell_name_node(n, ToNameNode::Commit { attempt, target, slots });
                None
            }
            MigrationEffect::Query => {
                if self.is_in_doubt(n, attempt) {
                    let slots = outgoing.groups.to_vec();
                    self.tell_name_node(n, ToNameNode::Query { attempt, slots });
                    return None;
                }
                Some(MigrationEvent::Decided { committed: !self.nodes[n].slot.serves() })
            }
            MigrationEffect::Abort { reason, cause } => {
                let was_frozen = matches!(
                    self.nodes[n].slot.state(),
                    SlotState::Frozen { attempt: under_way, .. } if *under_way == attempt
                );
                self.slot_event(n, SlotEvent::Cancel { attempt });
                self.send_to_target(&outgoing, ToTarget::Cancel);
                self.close(&outgoing);
                self.tell_name_node(n, ToNameNode::Abort { attempt, reason, cause });
                if was_frozen {
                    let slots = outgoing.groups.to_vec();
                    self.tell_name_node(n, ToNameNode::Query { attempt, slots });
                }
                None
            }
            MigrationEffect::End { .. } => {
                self.close(&outgoing);
                None
            }
        }
    }

    fn connect(&mut self, n: usize, index: usize) -> Option<MigrationEvent> {
        let outgoing = &self.nodes[n].outgoing[index];
        let attempt = outgoing.batch.attempt();
        let target = outgoing.batch.target();
        let group = outgoing.groups.iter().find(|group| group.slots.contains(self.slot));
        let epoch = group.map(|group| group.epoch).unwrap_or_default();
        let listens = |node: &ModelDataNode| node.running && node.me == *target;
        let Some(to) = self.nodes.iter().position(listens) else {
            return Some(ModelCluster::failed("nobody there"));
        };
        self.streams_made += 1;
        let mut stream = MigrationStream::new(self.streams_made, attempt, n, to);
        stream.send_to_target(ToTarget::Learn { attempt, epoch });
        self.nodes[n].outgoing[index].stream = stream.id;
        self.streams.push(stream);
        None
    }

    fn take_changes(&mut self, n: usize, index: usize) -> SlotContent {
        let node = &mut self.nodes[n];
        let mut changes = std::mem::take(&mut node.outgoing[index].unsent);
        changes.append(node.log.replace(SlotContent::default()).unwrap_or_default());
        node.outgoing[index].sent.append(changes);
        changes
    }

    fn send_to_target(&mut self, outgoing: &OutgoingMigration, frame: ToTarget) {
        if let Some(stream) = self.streams.iter_mut().find(|stream| stream.id == outgoing.stream) {
            stream.send_to_target(frame);
        }
    }

    fn close(&mut self, outgoing: &OutgoingMigration) {
        if let Some(stream) = self.streams.iter_mut().find(|stream| stream.id == outgoing.stream) {
            stream.close_source();
        }
    }

    /// Ends a batch whose slots are not in doubt any more.
    fn settle(&mut self, n: usize) {
        for outgoing in self.nodes[n].outgoing.clone() {
            let attempt = outgoing.batch.attempt();
            if *outgoing.batch.phase() == MigrationPhase::InDoubt && !self.is_in_doubt(n, attempt) {
                let committed = !self.nodes[n].slot.serves();
                self.step_migration(n, attempt, MigrationEvent::Decided { committed });
            }
        }
    }

    fn is_in_doubt(&self, n: usize, attempt: AttemptId) -> bool {
        let state = self.nodes[n].slot.state();
        matches!(state, SlotState::InDoubt { attempt: under_way, .. } if *under_way == attempt)
    }
}
