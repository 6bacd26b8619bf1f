//! The copy of a database into its other mode.
//!
//! Each slot of the database is [exported](Entries::start_export_of), and its effects are [translated](translate_effects) into the
//! other mode. The owners of their new slots [apply](Entries::apply_copy) them. An edit fits only the exact value that it was made
//! for, so nothing else may change the copy: it is [hidden](crate::Keyspace::hide_databases).

use std::sync::atomic::Ordering::Relaxed;

use annulet_ring::Slot;

use crate::entry::{STUB_BYTES, SpilledValue};
use crate::log::{CorruptEffects, Effect};
use crate::primitives::{Db, UnixMillis};
use crate::slot::Entries;
use crate::table::scan_position::SCAN_POSITIONS;

/// What a key takes in its table on average, in bytes.
const TABLE_BYTES_PER_KEY: u64 = 16;
/// The number of blocks that one step of a measurement visits. A block has about a dozen entries.
const BLOCKS_PER_STEP: usize = 64;

/// A database was flushed during its export. A flush names no keys, so it cannot be translated to the slots of the other mode.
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
    /// How many more bytes the key takes in the other mode, because its value cannot stay compressed there.
    pub growth_bytes: u64,
}

impl Entries<'_> {
    /// Calls `visit` with some keys of `db` and their sizes. `position` is 0 in the first
    /// call, and then the result of the previous call. Returns `None` after the last key.
    pub fn measure(
        &self,
        db: Db,
        mut position: u64,
        mut visit: impl FnMut(&[u8], KeySize),
    ) -> Option<u64> {
        for _ in 0..BLOCKS_PER_STEP {
            if self.len(db) == 0 || position >= SCAN_POSITIONS {
                return None;
            }
            position = self.block(position, |_, _, entry| {
                if entry.db() == db {
                    let spilled = entry.spilled().map_or(0, SpilledValue::bytes);
                    let in_memory = entry.allocated_bytes() + TABLE_BYTES_PER_KEY;
                    let stub = entry.key().len() as u64 + STUB_BYTES + TABLE_BYTES_PER_KEY;
                    let unspillable_bytes = if self.may_spill(entry) { stub } else { in_memory };
                    let spillable_bytes = in_memory.saturating_sub(unspillable_bytes);
                    let compression = &self.shared.compression;
                    let stays_compressed = compression.is_enabled()
                        && compression
                            .is_evictable(db.in_other_mode(), entry.expires_at().is_some());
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
                }
            });
        }
        Some(position)
    }

    /// Applies [translated](translate_effects) effects on the owner of the slot. They count as writes of that owner, which its replicas
    /// and its log get. Waits for the disk if a [spilled value that it needs](Self::spilled_for_effects) is not pinned.
    ///
    /// # Errors
    /// When the effects are invalid or do not fit the copy, which must then be deleted.
    pub fn apply_copy(&mut self, effects: &[u8], now: UnixMillis) -> Result<(), CorruptEffects> {
        // A running dump goes on, because its reader ignores hidden keys.
        self.metadata.sequence += self.apply_counted(effects, now)? as u64;
        Ok(())
    }

    /// Returns whether these effects belong to the copy whose memory is counted. A copy shares no change record with other writes.
    pub(super) fn is_copy(&self, effects: &[u8]) -> bool {
        self.shared.copy_target.load(Relaxed) != 0
            && Effect::decode(effects)
                .next()
                .and_then(|it| it.ok()?.identity())
                .is_some_and(|(db, _)| self.shared.is_copy_target(db))
    }
}

/// Calls `visit` for each effect in a chunk of the export of `db`, with its slot and its form in the other mode.
///
/// # Errors
/// When the chunk has a flush of `db`.
///
/// # Panics
/// When `chunk` is not a chunk of an export.
pub fn translate_effects(
    db: Db,
    chunk: &[u8],
    mut visit: impl FnMut(Slot, Effect<'_>),
) -> Result<(), DatabaseFlushed> {
    let target = db.in_other_mode();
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
