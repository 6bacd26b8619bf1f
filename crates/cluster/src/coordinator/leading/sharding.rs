//! Decides which databases are sharded: when the cluster begins, and in a [switch](crate::sharding) (R30).

use std::collections::BTreeMap;

use annulet_ring::{NodeId, SLOT_COUNT, ShardedDatabases};

use crate::coordinator::api::{AdminError, AdminReply, Effect, RequestId};
use crate::coordinator::state::{BootstrapState, Cluster, Leader};
use crate::mutant::{self, Mutant};
use crate::settings::{DEFAULT, MODE_SWITCH, SHARDED_DATABASES, SWITCHED_DATABASES};
use crate::sharding::{
    Measurement, ModeSwitch, Sharding, SwitchKind, SwitchPhase, SwitchProgress, SwitchState,
    SwitchStep, SwitchSummary, check_capacity,
};

/// How long a phase in which clients wait may last, in milliseconds. The other phases have no time limit.
const PAUSE_TIMEOUT_MS: u64 = 2000;

/// A switch that has not been answered yet. It is not stored, so a NameNode that restarts before the commit aborts it.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PendingSwitch {
    request: RequestId,
    switch: ModeSwitch,
    state: SwitchState,
    /// The topology version of the commit. From then on, the answer only waits for the members to apply the new mode, so that the
    /// administrator's next command finds that mode everywhere.
    committed: Option<u64>,
    /// When the present phase began, in milliseconds.
    since_ms: u64,
    summary: SwitchSummary,
    /// The bytes that each member has to copy.
    bytes_to_copy: BTreeMap<NodeId, u64>,
}

/// Stores the modes of a new cluster. This happens with its first member, so that a rebuild can learn them from any node (R10).
pub(crate) fn store_initial_modes(cluster: &mut Cluster) {
    let sharded = cluster.options.sharded_databases;
    if sharded != cluster.settings.sharded_databases() {
        store_setting(cluster, SHARDED_DATABASES, sharded);
    }
}

/// Logs a warning if the NameNode of an existing cluster was started with other modes than that cluster has.
pub(crate) fn log_ignored_modes(cluster: &mut Cluster) {
    let wanted = cluster.options.sharded_databases;
    let Sharding { sharded: stored, switched, .. } = Sharding::of(&cluster.settings);
    let differs = (wanted.bits() ^ stored.bits()) & !switched != 0;
    let is_known = cluster.bootstrap == BootstrapState::Done;
    if is_known && differs && wanted != ShardedDatabases::default() {
        cluster.log_warning(format!(
            "sharded_databases = \"{wanted}\" applies only to a new cluster; this one keeps \"{stored}\". Use \"annulet shard\" or \"annulet unshard\" to change a database"
        ));
    }
}

/// Begins a switch. `unsettled` is a reason why the cluster is not settled, if there is one.
pub(crate) fn switch_requested(
    leader: &mut Leader<'_>,
    current: &mut Option<PendingSwitch>,
    now_ms: u64,
    request: RequestId,
    switch: ModeSwitch,
    unsettled: Option<String>,
) {
    let sharding = Sharding::of(&leader.cluster.settings);
    let is_known = leader.cluster.bootstrap == BootstrapState::Done && sharding.switch.is_none();
    if is_known && sharding.sharded.contains(switch.db) == switch.is_sharded {
        return answer_switch(leader.cluster, request, Ok(None));
    }
    if let Some(reason) = unsettled {
        return answer_switch(leader.cluster, request, Err(AdminError::NotSettled(reason)));
    }
    // The bootstrap and another switch are among the reasons.
    debug_assert!(is_known && current.is_none());
    let state = SwitchState {
        db: switch.db,
        attempt: leader.cluster.version + 1,
        phase: SwitchPhase::Measuring,
        copies: switch.kind != SwitchKind::Flush,
    };
    store_setting(leader.cluster, MODE_SWITCH, state);
    let (summary, bytes_to_copy) = Default::default();
    *current = Some(PendingSwitch {
        request,
        switch,
        state,
        committed: None,
        since_ms: now_ms,
        summary,
        bytes_to_copy,
    });
}

/// Aborts the switch of database `db` at the administrator's request, unless that switch is committed.
pub(crate) fn cancel_switch(cluster: &mut Cluster, current: &mut Option<PendingSwitch>, db: u8) {
    if let Some(pending) = current.take_if(|it| it.switch.db == db && it.committed.is_none()) {
        answer_switch(cluster, pending.request, Err(AdminError::SwitchCancelled));
    }
}

/// Takes the switch that is under way to its next phase, or ends it. Lets the members know if no switch is under way any more.
pub(crate) fn advance_switch(
    leader: &mut Leader<'_>,
    current: &mut Option<PendingSwitch>,
    now_ms: u64,
) {
    if let Some(pending) = current
        && let Some(outcome) = pending.advance(leader, now_ms).transpose()
    {
        if let Err(error) = &outcome
            && pending.switch.kind != SwitchKind::DryRun
        {
            let db = pending.switch.db;
            leader.cluster.log_warning(format!("database {db} keeps its mode: {error}"));
        }
        answer_switch(leader.cluster, pending.request, outcome.map(Some));
        *current = None;
    }
    if current.is_none() && Sharding::of(&leader.cluster.settings).switch.is_some() {
        store_setting(leader.cluster, MODE_SWITCH, DEFAULT);
    }
}

/// Answers the switch of a NameNode that has stopped leading.
pub(crate) fn abandon_switch(cluster: &mut Cluster, pending: PendingSwitch) {
    let result = match pending.committed {
        None => Err(AdminError::SwitchInterrupted),
        Some(_) => Ok(Some(pending.summary)),
    };
    answer_switch(cluster, pending.request, result);
}

impl PendingSwitch {
    /// Acts on the members' reports. Returns the answer to the administrator if the switch has ended.
    fn advance(
        &mut self,
        leader: &mut Leader<'_>,
        now_ms: u64,
    ) -> Result<Option<SwitchSummary>, AdminError> {
        let cluster = &mut *leader.cluster;
        let is_late = now_ms >= self.since_ms + PAUSE_TIMEOUT_MS;
        if let Some(version) = self.committed {
            let is_applied = cluster.members.values().all(|it| it.acknowledged >= version);
            return Ok((is_applied || is_late).then(|| self.summary.clone()));
        }
        // The copy and the reports cover all keys only if each slot has had the same owner and replicas since the switch began. This
        // runs at the end of every step, so it sees every change.
        let has_changed = cluster.output.changes_members_or_slots()
            || !leader.migrations.under_way.is_empty()
            || cluster.slots.assigned() < SLOT_COUNT;
        if has_changed && !mutant::is(Mutant::M36) {
            return Err(AdminError::SwitchInterrupted);
        }
        let mut measurements = BTreeMap::new();
        let mut counts = [0_u64; 2];
        let mut awaited = None;
        for id in cluster.members.keys() {
            match (self.step_of(cluster, id), self.state.phase) {
                (Some(SwitchStep::Flushed), _) => return Err(AdminError::FlushedDuringSwitch),
                (Some(SwitchStep::Failed(reason)), _) => {
                    return Err(AdminError::SwitchFailed(id.clone(), reason.clone()));
                }
                (Some(SwitchStep::Measured(measured)), SwitchPhase::Measuring) => {
                    measurements.insert(id, &**measured);
                }
                (Some(SwitchStep::Copied), SwitchPhase::Copying)
                | (Some(SwitchStep::Paused), SwitchPhase::Pausing) => {}
                (Some(SwitchStep::Closed { old_keys, new_keys }), SwitchPhase::Closed) => {
                    counts =
                        [counts[0].saturating_add(*old_keys), counts[1].saturating_add(*new_keys)];
                }
                _ => awaited = awaited.or(Some(id)),
            }
        }
        self.state.phase = match (self.state.phase, awaited) {
            (SwitchPhase::Pausing | SwitchPhase::Closed, Some(id)) if is_late => {
                return Err(AdminError::SwitchTimeout(id.clone()));
            }
            (_, Some(_)) => return Ok(None),
            (SwitchPhase::Measuring, None) => {
                self.plan(&measurements)?;
                if self.switch.kind == SwitchKind::DryRun {
                    return Ok(Some(self.summary.clone()));
                }
                if self.state.copies {
                    self.allow_discards(cluster);
                }
                if self.state.copies { SwitchPhase::Copying } else { SwitchPhase::Pausing }
            }
            (SwitchPhase::Copying, None) => SwitchPhase::Pausing,
            (SwitchPhase::Pausing, None) => SwitchPhase::Closed,
            (SwitchPhase::Closed, None) => return self.commit(cluster, now_ms, counts),
        };
        self.since_ms = now_ms;
        store_setting(cluster, MODE_SWITCH, self.state);
        Ok(None)
    }

    /// Returns what a member has last reported about this attempt.
    fn step_of<'c>(&self, cluster: &'c Cluster, id: &NodeId) -> Option<&'c SwitchStep> {
        let report = cluster.members.get(id)?.load.mode_switch.as_ref()?;
        (report.attempt == self.state.attempt).then_some(&report.step)
    }

    /// Decides from the measurements whether the keys can be copied.
    fn plan(&mut self, members: &BTreeMap<&NodeId, &Measurement>) -> Result<(), AdminError> {
        if self.switch.kind == SwitchKind::Flush {
            return Ok(());
        }
        // Hidden keys that no switch may delete become visible again. That is how an operator recovers them.
        self.state.copies = !members.values().any(|it| it.has_hidden_keys);
        self.check_kept(members.values().map(|it| it.keys).fold(0, u64::saturating_add))?;
        self.summary = check_capacity(self.switch, members)?;
        self.bytes_to_copy = members.iter().map(|(id, it)| ((*id).clone(), it.bytes)).collect();
        if !self.state.copies {
            self.summary.warnings.push(format!(
                "Database {} has hidden keys from an earlier switch. They become visible, and may be outdated or incomplete.",
                self.switch.db
            ));
        }
        Ok(())
    }

    /// Fails if the switch would lose these visible keys.
    fn check_kept(&self, keys: u64) -> Result<(), AdminError> {
        if keys > 0 && !self.state.copies && self.switch.kind != SwitchKind::Flush {
            return Err(AdminError::HiddenKeys(self.switch.db));
        }
        Ok(())
    }

    /// Lets the owners delete the hidden keys of the database once this switch has ended, however it ends.
    fn allow_discards(&self, cluster: &mut Cluster) {
        let switched = Sharding::of(&cluster.settings).switched | 1 << self.switch.db;
        store_setting(cluster, SWITCHED_DATABASES, switched);
    }

    /// Opens the database in its new mode. The durable write of this step is the commit point.
    fn commit(
        &mut self,
        cluster: &mut Cluster,
        now_ms: u64,
        [old_keys, new_keys]: [u64; 2],
    ) -> Result<Option<SwitchSummary>, AdminError> {
        let ModeSwitch { db, is_sharded, kind } = self.switch;
        let sharding = Sharding::of(&cluster.settings);
        self.check_kept(old_keys)?;
        // A flush must leave the database empty, and must not delete the hidden keys that the cluster keeps for the operator.
        if kind == SwitchKind::Flush && new_keys > 0 && !sharding.discards_hidden_keys(db) {
            return Err(AdminError::HiddenKeys(db));
        }
        let has_leftovers = new_keys > 0 && !self.state.copies && sharding.discards_hidden_keys(db);
        if has_leftovers && !mutant::is(Mutant::M38) {
            return Err(AdminError::StillDiscarding(db));
        }
        self.allow_discards(cluster);
        store_setting(cluster, SHARDED_DATABASES, sharding.sharded.with(db, is_sharded));
        store_setting(cluster, MODE_SWITCH, DEFAULT);
        let mode = if is_sharded { "sharded" } else { "unsharded" };
        let fate = if kind == SwitchKind::Flush { "deleted" } else { "kept" };
        cluster.log_info(format!("database {db} is now {mode}; {fate} keys: {old_keys}"));
        self.summary.keys = old_keys;
        (self.committed, self.since_ms) = (Some(cluster.version + 1), now_ms);
        Ok(None)
    }

    /// Returns how many thousandths of the database have been copied.
    fn copied_permille(&self, cluster: &Cluster) -> u16 {
        let copied = |(id, bytes): (&NodeId, &u64)| {
            let permille = match self.step_of(cluster, id) {
                Some(SwitchStep::Copying(permille)) => (*permille).min(1000),
                Some(SwitchStep::Copied | SwitchStep::Paused | SwitchStep::Closed { .. }) => 1000,
                _ => 0,
            };
            u128::from(*bytes) * u128::from(permille)
        };
        let total: u128 = self.bytes_to_copy.values().copied().map(u128::from).sum();
        (self.bytes_to_copy.iter().map(copied).sum::<u128>() / total.max(1)) as u16
    }
}

/// Returns how far a switch has come.
pub(crate) fn switch_progress(
    cluster: &Cluster,
    current: &Option<PendingSwitch>,
) -> SwitchProgress {
    let copied_permille = current.as_ref().map_or(0, |it| it.copied_permille(cluster));
    SwitchProgress { switch: Sharding::of(&cluster.settings).switch, copied_permille }
}

/// Stops the deletion of hidden keys in a database that a rebuild has found closed. The lost store may have committed that switch,
/// and the hidden keys would then be the current ones.
pub(crate) fn keep_hidden_keys_of_closed_database(cluster: &mut Cluster) {
    let sharding = Sharding::of(&cluster.settings);
    if let Some(db) = sharding.closed() {
        let switched = sharding.switched & !(1 << db);
        cluster.settings.set_reserved(SWITCHED_DATABASES, switched, cluster.version + 1);
    }
}

/// Changes one setting, and stores and publishes all settings.
fn store_setting(cluster: &mut Cluster, name: &str, value: impl std::fmt::Display) {
    cluster.settings.set_reserved(name, value, cluster.version + 1);
    // A switch moves keys to other slots, and puts them under the other eviction policy.
    cluster.protect_all();
    cluster.publish_settings();
}

fn answer_switch(
    cluster: &mut Cluster,
    request: RequestId,
    result: Result<Option<SwitchSummary>, AdminError>,
) {
    cluster.then(Effect::AdminReply { request, answer: AdminReply::SwitchMode(result) });
}

/// Returns that a database is being switched, as a reason why the cluster is not settled.
pub(crate) fn switch_unsettled_reason(
    cluster: &Cluster,
    current: &Option<PendingSwitch>,
) -> Option<String> {
    let SwitchProgress { switch, copied_permille } = switch_progress(cluster, current);
    let db = switch.map(|it| it.db).or(current.as_ref().map(|it| it.switch.db))?;
    let percent = copied_permille / 10;
    Some(format!("the mode of database {db} is being switched, and {percent} % of it is copied"))
}
