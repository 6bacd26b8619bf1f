//! Decides which databases are sharded: when the cluster begins, and in a [switch](crate::sharding) (R30).

use annulet_ring::{SLOT_COUNT, ShardedDatabases};

use crate::coordinator::api::{AdminError, AdminReply, Effect, RequestId};
use crate::coordinator::state::{BootstrapState, Cluster, Leader};
use crate::mutant::{self, Mutant};
use crate::settings::{CLOSED_DATABASE, DEFAULT, SHARDED_DATABASES, SWITCHED_DATABASES};
use crate::sharding::{ModeSwitch, Sharding};

/// How long a switch waits for the members, in milliseconds. Commands on the database wait for as long.
const SWITCH_TIMEOUT_MS: u64 = 2000;

/// A switch that has not been answered yet. It is not stored, so a NameNode that restarts before the commit aborts it.
#[derive(Debug, Clone, Copy, Hash)]
pub(crate) struct PendingSwitch {
    request: RequestId,
    switch: ModeSwitch,
    phase: SwitchPhase,
    /// The topology version that has begun the phase.
    version: u64,
    deadline_ms: u64,
}

#[derive(Debug, Clone, Copy, Hash)]
enum SwitchPhase {
    /// The database is closed, and the members count its keys.
    Closed,
    /// The new mode is decided. The answer waits for the members to apply it, so that the administrator's next command finds it everywhere.
    Committed { deleted_keys: u64 },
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

/// Begins a switch by closing its database. `unsettled` is a reason why the cluster is not settled, if there is one.
pub(crate) fn switch_requested(
    leader: &mut Leader<'_>,
    current: &mut Option<PendingSwitch>,
    now_ms: u64,
    request: RequestId,
    switch: ModeSwitch,
    unsettled: Option<String>,
) {
    let Sharding { sharded, closed, .. } = Sharding::of(&leader.cluster.settings);
    let is_known = leader.cluster.bootstrap == BootstrapState::Done && closed.is_none();
    if is_known && sharded.contains(switch.db) == switch.is_sharded {
        return answer_switch(leader.cluster, request, Ok(None));
    }
    if let Some(reason) = unsettled {
        return answer_switch(leader.cluster, request, Err(AdminError::NotSettled(reason)));
    }
    // The bootstrap and another switch are among the reasons.
    debug_assert!(is_known && current.is_none());
    store_setting(leader.cluster, CLOSED_DATABASE, switch.db);
    *current = Some(PendingSwitch {
        request,
        switch,
        phase: SwitchPhase::Closed,
        version: leader.cluster.version + 1,
        deadline_ms: now_ms + SWITCH_TIMEOUT_MS,
    });
}

/// Commits, aborts or answers the switch that is under way. Reopens a database that no switch needs closed any more.
pub(crate) fn advance_switch(
    leader: &mut Leader<'_>,
    current: &mut Option<PendingSwitch>,
    now_ms: u64,
) {
    // The step that begins a phase has not published it yet.
    if let Some(pending) = current.take_if(|it| it.version <= leader.cluster.version) {
        let is_late = now_ms >= pending.deadline_ms;
        match pending.phase {
            SwitchPhase::Closed => match check_reports(leader.cluster, pending, is_late) {
                Ok(None) => *current = Some(pending),
                Ok(Some(keys)) => commit_switch(leader.cluster, current, now_ms, pending, keys),
                Err(error) => answer_switch(leader.cluster, pending.request, Err(error)),
            },
            SwitchPhase::Committed { deleted_keys } => {
                if is_late
                    || leader.cluster.members.values().all(|it| it.acknowledged >= pending.version)
                {
                    answer_switch(leader.cluster, pending.request, Ok(Some(deleted_keys)));
                } else {
                    *current = Some(pending);
                }
            }
        }
    }
    if current.is_none()
        && let Some(closed) = Sharding::of(&leader.cluster.settings).closed
    {
        store_setting(leader.cluster, CLOSED_DATABASE, DEFAULT);
        leader.cluster.log_info(format!(
            "database {}: its switch is aborted, and it keeps its mode",
            closed.db
        ));
    }
}

/// Answers the switch of a NameNode that has stopped leading.
pub(crate) fn abandon_switch(cluster: &mut Cluster, pending: PendingSwitch) {
    let result = match pending.phase {
        SwitchPhase::Closed => Err(AdminError::SwitchInterrupted),
        SwitchPhase::Committed { deleted_keys } => Ok(Some(deleted_keys)),
    };
    answer_switch(cluster, pending.request, result);
}

/// Returns the number of keys in the closed database if the switch can be committed, or `None` while reports are missing.
fn check_reports(
    cluster: &Cluster,
    pending: PendingSwitch,
    is_late: bool,
) -> Result<Option<u64>, AdminError> {
    // The reports cover all keys only if each slot has had one and the same owner since the database was closed.
    let has_changed = cluster.version > pending.version
        || cluster.output.is_topology_change()
        || cluster.slots.assigned() < SLOT_COUNT;
    if has_changed && !mutant::is(Mutant::M36) {
        return Err(AdminError::SwitchInterrupted);
    }
    let mut old_keys: u64 = 0;
    let mut has_new_keys = false;
    for (id, member) in &cluster.members {
        let report = member
            .load
            .closed_database
            .filter(|it| it.version == pending.version || mutant::is(Mutant::M37));
        let Some(report) = report else {
            return if is_late { Err(AdminError::SwitchTimeout(id.clone())) } else { Ok(None) };
        };
        old_keys = old_keys.saturating_add(report.old_keys);
        has_new_keys |= report.new_keys > 0 && !mutant::is(Mutant::M38);
    }
    let ModeSwitch { db, flush, .. } = pending.switch;
    if old_keys > 0 && !flush {
        return Err(AdminError::NotEmpty { db, keys: old_keys });
    }
    // Hidden keys that no switch has deleted become visible again. That is how an operator recovers them.
    if has_new_keys && Sharding::of(&cluster.settings).discards_hidden_keys(db) {
        return Err(AdminError::StillDiscarding(db));
    }
    Ok(Some(old_keys))
}

/// Opens the database in its new mode. The durable write of this step is the commit point.
fn commit_switch(
    cluster: &mut Cluster,
    current: &mut Option<PendingSwitch>,
    now_ms: u64,
    pending: PendingSwitch,
    deleted_keys: u64,
) {
    let ModeSwitch { db, is_sharded, .. } = pending.switch;
    let Sharding { sharded, switched, .. } = Sharding::of(&cluster.settings);
    let version = cluster.version + 1;
    cluster.settings.set_reserved(SHARDED_DATABASES, sharded.with(db, is_sharded), version);
    cluster.settings.set_reserved(SWITCHED_DATABASES, switched | 1 << db, version);
    store_setting(cluster, CLOSED_DATABASE, DEFAULT);
    let mode = if is_sharded { "sharded" } else { "unsharded" };
    cluster.log_info(format!("database {db} is now {mode}; deleted keys: {deleted_keys}"));
    let phase = SwitchPhase::Committed { deleted_keys };
    *current =
        Some(PendingSwitch { phase, version, deadline_ms: now_ms + SWITCH_TIMEOUT_MS, ..pending });
}

/// Stops the deletion of hidden keys in a database that a rebuild has found closed. The lost store may have committed that switch,
/// and the hidden keys would then be the current ones.
pub(crate) fn keep_hidden_keys_of_closed_database(cluster: &mut Cluster) {
    if let Sharding { closed: Some(closed), switched, .. } = Sharding::of(&cluster.settings) {
        cluster.settings.set_reserved(
            SWITCHED_DATABASES,
            switched & !(1 << closed.db),
            cluster.version + 1,
        );
    }
}

/// Changes one setting, and stores and publishes all settings.
fn store_setting(cluster: &mut Cluster, name: &str, value: impl std::fmt::Display) {
    cluster.settings.set_reserved(name, value, cluster.version + 1);
    cluster.publish_settings();
}

fn answer_switch(
    cluster: &mut Cluster,
    request: RequestId,
    result: Result<Option<u64>, AdminError>,
) {
    cluster.then(Effect::AdminReply { request, answer: AdminReply::SwitchMode(result) });
}

/// Returns that a database is being switched, as a reason why the cluster is not settled.
pub(crate) fn switch_unsettled_reason(
    cluster: &Cluster,
    current: &Option<PendingSwitch>,
) -> Option<String> {
    let closed = Sharding::of(&cluster.settings).closed.map(|it| it.db);
    let db = closed.or(current.map(|it| it.switch.db))?;
    Some(format!("the mode of database {db} is being switched"))
}
