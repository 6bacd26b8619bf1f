//! Active expiry: removes expired entries that are never accessed again. Slots without deadlines cost nothing.
//!
//! A scan visits all buckets of a slot, a limited number per call. Each slot stores when its next scan is worthwhile: when about a
//! sixteenth of its buckets or of its bytes has expired, or when the first expired entry has waited long enough. So the work is
//! proportional to what has expired, and no expired entry stays much longer than a minute.
//!
//! No slot keeps a sum of its deadlines. Instead, each deadline schedules a scan with a probability that is proportional to the size of
//! its entry. The first of these scans then comes, on average, when that sixteenth has expired.
//!
//! A node that is short of memory does not wait for the schedule. It scans the slots whose [earliest deadline](EarliestDeadlines) has
//! passed.

use std::sync::atomic::{AtomicU64, Ordering};

use annulet_ring::Slot;

use crate::entry::Entry;
use crate::log::Effect;
use crate::primitives::UnixMillis;
use crate::slot::{ChangeKind, Entries};
use crate::table::prefetch;
use crate::table::scan_position::SCAN_POSITIONS;
use crate::table::tables::index_of;
use crate::value::Hash;

/// Marks a slot in which nothing expires.
pub(crate) const NO_EXPIRY: u64 = u64::MAX;

/// A scan is worthwhile when 1/16 of a slot's buckets or bytes has expired.
const EXPIRED_SHARE: u64 = 16;
/// The bytes that a bucket counts for, so that a table with few entries left is not scanned for each of them.
const BYTES_PER_BUCKET: u64 = 16;
/// A table with at most this many buckets is scanned as soon as anything expires.
const PROMPT_BUCKETS_MAX: usize = 64;
/// In a larger table, a single expired entry waits this long per bucket before a scan starts.
const DELAY_PER_BUCKET_MS: u64 = 16;
/// Longest time that an expired entry waits for a scan.
const DELAY_MS_MAX: u64 = 60_000;
/// An expired entry that is locked or hidden stays, and is examined again after this time.
const HIDDEN_DELAY_MS: u64 = 1000;

/// For each slot, a time before which none of its keys or hash fields expires. A removal does not raise it, only the next scan does.
#[derive(Debug)]
pub(crate) struct EarliestDeadlines(Box<[AtomicU64]>);

impl Default for EarliestDeadlines {
    fn default() -> Self {
        Self(Slot::all().map(|_| AtomicU64::new(NO_EXPIRY)).collect())
    }
}

impl EarliestDeadlines {
    pub(crate) fn of(&self, slot: Slot) -> &AtomicU64 {
        &self.0[slot.index()]
    }
}

/// What one call of [`Entries::remove_expired`] has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpiryProgress {
    /// The number of buckets that were visited.
    pub buckets: usize,
    /// The number of keys that were removed.
    pub keys: usize,
    /// The memory of the removed keys and hash fields, in bytes.
    pub bytes: u64,
    /// Whether the scan has reached the end of the slot.
    pub is_complete: bool,
}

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
    /// The earliest scan that those deadlines have scheduled.
    next_scan: u64,
}

impl ExpiryScan {
    fn new() -> ExpiryScan {
        ExpiryScan { start: 0, generation: 0, bucket: 0, earliest: NO_EXPIRY, next_scan: NO_EXPIRY }
    }

    fn note(&mut self, deadline: u64, scan_at: u64) {
        self.earliest = self.earliest.min(deadline);
        self.next_scan = self.next_scan.min(scan_at);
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

    /// Returns the average memory of a field if the entry is a hash, and else the memory of the entry, in bytes.
    pub(crate) fn field_bytes(&self) -> u64 {
        self.allocated_bytes() / self.value().view::<Hash>().map_or(1, |it| it.len().max(1) as u64)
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
        self.remove_expired(now, buckets_max).keys
    }

    /// Removes expired entries from up to `buckets_max` buckets, whether the slot is due or not. The next call continues the scan.
    pub fn remove_expired(&mut self, now: UnixMillis, buckets_max: usize) -> ExpiryProgress {
        let mut scan = self.metadata.take_scan().unwrap_or_else(|| Box::new(ExpiryScan::new()));
        let expired_before = self.metadata.expired_total;
        let bytes_before = self.metadata.entry_bytes;
        let mut buckets = 0;
        while scan.start < SCAN_POSITIONS && buckets < buckets_max {
            buckets += self.expire_in_table(now, &mut scan, buckets_max - buckets);
        }
        let is_complete = scan.start == SCAN_POSITIONS;
        if is_complete {
            self.next_expiry.store(scan.next_scan, Ordering::Relaxed);
            self.shared.earliest_deadlines.of(self.slot).store(scan.earliest, Ordering::Relaxed);
        }
        self.metadata.set_scan((!is_complete).then_some(scan));
        ExpiryProgress {
            buckets,
            keys: self.metadata.expired_total.wrapping_sub(expired_before) as usize,
            bytes: bytes_before.saturating_sub(self.metadata.entry_bytes),
            is_complete,
        }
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
            if let Some(table) = self.tables.table(number) {
                prefetch::head_ahead_of(table.rows, scan.bucket);
            }
            match self.expire_entry(now, index) {
                // The entry has more expired fields: continue with it in the next call.
                Some((deadline, _)) if deadline <= now => return buckets_max,
                Some((UnixMillis(deadline), bytes)) if deadline < scan.next_scan => {
                    scan.note(deadline, self.scan_time(deadline, bytes, index as u64));
                }
                Some(_) | None => {}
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
    /// deadline with the bytes that expire then. That deadline has passed if more fields must be removed.
    fn expire_entry(&mut self, now: UnixMillis, index: usize) -> Option<(UnixMillis, u64)> {
        let entry = self.tables.get(index).filter(|entry| entry.may_expire())?;
        let own = entry.expires_at();
        let fields = entry.next_field_deadline();
        let has_passed = |deadline: Option<UnixMillis>| deadline.is_some_and(|at| at <= now);
        if (has_passed(own) || has_passed(fields))
            && (self.shared.is_frozen(entry.db(), entry.key(), self.slot)
                || self.is_locked(entry.key(), true))
        {
            return Some((UnixMillis(now.0 + HIDDEN_DELAY_MS), entry.allocated_bytes()));
        }
        if has_passed(own) {
            self.expire(index);
            return None;
        }
        let fields = if has_passed(fields) { self.expire_fields(now, index) } else { fields };
        let entry = self.tables.get(index)?;
        let own = own.map(|deadline| (deadline, entry.allocated_bytes()));
        own.into_iter().chain(fields.map(|deadline| (deadline, entry.field_bytes()))).min()
    }

    /// Removes the expired entry in this bucket and logs it as deleted.
    pub(crate) fn expire(&mut self, index: usize) {
        let Some(entry) = self.take(index) else { return };
        self.metadata.count_expired();
        self.record(Effect::Delete { db: entry.db(), key: entry.key() });
        self.set_latest_change_kind(ChangeKind::Expired);
        self.discard(Some(entry));
    }

    /// Returns the latest time for a scan if `bytes` expire at `deadline`. `salt` makes the choices for equal deadlines independent.
    fn scan_time(&self, deadline: u64, bytes: u64, salt: u64) -> u64 {
        let mixed = (deadline ^ salt.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let random = (mixed ^ mixed >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
        let random_below = |bound: u64| ((u128::from(random) * u128::from(bound)) >> 64) as u64;
        let buckets = self.tables.buckets();
        let slot_bytes = self.metadata.entry_bytes + buckets as u64 * BYTES_PER_BUCKET;
        let is_chosen = random_below(buckets as u64) < EXPIRED_SHARE
            || random_below(slot_bytes) < EXPIRED_SHARE * bytes
            || self.shared.expires_promptly.load(Ordering::Relaxed);
        if is_chosen { deadline } else { deadline.saturating_add(delay_ms_max(buckets)) }
    }

    /// Schedules the next scan early enough for a new deadline, at which `bytes` expire.
    pub(crate) fn note_deadline(&mut self, UnixMillis(deadline): UnixMillis, bytes: u64) {
        let next_scan = self.next_expiry.load(Ordering::Relaxed);
        if deadline >= next_scan && self.metadata.scan_mut().is_none() {
            // This deadline is later than both the next scan and the earliest deadline, so neither changes.
            return;
        }
        // An import does not count its writes, but each of them adds bytes.
        let salt = self.metadata.sequence ^ self.metadata.entry_bytes << 8;
        let scan_at = self.scan_time(deadline, bytes, salt);
        if let Some(scan) = self.metadata.scan_mut() {
            scan.note(deadline, scan_at);
        }
        if scan_at < next_scan {
            self.next_expiry.store(scan_at, Ordering::Relaxed);
        }
        let earliest = self.shared.earliest_deadlines.of(self.slot);
        if deadline < earliest.load(Ordering::Relaxed) {
            earliest.fetch_min(deadline, Ordering::Relaxed);
        }
    }
}
