//! What can happen in a state, and what it leads to.

use std::rc::Rc;

use super::data_node::ReplicatingNode;
use super::name_node::{Input, MigrationOrder, Request, index};
use super::world::ReplicatedCluster;
use crate::message::MigrationKind;
use crate::mutant::{self, Mutant};
use crate::slot::{Access, RecordAction, SlotEvent, SlotState};

/// How often clients and faults may still act.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub(super) struct Budget {
    pub(super) writes: u8,
    /// Reads whose replies are held; reads that are answered at once are not limited.
    pub(super) held_reads: u8,
    /// Nodes that fail their health checks.
    pub(super) failures: u8,
    pub(super) restarts: u8,
    /// Control links that break: the node misses configurations.
    pub(super) reconnects: u8,
    /// Requests of an owner to remove a replica.
    pub(super) removals: u8,
    pub(super) aborts: u8,
    pub(super) forgets: u8,
}

/// One step. Nodes are numbers.
#[derive(Debug, Clone)]
pub(super) enum ReplicationAction {
    Write(usize),
    Read(usize),
    /// A node handles the next message of the NameNode.
    Hear(usize),
    /// The NameNode handles the next message of a node.
    Submit(usize),
    /// A frame with one record, or an empty one, goes from the first node to the second.
    Deliver(usize, usize),
    ExpireLeases,
    Activate(usize),
    /// The target of a node's migration begins to import, and the node freezes the slot.
    Freeze(usize),
    /// The target of a node's migration confirms FIN, and the node requests the commit.
    Finish(usize),
    Abort(usize),
    /// The first node asks to remove the second from its replicas.
    Remove(usize, usize),
    NameNode(Input),
}

impl ReplicatedCluster {
    /// Appends the steps that a node takes by itself.
    pub(super) fn progress(&self, n: usize, actions: &mut Vec<ReplicationAction>) {
        let node = &self.nodes[n];
        actions.extend((!node.inbox.is_empty()).then_some(ReplicationAction::Hear(n)));
        let can_submit = !node.outbox.is_empty() && self.name_node.is_linked[n];
        actions.extend(can_submit.then_some(ReplicationAction::Submit(n)));
        for (peer, stream) in node.streams.iter().enumerate() {
            let is_due = !stream.records.is_empty() || stream.is_awaited() && !stream.has_lease;
            if is_due && stream.peer.as_ref() == Some(&self.nodes[peer].me) {
                actions.push(ReplicationAction::Deliver(n, peer));
            }
        }
        actions.extend(match node.slot.state() {
            SlotState::Promoting { .. } if node.grants.fenced_until_ms() == 0 => {
                Some(ReplicationAction::Activate(n))
            }
            SlotState::Exporting { .. } => Some(ReplicationAction::Freeze(n)),
            SlotState::Frozen { .. } if node.is_replicated() => Some(ReplicationAction::Finish(n)),
            _ => None,
        });
    }

    /// Appends the commands and faults at a node that the budget allows.
    pub(super) fn disturbances(&self, n: usize, actions: &mut Vec<ReplicationAction>) {
        let node = &self.nodes[n];
        let budget = self.budget;
        let name_node = &self.name_node;
        let mut allow = |is_possible: bool, action| actions.extend(is_possible.then_some(action));
        allow(
            budget.writes > 0 && node.slot.access(true) == Access::Run,
            ReplicationAction::Write(n),
        );
        allow(node.slot.access(false) == Access::Run, ReplicationAction::Read(n));
        allow(budget.aborts > 0 && node.migration.is_some(), ReplicationAction::Abort(n));
        for (peer, stream) in node.streams.iter().enumerate() {
            allow(budget.removals > 0 && stream.is_awaited(), ReplicationAction::Remove(n, peer));
        }
        let is_awaited = !name_node.is_linked[n] && name_node.is_member(n);
        // Without a configuration to miss, a new link changes nothing that an abort does not.
        let may_miss = budget.reconnects > 0 && name_node.is_linked[n] && !node.inbox.is_empty();
        allow(is_awaited || may_miss, ReplicationAction::NameNode(Input::Connect(n)));
        allow(budget.forgets > 0 && is_awaited, ReplicationAction::NameNode(Input::Forget(n)));
        allow(budget.restarts > 0, ReplicationAction::NameNode(Input::Restart(n)));
        for other in
            (n..self.nodes.len()).filter(|&it| name_node.is_linked[n] && name_node.is_linked[it])
        {
            allow(
                budget.failures > u8::from(other != n),
                ReplicationAction::NameNode(Input::Fail(n, other)),
            );
        }
    }

    /// Takes a step. Returns false if it turns out to be impossible; the state must be discarded then.
    pub(super) fn perform(&mut self, action: &ReplicationAction) -> bool {
        let seen = self.seen;
        let spend = |left: &mut u8| *left = left.saturating_sub(1);
        match *action {
            ReplicationAction::Write(n) => {
                let write = self.budget.writes;
                spend(&mut self.budget.writes);
                self.node(n).execute(Some(write), seen);
            }
            ReplicationAction::Read(n) => return self.read(n),
            ReplicationAction::Hear(n) => self.node(n).hear(),
            ReplicationAction::Submit(n) => {
                let Some(request) = self.node(n).outbox.pop_front() else { return false };
                self.tell_name_node(&Input::Request(n, request));
            }
            ReplicationAction::Deliver(from, to) => return self.deliver(from, to),
            ReplicationAction::ExpireLeases => {
                (0..self.nodes.len()).for_each(|n| self.node(n).expire_leases())
            }
            ReplicationAction::Activate(n) => {
                self.node(n).step(SlotEvent::Activate);
                self.node(n).start_export();
            }
            ReplicationAction::Freeze(n) => return self.freeze(n),
            ReplicationAction::Finish(n) => return self.finish(n),
            ReplicationAction::Abort(n) => {
                spend(&mut self.budget.aborts);
                let Some(MigrationOrder { attempt, .. }) = self.node(n).migration.take() else {
                    return false;
                };
                self.node(n).step(SlotEvent::Cancel { attempt });
                self.node(n).request(Request::Abort(attempt));
            }
            ReplicationAction::Remove(n, peer) => {
                spend(&mut self.budget.removals);
                let Some(replica) = self.nodes[n].streams[peer].peer.clone() else { return false };
                self.node(n).request(Request::RemoveReplica(replica));
                if mutant::is(Mutant::M6) {
                    self.node(n).stop_waiting_for(peer);
                }
            }
            ReplicationAction::NameNode(ref input) => self.disturb(input),
        }
        true
    }

    pub(super) fn node(&mut self, n: usize) -> &mut ReplicatingNode {
        Rc::make_mut(&mut self.nodes[n])
    }

    fn read(&mut self, n: usize) -> bool {
        let seen = self.seen;
        let held = self.nodes[n].gate.waiter_count();
        self.node(n).execute(None, seen);
        self.release_replies();
        let left =
            self.budget.held_reads.checked_sub(u8::from(self.nodes[n].gate.waiter_count() > held));
        left.map(|left| self.budget.held_reads = left).is_some()
    }

    fn deliver(&mut self, from: usize, to: usize) -> bool {
        let sender = Rc::clone(&self.nodes[from]);
        let stream = &sender.streams[to];
        let record = stream.records.get(stream.handled);
        if let Some(&record) = record {
            if self.node(to).follow(record) == RecordAction::Diverged {
                let request = Request::RemoveReplica(self.nodes[to].me.clone());
                let is_new = !self.nodes[to].outbox.contains(&request);
                self.node(to).request(request);
                return is_new;
            }
            self.node(from).streams[to].handled += 1;
        }
        let is_granted = self.node(to).grants.grant(0, &sender.me, sender.topology.version);
        if is_granted {
            self.node(from).acknowledged(to);
        }
        is_granted || record.is_some()
    }

    /// Returns the migration of a node and the number of its target, if that process still runs.
    fn migration(&self, n: usize) -> Option<(MigrationOrder, usize)> {
        let order = self.nodes[n].migration.clone()?;
        let target = index(&order.target);
        (self.nodes[target].me == order.target).then_some((order, target))
    }

    fn freeze(&mut self, n: usize) -> bool {
        let Some((MigrationOrder { attempt, kind, epoch, .. }, target)) = self.migration(n) else {
            return false;
        };
        let is_accepted = kind == MigrationKind::Switchover
            || self.node(target).step(SlotEvent::StartImport { attempt, epoch });
        is_accepted && self.node(n).step(SlotEvent::Freeze { attempt })
    }

    fn finish(&mut self, n: usize) -> bool {
        let Some((MigrationOrder { attempt, kind, epoch, .. }, target)) = self.migration(n) else {
            return false;
        };
        let content = self.nodes[n].content;
        let target = self.node(target);
        let is_ready = if kind == MigrationKind::Switchover {
            target.slot.epoch() == epoch && target.content.sequence() == content.sequence()
        } else {
            target.content = content;
            target.step(SlotEvent::Seal { attempt })
        };
        let source = self.node(n);
        source.migration = None;
        source.request(Request::Commit(attempt));
        is_ready
            && source.step(match kind == MigrationKind::FullSync && mutant::is(Mutant::M16) {
                true => SlotEvent::Cancel { attempt },
                false => SlotEvent::PrepareCommit { attempt },
            })
    }

    fn disturb(&mut self, input: &Input) {
        match *input {
            Input::Fail(first, second) => self.budget.failures -= 1 + u8::from(first != second),
            Input::Connect(n) => {
                self.budget.reconnects -= u8::from(self.name_node.is_linked[n]);
                self.node(n).inbox.clear();
                self.node(n).outbox.clear();
            }
            Input::Restart(_) => self.budget.restarts -= 1,
            Input::Forget(_) => self.budget.forgets -= 1,
            Input::Request(..) | Input::Drain(_) | Input::SetReplicas(_) => {}
        }
        self.tell_name_node(input);
    }
}
