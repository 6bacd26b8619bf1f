//! Access reports: tell other copies of a slot which keys are in use, so that these keys are not evicted after a failover or a restart.
//!
//! A read changes only the statistics in its entry. Later, a sweep over the slot writes an [`Effect::Touch`] for each entry that was
//! accessed recently. So a read costs no more with replicas or a data directory than without.

use crate::log::Effect;
use crate::primitives::access_stats::AccessStats;
use crate::primitives::{Db, UnixMillis};
use crate::slot::Entries;
use crate::table::tables::parts_of;
use crate::table::{bucket, prefetch};

/// The most buckets that one call visits.
const BUCKETS_MAX: usize = 1024;
/// One call stops when its effects take this many bytes.
const REPORT_BYTES_MAX: usize = 32 * 1024;

/// A sweep over the entries of one slot. It may miss or repeat entries if the slot's tables change meanwhile.
#[derive(Clone, Copy, Debug)]
pub struct AccessSweep {
    /// Entries that were accessed at this time or later are reported.
    since: UnixMillis,
    /// The index of the next bucket; `None` at the end.
    next: Option<usize>,
    /// The number of buckets that were visited.
    pub buckets: usize,
    /// The number of entries that were reported.
    pub reported: usize,
}

impl AccessSweep {
    /// Starts a sweep for the entries that were accessed at `since` or later.
    pub fn new(since: UnixMillis) -> Self {
        Self { since, next: Some(0), buckets: 0, reported: 0 }
    }

    /// Returns whether the sweep has reached the end of the slot.
    pub fn is_complete(&self) -> bool {
        self.next.is_none()
    }
}

impl Entries<'_> {
    /// Continues a sweep for some hundred entries, and appends its effects to `out`.
    pub fn export_accesses(&self, now: UnixMillis, sweep: &mut AccessSweep, out: &mut Vec<u8>) {
        let Some((number, first)) = sweep.next.take().map(parts_of) else { return };
        let Some(table) = self.tables.table(number).filter(|_| !self.is_empty()) else { return };
        let rows = table.rows;
        let idle_seconds_max = (now.0 / 1000).saturating_sub(sweep.since.0 / 1000);
        let end = rows.buckets().min(first + BUCKETS_MAX);
        let bytes_max = out.len() + REPORT_BYTES_MAX;
        let mut position = first;
        prefetch::first_heads(rows, first);
        while position < end && out.len() < bytes_max {
            prefetch::head_ahead_of(rows, position);
            if let Some(entry) = bucket::get(rows, position)
                && u64::from(entry.access().idle_seconds(now)) <= idle_seconds_max
            {
                let statistics = entry.access().bits();
                Effect::Touch { db: entry.db(), key: entry.key(), statistics }.encode(out);
                sweep.reported += 1;
            }
            position += 1;
        }
        sweep.buckets += position - first;
        sweep.next = self.tables.resume_at(number, position);
    }

    /// Continues a sweep for some hundred entries, and makes its effects the slot's next change record. Nothing else may change the
    /// slot under the same lock.
    pub fn record_accesses(&mut self, now: UnixMillis, sweep: &mut AccessSweep) {
        debug_assert_eq!(self.open_record_bytes(), 0, "an access report is a record of its own");
        let mut effects = self.open_record().map(std::mem::take).unwrap_or_default();
        self.export_accesses(now, sweep, &mut effects);
        if let Some(record) = self.open_record() {
            *record = effects;
        }
    }

    /// Gives a key that was just written the statistics that it had on another server. As in Redis, an LFU policy takes only the
    /// `frequency`, and every other policy only the `idle_seconds`.
    pub fn restore_access(
        &mut self,
        now: UnixMillis,
        (db, key): (Db, &[u8]),
        idle_seconds: Option<u64>,
        frequency: Option<u8>,
    ) {
        let access = match self.shared.heat(db.kind()).is_tracking_frequency() {
            true => frequency.map(|heat| AccessStats::new(now, heat)),
            false => idle_seconds.map(|seconds| AccessStats::idle_for(now, seconds, 0)),
        };
        if let Some(access) = access.filter(|_| self.find(db, key).is_some()) {
            self.record_received(Effect::Touch { db, key, statistics: access.bits() });
            self.set_access(db, key, access);
        }
    }

    /// Sets the statistics of a key, if it exists.
    pub(super) fn set_access(&mut self, db: Db, key: &[u8], access: AccessStats) {
        if let Some(entry) = self.find(db, key).and_then(|index| self.tables.get_mut(index)) {
            entry.set_access(access);
        }
    }
}
