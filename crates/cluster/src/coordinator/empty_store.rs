//! Rebuilds an empty store from the nodes of its cluster (R10).
//!
//! A NameNode without a cluster adopts the cluster of the first node that has one. Then it decides nothing and sends no configuration,
//! and the nodes serve as before. When enough members have reported what they know ([`super::node_reports`]), the latest decision about
//! each slot holds again, under an epoch, a version and a generation above all that were reported. Members with a data directory are all
//! waited for: one that is down may have the only record of a decision, and the newest copy of a slot. The exception is a member
//! whose machine was set up again, if other nodes have all its slots.
//!
//! Until the rebuild ends, only the identity of the cluster is stored. So a NameNode that restarts begins the rebuild again.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{Incarnation, NodeId, NodeRef, Slot};

use super::plan::BootstrapState;
use super::stale_store::EPOCHS_SKIPPED;
use super::{Coordinator, Decision, GRACE_MS, Member, RECOVERY_WAIT_MS, SlotRecord, StoreState};
use crate::message::Registration;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;

/// The epochs that a rebuild skips. The lost store may have skipped [`EPOCHS_SKIPPED`] at several starts that no reporter has logged.
const EPOCHS_SKIPPED_BY_REBUILD: u64 = EPOCHS_SKIPPED << 6;

/// Why a NameNode with an empty store accepts no new node yet.
pub(super) const SURVIVOR_WAIT_REASON: &str = "the NameNode's store is empty: it waits 5 s for the nodes of an earlier cluster, and begins a new cluster if none comes";

/// What the nodes have reported during a rebuild.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct Rebuild {
    /// When the rebuild began.
    began_ms: u64,
    /// The members that have reported.
    pub(super) reporters: BTreeSet<NodeId>,
    /// The processes that have used the data directory of each node, by its latest report.
    pub(super) directories: BTreeMap<NodeId, Vec<Incarnation>>,
    /// The latest reported decisions.
    pub(super) known: BTreeMap<Slot, SlotRecord>,
    /// The latest reported settings.
    pub(super) settings: Settings,
    /// All reported timelines.
    pub(super) timelines: TimelineHistory,
    /// The owners in `known`. Updated with each report, since every heartbeat needs them.
    pub(super) owners: BTreeSet<NodeRef>,
    /// The highest topology version of a merged report.
    pub(super) version: u64,
    /// The members that have left by the highest reported topology, or were about to.
    pub(super) former_members: BTreeMap<NodeId, ReportedDeparture>,
    /// The members whose id or address a new process without data has taken.
    pub(super) replaced: BTreeSet<NodeId>,
    /// The members that an administrator has given up.
    pub(super) forgotten: BTreeSet<NodeId>,
    /// Whether a running node of another cluster has taken this NameNode for its own. Then the adopted cluster may be a second one.
    pub(super) has_met_survivor: bool,
}

impl Rebuild {
    pub(super) fn new(began_ms: u64) -> Self {
        Self { began_ms, ..Self::default() }
    }
}

/// How a node appears in the highest reported topology, when another report has named the node as a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ReportedDeparture {
    /// The node is not in the reported topology.
    Left,
    /// The node is draining, and has no in-sync copy. It may have left before the other nodes had synced its departure to disk.
    Draining,
}

/// Counts of the reports during a rebuild.
struct ReportCounts {
    /// Members and known owners.
    expected: usize,
    /// Members and known owners that have not reported and may still do so.
    absent: usize,
    /// Whether all absent nodes have failed their health checks.
    all_lost: bool,
}

impl Coordinator {
    /// Waits for the nodes of an earlier cluster if the store is empty. Until one of them registers, but for [`RECOVERY_WAIT_MS`] at
    /// most, nodes without a cluster are refused, since they would begin a second one.
    pub fn await_running_nodes(&mut self, now_ms: u64) {
        if self.has_no_cluster() {
            self.survivors_until_ms = Some(now_ms + RECOVERY_WAIT_MS);
            self.log_info(SURVIVOR_WAIT_REASON.to_owned());
        }
    }

    /// Whether the NameNode still [waits](Self::await_running_nodes) for the nodes of an earlier cluster.
    pub(super) fn awaits_survivors(&self, now_ms: u64) -> bool {
        self.survivors_until_ms.is_some_and(|until_ms| now_ms < until_ms)
    }

    /// Whether a node has to register again when another one has brought its cluster: it has joined one just before a power loss, and
    /// its data directory has no topology.
    pub(super) fn lacks_topology(&self, registration: &Registration) -> bool {
        let Registration { cluster_id, version, disk, .. } = registration;
        self.has_no_cluster()
            && *version == 0
            && disk.is_some()
            && cluster_id.as_ref().is_some_and(|theirs| *theirs != self.identity.cluster_id)
    }

    /// Whether the store is empty, and no node has registered.
    pub(super) fn has_no_cluster(&self) -> bool {
        self.bootstrap == BootstrapState::Empty && self.members.is_empty()
    }

    /// Whether the store is being rebuilt.
    pub(super) fn is_rebuilding(&self) -> bool {
        self.store_state == StoreState::Rebuilding
    }

    /// Adopts the node's cluster and begins the rebuild, unless this NameNode already has a cluster that other nodes know.
    pub(super) fn adopt_cluster(&mut self, now_ms: u64, registration: &Registration) {
        let Registration { node, cluster_id: Some(cluster_id), hash_seed: Some(seed), .. } =
            registration
        else {
            return;
        };
        if !self.has_no_cluster()
            || registration.version == 0
            || registration.is_suspended
            || *cluster_id == self.identity.cluster_id
        {
            return;
        }
        self.identity.cluster_id.clone_from(cluster_id);
        self.identity.hash_seed = *seed;
        self.bootstrap = BootstrapState::Done;
        self.survivors_until_ms = None;
        self.persist(Decision::Identity { cluster_id: cluster_id.clone(), hash_seed: *seed });
        self.set_store_state(StoreState::Rebuilding);
        self.rebuild = Rebuild::new(now_ms);
        self.log_info(format!(
            "{node} belongs to cluster {cluster_id}, and this NameNode's store is empty: it takes that cluster over from its nodes"
        ));
    }

    /// Returns what the rebuild waits for.
    pub(super) fn rebuild_reason(&self) -> String {
        let awaited = match self.awaited_disks().next() {
            Some(id) => format!(
                "{id} is back with its data directory; if that is gone for good, run \"annulet forget {id}\", which discards the writes that only it has"
            ),
            None if self.members.is_empty() => format!(
                "a node of cluster {} registers; if that cluster is no longer wanted, {}",
                self.identity.cluster_id, self.options.store_deletion_step
            ),
            None => {
                let advice =
                    self.members.keys().find(|id| self.is_silent_in_rebuild(id)).map(|id| {
                        format!("; if {id} is gone for good, run \"annulet forget {id}\", which discards the keys that only it has")
                    });
                format!(
                    "enough members have reported their state ({} of {} so far){}",
                    self.rebuild.reporters.len(),
                    self.report_counts().expected,
                    advice.unwrap_or_default()
                )
            }
        };
        format!("the NameNode rebuilds its store; topology changes are paused until {awaited}")
    }

    /// Returns the latest decision about a slot: a reported one during a rebuild, else the stored one.
    pub(super) fn latest_record(&self, slot: Slot) -> &SlotRecord {
        self.rebuild.known.get(&slot).unwrap_or_else(|| self.slots.get(slot))
    }

    /// Returns the members with a data directory that have not reported.
    fn awaited_disks(&self) -> impl Iterator<Item = &NodeId> {
        let Rebuild { reporters, former_members, owners, forgotten, .. } = &self.rebuild;
        let persistent = self.members.values().filter(|it| it.info.is_persistent).map(Member::node);
        let has_left = |node: &NodeRef| match former_members.get(&node.id) {
            None => false,
            // It may have the last stale copy of a slot of a forgotten member.
            Some(ReportedDeparture::Draining) if !forgotten.is_empty() => false,
            Some(ReportedDeparture::Left | ReportedDeparture::Draining) => !owners.contains(node),
        };
        let is_awaited = move |it: &&NodeRef| {
            !reporters.contains(&it.id) && !has_left(it) && !self.is_replaced_without_loss(&it.id)
        };
        persistent.filter(is_awaited).map(|it| &it.id)
    }

    /// Whether a member's machine was set up again, and each of its slots has an in-sync copy on a node that has kept running. A copy from
    /// disk does not count: it may have left the in-sync replicas by a decision that only the lost machine knew.
    fn is_replaced_without_loss(&self, id: &NodeId) -> bool {
        let is_present = |node: &NodeRef| {
            node.id != *id && self.members.get(&node.id).is_some_and(|it| it.link.is_some())
        };
        let is_safe = |record: &SlotRecord| {
            record.holders().all(|it| it.id != *id) || record.holders().any(is_present)
        };
        self.rebuild.replaced.contains(id)
            && self.is_lost(id)
            && self.rebuild.known.values().all(is_safe)
    }

    /// Whether a member has not reported, and has failed its health check.
    fn is_silent_in_rebuild(&self, id: &NodeId) -> bool {
        !self.rebuild.reporters.contains(id) && self.is_lost(id)
    }

    /// Gives up a failed member that has not reported, and returns the number of slots that have no other copy as far as
    /// is known. Returns `None` if it is no such member.
    pub(super) fn forget_during_rebuild(&mut self, id: &NodeId) -> Option<usize> {
        if !self.is_rebuilding() || !self.is_silent_in_rebuild(id) {
            return None;
        }
        self.rebuild.reporters.insert(id.clone());
        self.rebuild.forgotten.insert(id.clone());
        let outcome = self.forget_outcome(id);
        Some(outcome.stale_slots + outcome.empty_slots)
    }

    /// Removes the members that were given up during the rebuild, once the restarted nodes are members: they may have stale copies.
    pub(super) fn remove_forgotten_members(&mut self) {
        if !self.takeovers.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.rebuild.forgotten) {
            // It may have come back after all.
            if self.is_lost(&id) {
                self.forget(&id);
            }
        }
    }

    /// Counts the members that have reported, and those that still have to.
    fn report_counts(&self) -> ReportCounts {
        let owning: BTreeSet<&NodeId> = self.rebuild.owners.iter().map(|it| &it.id).collect();
        // A member that does not answer and owns no slots may have left since the report that names it.
        let has_left = |id: &NodeId| self.is_lost(id) && !owning.contains(id);
        let members = self.members.keys().filter(|id| !has_left(id));
        let expected: BTreeSet<&NodeId> = members.chain(owning.iter().copied()).collect();
        // A machine that was set up again may have another address, so that its old one stays silent.
        let is_gone = |id: &NodeId| {
            self.is_gone(id) || self.rebuild.replaced.contains(id) && self.is_lost(id)
        };
        let is_absent = |id: &&&NodeId| !self.rebuild.reporters.contains(**id) && !is_gone(id);
        let absent = || expected.iter().filter(is_absent);
        ReportCounts {
            expected: expected.len(),
            absent: absent().count(),
            all_lost: absent().all(|id| self.is_lost(id)),
        }
    }

    /// Ends the rebuild when all members have reported, or, after [`RECOVERY_WAIT_MS`], more than half. Exactly half
    /// are enough when the others have failed their health checks, as for declaring a death: the NameNode must not be
    /// cut off from most of the members.
    pub(super) fn finish_rebuild(&mut self, now_ms: u64) {
        // A running node that no report names yet has time to register. Later it might show the rebuilt store to be stale.
        if !self.is_rebuilding() || now_ms < self.rebuild.began_ms + GRACE_MS {
            return;
        }
        let ReportCounts { expected, absent, all_lost } = self.report_counts();
        let is_partitioned = absent * 2 > expected || (absent * 2 == expected && !all_lost);
        let had_time = now_ms >= self.rebuild.began_ms + RECOVERY_WAIT_MS;
        let enough = absent == 0 || (had_time && !is_partitioned);
        let reported = self.rebuild.reporters.len();
        if reported == 0 || !enough || self.awaited_disks().next().is_some() {
            return;
        }
        self.log_info(format!(
            "{reported} of {} members have reported their state: the store is rebuilt",
            expected.max(reported)
        ));
        let Rebuild { known, settings, timelines, forgotten, has_met_survivor, .. } =
            std::mem::take(&mut self.rebuild);
        self.rebuild.forgotten = forgotten;
        self.startup.obeyed = true;
        self.set_store_state(StoreState::Current);
        if !has_met_survivor {
            self.establish();
        }
        self.led_since_ms = now_ms;
        self.persist(Decision::Generation(self.identity.generation));
        self.persist(Decision::MembersRank(self.members_rank));
        for departed in self.departed.clone() {
            self.persist(Decision::Departed(departed));
        }
        for member in self.members.clone().into_values() {
            self.put_member(&member.info, member.stay);
        }
        self.skip_epochs(EPOCHS_SKIPPED_BY_REBUILD);
        for (slot, mut record) in known {
            let lives = |owner: &NodeRef| {
                self.members.get(&owner.id).is_some_and(|member| member.node() == owner)
            };
            record.owner.take_if(|owner| !lives(owner));
            record.replicas.retain(lives);
            let has_copy = record.holders().next().is_some();
            match has_copy {
                true => self.decide(slot, record),
                false => self.assign_empty(slot, None),
            }
        }
        self.timelines.merge(&timelines);
        self.publish_timelines();
        self.recover_settings(&settings);
        self.publish_all();
        self.replan();
    }
}
