//! Compression of cold strings (docs/internals/memory.md#compression). A *pass* visits every slot once, in rounds of about a millisecond.
//!
//! A pass begins with a survey of some thousand entries. The survey tells which entries are hot, and gives the [samples](dictionaries)
//! for a dictionary. Then the pass copies cold strings, compresses them while no slot is locked, and stores the frames of those that
//! have not changed. It also decompresses the values of keys that may no longer be evicted.

mod dictionaries;

use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;

use annulet_ring::{SLOT_COUNT, Slot};

use self::dictionaries::{Dictionaries, Samples};
use crate::entry::{COMPRESSED_STRING_BYTES_MAX, Entry, EvictableKeys};
use crate::keyspace::Keyspace;
use crate::keyspace::evict::{coldness_of_rank, noise, rank_of_coldness};
use crate::keyspace::eviction_threshold::{EvictionThreshold, RANKS};
use crate::primitives::{Db, DbKind, UnixMillis};
use crate::slot::{Entries, SlotGuard};
use crate::table::tables::{index_of, parts_of};
use crate::table::{bucket, prefetch};

/// Shorter strings gain too little.
const STRING_BYTES_MIN: usize = 128;
/// The hottest 1/8 of the memory stays plain.
const HOT_SHARE: u64 = 8;
/// A read decompresses a value permanently only if it is this much hotter than the threshold, so that it is not compressed again at once.
const PROMOTION_MARGIN: i64 = 4;
/// Buckets that are examined while a slot is locked.
const BUCKETS_PER_LOCK: usize = 512;
/// A slot is unlocked once strings of this many bytes were copied or decompressed. A round ends after as many.
const STRING_BYTES_PER_STEP: usize = 64 * 1024;
/// A round ends after this many entries.
const ENTRIES_PER_ROUND: usize = 4096;
/// A survey looks at this many entries, or at up to eight times as many while it lacks samples.
const SURVEYED_ENTRIES: usize = 2048;
/// The number of entries that [`Keyspace::has_compressible_values`] looks at.
const PROBED_ENTRIES: usize = 1024;
/// Of [`STRING_BYTES_MIN`] random bytes, 101 differ on average. Text and serialised objects have far fewer different bytes.
const RANDOM_DISTINCT_BYTES_MIN: u32 = 88;

/// What a round of compression may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompressionGoal {
    /// Whether cold strings are compressed.
    pub compresses: bool,
    /// The bytes by which the values of unevictable keys may grow when they are decompressed. One value may exceed them.
    pub room_bytes: u64,
}

/// The result of a round of compression.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionResult {
    /// The memory that compression has freed, in bytes.
    pub saved_bytes: u64,
    /// Whether an unevictable key may have kept a compressed value, because there was no room or its slot was busy.
    pub has_skipped: bool,
    /// Whether the pass has ended. The next round begins another pass.
    pub has_ended: bool,
}

/// Compresses the cold strings of a keyspace.
#[derive(Default)]
pub struct Compressor {
    dictionaries: Dictionaries,
    /// Entries above this threshold are cold.
    threshold: EvictionThreshold,
    /// The position of the pass under way.
    pass: Option<WalkPosition>,
}

/// Returns the slot that a walk visits at this step, or `None` after the last one.
///
/// The order is scattered, so that any part of a walk is a fair sample. A restore or a migration writes the slots in ascending order. A
/// walk in the same order would find each slot hotter than the previous ones, and would compress none of them.
fn slot_at(step: usize) -> Option<Slot> {
    // An odd factor visits each slot once, because their number is a power of two.
    const _: () = assert!(SLOT_COUNT.is_power_of_two());
    Slot::new((step * 10_125 % SLOT_COUNT) as u16).filter(|_| step < SLOT_COUNT)
}

/// A position in a walk over all slots.
#[derive(Clone, Copy, Default)]
struct WalkPosition {
    /// The number of slots that the walk has left behind.
    step: usize,
    bucket: usize,
}

impl WalkPosition {
    /// Moves on to the next slot that may have entries. Returns it, or `None` at the end of the walk.
    fn slot<S>(&mut self, keyspace: &Keyspace<S>) -> Option<Slot> {
        while let Some(slot) = slot_at(self.step) {
            if keyspace.may_hold(slot, false) {
                slot_at(self.step + 2).inspect(|ahead| keyspace.prefetch_slot(*ahead));
                return Some(slot);
            }
            self.skip_slot();
        }
        None
    }

    fn skip_slot(&mut self) {
        *self = Self { step: self.step + 1, bucket: 0 };
    }

    /// Calls `visit` with the next entries of the locked slot and their bucket indices, until it breaks, and moves on behind them.
    fn advance(
        &mut self,
        slot: &Entries<'_>,
        mut visit: impl FnMut(usize, &Entry) -> ControlFlow<()>,
    ) {
        let (number, first) = parts_of(self.bucket);
        let Some(table) = slot.tables.table(number) else { return self.skip_slot() };
        let rows = table.rows;
        let mut position = first;
        prefetch::first_heads(rows, first);
        while position < first.saturating_add(BUCKETS_PER_LOCK).min(rows.buckets()) {
            prefetch::head_ahead_of(rows, position);
            let flow =
                bucket::get(rows, position).map(|entry| visit(index_of(number, position), entry));
            position += 1;
            if flow.is_some_and(|flow| flow.is_break()) {
                break;
            }
        }
        match slot.tables.resume_at(number, position) {
            Some(index) => self.bucket = index,
            None => self.skip_slot(),
        }
    }
}

impl Compressor {
    /// Runs one round. Skips the slots for which `lock` returns `None`, and calls `pause` often while no slot is locked.
    ///
    /// The first round of a pass may train a dictionary, which takes about a tenth of a second.
    pub fn round<'k, S>(
        &mut self,
        keyspace: &'k Keyspace<S>,
        now: UnixMillis,
        lock: impl Fn(Slot) -> Option<SlotGuard<'k, S>>,
        pause: impl Fn(),
        mut goal: CompressionGoal,
    ) -> CompressionResult {
        let lock = |slot| lock(slot).filter(|guard| !guard.is_checked_out());
        if self.pass.is_none() {
            self.threshold.clear();
        }
        if goal.compresses
            && (self.threshold.rank() == RANKS || self.dictionaries.encoder().is_none())
        {
            self.survey(keyspace, now, lock, &pause);
        }
        let mut position = self.pass.take().unwrap_or_default();
        let mut result = CompressionResult::default();
        let mut work = RoundWork::default();
        while work.entries < ENTRIES_PER_ROUND && work.string_bytes < STRING_BYTES_PER_STEP {
            let Some(slot) = position.slot(keyspace) else {
                self.dictionaries.is_new = false;
                return CompressionResult { has_ended: true, ..result };
            };
            let Some(mut guard) = lock(slot) else {
                result.has_skipped = true;
                position.skip_slot();
                continue;
            };
            let cold = self.examine(&mut guard.entries(), &mut position, now, &mut goal, &mut work);
            drop(guard);
            result.saved_bytes += self.compress(&cold, || lock(slot), &pause);
            pause();
            result.has_skipped |= work.has_skipped;
        }
        if goal.compresses && self.threshold.is_due() {
            self.adjust_threshold(keyspace);
        }
        self.pass = Some(position);
        result
    }

    /// Makes the next round begin a new pass.
    pub fn restart(&mut self) {
        self.pass = None;
    }

    /// Learns which entries are hot, and chooses the dictionary for this pass.
    fn survey<'k, S>(
        &mut self,
        keyspace: &'k Keyspace<S>,
        now: UnixMillis,
        lock: impl Fn(Slot) -> Option<SlotGuard<'k, S>>,
        pause: impl Fn(),
    ) {
        let evicts =
            |kind: &DbKind| keyspace.shared.compression.evictable(*kind) != EvictableKeys::None;
        let total_bytes: u64 =
            DbKind::ALL.into_iter().filter(evicts).map(|kind| keyspace.used_bytes_of(kind)).sum();
        let mut samples = Samples::default();
        let mut entries = 0;
        // The part of the survey that may be done at the end of the present slot.
        let mut share = 0.0;
        // Each unsharded database has its own kind of values, and gets a share by its size. Any of the other slots can provide the rest.
        let databases = DbKind::Unsharded.databases().filter_map(Db::slot);
        let others = (0..).map_while(slot_at).filter(|slot| slot.database().is_none());
        for slot in databases.chain(others).filter(|slot| keyspace.may_hold(*slot, false)) {
            let mut position = WalkPosition::default();
            while position.step == 0
                && let Some(mut guard) = lock(slot)
                && let locked = guard.entries()
                && has_evictable_keys(&locked)
            {
                if position.bucket == 0 {
                    let size = locked.used_bytes() as f64 / total_bytes as f64;
                    share = slot.database().map_or(1.0, |_| f64::min(share + size, 1.0));
                }
                position.advance(&locked, |_, entry| {
                    entries += 1;
                    self.count(&locked, entry, now);
                    if samples.fullness() < share {
                        candidate(&locked, entry).inspect(|string| samples.add(string));
                    }
                    ControlFlow::Continue(())
                });
                drop(guard);
                pause();
                if survey_progress(entries, &samples) >= share {
                    break;
                }
            }
            if survey_progress(entries, &samples) >= 1.0 {
                break;
            }
        }
        self.adjust_threshold(keyspace);
        self.dictionaries.choose(
            &samples,
            now,
            keyspace.used_bytes(),
            &keyspace.shared.compression,
        );
    }

    /// Counts an entry for the threshold, and returns its rank. All databases share the threshold, and so they use the same half-life.
    fn count(&mut self, slot: &Entries<'_>, entry: &Entry, now: UnixMillis) -> usize {
        let rank =
            rank_of_coldness(slot.shared.heat(DbKind::Sharded).coldness(entry.access(), now));
        self.threshold.count(rank, entry.allocated_bytes());
        rank
    }

    fn adjust_threshold<S>(&mut self, keyspace: &Keyspace<S>) {
        self.threshold.adjust(HOT_SHARE - 1, HOT_SHARE);
        let coldness = coldness_of_rank(self.threshold.rank().min(RANKS - 1));
        keyspace.shared.compression.hot_below.store(coldness - PROMOTION_MARGIN, Relaxed);
    }

    /// Examines the next entries of a locked slot, and decompresses those that need it. Returns clones of the entries to compress.
    fn examine(
        &mut self,
        slot: &mut Entries<'_>,
        position: &mut WalkPosition,
        now: UnixMillis,
        goal: &mut CompressionGoal,
        work: &mut RoundWork,
    ) -> Vec<Entry> {
        // The slot may have millions of keys that are never evicted.
        if goal.room_bytes == 0 && !has_evictable_keys(slot) {
            position.skip_slot();
            work.has_skipped = true;
            return Vec::new();
        }
        let mut cold = Vec::new();
        let mut to_decompress = Vec::new();
        let mut to_recompress = Vec::new();
        let view = &*slot;
        position.advance(view, |index, entry| {
            work.entries += 1;
            let rank = self.count(view, entry, now);
            if let Some(string) = entry.compressed_string() {
                if view.shared.compression.is_evictable(entry.db(), entry.expires_at().is_some()) {
                    if goal.compresses && string.dictionary().is_retired.load(Relaxed) {
                        work.string_bytes += string.length();
                        to_recompress.push(index);
                    }
                } else if goal.room_bytes > 0 {
                    goal.room_bytes = goal.room_bytes.saturating_sub(entry.saved_bytes());
                    work.string_bytes += string.length();
                    to_decompress.push(index);
                } else {
                    work.has_skipped = true;
                }
            } else if goal.compresses
                && (self.dictionaries.is_new || !entry.is_incompressible())
                // Equally cold entries of a memory region are compressed together, so that whole pages become free.
                && self.threshold.evicts(rank, noise(entry, 0) >> 32)
                && let Some(string) = candidate(view, entry)
            {
                work.string_bytes += string.len();
                cold.push(entry.clone());
            }
            match work.string_bytes < STRING_BYTES_PER_STEP {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        });
        to_decompress.iter().chain(&to_recompress).for_each(|index| slot.decompress(*index));
        cold.extend(to_recompress.iter().filter_map(|index| slot.tables.get(*index)).cloned());
        cold
    }

    /// Compresses the strings of some clones, and stores the frames in the slot that `lock` returns. Returns the saved bytes.
    fn compress<'k, S: 'k>(
        &mut self,
        originals: &[Entry],
        lock: impl FnOnce() -> Option<SlotGuard<'k, S>>,
        pause: impl Fn(),
    ) -> u64 {
        let Some(encoder) = self.dictionaries.encoder().filter(|_| !originals.is_empty()) else {
            return 0;
        };
        let mut frames = Vec::new();
        for original in originals {
            frames.extend(encoder.compress(original.string()).map(|frame| (original, frame)));
            pause();
        }
        let Some(mut guard) = lock() else { return 0 };
        let mut slot = guard.entries();
        let saved_bytes = frames
            .iter()
            .filter_map(|(original, frame)| slot.store_frame(original, frame, &encoder.dictionary))
            .sum();
        self.dictionaries.saved_bytes += saved_bytes;
        saved_bytes
    }
}

/// What a round has done so far.
#[derive(Default)]
struct RoundWork {
    /// The number of examined entries.
    entries: usize,
    /// The length of the strings that were copied or decompressed, in bytes.
    string_bytes: usize,
    /// See [`CompressionResult::has_skipped`].
    has_skipped: bool,
}

impl<S> Keyspace<S> {
    /// Returns whether a sample of about 1,000 entries has a string worth compressing. Waits for no slot: a locked unsharded database
    /// counts as having such a string.
    pub fn has_compressible_values(&self) -> bool {
        let mut position = WalkPosition::default();
        let mut entries = 0;
        let mut is_found = false;
        while !is_found
            && entries < PROBED_ENTRIES
            && let Some(slot) = position.slot(self)
        {
            let mut guard = self.try_lock(slot).filter(|guard| !guard.is_checked_out());
            // An unsharded database may hold all keys, and is often locked.
            is_found = guard.is_none() && slot.database().is_some();
            match guard.as_mut().map(SlotGuard::entries).filter(has_evictable_keys) {
                None => position.skip_slot(),
                Some(slot) => position.advance(&slot, |_, entry| {
                    entries += 1;
                    is_found |= candidate(&slot, entry).is_some();
                    ControlFlow::Continue(())
                }),
            }
        }
        is_found
    }
}

/// Returns which part of a survey is done after it has seen this many entries. The survey is complete at 1.
fn survey_progress(entries: usize, samples: &Samples) -> f64 {
    let seen = entries as f64 / SURVEYED_ENTRIES as f64;
    samples.fullness().clamp(seen / 8.0, seen)
}

/// Returns whether a slot has a key that may be evicted. Looks at no entry.
fn has_evictable_keys(slot: &Entries<'_>) -> bool {
    DbKind::ALL.into_iter().any(|kind| match slot.shared.compression.evictable(kind) {
        EvictableKeys::None => false,
        EvictableKeys::Volatile => kind.databases().any(|db| slot.expires(db) > 0),
        EvictableKeys::All => kind.databases().any(|db| slot.len(db) > 0),
    })
}

/// Returns the string of an entry if it may be compressed, and is likely to shrink.
fn candidate<'e>(slot: &Entries<'_>, entry: &'e Entry) -> Option<&'e [u8]> {
    slot.compressible(entry).filter(|string| looks_compressible(string))
}

/// Returns whether a string has a length that is compressed, and is likely to shrink. Reads only a few of its bytes.
pub fn looks_compressible(string: &[u8]) -> bool {
    (STRING_BYTES_MIN..=COMPRESSED_STRING_BYTES_MAX).contains(&string.len())
        && !looks_random(string)
}

/// Returns whether the middle of a string has as many different bytes as encrypted or compressed data has. The string must have
/// at least [`STRING_BYTES_MIN`] bytes.
fn looks_random(string: &[u8]) -> bool {
    let mut seen = [0_u8; 256];
    for byte in &string[(string.len() - STRING_BYTES_MIN) / 2..][..STRING_BYTES_MIN] {
        seen[usize::from(*byte)] = 1;
    }
    seen.into_iter().map(u32::from).sum::<u32>() >= RANDOM_DISTINCT_BYTES_MIN
}
