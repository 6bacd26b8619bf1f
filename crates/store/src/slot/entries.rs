//! Reads and writes of the entries of one locked slot.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use annulet_ring::Slot;

use crate::entry::{Entry, EntryHeader, EntryRef};
use crate::log::Effect;
use crate::primitives::access_stats::AccessStats;
use crate::primitives::key_hash::KeyHasher;
use crate::primitives::{ColdBox, Db, UnixMillis};
use crate::slot::compression::read_compressed;
use crate::slot::expiry::NO_EXPIRY;
use crate::slot::metadata::{ExportStage, SlotMetadata};
use crate::slot::replicate::OpenRecord;
use crate::slot::shared::SharedState;
use crate::slot::undo::WriteKind;
use crate::table::DetachedEntries;
use crate::table::detached::Garbage;
use crate::table::prefetch::TableAddress;
use crate::table::tables::{Tables, parts_of};

/// The entries of one locked slot.
///
/// Every key that is passed in must belong to this slot. An expired entry counts as missing; the first access removes
/// it, counts it as expired and logs it as deleted, unless an export of the slot is complete. Every write has a sequence
/// number, and is logged while the slot is exported or replicated.
pub struct Entries<'b> {
    pub(crate) slot: Slot,
    pub(crate) hash: &'b KeyHasher,
    pub(crate) tables: Tables<'b>,
    pub(crate) metadata: &'b mut SlotMetadata,
    pub(crate) table_address: &'b TableAddress,
    pub(crate) next_expiry: &'b AtomicU64,
    pub(crate) shared: &'b SharedState,
    pub(crate) output: &'b mut WriteOutput,
}

/// What the operations under one lock leave for the time of the unlock.
#[derive(Default)]
pub(crate) struct WriteOutput {
    /// Large entries that were removed, to be freed after the unlock.
    pub(crate) garbage: ColdBox<Garbage>,
    /// The changes of a replicated slot, to be sealed before the unlock.
    pub(crate) record: ColdBox<OpenRecord>,
    /// The plain copy of the compressed value that was read last.
    pub(crate) plain_copy: ColdBox<Vec<u8>>,
    /// Whether a [sampled](super::sampling) key was looked up.
    pub(crate) has_sampled_key: Cell<bool>,
    /// Whether a key was removed after that lookup.
    pub(crate) has_removed_key: Cell<bool>,
}

impl Entries<'_> {
    /// Borrows the entries for a shorter time.
    pub fn reborrow(&mut self) -> Entries<'_> {
        Entries {
            slot: self.slot,
            hash: self.hash,
            tables: self.tables.reborrow(),
            metadata: self.metadata,
            table_address: self.table_address,
            next_expiry: self.next_expiry,
            shared: self.shared,
            output: self.output,
        }
    }

    /// Returns the locked slot.
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// Returns the entry of `key` and updates its access time. A compressed value is decompressed.
    pub fn get(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> Option<EntryRef<'_>> {
        let index = self.live(now, db, key)?;
        let entry = self.tables.get_mut(index)?;
        if entry.is_compressed() {
            return Some(read_compressed(entry, self.metadata, self.shared, self.output, now));
        }
        entry.touch(now, self.shared.heat(db.kind()));
        Some(EntryRef::new(entry))
    }

    /// Returns the entry of `key` as it is stored, and updates its access time.
    pub fn touch(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> Option<EntryRef<'_>> {
        let index = self.live(now, db, key)?;
        let entry = self.tables.get_mut(index)?;
        entry.touch(now, self.shared.heat(db.kind()));
        Some(EntryRef::new(entry))
    }

    /// Counts `count` further accesses to `key`.
    ///
    /// It never expires the key, and may therefore be called on a replica or a frozen slot too.
    pub fn add_accesses(&mut self, now: UnixMillis, db: Db, key: &[u8], count: u16) {
        let heat = self.shared.heat(db.kind());
        if let Some(index) = self.locate(db, key).bucket
            && let Some(entry) = self.tables.get_mut(index)
        {
            (0..count).for_each(|_| entry.touch(now, heat));
        }
    }

    /// Returns the entry of `key` as it is stored, without updating its access time.
    pub fn peek(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> Option<EntryRef<'_>> {
        let index = self.live(now, db, key)?;
        self.tables.get(index).map(EntryRef::new)
    }

    /// Returns how often `key` has been accessed lately, from 0 to 255 on a logarithmic scale. `None`: the key does not
    /// exist, or frequencies are not [tracked](crate::Keyspace::track_frequency).
    pub fn frequency(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> Option<u8> {
        self.shared.heat(db.kind()).frequency(self.peek(now, db, key)?.entry.access(), now)
    }

    /// Sets value and deadline of `key` and replaces what it held.
    pub fn put(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        value: &[u8],
        expires_at: Option<UnixMillis>,
    ) {
        self.record(Effect::Put { db, key, value, expires_at });
        self.store(now, db, key, value, expires_at);
    }

    /// Sets value and deadline of `key` without copying a large value: the entry shares it with the caller. A shared
    /// value is copied before it changes.
    pub fn put_shared(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        value: Arc<Vec<u8>>,
        expires_at: Option<UnixMillis>,
    ) {
        self.record(Effect::Put { db, key, value: &value, expires_at });
        let location = self.locate(db, key);
        let header = EntryHeader { db, key, expires_at, access: self.accessed(location, now) };
        self.set(location, Entry::from_shared(header, value));
    }

    /// Appends `suffix` to the string of `key`, or creates the key. Returns the new length in bytes. Keeps the
    /// deadline.
    pub fn append(&mut self, now: UnixMillis, db: Db, key: &[u8], suffix: &[u8]) -> usize {
        // An expired value must be removed, and logged as deleted, before the suffix is appended.
        if let Some(index) = self.live(now, db, key) {
            self.decompress(index);
        }
        self.record(Effect::Append { db, key, suffix });
        self.extend(now, db, key, suffix)
    }

    /// Overwrites the string of `key` from `offset` on. Returns false when the string is shorter than
    /// `offset + part.len()`. Keeps the deadline.
    pub fn write_at(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        offset: usize,
        part: &[u8],
    ) -> bool {
        let Some(index) = self.live(now, db, key) else { return false };
        self.decompress(index);
        if !self.contains_range(index, offset, part) {
            return false;
        }
        self.record(Effect::WriteAt { db, key, offset, part });
        self.change_part(index, offset, part);
        if let Some(entry) = self.tables.get_mut(index) {
            entry.touch(now, self.shared.heat(db.kind()));
        }
        true
    }

    /// Removes `key`. Returns false when it does not exist.
    pub fn remove(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> bool {
        let Some(index) = self.live(now, db, key) else { return false };
        self.record(Effect::Delete { db, key });
        self.output.has_removed_key.set(self.has_sampled_key());
        self.remove_at(index);
        true
    }

    /// Sets the deadline of `key`. Returns false when it does not exist.
    pub fn set_expiry(&mut self, now: UnixMillis, db: Db, key: &[u8], at: UnixMillis) -> bool {
        let Some(index) = self.live(now, db, key) else { return false };
        self.record(Effect::Expire { db, key, at });
        self.change_expiry(index, Some(at));
        true
    }

    /// Removes the deadline of `key`. Returns false when the key does not exist or has no deadline.
    pub fn clear_expiry(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> bool {
        let Some(index) = self.live(now, db, key) else { return false };
        if self.tables.get(index).is_none_or(|entry| entry.expires_at().is_none()) {
            return false;
        }
        self.record(Effect::Persist { db, key });
        self.change_expiry(index, None);
        true
    }

    /// Returns the number of keys of `db` in this slot, including expired ones that are not removed yet.
    pub fn len(&self, db: Db) -> usize {
        self.metadata.count(db).keys as usize
    }

    /// Returns the number of keys of all databases in this slot.
    pub fn total_len(&self) -> usize {
        self.tables.len()
    }

    /// Returns whether the slot has no keys.
    pub fn is_empty(&self) -> bool {
        self.tables.len() == 0
    }

    /// Returns the number of keys of `db` in this slot that have a deadline.
    pub fn expires(&self, db: Db) -> usize {
        self.metadata.count(db).expires as usize
    }

    /// Returns the memory of the entries and their tables in bytes, as the allocator rounds it (see
    /// [`heap`](crate::primitives::heap)). Includes values that are shared with replies.
    pub fn used_bytes(&self) -> u64 {
        self.metadata.entry_bytes + self.tables.allocated_bytes()
    }

    /// Returns whether the slot has at most a few small entries, so that any work on all of them is brief.
    pub fn is_nearly_empty(&self) -> bool {
        const BYTES_MAX: u64 = 192;
        self.entry_bytes() <= BYTES_MAX
    }

    /// Returns the memory of the entries without their tables, in bytes.
    pub fn entry_bytes(&self) -> u64 {
        self.metadata.entry_bytes
    }

    /// Returns the number of keys that have expired in this slot since the process started, modulo 2^32.
    pub fn expired_total(&self) -> u64 {
        self.metadata.expired_total.into()
    }

    /// Returns the sequence number of the latest write. It continues when the slot migrates to another node.
    pub fn sequence(&self) -> u64 {
        self.metadata.sequence
    }

    /// Returns random bits that differ in each call, derived from the keyspace's seed.
    pub fn random(&self, now: UnixMillis) -> u64 {
        let draw = self.shared.draws.fetch_add(1, Ordering::Relaxed);
        let draw = [draw.to_le_bytes(), now.0.to_le_bytes()].concat();
        self.hash.of(self.slot, Db::default(), &draw)
    }

    /// Calls `visit` for every entry of `db` that has not expired, in no particular order.
    pub fn for_each(&self, now: UnixMillis, db: Db, mut visit: impl FnMut(&[u8], EntryRef<'_>)) {
        for entry in self.tables.iter() {
            if entry.db() == db && !entry.is_expired(now) {
                visit(entry.key(), EntryRef::new(entry));
            }
        }
    }
}

/// Unlogged operations, used by reads, writes and the target of an export.
impl Entries<'_> {
    /// [Stamps](super::stamps) one key as changed, or all keys.
    #[inline]
    pub(crate) fn stamp(&self, key: Option<&[u8]>) {
        if self.shared.stamps.tick() != 0 && !self.metadata.is_copy() {
            self.shared.stamps.stamp(self.slot, key);
        }
    }

    /// Returns the bucket index of `key`, expired or not.
    pub(crate) fn find(&self, db: Db, key: &[u8]) -> Option<usize> {
        self.locate(db, key).bucket
    }

    pub(crate) fn locate(&self, db: Db, key: &[u8]) -> KeyLocation {
        debug_assert!(db.may_place(key, self.slot), "a key of another slot");
        let hash = self.hash.of(self.slot, db, key);
        if self.shared.sampler.wants(hash) {
            self.output.has_sampled_key.set(true);
        }
        KeyLocation { hash, bucket: self.tables.find(hash, db, key) }
    }

    /// Returns the bucket index of `key`. Removes the entry if it has expired, or its expired hash fields, unless an
    /// export of the slot is complete or a transaction is about to change the key.
    #[inline]
    pub(crate) fn live(&mut self, now: UnixMillis, db: Db, key: &[u8]) -> Option<usize> {
        let index = self.find(db, key)?;
        if self.tables.get(index)?.is_due(now) {
            return self.live_after_expiry(now, index);
        }
        Some(index)
    }

    /// Separate from `live`, so that the common path needs few registers.
    #[cold]
    #[inline(never)]
    fn live_after_expiry(&mut self, now: UnixMillis, index: usize) -> Option<usize> {
        let is_expired = self.tables.get(index)?.is_expired(now);
        let key = self.tables.get(index)?.key();
        // The effects of an intent fit only the entry as it is now, and a script that has read the key must find it again.
        if self.metadata.stage() == ExportStage::Complete || self.is_locked(key, true) {
            // The entry stays, but readers see a change.
            self.stamp(Some(key));
            return (!is_expired).then_some(index);
        }
        match is_expired {
            true => self.expire(index),
            false => _ = self.expire_fields(now, index),
        }
        if self.tables.get(index).is_none() {
            self.shrink_if_sparse(index);
            return None;
        }
        Some(index)
    }

    pub(crate) fn store(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        value: &[u8],
        expires_at: Option<UnixMillis>,
    ) {
        let location = self.locate(db, key);
        if let Some(entry) = location.bucket.and_then(|index| self.tables.get_mut(index))
            && entry.overwrite(value, expires_at)
        {
            // The length and deadline flag are unchanged, so no counter changes.
            entry.touch(now, self.shared.heat(db.kind()));
            if let Some(deadline) = expires_at {
                self.note_deadline(deadline, value.len() as u64);
            }
            return;
        }
        let header = EntryHeader { db, key, expires_at, access: self.accessed(location, now) };
        self.set(location, Entry::new(header, value));
    }

    pub(crate) fn extend(&mut self, now: UnixMillis, db: Db, key: &[u8], suffix: &[u8]) -> usize {
        let location = self.locate(db, key);
        let Some(entry) = location.bucket.and_then(|index| self.tables.get_mut(index)) else {
            let header = EntryHeader { db, key, expires_at: None, access: AccessStats::at(now) };
            self.set(location, Entry::new(header, suffix));
            return suffix.len();
        };
        self.metadata.subtract(entry);
        entry.append(suffix);
        entry.touch(now, self.shared.heat(db.kind()));
        self.metadata.add(entry);
        entry.string().len()
    }

    /// Returns the access bytes for an access at `now`: those of the existing entry updated, or those of a new entry.
    #[inline]
    pub(crate) fn accessed(&self, location: KeyLocation, now: UnixMillis) -> AccessStats {
        let old = location.bucket.and_then(|index| self.tables.get(index));
        old.map_or(AccessStats::at(now), |entry| {
            self.shared.heat(entry.db().kind()).accessed(
                entry.access(),
                || entry.plain_bytes(),
                now,
            )
        })
    }

    /// Returns whether the string in this bucket has at least `offset + part.len()` bytes.
    pub(crate) fn contains_range(&self, index: usize, offset: usize, part: &[u8]) -> bool {
        let length = self.tables.get(index).map_or(0, |entry| entry.string().len());
        length.checked_sub(offset).is_some_and(|room| part.len() <= room)
    }

    /// Overwrites a part of the string in this bucket. The string must be long enough.
    pub(crate) fn change_part(&mut self, index: usize, offset: usize, part: &[u8]) {
        let Some(entry) = self.tables.get_mut(index) else { return };
        self.metadata.subtract(entry);
        entry.write_at(offset, part);
        self.metadata.add(entry);
    }

    /// Reserves memory so that the string in this bucket can grow to `length` bytes without moving.
    pub(crate) fn reserve_string(&mut self, index: usize, length: usize) {
        let Some(entry) = self.tables.get_mut(index) else { return };
        self.metadata.subtract(entry);
        entry.reserve(length);
        self.metadata.add(entry);
    }

    pub(crate) fn change_expiry(&mut self, index: usize, expires_at: Option<UnixMillis>) {
        let Some(entry) = self.tables.get_mut(index) else { return };
        self.metadata.subtract(entry);
        entry.set_expiry(expires_at);
        if entry.is_compressed()
            && expires_at.is_none()
            && !self.shared.compression.is_evictable(entry.db(), false)
        {
            *entry = entry.plain().into_owned();
        }
        self.metadata.add(entry);
        if let Some(deadline) = expires_at {
            let bytes = entry.allocated_bytes();
            self.note_deadline(deadline, bytes);
        }
    }

    /// Stores an entry: replaces the one in its bucket, or inserts it.
    pub(crate) fn set(&mut self, location: KeyLocation, entry: Entry) {
        self.metadata.add(&entry);
        if let Some(deadline) = entry.expires_at() {
            self.note_deadline(deadline, entry.allocated_bytes());
        }
        if let Some(deadline) = entry.next_field_deadline() {
            self.note_deadline(deadline, entry.field_bytes());
        }
        if let Some(old) = location.bucket.and_then(|index| self.tables.get_mut(index)) {
            self.metadata.subtract(old);
            let old = std::mem::replace(old, entry);
            self.discard(Some(old));
            return;
        }
        let rehash = |entry: &Entry| self.hash.of(self.slot, entry.db(), entry.key());
        if self.tables.insert(location.hash, entry, &mut self.metadata.generation, rehash) {
            self.table_address.set(&self.tables);
        }
    }

    /// Frees a removed entry: a small one now, a large one when the slot has been unlocked.
    #[inline]
    pub(crate) fn discard(&mut self, entry: Option<Entry>) {
        if let Some(entry) = entry
            && entry.is_slow_to_free()
        {
            self.output.garbage.get_or_insert_default().add(entry);
        }
    }

    /// Frees removed entries when the slot has been unlocked.
    pub fn discard_all(&mut self, entries: DetachedEntries) {
        self.output.garbage.get_or_insert_default().detached.push(entries);
    }

    pub(crate) fn take(&mut self, index: usize) -> Option<Entry> {
        let entry = self.tables.take(index)?;
        self.metadata.subtract(&entry);
        if self.metadata.has_dump() {
            self.save_for_dump(entry.db(), entry.key(), Some(&entry));
        }
        if self.metadata.has_undo() {
            self.save(entry.db(), entry.key(), Some(&entry), WriteKind::Remove);
        }
        if self.tables.len() == 0 {
            self.next_expiry.store(NO_EXPIRY, Ordering::Relaxed);
        }
        Some(entry)
    }

    /// Removes and discards the entry at `index`, and shrinks its table if that has become sparse. Records no effect.
    #[inline]
    pub(crate) fn remove_at(&mut self, index: usize) {
        let entry = self.take(index);
        self.discard(entry);
        self.shrink_if_sparse(index);
    }

    /// Shrinks the table of bucket `index` if it is almost empty after deletions. All bucket indices are invalid
    /// afterwards.
    pub(crate) fn shrink_if_sparse(&mut self, index: usize) {
        let rehash = |entry: &Entry| self.hash.of(self.slot, entry.db(), entry.key());
        let (number, _) = parts_of(index);
        if self.tables.shrink_if_sparse(number, &mut self.metadata.generation, rehash) {
            self.table_address.set(&self.tables);
        }
    }

    /// Reserves room for `keys` entries in an empty slot, so that its table does not grow while they arrive. Reserves
    /// only what memory allows.
    pub fn reserve_keys(&mut self, keys: usize) {
        let rehash = |entry: &Entry| self.hash.of(self.slot, entry.db(), entry.key());
        self.tables.grow_for(keys, &mut self.metadata.generation, rehash);
        self.table_address.set(&self.tables);
    }
}

/// The hash of a key, and its bucket index if the key exists.
#[derive(Clone, Copy)]
pub(crate) struct KeyLocation {
    hash: u64,
    pub(crate) bucket: Option<usize>,
}
