//! Moves values between a slot and the disk. Neither direction is a write: no effect is recorded, and no watcher notices it.

use crate::entry::{Entry, EntryRef, SpilledValue, UnreadableValue, ValuePin};
use crate::log::Effect;
use crate::primitives::{Db, DbKind, UnixMillis};
use crate::slot::Entries;
use crate::slot::compression::read_compressed;
use crate::slot::export::write_entry;
use crate::slot::undo::WriteKind;
use crate::table::tables::index_of;

/// The most bytes of a key that an error shows.
const KEY_BYTES_MAX: usize = 128;

/// The stubs that an export has passed. Their effects have to be [appended](Self::append_to) to the chunk after the slot is unlocked.
#[derive(Default)]
pub struct SpilledEntries {
    stubs: Vec<Entry>,
    bytes: usize,
}

/// The spilled values that some effects change or copy.
pub struct EffectInputs {
    /// The values.
    pub values: Vec<SpilledValue>,
    /// The length of those effects, in bytes.
    pub effect_bytes: usize,
}

impl SpilledEntries {
    /// Reads the values, appends the effects that create their entries, and empties the list. Waits for the disk.
    ///
    /// # Errors
    /// When a value cannot be read, with its key. The chunk is incomplete then, and must not be used.
    pub fn append_to(&mut self, out: &mut Vec<u8>) -> Result<(), UnreadableValue> {
        for stub in std::mem::take(self).stubs {
            let Some(pin) = stub.spilled().map(SpilledValue::pin) else { continue };
            write_entry(&loaded(&stub, &pin)?, out);
        }
        Ok(())
    }

    /// Returns the values that [`Self::append_to`] reads. It does not wait for the disk if they are pinned.
    pub fn values(&self) -> Vec<SpilledValue> {
        self.stubs.iter().filter_map(Entry::spilled).cloned().collect()
    }

    /// Returns roughly the length of the effects, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn push(&mut self, stub: &Entry) {
        self.bytes += effect_bytes_of_stub(stub);
        self.stubs.push(stub.clone());
    }
}

/// Returns roughly the length of the effects that create the entry of a stub, in bytes; 0 for another entry.
pub(super) fn effect_bytes_of_stub(entry: &Entry) -> usize {
    entry.spilled().map_or(0, |value| value.bytes() as usize + entry.key().len())
}

/// Returns the entry that a stub stands for. `pin` must be that of its value.
pub(super) fn loaded(stub: &Entry, pin: &ValuePin) -> Result<Entry, UnreadableValue> {
    let named = |error| {
        let key = stub.key();
        let db = stub.db().number();
        let key = key[..key.len().min(KEY_BYTES_MAX)].escape_ascii();
        UnreadableValue(format!(
            "the spilled value of key '{key}' in database {db} cannot be read: {error}"
        ))
    };
    Ok(Entry::with_value_of(stub.header(), pin.entry().map_err(named)?))
}

impl Entries<'_> {
    /// Returns whether the keyspace has a [`SpillArea`](crate::SpillArea).
    #[inline]
    pub fn has_spill_area(&self) -> bool {
        self.shared.spill_area.is_some()
    }

    /// Returns the memory that the slot's spilled values would take, in bytes.
    #[inline]
    pub fn spilled_bytes(&self) -> u64 {
        self.metadata.spilled_bytes()
    }

    /// Returns the value of `key` if it is spilled, even if it has expired.
    #[inline]
    pub fn spilled(&self, db: Db, key: &[u8]) -> Option<&SpilledValue> {
        // Saves the lookup in most slots without stubs, and reads no further cache line.
        self.metadata.may_have_stubs().then_some(())?;
        self.tables.get(self.find(db, key)?)?.spilled()
    }

    /// Makes the value of `key` plain if it is spilled or compressed, without counting as an access. Waits for the disk unless a
    /// spilled value is [pinned](SpilledValue::pin). A rollback restores the stub.
    ///
    /// # Errors
    /// When the value cannot be read. The stub stays.
    pub fn load(&mut self, db: Db, key: &[u8]) -> Result<(), UnreadableValue> {
        let location = self.locate(db, key);
        location.bucket.inspect(|index| self.decompress(*index));
        let Some(stub) = location.bucket.and_then(|index| self.tables.get(index)) else {
            return Ok(());
        };
        let Some(pin) = stub.spilled().map(SpilledValue::pin) else { return Ok(()) };
        let entry = loaded(stub, &pin)?;
        // So a script that runs again finds its pinned values, however soon the entry would have been spilled anew.
        self.save(db, key, None, WriteKind::Load);
        self.set(location, entry);
        Ok(())
    }

    /// Returns whether `key` was used so recently or often that the spiller would have left its value in memory.
    pub fn is_warm(&self, now: UnixMillis, db: Db, key: &[u8]) -> bool {
        let entry = self.find(db, key).and_then(|index| self.tables.get(index));
        let heat = self.shared.heat(DbKind::Sharded);
        entry.is_some_and(|entry| {
            heat.is_hotter_than_evicted(entry.access(), entry.plain_bytes(), now)
        })
    }

    /// Returns the entry of `key` like [`get`](Self::get), but does not count the access of a stub, whose command runs again.
    #[inline]
    pub fn get_or_stub(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> Option<EntryRef<'_>> {
        let index = self.live(now, db, key)?;
        let entry = self.tables.get_mut(index)?;
        if entry.is_compressed() {
            return Some(read_compressed(entry, self.metadata, self.shared, self.output, now));
        }
        if entry.spilled().is_none() {
            entry.touch(now, self.shared.heat(db.kind()));
        }
        Some(EntryRef::new(entry))
    }

    /// Reverses a [`load`](Self::load) of `value`, which needs no write to disk. The value must not have been written since; the deadline may have.
    pub fn unload(&mut self, db: Db, key: &[u8], value: SpilledValue) {
        let location = self.locate(db, key);
        if let Some(entry) = location.bucket.and_then(|index| self.tables.get(index)) {
            let stub = Entry::stub(entry.header(), value);
            self.set(location, stub);
        }
    }

    /// Returns the spilled values that [`apply`](Self::apply) would read for the first of these effects: for as many as need `bytes_max`
    /// of them, but for one at least.
    pub fn spilled_for_effects(&self, effects: &[u8], bytes_max: u64) -> EffectInputs {
        let mut decoder = Effect::decode(effects);
        let mut values = Vec::new();
        let mut bytes = 0;
        while self.spilled_bytes() > 0 {
            let offset = decoder.offset();
            let Some(Ok(effect)) = decoder.next() else { break };
            let input = effect.input().filter(|(db, key)| db.may_place(key, self.slot));
            let Some(value) = input.and_then(|(db, key)| self.spilled(db, key)) else { continue };
            if values.last().map(SpilledValue::id) == Some(value.id()) {
                continue;
            }
            bytes += value.bytes();
            if bytes > bytes_max && !values.is_empty() {
                return EffectInputs { values, effect_bytes: offset };
            }
            values.push(value.clone());
        }
        EffectInputs { values, effect_bytes: effects.len() }
    }

    /// Spills every value that can be spilled, in time proportional to the size of the slot. For tests.
    pub fn spill_all(&mut self) {
        for number in 0..self.tables.count() {
            for bucket in 0..self.tables.table(number).map_or(0, |table| table.rows.buckets()) {
                let index = index_of(number, bucket);
                if self.tables.get(index).is_some_and(|entry| self.may_spill(entry)) {
                    self.spill(index);
                }
            }
        }
    }

    /// Returns whether the value of an entry can be spilled now.
    #[inline]
    pub(crate) fn may_spill(&self, entry: &Entry) -> bool {
        self.shared.spill_area.as_ref().is_some_and(|area| area.accepts(entry))
            && !self.is_sending_string(entry)
    }

    /// Moves the value in this bucket, for which [`may_spill`](Self::may_spill) holds, to the write buffer.
    pub(crate) fn spill(&mut self, index: usize) {
        debug_assert!(!self.metadata.has_undo(), "the undo log patches values in place");
        let (Some(area), Some(entry)) = (&self.shared.spill_area, self.tables.get_mut(index))
        else {
            return;
        };
        self.metadata.subtract(entry);
        area.spill(entry);
        self.metadata.add(entry);
    }
}
