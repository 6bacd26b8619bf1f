//! Waits until a cluster is settled, and meanwhile does what `status` advises.
//!
//! The operator acts only where the product may need one: after the NameNode's store was restored from a backup, and when the nodes are
//! full. Every other cluster has to settle by itself (I25).
//!
//! After a restored backup, the operator deletes a stale store, restarts a diverged node without its data, and forgets a node that has left.
//! If full nodes do not settle, the operator raises `maxmemory`. A run counts these actions.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use annulet_cluster::coordinator::StoreState;
use annulet_net::sim;
use serde_json::Value as Json;

use super::{CLIENTS_END_MAX, Simulation};
use crate::check;
use crate::raw_client::{RawClient, RawReply};
use crate::world::{node_host, node_name};

/// The longest time in which a cluster settles after the last fault, or after the operator's last action. The longest pause between
/// two attempts of a move is 60 s.
const SETTLE_MAX: Duration = Duration::from_secs(90);
/// How often the operator reads the status.
const STATUS_INTERVAL: Duration = Duration::from_secs(3);
/// How long the operator waits before giving a node up, or before adding memory.
const PATIENCE: Duration = Duration::from_secs(15);
/// The most actions in one run. Advice that never leads to a settled cluster is a violation.
const ACTIONS_MAX: u64 = 10;

/// What an operator does about a cluster that does not settle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OperatorAction {
    DeleteStore,
    /// Keeps the state of the members, and gives up the keys on the DataNode with this index.
    RestartEmpty(usize),
    Forget(usize),
    RaiseMaxmemory,
}

impl OperatorAction {
    fn name(self) -> &'static str {
        match self {
            Self::DeleteStore => "deletes a stale store",
            Self::RestartEmpty(_) => "restarts a diverged node without its data",
            Self::Forget(_) => "forgets a node that has left",
            Self::RaiseMaxmemory => "raises maxmemory",
        }
    }
}

impl Simulation<'_> {
    /// Runs until the cluster is settled. False after a violation.
    pub(super) fn settle(&mut self) -> bool {
        let mut since = self.sim.elapsed();
        let mut next_look = since + STATUS_INTERVAL;
        while !check::is_settled(&self.world) {
            if !self.step() {
                return false;
            }
            let now = self.sim.elapsed();
            let is_overdue = now - since > SETTLE_MAX;
            let may_act = self.world.disk.content().has_restored_backup || self.is_memory_short();
            if !is_overdue && (now < next_look || !may_act) {
                continue;
            }
            next_look = now + STATUS_INTERVAL;
            let sentences = self.read_status();
            if is_overdue || self.operator_actions.values().sum::<u64>() >= ACTIONS_MAX {
                self.checks.violated(format!("I25: the cluster does not settle: {sentences:?}"));
                return false;
            }
            if let Some(action) = self.advice(&sentences, now - since >= PATIENCE) {
                tracing::warn!(?action, ?sentences, "the operator acts");
                *self.operator_actions.entry(action.name().to_owned()).or_default() += 1;
                self.carry_out(action);
                since = self.sim.elapsed();
            }
        }
        tracing::info!("I25: the cluster is settled");
        true
    }

    fn is_memory_short(&self) -> bool {
        self.world.has_memory_limits() && !self.world.has_more_memory.get()
    }

    /// Returns the reasons and the warnings of `STATUS`; none if the NameNode does not answer.
    fn read_status(&mut self) -> Vec<String> {
        let reply = self.call(self.world.leader().address(), vec!["STATUS".to_owned()]);
        let text = reply.and_then(|it| it.text()).unwrap_or_default();
        let status: Json = serde_json::from_str(&text).unwrap_or_default();
        let lists = ["reasons", "warnings"].into_iter().filter_map(|name| status[name].as_array());
        lists.flatten().filter_map(Json::as_str).map(str::to_owned).collect()
    }

    /// Returns the action that these sentences of the status call for, if any.
    fn advice(&self, sentences: &[String], is_impatient: bool) -> Option<OperatorAction> {
        let says =
            |parts: &[&str]| sentences.iter().any(|it| parts.iter().all(|part| it.contains(part)));
        if self.world.disk.content().has_restored_backup {
            if says(&["store is stale"]) {
                return Some(OperatorAction::DeleteStore);
            }
            for &node in &self.nodes {
                let id = format!("{}:7001", node_name(node));
                if says(&[&format!("{id} is refused"), "have diverged"]) {
                    return Some(OperatorAction::RestartEmpty(node));
                }
                let runs = self.world.processes.borrow()[&node_host(node)].runs;
                if is_impatient && !runs && says(&[&format!("annulet forget {id}")]) {
                    return Some(OperatorAction::Forget(node));
                }
            }
        }
        let lacks_memory = says(&["maxmemory"]) || says(&["memory", "aborted"]);
        (is_impatient && lacks_memory && self.is_memory_short())
            .then_some(OperatorAction::RaiseMaxmemory)
    }

    fn carry_out(&mut self, action: OperatorAction) {
        match action {
            OperatorAction::DeleteStore => self.delete_store(),
            OperatorAction::RestartEmpty(node) => {
                self.faults.restart_empty(&mut self.sim, &self.world, node);
            }
            OperatorAction::Forget(node) => {
                let request = vec!["FORGET".to_owned(), format!("{}:7001", node_name(node))];
                self.call(self.world.leader().address(), request);
            }
            OperatorAction::RaiseMaxmemory => {
                let request = ["CONFIG", "SET", "maxmemory", "1gb"].map(str::to_owned).to_vec();
                let reply = self.call(format!("{}:7001", self.open_node()), request);
                if matches!(reply, Some(RawReply::Simple(_))) {
                    // The operator changes the configuration files too.
                    self.world.has_more_memory.set(true);
                }
            }
        }
    }

    /// Deletes the NameNode's store. The simulated NameNode does not wait for the nodes of its earlier cluster, so the empty nodes are
    /// held back until one with data has registered (docs/guides/recovery.md).
    fn delete_store(&mut self) {
        let is_empty = |host: &u32| match self.world.persistence {
            Some(_) => !self.world.joined.borrow().contains(host),
            None => !self.world.processes.borrow()[host].ready,
        };
        let empty: Vec<u32> = self.nodes.iter().copied().map(node_host).filter(is_empty).collect();
        empty.iter().copied().for_each(sim::pause);
        self.faults.delete_store(&mut self.sim, &self.world);
        self.until(SETTLE_MAX, "I25: the NameNode has found its cluster", |run| {
            let content = run.world.disk.content();
            empty.is_empty()
                || content
                    .stored
                    .as_ref()
                    .is_some_and(|it| it.store_state == StoreState::Rebuilding)
        });
        empty.into_iter().for_each(sim::resume);
    }

    /// Sends one request from a new client, and runs until it has ended. Returns `None` if there is no reply.
    fn call(&mut self, address: String, request: Vec<String>) -> Option<RawReply> {
        let outcome = Rc::new(RefCell::new(None));
        let found = Rc::clone(&outcome);
        self.client(move |world, host| async move {
            world.boot_client(host);
            let request: Vec<&str> = request.iter().map(String::as_str).collect();
            let reply = async { RawClient::connect(&address).await?.call(&request).await }.await;
            found.replace(Some(reply.ok()));
            Ok(())
        });
        self.until(CLIENTS_END_MAX, "I25: the operator's request has ended", |_| {
            outcome.borrow().is_some()
        });
        outcome.take().flatten()
    }
}
