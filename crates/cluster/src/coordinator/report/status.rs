//! Assembles the status, the overview and the list of members.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{NodeId, NodeRef, Slot, SlotSet};

use super::Snapshot;
use super::fault_tolerance::fault_tolerance;
use super::groups::describe_groups;
use super::sharding_advice::sharding_notes;
use super::unsettled::unsettled_reasons;
use super::warnings::warnings;
use crate::coordinator::api::{
    BackupReport, DatabaseRow, DepartedNode, DepartedRow, HealthTotals, MigrationProgress, NodeRow,
    Overview, PendingMigration, ReplicationStatus, Status,
};
use crate::coordinator::members::links::unexplained_broken_links;
use crate::coordinator::members::node_losses::recent_losses;
use crate::coordinator::state::{Cluster, HaltCause, LeaderState, Member, Phase};
use crate::message::{DatabaseLoad, Load, Traffic};
use crate::policy::ClusterPolicy;

/// Returns the status of a cluster that is unsettled for these reasons, if any.
pub(crate) fn status_with(snapshot: &Snapshot<'_>, reasons: Vec<String>) -> Status {
    let fault_tolerance = fault_tolerance(snapshot);
    let mut warnings = warnings(snapshot.cluster, snapshot.refusals);
    let replicas = snapshot.cluster.policy().replicas;
    warnings.extend(fault_tolerance.iter().flat_map(|it| it.warnings(replicas)));
    let backups = BackupReport::of_cluster(
        &snapshot.cluster.identity.cluster_id.to_string(),
        snapshot.namenodes,
    );
    warnings.extend(backups.iter().flat_map(BackupReport::warnings));
    let mut traffic = Box::<Traffic>::default();
    // The last heartbeat of a failed member is out of date.
    let live = snapshot
        .cluster
        .members
        .values()
        .filter(|it| it.link.is_some() && it.failure_checked_ms.is_none());
    live.for_each(|member| traffic.add(&member.load.traffic));
    let databases = databases(snapshot.cluster);
    let mut notes = sharding_notes(snapshot.cluster, &databases);
    notes.extend(backups.and_then(|it| it.note()));
    let mut status = Status {
        namenodes: match snapshot.namenodes.len() {
            ..=1 => Vec::new(),
            _ => snapshot.namenodes.iter().map(|it| it.address.clone()).collect(),
        },
        settled: reasons.is_empty(),
        reasons,
        warnings,
        notes,
        cluster_id: snapshot.cluster.identity.cluster_id.clone(),
        version: snapshot.cluster.version,
        generation: snapshot.cluster.identity.generation,
        members: snapshot.cluster.members.len(),
        slots_assigned: slots_assigned(snapshot.cluster, snapshot.phase),
        keys: snapshot.cluster.observed.key_counts.total,
        is_store_stale: matches!(snapshot.phase, Phase::Halted(HaltCause::StaleStore)),
        moves: migration_progress(snapshot.cluster, snapshot.phase),
        replication: replication_status(snapshot.cluster, snapshot.phase),
        fault_tolerance,
        sharded_databases: snapshot.cluster.settings.sharded_databases(),
        databases,
        traffic,
        losses: recent_losses(snapshot.cluster),
        settings: snapshot.cluster.settings.overrides(),
        groups: Vec::new(),
        refused_patterns: Vec::new(),
    };
    describe_groups(snapshot, &mut status);
    status
}

/// Returns the state of the cluster. Unlike a status request, it sends no probes.
pub(crate) fn overview(snapshot: &Snapshot<'_>, now_ms: u64) -> Overview {
    let mut owners: BTreeMap<&NodeId, SlotSet> = BTreeMap::new();
    for slot in Slot::all() {
        if let Some(owner) = &snapshot.cluster.slots.get(slot).owner {
            owners.entry(&owner.id).or_default().insert(slot);
        }
    }
    let mut pending: BTreeMap<_, SlotSet> = BTreeMap::new();
    for (source, target, slots) in pending_migrations(snapshot.phase) {
        pending.entry((source.clone(), target.clone())).or_default().union_with(slots);
    }
    let migration = |((source, target), slots)| PendingMigration { source, target, slots };
    Overview {
        status: status_with(snapshot, unsettled_reasons(snapshot)),
        nodes: nodes(snapshot.cluster, now_ms),
        owners: owners.into_iter().map(|(id, slots)| (id.clone(), slots)).collect(),
        migrations: pending.into_iter().map(migration).collect(),
        dead_nodes: snapshot.cluster.observed.losses.totals.dead_nodes,
    }
}

/// Returns the unsharded databases with their owners. The size is from the owner's last heartbeat, or just after a
/// migration or a failover from that of the previous owner.
fn databases(cluster: &Cluster) -> Vec<DatabaseRow> {
    let row = |db: u8| {
        let owner = cluster.slots.get(annulet_ring::Slot::of_database(db)?).holders().next()?;
        let owner = cluster.members.get(&owner.id)?;
        let load = cluster.observed.key_counts.database(db);
        Some(DatabaseRow {
            load: load.unwrap_or(DatabaseLoad { db, keys: 0, bytes: 0 }),
            is_uncounted: load.is_none(),
            node: owner.node().id.to_string(),
            memory_bytes_max: owner.load.memory_bytes_max,
        })
    };
    let sharded = cluster.settings.sharded_databases();
    (0..annulet_ring::DATABASES).filter(|db| !sharded.contains(*db)).filter_map(row).collect()
}

/// Returns the source, the target and the slots of the migrations that wait or are in progress.
fn pending_migrations(phase: &Phase) -> impl Iterator<Item = (&NodeId, &NodeId, &SlotSet)> {
    phase.leading().into_iter().flat_map(|LeaderState { migrations, .. }| {
        let waiting =
            migrations.waiting_routes().map(|(it, slots)| (&it.source, &it.target, slots));
        waiting.chain(
            migrations.under_way.values().map(|it| (&it.source.id, &it.target.id, &it.slots)),
        )
    })
}

/// Returns the progress of migrations.
pub(crate) fn migration_progress(cluster: &Cluster, phase: &Phase) -> MigrationProgress {
    let migrations = match phase {
        Phase::Leading(state) => &state.migrations,
        Phase::Starting => {
            // There is no plan yet, but `annulet rebalance` must not take an interrupted rebalance for a finished one.
            let owner = |slot| cluster.slots.get(slot).owner.as_ref().map(|it| &it.id);
            let planned = annulet_ring::migrations(owner, cluster.ring())
                .filter(|it| it.from.is_some())
                .count();
            return MigrationProgress { planned, total: planned, ..MigrationProgress::default() };
        }
        Phase::Rebuilding(_) | Phase::Halted(_) => return MigrationProgress::default(),
    };
    let sum = |rate: fn(&Load) -> u64| cluster.members.values().map(|it| rate(&it.load)).sum();
    let bytes_per_second = sum(|load| load.sent_bytes_per_second);
    let left = bytes_to_migrate(cluster, phase);
    MigrationProgress {
        planned: migrations.planned(),
        under_way: migrations.moving(),
        done: migrations.done,
        total: migrations.total,
        keys_per_second: sum(|load| load.sent_keys_per_second),
        bytes_per_second,
        seconds_left: (left > 0 && bytes_per_second > 0).then(|| left.div_ceil(bytes_per_second)),
    }
}

/// Estimates how many bytes still have to be copied, from the average slot of each source.
fn bytes_to_migrate(cluster: &Cluster, phase: &Phase) -> u64 {
    let bytes = |(source, _, slots): (&NodeId, &NodeId, &SlotSet)| {
        let used_bytes = cluster.members.get(source).map_or(0, |it| it.load.used_bytes);
        used_bytes / cluster.slots.owned(source).max(1) as u64 * slots.len() as u64
    };
    pending_migrations(phase).map(bytes).sum()
}

/// Returns the numbers of copies, and their lag.
pub(crate) fn replication_status(cluster: &Cluster, phase: &Phase) -> ReplicationStatus {
    let ClusterPolicy { replicas, mode, .. } = cluster.policy();
    // While decisions are paused, the stored members and slots may not be those of the cluster.
    let is_lost = |id| phase.is_leading() && cluster.is_lost_without_successor(id);
    let failed = cluster.members.values().filter(|it| {
        it.failure_checked_ms.is_some() || it.health.has_outage() || is_lost(&it.node().id)
    });
    let failed: BTreeSet<&NodeRef> = failed.map(Member::node).collect();
    // These members have good copies, but some requests for their slots fail.
    let is_refusing = |it: &&Member| it.request_problem().is_some();
    let is_reliable = |(from, _): &(&NodeId, &NodeId)| {
        cluster.members[*from].health.links.isolated_since_ms.is_none()
    };
    let cut_off =
        unexplained_broken_links(cluster).filter(is_reliable).map(|(_, to)| &cluster.members[to]);
    let mut unserved = failed.clone();
    unserved.extend(cluster.members.values().filter(is_refusing).chain(cut_off).map(Member::node));
    let mut in_sync_min = 0;
    let mut under_replicated_slots = 0;
    let mut unavailable_slots = 0;
    // This runs for each topology version, so a cluster without replicas must not pay for it.
    if replicas > 0 || cluster.slots.has_replicas() || !unserved.is_empty() {
        in_sync_min = usize::MAX;
        for record in Slot::all().map(|slot| cluster.slots.get(slot)) {
            let copies = record.holders().filter(|it| !failed.contains(it)).count();
            in_sync_min = in_sync_min.min(copies.saturating_sub(1));
            under_replicated_slots += usize::from(copies.saturating_sub(1) < replicas);
            unavailable_slots += usize::from(match &record.owner {
                Some(owner) => unserved.contains(&owner),
                None => !record.replicas.is_empty(),
            });
        }
    }
    let lags = cluster.members.values().map(|member| member.load.replication_lag_bytes);
    ReplicationStatus {
        replicas,
        mode,
        in_sync_min,
        under_replicated_slots,
        unavailable_slots,
        lag_bytes: lags.max().unwrap_or(0),
        is_catching_up: cluster.policy().is_sync()
            && cluster.members.values().any(|it| !it.load.replicates_synchronously),
    }
}

/// Returns every member, by id.
pub(crate) fn nodes(cluster: &Cluster, now_ms: u64) -> Vec<NodeRow> {
    let databases = databases(cluster);
    let databases_of = |id: &NodeId| {
        databases.iter().filter(|row| row.node == id.as_str()).map(|row| row.load).collect()
    };
    let row = |member: &Member| NodeRow {
        id: member.info.node.id.to_string(),
        state: member.info.state,
        problem: member.health.problem(),
        is_demoted: member.demotion.is_some(),
        drain_error: member.drain_error.clone(),
        drain_evicts_bytes: cluster.evicted_by_drain(&member.info.node.id),
        slots: cluster.slots.owned(&member.info.node.id),
        replica_slots: cluster.slots.replicated(&member.info.node.id),
        load: Load { databases: databases_of(&member.info.node.id), ..member.load.clone() },
        heartbeat_age_ms: member.heard_ms.map(|heard_ms| now_ms.saturating_sub(heard_ms)),
        connected: member.link.is_some(),
        weight: member.info.weight,
        pid: member.info.pid,
        release: member.release.clone(),
        addresses: member.info.addresses.clone(),
        incarnation: member.info.node.inc.to_string(),
    };
    cluster.members.values().map(row).collect()
}

/// Returns former members, the latest last; only [`crate::coordinator::DEPARTED_NODES_MAX`] are stored.
pub(crate) fn departed(cluster: &Cluster) -> Vec<DepartedRow> {
    let row = |departed: &DepartedNode| DepartedRow {
        id: departed.node.id.to_string(),
        incarnation: departed.node.inc.to_string(),
        dead: departed.dead,
    };
    cluster.departed.iter().map(row).collect()
}

/// Returns the numbers of unhealthy and of demoted members.
pub(crate) fn health_totals(cluster: &Cluster) -> HealthTotals {
    let members = cluster.members.values();
    HealthTotals {
        unhealthy_nodes: members.clone().filter(|it| it.health.problem().is_some()).count(),
        demoted_nodes: members.filter(|it| it.demotion.is_some()).count(),
    }
}

/// Returns the number of slots with an owner. A second cluster that has stopped serving has none.
pub(crate) fn slots_assigned(cluster: &Cluster, phase: &Phase) -> usize {
    match phase {
        Phase::Halted(HaltCause::SecondCluster { .. }) => 0,
        Phase::Starting | Phase::Leading(_) | Phase::Halted(HaltCause::StaleStore) => {
            cluster.slots.assigned()
        }
        // The owners that have kept running serve as before.
        Phase::Rebuilding(rebuild) => {
            let is_linked =
                |node: &NodeRef| cluster.member(node).is_some_and(|it| it.link.is_some());
            rebuild.known.values().filter(|it| it.owner.as_ref().is_some_and(is_linked)).count()
        }
    }
}
