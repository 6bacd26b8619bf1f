//! Finds the single points of failure: the machines and zones whose loss the cluster would not survive.
//!
//! The cluster *survives* a loss if it serves all keys again, for reads and writes, without an operator. The analysis assumes the
//! worst kind of loss: all processes of the machine fall silent at once, and none of them returns. [`FailureCause`] lists what can
//! prevent the recovery. The result is only shown, and no decision depends on it.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{FailureDomain, NodeRef, Slot};

use super::Snapshot;
use crate::coordinator::api::{
    FailureCause, FailureScope, FaultTolerance, SinglePointOfFailure, host_of,
};
use crate::coordinator::state::{Cluster, Member};

/// The processes of a cluster, each with the machine on which it runs. It is tallied once, so that the work for each machine does not
/// grow with the cluster.
#[derive(Default)]
struct ClusterLayout<'a> {
    /// The members that serve now, on each machine.
    live: BTreeMap<&'a FailureDomain, Vec<&'a Member>>,
    /// The number of members that serve now.
    live_count: usize,
    /// The number of those members that should have a share of the slots.
    sharing_count: usize,
    /// The highest `min-replicas-to-write` of those members.
    min_replicas_to_write: usize,
    /// The machines of those members, for each value of their setting `namenode`.
    namenode_lists: BTreeMap<&'a str, Vec<&'a FailureDomain>>,
    /// The number of members that own slots and do not serve.
    silent_owners: usize,
    /// For each group of slots with the same holders: the machines of their live in-sync copies.
    copies: BTreeSet<BTreeSet<&'a FailureDomain>>,
    namenodes: Vec<&'a FailureDomain>,
    /// The machine behind each host name and IP address; `None` if processes on different machines announce the same one.
    machines: BTreeMap<&'a str, Option<&'a FailureDomain>>,
    /// The machine of each member of etcd that runs; `None` if no process of the cluster is known to run there.
    etcd: Vec<Option<&'a FailureDomain>>,
    /// The number of members of etcd that no NameNode reaches.
    silent_etcd: usize,
}

impl<'a> ClusterLayout<'a> {
    fn add_names(&mut self, names: impl Iterator<Item = &'a str>, machine: &'a FailureDomain) {
        for name in names.filter(|it| !it.is_empty()) {
            self.machines.entry(name).or_insert(Some(machine)).take_if(|known| *known != machine);
        }
    }

    /// Returns the machine of a `host:port`, if a process of the cluster shows which one it is.
    fn machine_at(&self, address: &str) -> Option<&'a FailureDomain> {
        self.machines.get(host_of(address)).copied().flatten()
    }
}

/// Returns which losses the cluster would survive. Returns `None` while that is unknown, as just after a start of the NameNode,
/// and while some slots have no running copy anyway.
pub(crate) fn fault_tolerance(snapshot: &Snapshot<'_>) -> Option<FaultTolerance> {
    let layout = layout(snapshot)?;
    let machines: BTreeSet<&FailureDomain> = layout.copies.iter().flatten().copied().collect();
    let zones: BTreeSet<&str> =
        machines.iter().map(|it| it.zone.as_str()).filter(|it| !it.is_empty()).collect();
    let replicas = snapshot.cluster.policy().replicas;
    let mut single_points_of_failure = Vec::new();
    let mut add = |scope, name: &str, causes: Vec<FailureCause>| {
        single_points_of_failure.extend(causes.into_iter().map(|cause| {
            let (reason, remedy) = cause.explain(scope, replicas);
            let name = name.to_owned();
            SinglePointOfFailure { scope, name, cause, reason: reason.to_owned(), remedy }
        }));
    };
    let mut machine_causes = BTreeMap::new();
    for &machine in &machines {
        let loses_copy = layout.copies.contains(&BTreeSet::from([machine]));
        let causes =
            failure_causes(snapshot.cluster, &layout, &layout.live[machine], loses_copy, |it| {
                it == machine
            });
        machine_causes.insert(machine, causes.clone());
        // Machines in different zones may have the same host name.
        let is_unique = layout.machines.get(&*machine.host) == Some(&Some(machine));
        match is_unique || machine.zone.is_empty() {
            true => add(FailureScope::Machine, &machine.host, causes),
            false => {
                add(FailureScope::Machine, &format!("{}/{}", machine.zone, machine.host), causes)
            }
        }
    }
    for &zone in zones.iter().filter(|_| zones.len() > 1) {
        // A process without a zone may run in any of them.
        let is_lost = |it: &FailureDomain| it.zone == zone || it.zone.is_empty();
        let lost = layout.live.iter().filter(|(machine, _)| is_lost(machine));
        let lost: Vec<&Member> = lost.flat_map(|(_, members)| members).copied().collect();
        let loses_copy = layout.copies.iter().any(|copies| copies.iter().all(|it| is_lost(it)));
        let mut causes = failure_causes(snapshot.cluster, &layout, &lost, loses_copy, is_lost);
        // What is said about the only machine of a zone is not repeated.
        if let [only] = Vec::from_iter(machines.iter().filter(|it| it.zone == zone))[..] {
            causes.retain(|cause| !machine_causes[only].contains(cause));
        }
        add(FailureScope::Zone, zone, causes);
    }
    let with_namenodes: BTreeSet<_> = machines.iter().chain(&layout.namenodes).collect();
    Some(FaultTolerance {
        machines: with_namenodes.len(),
        zones: zones.len(),
        single_points_of_failure,
    })
}

/// Returns what would prevent the recovery from the loss of some machines. `lost` are the members that serve there, and
/// `loses_copy` says whether some slot has no copy elsewhere.
fn failure_causes(
    cluster: &Cluster,
    layout: &ClusterLayout<'_>,
    lost: &[&Member],
    loses_copy: bool,
    is_lost: impl Fn(&FailureDomain) -> bool,
) -> Vec<FailureCause> {
    let loses_namenodes = layout.namenodes.iter().all(|it| is_lost(it));
    let is_lost_address = |address| layout.machine_at(address).is_some_and(&is_lost);
    let is_stranded = layout.namenode_lists.iter().any(|(list, machines)| {
        list.split(',').all(&is_lost_address) && !machines.iter().all(|it| is_lost(it))
    });
    let lost_etcd = layout.etcd.iter().flatten().filter(|it| is_lost(it)).count();
    let loses_quorum =
        lost_etcd > 0 && layout.etcd.len() - lost_etcd <= lost_etcd + layout.silent_etcd;
    // The rule of `reaches_half_since`.
    let lost_owners = lost.iter().filter(|it| cluster.slots.owned(&it.node().id) > 0).count();
    let loses_majority = layout.live_count - lost.len() < lost_owners + layout.silent_owners;
    let required = layout.min_replicas_to_write;
    let sharing = layout.sharing_count - lost.iter().filter(|it| it.has_share()).count();
    let causes = [
        (FailureCause::LastCopy, loses_copy),
        (FailureCause::LastNamenode, loses_namenodes),
        (FailureCause::UnlistedStandby, is_stranded && !loses_namenodes),
        (FailureCause::EtcdQuorum, loses_quorum),
        (FailureCause::MostDatanodes, loses_majority),
        (FailureCause::MinReplicasToWrite, required > 0 && sharing <= required),
    ];
    causes.into_iter().filter_map(|(cause, applies)| applies.then_some(cause)).collect()
}

/// Returns where the processes run; `None` if that is unknown, or a slot has no live copy.
fn layout<'a>(snapshot: &'a Snapshot<'_>) -> Option<ClusterLayout<'a>> {
    if snapshot.namenodes.is_empty() || !snapshot.phase.is_leading() {
        return None;
    }
    let (live, silent): (Vec<&Member>, Vec<&Member>) = snapshot
        .cluster
        .members
        .values()
        .partition(|it| it.is_reachable() && !it.health.has_outage());
    let mut layout = ClusterLayout {
        live_count: live.len(),
        sharing_count: live.iter().filter(|it| it.has_share()).count(),
        min_replicas_to_write: live
            .iter()
            .map(|it| it.load.min_replicas_to_write)
            .max()
            .unwrap_or(0),
        silent_owners: silent
            .iter()
            .filter(|it| snapshot.cluster.slots.owned(&it.node().id) > 0)
            .count(),
        copies: machines_of_copies(snapshot.cluster, &live)?,
        ..ClusterLayout::default()
    };
    for member in live {
        layout.live.entry(&member.info.domain).or_default().push(member);
        layout.namenode_lists.entry(&member.namenodes).or_default().push(&member.info.domain);
    }
    for Member { info, local_ip, .. } in snapshot.cluster.members.values() {
        let announced = [&info.addresses.client, &info.addresses.peer].map(|it| host_of(it));
        layout.add_names(announced.into_iter().chain([&*info.domain.host, local_ip]), &info.domain);
    }
    // A NameNode is on the machine of a DataNode with the same name or address, even if their settings differ otherwise.
    let machine_of_name = |name: &str| layout.machines.get(name).copied().flatten();
    layout.namenodes = Vec::from_iter(
        snapshot
            .namenodes
            .iter()
            .map(|it| it.names().find_map(machine_of_name).unwrap_or(&it.domain)),
    );
    for (namenode, machine) in snapshot.namenodes.iter().zip(layout.namenodes.clone()) {
        layout.add_names(namenode.names(), machine);
    }
    let listed: BTreeSet<&String> = snapshot.namenodes.iter().flat_map(|it| &it.etcd).collect();
    let answers = |member: &&String| {
        snapshot
            .namenodes
            .iter()
            .any(|it| it.etcd.contains(member) && !it.silent_etcd.contains(member))
    };
    layout.etcd = listed.iter().copied().filter(answers).map(|it| layout.machine_at(it)).collect();
    layout.silent_etcd = listed.len() - layout.etcd.len();
    Some(layout)
}

/// Returns the distinct sets of machines on which slots have live in-sync copies; `None` if a slot has no such copy.
fn machines_of_copies<'a>(
    cluster: &Cluster,
    live: &[&'a Member],
) -> Option<BTreeSet<BTreeSet<&'a FailureDomain>>> {
    let machines: BTreeMap<&NodeRef, &FailureDomain> =
        live.iter().map(|it| (it.node(), &it.info.domain)).collect();
    let mut records: Vec<_> = Slot::all().map(|slot| cluster.slots.get(slot)).collect();
    // Neighbouring slots mostly have the same holders.
    records.dedup_by(|next, first| next.owner == first.owner && next.replicas == first.replicas);
    let mut sets = BTreeSet::new();
    for record in records {
        sets.insert(BTreeSet::from_iter(
            record.holders().filter_map(|it| machines.get(it).copied()),
        ));
    }
    (!sets.contains(&BTreeSet::new())).then_some(sets)
}
