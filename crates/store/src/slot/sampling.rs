//! Reports what commands do to a small share of all keys, which are selected by their hash.
//!
//! Each lookup compares the hash that it has computed anyway with a limit, and sets a flag if the key is sampled. After a command that
//! has set the flag, the caller [reports](Entries::report_sampled) the command's keys. Another thread takes the events in rounds.
//!
//! No command waits here. An event is dropped if the queue is full or locked, or if its key has had too many events in this round.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering::Relaxed};

use crate::entry::EntryRef;
use crate::primitives::{Db, UnixMillis};
use crate::slot::Entries;

/// The most events of one round.
const EVENTS_MAX: usize = 4096;
/// Sampled keys are divided into this many groups by their hash.
const GROUPS: usize = 2048;
/// The most events of one group in one round. So a hot key is no more expensive in the sample than outside of it.
const GROUP_EVENTS_MAX: u8 = 8;
/// The bytes of a key that an event keeps. A longer key has one byte more, which shows that it was cut.
pub const SAMPLED_KEY_BYTES_MAX: usize = 96;

/// How a command has used a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyUse {
    /// A command has read the key.
    Read,
    /// A command may have changed the key. A key that is missing afterwards counts as deleted only if the command has removed a key, as
    /// EXPIRE with a time in the past does.
    Write,
    /// A command may have changed or removed the key.
    Removal,
}

/// The size and the deadline of a key that exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// The reply of MEMORY USAGE.
    pub bytes: u64,
    /// The deadline, if the key has one.
    pub expires_at: Option<UnixMillis>,
}

/// One use of a sampled key.
#[derive(Clone, Debug)]
pub struct KeyEvent {
    /// The hash of the key and its database.
    pub hash: u64,
    /// The database of the key.
    pub db: Db,
    /// The time of the command.
    pub at: UnixMillis,
    /// Whether the command only reads.
    pub is_read: bool,
    /// The key after the command; `None` if it does not exist.
    pub state: Option<KeyState>,
    /// The beginning of the key if a read has missed it. Empty in all other events.
    pub missed_key: Box<[u8]>,
}

/// Selects the sampled keys of a keyspace, and queues their events.
#[derive(Debug)]
pub struct KeySampler {
    /// Keys with a lower [rank](Self::rank) are sampled.
    rank_limit: AtomicU32,
    group_events: [AtomicU8; GROUPS],
    events: Mutex<Vec<KeyEvent>>,
    /// One bit for the [code](Db::code) of each database that was flushed in this round.
    flushed: AtomicU32,
}

impl Default for KeySampler {
    /// Returns a sampler that selects no key.
    fn default() -> Self {
        Self {
            rank_limit: AtomicU32::new(0),
            group_events: [const { AtomicU8::new(0) }; GROUPS],
            events: Mutex::default(),
            flushed: AtomicU32::new(0),
        }
    }
}

impl KeySampler {
    /// Returns the bits of a hash that decide whether its key is sampled. They are independent of the key's slot and group.
    #[inline]
    pub fn rank(hash: u64) -> u32 {
        (hash >> GROUPS.ilog2()) as u32
    }

    /// Ends a round, and samples the keys below `rank_limit` from now on. Returns the events of the round, and one bit for the
    /// [code](Db::code) of each database that was flushed.
    pub fn end_round(&self, rank_limit: u32) -> (Vec<KeyEvent>, u32) {
        let events = self.events.lock().map(|mut it| std::mem::take(&mut *it)).unwrap_or_default();
        events.iter().for_each(|event| self.group_events(event.hash).store(0, Relaxed));
        if self.rank_limit.load(Relaxed) != rank_limit {
            self.rank_limit.store(rank_limit, Relaxed);
        }
        (events, self.flushed.swap(0, Relaxed))
    }

    /// Returns whether a use of the key with this hash should be reported.
    #[inline]
    pub(crate) fn wants(&self, hash: u64) -> bool {
        Self::rank(hash) < self.rank_limit.load(Relaxed)
            && self.group_events(hash).load(Relaxed) < GROUP_EVENTS_MAX
    }

    /// Notes that one database is flushed, or all.
    pub(crate) fn note_flush(&self, db: Option<Db>) {
        self.flushed.fetch_or(db.map_or(u32::MAX, |db| 1 << db.code()), Relaxed);
    }

    fn group_events(&self, hash: u64) -> &AtomicU8 {
        &self.group_events[hash as usize % GROUPS]
    }

    fn push(&self, event: KeyEvent) {
        if let Ok(mut events) = self.events.try_lock()
            && events.len() < EVENTS_MAX
        {
            self.group_events(event.hash).fetch_add(1, Relaxed);
            events.push(event);
        }
    }
}

impl Entries<'_> {
    /// Returns whether a sampled key was looked up since the slot was locked, or since [`Self::clear_sampled_key`].
    #[inline]
    pub fn has_sampled_key(&self) -> bool {
        self.output.has_sampled_key.get()
    }

    /// Clears the flag of [`Self::has_sampled_key`].
    pub fn clear_sampled_key(&self) {
        self.output.has_sampled_key.set(false);
        self.output.has_removed_key.set(false);
    }

    /// Reports that a command has used `key`, if that key is sampled.
    pub fn report_sampled(&self, now: UnixMillis, db: Db, key: &[u8], usage: KeyUse) {
        let hash = self.hash.of(self.slot, db, key);
        if !self.shared.sampler.wants(hash) {
            return;
        }
        let state = self.state_at(now, self.tables.find(hash, db, key));
        let missed_key = match (state, usage) {
            (None, KeyUse::Write) if !self.output.has_removed_key.get() => return,
            (None, KeyUse::Read) => key[..key.len().min(SAMPLED_KEY_BYTES_MAX + 1)].into(),
            _ => Box::default(),
        };
        let is_read = usage == KeyUse::Read;
        self.shared.sampler.push(KeyEvent { hash, db, at: now, is_read, state, missed_key });
    }

    /// Returns whether `key` exists. It never expires the key, and may therefore be called on a frozen slot too.
    pub fn contains(&self, now: UnixMillis, db: Db, key: &[u8]) -> bool {
        self.state_at(now, self.find(db, key)).is_some()
    }

    fn state_at(&self, now: UnixMillis, bucket: Option<usize>) -> Option<KeyState> {
        let entry = self.tables.get(bucket?).filter(|entry| !entry.is_expired(now))?;
        Some(KeyState {
            bytes: EntryRef::new(entry).memory_bytes(),
            expires_at: entry.expires_at(),
        })
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::Slot;

    use super::*;
    use crate::keyspace::Keyspace;

    #[test]
    fn a_write_reports_a_missing_key_only_if_it_has_removed_it() {
        let now = UnixMillis(1000);
        let db = Db::default();
        let keyspace = Keyspace::new(0x5eed, |_| ());
        keyspace.sampler().end_round(u32::MAX);
        let mut guard = keyspace.lock(Slot::of_key(b"key"));
        let mut entries = guard.entries();
        entries.put(now, db, b"key", b"value", None);
        for expected_events in [1, 0] {
            entries.remove(now, db, b"key");
            entries.report_sampled(now, db, b"key", KeyUse::Write);
            entries.clear_sampled_key();
            assert_eq!(keyspace.sampler().end_round(u32::MAX).0.len(), expected_events);
        }
    }

    #[test]
    fn a_hot_key_has_few_events_in_each_round() {
        let now = UnixMillis(1000);
        let db = Db::default();
        let keyspace = Keyspace::new(0x5eed, |_| ());
        keyspace.sampler().end_round(u32::MAX);
        let read = || {
            let mut guard = keyspace.lock(Slot::of_key(b"hot"));
            let mut entries = guard.entries();
            entries.get(now, db, b"hot");
            let is_flagged = entries.has_sampled_key();
            entries.report_sampled(now, db, b"hot", KeyUse::Read);
            is_flagged
        };
        for _ in 0..2 {
            assert_eq!((0..1000).filter(|_| read()).count(), GROUP_EVENTS_MAX.into());
            let (events, _) = keyspace.sampler().end_round(u32::MAX);
            assert_eq!(events.len(), GROUP_EVENTS_MAX.into());
            assert_eq!(&*events[0].missed_key, b"hot");
        }
    }
}
