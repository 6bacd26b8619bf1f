//! R19, R20: a node starts after any outage, and loads what it had. Also finds the writes that a copy from disk lacks;
//! `data_loss` says what that excuses.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_cluster::policy::ReplicationMode;
use annulet_cluster::slot::SlotState;
use annulet_datanode::sim_hooks::{ExecutedCommand, RestoredCopy, SlotContent};
use annulet_net::fs::sim::{DiskFaults, with_disk};
use annulet_net::sim;
use annulet_ring::{Epoch, NodeRef, Slot};

use super::Violations;
use crate::world::{SimCluster, host_number};

/// With `everysec`: the longest time for which an acknowledged write is not durable on a healthy host.
pub(super) const UNSYNCED_MAX: Duration = Duration::from_secs(2);

/// What the data directories of a run may have lost.
#[derive(Debug, Default)]
pub(crate) struct DurabilityChecker {
    hosts: BTreeMap<u32, HostDurability>,
    /// By slot: the epoch, the sequence number and the time of each write.
    writes: BTreeMap<Slot, Vec<(Epoch, u64, Duration)>>,
    /// The promotions of copies from disk.
    restores: Vec<RestoredCopy>,
    /// The promotions of copies that lack writes because of a [`LossyOutage`].
    pub(super) rollbacks: Vec<Rollback>,
}

#[derive(Debug, Default)]
struct HostDurability {
    /// When the process was last seen to be down, paused, or with a faulty disk.
    unhealthy_at: Duration,
    /// With `everysec`: writes that were acknowledged before this time have to be durable.
    durable_before: Duration,
    outages: Vec<LossyOutage>,
    /// The content of each slot when the host last had an outage.
    contents: BTreeMap<Slot, SlotContent>,
}

/// An outage that may lose writes which clients have seen.
#[derive(Debug, Clone, Copy)]
struct LossyOutage {
    at: Duration,
    /// The time from which acknowledged writes may be lost; `Duration::MAX` if none may.
    lost_since: Duration,
}

/// The promotion of a copy from disk that lacks the last writes of its slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rollback {
    pub(super) slot: Slot,
    pub(super) epoch: Epoch,
    pub(super) at: Duration,
    /// The time from which acknowledged writes may be lost; `Duration::MAX` if none may.
    pub(super) lost_since: Duration,
}

/// Records the state of a DataNode's host before a kill or a power loss.
pub(crate) fn note_outage(world: &SimCluster, host: u32, is_power_loss: bool, at: Duration) {
    world.disk.content().note_forgotten(host);
    let mut checker = world.durability.borrow_mut();
    let state = checker.hosts.entry(host).or_default();
    if is_power_loss && world.persistence.is_some_and(|plan| !plan.syncs_always) {
        state.outages.push(LossyOutage { at, lost_since: state.durable_before });
    } else if with_disk(host, |disk| disk.errors > 0) {
        // Reads go on while the log cannot be written, and may see writes that were answered with INDETERMINATE.
        state.outages.push(LossyOutage { at, lost_since: Duration::MAX });
    }
    let Some(node) = world.processes.borrow().get(&host).and_then(|it| it.inspector.clone()) else {
        return;
    };
    let mut complete = Vec::new();
    node.slots(|slot, role, _| {
        if !matches!(role.state(), SlotState::None | SlotState::Importing { .. }) {
            complete.push(slot);
        }
    });
    state.contents = complete.into_iter().filter_map(|it| Some((it, node.content(it)?))).collect();
}

/// Returns the violation of a DataNode that has ended with an error. Only a disk that fails at that moment excuses it, or a fork.
pub(crate) fn check_start_error(world: &SimCluster, host: u32, reason: &str) -> Option<String> {
    let is_excused = with_disk(host, |disk| disk.errors > 0) && reason.contains("check the disk")
        || world.disk.content().has_restored_backup && reason.contains("have diverged");
    (!is_excused)
        .then(|| format!("R19: at {:?} host {host} does not start: {reason}", sim::elapsed()))
}

impl DurabilityChecker {
    /// Returns the number of promotions of copies from disk.
    pub(crate) fn restored_count(&self) -> usize {
        self.restores.len()
    }

    /// Whether a copy of a slot from disk was promoted after the first epoch, and not after the second.
    pub(super) fn is_restored_between(&self, slot: Slot, first: Epoch, second: Epoch) -> bool {
        self.restores.iter().any(|it| it.slot == slot && first < it.epoch && it.epoch <= second)
    }

    /// Whether the next copy of a slot from disk that was promoted after an epoch is that of `node`'s host.
    pub(super) fn is_next_restored_from(&self, slot: Slot, epoch: Epoch, node: &NodeRef) -> bool {
        let later = self.restores.iter().filter(|it| it.slot == slot && epoch < it.epoch);
        later.min_by_key(|it| it.epoch).is_some_and(|it| Some(it.host) == host_number(node))
    }

    /// Notes a command that has run.
    pub(super) fn ran(&mut self, ran: &ExecutedCommand) {
        let (before, after) = ran.sequence;
        if after > before {
            self.writes.entry(ran.slot).or_default().push((ran.epoch, after, ran.at));
        }
    }

    /// Notes up to when the writes on each host have to be durable.
    pub(super) fn observe(&mut self, world: &SimCluster, now: Duration) {
        for (&host, process) in world.processes.borrow().iter() {
            let state = self.hosts.entry(host).or_default();
            let has_fault = with_disk(host, |disk| disk.faults != DiskFaults::default());
            if !process.ready || has_fault || sim::is_paused(host) {
                state.unhealthy_at = now;
            } else if now > state.unhealthy_at + UNSYNCED_MAX {
                state.durable_before = now - UNSYNCED_MAX;
            }
        }
    }

    /// Checks a copy from disk that was promoted, and records whether an outage has cost it writes.
    pub(super) fn restored(
        &mut self,
        world: &SimCluster,
        copy: &RestoredCopy,
        violations: &mut Violations,
    ) {
        let RestoredCopy { at, host, slot, epoch, content } = *copy;
        self.restores.push(*copy);
        let state = self.hosts.entry(host).or_default();
        if let Some(before) = state.contents.get(&slot)
            && before.sequence == content.sequence
            && *before != content
        {
            violations.add(format!(
                "R20: at {at:?} host {host} has loaded slot {slot} as {content:?}, which was {before:?}"
            ));
        }
        let writes = self.writes.get(&slot).into_iter().flatten();
        let missing =
            writes.filter(|(ran, sequence, _)| *ran < epoch && *sequence > content.sequence);
        let Some(first_missing) = missing.map(|(_, _, at)| *at).min() else { return };
        let Some(outage) = self.worst_outage(host, first_missing) else { return };
        // An in-sync copy that has kept its power has all acknowledged writes, and wins.
        let has_lost_power = |node: &NodeRef| {
            let outage = host_number(node).and_then(|it| self.worst_outage(it, first_missing));
            outage.is_some_and(|it| it.lost_since < Duration::MAX)
        };
        let content = world.disk.content();
        let promoted = content.decided.get(&slot).and_then(|all| all.get(&epoch));
        let holders = content.holders_before(slot, promoted.map_or(epoch, |it| it.failover));
        let is_best_copy =
            world.replication.mode == ReplicationMode::Async || holders.iter().all(has_lost_power);
        let lost_since = if is_best_copy { outage.lost_since } else { Duration::MAX };
        tracing::debug!(%slot, %epoch, ?lost_since, "a copy from disk lacks writes");
        self.rollbacks.push(Rollback { slot, epoch, at, lost_since });
    }

    /// Returns the outage of a host since a time that may lose the oldest writes.
    fn worst_outage(&self, host: u32, since: Duration) -> Option<LossyOutage> {
        let outages = self.hosts.get(&host)?.outages.iter().filter(|it| it.at >= since);
        outages.copied().min_by_key(|it| it.lost_since)
    }
}
