//! The *workspace* of an interactive transaction in one slot: its key locks, and the writes that it has not committed yet.
//!
//! Each command of such a transaction runs [on trial](Entries::begin_trial). Before the command, the *drafts* of its keys are installed, so
//! that it sees the earlier writes of its transaction. After the command they are saved again, and the rollback restores the slot.
//!
//! A workspace is only in the owner's memory. It may be dropped at any time, because its transaction can commit only while it exists.

use std::collections::BTreeMap;

use crate::entry::Entry;
use crate::log::{CommitAttempt, Effect, KeyLock, KeyLocks, LedgerRecord};
use crate::primitives::{Db, UnixMillis};
use crate::slot::Entries;
use crate::slot::undo::WriteKind;

/// A draft keeps about this many bytes of effects. More would make each command replay too much.
const REPLAYED_BYTES_MAX: usize = 512;

/// A workspace with more locks than this asks for the whole slot, so that a further lock takes constant time.
const LOCKS_MAX: usize = 1024;

/// The memory of a draft besides its key and its content, in bytes.
const DRAFT_BYTES: usize = 96;

/// The locks and the uncommitted writes of one attempt in one slot.
pub struct Workspace {
    /// The intent that the workspace becomes.
    pub record: LedgerRecord,
    /// The time at which all commands of the workspace see its keys.
    pub now: UnixMillis,
    /// Whether `now` is the time of the whole transaction, so that later deadlines do not matter.
    pub has_fixed_time: bool,
    /// The earliest [noted](Self::note_deadline) deadline.
    first_deadline: Option<UnixMillis>,
    /// When its latest command ran, in milliseconds since boot.
    pub used_ms: u64,
    drafts: BTreeMap<(Db, Box<[u8]>), Draft>,
    /// The keys whose drafts are in the slot's table until they are [saved](Self::save).
    installed: Vec<(Db, Box<[u8]>)>,
    /// Roughly the memory of the drafts, in bytes.
    draft_bytes: usize,
}

/// The state of a key after the writes of a transaction.
enum Draft {
    /// The encoded effects of a few small writes. Replaying them copies nothing of a large value.
    Effects(Vec<u8>),
    /// The entry, or `None` if the key is removed. A large value shares what it has in common with the original.
    Entry(Option<Entry>),
}

impl Workspace {
    /// Creates a workspace without locks.
    pub fn new(attempt: CommitAttempt, now: UnixMillis) -> Self {
        Self {
            record: LedgerRecord {
                attempt,
                is_slow: false,
                locks: KeyLocks::new(),
                payload: Vec::new(),
                effects: Vec::new(),
            },
            now,
            has_fixed_time: false,
            first_deadline: None,
            used_ms: 0,
            drafts: BTreeMap::new(),
            installed: Vec::new(),
            draft_bytes: 0,
        }
    }

    /// Reduces `wanted` to the locks that the workspace has yet to get.
    pub fn retain_missing(&self, wanted: &mut KeyLocks) {
        wanted.retain(|lock| !lock.is_covered_by(&self.record.locks));
        if self.record.locks.len() > LOCKS_MAX && !wanted.is_empty() {
            let is_exclusive = wanted.iter().any(|lock| lock.is_exclusive());
            *wanted = KeyLocks::from([KeyLock::new(None, is_exclusive)]);
        }
    }

    /// Adds locks that have no rival among the holders.
    pub fn add_locks(&mut self, locks: KeyLocks) {
        for lock in locks {
            if let Err(index) = self.record.locks.binary_search(&lock) {
                self.record.locks.insert(index, lock);
            }
        }
    }

    /// Notes when a key that the transaction uses, or a field of its hash, expires.
    pub fn note_deadline(&mut self, entries: &Entries<'_>, db: Db, key: &[u8]) {
        let entry = entries.find(db, key).and_then(|index| entries.tables.get(index));
        if let Some(entry) = entry.filter(|it| it.may_expire() && !it.is_expired(self.now)) {
            let deadlines = [self.first_deadline, entry.expires_at(), entry.next_field_deadline()];
            self.first_deadline = deadlines.into_iter().flatten().min();
        }
    }

    /// Returns whether a [noted](Self::note_deadline) deadline has passed, so that the commands have seen something that is gone by `now`.
    pub fn is_outdated(&self, now: UnixMillis) -> bool {
        !self.has_fixed_time && self.first_deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Gives a key in `entries`, which must be on trial, the state of its draft. Call it once for each key of the next command.
    ///
    /// With `lends`, the draft's entry is moved and not shared, so that a write copies nothing. The command must then either succeed or
    /// change nothing.
    pub fn install(&mut self, entries: &mut Entries<'_>, db: Db, key: &[u8], lends: bool) {
        let identity = (db, Box::from(key));
        match self.drafts.get_mut(&identity) {
            // Effects on a spilled value could not be replayed without the disk.
            None if entries.spilled(db, key).is_some() => self.installed.push(identity),
            None => {}
            Some(Draft::Effects(effects)) => {
                let recorded_bytes = entries.open_record_bytes();
                entries.apply_effects(effects, self.now);
                entries.output.record.iter_mut().for_each(|it| it.effects.truncate(recorded_bytes));
                entries.take_changes();
            }
            Some(Draft::Entry(entry)) => {
                entries.save_key(db, key, WriteKind::Replace);
                let location = entries.locate(db, key);
                match if lends { entry.take() } else { entry.clone() } {
                    Some(entry) => entries.set(location, entry),
                    None => location.bucket.into_iter().for_each(|it| entries.remove_at(it)),
                }
                self.installed.extend(lends.then_some(identity));
            }
        }
    }

    /// Ends a command, before its trial ends. With the `grown_bytes` of the entries, its writes become part of the workspace.
    pub fn save(&mut self, entries: &mut Entries<'_>, grown_bytes: Option<u64>) {
        let effects = if grown_bytes.is_some() { entries.trial_effects() } else { &[] };
        if effects.is_empty() {
            self.installed.retain(|identity| self.drafts.contains_key(identity));
        }
        self.draft_bytes += grown_bytes.unwrap_or(0) as usize;
        for effect in Effect::decode(effects).flatten() {
            let Some((db, key)) = effect.identity() else { continue };
            self.note_deadline(entries, db, key);
            let draft = self.drafts.entry((db, key.into())).or_insert_with(|| {
                self.draft_bytes += DRAFT_BYTES + key.len();
                Draft::Effects(Vec::new())
            });
            match draft {
                // A copy depends on the draft of its source.
                Draft::Effects(kept)
                    if kept.len() + effects.len() <= REPLAYED_BYTES_MAX
                        && !matches!(effect, Effect::Copy { .. }) =>
                {
                    effect.encode(kept)
                }
                _ => self.installed.push((db, key.into())),
            }
        }
        self.record.effects.extend_from_slice(effects);
        self.installed.sort_unstable();
        self.installed.dedup();
        for (db, key) in self.installed.drain(..) {
            // The undo log has to know the original, which a key with a lent or spilled value may still have.
            entries.save_key(db, &key, WriteKind::Replace);
            let entry = entries.find(db, &key).and_then(|index| entries.take(index));
            self.drafts.insert((db, key), Draft::Entry(entry));
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.record.memory_bytes() + self.draft_bytes
    }
}

#[cfg(test)]
mod tests;
