//! What a command sees of the keyspace: the slots of its keys, locked by the caller, and what time it is.

mod cost;
mod events;
mod foreign;
mod intents;
mod limits;
mod nested;
mod remote;
mod sampling;
mod slot;
mod spill;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_resp::{Args, Attachments, Error, Reply};
use annulet_ring::Slot;
use annulet_store::value::{AnyCollection, Collection, Type};
use annulet_store::{
    ColdBox, CollectionEditor, Db, Entries, EntryRef, UnixMillis, Value, WatchToken, WrongType,
};
use smallvec::SmallVec;

use crate::api::database::{DatabaseAccess, DatabaseModes};
use crate::api::events::EventCollector;
use crate::api::expiry::Expiry;
use crate::util::random::Random;
pub(crate) use cost::Cost;
pub(crate) use foreign::ForeignValue;
pub use intents::Trial;
pub use limits::CommandLimits;
use limits::DEFAULT_LIMITS;
use nested::NestedState;
pub use nested::{NestedProgress, PubSubMessage, Supervisor};
pub use remote::{CallMode, OwnerAnswer, OwnerRequest};
pub(crate) use remote::{OwnerCalls, successful};
pub use slot::SlotContext;
use spill::LoadState;
pub(crate) use spill::unreadable;
pub use spill::{PromotionBudget, load_too_large};

/// The slots that a command may use, at one moment, in one database.
///
/// Every change goes through the slot's [`Entries`], which record it in the slot's effect log while one is on: a
/// command cannot forget it. Reads see `now` only, so an entry that has expired by then does not exist.
pub struct Context<'a> {
    now: UnixMillis,
    db: Db,
    locked: SmallVec<Entries<'a>, 1>,
    /// The only slot that the present command of a transaction may use. The keys that it does not name are locked only there.
    pub(crate) scope: Option<Slot>,
    hits: u32,
    misses: u32,
    /// Whether a high [`Cost`] fails.
    is_cost_limited: bool,
    /// The most [bytes](Cost::Bytes) that the command may declare.
    declared_bytes_max: u32,
    limits: &'a CommandLimits,
    /// State that only scripts and transactions need.
    nested: ColdBox<NestedState<'a>>,
    /// Collects events, while keyspace notifications are on.
    events: ColdBox<EventCollector>,
    /// Set once the command has met a spilled value.
    load_state: ColdBox<LoadState>,
    /// For each set of another slot that was copied only in part, the number of members that the copy lacks.
    omitted_members: Option<&'a BTreeMap<&'a [u8], usize>>,
}

/// The value of a key, to be stored under another one.
pub enum OwnedValue {
    /// A short value.
    Copied(Vec<u8>),
    /// A large value that the store may share.
    Shared(Arc<Vec<u8>>),
    /// A value of another type, whose pages the store may share.
    Collection(AnyCollection),
}

impl<'a> Context<'a> {
    /// Creates the context of a command. `locked` are the slots of all its keys, in ascending order: `[guard.entries()]` for
    /// one.
    pub fn new(now: UnixMillis, db: Db, locked: impl IntoIterator<Item = Entries<'a>>) -> Self {
        let locked: SmallVec<_, _> = locked.into_iter().collect();
        debug_assert!(locked.is_sorted_by_key(Entries::slot));
        Self::with_slots(now, db, locked)
    }

    /// Creates the context of a command whose keys are all in one slot.
    #[inline]
    pub fn single(now: UnixMillis, db: Db, locked: Entries<'a>) -> Self {
        Self::with_slots(now, db, SmallVec::from([locked]))
    }

    #[inline(always)]
    fn with_slots(now: UnixMillis, db: Db, locked: SmallVec<Entries<'a>, 1>) -> Self {
        Self {
            now,
            db,
            locked,
            scope: None,
            hits: 0,
            misses: 0,
            is_cost_limited: false,
            declared_bytes_max: u32::MAX,
            limits: &DEFAULT_LIMITS,
            nested: ColdBox::default(),
            events: ColdBox::default(),
            load_state: ColdBox::default(),
            omitted_members: None,
        }
    }

    /// Returns the moment at which the command runs.
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// Returns the database in which the command runs.
    pub fn db(&self) -> Db {
        self.db
    }

    /// Replaces the default limits with those of the node.
    #[inline]
    pub fn set_limits(&mut self, limits: &'a CommandLimits) {
        self.limits = limits;
    }

    /// Returns the modes of all databases.
    pub(crate) fn databases(&self) -> &DatabaseModes {
        &self.limits.databases
    }

    /// Returns the setting `stream-node-max-entries`.
    pub(crate) fn stream_node_max_entries(&self) -> u64 {
        self.limits.stream_node_max_entries.load(Relaxed)
    }

    /// Returns the node's memory limit in bytes; 0: none.
    pub(crate) fn maxmemory(&self) -> u64 {
        self.limits.maxmemory.load(Relaxed)
    }

    /// Returns the length in bytes up to which the node lets a string grow.
    pub(crate) fn string_bytes_max(&self) -> u64 {
        self.limits.string_bytes_max.load(Relaxed)
    }

    /// Returns the temporary memory that the node allows one command, in bytes.
    pub(crate) fn temporary_bytes_max(&self) -> u64 {
        self.limits.temporary_bytes_max.load(Relaxed)
    }

    /// Returns the memory of the entries of all locked slots, in bytes.
    pub(crate) fn entry_bytes(&self) -> u64 {
        self.locked.iter().map(Entries::entry_bytes).sum()
    }

    /// Returns whether a locked slot has compressed values, which take longer to read.
    pub(crate) fn has_compressed_values(&self) -> bool {
        self.locked.iter().any(|it| it.saved_bytes() > 0)
    }

    /// Compresses every string of the locked slots. For tests.
    pub fn compress_all(&mut self) {
        self.locked.iter_mut().for_each(Entries::compress_all);
    }

    /// Runs a part of a command in another database.
    pub(crate) fn in_db<T>(&mut self, db: Db, run: impl FnOnce(&mut Self) -> T) -> T {
        let selected = std::mem::replace(&mut self.db, db);
        let result = run(self);
        self.db = selected;
        result
    }

    /// Returns a source of random numbers, with a new seed for each call, for choosing members of this key.
    pub(crate) fn random(&self, key: &[u8]) -> Random {
        Random(self.locked[self.index(key)].random(self.now))
    }

    /// Returns whether the slot of the key is locked for the present command.
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        let slot = self.db.slot_of(key);
        self.scope.is_none_or(|it| it == slot) && self.holds_slot(slot)
    }

    /// Returns whether the present command [holds](Self::holds) a key that admission has not checked, and no switch has closed or moved it.
    pub(crate) fn holds_open(&self, key: &[u8]) -> bool {
        let databases = self.databases();
        self.holds(key)
            && (databases.is_open(self.db)
                || databases.access(self.db, |test| test(key)) == DatabaseAccess::Open)
    }

    pub(crate) fn holds_slot(&self, slot: Slot) -> bool {
        self.locked.binary_search_by_key(&slot, Entries::slot).is_ok()
    }

    /// Returns the slot that holds the whole selected database, if that is an unsharded one.
    pub(crate) fn whole_database(&mut self, position: u64) -> Option<SlotContext<'_>> {
        let now = self.now;
        let db = self.db;
        let slot = self.db.slot()?;
        let index = self.locked.binary_search_by_key(&slot, Entries::slot).ok()?;
        let entries = self.locked[index].reborrow();
        let random = entries.random(now);
        Some(SlotContext {
            now,
            db,
            random,
            position,
            represented_keys: 0,
            may_have_hidden_keys: false,
            hash_slots: None,
            entries,
        })
    }

    /// Returns the entries of the key's slot.
    pub(crate) fn slot_of(&mut self, key: &[u8]) -> &mut Entries<'a> {
        let index = self.index(key);
        &mut self.locked[index]
    }

    /// Registers a watcher of the key.
    pub(crate) fn watch(&mut self, key: &[u8], watcher: WatchToken) {
        let slot = self.index(key);
        self.locked[slot].watch(self.now, self.db, key, watcher);
    }

    /// Returns whether the key is unchanged since [`watch`](Self::watch) registered the watcher.
    pub(crate) fn is_unchanged(&mut self, key: &[u8], watcher: WatchToken) -> bool {
        let slot = self.index(key);
        self.locked[slot].is_unchanged(self.now, self.db, key, watcher)
    }

    /// Removes a watcher of the key.
    pub(crate) fn unwatch(&mut self, key: &[u8], watcher: WatchToken) {
        let slot = self.index(key);
        self.locked[slot].unwatch(self.db, key, watcher);
    }

    /// Returns how many lookups found their key, for the statistics of reading commands.
    pub fn hits(&self) -> u32 {
        self.hits
    }

    /// Returns how many lookups found nothing.
    pub fn misses(&self) -> u32 {
        self.misses
    }

    /// Returns the value of a string key. A key that holds another type is an error.
    #[inline]
    pub fn string(&mut self, key: &[u8]) -> Result<Option<&[u8]>, Error> {
        match self.entry(key).map(|entry| entry.value().as_string()) {
            Some(Some(value)) => Ok(Some(value)),
            Some(None) => Err(Error::WrongType),
            None => Ok(None),
        }
    }

    /// Returns the length of a string key in bytes, and marks the key as used. A key that holds another type is an error.
    pub(crate) fn strlen(&mut self, key: &[u8]) -> Result<Option<usize>, Error> {
        let entry = self.look_up(key, Entries::touch);
        entry.map(|entry| entry.value().string_len().ok_or(Error::WrongType)).transpose()
    }

    /// Stores a compressed value as a plain one. A write calls this before it reads one value many times.
    pub(crate) fn decompress(&mut self, key: &[u8]) {
        let index = self.index(key);
        self.locked[index].decompress_key(self.db, key);
    }

    /// Writes the value of a string key, or null if there is none, and returns whether there is one. A key that holds another type
    /// is an error, and nothing is written. A spilled value is loaded, which can fail like [`load_values`](Self::load_values).
    #[inline]
    pub fn reply_string(&mut self, key: &[u8], reply: &mut Reply<'_>) -> Result<bool, Error> {
        let now = self.now;
        let db = self.db;
        let index = self.index(key);
        let Some(entry) = self.locked[index].get_or_stub(now, db, key) else {
            missed(&mut self.misses, &mut self.events, db, key);
            reply.null();
            return Ok(false);
        };
        let value = match entry.value() {
            Value::Spilled(_) => return self.load_and_reply_string(key, reply),
            value => value.as_string(),
        };
        self.hits += 1;
        let Some(value) = value else { return Err(Error::WrongType) };
        if !Attachments::is_worth(value.len()) {
            reply.bulk(value);
        } else if let Some(shared) = entry.shared_value() {
            reply.shared_bulk(shared);
        } else {
            reply.bulk(value);
        }
        Ok(true)
    }

    /// Writes a part of a string key's value. `part` gets the length of the value, 0 if there is no key, and returns the range.
    /// A key that holds another type is an error, and nothing is written.
    pub fn reply_part(
        &mut self,
        key: &[u8],
        part: impl FnOnce(usize) -> Range<usize>,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error> {
        let Some(entry) = self.entry(key) else {
            reply.bulk(b"");
            return Ok(());
        };
        let value = entry.value().as_string().ok_or(Error::WrongType)?;
        let part = part(value.len());
        match entry.shared_value() {
            Some(shared) => reply.shared_part(shared, part),
            None => reply.bulk(&value[part]),
        }
        Ok(())
    }

    /// Returns the value of a string key and its deadline.
    pub fn string_and_expiry(&mut self, key: &[u8]) -> Result<Option<(&[u8], Expiry)>, Error> {
        let Some(entry) = self.entry(key) else { return Ok(None) };
        let expiry = entry.expires_at().into();
        match entry.value().as_string() {
            Some(value) => Ok(Some((value, expiry))),
            None => Err(Error::WrongType),
        }
    }

    /// Marks the key as used; returns whether it exists.
    pub fn touch(&mut self, key: &[u8]) -> bool {
        self.look_up(key, Entries::touch).is_some()
    }

    /// Returns whether the key exists, without marking it as used.
    pub fn exists(&mut self, key: &[u8]) -> bool {
        self.peek(key).is_some()
    }

    /// Returns the value of the key, without marking it as used.
    pub fn value(&mut self, key: &[u8]) -> Option<Value<'_>> {
        self.look_up(key, Entries::peek_plain).map(EntryRef::value)
    }

    /// Returns the type of the key's value, without marking it as used.
    pub fn type_of(&mut self, key: &[u8]) -> Option<Type> {
        self.peek(key).map(|entry| entry.value().type_of())
    }

    /// Returns the deadline of the key, if it exists, without marking it as used.
    pub fn expiry(&mut self, key: &[u8]) -> Option<Expiry> {
        self.peek(key).map(|entry| entry.expires_at().into())
    }

    /// Returns the seconds since the key was last used, if it exists.
    pub fn idle_seconds(&mut self, key: &[u8]) -> Option<u32> {
        let now = self.now;
        self.peek(key).map(|entry| entry.idle(now))
    }

    /// Returns how often the key is used, as a logarithm from 0 to 255, if it exists and the policy is LFU.
    pub fn frequency(&mut self, key: &[u8]) -> Option<u8> {
        let index = self.index(key);
        self.locked[index].frequency(self.now, self.db, key)
    }

    /// Gives a key that the command has written the idle time or, under an LFU policy, the frequency that it had on another server.
    pub fn restore_access(&mut self, key: &[u8], idle_seconds: Option<u64>, frequency: Option<u8>) {
        let index = self.index(key);
        self.locked[index].restore_access(self.now, (self.db, key), idle_seconds, frequency);
    }

    /// Returns the memory that the key and its value take, in bytes, if the key exists.
    pub fn memory_bytes(&mut self, key: &[u8]) -> Option<u64> {
        self.peek(key).map(EntryRef::memory_bytes)
    }

    /// Returns the value and the deadline of a key of any type, for [`put_cloned`](Self::put_cloned). A large value is shared,
    /// not copied.
    pub fn cloned(&mut self, key: &[u8]) -> Option<(OwnedValue, Expiry)> {
        let entry = self.entry(key)?;
        let cloned = match (entry.shared_value(), entry.value()) {
            (Some(shared), _) => OwnedValue::Shared(Arc::clone(shared)),
            (None, Value::String(value)) => OwnedValue::Copied(value.to_vec()),
            (None, value) => OwnedValue::Collection(value.collection()?),
        };
        Some((cloned, entry.expires_at().into()))
    }

    /// Sets the key to a value that [`cloned`](Self::cloned) has returned.
    pub fn put_cloned(&mut self, key: &[u8], value: OwnedValue, expiry: Expiry) {
        match value {
            OwnedValue::Shared(value) => self.put_shared(key, value, expiry),
            OwnedValue::Copied(value) => self.put(key, &value, expiry),
            OwnedValue::Collection(value) => self.put_collection(key, value, expiry),
        }
    }

    /// Sets the key like [`put_cloned`](Self::put_cloned), to what was cloned from `source`. That key must still be unchanged: in its
    /// slot, replicas copy a large value themselves.
    pub fn put_copy(&mut self, source: (Db, &[u8]), key: &[u8], value: OwnedValue, expiry: Expiry) {
        let now = self.now;
        let db = self.db;
        let slot = self.index(key);
        let deadline = expiry.deadline();
        let is_same_slot = source.0.slot_of(source.1) == db.slot_of(key);
        let entries = &mut self.locked[slot];
        match value {
            OwnedValue::Shared(value) if is_same_slot => {
                entries
                    .put_copy(source, db, key, |it| it.put_shared(now, db, key, value, deadline));
            }
            OwnedValue::Collection(value) if is_same_slot => {
                entries.put_copy(source, db, key, |it| {
                    it.put_collection(now, db, key, value, deadline)
                });
            }
            value => self.put_cloned(key, value, expiry),
        }
    }

    /// Reads a hash, list, set, sorted set or stream; `None` when there is no such key.
    ///
    /// # Errors
    /// When the key holds something else.
    #[inline]
    pub fn view<T: Collection>(&mut self, key: &[u8]) -> Result<Option<T::View<'_>>, Error> {
        let Some(entry) = self.entry(key) else { return Ok(None) };
        entry.value().view::<T>().map(Some).ok_or(Error::WrongType)
    }

    /// Returns a collection that does not borrow the slot, empty when there is no such key: large ones share their pages, small
    /// ones are copied.
    ///
    /// # Errors
    /// When the key holds something else.
    pub fn owned<T: Collection>(&mut self, key: &[u8]) -> Result<T, Error> {
        let Some(entry) = self.entry(key) else { return Ok(T::default()) };
        let collection = entry.value().collection().ok_or(Error::WrongType)?;
        T::of(&collection).cloned().ok_or(Error::WrongType)
    }

    /// Opens a hash, list, set, sorted set or stream for changes, an empty one when there is no such key. Changes are recorded
    /// for slot migration, and a key that is left without members is removed.
    ///
    /// # Errors
    /// When the key holds something else.
    #[inline]
    pub fn edit<'e, T: Collection>(
        &'e mut self,
        key: &'e [u8],
    ) -> Result<CollectionEditor<'e, 'a, T>, Error> {
        let slot = self.index(key);
        self.locked[slot].edit(self.now, self.db, key).map_err(|WrongType| Error::WrongType)
    }

    /// Sets the key to a value with members, whatever it held before. Without members, or with a deadline that has passed, the
    /// key is removed.
    pub fn put_collection(&mut self, key: &[u8], value: impl Into<AnyCollection>, expiry: Expiry) {
        if expiry.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.remove(key);
            return;
        }
        let slot = self.index(key);
        self.locked[slot].put_collection(self.now, self.db, key, value.into(), expiry.deadline());
    }

    /// Sets the key to a shared string, without copying it. A deadline that has passed removes the key instead.
    pub fn put_shared(&mut self, key: &[u8], value: Arc<Vec<u8>>, expiry: Expiry) {
        if expiry.deadline().is_some_and(|deadline| deadline <= self.now) {
            self.remove(key);
            return;
        }
        let slot = self.index(key);
        self.locked[slot].put_shared(self.now, self.db, key, value, expiry.deadline());
    }

    /// Sets the key to a string, whatever it held before. A deadline that has passed removes it instead.
    pub fn put(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        let index = self.index(key);
        match expiry {
            Expiry::At(deadline) if deadline <= self.now => {
                self.locked[index].remove(self.now, self.db, key);
            }
            _ => self.locked[index].put(self.now, self.db, key, value, expiry.deadline()),
        }
    }

    /// Sets the key to an argument. One that has a buffer of its own is kept, not copied.
    #[inline(always)]
    pub fn put_arg(&mut self, key: &[u8], args: Args<'_>, index: usize, expiry: Expiry) {
        match args.shared(index) {
            Some(value) => self.put_shared(key, Arc::clone(value), expiry),
            None => self.put(key, args.at(index), expiry),
        }
    }

    /// Appends to a string, which is created when there is none. Returns the new length in bytes.
    /// The caller has made sure that the key holds a string or nothing.
    pub fn append(&mut self, key: &[u8], suffix: &[u8]) -> usize {
        let index = self.index(key);
        self.locked[index].append(self.now, self.db, key, suffix)
    }

    /// Overwrites a part of a string, from `offset` on. Returns false when the string is too short, or there is none. The
    /// caller has made sure that the key holds a string or nothing.
    pub fn write_at(&mut self, key: &[u8], offset: usize, part: &[u8]) -> bool {
        let index = self.index(key);
        self.locked[index].write_at(self.now, self.db, key, offset, part)
    }

    /// Removes the key. Returns false when there was none.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let index = self.index(key);
        self.locked[index].remove(self.now, self.db, key)
    }

    /// Sets the key's deadline, which must be in the future. Returns false when there is no such key.
    pub fn set_expiry(&mut self, key: &[u8], deadline: UnixMillis) -> bool {
        debug_assert!(deadline > self.now, "a deadline in the past is a removal");
        let index = self.index(key);
        self.locked[index].set_expiry(self.now, self.db, key, deadline)
    }

    /// Removes the key's deadline. Returns false when there is no such key, or no deadline.
    pub fn clear_expiry(&mut self, key: &[u8]) -> bool {
        let index = self.index(key);
        self.locked[index].clear_expiry(self.now, self.db, key)
    }

    /// Returns the live entry of a key and marks it as used; counts the hit or miss.
    #[inline]
    fn entry(&mut self, key: &[u8]) -> Option<EntryRef<'_>> {
        self.look_up(key, Entries::get)
    }

    /// Returns the live entry of a key without marking it as used; counts the hit or miss. Its value may be compressed.
    fn peek(&mut self, key: &[u8]) -> Option<EntryRef<'_>> {
        self.look_up(key, Entries::peek)
    }

    /// Returns what `find` returns for the key in its slot, and counts the hit or miss.
    #[inline(always)]
    fn look_up<'e>(
        &'e mut self,
        key: &[u8],
        find: impl FnOnce(&'e mut Entries<'a>, UnixMillis, Db, &[u8]) -> Option<EntryRef<'e>>,
    ) -> Option<EntryRef<'e>> {
        let db = self.db;
        let index = self.index(key);
        let entry = find(&mut self.locked[index], self.now, db, key);
        match entry {
            Some(_) => self.hits += 1,
            None => missed(&mut self.misses, &mut self.events, db, key),
        }
        entry
    }

    /// Returns the index of the key's slot among the locked ones. With one slot, the common case, the key is not hashed.
    #[inline]
    fn index(&self, key: &[u8]) -> usize {
        match self.locked.len() {
            1 => {
                debug_assert_eq!(self.db.slot_of(key), self.locked[0].slot());
                0
            }
            _ => self.index_of_many(key),
        }
    }

    fn index_of_many(&self, key: &[u8]) -> usize {
        let slot = self.db.slot_of(key);
        self.locked
            .binary_search_by_key(&slot, Entries::slot)
            .unwrap_or_else(|_| panic!("slot {slot} of a key of the command is not locked"))
    }
}

/// Counts a lookup that has found nothing.
fn missed(misses: &mut u32, events: &mut Option<Box<EventCollector>>, db: Db, key: &[u8]) {
    *misses += 1;
    if let Some(events) = events {
        events.miss(db, key);
    }
}
