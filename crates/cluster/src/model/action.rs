//! The actions that may happen next in the world, and their effects.

use super::explore::TransitionSystem;
use super::migration_stream::MigrationStream;
use super::world::ModelCluster;
use crate::coordinator::{LinkId, ProbeId, StoreState};
use crate::message::AttemptId;
use crate::migration::MigrationPhase;
use crate::mutant::{self, Mutant};
use crate::slot::Access;

/// Limits for faults and other actions.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct FaultBudget {
    /// Writes of clients.
    pub(super) writes: u8,
    /// Faults of all kinds together.
    pub(super) faults: u8,
    /// Links that break.
    pub(super) cuts: u8,
    /// Streams that break.
    pub(super) stream_cuts: u8,
    /// DataNodes that die.
    pub(super) crashes: u8,
    /// Running DataNodes that are declared dead.
    pub(super) false_deaths: u8,
    /// Deaths of the NameNode.
    pub(super) name_node_crashes: u8,
    /// Takeovers by a stand-by while the leader still runs.
    pub(super) takeovers: u8,
    /// Batches that reach a timeout.
    pub(super) timeouts: u8,
    /// Repeated requests of batches in doubt.
    pub(super) queries: u8,
    /// Messages that the NameNode receives twice.
    pub(super) repeats: u8,
    /// Pauses that end.
    pub(super) waits: u8,
    /// Starts of the NameNode with a stale store.
    pub(super) restores: u8,
    /// Whether the NameNode's death is the only fault before it starts with a stale store.
    pub(super) restores_first: bool,
}

/// No action at all.
pub(super) const NOTHING: FaultBudget = FaultBudget {
    writes: 0,
    faults: 0,
    cuts: 0,
    stream_cuts: 0,
    crashes: 0,
    false_deaths: 0,
    name_node_crashes: 0,
    takeovers: 0,
    timeouts: 0,
    queries: 0,
    repeats: 0,
    waits: 0,
    restores: 0,
    restores_first: false,
};

/// One action. Nodes, links and streams are named by their numbers.
#[derive(Debug, Clone)]
pub(super) enum Action {
    Write(usize),
    /// The NameNode receives a message, decides, stores its decision and publishes it.
    Up(LinkId),
    /// The NameNode receives a message and dies after storing its decision, before it publishes it.
    UpThenCrash(LinkId),
    /// The NameNode receives a message, publishes its decision and dies before storing it (mutant M10).
    PublishThenCrash(LinkId),
    Down(LinkId),
    /// The NameNode receives a message twice.
    Repeat(LinkId),
    /// The DataNode's end of a link breaks.
    Cut(LinkId),
    /// The NameNode's end of a link breaks.
    CutAtNameNode(LinkId),
    /// The DataNode notices that the other end is closed.
    Notice(LinkId),
    /// The NameNode notices that the other end is closed.
    NoticeAtNameNode(LinkId),
    Connect(usize),
    ToTarget(u32),
    ToSource(u32),
    CutStream(u32),
    /// A batch reaches a timeout, or repeats its request.
    Tick(usize, AttemptId),
    Probe(ProbeId),
    Crash(usize),
    Restart(usize),
    /// Three probes fail.
    DeclareDead(usize),
    NameNodeCrash,
    NameNodeStart,
    /// The NameNode starts with a backup of its store that was made before the first migration.
    NameNodeStartOnBackup,
    /// The leader's lease ends, and a stand-by takes over. The former leader keeps its links.
    Takeover,
    /// The former leader notices that, and closes its links.
    StepDown,
    /// A DataNode connects to the former leader.
    ConnectToDeposed(usize),
    /// Pauses end.
    Wait,
}

impl ModelCluster {
    /// Uses up one of two allowances.
    fn spend(&mut self, kind: impl Fn(&mut FaultBudget) -> &mut u8) {
        self.budget.faults -= 1;
        *kind(&mut self.budget) -= 1;
    }

    fn ordinary_actions(&self, actions: &mut Vec<Action>) {
        let up = self.name_node.is_some();
        if self.deposed.is_some() {
            actions.push(Action::StepDown);
        }
        for (n, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.running) {
            if self.budget.writes > 0 && node.slot.access(true) == Access::Run {
                actions.push(Action::Write(n));
            }
            // A NameNode with a stale store refuses each attempt, and the attempts would never end.
            if up && node.link.is_none() && self.stored.store_state != StoreState::Stale {
                actions.push(Action::Connect(n));
            }
        }
        for link in &self.links {
            if up && link.name_open && !link.up.is_empty() {
                actions.push(Action::Up(link.id));
            }
            if link.node_open && !link.down.is_empty() {
                actions.push(Action::Down(link.id));
            }
            if link.node_open && !link.name_open {
                actions.push(Action::Notice(link.id));
            }
            if up && link.name_open && !link.node_open {
                actions.push(Action::NoticeAtNameNode(link.id));
            }
        }
        for stream in &self.streams {
            if stream.target_open && !stream.to_target.is_empty() {
                actions.push(Action::ToTarget(stream.id));
            }
            if stream.source_open && !stream.back.is_empty() {
                actions.push(Action::ToSource(stream.id));
            }
        }
        actions.extend(self.probes.iter().filter(|_| up).map(|(probe, _)| Action::Probe(*probe)));
        for (n, node) in self.nodes.iter().enumerate().filter(|(_, node)| !node.running) {
            actions.push(Action::Restart(n));
            if up && self.could_die(n) && !self.history.dead.contains(&node.me) {
                actions.push(Action::DeclareDead(n));
            }
        }
        if !up {
            actions.push(Action::NameNodeStart);
        }
    }

    fn faults(&self, actions: &mut Vec<Action>) {
        let up = self.name_node.is_some();
        let FaultBudget { name_node_crashes, restores, restores_first, .. } = self.budget;
        let budget = match restores_first && !self.restored {
            true => FaultBudget { name_node_crashes, restores, ..NOTHING },
            false => self.budget,
        };
        for link in &self.links {
            if budget.cuts > 0 && link.node_open && link.name_open {
                actions.extend([Action::Cut(link.id), Action::CutAtNameNode(link.id)]);
            }
            if up && link.name_open && !link.is_deposed && !link.up.is_empty() {
                if budget.name_node_crashes > 0 {
                    actions.push(Action::UpThenCrash(link.id));
                    if mutant::is(Mutant::M10) {
                        actions.push(Action::PublishThenCrash(link.id));
                    }
                }
                if budget.repeats > 0 {
                    actions.push(Action::Repeat(link.id));
                }
            }
        }
        if budget.stream_cuts > 0 {
            let whole = self.streams.iter().filter(|stream| stream.is_whole());
            actions.extend(whole.map(|stream| Action::CutStream(stream.id)));
        }
        for (n, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.running) {
            for outgoing in &node.outgoing {
                let left = match outgoing.batch.phase() {
                    MigrationPhase::InDoubt => budget.queries,
                    _ => budget.timeouts,
                };
                if left > 0 && outgoing.batch.wake_ms().is_some() {
                    actions.push(Action::Tick(n, outgoing.batch.attempt()));
                }
            }
            if budget.cuts > 0 && node.link.is_none() && self.deposed.is_some() {
                actions.push(Action::ConnectToDeposed(n));
            }
            if budget.crashes > 0 {
                actions.push(Action::Crash(n));
            }
            if budget.false_deaths > 0 && up && self.could_die(n) && !self.was_declared_dead(n) {
                actions.push(Action::DeclareDead(n));
            }
        }
        if budget.name_node_crashes > 0 && up {
            actions.push(Action::NameNodeCrash);
        }
        if budget.takeovers > 0 && up && self.deposed.is_none() {
            actions.push(Action::Takeover);
        }
        if budget.restores > 0 && !up {
            actions.push(Action::NameNodeStartOnBackup);
        }
        if budget.waits > 0 && up {
            actions.push(Action::Wait);
        }
    }

    fn act(&mut self, action: &Action) {
        match *action {
            Action::Write(n) => {
                self.budget.writes -= 1;
                self.write(n);
            }
            Action::Up(link) => self.take_up(link),
            Action::UpThenCrash(link) => {
                self.spend(|budget| &mut budget.name_node_crashes);
                self.take_up_and_crash(link, true);
            }
            Action::PublishThenCrash(link) => {
                self.spend(|budget| &mut budget.name_node_crashes);
                self.take_up_and_crash(link, false);
            }
            Action::Down(link) => self.take_down(link),
            Action::Repeat(link) => {
                self.spend(|budget| &mut budget.repeats);
                self.repeat_up(link);
            }
            Action::Cut(link) => {
                self.spend(|budget| &mut budget.cuts);
                self.notice(link);
            }
            Action::CutAtNameNode(link) => {
                self.spend(|budget| &mut budget.cuts);
                self.notice_at_name_node(link);
            }
            Action::Notice(link) => self.notice(link),
            Action::NoticeAtNameNode(link) => self.notice_at_name_node(link),
            Action::Connect(n) => self.connect_link(n),
            Action::ToTarget(stream) => self.deliver_to_target(stream),
            Action::ToSource(stream) => self.deliver_to_source(stream),
            Action::CutStream(id) => {
                self.spend(|budget| &mut budget.stream_cuts);
                self.streams.iter_mut().filter(|it| it.id == id).for_each(MigrationStream::cut);
            }
            Action::Tick(n, attempt) => self.tick_batch(n, attempt),
            Action::Probe(probe) => self.answer_probe(probe),
            Action::Crash(n) => {
                self.spend(|budget| &mut budget.crashes);
                self.crash(n);
            }
            Action::Restart(n) => self.restart(n),
            Action::DeclareDead(n) => {
                if self.nodes[n].running {
                    self.spend(|budget| &mut budget.false_deaths);
                }
                self.let_die(n);
            }
            Action::NameNodeCrash => {
                self.spend(|budget| &mut budget.name_node_crashes);
                self.name_node_crash();
            }
            Action::NameNodeStart => self.name_node_start(),
            Action::NameNodeStartOnBackup => {
                self.spend(|budget| &mut budget.restores);
                self.stored = self.copy.clone();
                self.restored = true;
                self.forget();
                self.name_node_start();
            }
            Action::Takeover => {
                self.spend(|budget| &mut budget.takeovers);
                self.take_over();
            }
            Action::StepDown => self.step_down(),
            Action::ConnectToDeposed(n) => {
                self.spend(|budget| &mut budget.cuts);
                self.connect_link(n);
                self.links.last_mut().into_iter().for_each(|link| link.is_deposed = true);
            }
            Action::Wait => {
                self.spend(|budget| &mut budget.waits);
                self.wait();
            }
        }
    }

    fn tick_batch(&mut self, n: usize, attempt: AttemptId) {
        let outgoing = self.nodes[n].outgoing.iter();
        let in_doubt = outgoing
            .filter(|outgoing| outgoing.batch.attempt() == attempt)
            .any(|outgoing| *outgoing.batch.phase() == MigrationPhase::InDoubt);
        self.spend(|budget| match in_doubt {
            true => &mut budget.queries,
            false => &mut budget.timeouts,
        });
        self.step_migration(n, attempt, crate::migration::MigrationEvent::Tick);
    }
}

impl TransitionSystem for ModelCluster {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        self.ordinary_actions(&mut actions);
        if self.budget.faults > 0 {
            self.faults(&mut actions);
        }
        actions
    }

    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        next.action_log.tell(|| format!("{action:?}"));
        next.act(action);
        next.observe();
        next
    }

    fn fault(&self) -> Option<String> {
        self.history.fault.clone()
    }

    fn liveness_violation(&self) -> Option<String> {
        self.clone().heal().err()
    }

    fn with_action_log(&self) -> Self {
        let mut with_action_log = self.clone();
        with_action_log.action_log.begin();
        with_action_log
    }

    fn action_log(&self) -> Vec<String> {
        self.action_log.lines()
    }
}
