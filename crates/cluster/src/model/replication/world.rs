//! The state of the whole cluster, and its invariants.

use std::rc::Rc;

use annulet_ring::{NodeRef, Slot};

use super::action::{Budget, ReplicationAction};
use super::data_node::{ReplicatingNode, Reply, Writes};
use super::name_node::{Input, ModelNameNode, Notice, index};
use crate::message::{MigrationKind, SlotsConfig};
use crate::model::control_link::{ActionLog, HashedRc};
use crate::model::explore::TransitionSystem;
use crate::slot::SlotState;

/// The number of steps within which a cluster without faults has to come to rest.
const SETTLE_STEPS_MAX: usize = 200;

/// What is in progress when a search begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// The slot is assigned, and no node has heard of it.
    Bootstrap,
    /// Nothing: all replicas are attached.
    Settled,
    /// A migration: a full sync for the last replica, or else the drain of the owner.
    Migration(MigrationKind),
}

/// The NameNode, the DataNodes and what clients have seen.
#[derive(Debug, Clone, Hash)]
pub(super) struct ReplicatedCluster {
    pub(super) name_node: HashedRc<ModelNameNode>,
    pub(super) nodes: Vec<Rc<ReplicatingNode>>,
    pub(super) budget: Budget,
    /// The writes that were acknowledged or read since the slot last became empty.
    pub(super) seen: Writes,
    violation: Option<&'static str>,
    action_log: ActionLog,
}

fn holders(record: &SlotsConfig) -> impl Iterator<Item = &NodeRef> {
    record.owner.iter().chain(&record.replicas)
}

impl ReplicatedCluster {
    /// Creates a cluster, and watches the first slot with which it can start as requested.
    pub(super) fn new(nodes: usize, replicas: usize, start: Start, budget: Budget) -> Self {
        let started = |slot| match start {
            Start::Bootstrap => Some(Self::bootstrap(nodes, replicas, slot)),
            Start::Settled => Some(Self::bootstrap(nodes, replicas, slot).settled()),
            Start::Migration(kind) => Self::migrating(nodes, replicas, slot, kind),
        };
        Self { budget, ..Slot::all().find_map(started).expect("a slot migrates in this way") }
    }

    fn bootstrap(nodes: usize, replicas: usize, slot: Slot) -> Self {
        let name_node = ModelNameNode::new(nodes, replicas, slot);
        let node = |me: &NodeRef| Rc::new(ReplicatingNode::new(me.clone()));
        let mut world = Self {
            nodes: name_node.processes.iter().map(node).collect(),
            name_node,
            budget: Budget::default(),
            seen: Writes::default(),
            violation: None,
            action_log: ActionLog::default(),
        };
        (0..nodes).for_each(|n| world.tell_name_node(&Input::Connect(n)));
        (0..nodes - 1).for_each(|n| world.node(n).hear());
        world
    }

    fn migrating(nodes: usize, replicas: usize, slot: Slot, kind: MigrationKind) -> Option<Self> {
        let adds = kind == MigrationKind::FullSync;
        let mut world = Self::bootstrap(nodes, replicas - usize::from(adds), slot).settled();
        let owner = index(world.name_node.latest.record.owner.as_ref()?);
        world.tell_name_node(&if adds {
            Input::SetReplicas(replicas)
        } else {
            Input::Drain(owner)
        });
        let first = world.nodes[owner].inbox.front();
        matches!(first, Some(Notice::Migrate(order)) if order.kind == kind).then_some(world)
    }

    /// Passes an input to the NameNode, and queues its messages.
    pub(super) fn tell_name_node(&mut self, input: &Input) {
        let before = self.name_node.latest.clone();
        let (name_node, notices) = ModelNameNode::after(&self.name_node, input);
        self.name_node = name_node;
        if let Input::Restart(n) = *input {
            self.nodes[n] = Rc::new(ReplicatingNode::new(self.name_node.processes[n].clone()));
        }
        for (n, notice) in notices.iter() {
            self.node(*n).inbox.push_back(notice.clone());
        }
        if self.name_node.latest.record.began != before.record.began {
            let is_given_up =
                |it| matches!(*input, Input::Restart(n) | Input::Forget(n) if n == index(it));
            if !holders(&before.record).all(is_given_up) {
                self.violation = Some("R8: a slot is emptied although a copy may exist");
            }
            self.seen = Writes::default();
        }
    }

    /// Sends the replies that have passed the gate.
    pub(super) fn release_replies(&mut self) {
        for n in 0..self.nodes.len() {
            // Only a node that this step has changed is not shared with an earlier state.
            let Some(node) = Rc::get_mut(&mut self.nodes[n]) else { continue };
            node.forget_history();
            std::mem::take(&mut node.released).into_iter().for_each(|reply| self.observe(reply));
        }
    }

    fn observe(&mut self, Reply { content, seen_before, began }: Reply) {
        self.action_log.tell(|| format!("    a client sees {content:?}"));
        // An owner that an administrator has given up may go on (R15).
        if began != self.name_node.latest.record.began {
            return;
        }
        if !content.starts_with(seen_before) {
            self.violation = Some("I8: a reply is stale");
        } else if content.starts_with(self.seen) {
            self.seen = content;
        } else if !self.seen.starts_with(content) {
            self.violation = Some("I8: clients see two histories");
        }
    }

    /// Returns the state in which the members come to rest without faults. Dead nodes stop, and failed members return.
    fn settled(&self) -> Self {
        let mut world = self.clone();
        for _ in 0..SETTLE_STEPS_MAX {
            let members = || (0..world.nodes.len()).filter(|&n| world.name_node.is_member(n));
            let absent = members().filter(|&n| !world.name_node.is_linked[n]);
            let mut actions: Vec<ReplicationAction> =
                absent.map(|n| ReplicationAction::NameNode(Input::Connect(n))).collect();
            members().for_each(|n| world.progress(n, &mut actions));
            // Messages of the NameNode come first: a diverged replica repeats its request until it has heard the answer.
            actions.sort_by_key(|it| {
                !matches!(
                    it,
                    ReplicationAction::NameNode(_)
                        | ReplicationAction::Hear(_)
                        | ReplicationAction::Submit(_)
                )
            });
            if members().any(|n| matches!(world.nodes[n].slot.state(), SlotState::Promoting { .. }))
            {
                actions.push(ReplicationAction::ExpireLeases);
            }
            match actions.iter().find_map(|action| world.try_after(action)) {
                Some(next) => world = next,
                None => return world,
            }
        }
        Self { violation: Some("I25: the cluster does not come to rest"), ..world }
    }

    /// Returns what is wrong with a cluster at rest.
    fn unsettled_reason(&self) -> Option<&'static str> {
        let record = &self.name_node.latest.record;
        let Some(owner) = record.owner.as_ref().map(|it| &self.nodes[index(it)]) else {
            return (self.name_node.sharing_nodes() > 0).then_some("I25: the slot has no owner");
        };
        let is_attached = |it: &NodeRef| {
            let replica = &self.nodes[index(it)];
            replica.content == owner.content
                && matches!(replica.slot.state(), SlotState::Replica { is_attached: true, .. })
        };
        if *owner.slot.state() != SlotState::Owner || owner.gate.waiter_count() > 0 {
            Some("I25: the owner does not answer")
        } else if !record.replicas.iter().all(is_attached) || !owner.is_replicated() {
            Some("I25: a replica does not follow")
        } else {
            (record.replicas.len() != self.name_node.replicas_due())
                .then_some("I25: the number of replicas stays wrong")
        }
    }

    /// Returns the state after an action, unless that is impossible.
    fn try_after(&self, action: &ReplicationAction) -> Option<Self> {
        let mut next = self.clone();
        next.action_log.tell(|| format!("{action:?}"));
        next.perform(action).then_some(())?;
        next.release_replies();
        let mut action_log = std::mem::take(&mut next.action_log);
        action_log.tell(|| next.describe());
        Some(Self { action_log, ..next })
    }

    fn describe(&self) -> String {
        let name = |it: &NodeRef| it.id.to_string();
        let record = &self.name_node.latest.record;
        let owner = record.owner.as_ref().map(name);
        let replicas = record.replicas.iter().map(name);
        let mut text =
            format!("    epoch {}: {owner:?} {:?}", record.epoch, replicas.collect::<Vec<_>>());
        for node in &self.nodes {
            let epoch = node.slot.epoch();
            let state = node.slot.state();
            text += &format!("; {} at {epoch}: {state:?} {:?}", node.me.id, node.content);
        }
        text
    }
}

impl TransitionSystem for ReplicatedCluster {
    type Action = ReplicationAction;

    fn actions(&self) -> Vec<ReplicationAction> {
        let mut actions = vec![ReplicationAction::ExpireLeases];
        for n in 0..self.nodes.len() {
            self.progress(n, &mut actions);
            self.disturbances(n, &mut actions);
        }
        actions
    }

    fn after(&self, action: &ReplicationAction) -> Self {
        self.try_after(action).unwrap_or_else(|| self.clone())
    }

    fn fault(&self) -> Option<String> {
        let lacks_writes = |it: &NodeRef| {
            let node = &self.nodes[index(it)];
            node.me != *it || !node.content.starts_with(self.seen)
        };
        let is_lacking = holders(&self.name_node.latest.record).any(lacks_writes);
        self.violation
            .or_else(|| self.nodes.iter().find_map(|node| node.violation))
            .or(is_lacking.then_some(
                "I14: the owner or an in-sync replica lacks a write that a client has seen",
            ))
            .map(str::to_owned)
    }

    fn liveness_violation(&self) -> Option<String> {
        let settled = self.settled();
        let violation =
            settled.fault().or_else(|| settled.unsettled_reason().map(str::to_owned))?;
        Some(format!("{violation}; at rest:\n{}", settled.describe()))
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
