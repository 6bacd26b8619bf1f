//! Active expiry: removes expired entries that are never accessed again. Slots without deadlines cost nothing.
//!
//! Each slot stores when its next scan is worthwhile. A scan visits all buckets, a limited number per call, removes
//! expired entries and samples the other deadlines. From the sample it computes the next scan: when enough entries will
//! have expired to pay for it, or when the first of them has waited long enough. So the work is proportional to the
//! number of expired entries, and none stays much longer than a minute.

use std::sync::atomic::Ordering;

use crate::entry::Entry;
use crate::log::Effect;
use crate::primitives::UnixMillis;
use crate::slot::{ChangeKind, Entries};
use crate::table::scan_position::SCAN_POSITIONS;
use crate::table::tables::index_of;
use crate::value::Hash;

/// Marks a slot in which nothing expires.
pub(crate) const NO_EXPIRY: u64 = u64::MAX;

/// A scan is worthwhile when one entry has expired per this many buckets.
const BUCKETS_PER_EXPIRED: usize = 16;
/// A table with at most this many buckets is scanned as soon as anything expires.
const PROMPT_BUCKETS_MAX: usize = 64;
/// In a larger table, a single expired entry waits this long per bucket before a scan starts.
const DELAY_PER_BUCKET_MS: u64 = 16;
/// Longest time that an expired entry waits for a scan.
const DELAY_MS_MAX: u64 = 60_000;
const SAMPLES_MAX: usize = 64;

/// The state of a scan of one slot.
pub(crate) struct ExpiryScan {
    /// First scan position of the current table's range.
    start: u64,
    /// The generation of the current table when the scan last continued.
    generation: u32,
    /// The next bucket in the current table.
    bucket: usize,
    /// The earliest deadline that the scan has passed or that was set meanwhile.
    earliest: u64,
    /// Number of deadlines that the scan has passed.
    seen: usize,
    /// Every `stride`th deadline is sampled. Doubles when the sample is full.
    stride: usize,
    sample: Vec<u64>,
}

impl ExpiryScan {
    fn new() -> ExpiryScan {
        let sample = Vec::with_capacity(SAMPLES_MAX);
        let start = 0;
        let generation = 0;
        let bucket = 0;
        ExpiryScan { start, generation, bucket, earliest: NO_EXPIRY, seen: 0, stride: 1, sample }
    }

    fn sample_deadline(&mut self, deadline: UnixMillis) {
        self.earliest = self.earliest.min(deadline.0);
        if self.seen.is_multiple_of(self.stride) {
            if self.sample.len() == SAMPLES_MAX {
                let mut position = 0_usize;
                self.sample.retain(|_| {
                    position += 1;
                    !position.is_multiple_of(2)
                });
                self.stride *= 2;
            }
            self.sample.push(deadline.0);
        }
        self.seen += 1;
    }

    /// Returns when to scan a table with `buckets` buckets again, if an expired entry may wait for `delay_ms_max`.
    fn next_scan(&mut self, buckets: usize, delay_ms_max: u64) -> u64 {
        self.sample.sort_unstable();
        // The index in the sample that corresponds to the number of expired entries that pays for a scan.
        let rank = buckets / BUCKETS_PER_EXPIRED * self.sample.len() / self.seen.max(1);
        let worth_it = self.sample.get(rank).copied().unwrap_or(NO_EXPIRY);
        worth_it.min(self.earliest.saturating_add(delay_ms_max))
    }
}

fn delay_ms_max(buckets: usize) -> u64 {
    match buckets <= PROMPT_BUCKETS_MAX {
        true => 0,
        false => (buckets as u64 * DELAY_PER_BUCKET_MS).min(DELAY_MS_MAX),
    }
}

impl Entry {
    /// Returns whether the entry has expired, or fields of its hash have.
    #[inline]
    pub(crate) fn is_due(&self, now: UnixMillis) -> bool {
        self.may_expire() && self.has_expired_in_part(now)
    }

    #[inline(never)]
    fn has_expired_in_part(&self, now: UnixMillis) -> bool {
        let has_passed = |deadline: UnixMillis| deadline <= now;
        self.is_expired(now) || self.next_field_deadline().is_some_and(has_passed)
    }

    /// Returns the earliest deadline of the fields of its hash.
    pub(crate) fn next_field_deadline(&self) -> Option<UnixMillis> {
        self.value().view::<Hash>()?.next_deadline()
    }
}

impl Entries<'_> {
    /// Removes expired entries from up to `buckets_max` buckets and returns their number. Does nothing if the slot is
    /// not due. The slot stays due until the scan has visited all buckets.
    pub fn expire_due(&mut self, now: UnixMillis, buckets_max: usize) -> usize {
        let hint = self.next_expiry.load(Ordering::Relaxed);
        if hint == NO_EXPIRY || hint > now.0 {
            return 0;
        }
        let mut scan = self.metadata.take_scan().unwrap_or_else(|| Box::new(ExpiryScan::new()));
        let expired_before = self.metadata.expired_total;
        let mut buckets_left = buckets_max;
        let is_complete = loop {
            let examined = self.expire_in_table(now, &mut scan, buckets_left);
            buckets_left -= examined;
            match scan.start {
                SCAN_POSITIONS => break true,
                _ if buckets_left == 0 => break false,
                _ => {}
            }
        };
        if is_complete {
            let next = scan.next_scan(self.tables.buckets(), self.delay_ms_max());
            self.next_expiry.store(next, Ordering::Relaxed);
        }
        self.metadata.set_scan((!is_complete).then_some(scan));
        (self.metadata.expired_total - expired_before) as usize
    }

    /// Continues the scan in one table, then moves on to the next table. Returns the number of buckets visited.
    fn expire_in_table(
        &mut self,
        now: UnixMillis,
        scan: &mut ExpiryScan,
        buckets_max: usize,
    ) -> usize {
        let (number, table) = self.tables.at(scan.start);
        let generation = table.generation.unwrap_or(self.metadata.generation);
        if scan.generation != generation {
            // Entries have moved since the last call: scan this table again from the start.
            (scan.generation, scan.bucket) = (generation, 0);
        }
        let buckets = table.rows.buckets();
        let table_end = table.end();
        let end = scan.bucket.saturating_add(buckets_max).min(buckets);
        let start = scan.bucket;
        while scan.bucket < end {
            let index = index_of(number, scan.bucket);
            match self.expire_entry(now, index) {
                // The entry has more expired fields: continue with it in the next call.
                Some(deadline) if deadline <= now => return buckets_max,
                Some(deadline) => scan.sample_deadline(deadline),
                None => {}
            }
            scan.bucket += 1;
        }
        let examined = end - start;
        if end == buckets {
            (scan.start, scan.bucket) = (table_end, 0);
        }
        self.shrink_if_sparse(index_of(number, 0));
        examined
    }

    /// Removes the entry in this bucket if it has expired, or expired fields of its hash. Returns the entry's next
    /// deadline, which has passed if more fields must be removed.
    fn expire_entry(&mut self, now: UnixMillis, index: usize) -> Option<UnixMillis> {
        let entry = self.tables.get(index)?;
        let own = entry.expires_at();
        let fields = entry.next_field_deadline();
        let has_passed = |deadline: Option<UnixMillis>| deadline.is_some_and(|at| at <= now);
        if has_passed(own) {
            self.expire(index);
            return None;
        }
        let fields = if has_passed(fields) { self.expire_fields(now, index) } else { fields };
        own.into_iter().chain(fields).min()
    }

    /// Removes the expired entry in this bucket and logs it as deleted.
    pub(crate) fn expire(&mut self, index: usize) {
        let Some(entry) = self.take(index) else { return };
        self.metadata.expired_total += 1;
        self.record(Effect::Delete { db: entry.db(), key: entry.key() });
        self.set_latest_change_kind(ChangeKind::Expired);
        self.discard(Some(entry));
    }

    /// Returns how long an expired entry may wait for a scan.
    fn delay_ms_max(&self) -> u64 {
        match self.shared.expires_promptly.load(Ordering::Relaxed) {
            true => 0,
            false => delay_ms_max(self.tables.buckets()),
        }
    }

    /// Schedules the next scan early enough for a new deadline.
    pub(crate) fn note_deadline(&mut self, deadline: Option<UnixMillis>) {
        let Some(UnixMillis(deadline)) = deadline else { return };
        if let Some(scan) = self.metadata.scan_mut() {
            scan.earliest = scan.earliest.min(deadline);
        }
        let scan_at = deadline.saturating_add(self.delay_ms_max());
        if scan_at < self.next_expiry.load(Ordering::Relaxed) {
            self.next_expiry.store(scan_at, Ordering::Relaxed);
        }
    }
}
