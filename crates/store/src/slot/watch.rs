//! Observes the changes of keys: for WATCH, blocking commands and keyspace notifications.
//!
//! WATCH registers a [`WatchToken`] for a key in the key's slot, and a change of the key removes its watchers. So a key is
//! unchanged exactly if the watcher is still registered. Registrations migrate with their slot; when a slot is lost
//! with its node, all its keys count as changed.
//!
//! A registration does not expire, because a slow client would then be aborted although nothing has changed.

use std::collections::BTreeMap;

use crate::primitives::{Db, UnixMillis};
use crate::slot::Entries;

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChange {
    /// The database of the key.
    pub db: Db,
    /// The key.
    pub key: Box<[u8]>,
    /// What happened to the key.
    pub kind: ChangeKind,
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key did not exist and was given a value.
    Created,
    /// The key's value or deadline was changed. A collection without members ceases to exist.
    Changed,
    /// The key was removed by a command, or to free memory.
    Removed,
    /// The key was removed because its deadline had passed.
    Expired,
    /// A field of its hash was removed because the field's deadline had passed.
    FieldExpired,
    /// The last field of its hash was removed because the field's deadline had passed.
    LastFieldExpired,
}

/// Identifies one WATCH request in the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchToken {
    /// The node to which the client is connected.
    pub node: u64,
    /// A number that is unique on that node.
    pub number: u64,
}

impl WatchToken {
    /// Length of the encoded form in bytes. Its last byte is reserved.
    const BYTES: usize = 17;

    /// Returns the form in which nodes exchange the watcher.
    pub fn encode(self) -> Vec<u8> {
        [&self.node.to_le_bytes()[..], &self.number.to_le_bytes(), &[0]].concat()
    }

    /// Reads the result of [`encode`](Self::encode); `None` for bytes of another length.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[node, number], &[_]) = bytes.as_chunks() else { return None };
        let node = u64::from_le_bytes(node);
        let number = u64::from_le_bytes(number);
        Some(Self { node, number })
    }
}

/// The watchers of the unchanged keys of one slot. No map or list in it is empty.
pub(crate) type WatchedKeys = BTreeMap<Db, BTreeMap<Box<[u8]>, Vec<WatchToken>>>;

impl Entries<'_> {
    /// Starts or stops collecting the changes of keys.
    pub fn collect_changes(&mut self, is_on: bool) {
        self.metadata.set_changed(is_on.then(Vec::new));
    }

    /// Returns whether the changes of keys are collected.
    #[inline]
    pub fn collects_changes(&mut self) -> bool {
        !self.metadata.is_unobserved() && self.metadata.changed_mut().is_some()
    }

    /// Returns the changes of keys since the last call, in order, if they are collected.
    #[inline]
    pub fn take_changes(&mut self) -> Vec<KeyChange> {
        match self.metadata.is_unobserved() {
            true => Vec::new(),
            false => self.metadata.changed_mut().map(std::mem::take).unwrap_or_default(),
        }
    }

    /// Registers a watcher of a key, until the key changes or [`unwatch`](Self::unwatch) is called.
    pub fn watch(&mut self, now: UnixMillis, db: Db, key: &[u8], watcher: WatchToken) {
        // A key that has expired by now must not count as changed later.
        self.live(now, db, key);
        self.add_watchers(db, key, vec![watcher]);
    }

    /// Returns whether the key is unchanged since [`watch`](Self::watch) registered the watcher.
    pub fn is_unchanged(
        &mut self,
        now: UnixMillis,
        db: Db,
        key: &[u8],
        watcher: WatchToken,
    ) -> bool {
        // For WATCH, a key that has expired meanwhile has changed.
        self.live(now, db, key);
        let watchers = self.metadata.watched_mut().and_then(|watched| watched.get(&db)?.get(key));
        watchers.is_some_and(|watchers| watchers.contains(&watcher))
    }

    /// Removes a watcher of a key.
    pub fn unwatch(&mut self, db: Db, key: &[u8], watcher: WatchToken) {
        let mut watchers = self.take_watchers(db, key);
        watchers.retain(|other| *other != watcher);
        self.add_watchers(db, key, watchers);
    }

    /// Removes the watchers of a [node](WatchToken::node) that has left the cluster.
    pub fn unwatch_node(&mut self, node: u64) {
        self.retain_watchers(|_, _, _, watcher| watcher.node != node);
    }

    /// Removes all watchers of one database, so that their transactions fail.
    pub fn unwatch_database(&mut self, db: Db) {
        if self.metadata.watched_mut().is_some_and(|watched| watched.contains_key(&db)) {
            self.retain_watchers(|_, watched_db, _, _| watched_db != db);
        }
    }

    /// Removes the watchers of the keys that a flush of one database, or of all, is about to delete.
    pub(crate) fn note_flush(&mut self, flushed: Option<Db>) {
        self.retain_watchers(|entries, db, key, _| {
            flushed.is_some_and(|flushed| flushed != db) || entries.find(db, key).is_none()
        });
    }

    pub(super) fn retain_watchers(&mut self, keep: impl Fn(&Self, Db, &[u8], WatchToken) -> bool) {
        let Some(watched) = self.metadata.watched_mut().map(std::mem::take) else { return };
        self.metadata.set_watched(None);
        for (db, keys) in watched {
            for (key, mut watchers) in keys {
                self.save_watchers(db, &key, &watchers);
                watchers.retain(|watcher| keep(self, db, &key, *watcher));
                self.add_watchers(db, &key, watchers);
            }
        }
    }

    /// Registers watchers of a key that is unchanged for them.
    pub fn add_watchers(&mut self, db: Db, key: &[u8], watchers: Vec<WatchToken>) {
        if watchers.is_empty() {
            return;
        }
        if self.metadata.has_undo() {
            let old = self.metadata.watched_mut().and_then(|watched| watched.get(&db)?.get(key));
            let old = old.cloned().unwrap_or_default();
            self.save_watchers(db, key, &old);
        }
        if self.metadata.watched_mut().is_none() {
            self.metadata.set_watched(Some(WatchedKeys::new()));
        }
        if let Some(watched) = self.metadata.watched_mut() {
            watched.entry(db).or_default().entry(key.into()).or_default().extend(watchers);
        }
    }

    /// Calls `record` to log a change of a key that its watchers do not notice.
    pub(crate) fn record_unnoticed(&mut self, db: Db, key: &[u8], record: impl FnOnce(&mut Self)) {
        let watchers = self.take_watchers(db, key);
        record(self);
        self.add_watchers(db, key, watchers);
    }

    /// Removes and returns the watchers of a key. Writes to a slot without watchers cost nothing more.
    pub(crate) fn take_watchers(&mut self, db: Db, key: &[u8]) -> Vec<WatchToken> {
        let Some(watched) = self.metadata.watched_mut() else { return Vec::new() };
        let Some(watchers) = watched.get_mut(&db).and_then(|keys| keys.remove(key)) else {
            return Vec::new();
        };
        watched.retain(|_, keys| !keys.is_empty());
        if watched.is_empty() {
            self.metadata.set_watched(None);
        }
        self.save_watchers(db, key, &watchers);
        watchers
    }

    /// Saves the watchers of a key before their first change, if an undo log is open.
    fn save_watchers(&mut self, db: Db, key: &[u8], watchers: &[WatchToken]) {
        if let Some(undo) = self.metadata.undo_mut() {
            undo.watchers.entry((db, key.into())).or_insert_with(|| watchers.to_vec());
        }
    }

    /// Appends the slot's watchers for its next owner: `[database u8][key length u32][key][watcher]` for each.
    pub fn export_watchers(&mut self, out: &mut Vec<u8>) {
        for (db, keys) in self.metadata.watched_mut().into_iter().flatten() {
            for (key, watchers) in keys {
                for watcher in watchers {
                    out.push(db.code());
                    out.extend_from_slice(&(key.len() as u32).to_le_bytes());
                    out.extend_from_slice(key);
                    out.extend_from_slice(&watcher.encode());
                }
            }
        }
    }

    /// Returns the watched keys of one database, each with its watchers.
    pub fn watchers(&mut self, db: Db) -> impl Iterator<Item = (&[u8], &[WatchToken])> {
        let keys = self.metadata.watched_mut().and_then(|watched| watched.get(&db));
        keys.into_iter().flatten().map(|(key, watchers)| (&key[..], &watchers[..]))
    }

    /// Removes all watchers, so that their transactions fail.
    pub fn clear_watchers(&mut self) {
        self.metadata.set_watched(None);
    }

    /// Registers the watchers from [`export_watchers`](Self::export_watchers); `None` if the bytes are malformed.
    pub fn import_watchers(&mut self, mut bytes: &[u8]) -> Option<()> {
        while let Some((&db, rest)) = bytes.split_first() {
            let (length, rest) = rest.split_first_chunk()?;
            let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            let (watcher, rest) = rest.split_at_checked(WatchToken::BYTES)?;
            self.add_watchers(Db::of_code(db)?, key, vec![WatchToken::decode(watcher)?]);
            bytes = rest;
        }
        Some(())
    }

    /// Sets the kind of the latest change, if changes are collected.
    pub(crate) fn set_latest_change_kind(&mut self, kind: ChangeKind) {
        if let Some(change) = self.metadata.changed_mut().and_then(|changed| changed.last_mut()) {
            change.kind = kind;
        }
    }

    /// Records a change of a key; `None` is a flush, which has [`note_flush`](Self::note_flush). Must be called before the
    /// change is carried out.
    pub(crate) fn note_change(&mut self, identity: Option<(Db, &[u8])>, kind: ChangeKind) {
        let Some((db, key)) = identity else { return };
        if self.collects_changes() {
            let is_new = kind == ChangeKind::Changed && self.find(db, key).is_none();
            let kind = if is_new { ChangeKind::Created } else { kind };
            if let Some(changed) = self.metadata.changed_mut() {
                changed.push(KeyChange { db, key: key.into(), kind });
            }
        }
        self.take_watchers(db, key);
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::Slot;

    use super::*;
    use crate::keyspace::Keyspace;
    use crate::value::{ScoredMembers, Set, SetEdit, SortedSet, SortedSetEdit};

    const NOW: UnixMillis = UnixMillis(1_000);

    fn watcher(node: u64) -> WatchToken {
        WatchToken { node, number: 1 }
    }

    /// Does what EXEC does with a watched key; returns whether the transaction runs.
    fn exec(entries: &mut Entries<'_>, db: Db, key: &[u8], watcher: WatchToken) -> bool {
        let is_unchanged = entries.is_unchanged(NOW, db, key, watcher);
        entries.unwatch(db, key, watcher);
        is_unchanged
    }

    fn with_database(test: impl FnOnce(&mut Entries<'_>, Db)) {
        let keyspace = Keyspace::new(1, |_| ());
        let db = Db::unsharded(0).unwrap();
        let mut guard = keyspace.lock(db.slot().unwrap());
        test(&mut guard.entries(), db);
        assert!(guard.entries().metadata.is_unobserved(), "no registration is left");
    }

    #[test]
    fn writes_to_other_keys_change_no_watched_key() {
        with_database(|entries, db| {
            (0..100).for_each(|key| entries.watch(NOW, db, &[key], watcher(1)));
            (0..20_000_u32).for_each(|key| entries.put(NOW, db, &key.to_le_bytes(), b"", None));
            entries.put(NOW, db, &[7], b"", None);
            entries.remove(NOW, db, &[7]);
            assert!((0..100).filter(|key| !exec(entries, db, &[*key], watcher(1))).eq([7]));
        });
    }

    #[test]
    fn watchers_of_one_key_are_independent() {
        with_database(|entries, db| {
            entries.watch(NOW, db, b"key", watcher(1));
            entries.put(NOW, db, b"key", b"", None);
            (2..=4).for_each(|node| entries.watch(NOW, db, b"key", watcher(node)));
            entries.unwatch_node(3);
            let unchanged = [1, 2, 3, 4].map(|it| exec(entries, db, b"key", watcher(it)));
            assert_eq!(unchanged, [false, true, false, true]);
        });
    }

    #[test]
    fn a_key_changes_by_expiring_after_watch_and_not_by_having_expired_before() {
        with_database(|entries, db| {
            let earlier = UnixMillis(1);
            for key in [&b"stale"[..], b"unread", b"read"] {
                entries.put(earlier, db, key, b"", Some(UnixMillis(500)));
                entries.watch(if key == b"stale" { NOW } else { earlier }, db, key, watcher(1));
            }
            assert!(entries.get(NOW, db, b"read").is_none());
            assert!(!entries.remove(NOW, db, b"stale"));
            let keys = [&b"stale"[..], b"unread", b"read"];
            assert_eq!(keys.map(|key| exec(entries, db, key, watcher(1))), [true, false, false]);
        });
    }

    #[test]
    fn a_flush_changes_only_the_keys_that_exist() {
        with_database(|entries, db| {
            entries.put(NOW, db, b"a", b"", None);
            [b"a", b"b"].iter().for_each(|key| entries.watch(NOW, db, *key, watcher(1)));
            drop(entries.flush(Some(db)));
            assert_eq!([b"a", b"b"].map(|key| exec(entries, db, key, watcher(1))), [false, true]);
        });
    }

    #[test]
    fn a_key_has_not_changed_when_a_member_was_added_that_it_had_or_removed_that_it_lacked() {
        let keyspace = Keyspace::new(1, |_| ());
        let db = Db::default();
        let key = b"{k}set";
        let scores = b"{k}scores";
        let mut guard = keyspace.lock(Slot::of_key(key));
        let mut entries = guard.entries();
        let mut change = |set_edit, score| {
            entries.edit::<Set>(NOW, db, key).unwrap().apply(set_edit);
            let pairs = [(score, &b"a"[..])];
            let members = ScoredMembers::Given(&pairs);
            entries.edit::<SortedSet>(NOW, db, scores).unwrap().apply(SortedSetEdit::Add(members));
            entries.sequence()
        };
        let before = change(SetEdit::Add(b"a"), 1.0);
        assert_eq!(change(SetEdit::Add(b"a"), 1.0), before);
        assert_eq!(change(SetEdit::Remove(b"b"), 1.0), before);
        assert_eq!(change(SetEdit::Add(b"b"), 2.0), before + 2);
    }
}
