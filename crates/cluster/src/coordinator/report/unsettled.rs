//! Says why the cluster is not settled.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, SLOT_COUNT, Slot};

use super::Snapshot;
use crate::coordinator::api::Absence;
use crate::coordinator::api::{count, slots_with_verb};
use crate::coordinator::leading::absence::absence_left_ms;
use crate::coordinator::leading::demotion::{demotion_obstacle, has_successor};
use crate::coordinator::leading::sharding::switch_unsettled_reason;
use crate::coordinator::members::health::{is_healthy, missing_disk_bytes};
use crate::coordinator::members::links::unexplained_broken_links;
use crate::coordinator::recovery::data_loss::{ForgetOutcome, forget_outcome};
use crate::coordinator::recovery::empty_store::{SURVIVOR_WAIT_REASON, awaits_survivors};
use crate::coordinator::recovery::pause_reason;
use crate::coordinator::state::{
    BootstrapState, Cluster, Demotion, LeaderState, Member, Migrations, Phase, Plan,
};
use crate::message::{HealthProblem, MemberState};
use crate::policy::ReplicationMode;

/// The most characters of slot ranges in a sentence of the status.
const RANGES_CHARS_MAX: usize = 60;

/// Returns whether the cluster is settled, as far as it is known without probes.
pub(crate) fn looks_settled(snapshot: &Snapshot<'_>) -> bool {
    // The reason for a failed member is slow to compute, since it counts slots. This runs for every group of events.
    snapshot.cluster.members.values().all(|it| it.link.is_some() && it.failure_checked_ms.is_none())
        && unsettled_reasons(snapshot).is_empty()
}

/// Returns why the cluster is not settled, as far as it is known without probes.
pub(crate) fn unsettled_reasons(snapshot: &Snapshot<'_>) -> Vec<String> {
    let mut reasons: Vec<String> =
        pause_reason(snapshot.cluster, snapshot.phase).into_iter().collect();
    // The other reasons would follow from a store that does not describe the cluster.
    if snapshot.phase.is_halted() {
        return reasons;
    }
    if snapshot.detector.is_partitioned {
        reasons.push(
            "most members are unreachable: this NameNode may be partitioned from them".to_owned(),
        );
    }
    match snapshot.cluster.bootstrap {
        BootstrapState::Done if snapshot.cluster.members.is_empty() => {
            reasons.push("no DataNode is left".to_owned())
        }
        BootstrapState::Empty
            if awaits_survivors(snapshot.recovery, snapshot.cluster.last_tick_ms) =>
        {
            reasons.push(SURVIVOR_WAIT_REASON.to_owned());
        }
        BootstrapState::Empty if snapshot.cluster.options.is_supervised => {
            reasons.push("no DataNode has joined yet; the log of each machine says why".to_owned());
        }
        BootstrapState::Empty => {
            reasons
                .push("no DataNode has joined yet; start one with \"annulet datanode\"".to_owned());
        }
        BootstrapState::WaitingUntil(_) => {
            reasons.push(format!(
                "the cluster is forming with {} so far",
                count(snapshot.cluster.members.len() as u64, "node")
            ));
        }
        BootstrapState::Done => {}
    }
    let unowned = SLOT_COUNT - snapshot.cluster.slots.assigned();
    if unowned > 0 && !snapshot.phase.is_rebuilding() {
        reasons.push(format!("{} no owner", slots_with_verb(unowned, "has", "have")));
    }
    for member in snapshot.cluster.members.values() {
        let id = &member.info.node.id;
        if member.link.is_none() {
            reasons.push(format!(
                "{id} has no link to this NameNode, so no slot can migrate to or from it"
            ));
        } else if member.load.is_loading || (member.info.is_persistent && member.acknowledged == 0)
        {
            reasons.push(format!("{id} is loading"));
        }
        if member.info.is_restarting && member.failure_checked_ms.is_none() {
            reasons.push(format!("{id} is restarting"));
        }
        match member.info.state {
            MemberState::Joining => reasons.push(format!("{id} is joining")),
            MemberState::Draining => {
                let held = snapshot.cluster.slots.owned(id) + snapshot.cluster.slots.replicated(id);
                let slots_are = slots_with_verb(held.max(member.restored.len()), "is", "are");
                reasons.push(format!("{id} is draining; {slots_are} left on it"));
            }
            MemberState::Active | MemberState::Drained => {}
        }
    }
    reasons.extend(health_unsettled_reasons(snapshot.cluster));
    reasons.extend(replication_unsettled_reasons(snapshot.cluster, snapshot.phase));
    reasons.extend(switch_unsettled_reason(snapshot.cluster, snapshot.switch));
    for id in snapshot.cluster.takeovers.keys() {
        reasons.push(format!("a new process claims the id {id}"));
    }
    if let Some(LeaderState { plan, migrations, .. }) = snapshot.phase.leading() {
        reasons.extend(absence_unsettled_reasons(snapshot.cluster, plan));
        reasons.extend(migration_unsettled_reasons(migrations));
    }
    reasons
}

/// Returns a sentence for each reason of the migrations, and for each pair of nodes whose last migration was aborted.
fn migration_unsettled_reasons(migrations: &Migrations) -> impl Iterator<Item = String> {
    let error = |(route, _)| {
        let backoff = migrations.backoffs.of(route).next()?;
        Some(((&route.source, &route.target), &backoff.error))
    };
    let errors: BTreeMap<_, _> = migrations.waiting_routes().filter_map(error).collect();
    let aborted = errors.into_iter().map(|((from, to), error)| {
        format!("the last migration from {from} to {to} was aborted: {error}")
    });
    let counts = migrations.slots_by_reason().into_iter();
    counts
        .map(|(reason, slots)| {
            format!("{} still to migrate because {reason}", count(slots as u64, "slot"))
        })
        .chain(aborted)
}

/// Returns a sentence for each absent node for which slots wait.
fn absence_unsettled_reasons(cluster: &Cluster, plan: &Plan) -> Vec<String> {
    let reason = |(id, absence): (&NodeId, &Absence)| {
        let lacks_replica = |&slot: &Slot| {
            cluster.slots.get(slot).replicas.len() < plan.target_replicas(slot).len()
        };
        let slots = absence.held.iter().filter(lacks_replica).count();
        let seconds = absence_left_ms(cluster, cluster.last_tick_ms, id).div_ceil(1000);
        let until_then = match absence.is_restart {
            true => "no new replicas are made",
            false => "new replicas take only free memory",
        };
        let is_running = cluster.members.get(id).is_some_and(|it| it.failure_checked_ms.is_none());
        let command = if is_running { "drain" } else { "forget" };
        let slots_wait =
            slots_with_verb(slots, "lacks a replica and waits", "lack a replica and wait");
        (slots > 0).then(|| format!(
            "{slots_wait} up to {seconds} s for {id} to return; until then {until_then}; if it is gone for good, run \"annulet {command} {id}\""
        ))
    };
    cluster.absent_nodes().filter(|_| plan.is_rebuild_delayed).filter_map(reason).collect()
}

/// Returns a sentence for each member that cannot serve or is demoted, and for each broken connection.
fn health_unsettled_reasons(cluster: &Cluster) -> Vec<String> {
    let mut reasons = Vec::new();
    for (id, member) in &cluster.members {
        if let Some(Demotion { cause, delay_ms, until_ms }) = member.demotion {
            reasons.push(match member.health.problem() {
                Some(_) => format!(
                    "{id} is demoted because {cause}; {}; it gets its slots back when it has been healthy for {} s, and \"annulet drain {id}\" removes it",
                    cause.advice(),
                    delay_ms / 1000
                ),
                None if cause == HealthProblem::DiskFailed && missing_disk_bytes(cluster, member) > 0 => format!(
                    "{id} is demoted because its disk is nearly full; it gets its slots back when you have freed {} MB there",
                    missing_disk_bytes(cluster, member).div_ceil(1_000_000)
                ),
                None => format!(
                    "{id} was demoted because {cause}; it gets its slots back in {} s if it stays healthy",
                    until_ms.saturating_sub(cluster.last_tick_ms).div_ceil(1000)
                ),
            });
        }
        if let Some(problem) = member.request_problem() {
            reasons.extend(outage_reason(cluster, member, problem));
        }
    }
    for (from, to) in unexplained_broken_links(cluster) {
        match cluster.members[to].load.unreachable.contains(from) && cluster.members[to].is_reachable() {
            true if from < to => reasons.push(format!("{from} and {to} cannot reach each other, so their clients get errors for the slots of the other; check the network between them")),
            true => {}
            false => reasons.push(format!("{from} cannot reach {to}, so its clients get errors for the slots of {to}; check the network between them")),
        }
    }
    reasons
}

/// Returns which slots a member does not serve, why it is not replaced, and what to do.
fn outage_reason(cluster: &Cluster, member: &Member, problem: HealthProblem) -> Option<String> {
    let id = &member.node().id;
    let advice = problem.advice();
    if cluster.slots.owned(id) == 0 {
        return member
            .demotion
            .is_none()
            .then(|| format!("{id} cannot serve because {problem}; {advice}"));
    }
    let owned = cluster.owned_slots(id);
    let mut ranges = owned.to_string();
    if let Some(end) = ranges.get(..RANGES_CHARS_MAX).and_then(|start| start.rfind(',')) {
        ranges.replace_range(end.., ",...");
    }
    let unserved =
        slots_with_verb(owned.len(), &format!("({ranges}) is"), &format!("({ranges}) are"));
    let obstacle = match member.demotion {
        Some(_) => None,
        None => demotion_obstacle(cluster, cluster.last_tick_ms, id, problem),
    };
    if member.health.problem().is_none() && obstacle.is_none() {
        return Some(format!(
            "{unserved} not served by {id} because {problem}; if that lasts, their replicas take over; {advice}"
        ));
    }
    let obstacle = obstacle.as_deref().unwrap_or("they have no healthy in-sync replica");
    let healthy: Vec<&Member> =
        cluster.members.values().filter(|it| is_healthy(cluster, it)).collect();
    let remedy = match problem {
        _ if has_successor(cluster, &owned, &healthy) => {
            let caveat = match cluster.policy().mode {
                ReplicationMode::Sync => "",
                ReplicationMode::Async => ", and its last writes may be lost",
            };
            format!("; \"annulet drain {id}\" lets its healthy replicas take over{caveat}")
        }
        HealthProblem::Partitioned | HealthProblem::WorkerStuck => String::new(),
        _ => format!("; \"annulet drain {id}\" moves its keys to other nodes"),
    };
    // A restart would lose keys that are only in the node's memory.
    let advice = if problem == HealthProblem::WorkerStuck { "check its process" } else { advice };
    Some(format!(
        "{unserved} not served by {id} because {problem}, and no node takes over because {obstacle}; {advice}{remedy}"
    ))
}

/// Returns why replication is not settled, apart from the full syncs that are planned.
fn replication_unsettled_reasons(cluster: &Cluster, phase: &Phase) -> Vec<String> {
    let mut reasons = Vec::new();
    let is_sync = cluster.policy().is_sync();
    for (id, member) in &cluster.members {
        // A failure is not handled while most members are silent, as after a power loss.
        if member.failure_checked_ms.is_some()
            || cluster.is_lost_without_successor(id) && member.info.is_persistent
        {
            let is_held =
                |&slot: &Slot| phase.latest_record(cluster, slot).holders().any(|it| it.id == *id);
            let slots_wait = slots_with_verb(Slot::all().filter(is_held).count(), "waits", "wait");
            let ForgetOutcome { stale_slots, empty_slots, shared_slots } =
                forget_outcome(cluster, phase, id);
            let shared = match shared_slots {
                0 => String::new(),
                _ => format!(
                    "; {shared_slots} more would if the other failed nodes are forgotten too"
                ),
            };
            reasons.push(format!(
                "{id} has failed, and {slots_wait} for it or for another failed node; if its data is gone for good, run \"annulet forget {id}\": {} would start empty, and {stale_slots} go back to an older copy{shared}", count(empty_slots as u64, "slot")
            ));
        } else if is_sync && !member.load.replicates_synchronously {
            reasons.push(format!("the replicas of {id} have not caught up for sync mode"));
        }
    }
    reasons
}
