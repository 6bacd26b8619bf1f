//! The NameNode as the watched slot experiences it. Migrations of other slots are committed at once.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::rc::Rc;

use annulet_ring::{Epoch, Generation, Incarnation, NodeId, NodeRef, Slot, SlotSet};

use crate::coordinator::{
    Coordinator, DRAIN_BACKOFF_MAX_MS, DurableState, Effect, Event, LinkId, Options,
    PROBE_FAILURES_MAX, PROBE_INTERVAL_MS, ProbeOutcome, RequestId,
};
use crate::message::{
    self, AbortCause, AttemptId, Load, MemberState, MigrationKind, SlotsAtEpoch, SlotsConfig,
    ToNameNode, ToNode,
};
use crate::model::control_link::HashedRc;
use crate::model::world::ModelCluster;
use crate::policy::ClusterPolicy;
use crate::view::View;

pub(super) const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// The length of a step of a long wait: too short for a process stall.
const WAIT_STEP_MS: u64 = 800;

/// Returns the number of a node, which all its incarnations share.
pub(super) fn index(node: &NodeRef) -> usize {
    node.inc.0 as usize % NAMES.len()
}

/// What a topology version says about the watched slot.
#[derive(Debug, Default, Hash)]
pub(super) struct Topology {
    pub(super) version: u64,
    pub(super) record: SlotsConfig,
}

/// A migration of the watched slot.
#[derive(Debug, Clone, Hash)]
pub(super) struct MigrationOrder {
    pub(super) attempt: AttemptId,
    pub(super) kind: MigrationKind,
    pub(super) target: NodeRef,
    pub(super) epoch: Epoch,
}

/// A message to a DataNode about the watched slot.
#[derive(Debug, Clone, Hash)]
pub(super) enum Notice {
    Config(HashedRc<Topology>),
    Migrate(MigrationOrder),
}

/// A message of a DataNode about the watched slot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Request {
    Commit(AttemptId),
    Abort(AttemptId),
    RemoveReplica(NodeRef),
}

/// An input of the NameNode, which stands for several events. Nodes are numbers.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Input {
    Request(usize, Request),
    /// Two nodes fail their health checks together, or one if they are the same.
    Fail(usize, usize),
    /// A process registers, for the first time or on a new link.
    Connect(usize),
    /// A new process registers under the node's id.
    Restart(usize),
    Forget(usize),
    Drain(usize),
    SetReplicas(usize),
}

/// The NameNode after an input, and its messages with their receivers.
type Outcome = (HashedRc<ModelNameNode>, Rc<[(usize, Notice)]>);

thread_local! {
    /// Results of earlier inputs: the same one occurs in many states.
    static OUTCOMES: RefCell<HashMap<(u64, Input), Outcome>> = RefCell::default();
}

/// The coordinator with its links and its clock.
#[derive(Debug, Clone, Hash)]
pub(super) struct ModelNameNode {
    coordinator: Coordinator,
    now_ms: u64,
    slot: Slot,
    /// Everything that was published.
    view: View,
    pub(super) latest: HashedRc<Topology>,
    /// The latest process of each node.
    pub(super) processes: Vec<NodeRef>,
    pub(super) is_linked: [bool; NAMES.len()],
    /// The requests that would commit the migrations of the watched slot.
    commits: BTreeMap<AttemptId, ToNameNode>,
    notices: Vec<(usize, Notice)>,
}

impl ModelNameNode {
    /// Creates the NameNode of a new cluster, at which no node has registered yet.
    pub(super) fn new(nodes: usize, replicas: usize, slot: Slot) -> HashedRc<Self> {
        // Results do not hold for another mutant.
        OUTCOMES.with_borrow_mut(HashMap::clear);
        let replication = ClusterPolicy { replicas, ..ClusterPolicy::default() };
        let options = Options { bootstrap_nodes: nodes, replication, ..Options::default() };
        let stored = DurableState { generation: Generation(1), ..DurableState::default() };
        let process =
            |n: usize| NodeRef { id: NodeId::new(NAMES[n]).unwrap(), inc: Incarnation(n as u128) };
        HashedRc::new(Self {
            coordinator: Coordinator::new(stored, options, 1, 0),
            now_ms: 0,
            slot,
            view: View::default(),
            latest: HashedRc::new(Topology::default()),
            processes: (0..nodes).map(process).collect(),
            is_linked: [false; NAMES.len()],
            commits: BTreeMap::new(),
            notices: Vec::new(),
        })
    }

    /// Returns the outcome of an input.
    pub(super) fn after(this: &HashedRc<Self>, input: &Input) -> Outcome {
        let compute = || {
            let mut next = Self::clone(this);
            next.handle(input);
            let notices = std::mem::take(&mut next.notices);
            (HashedRc::new(next), notices.into())
        };
        let key = (this.hash_code(), input.clone());
        OUTCOMES.with_borrow_mut(|known| known.entry(key).or_insert_with(compute).clone())
    }

    /// Whether the latest process of a node is a member, and not declared dead.
    pub(super) fn is_member(&self, n: usize) -> bool {
        self.view.knows(&self.processes[n])
    }

    /// Returns the number of replicas that the members can hold of each slot.
    pub(super) fn replicas_due(&self) -> usize {
        self.view.policy().replicas.min(self.sharing_nodes().saturating_sub(1))
    }

    /// Returns the number of members that should hold slots.
    pub(super) fn sharing_nodes(&self) -> usize {
        let states = self.view.members().iter().map(|member| member.state);
        states.filter(|state| matches!(state, MemberState::Joining | MemberState::Active)).count()
    }

    fn handle(&mut self, input: &Input) {
        let request = RequestId(0);
        match *input {
            Input::Request(n, ref request) => self.request(n, request),
            Input::Fail(first, second) => {
                self.disconnect(first);
                self.disconnect(second);
                (0..PROBE_FAILURES_MAX).for_each(|_| self.pass(PROBE_INTERVAL_MS));
            }
            Input::Connect(n) => {
                self.disconnect(n);
                self.connect(n);
            }
            Input::Restart(n) => {
                self.disconnect(n);
                self.processes[n].inc.0 += NAMES.len() as u128;
                // Soon after a failover, the process has to try again (R15).
                let deadline_ms = self.now_ms + 3 * self.view.policy().node_timeout_ms;
                while !self.is_member(n) {
                    assert!(self.now_ms < deadline_ms, "the new process is never accepted");
                    self.connect(n);
                    self.pass(PROBE_INTERVAL_MS);
                }
            }
            Input::Forget(n) => {
                self.step(Event::Forget { request, id: self.processes[n].id.clone() })
            }
            Input::Drain(n) => {
                // A drain waits for the first heartbeats.
                self.pass(0);
                self.step(Event::Drain { request, id: self.processes[n].id.clone(), stay: true })
            }
            Input::SetReplicas(count) => {
                let settings = BTreeMap::from([("replicas".to_owned(), count.to_string())]);
                self.receive(0, ToNameNode::Change { number: 1, settings, base_version: 0 });
            }
        }
        self.step(Event::Tick);
    }

    /// Handles a request, and lets the back-off end that it causes.
    fn request(&mut self, n: usize, request: &Request) {
        let version = self.view.version();
        let reason = String::new();
        let message = match request.clone() {
            Request::Commit(attempt) => return self.receive(n, self.commits[&attempt].clone()),
            Request::Abort(attempt) => {
                ToNameNode::Abort { attempt, reason, cause: AbortCause::Other }
            }
            Request::RemoveReplica(replica) => ToNameNode::RemoveReplica {
                replica,
                slots: SlotSet::from_iter([self.slot]),
                reason,
            },
        };
        self.receive(n, message);
        if self.view.version() > version {
            (0..DRAIN_BACKOFF_MAX_MS.div_ceil(WAIT_STEP_MS)).for_each(|_| self.pass(WAIT_STEP_MS));
        }
    }

    fn connect(&mut self, n: usize) {
        self.is_linked[n] = true;
        let registration = ModelCluster::registration(&self.processes[n]);
        self.step(Event::Registered { link: LinkId(n as u64), registration });
    }

    fn disconnect(&mut self, n: usize) {
        if std::mem::take(&mut self.is_linked[n]) {
            self.step(Event::LinkLost { link: LinkId(n as u64) });
        }
    }

    fn receive(&mut self, n: usize, message: ToNameNode) {
        self.step(Event::Message { link: LinkId(n as u64), message });
    }

    /// Lets time pass, with heartbeats on all links.
    fn pass(&mut self, span_ms: u64) {
        self.now_ms += span_ms;
        for n in 0..self.processes.len() {
            if self.is_linked[n] {
                let version = self.view.version();
                self.receive(
                    n,
                    ToNameNode::Heartbeat { sequence: 1, version, load: Load::default() },
                );
            }
        }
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
            Effect::Publish { links, config } => {
                self.view = self.view.apply(&config).expect("no gap");
                if self.view.epoch(self.slot) > self.latest.record.epoch {
                    self.latest = self.topology();
                    let notice =
                        |link: &LinkId| (link.0 as usize, Notice::Config(self.latest.clone()));
                    self.notices.extend(links.iter().map(notice));
                }
            }
            Effect::Send { link, message: ToNode::Welcome { .. } } => {
                self.notices.push((link.0 as usize, Notice::Config(self.topology())));
            }
            Effect::Send {
                link,
                message:
                    ToNode::Migrate(message::MigrationOrder { attempt, kind, target, slots, .. }),
            } => {
                let message = self.commit_request(attempt, target.clone(), &slots);
                if !slots.contains(self.slot) {
                    return Some(Event::Message { link, message });
                }
                self.commits.insert(attempt, message);
                let order =
                    MigrationOrder { attempt, kind, target, epoch: self.view.epoch(self.slot) };
                self.notices.push((link.0 as usize, Notice::Migrate(order)));
            }
            Effect::Probe { probe, expected, .. } => {
                let outcome = match self.is_linked[index(&expected)] {
                    true => ProbeOutcome::Alive(self.processes[index(&expected)].clone()),
                    false => ProbeOutcome::Refused,
                };
                return Some(Event::ProbeAnswered { probe, outcome });
            }
            _ => {}
        }
        None
    }

    fn topology(&self) -> HashedRc<Topology> {
        let record = self.view.decisions().into_iter().find(|it| it.slots.contains(self.slot));
        let record = SlotsConfig { slots: SlotSet::new(), ..record.unwrap_or_default() };
        HashedRc::new(Topology { version: self.view.version(), record })
    }

    fn commit_request(&self, attempt: AttemptId, target: NodeRef, slots: &SlotSet) -> ToNameNode {
        let mut groups: BTreeMap<Epoch, SlotSet> = BTreeMap::new();
        for slot in slots.iter() {
            groups.entry(self.view.epoch(slot)).or_default().insert(slot);
        }
        let slots =
            groups.into_iter().map(|(epoch, slots)| SlotsAtEpoch { slots, epoch }).collect();
        ToNameNode::Commit { attempt, target, slots }
    }
}
