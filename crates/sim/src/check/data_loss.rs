//! I5: a slot becomes empty only when its last copy is lost. Joins and drains lose nothing, and neither does a failover in
//! sync mode. With data directories no slot becomes empty, and only a power loss with `everysec` takes acknowledged writes.
//! A slot whose history has forked after the NameNode's store was restored from a backup may lose any write.
//!
//! This is the one place that decides which data loss is excused; all other checkers ask [`ExcusedLosses`].
//!
//! | setup | excused loss |
//! |---|---|
//! | no replicas | A slot without unevictable keys becomes empty after a fault has affected its owner. |
//! | no data directories | A slot becomes empty after every node with a copy has crashed, or was given up with `FORGET`. |
//! | async mode | A failover takes a slot back to an earlier state. |
//! | `fsync everysec` | A power loss takes the last two seconds of a slot's writes, unless an in-sync copy has kept its power. |
//! | a failed disk | A kill or a power loss takes writes that were not acknowledged, although a read has seen them. |
//! | a restored store | The NameNode empties a slot, or gives it to a node whose copy is outdated. The slot has then *forked*. |
//!
//! In such a slot, the histories of objects are checked up to the loss, and plain registers and evictable keys are not checked. A run prints
//! in how many slots a loss was excused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulet_cluster::policy::ReplicationMode;
use annulet_ring::{Epoch, NodeRef, Slot};

use super::Checkers;
use super::durability::Rollback;
use crate::disk::{DiskContent, SlotReset};
use crate::world::{SimCluster, host_name};

/// Whether a slot was allowed to become empty. Every node with a copy must have crashed, or been given up by `FORGET`. Without replicas
/// it is also enough that a fault has affected the owner, if the slot had no key which the eviction policy keeps (R33), or the NameNode's
/// store was restored from a backup. With data directories it was never allowed. A fork excuses it in any case.
fn is_excused(world: &SimCluster, content: &DiskContent, reset: &SlotReset) -> bool {
    let has_crashed =
        |node: &NodeRef| world.crashed.borrow().get(node).is_some_and(|at| *at <= reset.at);
    let is_forgotten = |node: &NodeRef| world.forgotten.borrow().contains(&host_name(node));
    match reset.holders.as_slice() {
        _ if content.forks.get(&reset.slot).is_some_and(|at| *at <= reset.at) => true,
        _ if world.persistence.is_some() => false,
        [owner] if reset.replicas == 0 && (!reset.had_kept_keys || content.has_restored_backup) => {
            world.hit.borrow().contains(&host_name(owner))
        }
        holders => holders.iter().all(|node| has_crashed(node) || is_forgotten(node)),
    }
}

/// The slots that lost acknowledged writes with an excuse. Checkers expect every other slot to keep all of them.
#[derive(Debug)]
pub(crate) struct ExcusedLosses {
    /// The time of each slot's first loss.
    first: BTreeMap<Slot, Duration>,
    /// The slots that may have returned to an earlier state, by a failover in async mode or by a fork.
    rolled_back: BTreeSet<Slot>,
    /// The promotions of copies from disk that lack their last writes.
    restored: Vec<Rollback>,
}

impl ExcusedLosses {
    /// Collects the excused losses of the run so far.
    pub(crate) fn new(world: &SimCluster) -> Self {
        let content = world.disk.content();
        let is_async = world.replication.mode == ReplicationMode::Async;
        let is_restart = |it: &_| world.persistence.is_some() && content.restarts.contains(it);
        let rollbacks = content.failovers.iter().copied().filter(|it| is_async && !is_restart(it));
        let rollbacks = rollbacks.chain(content.forks.iter().map(|(slot, at)| (*slot, *at)));
        let restored = world.durability.borrow().rollbacks.clone();
        let resets = content.resets.iter().filter(|it| is_excused(world, &content, it));
        let mut first = BTreeMap::new();
        let losses = resets.map(|it| (it.slot, it.at)).chain(rollbacks.clone());
        for (slot, at) in losses.chain(restored.iter().map(|it| (it.slot, it.at))) {
            first.entry(slot).and_modify(|first| *first = at.min(*first)).or_insert(at);
        }
        Self { first, rolled_back: rollbacks.map(|(slot, _)| slot).collect(), restored }
    }

    /// Returns the time of the first excused loss of a slot.
    pub(crate) fn since(&self, slot: Slot) -> Option<Duration> {
        self.first.get(&slot).copied()
    }

    /// Returns the number of slots that had an excused loss.
    pub(crate) fn slot_count(&self) -> usize {
        self.first.len()
    }

    /// Whether a slot had an excused loss.
    pub(crate) fn covers(&self, slot: Slot) -> bool {
        self.first.contains_key(&slot)
    }

    /// Whether a failover or a restart may have undone acknowledged writes of a slot, so that removed data is there again.
    pub(crate) fn is_rolled_back(&self, slot: Slot) -> bool {
        self.rolled_back.contains(&slot)
            || self.restored.iter().any(|it| it.slot == slot && it.lost_since < Duration::MAX)
    }

    /// Whether a failover or a restart may have undone a write to a slot that was sent and acknowledged at these times.
    pub(crate) fn may_undo(&self, slot: Slot, invoked: Duration, acknowledged: Duration) -> bool {
        let undoes = |it: &Rollback| invoked <= it.at && it.lost_since <= acknowledged;
        self.rolled_back.contains(&slot)
            || self.restored.iter().any(|it| it.slot == slot && undoes(it))
    }

    /// Whether a write that ran at an epoch of a slot may be missing in a copy that was promoted later.
    pub(crate) fn precedes_promotion(&self, world: &SimCluster, slot: Slot, epoch: Epoch) -> bool {
        let content = world.disk.content();
        let durability = world.durability.borrow();
        let owner = content.decided.get(&slot).and_then(|all| all.get(&epoch)?.owner.as_ref());
        content.ends_by_failover(slot, epoch)
            || content.forks.contains_key(&slot)
            || self.next_rollback(slot, epoch).is_some()
            // The source of a migration stays a replica, and may be promoted again before its own log has the write.
            || owner.is_some_and(|owner| durability.is_next_restored_from(slot, epoch, owner))
    }

    /// Returns the epoch of the first promotion after `epoch` of a copy from disk that lacks writes.
    pub(crate) fn next_rollback(&self, slot: Slot, epoch: Epoch) -> Option<Epoch> {
        self.restored
            .iter()
            .filter(|it| it.slot == slot && epoch < it.epoch)
            .map(|it| it.epoch)
            .min()
    }

    /// Whether a slot has become empty, or had a failover in async mode, so that writes of any age may be lost.
    pub(crate) fn covers_all_writes(&self, world: &SimCluster, slot: Slot) -> bool {
        self.rolled_back.contains(&slot) || world.persistence.is_none() && self.covers(slot)
    }

    /// Whether a write that ran at an epoch of a slot was removed when the slot became empty.
    pub(crate) fn covers_write(&self, world: &SimCluster, slot: Slot, epoch: Epoch) -> bool {
        let content = world.disk.content();
        self.covers(slot)
            && !content.forks.contains_key(&slot)
            && content.life(slot, epoch) != content.present(slot).map(|it| it.began)
    }
}

/// Asks the owners of the slots that have just become empty what they hold. They cannot have heard of the reset yet.
pub(super) fn examine_resets(world: &SimCluster, examined: &mut usize) {
    let processes = world.processes.borrow();
    let mut content = world.disk.content();
    for reset in content.resets.iter_mut().skip(*examined) {
        let mut running = processes.values().filter_map(|it| it.inspector.as_ref());
        let owner = running.find(|it| it.me().as_ref() == reset.holders.first());
        reset.had_kept_keys = owner.is_some_and(|it| it.has_kept_keys(reset.slot));
    }
    *examined = content.resets.len();
}

/// Reports the slots that became empty without an excuse.
pub(crate) fn check(checks: &mut Checkers, world: &SimCluster) {
    let content = world.disk.content();
    for reset in content.resets.iter().filter(|it| !is_excused(world, &content, it)) {
        let holders: Vec<String> = reset.holders.iter().map(NodeRef::to_string).collect();
        checks.violated(format!(
            "I5: at {:?} slot {} of {} is reset to empty, and no fault excuses that",
            reset.at,
            reset.slot,
            holders.join(" and ")
        ));
    }
}
