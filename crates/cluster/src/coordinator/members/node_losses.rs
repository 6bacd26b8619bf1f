//! Records which members have died since the NameNode started, and what was lost with them.

use annulet_ring::{NodeRef, SlotSet};

use crate::coordinator::api::NodeLoss;
use crate::coordinator::state::{Cluster, LossHistory, LossRecord, Member};
use crate::message::DatabaseLoad;

/// The largest number of losses that the status shows.
const LOSSES_MAX: usize = 10;
/// How long the status shows a loss, in seconds.
const LOSS_SHOWN_S: u64 = 24 * 60 * 60;

/// Records that a member has died or failed, and that the slots `lost` start again empty. Logs `text` as a warning.
/// `stale_slots` is the number of further slots that went back to an older copy.
///
/// Must be called before the lost slots are reassigned, because that resets their key counts.
pub(crate) fn record_loss(
    cluster: &mut Cluster,
    text: String,
    member: &Member,
    lost: &SlotSet,
    stale_slots: usize,
) {
    let mut lost = lost.clone();
    lost.difference_with(&cluster.observed.losses.unclaimed);
    cluster.observed.losses.unclaimed.union_with(&lost);
    let slots = lost.len();
    // The member may have been only a replica of a lost database, so the size comes from the database's last owner.
    let databases =
        lost.iter().filter_map(|slot| cluster.observed.key_counts.database(slot.database()?));
    let mut databases = Vec::from_iter(databases.filter(|it| it.keys > 0));
    databases.sort_by_key(|it| it.db);
    // The keys of sharded databases are assumed to be spread evenly over the slots.
    let sharded_keys = member.load.keys.saturating_sub(total_keys(&member.load.databases));
    let lost_sharded_keys = match member.slots_at_last_heartbeat as u64 {
        0 => 0,
        owned => sharded_keys.saturating_mul(slots as u64).div_ceil(owned),
    };
    let keys = lost_sharded_keys.saturating_add(total_keys(&databases));
    let emptied = format!("{text}; {slots} slots without another copy start again empty");
    match (slots, keys) {
        (0, _) if stale_slots > 0 => cluster.log_warning(text),
        (0, _) => cluster.log_warning(format!("{text}; no slot is lost")),
        (_, 0) => cluster.log_warning(emptied),
        _ => cluster.log_warning(format!("{emptied}; about {keys} keys are lost")),
    }
    let is_awaited = cluster.members.contains_key(&member.node().id);
    let loss = NodeLoss {
        is_awaited,
        node: member.node().id.to_string(),
        seconds_ago: 0,
        slots,
        stale_slots,
        keys: member.heard_ms.map(|_| keys),
        databases: databases.iter().map(|database| database.db).collect(),
        had_async_replicas: cluster.policy().replicas > 0 && !cluster.policy().is_sync(),
    };
    let LossHistory { latest, totals, .. } = &mut cluster.observed.losses;
    latest.push_front(LossRecord { at_ms: cluster.last_tick_ms, loss });
    latest.truncate(LOSSES_MAX);
    totals.dead_nodes += u64::from(!is_awaited);
    totals.lost_slots += (slots + stale_slots) as u64;
    totals.lost_keys = totals.lost_keys.saturating_add(keys);
}

/// Notes that a member runs, so that the lost slots which it has got may have keys again.
pub(crate) fn claim_lost_slots(cluster: &mut Cluster, node: &NodeRef) {
    let unclaimed = &mut cluster.observed.losses.unclaimed;
    if !unclaimed.is_empty() {
        let is_foreign = |slot: &_| cluster.slots.get(*slot).owner.as_ref() != Some(node);
        *unclaimed = unclaimed.iter().filter(is_foreign).collect();
    }
}

/// Returns the losses of the last day, newest first.
pub(crate) fn recent_losses(cluster: &Cluster) -> Vec<NodeLoss> {
    let aged = cluster.observed.losses.latest.iter().map(|record| NodeLoss {
        seconds_ago: cluster.last_tick_ms.saturating_sub(record.at_ms) / 1000,
        ..record.loss.clone()
    });
    aged.filter(|loss| loss.seconds_ago < LOSS_SHOWN_S).collect()
}

fn total_keys(databases: &[DatabaseLoad]) -> u64 {
    databases.iter().fold(0, |sum, it| sum.saturating_add(it.keys))
}
