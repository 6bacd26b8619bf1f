//! Decides which databases are sharded: when the cluster begins, and in a [switch](crate::sharding) (R30).

use std::collections::BTreeSet;

use annulet_ring::{SLOT_COUNT, ShardedDatabases};

use super::plan::BootstrapState;
use super::{AdminError, AdminReply, Coordinator, Effect, RequestId};
use crate::mutant::{self, Mutant};
use crate::settings::{CLOSED_DATABASE, DEFAULT, SHARDED_DATABASES, SWITCHED_DATABASES};
use crate::sharding::{ModeSwitch, Sharding};

/// How long a switch waits for the members, in milliseconds. Commands on the database wait for as long.
const SWITCH_TIMEOUT_MS: u64 = 2000;

/// A switch that has not been answered yet. It is not stored, so a NameNode that restarts before the commit aborts it.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) struct PendingSwitch {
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

impl Coordinator {
    /// Stores the modes of a new cluster. This happens with its first member, so that a rebuild can learn them from any node (R10).
    pub(super) fn store_initial_modes(&mut self) {
        let sharded = self.options.sharded_databases;
        if sharded != self.settings.sharded_databases() {
            self.store_setting(SHARDED_DATABASES, sharded);
        }
    }

    /// Logs a warning if the NameNode of an existing cluster was started with other modes than that cluster has.
    pub(super) fn log_ignored_modes(&mut self) {
        let wanted = self.options.sharded_databases;
        let Sharding { sharded: stored, switched, .. } = Sharding::of(&self.settings);
        let differs = (wanted.bits() ^ stored.bits()) & !switched != 0;
        let is_known = self.bootstrap == BootstrapState::Done && !self.is_rebuilding();
        if is_known && differs && wanted != ShardedDatabases::default() {
            self.log_warning(format!(
                "sharded_databases = \"{wanted}\" applies only to a new cluster; this one keeps \"{stored}\". Use \"annulet shard\" or \"annulet unshard\" to change a database"
            ));
        }
    }

    /// Begins a switch by closing its database.
    pub(super) fn switch_requested(&mut self, now_ms: u64, request: RequestId, switch: ModeSwitch) {
        let Sharding { sharded, closed, .. } = Sharding::of(&self.settings);
        let is_known = self.bootstrap == BootstrapState::Done
            && !self.are_decisions_paused()
            && closed.is_none();
        if is_known && sharded.contains(switch.db) == switch.is_sharded {
            return self.answer_switch(request, Ok(None));
        }
        if let Some(reason) = self.unsettled_reasons().into_iter().next() {
            return self.answer_switch(request, Err(AdminError::NotSettled(reason)));
        }
        // The bootstrap, a pause of decisions and another switch are all among the reasons.
        debug_assert!(is_known && self.switch.is_none());
        self.store_setting(CLOSED_DATABASE, switch.db);
        self.switch = Some(PendingSwitch {
            request,
            switch,
            phase: SwitchPhase::Closed,
            version: self.version + 1,
            deadline_ms: now_ms + SWITCH_TIMEOUT_MS,
        });
    }

    /// Commits, aborts or answers the switch that is under way. Reopens a database that no switch needs closed any more.
    pub(super) fn advance_switch(&mut self, now_ms: u64) {
        // The step that begins a phase has not published it yet.
        if let Some(pending) = self.switch.take_if(|it| it.version <= self.version) {
            let is_late = now_ms >= pending.deadline_ms;
            match pending.phase {
                SwitchPhase::Closed => match self.check_reports(pending, is_late) {
                    Ok(None) => self.switch = Some(pending),
                    Ok(Some(keys)) => self.commit_switch(now_ms, pending, keys),
                    Err(error) => self.answer_switch(pending.request, Err(error)),
                },
                SwitchPhase::Committed { deleted_keys } => {
                    if is_late || self.members.values().all(|it| it.acknowledged >= pending.version)
                    {
                        self.answer_switch(pending.request, Ok(Some(deleted_keys)));
                    } else {
                        self.switch = Some(pending);
                    }
                }
            }
        }
        if self.switch.is_none()
            && !self.are_decisions_paused()
            && let Some(closed) = Sharding::of(&self.settings).closed
        {
            self.store_setting(CLOSED_DATABASE, DEFAULT);
            self.log_info(format!(
                "database {}: its switch is aborted, and it keeps its mode",
                closed.db
            ));
        }
    }

    /// Returns the number of keys in the closed database if the switch can be committed, or `None` while reports are missing.
    fn check_reports(
        &self,
        pending: PendingSwitch,
        is_late: bool,
    ) -> Result<Option<u64>, AdminError> {
        // The reports cover all keys only if each slot has had one and the same owner since the database was closed.
        let has_changed = self.version > pending.version
            || self.output.is_topology_change()
            || self.slots.assigned() < SLOT_COUNT;
        if has_changed && !mutant::is(Mutant::M36) || self.are_decisions_paused() {
            return Err(AdminError::SwitchInterrupted);
        }
        let mut old_keys: u64 = 0;
        let mut has_new_keys = false;
        for (id, member) in &self.members {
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
        if has_new_keys && Sharding::of(&self.settings).discards_hidden_keys(db) {
            return Err(AdminError::StillDiscarding(db));
        }
        Ok(Some(old_keys))
    }

    /// Opens the database in its new mode. The durable write of this step is the commit point.
    fn commit_switch(&mut self, now_ms: u64, pending: PendingSwitch, deleted_keys: u64) {
        let ModeSwitch { db, is_sharded, .. } = pending.switch;
        let Sharding { sharded, switched, .. } = Sharding::of(&self.settings);
        let version = self.version + 1;
        self.settings.set_reserved(SHARDED_DATABASES, sharded.with(db, is_sharded), version);
        self.settings.set_reserved(SWITCHED_DATABASES, switched | 1 << db, version);
        self.store_setting(CLOSED_DATABASE, DEFAULT);
        let mode = if is_sharded { "sharded" } else { "unsharded" };
        self.log_info(format!("database {db} is now {mode}; deleted keys: {deleted_keys}"));
        let phase = SwitchPhase::Committed { deleted_keys };
        self.switch = Some(PendingSwitch {
            phase,
            version,
            deadline_ms: now_ms + SWITCH_TIMEOUT_MS,
            ..pending
        });
    }

    /// Stops the deletion of hidden keys in a database that a rebuild has found closed. The lost store may have committed that switch,
    /// and the hidden keys would then be the current ones.
    pub(super) fn keep_hidden_keys_of_closed_database(&mut self) {
        if let Sharding { closed: Some(closed), switched, .. } = Sharding::of(&self.settings) {
            self.settings.set_reserved(
                SWITCHED_DATABASES,
                switched & !(1 << closed.db),
                self.version + 1,
            );
        }
    }

    /// Changes one setting, and stores and publishes all settings.
    fn store_setting(&mut self, name: &str, value: impl std::fmt::Display) {
        self.settings.set_reserved(name, value, self.version + 1);
        self.publish_settings();
    }

    fn answer_switch(&mut self, request: RequestId, result: Result<Option<u64>, AdminError>) {
        self.then(Effect::AdminReply { request, answer: AdminReply::SwitchMode(result) });
    }

    /// Returns that a database is being switched, as a reason why the cluster is not settled.
    pub(super) fn switch_unsettled_reason(&self) -> Option<String> {
        let closed = Sharding::of(&self.settings).closed.map(|it| it.db);
        let db = closed.or(self.switch.map(|it| it.switch.db))?;
        Some(format!("the mode of database {db} is being switched"))
    }

    /// Returns a warning for each database that has keys which clients cannot see. This happens only if a committed switch was lost.
    pub(super) fn hidden_key_warnings(&self) -> impl Iterator<Item = String> {
        let sharding = Sharding::of(&self.settings);
        let hidden: BTreeSet<u8> =
            self.members.values().flat_map(|it| &it.load.hidden_databases).copied().collect();
        // A node may have counted the keys before the switch that has recovered them.
        hidden.into_iter().filter(move |db| !sharding.discards_hidden_keys(*db)).map(move |db| {
            let command = if sharding.sharded.contains(db) { "unshard" } else { "shard" };
            format!("database {db} has keys that clients cannot see, because they were written in its other mode; to reach them, back up the visible keys, and run \"annulet {command} {db} --flush\", which deletes only those that are visible now")
        })
    }
}
