//! Incremental iteration over the entries of a slot (SCAN), also while the slot grows, shrinks or moves to another
//! node.
//!
//! A step returns one block of [scan positions](crate::table::scan_position). Entries that stay in the slot are returned exactly
//! once.

use crate::entry::{Entry, EntryRef};
use crate::primitives::{Db, UnixMillis};
use crate::slot::Entries;
use crate::table::bucket;
use crate::table::scan_position::{BLOCK_BUCKETS, POSITION_BITS, SCAN_POSITIONS, position_of};
use crate::table::tables::{TableRef, index_of};

/// A table with at most this many buckets is returned in one step.
const STEP_BUCKETS_MAX: usize = 64;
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

impl ScanStep {
    /// Number of bits of a scan position.
    pub const POSITION_BITS: u32 = POSITION_BITS;
}

impl Entries<'_> {
    /// Calls `visit` for some entries of `db` that have not expired, starting at `position`: 0 for the first step, then
    /// the `next` of the previous step, on any node of the cluster. A step examines some dozen entries.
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
        let end = self.block(position, |_, _, entry| {
            step.examined += 1;
            if entry.db() == db && !entry.is_expired(now) {
                visit(entry.key(), EntryRef(entry));
            }
        });
        step.next = Some(end).filter(|end| *end < SCAN_POSITIONS);
        step
    }

    /// Calls `visit` for the entries from `position` to the end of its block, each with its scan position and bucket
    /// index, in no particular order. Returns the first position of the next block.
    pub(crate) fn block(&self, position: u64, mut visit: impl FnMut(u64, usize, &Entry)) -> u64 {
        let (number, table) = self.tables.at(position);
        let block = ScanBlock::at(position, table);
        block.candidates(bucket::controls(table.rows), |bucket| {
            let Some(entry) = bucket::get(table.rows, bucket) else { return };
            let at = self.position_of(entry.db(), entry.key());
            if at >= position && block.holds(at) {
                visit(at, index_of(number, bucket), entry);
            }
        });
        block.end
    }

    /// Returns the scan position of `key`, below [`SCAN_POSITIONS`].
    pub(crate) fn position_of(&self, db: Db, key: &[u8]) -> u64 {
        position_of(self.hash.of(self.slot, db, key))
    }

    /// Returns a random key of `db` that has not expired, each with equal probability. `draw` returns random numbers.
    pub fn sample(&self, now: UnixMillis, db: Db, mut draw: impl FnMut() -> u64) -> Option<&[u8]> {
        let buckets = self.tables.buckets();
        let live = |index: usize| {
            let entry = self.tables.get(self.tables.nth(index % buckets))?;
            (entry.db() == db && !entry.is_expired(now)).then(|| entry.key())
        };
        let drawn = (0..DRAWS_MAX).find_map(|_| live(draw() as usize));
        // Too few live entries to hit at random: scan on from a random bucket.
        drawn.or_else(|| {
            let start = draw() as usize % buckets;
            (0..buckets).find_map(|offset| live(start + offset))
        })
    }
}

/// A range of scan positions, and the home buckets of its entries.
struct ScanBlock {
    start: u64,
    end: u64,
    /// The first home bucket.
    home: usize,
    buckets: usize,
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

    fn holds(&self, at: u64) -> bool {
        (self.start..self.end).contains(&at)
    }

    /// Calls `visit` once for every bucket that may hold an entry of this block, and for some others.
    ///
    /// A hashbrown search starts at the home bucket and probes groups of buckets at growing distances, up to the first
    /// group with an empty bucket. This probes the groups of all home buckets of the block together.
    fn candidates(&self, controls: &[u8], mut visit: impl FnMut(usize)) {
        if self.buckets <= STEP_BUCKETS_MAX {
            return (0..self.buckets).for_each(visit);
        }
        let group = controls.len() - self.buckets;
        let mask = self.buckets - 1;
        let mut found = Vec::with_capacity(2 * (BLOCK_BUCKETS + group));
        let mut start = self.home;
        let mut stride = 0;
        while stride <= mask {
            let mut run = 0;
            let mut longest = 0;
            for index in start..start + BLOCK_BUCKETS + group - 1 {
                let index = index & mask;
                if controls[index] == bucket::EMPTY {
                    run = 0;
                    continue;
                }
                run += 1;
                longest = longest.max(run);
                found.push(index);
            }
            if longest < group {
                // Every search has reached an empty bucket.
                break;
            }
            stride += group;
            start += stride;
        }
        found.sort_unstable();
        found.dedup();
        found.into_iter().for_each(&mut visit);
    }
}

#[cfg(test)]
mod tests;
