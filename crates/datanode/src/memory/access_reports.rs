//! Tells the replicas and the log which keys are in use, so that eviction keeps those keys after a failover or a restart.
//!
//! A background sweep visits the slots that this node owns, and records the statistics of the keys that were accessed since the pass
//! before. It takes about a hundredth of a core, so a pass over ten million keys takes a minute, or six if most of them were read.
//! A cache of that size usually keeps its keys for far longer, so the delay hardly changes which of them are evicted
//! (docs/internals/memory.md#eviction).

use std::sync::atomic::Ordering::Relaxed;

use annulet_net::clock;
use annulet_ring::Slot;
use annulet_store::{AccessSweep, DbKind, EvictionOrder, UnixMillis};

use super::Memory;
use crate::state::lock_time::measured;
use crate::state::stats;

/// The work of one step of the sweep, in buckets.
const WORK_PER_STEP: usize = 20_000;
/// The work of locking a slot, and that of reporting a key, which the replicas and the disk have to take too.
const WORK_PER_LOCK: usize = 2;
const WORK_PER_REPORT: usize = 6;
/// The sweep skips a slot that is busy in this many steps in a row.
const WAITS_PER_SLOT_MAX: u32 = 50;
/// The shortest time between the starts of two passes, in milliseconds.
const PASS_INTERVAL_MS: u64 = 1000;
/// No report is added while a replica lags by this many bytes, so that reports never make writes wait.
const LAG_BYTES_MAX: u64 = 256 * 1024;

/// The background sweep over all slots.
#[derive(Debug, Default)]
pub(crate) struct AccessReporter {
    /// The position of the pass that is under way.
    position: Option<(Slot, AccessSweep)>,
    /// The number of steps in a row that have found the current slot busy.
    waits: u32,
    /// When the latest pass began, in boot milliseconds and in Unix milliseconds.
    began_ms: u64,
    began_at: u64,
    /// The number of commands that had run by then.
    commands: u64,
}

impl AccessReporter {
    /// Continues the sweep for a millisecond or two. To be called ten times a second.
    pub(crate) fn step(&mut self, memory: &Memory) {
        if self.position.is_none() {
            self.begin_pass(memory);
        }
        let mut work = 0;
        while let Some((slot, sweep)) = &mut self.position
            && work < WORK_PER_STEP
        {
            if !memory.topology.is_remote(*slot) {
                if !memory.can_report_accesses() {
                    return;
                }
                let is_owned = memory.continue_access_report(*slot, sweep);
                work += WORK_PER_LOCK + std::mem::take(&mut sweep.buckets);
                work += WORK_PER_REPORT * std::mem::take(&mut sweep.reported);
                if is_owned && !sweep.is_complete() {
                    self.waits = 0;
                    continue;
                }
                // The slot may only be busy for a moment. The accesses of a slot that is skipped are never reported.
                if !is_owned
                    && memory.slots.lock(*slot).is_none()
                    && self.waits < WAITS_PER_SLOT_MAX
                {
                    self.waits += 1;
                    return;
                }
            }
            self.waits = 0;
            self.position = Slot::new(slot.get() + 1).map(|next| (next, memory.new_access_sweep()));
            if self.position.is_none() {
                memory.accesses_reported_until.store(self.began_at, Relaxed);
            }
        }
    }

    /// Begins a pass if it is time for one, and a command has run since the last one began.
    fn begin_pass(&mut self, memory: &Memory) {
        if clock::boot_millis() < self.began_ms + PASS_INTERVAL_MS {
            return;
        }
        self.began_ms = clock::boot_millis();
        self.began_at = clock::unix_millis();
        let commands = memory.stats.commands() + stats::get(&memory.stats.peer_commands_received);
        if std::mem::replace(&mut self.commands, commands) != commands && memory.reports_accesses()
        {
            self.position = Some((Slot::FIRST, memory.new_access_sweep()));
        }
    }
}

impl Memory {
    /// Reports the latest accesses of these slots at once, because this node is about to give the slots up. Stops after `duration_ms`, or
    /// when the replicas or the disk fall behind. Must not be called with a locked slot.
    pub(crate) fn report_accesses(&self, slots: impl Iterator<Item = Slot>, duration_ms: u64) {
        if !self.reports_accesses() {
            return;
        }
        let until_ms = clock::boot_millis() + duration_ms;
        for slot in slots.filter(|slot| !self.topology.is_remote(*slot)) {
            let mut sweep = self.new_access_sweep();
            while !sweep.is_complete() {
                if clock::boot_millis() >= until_ms || !self.can_report_accesses() {
                    return;
                }
                if !self.continue_access_report(slot, &mut sweep) {
                    break;
                }
            }
        }
    }

    /// Returns a sweep for the accesses that may not have been reported yet.
    pub(crate) fn new_access_sweep(&self) -> AccessSweep {
        AccessSweep::new(UnixMillis(self.accesses_reported_until.load(Relaxed)))
    }

    /// Returns whether slots have other copies, and eviction or spilling goes by accesses.
    fn reports_accesses(&self) -> bool {
        let has_copies =
            self.durability.log().is_some() || self.durability.replication.is_enabled();
        let evicts_coldest = |kind| {
            self.policy(kind).rule().is_some_and(|rule| rule.first == EvictionOrder::Coldest)
        };
        has_copies && (self.spill.is_some() || DbKind::ALL.into_iter().any(evicts_coldest))
    }

    /// Returns whether the replicas and the disk have room for a further report.
    fn can_report_accesses(&self) -> bool {
        let log = self.durability.log();
        self.durability.replication.lag_bytes() < LAG_BYTES_MAX
            && log.is_none_or(|log| log.fault().is_none() && !log.has_backpressure())
    }

    /// Continues the sweep of a slot under one lock. Returns false if the slot is busy, or this node may not change it.
    fn continue_access_report(&self, slot: Slot, sweep: &mut AccessSweep) -> bool {
        let now = UnixMillis(clock::unix_millis());
        measured(&self.stats, || {
            let guard = self
                .slots
                .lock(slot)
                .filter(|it| it.companion().may_write() && it.has_change_records());
            guard.map(|mut guard| guard.entries().record_accesses(now, sweep)).is_some()
        })
    }
}
