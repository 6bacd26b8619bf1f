//! Rebuilds an empty store from the nodes of its cluster (R10).
//!
//! A NameNode without a cluster adopts the cluster of the first node that has one. Then it decides nothing and sends no configuration,
//! and the nodes serve as before. When enough members have reported what they know ([`super::node_reports`]), the latest decision about
//! each slot holds again, under an epoch, a version and a generation above all that were reported. Members with a data directory are all
//! waited for: one that is down may have the only record of a decision, and the newest copy of a slot. The exception is a member
//! whose machine was set up again, if other nodes have all its slots.
//!
//! Until the rebuild ends, only the identity of the cluster is stored. So a NameNode that restarts begins the rebuild again.

use std::collections::BTreeSet;

use annulet_ring::{NodeId, NodeRef, Ring};

use super::Recovery;
use super::data_loss::forget_outcome;
use super::second_cluster::establish;
use super::stale_store::EPOCHS_SKIPPED;
use crate::coordinator::api::{Decision, GRACE_MS, RECOVERY_WAIT_MS, SlotRecord};
use crate::coordinator::leading::sharding::keep_hidden_keys_of_closed_database;
use crate::coordinator::state::{
    BootstrapState, Cluster, Leader, Member, Phase, Rebuild, ReportedDeparture,
};
use crate::message::Registration;
use crate::settings::Settings;

/// The epochs that a rebuild skips. The lost store may have skipped [`EPOCHS_SKIPPED`] at several starts that no reporter has logged.
const EPOCHS_SKIPPED_BY_REBUILD: u64 = EPOCHS_SKIPPED << 6;
/// Why a NameNode with an empty store accepts no new node yet.
pub(crate) const SURVIVOR_WAIT_REASON: &str = "the NameNode's store is empty: it waits 5 s for the nodes of an earlier cluster, and begins a new cluster if none comes";

/// Counts of the reports during a rebuild.
struct ReportCounts {
    /// Members and known owners.
    expected: usize,
    /// Members and known owners that have not reported and may still do so.
    absent: usize,
    /// Whether all absent nodes have failed their health checks.
    all_lost: bool,
}

/// Waits for the nodes of an earlier cluster if the store is empty. Until one of them registers, but for [`RECOVERY_WAIT_MS`] at
/// most, nodes without a cluster are refused, since they would begin a second one.
pub(crate) fn await_running_nodes(cluster: &mut Cluster, recovery: &mut Recovery, now_ms: u64) {
    if has_no_cluster(cluster) {
        recovery.survivors_until_ms = Some(now_ms + RECOVERY_WAIT_MS);
        cluster.log_info(SURVIVOR_WAIT_REASON.to_owned());
    }
}

/// Whether the NameNode still [waits](await_running_nodes) for the nodes of an earlier cluster.
pub(crate) fn awaits_survivors(recovery: &Recovery, now_ms: u64) -> bool {
    recovery.survivors_until_ms.is_some_and(|until_ms| now_ms < until_ms)
}

/// Whether a node has to register again when another one has brought its cluster: it has joined one just before a power loss, and
/// its data directory has no topology.
pub(crate) fn lacks_topology(cluster: &Cluster, registration: &Registration) -> bool {
    let Registration { cluster_id, version, disk, .. } = registration;
    has_no_cluster(cluster)
        && *version == 0
        && disk.is_some()
        && cluster_id.as_ref().is_some_and(|theirs| *theirs != cluster.identity.cluster_id)
}

/// Whether the store is empty, and no node has registered.
fn has_no_cluster(cluster: &Cluster) -> bool {
    cluster.bootstrap == BootstrapState::Empty && cluster.members.is_empty()
}

/// Adopts the node's cluster and begins the rebuild, unless this NameNode already has a cluster that other nodes know.
pub(crate) fn adopt_cluster(
    cluster: &mut Cluster,
    phase: &mut Phase,
    recovery: &mut Recovery,
    now_ms: u64,
    registration: &Registration,
) {
    let Registration { node, cluster_id: Some(cluster_id), hash_seed: Some(seed), .. } =
        registration
    else {
        return;
    };
    if !has_no_cluster(cluster)
        || registration.version == 0
        || registration.is_suspended
        || *cluster_id == cluster.identity.cluster_id
    {
        return;
    }
    cluster.identity.cluster_id.clone_from(cluster_id);
    cluster.identity.hash_seed = *seed;
    cluster.bootstrap = BootstrapState::Done;
    recovery.survivors_until_ms = None;
    cluster.persist(Decision::Identity { cluster_id: cluster_id.clone(), hash_seed: *seed });
    phase.enter(cluster, Phase::Rebuilding(Box::new(Rebuild::new(now_ms))));
    cluster.log_info(format!(
        "{node} belongs to cluster {cluster_id}, and this NameNode's store is empty: it takes that cluster over from its nodes"
    ));
}

/// Returns what the rebuild waits for.
pub(crate) fn rebuild_reason(cluster: &Cluster, rebuild: &Rebuild) -> String {
    let awaited = match awaited_disks(cluster, rebuild).next() {
        Some(id) => format!(
            "{id} is back with its data directory; if that is gone for good, run \"annulet forget {id}\", which discards the writes that only it has"
        ),
        None if cluster.members.is_empty() => format!(
            "a node of cluster {} registers; if that cluster is no longer wanted, {}",
            cluster.identity.cluster_id, cluster.options.store_deletion_step
        ),
        None => {
            let advice =
                cluster.members.keys().find(|id| is_silent_in_rebuild(cluster, rebuild, id)).map(|id| {
                    format!("; if {id} is gone for good, run \"annulet forget {id}\", which discards the keys that only it has")
                });
            format!(
                "enough members have reported their state ({} of {} so far){}",
                rebuild.reporters.len(),
                report_counts(cluster, rebuild).expected,
                advice.unwrap_or_default()
            )
        }
    };
    format!("the NameNode rebuilds its store; topology changes are paused until {awaited}")
}

/// Returns the members with a data directory that have not reported.
fn awaited_disks<'a>(
    cluster: &'a Cluster,
    rebuild: &'a Rebuild,
) -> impl Iterator<Item = &'a NodeId> {
    let Rebuild { reporters, former_members, owners, .. } = rebuild;
    let has_forgotten = cluster.members.values().any(|it| it.is_forgotten);
    let persistent = cluster.members.values().filter(|it| it.info.is_persistent).map(Member::node);
    let has_left = move |node: &NodeRef| match former_members.get(&node.id) {
        None => false,
        // It may have the last stale copy of a slot of a forgotten member.
        Some(ReportedDeparture::Draining) if has_forgotten => false,
        Some(ReportedDeparture::Left | ReportedDeparture::Draining) => !owners.contains(node),
    };
    let is_awaited = move |it: &&NodeRef| {
        !reporters.contains(&it.id)
            && !has_left(it)
            && !is_replaced_without_loss(cluster, rebuild, &it.id)
    };
    persistent.filter(is_awaited).map(|it| &it.id)
}

/// Whether a member's machine was set up again, and each of its slots has an in-sync copy on a node that has kept running. A copy from
/// disk does not count: it may have left the in-sync replicas by a decision that only the lost machine knew.
fn is_replaced_without_loss(cluster: &Cluster, rebuild: &Rebuild, id: &NodeId) -> bool {
    let is_present = |node: &NodeRef| {
        node.id != *id && cluster.members.get(&node.id).is_some_and(|it| it.link.is_some())
    };
    let is_safe = |record: &SlotRecord| {
        record.holders().all(|it| it.id != *id) || record.holders().any(is_present)
    };
    rebuild.replaced.contains(id) && cluster.is_lost(id) && rebuild.known.values().all(is_safe)
}

/// Whether a member has not reported, and has failed its health check.
fn is_silent_in_rebuild(cluster: &Cluster, rebuild: &Rebuild, id: &NodeId) -> bool {
    !rebuild.reporters.contains(id) && cluster.is_lost(id)
}

/// Gives up a failed member that has not reported, and returns the number of slots that have no other copy as far as
/// is known. Returns `None` if it is no such member.
pub(crate) fn forget_during_rebuild(
    cluster: &mut Cluster,
    phase: &mut Phase,
    id: &NodeId,
) -> Option<usize> {
    let Phase::Rebuilding(rebuild) = phase else { return None };
    if !is_silent_in_rebuild(cluster, rebuild, id) {
        return None;
    }
    rebuild.reporters.insert(id.clone());
    cluster.members.get_mut(id)?.is_forgotten = true;
    let outcome = forget_outcome(cluster, phase, id);
    Some(outcome.stale_slots + outcome.empty_slots)
}

/// Counts the members that have reported, and those that still have to.
fn report_counts(cluster: &Cluster, rebuild: &Rebuild) -> ReportCounts {
    let owning: BTreeSet<&NodeId> = rebuild.owners.iter().map(|it| &it.id).collect();
    // A member that does not answer and owns no slots may have left since the report that names it.
    let has_left = |id: &NodeId| cluster.is_lost(id) && !owning.contains(id);
    let members = cluster.members.keys().filter(|id| !has_left(id));
    let expected: BTreeSet<&NodeId> = members.chain(owning.iter().copied()).collect();
    // A machine that was set up again may have another address, so that its old one stays silent.
    let is_gone =
        |id: &NodeId| cluster.is_gone(id) || rebuild.replaced.contains(id) && cluster.is_lost(id);
    let is_absent = |id: &&&NodeId| !rebuild.reporters.contains(**id) && !is_gone(id);
    let absent = || expected.iter().filter(is_absent);
    ReportCounts {
        expected: expected.len(),
        absent: absent().count(),
        all_lost: absent().all(|id| cluster.is_lost(id)),
    }
}

/// Ends the rebuild when all members have reported, or, after [`RECOVERY_WAIT_MS`], more than half. Exactly half
/// are enough when the others have failed their health checks, as for declaring a death: the NameNode must not be
/// cut off from most of the members.
pub(crate) fn finish_rebuild(
    cluster: &mut Cluster,
    phase: &mut Phase,
    recovery: &mut Recovery,
    now_ms: u64,
) {
    let Phase::Rebuilding(rebuild) = phase else { return };
    // A running node that no report names yet has time to register. Later it might show the rebuilt store to be stale.
    if now_ms < rebuild.began_ms + GRACE_MS {
        return;
    }
    let ReportCounts { expected, absent, all_lost } = report_counts(cluster, rebuild);
    let is_partitioned = absent * 2 > expected || (absent * 2 == expected && !all_lost);
    let had_time = now_ms >= rebuild.began_ms + RECOVERY_WAIT_MS;
    let enough = absent == 0 || (had_time && !is_partitioned);
    let reported = rebuild.reporters.len();
    if reported == 0 || !enough || awaited_disks(cluster, rebuild).next().is_some() {
        return;
    }
    cluster.log_info(format!(
        "{reported} of {} members have reported their state: the store is rebuilt",
        expected.max(reported)
    ));
    let rebuild = std::mem::take(rebuild);
    recovery.obeyed = true;
    phase.enter(cluster, Phase::Leading(Box::default()));
    if !rebuild.has_met_survivor {
        establish(cluster, recovery);
    }
    recovery.led_since_ms = now_ms;
    cluster.persist(Decision::Generation(cluster.identity.generation));
    cluster.persist(Decision::MembersRank(recovery.members_rank));
    for departed in cluster.departed.clone() {
        cluster.persist(Decision::Departed(departed));
    }
    for member in cluster.members.clone().into_values() {
        cluster.put_member(&member.info, member.stay);
    }
    if let Some(leader) = &mut phase.leader(cluster) {
        adopt_reports(leader, *rebuild);
    }
}

/// Decides anew what the nodes have reported, and publishes it.
fn adopt_reports(leader: &mut Leader<'_>, Rebuild { known, settings, timelines, .. }: Rebuild) {
    // A process that is connected has reported its own settings.
    let mut has_all_owners = true;
    leader.skip_epochs(EPOCHS_SKIPPED_BY_REBUILD);
    for (slot, mut record) in known {
        let lives = |node: &NodeRef| leader.cluster.member(node).is_some();
        record.owner.take_if(|owner| !lives(owner));
        has_all_owners &=
            record.owner.as_ref().is_some_and(|it| leader.cluster.members[&it.id].link.is_some());
        record.replicas.retain(lives);
        let has_copy = record.holders().next().is_some();
        match has_copy {
            true => leader.decide(slot, record),
            false => leader.assign_empty(slot, None),
        }
    }
    // Failures are handled before the first plan, and an absence takes its slots from the ring.
    let first_holder = |slot| Some(leader.cluster.slots.get(slot).holders().next()?.id.clone());
    leader.set_ring(Ring::of_owners(first_holder));
    leader.cluster.timelines.merge(&timelines);
    leader.cluster.publish_timelines();
    recover_settings(leader.cluster, &settings, has_all_owners);
    leader.cluster.publish_all();
}

/// Adopts the settings that the nodes have reported in a rebuild (R10). All settings count as decided now,
/// so that every node applies the same ones.
fn recover_settings(cluster: &mut Cluster, reported: &Settings, has_all_owners: bool) {
    cluster.settings.learn(reported);
    // If no owner has heard of the commit of a switch, none has acted on it, and the switch can be aborted as usual.
    if !has_all_owners {
        keep_hidden_keys_of_closed_database(cluster);
    }
    if !cluster.settings.is_empty() {
        cluster.settings.decide_anew(cluster.version + 1);
        cluster.publish_settings();
    }
}
