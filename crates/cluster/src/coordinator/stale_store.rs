//! Detects that the NameNode's store is stale, for example because it was restored from a backup (R10).
//!
//! A store does not show that it is stale, and neither does a node without later decisions. So after a start nothing is decided about
//! slots until every member has returned or failed its health check, or [`RECOVERY_WAIT_MS`] have passed.
//!
//! A registration shows that the store is stale if the node has followed a NameNode that started later than this one, or knows a
//! version, an epoch, a timeline, a member or an owner that was never issued here. From then on the NameNode decides nothing and refuses
//! all nodes. They serve as they do while the NameNode is down. The operator deletes the store, and [`super::empty_store`] rebuilds it.

use annulet_ring::Epoch;

use super::node_reports::{is_reporter, reported_slots, topology_rank};
use super::{
    Coordinator, DEPARTED_NODES_MAX, Decision, GRACE_MS, RECOVERY_WAIT_MS, SlotRecord, StoreState,
};
use crate::message::{MemberInfo, Refusal, Registration};

/// More epochs than can be issued for one slot between a backup of the store and its loss: half a year with one each
/// second.
pub(super) const EPOCHS_SKIPPED: u64 = 1 << 24;

/// The wait for members that follows a start of the NameNode.
#[derive(Debug, Clone, Hash)]
pub(super) struct Startup {
    pub(super) started_ms: u64,
    /// The topology version that the store had at the start; `None` if it had no members.
    pub(super) stored_version: Option<u64>,
    /// Whether this NameNode has just started, and not all members have returned.
    pub(super) awaits_members: bool,
    /// Whether a node follows this NameNode since its start.
    pub(super) obeyed: bool,
}

impl Coordinator {
    /// Whether no decisions are allowed now: some are missing, or it is not known yet whether some are.
    pub(crate) fn are_decisions_paused(&self) -> bool {
        self.startup.awaits_members || self.store_state != StoreState::Current
    }

    /// Returns why nothing is decided and what to do, unless the NameNode only waits for its members after a start.
    pub(super) fn pause_reason(&self) -> Option<String> {
        match &self.store_state {
            StoreState::Current => None,
            StoreState::Rebuilding => Some(self.rebuild_reason()),
            StoreState::SecondCluster { cluster_id, survivor } => {
                Some(self.second_cluster_reason(cluster_id, survivor))
            }
            StoreState::Stale => Some(format!(
                "the NameNode's store is stale: it is older than the cluster, so nothing fails over, joins or drains, and running DataNodes keep serving; unless another NameNode leads this cluster, {}; the NameNode then rebuilds its store from the DataNodes",
                self.options.store_deletion_step
            )),
        }
    }

    pub(super) fn set_store_state(&mut self, state: StoreState) {
        self.persist(Decision::StoreState(state.clone()));
        self.store_state = state;
    }

    /// Ends the wait for members that follows a start.
    pub(super) fn end_startup_wait(&mut self, now_ms: u64) {
        let is_in_time = now_ms < self.startup.started_ms + RECOVERY_WAIT_MS;
        let absent = || self.members.iter().filter(|(_, member)| member.link.is_none());
        let awaited = || absent().any(|(id, _)| !self.is_lost(id));
        if !self.startup.awaits_members || (is_in_time && awaited()) {
            return;
        }
        let is_complete = absent().next().is_none();
        self.startup.awaits_members = false;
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

    /// Whether another NameNode has taken over: the node follows one that started later, or at the same time, although
    /// this one has already been followed since its start, so that it is not a stale store that was just started. A process
    /// that has only loaded its topology from disk follows none.
    pub(super) fn is_superseded_by(&self, now_ms: u64, registration: &Registration) -> bool {
        let is_fresh = !self.startup.obeyed
            || self.startup.awaits_members
            || now_ms < self.startup.started_ms + GRACE_MS;
        let has_restarted = registration.disk.is_some()
            && registration.members.iter().all(|it| it.node != registration.node);
        self.is_outranked_by(registration)
            && !is_fresh
            && !has_restarted
            && self.store_state == StoreState::Current
    }

    pub(super) fn is_outranked_by(&self, registration: &Registration) -> bool {
        let ours = (self.identity.generation, self.identity.instance);
        let theirs = (registration.generation_max, registration.instance);
        theirs.0 > ours.0 || (theirs.0 == ours.0 && theirs.1 != ours.1)
    }

    /// Stops deciding for good if a registration shows that the store is stale.
    pub(super) fn detect_stale_store(&mut self, registration: &Registration) {
        if self.store_state != StoreState::Current {
            return;
        }
        if let Some(evidence) = self.stale_store_evidence(registration) {
            let cause = format!("{} {evidence}, which the store lacks", registration.node);
            self.halt(StoreState::Stale, &cause);
        }
    }

    /// Enters a state that only the operator ends, and refuses all connected nodes.
    pub(super) fn halt(&mut self, state: StoreState, cause: &str) {
        self.set_store_state(state);
        self.startup.awaits_members = false;
        self.plan.clear_migrations();
        let Some((refusal, reason)) = self.halt_refusal() else { return };
        self.log_warning(format!("{cause}; {}", self.pause_reason().unwrap_or_default()));
        self.members.values_mut().for_each(|member| member.link = None);
        let takeovers = std::mem::take(&mut self.takeovers).into_values().map(|it| it.link);
        for link in std::mem::take(&mut self.links).into_keys().chain(takeovers) {
            self.send_refusal(link, refusal, reason.clone());
        }
    }

    /// Returns the answer to all nodes if the NameNode has [halted](Self::halt).
    pub(super) fn halt_refusal(&self) -> Option<(Refusal, String)> {
        match &self.store_state {
            StoreState::Current | StoreState::Rebuilding => None,
            StoreState::Stale => Some((Refusal::TryAgain, self.pause_reason()?)),
            StoreState::SecondCluster { cluster_id, .. } => Some((
                Refusal::Suspended,
                format!(
                    "this node is in a second cluster, which a NameNode with an empty store has begun beside cluster {cluster_id}; \"annulet status\" says what to do"
                ),
            )),
        }
    }

    /// Returns a part of the registration that this store's NameNode has never decided, if there is one.
    pub(super) fn stale_store_evidence(&self, registration: &Registration) -> Option<String> {
        let Registration { generation_max, version, epoch_max, settings, .. } = registration;
        if self.is_outranked_by(registration) {
            return Some(format!("has followed generation {generation_max} of another NameNode"));
        }
        if *version > self.version
            || (self.is_from_member(registration) && self.knows_lost_version(registration))
        {
            return Some(format!("has applied version {version}"));
        }
        if *epoch_max > self.slots.epoch_max().max(self.epoch_floor) {
            return Some(format!("has seen epoch {epoch_max}"));
        }
        if let Some(timeline) = registration.timelines.first_not_in(&self.timelines) {
            return Some(format!("has followed a timeline from version {}", timeline.version));
        }
        if let Some(name) = self.settings.later_in(settings) {
            return Some(format!("has a newer value of the setting {name}"));
        }
        if let Some(member) = self.unknown_member(registration) {
            return Some(format!("knows the member {}", member.node));
        }
        let is_later = |slot, reported: &SlotRecord| {
            let stored = self.slots.get(slot);
            reported.epoch > stored.epoch || reported.supersedes(stored)
        };
        let slot = reported_slots(registration, is_later).iter().next()?;
        Some(format!("knows a later decision about slot {slot}"))
    }

    /// Whether the registering process is a member.
    pub(super) fn is_from_member(&self, registration: &Registration) -> bool {
        self.members.get(&registration.node.id).is_some_and(|it| *it.node() == registration.node)
    }

    /// Whether a node without a data directory has a version from an earlier NameNode that the store lacked at this start. The store
    /// may have passed that version since. With data directories, timelines show this.
    pub(super) fn knows_lost_version(&self, registration: &Registration) -> bool {
        registration.disk.is_none()
            && registration.instance != self.identity.instance
            && self.startup.stored_version.is_some_and(|stored| registration.version > stored)
    }

    /// Returns a reported persistent member of which this store has no record, and to which slots may have migrated. Versions alone miss
    /// this case: a restored store reuses version numbers when nodes join.
    fn unknown_member<'r>(&self, registration: &'r Registration) -> Option<&'r MemberInfo> {
        // Absence proves nothing if `departed` has been truncated, or if the report is no newer than the topology from which the store was
        // rebuilt.
        if self.departed.len() >= DEPARTED_NODES_MAX
            || topology_rank(registration) <= self.members_rank
        {
            return None;
        }
        let unknown = registration.members.iter().filter(|it| it.is_persistent).find(|member| {
            !self.members.contains_key(&member.node.id)
                && self.departed.iter().all(|it| it.node != member.node)
        })?;
        // Only the source of a migration counts, and only until the slot has gone on from the reported decision.
        let may_have_migrated = |slot, reported: &SlotRecord| {
            reported.owner.as_ref().is_some_and(|it| is_reporter(registration, it))
                && !self.slots.get(slot).supersedes(reported)
        };
        (!reported_slots(registration, may_have_migrated).is_empty()).then_some(unknown)
    }
}
