//! Records which members have died since the NameNode started, and what was lost with them.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

use annulet_ring::SlotSet;
use serde::{Deserialize, Serialize};

use super::{Coordinator, Member};
use crate::message::DatabaseLoad;

/// The largest number of losses that the status shows.
const LOSSES_MAX: usize = 10;
/// How long the status shows a loss, in seconds.
const LOSS_SHOWN_S: u64 = 24 * 60 * 60;

/// The death of a member, as `STATUS` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeLoss {
    /// The id of the node, which another process may have by now.
    pub node: String,
    /// Seconds since the node was declared dead.
    pub seconds_ago: u64,
    /// Number of slots that became empty.
    pub slots: usize,
    /// Number of slots that went back to an older copy from a disk, and so have lost their later writes.
    #[serde(default)]
    pub stale_slots: usize,
    /// An estimate of the keys in the slots that became empty; `None` if the node died before it reached this NameNode.
    pub keys: Option<u64>,
    /// The unsharded databases that had keys, and became empty.
    pub databases: Vec<u8>,
    /// Whether the cluster had async replicas at that time, which may have lacked the node's latest writes.
    #[serde(default)]
    pub had_async_replicas: bool,
}

impl NodeLoss {
    /// Returns whether every slot of the node had another in-sync copy.
    pub fn is_failover(&self) -> bool {
        self.slots == 0 && self.stale_slots == 0
    }
}

/// Sums of all losses since the NameNode started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LossTotals {
    /// Number of members that were declared dead.
    pub dead_nodes: u64,
    /// An estimate of the keys in the slots that became empty.
    pub lost_keys: u64,
    /// Number of slots whose last in-sync copy was lost.
    pub lost_slots: u64,
}

#[derive(Debug, Clone)]
struct LossRecord {
    at_ms: u64,
    loss: NodeLoss,
}

/// The latest losses, newest first, and the sums of all.
#[derive(Debug, Clone, Default)]
pub(super) struct LossHistory {
    latest: VecDeque<LossRecord>,
    totals: LossTotals,
}

/// No decision depends on the history, so the model check need not tell states apart by it.
impl Hash for LossHistory {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Coordinator {
    /// Records the death of a member that had the last copy of the slots `lost`. Logs `text`, as a warning if slots are lost.
    /// `stale_slots` is the number of further slots that went back to an older copy.
    ///
    /// Must be called before the lost slots are reassigned, because that resets their key counts.
    pub(super) fn record_death(
        &mut self,
        text: String,
        member: &Member,
        lost: &SlotSet,
        stale_slots: usize,
    ) {
        let slots = lost.len();
        // The member may have been only a replica of a lost database, so the size comes from the database's last owner.
        let databases = lost.iter().filter_map(|slot| self.key_counts.database(slot.database()?));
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
            (0, _) if stale_slots > 0 => self.log_info(text),
            (0, _) => self.log_info(format!("{text}; no slot is lost")),
            (_, 0) => self.log_warning(emptied),
            _ => self.log_warning(format!("{emptied}; about {keys} keys are lost")),
        }
        let loss = NodeLoss {
            node: member.node().id.to_string(),
            seconds_ago: 0,
            slots,
            stale_slots,
            keys: member.heard_ms.map(|_| keys),
            databases: databases.iter().map(|database| database.db).collect(),
            had_async_replicas: self.policy().replicas > 0 && !self.policy().is_sync(),
        };
        let LossHistory { latest, totals } = &mut self.losses;
        latest.push_front(LossRecord { at_ms: self.last_tick_ms, loss });
        latest.truncate(LOSSES_MAX);
        totals.dead_nodes += 1;
        totals.lost_slots += (slots + stale_slots) as u64;
        totals.lost_keys = totals.lost_keys.saturating_add(keys);
    }

    /// Returns the losses of the last day, newest first.
    pub(super) fn recent_losses(&self) -> Vec<NodeLoss> {
        let aged = self.losses.latest.iter().map(|record| NodeLoss {
            seconds_ago: self.last_tick_ms.saturating_sub(record.at_ms) / 1000,
            ..record.loss.clone()
        });
        aged.filter(|loss| loss.seconds_ago < LOSS_SHOWN_S).collect()
    }

    /// Returns the sums of all losses since this NameNode started.
    pub fn loss_totals(&self) -> LossTotals {
        self.losses.totals
    }
}

fn total_keys(databases: &[DatabaseLoad]) -> u64 {
    databases.iter().fold(0, |sum, it| sum.saturating_add(it.keys))
}
