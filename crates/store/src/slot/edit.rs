//! Changes of collections (hashes, lists, sets, sorted sets, streams). Every change is logged for replicas and the target of an export.

use std::mem::ManuallyDrop;

use crate::entry::{Entry, EntryHeader};
use crate::log::Effect;
use crate::primitives::{Db, UnixMillis};
use crate::slot::entries::KeyLocation;
use crate::slot::metadata::SlotMetadata;
use crate::slot::undo::WriteKind;
use crate::slot::{ChangeKind, Entries};
use crate::value::{AnyCollection, Collection, Hash, HashEdit, Type};

/// Number of expired hash fields removed in one call.
const FIELDS_PER_CALL: usize = 256;

/// From this number of removed members on, their memory is freed when the slot has been unlocked.
const FREED_LATER_MIN: usize = 1000;

/// The key holds a value of another type (WRONGTYPE).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrongType;

/// The collection of one key, taken out of its entry to be changed. A missing key starts with an empty collection.
/// Dropping this stores the collection again, or removes the key if the collection is empty.
pub struct CollectionEditor<'e, 'b, T: Collection> {
    entries: &'e mut Entries<'b>,
    now: UnixMillis,
    db: Db,
    key: &'e [u8],
    location: KeyLocation,
    value: ManuallyDrop<T>,
    is_changed: bool,
}

impl<'b> Entries<'b> {
    /// Takes the collection of `key` out to change it.
    ///
    /// # Errors
    /// [`WrongType`] when the key holds a value of another type.
    pub fn edit<'e, T: Collection>(
        &'e mut self,
        now: UnixMillis,
        db: Db,
        key: &'e [u8],
    ) -> Result<CollectionEditor<'e, 'b, T>, WrongType> {
        let mut location = self.locate(db, key);
        let entry = location.bucket.and_then(|index| self.tables.get(index));
        if entry.is_some_and(|entry| entry.is_due(now)) {
            // An expired value must be removed, and logged as deleted, before a new one is made.
            self.live(now, db, key);
            location = self.locate(db, key);
        }
        self.edit_at(now, db, key, location)
    }

    /// Takes the collection of `key` out to change it, even if it has expired.
    pub(crate) fn edit_ignoring_expiry<'e, T: Collection>(
        &'e mut self,
        now: UnixMillis,
        db: Db,
        key: &'e [u8],
    ) -> Result<CollectionEditor<'e, 'b, T>, WrongType> {
        self.edit_at(now, db, key, self.locate(db, key))
    }

    fn edit_at<'e, T: Collection>(
        &'e mut self,
        now: UnixMillis,
        db: Db,
        key: &'e [u8],
        location: KeyLocation,
    ) -> Result<CollectionEditor<'e, 'b, T>, WrongType> {
        self.save_key(db, key, WriteKind::Modify);
        let value = match location.bucket.and_then(|index| self.tables.get_mut(index)) {
            None => T::default(),
            Some(entry) => take_value(entry, self.metadata).ok_or(WrongType)?,
        };
        let value = ManuallyDrop::new(value);
        Ok(CollectionEditor { entries: self, now, db, key, location, value, is_changed: false })
    }

    /// Sets value and deadline of `key` and replaces what it held. An empty collection removes the key.
    pub fn put_collection(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        members: AnyCollection,
        expires_at: Option<UnixMillis>,
    ) {
        self.remove(now, db, key);
        if members.is_gone() {
            return;
        }
        self.record_collection(db, key, &members, expires_at);
        let location = self.locate(db, key);
        let header = EntryHeader { db, key, expires_at, access: self.accessed(location, now) };
        self.set(location, Entry::of_collection(header, members));
    }
}

/// Takes a large collection out of its entry, or copies a small one. Adjusts the bytes in `metadata`.
fn take_value<T: Collection>(entry: &mut Entry, metadata: &mut SlotMetadata) -> Option<T> {
    match entry.large_collection_mut() {
        Some(members) => {
            let value = T::take(members)?;
            metadata.subtract_bytes(entry.db(), value.heap_bytes());
            Some(value)
        }
        None => entry.value().packed_bytes(T::TYPE).map(T::from_packed),
    }
}

impl<T: Collection> CollectionEditor<'_, '_, T> {
    /// Returns the collection for reading.
    pub fn view(&self) -> T::View<'_> {
        self.value.view()
    }

    /// Makes a change and logs it. An edit without effect is not logged, and no client that watches the key notices it.
    pub fn apply(&mut self, edit: T::Edit<'_>) -> T::Change {
        if self.entries.metadata.has_undo() {
            self.entries.save_edit::<T>(self.db, self.key, &self.value, edit);
        }
        let change = self.apply_unrecorded(edit);
        if !T::has_changed(&change) {
            return change;
        }
        let creates = self.location.bucket.is_none() && !self.value.is_gone();
        if T::is_ignored_by_watch(edit, &change) && !creates {
            let db = self.db;
            let key = self.key;
            let record = |entries: &mut Entries<'_>| entries.record_edit::<T>(db, key, edit);
            self.entries.record_unnoticed(db, key, record);
        } else {
            self.entries.record_edit::<T>(self.db, self.key, edit);
        }
        change
    }

    /// Makes a change that removes `count` members, and logs it. The memory of many members is freed when the slot has been
    /// unlocked.
    pub fn remove(&mut self, count: usize, edit: T::Edit<'_>) -> T::Change {
        if count >= FREED_LATER_MIN {
            // A clone shares the pages, so that the change frees none.
            let access = self.entries.accessed(self.location, self.now);
            let header = EntryHeader { db: self.db, key: self.key, expires_at: None, access };
            let before = Entry::of_collection(header, T::clone(&self.value).into());
            self.entries.discard(Some(before));
        }
        self.apply(edit)
    }

    /// Makes a change of another node, which only the change record and an export see.
    pub(super) fn apply_received(&mut self, edit: T::Edit<'_>) {
        self.apply_unrecorded(edit);
        if self.entries.is_exporting() || self.entries.metadata.has_change_records() {
            // Encoded anew, with the times of this node's clock.
            let mut bytes = Vec::new();
            T::encode(edit, &mut bytes);
            let db = self.db;
            let key = self.key;
            self.entries.record_received(Effect::Edit { db, key, of: T::TYPE, edit: &bytes });
        }
    }

    pub(crate) fn apply_unrecorded(&mut self, edit: T::Edit<'_>) -> T::Change {
        self.is_changed = true;
        self.value.apply(edit)
    }
}

impl<T: Collection> Drop for CollectionEditor<'_, '_, T> {
    fn drop(&mut self) {
        // SAFETY: nothing uses the value afterwards, since `self` is being dropped.
        let value = unsafe { ManuallyDrop::take(&mut self.value) };
        self.entries.put_back(self.now, self.db, self.key, self.location, value, self.is_changed);
    }
}

impl Entries<'_> {
    fn record_edit<T: Collection>(&mut self, db: Db, key: &[u8], edit: T::Edit<'_>) {
        if self.metadata.is_unobserved() {
            self.metadata.sequence += 1;
            self.stamp(Some(key));
            return;
        }
        let mut bytes = Vec::new();
        if self.is_exporting() || self.metadata.has_change_records() {
            T::encode(edit, &mut bytes);
        }
        self.record(Effect::Edit { db, key, of: T::TYPE, edit: &bytes });
    }

    /// Removes up to [`FIELDS_PER_CALL`] expired fields from the hash in this bucket, and the entry when no field is
    /// left. Returns the next deadline of a field, which may have passed.
    pub(crate) fn expire_fields(&mut self, now: UnixMillis, index: usize) -> Option<UnixMillis> {
        let entry = self.tables.get(index)?;
        let db = entry.db();
        let key = entry.key().to_vec();
        self.save_key(db, &key, WriteKind::Modify);
        let mut hash: Hash = take_value(self.tables.get_mut(index)?, self.metadata)?;
        let due = hash.view().due(now, FIELDS_PER_CALL);
        let due: Vec<Vec<u8>> = due.into_iter().map(|field| field.name.to_vec()).collect();
        for field in &due {
            let edit = HashEdit::Remove { field };
            self.record_edit::<Hash>(db, &key, edit);
            self.set_latest_change_kind(ChangeKind::FieldExpired);
            self.save_edit(db, &key, &hash, edit);
            hash.apply(edit);
        }
        if hash.is_gone() {
            self.set_latest_change_kind(ChangeKind::LastFieldExpired);
            self.drop_emptied_partial(db, &key);
            let entry = self.take(index);
            self.discard(entry);
            return None;
        }
        let next = hash.view().next_deadline();
        self.set_value(index, hash, true);
        next
    }

    fn put_back<T: Collection>(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        location: KeyLocation,
        value: T,
        is_changed: bool,
    ) {
        let Some(index) = location.bucket else {
            if is_changed && !value.is_gone() {
                let header =
                    EntryHeader { db, key, expires_at: None, access: self.accessed(location, now) };
                self.set(location, Entry::of_collection(header, value.into()));
            }
            return;
        };
        if is_changed && value.is_gone() {
            self.drop_emptied_partial(db, key);
            self.remove_at(index);
            return;
        }
        if let Some(entry) = self.tables.get_mut(index) {
            entry.touch(now, self.shared.heat(db.kind()));
        }
        self.set_value(index, value, is_changed);
    }

    /// Stores a collection in the entry from which it was taken.
    fn set_value<T: Collection>(&mut self, index: usize, value: T, is_changed: bool) {
        let Some(entry) = self.tables.get_mut(index) else { return };
        match entry.large_collection_mut() {
            Some(members) if value.packed().is_none() => {
                let bytes = value.heap_bytes();
                *members = value.into();
                self.metadata.add_bytes(entry.db(), bytes);
            }
            None if !is_changed => {}
            _ => {
                self.metadata.subtract_bytes(entry.db(), entry.allocated_bytes());
                *entry = Entry::of_collection(entry.header(), value.into());
                self.metadata.add_bytes(entry.db(), entry.allocated_bytes());
            }
        }
        if is_changed
            && T::TYPE == Type::Hash
            && let Some(deadline) = entry.next_field_deadline()
        {
            let bytes = entry.field_bytes();
            self.note_deadline(deadline, bytes);
        }
        if self.metadata.has_undo() {
            self.count_copied_pages(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::Slot;

    use crate::keyspace::Keyspace;
    use crate::primitives::{Db, UnixMillis};
    use crate::value::{ByteStrings, List, ListEdit};

    #[test]
    fn many_members_that_are_removed_at_once_are_freed_when_the_slot_is_unlocked() {
        const LEN: usize = 10_000;
        let keyspace = Keyspace::new(1, |_| ());
        let now = UnixMillis(1);
        let db = Db::default();
        let mut guard = keyspace.lock(Slot::of_key(b"k"));
        let mut entries = guard.entries();
        let mut list = entries.edit::<List>(now, db, b"k").unwrap();
        list.apply(ListEdit::PushBack(ByteStrings::Given(&[&b"0123456789"[..]; LEN])));
        list.remove(1, ListEdit::Remove { position: 0, count: 1 });
        drop(list);
        assert!(!guard.has_garbage());
        let mut entries = guard.entries();
        let mut list = entries.edit::<List>(now, db, b"k").unwrap();
        let change = ListEdit::Remove { position: 1, count: LEN - 2 };
        assert_eq!(list.remove(LEN - 2, change), 1);
        drop(list);
        assert!(guard.take_garbage().iter().any(|garbage| garbage.bytes() > 10 * LEN as u64));
    }
}
