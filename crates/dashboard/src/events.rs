//! Derives joins, failovers and losses from two overviews.

use annulet_cluster::coordinator::{NodeLoss, NodeRow, Overview, count, slots_with_verb};
use annulet_cluster::message::MemberState;
use serde::Serialize;

/// The label of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EventKind {
    Join,
    Restart,
    Drain,
    Failover,
    Loss,
    Outage,
    Recovery,
    Leader,
}

/// One line in the list of events.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterEvent {
    /// Unix time in milliseconds.
    at_ms: u64,
    pub(crate) kind: EventKind,
    text: String,
}

/// Returns what has happened since `before`, the oldest first. Without `before`, only the deaths that the leader remembers.
pub(crate) fn between(before: Option<&Overview>, now: &Overview, now_ms: u64) -> Vec<ClusterEvent> {
    let of_same_leader = before.filter(|it| it.status.generation == now.status.generation);
    let deaths = now.dead_nodes.saturating_sub(of_same_leader.map_or(0, |it| it.dead_nodes));
    // A silent node can also lose slots and stay a member.
    let latest = |it: &Overview| {
        it.status.losses.first().filter(|it| it.is_awaited).map(|it| (it.node.clone(), it.slots))
    };
    let is_partial = latest(now).is_some() && latest(now) != of_same_leader.and_then(latest);
    let losses = now.status.losses.iter().take(deaths as usize + usize::from(is_partial));
    let mut events: Vec<_> = losses.clone().rev().map(|it| death(it, now_ms)).collect();
    let Some(before) = before else { return events };
    let mut add = |kind, text| events.push(ClusterEvent { at_ms: now_ms, kind, text });
    if of_same_leader.is_none() {
        let leader = now.status.namenodes.first().map_or("the NameNode", String::as_str);
        add(EventKind::Leader, format!("{leader} leads, generation {}", now.status.generation));
    }
    for NodeRow { id, .. } in &before.nodes {
        if !now.nodes.iter().any(|it| it.id == *id) && !losses.clone().any(|it| it.node == *id) {
            add(EventKind::Drain, format!("{id} left the cluster"));
        }
    }
    for node in &now.nodes {
        let (kind, text) = match (before.nodes.iter().find(|it| it.id == node.id), node.state) {
            (None, _) => (EventKind::Join, "joined"),
            (Some(old), _) if old.incarnation != node.incarnation => {
                (EventKind::Restart, "restarted")
            }
            (Some(old), _) if node.is_demoted && !old.is_demoted => {
                (EventKind::Failover, "was demoted")
            }
            (Some(old), _) if old.is_demoted && !node.is_demoted => {
                (EventKind::Recovery, "gets its slots back")
            }
            (Some(old), state) if old.state == state => continue,
            (_, MemberState::Joining | MemberState::Active) => continue,
            (_, MemberState::Draining) => (EventKind::Drain, "began to drain"),
            (_, MemberState::Drained) => (EventKind::Drain, "is drained, and stays without slots"),
        };
        add(kind, format!("{} {text}", node.id));
    }
    match [before, now].map(|it| it.status.replication.unavailable_slots) {
        [0, slots @ (1..)] => add(
            EventKind::Outage,
            format!("{} for a failed node", slots_with_verb(slots, "waits", "wait")),
        ),
        [(1..), 0] => {
            add(EventKind::Recovery, "no slot waits for a failed node any more".to_owned())
        }
        _ => {}
    }
    events
}

fn death(loss: &NodeLoss, now_ms: u64) -> ClusterEvent {
    let kind = if loss.is_failover() { EventKind::Failover } else { EventKind::Loss };
    let slots = count(loss.slots as u64, "slot");
    let mut text = match (loss.slots, loss.keys) {
        _ if loss.is_failover() => format!("{} died; no slot was lost", loss.node),
        _ if loss.is_awaited => {
            format!("{} is silent, and has lost {slots}", loss.node)
        }
        (0, _) => format!("{} died", loss.node),
        (_, Some(keys)) => {
            format!("{} died with about {} in {slots}", loss.node, count(keys, "key"))
        }
        (_, None) => format!("{} died with all keys in {slots}", loss.node),
    };
    if loss.is_failover() && loss.had_async_replicas {
        text += ", but its latest async writes may be lost";
    }
    if loss.stale_slots > 0 {
        text += &format!("; {} went back to an older copy", count(loss.stale_slots as u64, "slot"));
    }
    if !loss.databases.is_empty() {
        let numbers: Vec<_> = loss.databases.iter().map(u8::to_string).collect();
        text += &format!("; unsharded databases: {}", numbers.join(", "));
    }
    ClusterEvent { at_ms: now_ms.saturating_sub(loss.seconds_ago.saturating_mul(1000)), kind, text }
}
