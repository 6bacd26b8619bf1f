//! Compresses and decompresses the strings of a slot. Neither direction is a write: no effect is recorded, no watcher notices it, and
//! a rollback does not undo it.
//!
//! A read gets a plain copy, and a write to a part of a string decompresses it first. So no command sees a compressed value.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use crate::entry::{COMPRESSED_STRING_BYTES_MAX, Dictionary, Encoder, Entry, EntryRef};
use crate::primitives::{Db, DbKind, UnixMillis};
use crate::slot::Entries;
use crate::slot::entries::WriteOutput;
use crate::slot::metadata::SlotMetadata;
use crate::slot::shared::SharedState;
use crate::table::tables::index_of;

/// A value stays plain unless compression saves 1/8 of the memory of its entry.
const SAVED_SHARE_MIN: u64 = 8;

/// Counts an access to a compressed entry, and returns it with its plain value. The value stays plain if the key was hot and there is room.
#[inline(never)]
pub(super) fn read_compressed<'e>(
    entry: &'e mut Entry,
    metadata: &mut SlotMetadata,
    shared: &SharedState,
    output: &'e mut WriteOutput,
    now: UnixMillis,
) -> EntryRef<'e> {
    // The coldness before this access, so that a scan leaves all values compressed. All databases share one threshold for compression,
    // so they are all measured with the half-life of the sharded ones.
    let coldness = shared.heat(DbKind::Sharded).coldness(entry.access(), now);
    entry.touch(now, shared.heat(entry.db().kind()));
    if !shared.compression.try_promote(coldness, entry.saved_bytes()) {
        return EntryRef::plain(entry, &mut output.plain_copy);
    }
    replace(entry, entry.plain().into_owned(), metadata);
    EntryRef::new(entry)
}

/// Replaces an entry with another form of itself.
fn replace(entry: &mut Entry, new: Entry, metadata: &mut SlotMetadata) {
    metadata.subtract(entry);
    metadata.add(&new);
    *entry = new;
}

impl Entries<'_> {
    /// Returns roughly how many more bytes the entries would take if no value were compressed.
    #[inline]
    pub fn saved_bytes(&self) -> u64 {
        self.metadata.saved_bytes()
    }

    /// Returns the entry of `key` without updating its access time. A compressed value is decompressed.
    pub fn peek_plain(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> Option<EntryRef<'_>> {
        let index = self.live(now, db, key)?;
        let entry = self.tables.get(index)?;
        Some(EntryRef::plain(entry, &mut self.output.plain_copy))
    }

    /// Makes the value of `key` plain, if it is compressed.
    pub fn decompress_key(&mut self, db: Db, key: &[u8]) {
        if self.shared.compression.values() > 0 {
            self.find(db, key).inspect(|index| self.decompress(*index));
        }
    }

    /// Makes the value in this bucket plain, if it is compressed.
    #[inline]
    pub(crate) fn decompress(&mut self, index: usize) {
        if let Some(entry) = self.tables.get_mut(index).filter(|entry| entry.is_compressed()) {
            replace(entry, entry.plain().into_owned(), self.metadata);
        }
    }

    /// Returns the value of an entry if it is a plain string that may be compressed now.
    pub(crate) fn compressible<'e>(&self, entry: &'e Entry) -> Option<&'e [u8]> {
        let is_allowed = |string: &&[u8]| {
            string.len() <= COMPRESSED_STRING_BYTES_MAX
                && self.shared.compression.is_evictable(entry.db(), entry.expires_at().is_some())
                && !self.is_sending_string(entry)
        };
        entry.value().as_string().filter(is_allowed)
    }

    /// Replaces the value of a key with `frame`, which was made from the string of `original` while the slot was unlocked. Changes
    /// nothing if the key has another value by now, and only marks the entry if too little is gained. Returns the saved bytes.
    pub(crate) fn store_frame(
        &mut self,
        original: &Entry,
        frame: &[u8],
        dictionary: &Arc<Dictionary>,
    ) -> Option<u64> {
        debug_assert!(!self.metadata.has_undo(), "the undo log patches values in place");
        let index = self.find(original.db(), original.key())?;
        let entry = self.tables.get(index)?;
        let string = self.compressible(entry).filter(|string| *string == original.string())?;
        let compressed = Entry::compressed(entry.header(), frame, string.len(), dictionary);
        let Some(compressed) =
            compressed.filter(|it| it.saved_bytes() >= it.plain_bytes() / SAVED_SHARE_MIN)
        else {
            self.tables.get_mut(index)?.mark_incompressible();
            return None;
        };
        let saved_bytes = entry.allocated_bytes().saturating_sub(compressed.allocated_bytes());
        if self.shared.is_copy(entry.db(), entry.key(), self.slot) {
            self.shared.copy_bytes.fetch_sub(saved_bytes.cast_signed(), Relaxed);
        }
        replace(self.tables.get_mut(index)?, compressed, self.metadata);
        Some(saved_bytes)
    }

    /// Compresses the strings of all evictable keys, even those that grow by it. Takes time in proportion to the slot. For tests.
    pub fn compress_all(&mut self) {
        let mut encoder = self.shared.test_encoder.lock().unwrap_or_else(PoisonError::into_inner);
        for number in 0..self.tables.count() {
            for bucket in 0..self.tables.table(number).map_or(0, |table| table.rows.buckets()) {
                let index = index_of(number, bucket);
                let compressed = self.tables.get(index).and_then(|entry| {
                    let string = self.compressible(entry)?;
                    if encoder.is_none() {
                        *encoder = Encoder::new(&self.shared.compression, b"0123456789 value");
                    }
                    let encoder = encoder.as_mut()?;
                    Entry::compressed(
                        entry.header(),
                        &encoder.compress(string)?,
                        string.len(),
                        &encoder.dictionary,
                    )
                });
                if let (Some(compressed), Some(entry)) = (compressed, self.tables.get_mut(index)) {
                    replace(entry, compressed, self.metadata);
                }
            }
        }
    }
}
