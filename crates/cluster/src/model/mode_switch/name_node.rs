//! The NameNode of the model: the product's coordinator with its store, its links and its clock.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use annulet_ring::{Generation, Incarnation, NodeId, NodeRef, Slot};

use super::{DB, NODES};
use crate::coordinator::{
    AdminReply, Coordinator, DurableState, Effect, Event, LinkId, Options, PROBE_INTERVAL_MS,
    ProbeOutcome, RequestId,
};
use crate::message::{Config, Load, ToNameNode, ToNode};
use crate::model::control_link::HashedRc;
use crate::model::world::ModelCluster;
use crate::policy::ClusterPolicy;
use crate::sharding::{ModeSwitch, Sharding, SwitchPhase, SwitchReport, SwitchStep};
use crate::view::View;

/// The length of a step of a long wait: too short for a process stall.
const WAIT_STEP_MS: u64 = 700;
/// The number of such steps after which a switch has timed out.
const TIMEOUT_STEPS: usize = 3;
/// The number of probe intervals within which a failed node is removed, even by a NameNode that has just started.
const FAILOVER_PROBES_MAX: usize = 300;

/// What a view says about the key.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct Topology {
    pub(super) version: u64,
    pub(super) sharding: Sharding,
    /// The owner of the key in each mode.
    owners: [Option<usize>; 2],
}

impl Topology {
    fn of(view: &View, slots: [Slot; 2]) -> Self {
        let owners = slots.map(|slot| view.owner(slot).map(index));
        Self { version: view.version(), sharding: Sharding::of(view.settings()), owners }
    }

    pub(super) fn is_sharded(self) -> bool {
        self.sharding.sharded.contains(DB)
    }

    pub(super) fn is_owner(self, n: usize, is_sharded: bool) -> bool {
        self.owners[usize::from(is_sharded)] == Some(n)
    }

    /// Returns whether a node with this view runs a command that was sent for this mode.
    pub(super) fn serves(self, n: usize, is_sharded: bool) -> bool {
        self.is_owner(n, is_sharded) && self.sharding.admits(DB, is_sharded)
    }
}

/// The parts of a heartbeat that matter for a switch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Heartbeat {
    pub(super) version: u64,
    pub(super) report: Option<Report>,
}

/// A node's report that it has finished a phase of a switch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Report {
    pub(super) attempt: u64,
    pub(super) phase: SwitchPhase,
    /// Whether the node has counted the key in the old and in the new mode of a closed database.
    pub(super) counts: [bool; 2],
}

impl Report {
    fn encode(self) -> SwitchReport {
        let [old_keys, new_keys] = self.counts.map(u64::from);
        let step = match self.phase {
            SwitchPhase::Measuring => SwitchStep::Measured(Box::default()),
            SwitchPhase::Copying => SwitchStep::Copied,
            SwitchPhase::Pausing => SwitchStep::Paused,
            SwitchPhase::Closed => SwitchStep::Closed { old_keys, new_keys },
        };
        SwitchReport { attempt: self.attempt, step }
    }
}

/// An input of the NameNode, which may stand for several events. Nodes are numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Input {
    Switch(ModeSwitch),
    Heartbeat(usize, Heartbeat),
    /// Time passes, and the administrator cancels a switch that has not timed out.
    Timeout,
    /// A node fails its health check.
    Fail(usize),
    /// The NameNode starts again from its store, and the running nodes register.
    Restart,
}

/// What the NameNode sends because of one input.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Output {
    /// The configurations, with their receivers.
    pub(super) configs: Vec<(usize, Topology)>,
    /// Whether the switch has succeeded, if the administrator gets an answer.
    pub(super) answer: Option<bool>,
}

type Outcome = (HashedRc<ModelNameNode>, Rc<Output>);

thread_local! {
    /// Results of earlier inputs: the same one occurs in many states.
    static OUTCOMES: RefCell<HashMap<(u64, Input), Outcome>> = RefCell::default();
}

#[derive(Debug, Clone, Hash)]
pub(super) struct ModelNameNode {
    coordinator: Coordinator,
    stored: HashedRc<DurableState>,
    now_ms: u64,
    /// The slot of the key in each mode.
    slots: [Slot; 2],
    /// Everything that was published.
    view: HashedRc<View>,
    pub(super) latest: Topology,
    /// The heartbeat that each node repeats while time passes, or `None` if the node has failed.
    heartbeats: [Option<Heartbeat>; NODES],
    output: Output,
}

fn index(node: &NodeRef) -> usize {
    node.inc.0 as usize
}

fn start(stored: &DurableState, now_ms: u64) -> Coordinator {
    let replication = ClusterPolicy { replicas: 1, ..ClusterPolicy::default() };
    let options = Options { bootstrap_nodes: NODES, replication, ..Options::default() };
    Coordinator::new(stored.clone(), options, stored.generation.0, now_ms)
}

impl ModelNameNode {
    /// Creates the NameNode of a settled cluster.
    pub(super) fn settled() -> HashedRc<Self> {
        // Results do not hold for another mutant.
        OUTCOMES.with_borrow_mut(HashMap::clear);
        let stored = DurableState { generation: Generation(1), ..DurableState::default() };
        let unsharded = Slot::of_database(DB).unwrap();
        let mut this = Self {
            coordinator: start(&stored, 0),
            stored: HashedRc::new(stored),
            now_ms: 0,
            slots: [unsharded; 2],
            view: HashedRc::new(View::default()),
            latest: Topology::of(&View::default(), [unsharded; 2]),
            heartbeats: [Some(Heartbeat::default()); NODES],
            output: Output::default(),
        };
        this.connect_all();
        this.pass(WAIT_STEP_MS);
        this.heartbeats.fill(Some(Heartbeat { version: this.view.version(), report: None }));
        this.pass(WAIT_STEP_MS);
        assert_eq!(this.coordinator.unsettled_reasons(), [""; 0]);
        let sharded = Slot::all().find(|it| this.view.owner(*it) != this.view.owner(unsharded));
        this.slots = [unsharded, sharded.unwrap()];
        this.latest = Topology::of(&this.view, this.slots);
        this.output = Output::default();
        HashedRc::new(this)
    }

    /// Returns the NameNode after an input, and what it sends.
    pub(super) fn after(this: &HashedRc<Self>, input: Input) -> Outcome {
        let compute = || {
            let mut next = Self::clone(this);
            next.handle(input);
            let output = std::mem::take(&mut next.output);
            (HashedRc::new(next), Rc::new(output))
        };
        let key = (this.hash_code(), input);
        OUTCOMES.with_borrow_mut(|known| known.entry(key).or_insert_with(compute).clone())
    }

    fn handle(&mut self, input: Input) {
        match input {
            Input::Switch(switch) => self.step(Event::SwitchMode { request: RequestId(0), switch }),
            Input::Heartbeat(n, heartbeat) => {
                self.heartbeats[n] = Some(heartbeat);
                self.receive_heartbeat(n);
            }
            Input::Timeout => {
                (0..TIMEOUT_STEPS).for_each(|_| self.pass(WAIT_STEP_MS));
                self.step(Event::CancelSwitch { db: DB });
            }
            Input::Fail(n) => {
                self.heartbeats[n] = None;
                self.step(Event::LinkLost { link: LinkId(n as u64) });
                for _ in 0..FAILOVER_PROBES_MAX {
                    if self.view.members().len() < NODES {
                        return;
                    }
                    self.pass(PROBE_INTERVAL_MS);
                }
                panic!("there is no failover");
            }
            Input::Restart => {
                let mut stored = DurableState::clone(&self.stored);
                stored.generation.0 += 1;
                self.coordinator = start(&stored, self.now_ms);
                self.stored = HashedRc::new(stored);
                self.heartbeats.iter_mut().flatten().for_each(|it| *it = Heartbeat::default());
                self.connect_all();
            }
        }
    }

    fn connect_all(&mut self) {
        for (n, id) in ["a", "b"].into_iter().enumerate() {
            if self.heartbeats[n].is_some() {
                let node = NodeRef { id: NodeId::new(id).unwrap(), inc: Incarnation(n as u128) };
                let registration = ModelCluster::registration(&node);
                self.step(Event::Registered { link: LinkId(n as u64), registration });
            }
        }
    }

    fn receive_heartbeat(&mut self, n: usize) {
        let Some(Heartbeat { version, report }) = self.heartbeats[n] else { return };
        let load = Load {
            mode_switch: report.map(Report::encode),
            replicates_synchronously: true,
            ..Load::default()
        };
        let message = ToNameNode::Heartbeat { sequence: 1, version, load };
        self.step(Event::Message { link: LinkId(n as u64), message });
    }

    fn pass(&mut self, span_ms: u64) {
        self.now_ms += span_ms;
        (0..NODES).for_each(|n| self.receive_heartbeat(n));
        self.step(Event::Tick);
    }

    /// Handles an event, and all that follow from it at once.
    fn step(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            self.coordinator.step(self.now_ms, event, &mut effects);
            events.extend(effects.into_iter().filter_map(|effect| self.perform(effect)));
        }
    }

    fn perform(&mut self, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Persist(decisions) => {
                let mut stored = DurableState::clone(&self.stored);
                decisions.iter().for_each(|it| stored.apply(it).expect("it fits the store"));
                self.stored = HashedRc::new(stored);
            }
            Effect::Publish { links, config } => self.publish(&links, &config),
            Effect::Send { link, message: ToNode::Welcome { config: Some(config), .. } } => {
                self.publish(&[link], &config)
            }
            Effect::AdminReply { answer: AdminReply::SwitchMode(result), .. } => {
                self.output.answer = Some(result.is_ok())
            }
            Effect::Probe { probe, expected, .. } => {
                let outcome = match self.heartbeats[index(&expected)] {
                    Some(_) => ProbeOutcome::Alive(expected),
                    None => ProbeOutcome::Refused,
                };
                return Some(Event::ProbeAnswered { probe, outcome });
            }
            _ => {}
        }
        None
    }

    fn publish(&mut self, links: &[LinkId], config: &Config) {
        if !links.is_empty() {
            self.view = HashedRc::new(self.view.apply(config).expect("no gap"));
            self.latest = Topology::of(&self.view, self.slots);
            self.output.configs.extend(links.iter().map(|link| (link.0 as usize, self.latest)));
        }
    }
}
