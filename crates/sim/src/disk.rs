//! The NameNode's store. It survives crashes, can fail and can be rolled back, and it records every decision.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use annulet_cluster::coordinator::{Decision, DurableState, SlotRecord, StoreState};
use annulet_cluster::key_groups::KeyGroups;
use annulet_cluster::message::AttemptId;
use annulet_cluster::policy::ClusterPolicy;
use annulet_cluster::sharding::{Sharding, SwitchPhase};
use annulet_namenode::{MetaStore, StoreError};
use annulet_net::sim;
use annulet_ring::{Epoch, NodeRef, Slot};

use crate::object::SWITCHED_DATABASE;

/// A handle to the disk of a run.
#[derive(Debug, Clone)]
pub(crate) struct Disk(Arc<Mutex<DiskContent>>);

/// The content of the disk, and its history.
#[derive(Debug, Default)]
pub(crate) struct DiskContent {
    /// The present content.
    pub(crate) stored: Option<DurableState>,
    /// The NameNode's options for replicas, which stored settings override.
    options: ClusterPolicy,
    /// How often the content was replaced by an earlier state.
    restores: u32,
    /// The decisions that a restored backup lacked.
    undone: BTreeSet<(Slot, Epoch)>,
    /// Whether the content was ever replaced by a backup.
    pub(crate) has_restored_backup: bool,
    /// The slots whose histories have *forked*, with the time. A NameNode on a backup has emptied such a slot, or has given it to a node
    /// that had no in-sync copy by a decision which the backup lacked.
    pub(crate) forks: BTreeMap<Slot, Duration>,
    /// Whether writes fail.
    pub(crate) full: bool,
    /// Every decision about every slot that was ever durable, including those lost when the disk was rolled back.
    pub(crate) decided: BTreeMap<Slot, BTreeMap<Epoch, SlotDecision>>,
    /// Every process that was ever declared dead or has left, including those lost when the disk was rolled back.
    pub(crate) departed: BTreeSet<NodeRef>,
    /// Decisions that gave a slot to a node that had not imported it.
    pub(crate) resets: Vec<SlotReset>,
    /// The slot and the time of each promotion of a replica.
    pub(crate) failovers: Vec<(Slot, Duration)>,
    /// The promotions among `failovers` in which the former owner got the slot back from its disk.
    pub(crate) restarts: BTreeSet<(Slot, Duration)>,
    /// Commits that no checker has read yet.
    pub(crate) commits: Vec<Commit>,
    /// Number of slots that changed their owner by a commit.
    pub(crate) migrations: u64,
    /// The switches of the database that changes its mode.
    pub(crate) modes: ModeHistory,
    /// Decisions that violate an invariant.
    pub(crate) violations: Vec<String>,
}

/// What the NameNode has decided about the mode of [`SWITCHED_DATABASE`].
#[derive(Debug, Default)]
pub(crate) struct ModeHistory {
    /// The present mode; `None` until the cluster has a member.
    pub(crate) is_sharded: Option<bool>,
    /// The number of committed changes of its key group.
    group_changes: u64,
    /// The times at which switches were committed.
    pub(crate) commits: Vec<Duration>,
    /// When the NameNode first went on without the latest commit, because its store was lost or rolled back.
    pub(crate) lost_at: Option<Duration>,
    /// Whether the store was lost or rolled back while the database was closed.
    pub(crate) was_lost_while_closed: bool,
}

/// One decision about a slot.
#[derive(Debug, Clone)]
pub(crate) struct SlotDecision {
    pub(crate) owner: Option<NodeRef>,
    replicas: Vec<NodeRef>,
    /// The epoch of the latest failover in this life; 0 if there was none.
    pub(crate) failover: Epoch,
    /// The attempt whose commit made this node the owner.
    pub(crate) attempt: Option<AttemptId>,
    /// The epoch at which the slot was last empty, which identifies its *life*. Writes of one life are not expected in
    /// another.
    pub(crate) life: Epoch,
    /// How often the store had been rolled back before the decision.
    restores: u32,
    /// The hosts whose nodes have received the decision.
    heard_by: BTreeSet<u32>,
}

/// A change of a slot's owner by a commit.
#[derive(Debug, Clone)]
pub(crate) struct Commit {
    pub(crate) slot: Slot,
    pub(crate) attempt: AttemptId,
    pub(crate) owner: Option<NodeRef>,
}

/// A slot that became empty.
#[derive(Debug, Clone)]
pub(crate) struct SlotReset {
    pub(crate) slot: Slot,
    pub(crate) at: Duration,
    /// The nodes that had a copy: the previous owner and its in-sync replicas.
    pub(crate) holders: Vec<NodeRef>,
    /// The setting `replicas` at that time.
    pub(crate) replicas: usize,
    /// Whether the previous owner was running, and had keys in the slot that the eviction policy keeps.
    pub(crate) had_kept_keys: bool,
}

impl Disk {
    /// Creates an empty disk for a NameNode with these options.
    pub(crate) fn new(options: ClusterPolicy) -> Self {
        Self(Arc::new(Mutex::new(DiskContent { options, ..DiskContent::default() })))
    }

    /// Locks the content. Nothing else runs meanwhile.
    pub(crate) fn content(&self) -> MutexGuard<'_, DiskContent> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DiskContent {
    /// Returns the stored setting `replicas`.
    pub(crate) fn replicas(&self) -> usize {
        let setting = self.stored.as_ref().and_then(|stored| stored.settings.get("replicas"));
        setting.and_then(|value| value.parse().ok()).unwrap_or(self.options.replicas)
    }

    /// Whether the node that owned a slot at an epoch lost it by a failover, and did not hand it over.
    pub(crate) fn ends_by_failover(&self, slot: Slot, epoch: Epoch) -> bool {
        let mut later = self.decided.get(&slot).into_iter().flat_map(|all| all.range(epoch..));
        let Some((_, first)) = later.next() else { return false };
        let next = later.find(|(_, it)| it.owner.is_some() && it.owner != first.owner);
        next.is_some_and(|(_, it)| it.failover > epoch)
    }

    /// Returns the owner and the in-sync replicas of a slot just before an epoch.
    pub(crate) fn holders_before(&self, slot: Slot, epoch: Epoch) -> Vec<NodeRef> {
        let last = self.decided.get(&slot).and_then(|all| all.range(..epoch).next_back());
        last.iter().flat_map(|(_, it)| it.owner.iter().chain(&it.replicas)).cloned().collect()
    }

    /// Returns the life of a slot to which an epoch belongs.
    pub(crate) fn life(&self, slot: Slot, epoch: Epoch) -> Option<Epoch> {
        self.decided.get(&slot)?.get(&epoch).map(|decided| decided.life)
    }

    /// Whether a process that serves a slot at an epoch does not know yet that a replica has replaced it, or that it is
    /// not a member any more. It may continue to run commands until then.
    pub(crate) fn is_left_behind(&self, node: &NodeRef, slot: Slot, epoch: Epoch) -> bool {
        let latest = self.decided.get(&slot).and_then(|history| history.last_key_value());
        let is_outdated = latest.is_some_and(|(&latest, _)| epoch < latest);
        is_outdated && self.departed.contains(node)
            || self.ends_by_failover(slot, epoch)
            || self.is_reset_after(slot, epoch)
    }

    /// Whether the store was lost, or restored from a backup.
    pub(crate) fn was_replaced(&self) -> bool {
        self.restores > 0
    }

    /// Whether a slot has started again empty after an epoch.
    pub(crate) fn is_reset_after(&self, slot: Slot, epoch: Epoch) -> bool {
        self.present(slot).is_some_and(|it| epoch < it.began)
    }

    /// Returns the present record of a slot.
    pub(crate) fn present(&self, slot: Slot) -> Option<&SlotRecord> {
        Some(&self.stored.as_ref()?.slots[slot])
    }

    /// Replaces the content by an earlier state, or by nothing.
    pub(crate) fn restore_backup(&mut self, copy: Option<DurableState>) {
        if let Some(backup) = &copy {
            for (&slot, history) in &self.decided {
                let later = history.keys().filter(|epoch| **epoch > backup.slots[slot].epoch);
                self.undone.extend(later.map(|&epoch| (slot, epoch)));
            }
        }
        self.modes.was_lost_while_closed |=
            self.stored.as_ref().is_some_and(|it| Sharding::of(&it.settings).closed().is_some());
        self.has_restored_backup |= copy.is_some();
        self.stored = copy;
        self.restores += 1;
    }

    /// Notes that a node has received the decision at an epoch of a slot.
    pub(crate) fn note_heard(&mut self, host: u32, slot: Slot, epoch: Epoch) {
        let decided = self.decided.get_mut(&slot).and_then(|history| history.get_mut(&epoch));
        if let Some(decided) = decided {
            decided.heard_by.insert(host);
        }
    }

    /// Notes that a node with a data directory has died, maybe before it has logged the decisions that it had received. Its next
    /// process shows which ones its copies depend on.
    pub(crate) fn note_forgotten(&mut self, host: u32) {
        for decided in self.decided.values_mut().flat_map(BTreeMap::values_mut) {
            decided.heard_by.remove(&host);
        }
    }

    /// Records how one write to the store changes the mode or the group of [`SWITCHED_DATABASE`].
    fn note_mode(&mut self, before: &DurableState, after: &DurableState) {
        let is_sharded = after.settings.sharded_databases().contains(SWITCHED_DATABASE);
        // A write without a new version reaches no node.
        if after.version == before.version || after.members.is_empty() {
            return;
        }
        let [changes_before, changes] = [before, after].map(|it| {
            KeyGroups::of(&it.settings).0.get(&SWITCHED_DATABASE).map_or(0, |group| group.changes)
        });
        let has_new_mode = self.modes.is_sharded.replace(is_sharded) == Some(!is_sharded);
        if std::mem::replace(&mut self.modes.group_changes, changes) == changes && !has_new_mode {
            return;
        }
        let before = Sharding::of(&before.settings);
        let is_commit = before.sharded.contains(SWITCHED_DATABASE) != is_sharded
            || changes == changes_before + 1;
        if before.switch.is_some_and(|it| it.phase == SwitchPhase::Closed) && is_commit {
            self.modes.commits.push(sim::elapsed());
        } else if self.restores > 0 {
            self.modes.lost_at.get_or_insert(sim::elapsed());
        } else {
            self.violations
                .push("K1: the mode or the group of an open database changes".to_owned());
        }
    }

    /// Records a decision about one slot, before it replaces `before` in the store.
    fn note(&mut self, slot: Slot, before: &SlotRecord, after: &SlotRecord) {
        let restores = self.restores;
        let replicas = self.replicas();
        let history = self.decided.entry(slot).or_default();
        // In a store that is being rebuilt, `before` is empty. A rebuild has to find the latest decision.
        if let Some((&epoch, latest)) = history.last_key_value()
            && self.undone.contains(&(slot, epoch))
            && (Epoch(1)..epoch).contains(&before.epoch)
        {
            let had_copy = |it| latest.owner.iter().chain(&latest.replicas).any(|node| node == it);
            if after.began != latest.life || !after.holders().all(had_copy) {
                self.forks.entry(slot).or_insert(sim::elapsed());
            }
        }
        // Decisions that were lost with the store, and that no node had received, do not count.
        history.retain(|&epoch, decided| {
            epoch < after.epoch || !decided.heard_by.is_empty() || decided.restores == restores
        });
        if let Some((&highest, _)) = history.last_key_value()
            && after.epoch <= highest
        {
            self.violations.push(format!(
                "I3: slot {slot} is decided about at epoch {} though {highest} was issued before",
                after.epoch
            ));
        }
        // A store that was rolled back does not know the last holders.
        let last = history.values().next_back();
        let holders: Vec<NodeRef> =
            last.iter().flat_map(|it| it.owner.iter().chain(&it.replicas)).cloned().collect();
        let decision = SlotDecision {
            owner: after.owner.clone(),
            replicas: after.replicas.clone(),
            failover: after.failover,
            attempt: after.attempt,
            life: after.began,
            restores,
            heard_by: BTreeSet::new(),
        };
        if after.failover > last.map_or(Epoch::default(), |it| it.failover) {
            self.failovers.push((slot, sim::elapsed()));
            let former = history.values().rev().find_map(|it| it.owner.as_ref());
            if former.zip(after.owner.as_ref()).is_some_and(|(old, new)| old.id == new.id) {
                self.restarts.insert((slot, sim::elapsed()));
            }
        }
        // The record of a reset may be replaced before it is stored, so `began` can be below the epoch.
        let is_reset = after.began == after.epoch || last.is_some_and(|it| after.began > it.life);
        // A NameNode that rebuilds its store repeats a commit, whose owner may have restarted since.
        let is_repeated =
            after.owner.is_none() && history.values().any(|it| it.attempt == after.attempt);
        history.insert(after.epoch, decision);
        match after.attempt {
            Some(attempt) if after.attempt != before.attempt && !is_repeated => {
                self.migrations += 1;
                self.commits.push(Commit { slot, attempt, owner: after.owner.clone() });
            }
            _ if is_reset && !holders.is_empty() => {
                let at = sim::elapsed();
                self.resets.push(SlotReset { slot, at, holders, replicas, had_kept_keys: false });
            }
            _ => {}
        }
    }
}

impl MetaStore for Disk {
    fn load(&mut self) -> Result<Option<DurableState>, StoreError> {
        Ok(self.content().stored.clone())
    }

    fn apply(&mut self, decisions: &[Decision]) -> Result<(), StoreError> {
        let mut content = self.content();
        if content.full {
            let reason = "no space left on device".to_owned();
            return Err(StoreError::Unavailable { path: PathBuf::from("namenode.redb"), reason });
        }
        let before = content.stored.clone().unwrap_or_default();
        let mut stored = before.clone();
        for decision in decisions {
            if before.store_state == StoreState::Stale
                && !matches!(decision, Decision::Generation(_))
            {
                content.violations.push(format!("R10: a stale store is changed by {decision:?}"));
            }
            if let Decision::Slots { slots, record, .. } = decision {
                for slot in slots.iter() {
                    let before = stored.slots[slot].clone();
                    content.note(slot, &before, record);
                }
            }
            if let Decision::Departed(departed) = decision {
                content.departed.insert(departed.node.clone());
            }
            stored.apply(decision)?;
        }
        content.note_mode(&before, &stored);
        content.stored = Some(stored);
        Ok(())
    }
}
