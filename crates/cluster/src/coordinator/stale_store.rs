//! Restores decisions from the nodes when the NameNode's store is stale (R10).
//!
//! A store that was restored from a backup does not show that it is stale, and neither does a node without later
//! decisions. So after a start nothing is decided about slots until every member has returned or failed its health
//! check, or [`RECOVERY_WAIT_MS`] have passed.
//!
//! A registration shows that the store is stale if the node has followed a NameNode that started later than this
//! one, or knows a version, an epoch, a timeline, a member or an owner that was never issued here. From then on nothing is decided and no
//! configuration is sent; nodes serve as before. When enough members have reported what they know
//! ([`Coordinator::finish_recovery`]), the latest decision about each slot holds again, under an epoch, a version and a
//! generation above all that were reported. Members with a data directory are all waited for: one that is down may have the only record
//! of a decision, and the newest copy of a slot.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{Epoch, Generation, Incarnation, NodeId, NodeRef, Slot};

use super::{
    Coordinator, Decision, DurableState, Effect, GRACE_MS, LinkId, Member, RECOVERY_WAIT_MS,
    ReportedDeparture, SlotRecord, TopologyRank,
};
use crate::message::Registration;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;

/// Higher generations in a registration are not valid, as with epochs.
const GENERATION_REPORTED_MAX: u64 = 1 << 62;

/// More epochs than can be issued for one slot between a backup of the store and its loss: half a year with one each
/// second.
const EPOCHS_SKIPPED: u64 = 1 << 24;

/// The epochs that a recovery skips. The lost store may have skipped [`EPOCHS_SKIPPED`] at several starts that no reporter has logged.
const EPOCHS_SKIPPED_BY_RECOVERY: u64 = EPOCHS_SKIPPED << 6;

/// The reports of nodes, and whether this NameNode may rely on its own store.
#[derive(Debug, Clone, Hash)]
pub(super) struct StoreRecovery {
    started_ms: u64,
    /// Whether this NameNode has just started, and not all members have returned.
    awaits_members: bool,
    /// Whether a node follows this NameNode since its start.
    pub(super) obeyed: bool,
    /// While decisions are missing: the members that have reported.
    pub(super) reporters: BTreeSet<NodeId>,
    /// While decisions are missing: the processes that have used the data directory of each node, by its latest report.
    pub(super) directories: BTreeMap<NodeId, Vec<Incarnation>>,
    /// The latest reported decisions that are not in the store.
    pub(super) known: BTreeMap<Slot, SlotRecord>,
    /// The latest reported settings.
    pub(super) settings: Settings,
    /// All reported timelines.
    pub(super) timelines: TimelineHistory,
    /// The owners of all slots, with reported decisions. Updated with each report, since every heartbeat needs them.
    pub(super) owners: BTreeSet<NodeRef>,
    /// When the NameNode learned that decisions are missing; `None` if none are.
    lost_ms: Option<u64>,
    /// The highest topology version that a node has reported.
    version_seen: u64,
    /// The highest version of a merged report that is above the stored one, and so was issued by a NameNode whose decisions are missing.
    pub(super) version_ahead: u64,
    /// The highest topology whose members were adopted from a report.
    pub(super) members_rank: TopologyRank,
    /// The members that have left by this topology, or were about to.
    pub(super) former_members: BTreeMap<NodeId, ReportedDeparture>,
    /// The members that an administrator has given up while decisions are missing.
    pub(super) forgotten: BTreeSet<NodeId>,
}

/// Counts of the reports, while decisions are missing.
struct ReportCounts {
    /// Members and known owners.
    expected: usize,
    /// Members and known owners that have not reported and may still do so.
    absent: usize,
    /// Whether all absent nodes have failed their health checks.
    all_lost: bool,
}

impl StoreRecovery {
    /// Creates the state for a start. A recovery that an earlier start has not finished begins again, since reports are not stored.
    pub(super) fn new(now_ms: u64, stored: &DurableState) -> Self {
        Self {
            started_ms: now_ms,
            awaits_members: !stored.is_stale && !stored.members.is_empty(),
            obeyed: false,
            reporters: BTreeSet::new(),
            directories: BTreeMap::new(),
            known: BTreeMap::new(),
            settings: Settings::default(),
            timelines: TimelineHistory::default(),
            owners: BTreeSet::new(),
            lost_ms: stored.is_stale.then_some(now_ms),
            version_ahead: 0,
            version_seen: 0,
            // One below the stored rank, so that the highest topology is adopted again: a lower report may replace one of its members first.
            members_rank: TopologyRank {
                version: stored.members_rank.version.saturating_sub(1),
                ..stored.members_rank
            },
            former_members: stored.former_members.clone(),
            forgotten: BTreeSet::new(),
        }
    }
}

impl Coordinator {
    /// Whether decisions are missing, so that no new ones are allowed.
    pub(super) fn is_store_stale(&self) -> bool {
        self.recovery.lost_ms.is_some()
    }

    /// Whether no decisions are allowed now: some are missing, or it is not known yet whether some are.
    pub(crate) fn are_decisions_paused(&self) -> bool {
        self.recovery.awaits_members || self.is_store_stale()
    }

    /// Ends the wait for members that follows a start.
    pub(super) fn end_startup_wait(&mut self, now_ms: u64) {
        let is_in_time = now_ms < self.recovery.started_ms + RECOVERY_WAIT_MS;
        let absent = || self.members.iter().filter(|(_, member)| member.link.is_none());
        let awaited = || absent().any(|(id, _)| !self.is_lost(id));
        if !self.recovery.awaits_members || (is_in_time && awaited()) {
            return;
        }
        let is_complete = absent().next().is_none();
        self.recovery.awaits_members = false;
        if !is_complete {
            self.skip_epochs(EPOCHS_SKIPPED);
        }
        self.replan();
    }

    /// Skips epochs that absent nodes may have received from decisions that are missing here, so that none is issued
    /// twice.
    pub(super) fn skip_epochs(&mut self, count: u64) {
        let highest = self.slots.epoch_max().max(self.epoch_floor);
        self.epoch_floor = Epoch(highest.0 + count);
        self.persist(Decision::EpochFloor(self.epoch_floor));
    }

    /// Returns why nothing is decided, as human-readable text.
    pub(super) fn stale_store_reason(&self) -> Option<String> {
        self.recovery.lost_ms?;
        if let Some(id) = self.awaited_disks().next() {
            return Some(format!(
                "the NameNode's store is stale; topology changes are paused until {id} is back with its data directory; if that is gone for good, run \"annulet forget {id}\", which discards the writes that only it has"
            ));
        }
        Some(format!(
            "the NameNode's store is stale; topology changes are paused until enough of {} members have reported their state, and {} have",
            self.report_counts().expected,
            self.recovery.reporters.len()
        ))
    }

    /// Returns a version that the next published one has to exceed.
    pub(super) fn version_floor(&self) -> u64 {
        self.version.max(self.recovery.version_seen)
    }

    /// Whether another NameNode has taken over: the node follows one that started later, or at the same time, although
    /// this one has already been followed since its start, so that it is not a stale store that was just started. A process
    /// that has only loaded its topology from disk follows none.
    pub(super) fn is_superseded_by(&self, now_ms: u64, registration: &Registration) -> bool {
        let is_fresh = !self.recovery.obeyed
            || self.recovery.awaits_members
            || now_ms < self.recovery.started_ms + GRACE_MS;
        let has_restarted = registration.disk.is_some()
            && registration.members.iter().all(|it| it.node != registration.node);
        self.is_outranked_by(registration) && !is_fresh && !has_restarted && !self.is_store_stale()
    }

    pub(super) fn is_outranked_by(&self, registration: &Registration) -> bool {
        let ours = (self.identity.generation, self.identity.instance);
        let theirs = (registration.generation_max, registration.instance);
        theirs.0 > ours.0 || (theirs.0 == ours.0 && theirs.1 != ours.1)
    }

    /// Stores what a node reports. If that shows that decisions are missing here, nothing is decided from now on.
    /// Returns whether the node may be accepted.
    pub(super) fn take_report(
        &mut self,
        now_ms: u64,
        link: LinkId,
        registration: &Registration,
    ) -> bool {
        let evidence = self.stale_store_evidence(registration);
        if let Some(sign) = &evidence
            && !self.is_store_stale()
        {
            self.recovery.lost_ms = Some(now_ms);
            self.recovery.awaits_members = false;
            self.plan.clear_migrations();
            self.close_other_links(link);
            self.log_info(format!(
                "{} {sign}, which this NameNode's store does not know: the store is stale; topology changes are paused until enough members have reported their state",
                registration.node
            ));
        }
        self.recovery.version_seen = self.recovery.version_seen.max(registration.version);
        if !self.is_store_stale() {
            return true;
        }
        if self.is_outranked_by(registration) {
            let above = registration.generation_max.0.min(GENERATION_REPORTED_MAX) + 1;
            self.identity.generation = Generation(above);
            self.persist(Decision::Generation(self.identity.generation));
        }
        // This NameNode may have issued the same versions again before it knew, for nodes that joined.
        if evidence.is_some() || registration.version > self.version {
            self.adopt_members(now_ms, registration);
        }
        let is_welcome = self.is_known_process(now_ms, registration);
        if is_welcome {
            self.merge_report(registration);
            // `adopt_holders` reads this.
            self.recovery.reporters.insert(registration.node.id.clone());
        }
        self.recovery.owners = self.latest_owners();
        let id = &registration.node.id;
        if let Some(disk) = &registration.disk
            && (is_welcome || self.members.contains_key(id))
        {
            self.recovery.directories.insert(id.clone(), disk.incarnations.clone());
        }
        self.adopt_holders(now_ms, registration);
        // A holder may have replaced the member. Then this report counts only if it is from the holder's data directory.
        let is_welcome = is_welcome && self.is_known_process(now_ms, registration);
        if is_welcome {
            // Replacing the member has removed it from the reporters.
            self.recovery.reporters.insert(id.clone());
        }
        // Else the next NameNode would take the adopted members for ones without slots, and have their disks erased.
        if self.members.values().any(|it| it.info.is_persistent) {
            self.persist(Decision::StoreStale(true));
        }
        is_welcome
    }

    /// Closes the links of other members, so that they register again and report what they know.
    fn close_other_links(&mut self, link: LinkId) {
        let others: Vec<LinkId> =
            self.links.keys().copied().filter(|&other| other != link).collect();
        for other in others {
            let id = self.links.remove(&other);
            if let Some(member) = id.and_then(|id| self.members.get_mut(&id)) {
                member.link = None;
            }
            self.then(Effect::CloseLink(other));
        }
    }

    /// Returns the latest decision about a slot: a reported one while decisions are missing, else the stored one.
    pub(super) fn latest_record(&self, slot: Slot) -> &SlotRecord {
        self.recovery.known.get(&slot).unwrap_or_else(|| self.slots.get(slot))
    }

    fn latest_owners(&self) -> BTreeSet<NodeRef> {
        let owners: BTreeSet<&NodeRef> =
            Slot::all().filter_map(|slot| self.latest_record(slot).owner.as_ref()).collect();
        owners.into_iter().cloned().collect()
    }

    /// Returns the members with a data directory that have not reported.
    fn awaited_disks(&self) -> impl Iterator<Item = &NodeId> {
        let StoreRecovery { reporters, former_members, owners, forgotten, .. } = &self.recovery;
        let persistent = self.members.values().filter(|it| it.info.is_persistent).map(Member::node);
        let has_left = |node: &NodeRef| match former_members.get(&node.id) {
            None => false,
            // It may have the last stale copy of a slot of a forgotten member.
            Some(ReportedDeparture::Draining) if !forgotten.is_empty() => false,
            Some(ReportedDeparture::Left | ReportedDeparture::Draining) => !owners.contains(node),
        };
        persistent.filter(move |it| !reporters.contains(&it.id) && !has_left(it)).map(|it| &it.id)
    }

    /// Gives up a failed member whose disk the recovery waits for, and returns the number of slots that have no other copy as far as
    /// is known. Returns `None` if it is no such member.
    pub(super) fn forget_during_recovery(&mut self, id: &NodeId) -> Option<usize> {
        if !self.is_store_stale() || !self.is_lost(id) || !self.awaited_disks().any(|it| it == id) {
            return None;
        }
        self.recovery.reporters.insert(id.clone());
        self.recovery.forgotten.insert(id.clone());
        let outcome = self.forget_outcome(id);
        Some(outcome.stale_slots + outcome.empty_slots)
    }

    /// Removes the members that were given up during the recovery, once the restarted nodes are members: they may have stale copies.
    pub(super) fn remove_forgotten_members(&mut self) {
        if !self.takeovers.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.recovery.forgotten) {
            // It may have come back after all.
            if self.is_lost(&id) {
                self.forget(&id);
            }
        }
    }

    /// Counts the members that have reported, and those that still have to.
    fn report_counts(&self) -> ReportCounts {
        let departed: BTreeSet<&NodeRef> = self.departed.iter().map(|left| &left.node).collect();
        // Owners that are known to be dead or gone are not waited for.
        let awaited = self.recovery.owners.iter().filter(|owner| !departed.contains(owner));
        let owning: BTreeSet<&NodeId> = awaited.map(|owner| &owner.id).collect();
        // A member that does not answer and owns no slots has left since the backup was made.
        let has_left = |id: &NodeId| self.is_lost(id) && !owning.contains(id);
        let members = self.members.keys().filter(|id| !has_left(id));
        let expected: BTreeSet<&NodeId> = members.chain(owning.iter().copied()).collect();
        let is_absent =
            |id: &&&NodeId| !self.recovery.reporters.contains(**id) && !self.is_gone(id);
        let absent = || expected.iter().filter(is_absent);
        ReportCounts {
            expected: expected.len(),
            absent: absent().count(),
            all_lost: absent().all(|id| self.is_lost(id)),
        }
    }

    /// Ends the recovery when all members have reported, or, after [`RECOVERY_WAIT_MS`], more than half. Exactly half
    /// are enough when the others have failed their health checks, as for declaring a death: the NameNode must not be
    /// cut off from most of the members.
    pub(super) fn finish_recovery(&mut self, now_ms: u64) {
        let Some(lost_ms) = self.recovery.lost_ms else { return };
        let ReportCounts { expected, absent, all_lost } = self.report_counts();
        let is_partitioned = absent * 2 > expected || (absent * 2 == expected && !all_lost);
        let had_time = now_ms >= lost_ms + RECOVERY_WAIT_MS;
        let enough = absent == 0 || (had_time && !is_partitioned);
        let reported = self.recovery.reporters.len();
        if reported == 0 || !enough || self.awaited_disks().next().is_some() {
            return;
        }
        self.log_info(format!(
            "{reported} of {} members have reported their state: recovered {} slots that changed since the backup",
            expected.max(reported),
            self.recovery.known.len()
        ));
        self.recovery.lost_ms = None;
        self.persist(Decision::StoreStale(false));
        self.recovery.version_ahead = 0;
        self.recovery.obeyed = true;
        self.recovery.reporters.clear();
        self.recovery.directories.clear();
        self.recovery.owners.clear();
        self.set_former_members(BTreeMap::new());
        self.skip_epochs(EPOCHS_SKIPPED_BY_RECOVERY);
        for (slot, mut record) in std::mem::take(&mut self.recovery.known) {
            // A holder may have restarted, and been replaced here, before the report that names it arrived.
            for holder in record.clone().holders() {
                if let Some(successor) = self.successor_with_copy(slot, holder) {
                    record.replace_holder(holder, successor);
                }
            }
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
        self.timelines.merge(&std::mem::take(&mut self.recovery.timelines));
        self.persist(Decision::Timelines(self.timelines.clone()));
        self.recover_settings();
        self.publish_all();
        self.replan();
    }
}
