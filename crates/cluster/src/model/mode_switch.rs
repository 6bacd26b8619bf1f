//! A model check of the [switch](crate::sharding) of a database's mode, with two nodes and one key.
//!
//! The coordinator, its store, the views and [`Sharding`] are those of the product. The key has another owner in each mode, and the
//! other node is its synchronous replica. Configurations and heartbeats arrive late. An owner may get a command for either mode at any
//! time, which covers all senders with an outdated view. The model only distinguishes whether the key exists.
//! A part of a copy may arrive at any later time, also after its attempt has ended. The pause of clients is left out, because safety
//! must not depend on it.
//!
//! Invariants
//! - K1: members never admit or run commands in both modes at the same time.
//! - K2: a read finds the result of the last write. A committed switch with a flush counts as a deletion.
//! - K3: no other switch deletes or hides the key, and a refused switch leaves the mode as it was.
//! - K4: when faults end, the request is answered, the database is open, and no hidden key is left.

mod name_node;

use std::collections::VecDeque;

use self::name_node::{Heartbeat, Input, ModelNameNode, Report, Topology};
use super::control_link::{ActionLog, HashedRc};
use super::explore::{SearchReport, TransitionSystem};
use super::tests::{assert_no_violation, search_from};
use crate::mutant::{self, Mutant};
use crate::sharding::{ModeSwitch, Sharding, SwitchKind, SwitchPhase, SwitchState};

const STATES_MAX: usize = 3_000_000;
const NODES: usize = 2;
const DB: u8 = 15;
/// Whether the database is sharded. Arrays with an element for each mode have this order.
const MODES: [bool; 2] = [false, true];

/// How often each event may still occur.
#[derive(Debug, Clone, Copy, Hash)]
struct Budget {
    switches: u8,
    /// Timeouts, failovers and restarts of the NameNode together.
    faults: u8,
}

/// A write that an owner has admitted.
#[derive(Debug, Clone, Copy, Hash)]
struct Write {
    is_sharded: bool,
    /// Whether the write sets the key. Otherwise it deletes the key.
    sets: bool,
}

/// A part of a copy that is on its way to the owner in the new mode.
#[derive(Debug, Clone, Copy, Hash)]
struct CopyBatch {
    attempt: u64,
    write: Write,
}

/// The numbers are those of nodes.
#[derive(Debug, Clone, Copy)]
enum Action {
    Request {
        flush: bool,
    },
    Timeout,
    Fail(usize),
    RestartNameNode,
    BeginWrite(usize, Write),
    EndWrite(usize),
    ApplyConfig(usize),
    /// A node finishes the present phase of a switch.
    Report(usize),
    SendCopy(usize),
    /// The number is an index of the batches.
    DeliverCopy(usize),
    DeliverHeartbeat(usize),
    Discard(usize),
}

#[derive(Debug, Clone, Hash)]
struct ModelDataNode {
    topology: Topology,
    /// The configurations on their way to this node.
    configs: VecDeque<Topology>,
    /// The heartbeats on their way to the NameNode.
    heartbeats: VecDeque<Heartbeat>,
    /// The node's report about the present attempt.
    report: Option<Report>,
    running: Option<Write>,
    /// Whether the key exists, according to what this node has sent in the present attempt.
    has_sent_key: bool,
}

#[derive(Debug, Clone, Hash)]
struct SwitchWorld {
    budget: Budget,
    name_node: HashedRc<ModelNameNode>,
    /// A node that has failed is `None`.
    nodes: [Option<ModelDataNode>; NODES],
    /// Whether the key is stored in each mode.
    stored: [bool; 2],
    batches: Vec<CopyBatch>,
    /// Whether a single Redis would have the key.
    expected: bool,
    /// The switch whose administrator waits for an answer.
    request: Option<ModeSwitch>,
    has_wrong_answer: bool,
    action_log: ActionLog,
}

impl SwitchWorld {
    fn new(budget: Budget) -> Self {
        let name_node = ModelNameNode::settled();
        let node = ModelDataNode {
            topology: name_node.latest,
            configs: VecDeque::new(),
            heartbeats: VecDeque::new(),
            report: None,
            has_sent_key: false,
            running: None,
        };
        Self {
            budget,
            name_node,
            nodes: [Some(node.clone()), Some(node)],
            stored: [false; 2],
            batches: Vec::new(),
            expected: false,
            request: None,
            has_wrong_answer: false,
            action_log: ActionLog::default(),
        }
    }

    fn members(&self) -> impl Iterator<Item = (usize, &ModelDataNode)> {
        self.nodes.iter().enumerate().filter_map(|(n, node)| Some((n, node.as_ref()?)))
    }

    fn node(&mut self, n: usize) -> &mut ModelDataNode {
        self.nodes[n].as_mut().expect("the node runs")
    }

    fn has_key(&self, is_sharded: bool) -> bool {
        self.stored[usize::from(is_sharded)]
    }

    fn step_name_node(&mut self, input: Input) {
        let was_sharded = self.name_node.latest.is_sharded();
        let (name_node, output) = ModelNameNode::after(&self.name_node, input);
        self.name_node = name_node;
        for &(n, topology) in &output.configs {
            self.node(n).configs.push_back(topology);
        }
        let is_sharded = self.name_node.latest.is_sharded();
        if is_sharded != was_sharded && self.is_flush_requested() {
            self.expected = false;
        }
        if let Some(has_switched) = output.answer {
            let request = self.request.take().expect("a request has one answer");
            self.has_wrong_answer |= has_switched != (is_sharded == request.is_sharded);
        }
    }

    fn is_flush_requested(&self) -> bool {
        self.request.is_some_and(|it| it.kind == SwitchKind::Flush)
    }

    fn apply_config(&mut self, n: usize) {
        let node = self.node(n);
        let topology = node.configs.pop_front().expect("a configuration is on its way");
        let attempt = |it: Topology| it.sharding.switch.map(|it| it.attempt);
        if attempt(topology) != attempt(node.topology) {
            (node.report, node.has_sent_key) = (None, false);
        }
        node.topology = topology;
        if topology.sharding.switch.is_none() {
            node.heartbeats.push_back(Heartbeat { version: topology.version, report: None });
        } else if mutant::is(Mutant::M35)
            && self.is_flush_requested()
            && topology.sharding.closed().is_some()
            && topology.is_owner(n, topology.is_sharded())
        {
            self.stored[usize::from(topology.is_sharded())] = false;
        }
    }

    fn report(&mut self, n: usize) {
        let topology = self.node(n).topology;
        let SwitchState { attempt, phase, .. } = topology.sharding.switch.expect("a switch");
        let modes = [topology.is_sharded(), !topology.is_sharded()];
        let counts = modes
            .map(|it| phase == SwitchPhase::Closed && topology.is_owner(n, it) && self.has_key(it));
        let report = Some(Report { attempt, phase, counts });
        self.node(n).report = report;
        self.node(n).heartbeats.push_back(Heartbeat { version: topology.version, report });
    }

    fn send_copy(&mut self, n: usize) {
        let topology = self.node(n).topology;
        let attempt = topology.sharding.switch.expect("a switch").attempt;
        let sets = self.has_key(topology.is_sharded());
        self.node(n).has_sent_key = sets;
        let write = Write { is_sharded: !topology.is_sharded(), sets };
        self.batches.push(CopyBatch { attempt, write });
    }

    fn deliver_copy(&mut self, index: usize) {
        let CopyBatch { attempt, write } = self.batches.remove(index);
        let accepts = |(n, node): (usize, &ModelDataNode)| {
            node.topology.is_owner(n, write.is_sharded)
                && node.report.is_some_and(|it| it.attempt == attempt || mutant::is(Mutant::M43))
        };
        if self.members().any(accepts) {
            self.stored[usize::from(write.is_sharded)] = write.sets;
        }
    }

    /// Returns whether a node may send the next part of its copy, and whether it may report the end of the present phase.
    fn switch_work(&self, n: usize, node: &ModelDataNode) -> (bool, bool) {
        let Some(switch) = node.topology.sharding.switch else { return (false, false) };
        let mode = node.topology.is_sharded();
        let is_source = switch.copies && node.topology.is_owner(n, mode);
        let has_changes = is_source && node.has_sent_key != self.has_key(mode);
        let is_sending = is_source && self.batches.iter().any(|it| it.attempt == switch.attempt);
        let is_finished = match switch.phase {
            // A flush does not rely on this wait, because the NameNode checks the hidden keys at the end.
            SwitchPhase::Measuring => {
                !switch.copies || !self.may_discard(n, node) || mutant::is(Mutant::M42)
            }
            SwitchPhase::Copying | SwitchPhase::Pausing => true,
            SwitchPhase::Closed => {
                (node.running.is_none() || mutant::is(Mutant::M34))
                    && (!has_changes && !is_sending || mutant::is(Mutant::M41))
            }
        };
        let reported = node.report.map(|it| it.phase);
        let may_send = has_changes && !is_sending && switch.phase >= SwitchPhase::Copying;
        (
            may_send && reported != Some(SwitchPhase::Closed),
            is_finished && reported < Some(switch.phase),
        )
    }

    fn may_discard(&self, n: usize, node: &ModelDataNode) -> bool {
        let sharding: Sharding = node.topology.sharding;
        let mode = node.topology.is_sharded();
        sharding.discards_hidden_keys(DB)
            && sharding.admits(DB, mode)
            && node.report.is_none()
            && node.topology.is_owner(n, !mode)
            && self.has_key(!mode)
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Request { flush } => {
                self.budget.switches -= 1;
                let is_sharded = !self.name_node.latest.is_sharded();
                let kind = if flush { SwitchKind::Flush } else { SwitchKind::Copy };
                let switch = ModeSwitch { db: DB, is_sharded, kind };
                self.request = Some(switch);
                self.step_name_node(Input::Switch(switch));
            }
            Action::Timeout => {
                self.budget.faults -= 1;
                self.step_name_node(Input::Timeout);
            }
            Action::Fail(n) => {
                self.budget.faults -= 1;
                self.nodes[n] = None;
                self.step_name_node(Input::Fail(n));
            }
            Action::RestartNameNode => {
                self.budget.faults -= 1;
                self.request = None;
                for node in self.nodes.iter_mut().flatten() {
                    node.configs.clear();
                    node.heartbeats.clear();
                }
                self.step_name_node(Input::Restart);
            }
            Action::BeginWrite(n, write) => self.node(n).running = Some(write),
            Action::EndWrite(n) => {
                let write = self.node(n).running.take().expect("a write runs");
                self.stored[usize::from(write.is_sharded)] = write.sets;
                self.expected = write.sets;
            }
            Action::ApplyConfig(n) => self.apply_config(n),
            Action::Report(n) => self.report(n),
            Action::SendCopy(n) => self.send_copy(n),
            Action::DeliverCopy(index) => self.deliver_copy(index),
            Action::DeliverHeartbeat(n) => {
                let heartbeat = self.node(n).heartbeats.pop_front().expect("one is on its way");
                self.step_name_node(Input::Heartbeat(n, heartbeat));
            }
            Action::Discard(n) => {
                let hidden = !self.node(n).topology.is_sharded();
                self.stored[usize::from(hidden)] = false;
            }
        }
    }

    /// Returns the actions that happen sooner or later without any client or fault.
    fn pending_work(&self) -> impl Iterator<Item = Action> {
        let of_nodes = self.members().flat_map(|(n, node)| {
            let (may_send, may_report) = self.switch_work(n, node);
            let possible = [
                (Action::EndWrite(n), node.running.is_some()),
                (Action::ApplyConfig(n), !node.configs.is_empty()),
                (Action::SendCopy(n), may_send),
                (Action::Report(n), may_report),
                (Action::DeliverHeartbeat(n), !node.heartbeats.is_empty()),
                (Action::Discard(n), self.may_discard(n, node)),
            ];
            possible.into_iter().filter(|it| it.1).map(|it| it.0)
        });
        of_nodes.chain((0..self.batches.len()).map(Action::DeliverCopy))
    }
}

impl TransitionSystem for SwitchWorld {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let mut actions: Vec<Action> = self.pending_work().collect();
        if self.request.is_none() && self.budget.switches > 0 {
            actions.extend([false, true].map(|flush| Action::Request { flush }));
        }
        if self.budget.faults > 0 {
            actions.push(Action::RestartNameNode);
            actions.extend(self.request.map(|_| Action::Timeout));
            actions.extend((0..NODES).filter(|_| self.members().count() > 1).map(Action::Fail));
        }
        for (n, node) in self.members().filter(|(_, node)| node.running.is_none()) {
            let served = MODES.into_iter().filter(|mode| node.topology.serves(n, *mode));
            let sets = !self.expected;
            actions.extend(served.map(|it| Action::BeginWrite(n, Write { is_sharded: it, sets })));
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
        let is_used = |mode| {
            self.members().any(|(_, node)| {
                node.topology.sharding.admits(DB, mode)
                    || node.running.is_some_and(|it| it.is_sharded == mode)
            })
        };
        let is_misread = |mode| {
            self.has_key(mode) != self.expected
                && self.members().any(|(n, node)| node.topology.serves(n, mode))
        };
        let latest = self.name_node.latest;
        let is_open = latest.sharding.closed().is_none();
        let fault = if MODES.into_iter().all(is_used) {
            "K1: both modes are in use"
        } else if MODES.into_iter().any(is_misread) {
            "K2: a read does not find the result of the last write"
        } else if is_open && self.expected && !self.has_key(latest.is_sharded()) {
            "K3: the key is deleted or hidden without a committed flush"
        } else if self.has_wrong_answer {
            "K3: the answer to the administrator does not match the mode"
        } else {
            return None;
        };
        Some(fault.to_owned())
    }

    fn liveness_violation(&self) -> Option<String> {
        let mut world = self.clone();
        loop {
            let Some(action) = world.pending_work().next() else { break };
            world.perform(action);
        }
        let mode = world.name_node.latest.is_sharded();
        let fault = if world.request.is_some() {
            "K4: the administrator gets no answer"
        } else if !world.members().any(|(n, node)| node.topology.serves(n, mode)) {
            "K4: the database stays closed"
        } else if world.has_key(!mode) {
            "K4: a hidden key stays"
        } else {
            return None;
        };
        Some(fault.to_owned())
    }

    fn with_action_log(&self) -> Self {
        let mut world = self.clone();
        world.action_log.begin();
        world
    }

    fn action_log(&self) -> Vec<String> {
        self.action_log.lines()
    }
}

fn search(budget: Budget, chosen: Option<Mutant>) -> SearchReport {
    mutant::choose(chosen);
    let name = format!("mode switch, {budget:?}, {chosen:?}");
    search_from(&name, &SwitchWorld::new(budget), STATES_MAX)
}

fn assert_clean(budget: Budget) {
    let report = search(budget, None);
    assert_no_violation(&report);
    assert!(report.complete, "there are more than {STATES_MAX} states");
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn switches_keep_the_key_linearizable_in_every_order_of_events() {
    assert_clean(Budget { switches: 2, faults: 1 });
    assert_clean(Budget { switches: 1, faults: 2 });
}

#[test]
#[ignore = "scripts/checks/model --long runs it"]
fn more_switches_and_faults_keep_the_key_linearizable_too() {
    assert_clean(Budget { switches: 3, faults: 1 });
    assert_clean(Budget { switches: 2, faults: 2 });
}

#[test]
#[cfg_attr(not(annulet_few_slots), ignore = "scripts/checks/model runs it with few slots")]
fn every_mutant_of_the_switch_is_found() {
    use Mutant::*;
    // Each mutant gets the smallest budget that shows it.
    let mutants = [
        (M33, 0, 0, "K1"),
        (M34, 1, 0, "K1"),
        (M35, 1, 1, "K3"),
        (M36, 1, 1, "K3"),
        (M38, 2, 0, "K2"),
        (M41, 1, 0, "K3"),
        (M42, 2, 0, "K2"),
        (M43, 2, 1, "K"),
    ];
    for (mutant, switches, faults, rule) in mutants {
        let found = search(Budget { switches, faults }, Some(mutant)).fault;
        let (fault, actions) = found.unwrap_or_else(|| panic!("{mutant:?} is not found"));
        assert!(fault.starts_with(rule), "{mutant:?}: {fault}\n{}", actions.join("\n"));
    }
}
