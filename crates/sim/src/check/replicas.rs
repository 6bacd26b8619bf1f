//! I14: replicas have the content of their owner. R16: leases end before a promoted replica serves.
//! R18: one crash causes no error for the clients of other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use annulet_datanode::sim_hooks::NodeInspector;
use annulet_net::sim;
use annulet_ring::Slot;

use super::Checkers;
use crate::world::{ClientError, SimCluster, host_name};

/// How often the leases of a node are checked.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Reports a node that could answer reads by its leases while a promoted replica serves the slot. Runs on the node's host.
pub(crate) async fn watch_leases(world: Rc<SimCluster>, node: NodeInspector) {
    loop {
        tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        let processes = world.processes.borrow();
        let content = world.disk.content();
        for &(slot, _) in &content.failovers {
            let (Some(epoch), Some(record)) = (node.served_epoch(slot), content.present(slot))
            else {
                continue;
            };
            let mut others = processes.values().filter_map(|process| process.inspector.as_ref());
            if (record.began..record.failover).contains(&epoch)
                && node.has_leases(slot)
                && others.any(|other| other.served_epoch(slot) >= Some(record.failover))
            {
                world.report_violation(format!(
                    "R16: at {:?} host {} has the leases for slot {slot} at epoch {epoch}, and a promoted replica serves it",
                    sim::elapsed(),
                    sim::host()
                ));
            }
        }
    }
}

/// Returns how the replicas of a settled cluster differ from their owners, and the streams that should not exist or are missing.
pub(crate) fn replica_differences(world: &SimCluster) -> Vec<String> {
    let processes = world.processes.borrow();
    let content = world.disk.content();
    let inspectors = processes.values().filter_map(|process| process.inspector.as_ref());
    let nodes: BTreeMap<_, _> = inspectors.filter_map(|it| Some((it.me()?, it))).collect();
    let mut differences = Vec::new();
    for (slot, record) in Slot::all().filter_map(|slot| Some((slot, content.present(slot)?))) {
        for (node, inspector) in &nodes {
            let attached = BTreeSet::from_iter(inspector.attached_replicas(slot));
            let expected = record.replicas.iter().filter(|_| record.owner.as_ref() == Some(node));
            if attached != expected.cloned().collect() {
                differences.push(format!("{node} sends slot {slot} to {attached:?}"));
            }
        }
        if record.replicas.is_empty() {
            continue;
        }
        let copies = record.holders().map(|node| nodes.get(node)?.content(slot));
        let copies: Vec<_> = copies.collect();
        for (replica, copy) in record.replicas.iter().zip(&copies[1..]) {
            if copy.is_none() || *copy != copies[0] {
                differences.push(format!(
                    "slot {slot} is {copy:?} on replica {replica} and {:?} on its owner",
                    copies[0]
                ));
            }
        }
    }
    differences
}

/// Reports the errors that clients of nodes which never crashed have got for commands on one slot.
pub(crate) fn check_no_client_errors(checks: &mut Checkers, world: &SimCluster) {
    let crashed: BTreeSet<String> = world.crashed.borrow().keys().map(host_name).collect();
    for ClientError { at, host, text } in world.client_errors.borrow().iter() {
        if !crashed.contains(host) {
            checks.violated(format!(
                "R18: at {at:?} a client of {host} gets {text:?}, which the only fault does not excuse; crashed: {crashed:?}"
            ));
        }
    }
}
