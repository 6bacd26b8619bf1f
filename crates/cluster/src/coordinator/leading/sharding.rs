//! Decides which databases are sharded when the cluster begins, and runs the [switches](crate::sharding) of modes and key groups (R30).

use std::collections::BTreeMap;

use annulet_ring::{KeyPattern, NodeId, SLOT_COUNT, ShardedDatabases};

use crate::coordinator::api::{AdminError, AdminReply, Effect, RequestId};
use crate::coordinator::state::{BootstrapState, Cluster, Leader};
use crate::key_groups::{Group, GroupChange, GroupError, KeyGroups, learned_bytes_max, list};
use crate::mutant::{self, Mutant};
use crate::settings::{DEFAULT, KEY_GROUPS, MODE_SWITCH, SHARDED_DATABASES, SWITCHED_DATABASES};
use crate::sharding::{
    Measurement, ModeSwitch, Sharding, SwitchKind, SwitchPhase, SwitchProgress, SwitchState,
    SwitchStep, SwitchSummary, check_capacity,
};

/// How long a phase in which clients wait may last, in milliseconds. The other phases have no time limit.
const PAUSE_TIMEOUT_MS: u64 = 2000;

/// A switch that has not been answered yet. It is not stored, so a NameNode that restarts before the commit aborts it.
#[derive(Debug, Clone, Hash)]
pub(crate) struct PendingSwitch {
    /// `None` if the NameNode has begun the switch by itself.
    request: Option<RequestId>,
    switch: ModeSwitch,
    /// The change of a key group, and the group after it. The database then keeps its mode.
    regroup: Option<(GroupChange, Group)>,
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
        return answer_switch(leader.cluster, Some(request), Ok(None));
    }
    if let Some(reason) = unsettled {
        return answer_switch(leader.cluster, Some(request), Err(AdminError::NotSettled(reason)));
    }
    // The bootstrap and another switch are among the reasons.
    debug_assert!(is_known && current.is_none());
    *current = Some(PendingSwitch::begin(leader.cluster, now_ms, Some(request), switch, None));
}

/// Begins the switch that changes a key group, while no other switch is under way. Returns `None` if the group would stay as it is.
pub(crate) fn begin_regroup(
    cluster: &mut Cluster,
    now_ms: u64,
    request: Option<RequestId>,
    change: GroupChange,
) -> Result<Option<PendingSwitch>, GroupError> {
    let db = change.db;
    if !cluster.settings.sharded_databases().contains(db) {
        return Err(GroupError::Unsharded(db));
    }
    let mut groups = KeyGroups::of(&cluster.settings);
    let group = groups.0.entry(db).or_default();
    let next = group.after(&change, request.is_some(), cluster.unix_seconds(now_ms))?;
    if next.members == group.members {
        return Ok(None);
    }
    group.next = Some(next.patterns());
    store_setting(cluster, KEY_GROUPS, groups);
    let switch = ModeSwitch { db, is_sharded: true, kind: SwitchKind::Copy };
    Ok(Some(PendingSwitch::begin(cluster, now_ms, request, switch, Some((change, next)))))
}

/// Ends an addition that the NameNode has begun by itself, so that an administrator need not wait for it. A removal may be urgent.
pub(crate) fn yield_to_administrator(cluster: &mut Cluster, current: &mut Option<PendingSwitch>) {
    let adds = |it: &PendingSwitch| {
        it.regroup.as_ref().is_some_and(|(change, _)| !change.added.is_empty())
    };
    if current.take_if(|it| it.request.is_none() && adds(it)).is_some() {
        end_switch(cluster);
    }
}

/// Lets the members know that no switch is under way.
fn end_switch(cluster: &mut Cluster) {
    let Some(switch) = Sharding::of(&cluster.settings).switch else { return };
    store_setting(cluster, MODE_SWITCH, DEFAULT);
    if switch.regroups {
        let mut groups = KeyGroups::of(&cluster.settings);
        groups.0.values_mut().for_each(|it| it.next = None);
        store_setting(cluster, KEY_GROUPS, groups);
    }
}

/// Aborts the switch of database `db` at the administrator's request, unless that switch is committed.
pub(crate) fn cancel_switch(cluster: &mut Cluster, current: &mut Option<PendingSwitch>, db: u8) {
    if let Some(pending) = current.take_if(|it| it.switch.db == db && it.committed.is_none()) {
        answer_switch(cluster, pending.request, Err(AdminError::SwitchCancelled));
    }
}

/// Takes the switch that is under way to its next phase, or ends it. If a change of a group that the NameNode has begun by itself
/// has ended, returns it with its error.
pub(crate) fn advance_switch(
    leader: &mut Leader<'_>,
    current: &mut Option<PendingSwitch>,
    now_ms: u64,
) -> Option<(GroupChange, Option<AdminError>)> {
    let mut automatic = None;
    if let Some(pending) = current
        && let Some(outcome) = pending.advance(leader, now_ms).transpose()
    {
        if let Err(error) = &outcome
            && pending.switch.kind != SwitchKind::DryRun
        {
            let db = pending.switch.db;
            match pending.regroup {
                None => {
                    leader.cluster.log_warning(format!("database {db} keeps its mode: {error}"))
                }
                Some(_) => {
                    leader.cluster.log_info(format!("database {db} keeps its key group: {error}"))
                }
            }
        }
        let change = pending.regroup.take().filter(|_| pending.request.is_none());
        automatic = change.map(|(change, _)| (change, outcome.clone().err()));
        answer_switch(leader.cluster, pending.request, outcome.map(Some));
        *current = None;
    }
    if current.is_none() {
        end_switch(leader.cluster);
    }
    automatic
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
    /// Publishes the first phase of a switch.
    fn begin(
        cluster: &mut Cluster,
        now_ms: u64,
        request: Option<RequestId>,
        switch: ModeSwitch,
        regroup: Option<(GroupChange, Group)>,
    ) -> Self {
        let state = SwitchState {
            db: switch.db,
            attempt: cluster.version + 1,
            phase: SwitchPhase::Measuring,
            copies: switch.kind != SwitchKind::Flush,
            regroups: regroup.is_some(),
        };
        store_setting(cluster, MODE_SWITCH, state);
        let (summary, bytes_to_copy) = Default::default();
        Self {
            request,
            switch,
            regroup,
            state,
            committed: None,
            since_ms: now_ms,
            summary,
            bytes_to_copy,
        }
    }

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
                self.check_learned_size(cluster, &measurements)?;
                self.plan(&measurements)?;
                if self.switch.kind == SwitchKind::DryRun {
                    return Ok(Some(self.summary.clone()));
                }
                if self.state.copies && !self.state.regroups {
                    self.allow_discards(cluster);
                }
                if self.state.copies { SwitchPhase::Copying } else { SwitchPhase::Pausing }
            }
            (SwitchPhase::Copying, None) => SwitchPhase::Pausing,
            (SwitchPhase::Pausing, None) => SwitchPhase::Closed,
            (SwitchPhase::Closed, None) => {
                // The durable write of this step is the commit point.
                match &self.regroup {
                    None => self.commit_mode(cluster, counts)?,
                    Some((change, group)) => {
                        commit_group(cluster, change, group, self.summary.keys)
                    }
                }
                store_setting(cluster, MODE_SWITCH, DEFAULT);
                (self.committed, self.since_ms) = (Some(cluster.version + 1), now_ms);
                return Ok(None);
            }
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

    /// Fails if learned patterns would leave their group too little room to grow, and names the largest one.
    fn check_learned_size(
        &self,
        cluster: &Cluster,
        members: &BTreeMap<&NodeId, &Measurement>,
    ) -> Result<(), GroupError> {
        let mut sizes = BTreeMap::<&KeyPattern, u64>::new();
        for (pattern, bytes) in
            members.values().flat_map(|it| &it.pattern_bytes).filter(|_| self.request.is_none())
        {
            let sum = sizes.entry(pattern).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        let Some((&largest, _)) = sizes.iter().max_by_key(|(_, bytes)| **bytes) else {
            return Ok(());
        };
        let present =
            cluster.group_loads(self.switch.db).map(|(_, it)| it.bytes()).max().unwrap_or(0);
        let bytes = sizes.values().copied().fold(present, u64::saturating_add);
        let mut holders = cluster.group_holders(self.switch.db).filter_map(|id| members.get(id));
        match holders.all(|it| {
            bytes <= learned_bytes_max(it.capacity.limit_bytes, it.capacity.unevictable_bytes)
        }) {
            true => Ok(()),
            false => Err(GroupError::TooLarge(largest.clone())),
        }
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

    /// Opens the database in its new mode.
    fn commit_mode(
        &mut self,
        cluster: &mut Cluster,
        [old_keys, new_keys]: [u64; 2],
    ) -> Result<(), AdminError> {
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
        let mode = if is_sharded { "sharded" } else { "unsharded" };
        let fate = if kind == SwitchKind::Flush { "deleted" } else { "kept" };
        cluster.log_info(format!("database {db} is now {mode}; {fate} keys: {old_keys}"));
        self.summary.keys = old_keys;
        Ok(())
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

/// Gives a database its new group.
fn commit_group(cluster: &mut Cluster, change: &GroupChange, group: &Group, keys: u64) {
    let mut groups = KeyGroups::of(&cluster.settings);
    groups.0.insert(change.db, group.clone());
    store_setting(cluster, KEY_GROUPS, groups);
    let parts = [("gained", list(change.added.keys())), ("lost", list(&change.removed))];
    let parts =
        parts.iter().filter(|(_, it)| !it.is_empty()).map(|(verb, it)| format!("{verb} {it}"));
    let what = Vec::from_iter(parts).join(" and ");
    cluster.log_info(format!(
        "the key group of database {} has {what}; moved keys: {keys}",
        change.db
    ));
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
    request: Option<RequestId>,
    result: Result<Option<SwitchSummary>, AdminError>,
) {
    if let Some(request) = request {
        cluster.then(Effect::AdminReply { request, answer: AdminReply::SwitchMode(result) });
    }
}

/// Returns that a database is being switched, as a reason why the cluster is not settled.
pub(crate) fn switch_unsettled_reason(
    cluster: &Cluster,
    current: &Option<PendingSwitch>,
) -> Option<String> {
    let SwitchProgress { switch, copied_permille } = switch_progress(cluster, current);
    let SwitchState { db, regroups, .. } = switch.or(current.as_ref().map(|it| it.state))?;
    let percent = copied_permille / 10;
    Some(match regroups {
        true => format!(
            "the key group of database {db} is being changed, and {percent} % of its keys are copied"
        ),
        false => {
            format!("the mode of database {db} is being switched, and {percent} % of it is copied")
        }
    })
}
