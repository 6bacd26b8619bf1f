//! The warnings of the status: problems that do not keep the cluster from being settled.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::NodeId;

use super::sharding_advice::hidden_key_warnings;
use crate::coordinator::leading::demotion::demotion_obstacle;
use crate::coordinator::members::clocks::clock_warnings;
use crate::coordinator::members::large_databases::database_to_shard;
use crate::coordinator::requests::refusals::RecentRefusals;
use crate::coordinator::state::{Cluster, Member};
use crate::message::{HealthProblem, RecentErrors};

/// A warning lists the nodes with the most common value of a setting only if they are at most this many.
const LISTED_MAJORITY_MAX: usize = 3;
/// The status warns when a TLS certificate has fewer days left than this.
const CERTIFICATE_DAYS_MIN: u64 = 60;

/// Returns warnings about members that are full, refuse commands, or run different releases.
pub(super) fn warnings(cluster: &Cluster, refusals: &RecentRefusals) -> Vec<String> {
    let mut warnings = Vec::from_iter(too_few_nodes_warning(cluster));
    warnings.extend(disk_warnings(cluster));
    warnings.extend(settings_warnings(cluster));
    warnings.extend(health_warnings(cluster));
    warnings.extend(clock_warnings(cluster));
    warnings.extend(cluster.members.values().filter_map(certificate_warning));
    warnings.extend(refusals.warnings(cluster.last_tick_ms));
    warnings.extend(cluster.members.values().filter_map(in_doubt_warning));
    warnings.extend(hidden_key_warnings(cluster));
    let releases = cluster.members.values().map(|member| member.release.as_str());
    let releases: BTreeSet<&str> = releases.filter(|it| !it.is_empty()).collect();
    if releases.len() > 1 {
        warnings.push(format!(
            "the DataNodes run the releases {}; finish the upgrade before you use new features",
            Vec::from_iter(releases).join(" and ")
        ));
    }
    let has_cluster_port = |member: &Member| !member.info.addresses.cluster.is_empty();
    let serves_cluster_clients = cluster.members.values().any(has_cluster_port);
    for (from, member) in &cluster.members {
        warnings.extend(load_warnings(cluster, member));
        if serves_cluster_clients && !has_cluster_port(member) {
            warnings.push(format!(
                "the cluster port of {from} is off: cluster clients cannot reach its keys"
            ));
        }
    }
    warnings
}

/// Returns a warning if the member's TLS certificate expires soon, by the member's own clock.
fn certificate_warning(member: &Member) -> Option<String> {
    let left_s = member.load.certificate_expires_at_s?.checked_sub(member.load.unix_ms? / 1000);
    let when = match left_s.map(|seconds| seconds / 86_400) {
        None => "has expired".to_owned(),
        Some(0..=1) => "expires within two days".to_owned(),
        Some(days @ ..CERTIFICATE_DAYS_MIN) => format!("expires in {days} days"),
        Some(_) => return None,
    };
    Some(format!(
        "the TLS certificate of {} {when}; replace it, which needs no restart (\"annulet renew\" renews a certificate of \"annulet init\")",
        member.node().id
    ))
}

/// Returns a warning if the cluster has too few nodes for its number of replicas.
fn too_few_nodes_warning(cluster: &Cluster) -> Option<String> {
    let replicas = cluster.policy().replicas;
    let nodes = cluster
        .members
        .values()
        .filter(|member| member.has_share() || member.demotion.is_some())
        .count();
    (1..=replicas).contains(&nodes).then(|| {
        let absent = cluster.absent_nodes().map(|(id, _)| format!(", or start {id} again")).next();
        let absent = absent.unwrap_or_default();
        format!(
            "replicas = {replicas} needs {} DataNodes, and the cluster has {nodes}; start more{absent}",
            replicas + 1
        )
    })
}

/// Returns warnings about members that cannot write to their disks, or keep their keys less durably than others do.
fn disk_warnings(cluster: &Cluster) -> Vec<String> {
    let has_disks = cluster.members.values().any(|member| member.info.is_persistent);
    let warning = |(id, member): (&NodeId, &Member)| match &member.load.disk_error {
        Some(error) => Some(format!("{id} refuses writes with -MISCONF: {}", error.escape_debug())),
        None if has_disks && !member.info.is_persistent => Some(format!(
            "{id} has no --data-dir, unlike other nodes: its keys do not survive a restart"
        )),
        None => None,
    };
    cluster.members.iter().filter_map(warning).collect()
}

/// Returns a warning for each setting of eviction or durability that differs between the running members.
fn settings_warnings(cluster: &Cluster) -> Vec<String> {
    let mut nodes = BTreeMap::<&str, BTreeMap<&str, Vec<&str>>>::new();
    for (id, member) in cluster.members.iter().filter(|(_, member)| member.link.is_some()) {
        for (name, value) in &member.load.settings {
            nodes.entry(name).or_default().entry(value).or_default().push(id.as_str());
        }
    }
    let warning = |(name, by_value): (&str, BTreeMap<&str, Vec<&str>>)| {
        let mut groups = Vec::from_iter(by_value);
        groups.sort_by_key(|(_, ids)| ids.len());
        let (common, majority) = groups.pop().filter(|_| !groups.is_empty())?;
        let rare = groups.iter().map(|(value, ids)| format!("{value} on {}", ids.join(", ")));
        let majority = match majority.len() {
            ..=LISTED_MAJORITY_MAX => majority.join(", "),
            count => format!("the other {count} nodes"),
        };
        Some(format!(
            "{name} is {}, but {common} on {majority}; run CONFIG SET, and put the same value into the file or flags of every node",
            Vec::from_iter(rare).join(" and ")
        ))
    };
    nodes.into_iter().filter_map(warning).collect()
}

/// Returns a warning for each member that stalls again and again, and keeps its slots.
fn health_warnings(cluster: &Cluster) -> Vec<String> {
    let problem = HealthProblem::Stalling;
    let is_stalling = |it: &&Member| it.demotion.is_none() && it.health.problem() == Some(problem);
    let warning = |member: &Member| {
        let id = &member.node().id;
        let obstacle = demotion_obstacle(cluster, cluster.last_tick_ms, id, problem)?;
        let advice = problem.advice();
        Some(format!(
            "{id} stalls again and again, and keeps its slots because {obstacle}; {advice}"
        ))
    };
    cluster.members.values().filter(is_stalling).filter_map(warning).collect()
}

/// Returns the warnings that follow from the last heartbeat of a member.
fn load_warnings(cluster: &Cluster, member: &Member) -> impl Iterator<Item = String> {
    let id = &member.node().id;
    let load = &member.load;
    let full = load.is_full.then(|| {
        format!("{id} is full, or nearly, of keys that are not evicted; remove keys, raise maxmemory or change maxmemory-policy")
    });
    let oom = load.oom_errors.map(|RecentErrors { count, seconds_ago }| {
        let errors = format!("OOM errors: {count}, the latest {seconds_ago} s ago");
        let advice = database_to_shard(cluster, member).map(|db| {
            format!("; other nodes have room, so if database {db} is a cache, spread it with \"annulet shard {db}\"")
        });
        let advice = advice.unwrap_or_default();
        match cluster.slots.has_replicas() {
            true => format!("{id} refused writes because it or a node with its replicas was full ({errors}); compare the memory of the nodes with their maxmemory{advice}"),
            false => format!("{id} was full and refused writes ({errors}){advice}"),
        }
    });
    let spill = load.spill.as_deref();
    let unwritable = spill.and_then(|it| it.write_error.as_ref()).map(|error| {
        format!("{id} cannot spill more values ({error}), so its eviction policy applies; check its disk and free space, raise spill-max or add a node")
    });
    let unreadable = spill.map(|it| it.read_errors).filter(|count| *count > 0).map(|count| {
        format!("{id} could not read spilled values (errors: {count}); check its disk, and restart it if replicas or a data directory have its keys")
    });
    [full, oom, unwritable, unreadable].into_iter().flatten()
}

/// Returns a warning if a member has keys that stay locked, because it cannot learn the outcome of their transactions.
fn in_doubt_warning(member: &Member) -> Option<String> {
    let slot = member.load.silent_anchor?;
    Some(format!(
        "slot {slot} keeps transactions in doubt, so some keys on {} stay locked until that slot is served again; bring back the slot's owner, or check the network between the two nodes",
        member.node().id
    ))
}
