//! The copy that a switch makes of its moving keys, and the deletion of the keys that it leaves hidden.
//!
//! Each slot with moving keys is [exported](Entries::start_export_of), and its effects are [translated](translate_effects). The owners
//! of their new slots [apply](Entries::apply_copy) them. An edit fits only the exact value that it was made
//! for, so nothing else may change the copy: it is [hidden](crate::Keyspace::set_placement).

use std::sync::atomic::Ordering::Relaxed;

use annulet_ring::Slot;

use crate::entry::{Entry, STUB_BYTES, SpilledValue};
use crate::log::{CorruptEffects, Effect};
use crate::primitives::{Db, Relocation, UnixMillis};
use crate::slot::Entries;
use crate::table::scan_position::SCAN_POSITIONS;

/// What a key takes in its table on average, in bytes.
const TABLE_BYTES_PER_KEY: u64 = 16;
/// The number of blocks that one step of a measurement visits. A block has about a dozen entries.
const BLOCKS_PER_STEP: usize = 64;

/// A database was flushed during its export. A flush names no keys, so it cannot be translated to their new slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseFlushed;

/// The memory of a key, with its share of the table.
#[derive(Clone, Copy, Debug)]
pub struct KeySize {
    /// The bytes that the key takes while its value is in memory.
    pub bytes: u64,
    /// The part of `bytes` that cannot be spilled.
    pub unspillable_bytes: u64,
    /// The memory that spilling the value now would free.
    pub spillable_bytes: u64,
    /// How many more bytes the key takes after the switch, because its value cannot stay compressed there.
    pub growth_bytes: u64,
}

impl Entries<'_> {
    /// Returns whether a key that is stored in this slot is hidden, because its database's group puts it into another slot.
    pub fn is_misplaced(&self, db: Db, key: &[u8]) -> bool {
        self.shared.with_group(db).is_misplaced(key, self.slot)
    }

    /// Calls `visit` with some entries of `db` whose keys are wanted, also if they are hidden or have expired.
    fn visit_some(
        &self,
        db: Db,
        mut position: u64,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&Entry),
    ) -> Option<u64> {
        for _ in 0..BLOCKS_PER_STEP {
            if self.len(db) == 0 || position >= SCAN_POSITIONS {
                return None;
            }
            let select = |entry: &Entry, _| entry.db() == db && is_wanted(entry.key());
            position = self.filtered_block(position, select, |_, _, entry| visit(entry));
        }
        Some(position)
    }

    /// Calls `visit` with some wanted keys of `db`, and the sizes that they have when they are copied to the database `to`. `position` is
    /// 0 in the first call, and then the result of the previous call. Returns `None` after the last key.
    pub fn measure(
        &self,
        Relocation { from: db, to }: Relocation,
        position: u64,
        is_wanted: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(&[u8], KeySize),
    ) -> Option<u64> {
        self.visit_some(db, position, is_wanted, |entry| {
            let spilled = entry.spilled().map_or(0, SpilledValue::bytes);
            let in_memory = entry.allocated_bytes() + TABLE_BYTES_PER_KEY;
            let stub = entry.key().len() as u64 + STUB_BYTES + TABLE_BYTES_PER_KEY;
            let unspillable_bytes = if self.may_spill(entry) { stub } else { in_memory };
            let spillable_bytes = in_memory.saturating_sub(unspillable_bytes);
            let compression = &self.shared.compression;
            let stays_compressed = compression.is_enabled()
                && compression.is_evictable(to, entry.expires_at().is_some());
            let growth_bytes = if stays_compressed { 0 } else { entry.saved_bytes() };
            visit(
                entry.key(),
                KeySize {
                    bytes: in_memory + spilled,
                    unspillable_bytes,
                    spillable_bytes,
                    growth_bytes,
                },
            );
        })
    }

    /// Deletes some [misplaced](Self::is_misplaced) keys of `db`, and all watchers of such keys. Replicas and the log get the
    /// deletions, but no event is caused. `position` and the result are as for [`Self::measure`].
    pub fn discard_misplaced(&mut self, db: Db, position: u64) -> Option<u64> {
        if position == 0 {
            self.retain_watchers(|entries, of, key, _| of != db || !entries.is_misplaced(db, key));
        }
        let mut keys = Vec::new();
        let next = self.visit_some(
            db,
            position,
            |key| self.is_misplaced(db, key),
            |it| keys.push(it.key().to_vec()),
        );
        for key in &keys {
            if let Some(index) = self.find(db, key) {
                self.record(Effect::Delete { db, key });
                self.remove_at(index);
            }
        }
        // Each command takes the changes that it has collected, so these are only the deletions.
        self.take_changes();
        next
    }

    /// Applies [translated](translate_effects) effects on the owner of the slot. They count as writes of that owner, which its replicas
    /// and its log get. Waits for the disk if a [spilled value that it needs](Self::spilled_for_effects) is not pinned.
    ///
    /// # Errors
    /// When the effects are invalid or do not fit the copy, which must then be deleted.
    pub fn apply_copy(&mut self, effects: &[u8], now: UnixMillis) -> Result<(), CorruptEffects> {
        // A running dump goes on, because no backup gets hidden keys.
        self.metadata.sequence += self.apply_counted(effects, now)? as u64;
        Ok(())
    }

    /// Returns whether these effects belong to the copy whose memory is counted. A copy shares no change record with other writes.
    pub(super) fn is_copy(&self, effects: &[u8]) -> bool {
        self.shared.copy_target.load(Relaxed) != 0
            && Effect::decode(effects)
                .next()
                .and_then(|it| it.ok()?.identity())
                .is_some_and(|(db, key)| self.shared.is_copy(db, key, self.slot))
    }
}

/// Calls `visit` for each effect in a chunk of the export for a switch, with its new slot and its new form.
///
/// # Errors
/// When the chunk has a flush of the database.
///
/// # Panics
/// When `chunk` is not a chunk of an export.
pub fn translate_effects(
    Relocation { from: db, to: target }: Relocation,
    chunk: &[u8],
    mut visit: impl FnMut(Slot, Effect<'_>),
) -> Result<(), DatabaseFlushed> {
    let mut previous = None;
    for effect in Effect::decode(chunk) {
        let mut effect = effect.expect("this node has encoded the effects");
        match &mut effect {
            Effect::Put { db, key, .. }
            | Effect::Append { db, key, .. }
            | Effect::WriteAt { db, key, .. }
            | Effect::Reserve { db, key, .. }
            | Effect::Delete { db, key }
            | Effect::Expire { db, key, .. }
            | Effect::Persist { db, key }
            | Effect::Edit { db, key, .. }
            | Effect::Touch { db, key, .. } => {
                *db = target;
                previous = Some(target.slot_of(key));
            }
            Effect::Access { .. } => {}
            Effect::Flush { db: Some(other) } if *other != db => continue,
            Effect::Flush { .. } => return Err(DatabaseFlushed),
            Effect::Copy { .. } => unreachable!("an export sends the copied entry instead"),
            Effect::Open { .. } | Effect::Close { .. } => unreachable!("an export has no ledger"),
        }
        visit(previous.expect("the statistics of a key follow that key"), effect);
    }
    Ok(())
}

/// Splits translated effects into their slot, a first part for that slot of about `bytes_max` at most, and the rest. Returns `None`
/// unless they begin with a valid effect on a key of `db`.
pub fn split_effects(db: Db, effects: &[u8], bytes_max: usize) -> Option<(Slot, &[u8], &[u8])> {
    let mut decoder = Effect::decode(effects);
    let slot_of = |(of, key): (Db, &[u8])| (of == db).then(|| db.slot_of(key));
    let slot = slot_of(decoder.next()?.ok()?.identity()?)?;
    loop {
        let end = decoder.offset();
        let belongs = match decoder.next() {
            Some(Ok(Effect::Access { .. })) => true,
            Some(Ok(effect)) => {
                end < bytes_max && effect.identity().and_then(slot_of) == Some(slot)
            }
            Some(Err(_)) | None => false,
        };
        if !belongs {
            return Some((slot, &effects[..end], &effects[end..]));
        }
    }
}
