//! Incremental iteration over the entries of a slot (SCAN), also while the slot grows, shrinks or moves to another
//! node.
//!
//! A step returns one block of [scan positions](crate::table::scan_position). Entries that stay in the slot are returned exactly
//! once.

use smallvec::SmallVec;

use crate::entry::{Entry, EntryRef};
use crate::primitives::cpu_cache::prefetch;
use crate::primitives::{Db, UnixMillis, bits};
use crate::slot::Entries;
use crate::table::bucket;
use crate::table::directory::{TABLE_ENTRIES_MAX, table_hash};
use crate::table::prefetch::AHEAD_BUCKETS;
use crate::table::scan_position::{BLOCK_BUCKETS, POSITION_BITS, SCAN_POSITIONS, position_of};
use crate::table::tables::{TableRef, index_of};

/// A table with at most this many buckets is returned in one step.
const STEP_BUCKETS_MAX: usize = 64;
/// A [run of steps](Entries::scan_many) ends after this many entries, or after this many bytes of keys.
const RUN_ENTRIES_MAX: usize = 512;
const RUN_KEY_BYTES_MAX: usize = 64 * 1024;
/// A table with more bytes of keys is visited block by block.
const TABLE_KEY_BYTES_MAX: usize = 1024 * 1024;
/// How many random buckets [`Entries::sample`] tries before it scans for the next entry.
const DRAWS_MAX: usize = 64;

/// The result of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanStep {
    /// The position for the next step; `None` at the end of the slot.
    pub next: Option<u64>,
    /// Number of entries examined, of any database.
    pub examined: usize,
}

/// The result of a [run of steps](Entries::scan_many).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanRun {
    /// The position for the next run; `None` at the end of the slot.
    pub next: Option<u64>,
    /// About how many entries of any database the run has covered.
    pub examined: usize,
    /// How many of those entries are in the scanned database and have not expired.
    pub live: usize,
}

impl ScanRun {
    fn count_visited(&mut self, entries: usize) {
        self.examined += entries;
        self.live += entries;
    }
}

impl ScanStep {
    /// Number of bits of a scan position.
    pub const POSITION_BITS: u32 = POSITION_BITS;
}

impl Entries<'_> {
    /// Returns a test of whether clients of `db` see an entry, which they do not if it has expired or is hidden by a group.
    #[inline]
    fn is_live(&self, now: UnixMillis, db: Db) -> impl Fn(&Entry) -> bool {
        let db = self.shared.with_group(db);
        let may_hide = !db.is_unsharded() && (db.group().is_some() || self.slot == db.own_slot());
        move |entry| {
            entry.db() == db
                && !entry.is_expired(now)
                && !(may_hide && db.is_misplaced(entry.key(), self.slot))
        }
    }

    /// Calls `visit` for some entries of `db` that are live, starting at `position`: 0 for the first step, then
    /// the `next` of the previous step, on any node of the cluster. A step usually examines about a dozen entries, and at
    /// most those of one table.
    pub fn scan(
        &self,
        now: UnixMillis,
        db: Db,
        position: u64,
        mut visit: impl FnMut(&[u8], EntryRef<'_>),
    ) -> ScanStep {
        let mut step = ScanStep { next: None, examined: 0 };
        if self.is_empty() {
            return step;
        }
        let is_live = self.is_live(now, db);
        let end = self.block(position, |_, _, entry| {
            step.examined += 1;
            if is_live(entry) {
                visit(entry.key(), EntryRef::new(entry));
            }
        });
        step.next = Some(end).filter(|end| *end < SCAN_POSITIONS);
        step
    }

    /// Takes several steps of a [scan](Self::scan) at once, and visits only the keys that `filter` accepts. Examines about `wanted`
    /// entries, or fewer if that would take long.
    ///
    /// Most of a scan's time goes to hashing keys. So only accepted keys are hashed, and none in a table that has at most `wanted` entries.
    pub fn scan_many(
        &self,
        now: UnixMillis,
        db: Db,
        position: u64,
        wanted: usize,
        filter: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&[u8], EntryRef<'_>),
    ) -> ScanRun {
        let (_, table) = self.tables.at(position);
        let mut run = ScanRun { next: None, examined: 0, live: 0 };
        let is_live = self.is_live(now, db);
        // An accepted key is counted when it is visited. The block of any other key is unknown, so it is counted where it is stored.
        let select = |run: &mut ScanRun, entry: &Entry, is_stored_here: bool| {
            let is_live = is_live(entry);
            let is_accepted = is_live && filter(entry.key());
            let is_counted = is_stored_here & !is_accepted;
            run.examined += usize::from(is_counted);
            run.live += usize::from(is_counted & is_live);
            is_accepted
        };
        let mut next = position;
        if position == table.start && is_visited_whole(table, wanted) {
            for entry in bucket::entries(table.rows) {
                if select(&mut run, entry, true) {
                    run.count_visited(1);
                    visit(entry.key(), EntryRef::new(entry));
                }
            }
            next = table.end();
        }
        let mut key_bytes = 0;
        // The run ends with the table, so that the next table can be visited as a whole.
        while next < table.end() {
            let mut visited = 0;
            let select = |entry: &Entry, is_stored_here| select(&mut run, entry, is_stored_here);
            next = self.filtered_block(next, select, |_, _, entry| {
                visited += 1;
                key_bytes += entry.key().len();
                visit(entry.key(), EntryRef::new(entry));
            });
            run.count_visited(visited);
            if run.examined >= wanted.min(RUN_ENTRIES_MAX) || key_bytes >= RUN_KEY_BYTES_MAX {
                break;
            }
        }
        ScanRun { next: Some(next).filter(|next| *next < SCAN_POSITIONS), ..run }
    }

    /// Calls `visit` for the entries from `position` to the end of its block, each with its scan position and bucket
    /// index, in no particular order. Returns the first position of the next block.
    pub(crate) fn block(&self, position: u64, visit: impl FnMut(u64, usize, &Entry)) -> u64 {
        self.filtered_block(position, |_, _| true, visit)
    }

    /// Visits the entries of a [block](Self::block) that `select` accepts. `select` also gets entries of other blocks. Its second
    /// argument says whether the entry is stored in a home bucket of this block, which is true in exactly one block.
    pub(super) fn filtered_block(
        &self,
        position: u64,
        mut select: impl FnMut(&Entry, bool) -> bool,
        mut visit: impl FnMut(u64, usize, &Entry),
    ) -> u64 {
        let (number, table) = self.tables.at(position);
        let block = ScanBlock::at(position, table);
        let entry_in = |bucket| bucket::get(table.rows, bucket);
        let mut candidates = block.candidates(bucket::controls(table.rows));
        let found = candidates.as_mut_slice();
        found.iter().filter_map(|it| entry_in(it.bucket)).for_each(|it| prefetch(it.address()));
        // Less than half of the candidates belong to the block. A branch on that would often be mispredicted, so they are moved instead.
        let mut kept = 0;
        for index in 0..found.len() {
            let bucket = found[index].bucket;
            let is_home = block.has_home_of(bucket as u64);
            let Some(entry) = entry_in(bucket).filter(|it| select(it, is_home)) else { continue };
            let hash = self.hash.of(self.slot, entry.db(), entry.key());
            found[kept] = Candidate { bucket, hash };
            kept += usize::from(block.has_home_of(table_hash(hash, table.depth)));
        }
        for &Candidate { bucket, hash } in &found[..kept] {
            if let Some(entry) = entry_in(bucket)
                && (position == block.start || position_of(hash) >= position)
            {
                visit(position_of(hash), index_of(number, bucket), entry);
            }
        }
        block.end
    }

    /// Returns the scan position of `key`, below [`SCAN_POSITIONS`].
    pub(crate) fn position_of(&self, db: Db, key: &[u8]) -> u64 {
        position_of(self.hash.of(self.slot, db, key))
    }

    /// Returns a random key of `db` that has not expired, each with equal probability. `draw` returns random numbers.
    pub fn sample(&self, now: UnixMillis, db: Db, mut draw: impl FnMut() -> u64) -> Option<&[u8]> {
        let buckets = self.tables.buckets();
        let is_live = self.is_live(now, db);
        let live = |index: usize| {
            let entry = self.tables.get(self.tables.nth(index % buckets))?;
            is_live(entry).then(|| entry.key())
        };
        let drawn = (0..DRAWS_MAX).find_map(|_| live(draw() as usize));
        // Too few live entries to hit at random: scan on from a random bucket.
        drawn.or_else(|| {
            let start = draw() as usize % buckets;
            (0..buckets).find_map(|offset| live(start + offset))
        })
    }
}

/// Returns whether a scan that wants this many entries visits a table in one step.
fn is_visited_whole(table: TableRef<'_>, wanted: usize) -> bool {
    if table.rows.buckets() <= STEP_BUCKETS_MAX {
        return true;
    }
    if table.rows.len() > wanted.min(TABLE_ENTRIES_MAX) {
        return false;
    }
    // This pass also loads the entries into the processor's cache for the visit.
    let mut ahead = bucket::entries(table.rows);
    ahead.by_ref().take(AHEAD_BUCKETS).for_each(|entry| prefetch(entry.address()));
    let mut key_bytes = 0;
    for entry in bucket::entries(table.rows) {
        ahead.next().inspect(|later| prefetch(later.address()));
        key_bytes += entry.key().len();
    }
    key_bytes <= TABLE_KEY_BYTES_MAX
}

/// A range of scan positions, and the home buckets of its entries.
struct ScanBlock {
    start: u64,
    end: u64,
    /// The first home bucket.
    home: usize,
    buckets: usize,
}

/// A bucket that may hold an entry of a block, and the hash of that entry once it is known.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    bucket: usize,
    hash: u64,
}

impl ScanBlock {
    /// Returns the block that holds `position`, which must be in the table's range.
    fn at(position: u64, table: TableRef<'_>) -> Self {
        let buckets = table.rows.buckets();
        let depth = table.depth;
        if buckets <= STEP_BUCKETS_MAX {
            return Self { start: table.start, end: table.end(), home: 0, buckets };
        }
        let bits = (buckets / BLOCK_BUCKETS).ilog2();
        let width = 1 << (POSITION_BITS - depth - bits);
        let start = position & !(width - 1);
        // The leading bits that all positions of the table share do not select a bucket.
        let above = u64::BITS - POSITION_BITS + depth;
        let number = (start << above).reverse_bits() as usize;
        Self { start, end: start + width, home: number * BLOCK_BUCKETS, buckets }
    }

    /// Returns whether the home bucket of an entry is in this block. `hash` is the hash that the table uses.
    #[inline]
    fn has_home_of(&self, hash: u64) -> bool {
        let block_home = hash as usize & (self.buckets - 1) & !(BLOCK_BUCKETS - 1);
        block_home == self.home || self.buckets <= STEP_BUCKETS_MAX
    }

    /// Returns every bucket that may hold an entry of this block, and some others. No bucket is returned twice.
    ///
    /// A hashbrown search starts at the home bucket and probes groups of buckets at growing distances, up to the first
    /// group with an empty bucket. This probes the groups of all home buckets of the block together.
    fn candidates(&self, controls: &[u8]) -> SmallVec<Candidate, STEP_BUCKETS_MAX> {
        let candidate = |bucket| Candidate { bucket, hash: 0 };
        let mut found = SmallVec::new();
        if self.buckets <= STEP_BUCKETS_MAX {
            found.extend((0..self.buckets).map(candidate));
            return found;
        }
        let group = controls.len() - self.buckets;
        let window = BLOCK_BUCKETS + group - 1;
        let mask = self.buckets - 1;
        let doublings = || (0..group.ilog2()).map(|step| 1_u32 << step);
        // Bit `n` of these masks stands for the bucket `start + n`. `searches` has the first bucket of each group that is probed.
        let mut searches: u64 = (1 << BLOCK_BUCKETS) - 1;
        let mut probed: u64 = 0;
        let mut start = self.home;
        let mut stride = 0;
        while searches != 0 && stride <= mask {
            start += stride;
            probed = probed.unbounded_shr(stride as u32);
            let is_used = |offset| controls[(start + offset) & mask] != bucket::EMPTY;
            let used = (0..window).rev().fold(0, |used, it| used << 1 | u64::from(is_used(it)));
            let groups = doublings().fold(searches, |groups, shift| groups | groups << shift);
            for offset in bits(used & groups & !probed) {
                found.push(candidate((start + offset) & mask));
            }
            probed |= groups;
            // A search goes on if its group has no empty bucket.
            searches &= doublings().fold(used, |runs, shift| runs & runs >> shift);
            stride += group;
        }
        if start - self.home + window > self.buckets {
            // The searches have gone around the table.
            found.sort_unstable();
            found.dedup();
        }
        found
    }
}

#[cfg(test)]
mod tests;
