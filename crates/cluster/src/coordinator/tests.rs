//! A world for tests of the NameNode's machine: DataNodes that answer as they should, a store, and a clock.
//!
//! After every step the world checks the invariants: decisions fit the store, nothing is published before it is
//! durable, the view of a node never has a gap, and no epoch falls.

mod absence;
mod bootstrap;
mod clocks;
mod concurrent_resizes;
mod deltas;
mod drain;
mod empty_store;
mod failover;
mod failure_detector;
mod fault_tolerance;
mod health;
mod migrations;
mod placement;
mod properties;
mod random_events;
mod reasons;
mod rebalance;
mod registration;
mod replicas;
mod restart;
mod restored_copies;
mod second_cluster;
mod settings;
mod sharding;
mod sole_copies;
mod stale_store;
mod status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulet_ring::{
    Epoch, FailureDomain, Generation, Incarnation, NodeId, NodeRef, SLOT_COUNT, Slot, SlotSet,
};

use super::*;
use crate::message::{
    AbortCause, Addresses, AttemptId, DiskReport, Load, MemberState, MigrationKind, MigrationOrder,
    PROTOCOL_VERSION, Refusal, Registration, SlotsAtEpoch, ToNode,
};
use crate::view::View;

const TICK_MS: u64 = 50;
const HEARTBEAT_MS: u64 = 200;
/// A wait of this length ticks only with the heartbeats after its first second. A tick can visit all slots, which is slow.
const LONG_SPAN_MS: u64 = 10_000;

/// Returns the time of a wall clock that is ahead by `error_ms`.
fn wall_time(now_ms: u64, error_ms: i64) -> u64 {
    (1_800_000_000_000 + now_ms).saturating_add_signed(error_ms)
}

/// A DataNode: one process, which may have a link.
#[derive(Debug)]
struct FakeNode {
    node: NodeRef,
    link: Option<LinkId>,
    running: bool,
    /// Whether the node sends no heartbeats although its link is open. If the process is not running, neither is its
    /// machine.
    mute: bool,
    /// Whether the node answers MOVE by COMMIT at once.
    obedient: bool,
    view: View,
    sequence: u64,
    inbox: Vec<ToNode>,
    disk: Option<DiskReport>,
    /// What its heartbeats report.
    load: Load,
    /// By how many milliseconds its wall clock is ahead.
    clock_error_ms: i64,
}

impl FakeNode {
    fn refusal(&self) -> Option<Refusal> {
        self.inbox.iter().find_map(|message| match message {
            ToNode::Refused { refusal, .. } => Some(*refusal),
            _ => None,
        })
    }

    fn has_drained(&self) -> bool {
        self.inbox.contains(&ToNode::Drained)
    }

    fn migrations(&self) -> Vec<(AttemptId, NodeRef, SlotSet)> {
        let as_move = |message: &ToNode| match message {
            ToNode::Migrate(MigrationOrder { attempt, target, slots, .. }) => {
                Some((*attempt, target.clone(), slots.clone()))
            }
            _ => None,
        };
        self.inbox.iter().filter_map(as_move).collect()
    }

    /// Returns the slots that the node owns, as far as it knows.
    fn held(&self) -> SlotSet {
        Slot::all().filter(|&slot| self.view.owner(slot) == Some(&self.node)).collect()
    }

    fn at_epoch(&self, slots: &SlotSet) -> Vec<SlotsAtEpoch> {
        let mut groups: BTreeMap<Epoch, SlotSet> = BTreeMap::new();
        for slot in slots.iter() {
            groups.entry(self.view.epoch(slot)).or_default().insert(slot);
        }
        groups.into_iter().map(|(epoch, slots)| SlotsAtEpoch { slots, epoch }).collect()
    }
}

struct TestCluster {
    now_ms: u64,
    coordinator: Coordinator,
    options: Options,
    stored: DurableState,
    /// Number of starts of the NameNode.
    instance: u64,
    processes: BTreeMap<&'static str, FakeNode>,
    links: u64,
    requests: u64,
    incarnations: u128,
    notes: Vec<String>,
    answers: BTreeMap<RequestId, AdminReply>,
    probes: Vec<(ProbeId, NodeRef)>,
    closed: BTreeSet<LinkId>,
    publications: usize,
    /// Commits that sources may still request; further ones are held back.
    commits_left: usize,
    withheld: VecDeque<Event>,
    /// How often each slot has changed its owner by a commit.
    moved: Vec<usize>,
    /// The lowest number of copies that a decision has left a slot with.
    copies_min: usize,
    /// Nodes to which all migrations are aborted, with the cause.
    failing_targets: BTreeMap<NodeRef, AbortCause>,
    fails_only_full_syncs: bool,
    /// The weight and the failure domain of the nodes that do not have the defaults.
    node_settings: BTreeMap<&'static str, (u32, FailureDomain)>,
    /// Whether each decision goes through [`Self::check_removed_copies`].
    checks_removed_copies: bool,
}

impl TestCluster {
    fn new() -> Self {
        Self::with(Options::default())
    }

    fn with(options: Options) -> Self {
        let mut stored =
            DurableState { cluster_id: "c".repeat(32), hash_seed: 7, ..DurableState::default() };
        stored.generation = Generation(1);
        Self {
            now_ms: 1_000_000,
            coordinator: Coordinator::new(stored.clone(), options.clone(), 1, 1_000_000),
            options,
            stored,
            instance: 1,
            processes: BTreeMap::new(),
            links: 0,
            requests: 0,
            incarnations: 0,
            notes: Vec::new(),
            answers: BTreeMap::new(),
            probes: Vec::new(),
            closed: BTreeSet::new(),
            publications: 0,
            commits_left: usize::MAX,
            withheld: VecDeque::new(),
            moved: vec![0; SLOT_COUNT],
            copies_min: usize::MAX,
            failing_targets: BTreeMap::new(),
            fails_only_full_syncs: false,
            node_settings: BTreeMap::new(),
            checks_removed_copies: false,
        }
    }

    /// Creates a settled cluster of these nodes.
    fn of(names: &[&'static str]) -> Self {
        let mut world = Self::new();
        for name in names {
            world.start(name);
        }
        world.settle();
        world
    }

    fn start(&mut self, name: &'static str) {
        self.add_process(name);
        self.connect(name);
    }

    fn add_process(&mut self, name: &'static str) {
        self.incarnations += 1;
        let node =
            NodeRef { id: NodeId::new(name).unwrap(), inc: Incarnation(self.incarnations << 96) };
        let process = FakeNode {
            node,
            link: None,
            running: true,
            mute: false,
            obedient: true,
            view: View::default(),
            sequence: 0,
            inbox: Vec::new(),
            disk: None,
            load: Load::default(),
            clock_error_ms: 0,
        };
        self.processes.insert(name, process);
    }

    fn start_with_weight(&mut self, name: &'static str, weight: u32) {
        self.add_process(name);
        let registration = Registration { weight: Some(weight), ..self.registration(name) };
        self.connect_as(name, registration);
    }

    fn registration(&self, name: &str) -> Registration {
        let process = &self.processes[name];
        let (weight, domain) = self.node_settings.get(name).cloned().unzip();
        let known = process.view.version() > 0;
        Registration {
            disk: process.disk.clone(),
            large_slots: process.load.unevictable.large_slots.clone(),
            protocol: PROTOCOL_VERSION,
            is_reconnect: false,
            is_suspended: false,
            cluster_id: known.then(|| "c".repeat(32)),
            node: process.node.clone(),
            addresses: Addresses {
                client: format!("{name}:7001"),
                cluster: format!("{name}:7101"),
                peer: format!("{name}:7201"),
                drain: format!("{name}:7301"),
                sentinel: String::new(),
            },
            weight,
            maxmemory: process.load.maxmemory,
            domain: domain.unwrap_or_default(),
            pid: 1,
            unix_ms: Some(wall_time(self.now_ms, process.clock_error_ms)),
            release: "test".to_owned(),
            namenodes: String::new(),
            local_ip: String::new(),
            proxied_address: None,
            hash_seed: known.then_some(self.stored.hash_seed),
            epoch_max: process.view.epoch_max(),
            generation_max: process.view.generation(),
            instance: process.view.instance(),
            timelines: process.view.timelines().clone(),
            version: process.view.version(),
            known: process.view.decisions(),
            members: process.view.members().to_vec(),
            settings: process.view.settings().clone(),
        }
    }

    fn connect(&mut self, name: &'static str) {
        let registration = self.registration(name);
        self.connect_as(name, registration);
    }

    fn connect_as(&mut self, name: &'static str, registration: Registration) {
        self.links += 1;
        let link = LinkId(self.links);
        self.processes.get_mut(name).unwrap().link = Some(link);
        self.step(Event::Registered { link, registration });
    }

    fn disconnect(&mut self, name: &'static str) {
        if let Some(link) = self.process(name).link.take() {
            self.step(Event::LinkLost { link });
        }
    }

    /// Kills a process like `kill -9`: the kernel closes the link, and probes fail.
    fn kill(&mut self, name: &'static str) {
        self.processes.get_mut(name).unwrap().running = false;
        self.disconnect(name);
    }

    /// Kills the NameNode and starts it again from its store.
    fn restart_name_node(&mut self) {
        self.now_ms += 5000;
        self.stored.generation = Generation(self.stored.generation.0 + 1);
        self.instance += 1;
        self.coordinator =
            Coordinator::new(self.stored.clone(), self.options.clone(), self.instance, self.now_ms);
        self.probes.clear();
        for process in self.processes.values_mut() {
            process.link = None;
        }
    }

    /// Restarts the NameNode with an empty store.
    fn lose_store(&mut self) {
        self.stored =
            DurableState { cluster_id: "new".to_owned(), hash_seed: 7, ..DurableState::default() };
        self.restart_name_node();
    }

    /// Checks that the NameNode has found its store to be stale, and takes the operator's step. All running nodes register again.
    #[track_caller]
    fn delete_stale_store(&mut self) {
        assert_eq!(self.stored.store_state, StoreState::Stale);
        self.processes.values_mut().for_each(|process| process.inbox.clear());
        self.lose_store();
        self.reconnect_all();
        self.run(GRACE_MS);
    }

    /// Connects all running nodes without a link. A node that is turned away tries once more.
    fn reconnect_all(&mut self) {
        let names: Vec<&str> = self.processes.keys().copied().collect();
        for name in names.repeat(2) {
            if self.processes[name].running && self.processes[name].link.is_none() {
                self.connect(name);
            }
        }
    }

    fn send(&mut self, name: &str, message: ToNameNode) {
        if let Some(link) = self.processes[name].link {
            self.step(Event::Message { link, message });
        }
    }

    fn drain(&mut self, name: &str, stay: bool) -> Result<(), AdminError> {
        self.requests += 1;
        let request = RequestId(self.requests);
        self.step(Event::Drain { request, id: NodeId::new(name).unwrap(), stay });
        match self.answers.remove(&request) {
            Some(AdminReply::Drain(result)) => result,
            other => panic!("no answer to the drain: {other:?}"),
        }
    }

    fn rebalance(
        &mut self,
        weights: &[(&str, u32)],
        dry_run: bool,
    ) -> Result<RebalancePlan, AdminError> {
        self.requests += 1;
        let request = RequestId(self.requests);
        let weight = |&(name, weight): &(&str, u32)| (NodeId::new(name).unwrap(), weight);
        let weights = weights.iter().map(weight).collect();
        self.step(Event::Rebalance { request, weights, dry_run });
        match self.answers.remove(&request) {
            Some(AdminReply::Rebalance(result)) => result,
            other => panic!("no answer to the rebalance: {other:?}"),
        }
    }

    fn status(&mut self) -> Status {
        self.requests += 1;
        let request = RequestId(self.requests);
        self.step(Event::Status { request });
        self.answer_probes();
        match self.answers.remove(&request) {
            Some(AdminReply::Status(status)) => *status,
            other => panic!("no answer to the status: {other:?}"),
        }
    }

    /// Handles one event, and everything that follows from it at once.
    fn step(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            self.coordinator.record_wall_clock(self.now_ms, wall_time(self.now_ms, 0));
            self.coordinator.step(self.now_ms, event, &mut effects);
            self.check_order(&effects);
            for effect in effects {
                self.perform(effect, &mut events);
            }
            self.check_members_of_views();
        }
    }

    fn check_order(&self, effects: &[Effect]) {
        let persist = effects.iter().position(|effect| matches!(effect, Effect::Persist(_)));
        assert!(persist.is_none_or(|place| place == 0), "said before it was durable: {effects:?}");
        for effect in effects {
            if let Effect::Publish { .. } = effect {
                assert_eq!(persist, Some(0), "published and not durable");
            }
        }
    }

    fn perform(&mut self, effect: Effect, events: &mut VecDeque<Event>) {
        match effect {
            Effect::Persist(decisions) => {
                for decision in &decisions {
                    if let Decision::Slots { slots, expected, record } = decision {
                        assert!(record.epoch > *expected, "an epoch did not rise: {decision:?}");
                        self.count_moves(slots, record);
                        self.check_copies(slots, record);
                    }
                    self.stored.apply(decision).expect("the decision fits the store");
                }
            }
            Effect::Publish { links, config } => {
                self.publications += 1;
                assert_eq!(config.version, self.stored.version, "what is published is stored");
                for link in links {
                    self.deliver(link, ToNode::Config(config.clone()), events);
                }
            }
            Effect::Send { link, message } => self.deliver(link, message, events),
            Effect::CloseLink(link) => {
                self.closed.insert(link);
                if let Some(process) =
                    self.processes.values_mut().find(|process| process.link == Some(link))
                {
                    process.link = None;
                    events.push_back(Event::LinkLost { link });
                }
            }
            Effect::Probe { probe, address, expected } => {
                assert_eq!(address, format!("{}:7201", expected.id));
                self.probes.push((probe, expected));
            }
            Effect::AdminReply { request, answer } => {
                self.answers.insert(request, answer);
            }
            Effect::LogInfo(text) | Effect::LogWarning(text) | Effect::LogDebug(text) => {
                self.notes.push(text)
            }
        }
    }

    fn deliver(&mut self, link: LinkId, message: ToNode, events: &mut VecDeque<Event>) {
        let Some(process) = self.processes.values_mut().find(|process| process.link == Some(link))
        else {
            return;
        };
        if let ToNode::Welcome { config: Some(config), .. } | ToNode::Config(config) = &message {
            process.view = process.view.apply(config).expect("no gap and no outdated NameNode");
        }
        if let ToNode::Migrate(MigrationOrder { attempt, kind, target, slots, .. }) = &message {
            for slot in slots.iter() {
                assert_eq!(
                    process.view.owner(slot),
                    Some(&process.node),
                    "asked to move a slot of another node"
                );
            }
            let may_fail = *kind == MigrationKind::FullSync || !self.fails_only_full_syncs;
            if let Some(&cause) = self.failing_targets.get(target).filter(|_| may_fail) {
                let reason = format!("{cause:?}");
                let message = ToNameNode::Abort { attempt: *attempt, reason, cause };
                events.push_back(Event::Message { link, message });
            } else if process.obedient {
                let slots = process.at_epoch(slots);
                let message =
                    ToNameNode::Commit { attempt: *attempt, target: target.clone(), slots };
                let event = Event::Message { link, message };
                if self.commits_left > 0 {
                    self.commits_left -= 1;
                    events.push_back(event);
                } else {
                    self.withheld.push_back(event);
                }
            }
        }
        if let ToNode::Grant { fenced, .. } = &message {
            process.load.renewals.fenced.clone_from(fenced);
        }
        if let (ToNode::ListRestored, Some(disk)) = (&message, &process.disk) {
            let message =
                ToNameNode::RestoredCopies { slots: disk.copies.keys().copied().collect() };
            events.push_back(Event::Message { link, message });
        }
        process.inbox.push(message);
    }

    fn count_moves(&mut self, slots: &SlotSet, record: &SlotRecord) {
        for slot in slots.iter() {
            let before = &self.stored.slots[slot];
            if record.attempt.is_some() && record.owner != before.owner {
                self.moved[slot.index()] += 1;
            }
        }
    }

    /// Checks that copies are on different nodes, and that only an in-sync replica is promoted.
    fn check_copies(&mut self, slots: &SlotSet, record: &SlotRecord) {
        let ids: BTreeSet<&NodeId> = record.holders().map(|node| &node.id).collect();
        assert_eq!(ids.len(), record.holders().count(), "two copies on one node: {record:?}");
        self.copies_min = self.copies_min.min(ids.len());
        for before in slots.iter().map(|slot| &self.stored.slots[slot]) {
            if self.checks_removed_copies {
                self.check_removed_copies(before, record);
            }
            let is_promotion =
                record.failover > before.epoch && record.epoch == before.epoch.next();
            let is_in_sync = record.owner.as_ref().is_some_and(|it| before.replicas.contains(it));
            assert!(!is_promotion || is_in_sync, "{before:?} is followed by {record:?}");
        }
    }

    /// Allows only this many commits, until [`Self::let_go`].
    fn hold_after(&mut self, commits: usize) {
        self.commits_left = commits;
    }

    /// Sends all commits that were held back, and allows further ones.
    fn let_go(&mut self) {
        self.commits_left = usize::MAX;
        while let Some(event) = self.withheld.pop_front() {
            self.step(event);
        }
    }

    /// Lets time pass, with heartbeats and answers to probes.
    fn run(&mut self, span_ms: u64) {
        let end_ms = self.now_ms + span_ms;
        let sparse_from_ms = if span_ms >= LONG_SPAN_MS { self.now_ms + 1000 } else { end_ms };
        while self.now_ms < end_ms {
            self.now_ms += TICK_MS;
            if self.now_ms.is_multiple_of(HEARTBEAT_MS) {
                self.heartbeats();
            } else if (sparse_from_ms..end_ms).contains(&self.now_ms) {
                continue;
            }
            self.step(Event::Tick);
            self.answer_probes();
        }
    }

    fn heartbeats(&mut self) {
        let names: Vec<&str> = self.processes.keys().copied().collect();
        for name in names {
            let process = self.processes.get_mut(name).unwrap();
            if process.running && !process.mute && process.link.is_some() {
                process.sequence += 1;
                let sequence = process.sequence;
                let version = process.view.version();
                let unix_ms = Some(wall_time(self.now_ms, process.clock_error_ms));
                let mut load =
                    Load { replicates_synchronously: true, unix_ms, ..process.load.clone() };
                load.protection.version = version;
                self.send(name, ToNameNode::Heartbeat { sequence, version, load });
            }
        }
    }

    fn answer_probes(&mut self) {
        for (probe, expected) in std::mem::take(&mut self.probes) {
            let at_address =
                self.processes.get(expected.id.as_str()).filter(|process| process.running);
            let mute = self.processes.get(expected.id.as_str()).is_some_and(|process| process.mute);
            let outcome = match at_address {
                Some(process) => ProbeOutcome::Alive(process.node.clone()),
                None if mute => ProbeOutcome::Silent,
                None => ProbeOutcome::Refused,
            };
            self.step(Event::ProbeAnswered { probe, outcome });
        }
    }

    fn settle(&mut self) {
        for _ in 0..200 {
            self.run(200);
            if self.coordinator.unsettled_reasons().is_empty() {
                return;
            }
        }
        panic!(
            "not settled: {:?}\n{}",
            self.coordinator.unsettled_reasons(),
            self.notes.join("\n")
        );
    }

    fn leader(&mut self) -> state::Leader<'_> {
        self.coordinator.phase.leader(&mut self.coordinator.cluster).unwrap()
    }

    fn migrations(&self) -> &state::Migrations {
        &self.coordinator.phase.leading().unwrap().migrations
    }

    fn process(&mut self, name: &str) -> &mut FakeNode {
        self.processes.get_mut(name).unwrap()
    }

    fn node(&self, name: &str) -> NodeRef {
        self.processes[name].node.clone()
    }

    /// Returns the slots that this incarnation owns, by the store.
    fn owned(&self, name: &str) -> SlotSet {
        let node = &self.processes[name].node;
        let owns = |slot: &Slot| self.stored.slots[*slot].owner.as_ref() == Some(node);
        Slot::all().filter(owns).collect()
    }

    fn unowned(&self) -> usize {
        self.stored.slots.iter().filter(|record| record.owner.is_none()).count()
    }

    fn epoch(&self, slot: Slot) -> Epoch {
        self.stored.slots[slot].epoch
    }

    fn state(&self, name: &str) -> Option<MemberState> {
        self.stored.members.get(&NodeId::new(name).unwrap()).map(|member| member.info.state)
    }

    fn has_note(&self, part: &str) -> bool {
        self.notes.iter().any(|note| note.contains(part))
    }

    /// Checks that every slot has an owner, that shares differ by at most one slot, and that all connected nodes agree
    /// with the store.
    fn assert_balanced(&self, names: &[&str]) {
        let shares: Vec<usize> = names.iter().map(|name| self.owned(name).len()).collect();
        assert_eq!(shares.iter().sum::<usize>(), SLOT_COUNT, "{names:?} own {shares:?}");
        let least = shares.iter().min().unwrap();
        let most = shares.iter().max().unwrap();
        assert!(most - least <= 1, "{names:?} own {shares:?}");
        let is_member = |process: &&FakeNode| {
            self.coordinator.cluster.links.keys().any(|link| process.link == Some(*link))
        };
        for process in self.processes.values().filter(is_member) {
            for slot in Slot::all() {
                let record = &self.stored.slots[slot];
                assert_eq!(
                    (process.view.epoch(slot), process.view.owner(slot)),
                    (record.epoch, record.owner.as_ref())
                );
            }
        }
    }
}
