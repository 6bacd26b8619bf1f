//! Detects dead members by heartbeats and three probes.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, NodeRef};

use crate::coordinator::api::{Effect, GRACE_MS, LinkId, ProbeId, ProbeOutcome, host_of};
use crate::coordinator::state::{Cluster, HealthCheck, Member};
use crate::policy::ReplicationMode;

/// A linked member without a heartbeat for this long is suspected, or earlier with a short node timeout.
pub const SILENCE_MS: u64 = 1000;
/// Pause between two health checks of a member that answers probes but has no link.
pub const RECHECK_MS: u64 = 1000;
/// A longer pause between two ticks means that the NameNode itself was suspended.
pub const PROCESS_STALL_MS: u64 = 1000;
/// How long after its last heartbeat an ending process closes its link at the latest, in milliseconds. It frees its memory first.
/// A later close may be the idle timeout of a proxy.
const EXIT_MS_MAX: u64 = 10_000;
/// The part of the node timeout that is left for probes at least, in milliseconds.
const PROBING_MS_MIN: u64 = 500;

/// The probes that are in progress, and what their outcomes say about the NameNode itself.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct FailureDetector {
    sent: u64,
    under_way: BTreeMap<ProbeId, (ProbePurpose, NodeRef)>,
    /// Whether so few members are heard that none is declared dead.
    pub(crate) is_partitioned: bool,
}

/// The reason for a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ProbePurpose {
    /// The member was silent for a while.
    Suspicion,
    /// Another process wants to use the member's id.
    IdTakeover,
    /// An administrator has asked for the status.
    Status,
}

impl FailureDetector {
    /// Ends a probe, and returns its purpose and the process that it has expected.
    pub(crate) fn end_probe(&mut self, probe: ProbeId) -> Option<(ProbePurpose, NodeRef)> {
        self.under_way.remove(&probe)
    }
}

/// Handles a closed control link. A registration that has waited on it is dropped.
pub(crate) fn lose_link(
    cluster: &mut Cluster,
    detector: &mut FailureDetector,
    now_ms: u64,
    link: LinkId,
    is_orderly: bool,
) {
    cluster.takeovers.retain(|_, takeover| takeover.link != link);
    let Some(id) = cluster.links.remove(&link) else { return };
    let Some(member) = cluster.members.get_mut(&id) else { return };
    member.has_closed_link =
        is_orderly && !member.load.is_reconnecting && member.is_connected(now_ms, EXIT_MS_MAX);
    member.link = None;
    member.trusted_until_ms = member.trusted_until_ms.max(now_ms);
    let node = member.node().clone();
    cluster.log_info(format!("{node}: control link lost"));
    suspect(cluster, detector, now_ms);
}

/// Returns the time without a heartbeat after which a member is probed, in milliseconds. The probes take the rest of the node timeout.
fn silence_ms(cluster: &Cluster) -> u64 {
    let before_probes = cluster.policy().node_timeout_ms.saturating_sub(PROBING_MS_MIN);
    before_probes.max(2 * cluster.options.heartbeat_ms).min(SILENCE_MS)
}

/// Probes the members on the former leader's machine at once, because a takeover often means that this machine is lost.
///
/// A member that runs answers the probes, and stays. Without synchronous replicas a wrong verdict would lose writes, so all members
/// then get the usual time to connect.
pub(crate) fn suspect_former_leaders_machine(cluster: &mut Cluster, now_ms: u64) {
    let policy = cluster.policy();
    let Some(former_leader) = &cluster.options.former_leader else { return };
    if policy.replicas == 0 || policy.mode != ReplicationMode::Sync {
        return;
    }
    for member in cluster.members.values_mut() {
        if host_of(&member.info.addresses.peer) == host_of(former_leader) {
            member.trusted_until_ms = now_ms;
        }
    }
}

/// Starts health checks of silent members, and sends the probes that are due.
pub(crate) fn suspect(cluster: &mut Cluster, detector: &mut FailureDetector, now_ms: u64) {
    cluster.last_tick_ms = now_ms;
    let silence_ms = silence_ms(cluster);
    let probing_ms = cluster.policy().node_timeout_ms.saturating_sub(silence_ms);
    let mut suspects = Vec::new();
    let mut due = Vec::new();
    for (id, member) in &mut cluster.members {
        if member.is_connected(now_ms, silence_ms) {
            member.health_check = None;
            continue;
        }
        // While another process wants to use its id, that probe decides.
        if cluster.takeovers.contains_key(id) || now_ms < member.trusted_until_ms {
            continue;
        }
        if member.health_check.is_none() {
            member.health_check = Some(HealthCheck::lasting(now_ms, probing_ms));
            if !member.answers_only_probes {
                suspects.push(member.node().clone());
            }
        }
        if member.health_check.as_mut().is_some_and(|health_check| health_check.take_probe(now_ms))
        {
            due.push((member.info.addresses.peer.clone(), member.node().clone()));
        }
    }
    let is_fenced = |it: &&Member| it.health_check.as_ref().is_some_and(|it| it.is_fencing);
    let fenced = cluster.members.values().filter(is_fenced).map(Member::node);
    cluster.observed.fenced = fenced.cloned().collect();
    for node in suspects {
        cluster.log_info(format!("{node}: no heartbeat; probing it"));
    }
    for (address, node) in due {
        send_probe(cluster, detector, ProbePurpose::Suspicion, address, node);
    }
}

/// Sends the probes that are due to old processes of members with a new one.
pub(crate) fn probe_takeovers(cluster: &mut Cluster, detector: &mut FailureDetector, now_ms: u64) {
    let due: Vec<NodeRef> = cluster
        .takeovers
        .values_mut()
        .filter_map(|takeover| {
            takeover.health_check.take_probe(now_ms).then(|| takeover.old.clone())
        })
        .collect();
    for old in due {
        if let Some(address) =
            cluster.members.get(&old.id).map(|member| member.info.addresses.peer.clone())
        {
            send_probe(cluster, detector, ProbePurpose::IdTakeover, address, old);
        }
    }
}

/// Detects that this NameNode itself was suspended. It heard no member meanwhile, and probes timed out: all health
/// checks start over, before waiting events are handled.
pub(crate) fn detect_stall(cluster: &mut Cluster, now_ms: u64) {
    if now_ms <= cluster.last_tick_ms + PROCESS_STALL_MS {
        return;
    }
    cluster.log_info(format!(
        "process stalled for {} ms; failure detector reset",
        now_ms - cluster.last_tick_ms
    ));
    reset_failure_detector(cluster, now_ms);
    cluster.last_tick_ms = now_ms;
}

fn reset_failure_detector(cluster: &mut Cluster, now_ms: u64) {
    for member in cluster.members.values_mut() {
        member.heard_ms = member.heard_ms.map(|_| now_ms);
        member.trusted_until_ms = now_ms + GRACE_MS;
        member.health_check = None;
    }
}

pub(crate) fn send_probe(
    cluster: &mut Cluster,
    detector: &mut FailureDetector,
    purpose: ProbePurpose,
    address: String,
    expected: NodeRef,
) -> ProbeId {
    detector.sent += 1;
    let probe = ProbeId(detector.sent);
    detector.under_way.insert(probe, (purpose, expected.clone()));
    cluster.then(Effect::Probe { probe, address, expected });
    probe
}

/// Handles a probe that a suspected member has not answered.
pub(crate) fn probe_failed(
    cluster: &mut Cluster,
    detector: &mut FailureDetector,
    now_ms: u64,
    node: &NodeRef,
    outcome: ProbeOutcome,
) {
    let member = cluster.members.get_mut(&node.id).filter(|member| member.node() == node);
    if let Some(health_check) = member.and_then(|member| member.health_check.as_mut()) {
        health_check.fail(outcome);
        // After a timeout the next probe is due, and the next tick would delay a failover.
        suspect(cluster, detector, now_ms);
    }
}

/// Handles the news that another member has renewed the lease of a member. No health check of that member fails before the lease ends.
pub(crate) fn note_sign_of_life(cluster: &mut Cluster, now_ms: u64, node: &NodeRef) {
    clear_suspicion(cluster, now_ms, node);
    if let Some(member) = cluster.members.get_mut(&node.id) {
        member.answered_ms = Some(now_ms);
        member.trusted_until_ms = member.trusted_until_ms.max(now_ms + RECHECK_MS);
    }
}

/// Handles a probe that a suspected member has answered.
pub(crate) fn clear_suspicion(cluster: &mut Cluster, now_ms: u64, node: &NodeRef) {
    let member = cluster.members.get_mut(&node.id).filter(|member| member.node() == node);
    let Some(member) = member else { return };
    if member.health_check.take().is_none() {
        return;
    }
    member.answered_ms = Some(now_ms);
    member.has_closed_link = false;
    member.trusted_until_ms = now_ms + RECHECK_MS;
    if !std::mem::replace(&mut member.answers_only_probes, true) {
        cluster.log_info(format!("{node}: runs, but has no control link"));
    }
}

/// Returns the members that have failed their health checks, each with the evidence. Silent members are left out while this NameNode
/// may be the one that is cut off.
pub(crate) fn failed_members(
    cluster: &mut Cluster,
    detector: &mut FailureDetector,
    now_ms: u64,
) -> Vec<(NodeId, String)> {
    let mut condemned = Vec::new();
    let mut silent = Vec::new();
    let mut is_partitioned = false;
    for (id, member) in &cluster.members {
        let over = member.health_check.as_ref().filter(|health_check| health_check.is_over());
        let Some(health_check) = over.filter(|_| !cluster.takeovers.contains_key(id)) else {
            continue;
        };
        let sentences = if health_check.has_proof() { &mut condemned } else { &mut silent };
        sentences.push((id.clone(), health_check.reason()));
        is_partitioned |=
            !health_check.has_proof() && !reaches_half_since(cluster, health_check.began_ms);
    }
    let was_cut_off = std::mem::replace(&mut detector.is_partitioned, is_partitioned);
    match (was_cut_off, is_partitioned) {
        (false, false) => condemned.append(&mut silent),
        (false, true) => cluster.log_info(
            "more than half of the members are unreachable: this NameNode may be partitioned from them, so none of them is declared dead"
                .to_owned(),
        ),
        (true, false) => {
            cluster.log_info("at least half of the members are reachable again; failure detector reset".to_owned());
            reset_failure_detector(cluster, now_ms);
        }
        (true, true) => {}
    }
    condemned
}

/// Whether at least half of the members were heard since a health check began, which is long enough for a heartbeat
/// of each. Silent members without slots do not count: they may have left since the backup that the store was
/// restored from.
fn reaches_half_since(cluster: &Cluster, began_ms: u64) -> bool {
    let (reached, silent): (Vec<_>, Vec<_>) =
        cluster.members.iter().partition(|(_, member)| member.is_reached_since(began_ms));
    let silent_owners = silent.iter().filter(|(id, _)| cluster.slots.owned(id) > 0).count();
    reached.len() >= silent_owners
}
