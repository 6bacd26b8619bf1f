//! Records the heartbeats of members, and answers them.

use annulet_ring::{NodeId, NodeRef};

use super::health::{is_healthy, record_stall};
use super::key_counts::record_database_counts;
use super::large_databases::database_to_shard;
use super::links::SUSPECTS_MAX;
use super::node_losses::claim_lost_slots;
use super::protection::{record_protection, record_renewals};
use crate::coordinator::state::{Cluster, Member};
use crate::message::{Load, ToNode};
use crate::settings::SENTINEL_CLIENTS;

/// The weights follow a changed `maxmemory` after this many milliseconds. By then, all nodes have reported the same CONFIG SET.
const MAXMEMORY_DELAY_MS: u64 = 2_000;

/// Records a heartbeat of a member that has applied the topology `version`.
pub(crate) fn record_heartbeat(
    cluster: &mut Cluster,
    now_ms: u64,
    node: &NodeRef,
    version: u64,
    load: Load,
) {
    record_stall(cluster, now_ms, &node.id, load.health);
    record_database_counts(cluster, node, &load);
    claim_lost_slots(cluster, node);
    record_protection(cluster, &node.id, load.protection, true);
    record_renewals(cluster, now_ms, &load.renewals);
    let known_members = cluster.members.len();
    cluster
        .observed
        .database_sizes
        .update(&load, |slot| cluster.slots.get(slot).owner.as_ref() == Some(node));
    let Some(member) = cluster.members.get_mut(&node.id) else { return };
    member.clock.record(now_ms, load.unix_ms);
    if load.maxmemory != member.load.maxmemory {
        // A new node learns of an earlier CONFIG SET only after its registration, and its slots are already migrating.
        let delay_ms = if member.acknowledged == 0 { 0 } else { MAXMEMORY_DELAY_MS };
        cluster.observed.maxmemory_due_ms = Some(now_ms + delay_ms);
    }
    // A registration reports stale replicas like copies from disk, and the node may have dropped some since.
    for (_, kept) in
        member.load.stale_replicas.iter().filter(|it| !load.stale_replicas.contains(it))
    {
        let is_kept = |slot| load.stale_replicas.iter().any(|(_, slots)| slots.contains(slot));
        member.restored.retain(|&slot, _| !kept.contains(slot) || is_kept(slot));
    }
    member.acknowledged = version;
    (member.known_members, member.known_members_ms) = (known_members, now_ms);
    member.synced_position = member.synced_position.max(load.synced_position);
    member.load = load;
    member.has_reported_load = true;
    member.health_check = None;
    member.answers_only_probes = false;
    member.slots_at_last_heartbeat = cluster.slots.owned(&node.id);
    if member.failure_checked_ms.take().is_some() {
        cluster.log_info(format!("{node}: is back"));
    }
}

/// Returns the answer to a member's heartbeat.
pub(crate) fn grant(cluster: &Cluster, id: &NodeId, sequence: u64) -> ToNode {
    let member = cluster.members.get(id);
    // If the cluster is split in halves, each node serves half of the slots, and clients have no better one.
    let has_alternative = || cluster.members.values().any(|it| is_healthy(cluster, it));
    let outage = member
        .and_then(|it| it.health.problem())
        .filter(|it| it.fails_requests() && has_alternative());
    let problem = outage.or(member.and_then(|it| it.demotion).map(|it| it.cause));
    // A suspect tries all others, since a firewall may block only the connections that it opens.
    let is_suspect = member.is_some_and(|it| !it.health.links.broken.is_empty());
    let is_worth_trying = |other: &&NodeId| {
        *other != id
            && cluster
                .members
                .get(*other)
                .is_some_and(|it| is_suspect || !it.health.links.broken.is_empty())
    };
    let suspects = cluster
        .observed
        .suspects
        .iter()
        .filter(is_worth_trying)
        .take(SUSPECTS_MAX)
        .cloned()
        .collect();
    let is_unavailable = |member: &&Member| {
        member.failure_checked_ms.is_some()
            || member.load.is_loading
            || member.health.has_outage() && has_alternative()
    };
    // The list can name every member, and only nodes that choose masters for Sentinel clients need it.
    let chooses_masters = member.is_some_and(|it| !it.info.addresses.sentinel.is_empty())
        || cluster.settings.get(SENTINEL_CLIENTS).is_some();
    let unavailable = match chooses_masters {
        true => {
            cluster.members.values().filter(is_unavailable).map(|it| it.node().id.clone()).collect()
        }
        false => Vec::new(),
    };
    let database_to_shard = member.and_then(|it| database_to_shard(cluster, it));
    let fenced = cluster.observed.fenced.clone();
    ToNode::Grant { sequence, problem, suspects, unavailable, database_to_shard, fenced }
}
