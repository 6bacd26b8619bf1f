//! Keyspace notifications: which events the changes of a command are.
//!
//! The store collects the changes of keys. After each command they become events, by the rule in the command's row:
//! commands do not report their changes themselves.

mod classes;
mod names;
mod rules;

use annulet_resp::Args;
use annulet_store::{ChangeKind, Db, KeyChange};

use crate::api::spec::Spec;

pub use classes::{EventClass, EventClasses};
pub(crate) use rules::{EventRule, MissRule};

/// An event of a key, as subscribers see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The database of the key.
    pub db: Db,
    /// The name of the event, such as `hset`.
    pub name: &'static str,
    /// The key.
    pub key: Box<[u8]>,
}

/// Collects the events of commands that run while their slots are locked.
#[derive(Debug)]
pub struct EventCollector {
    classes: EventClasses,
    /// Keys that were read and do not exist.
    misses: Vec<(Db, Box<[u8]>)>,
    /// Events that a command has reported itself, because they do not follow from the change of a key.
    reported: Vec<(EventClass, KeyEvent)>,
    /// The events of the classes that are on, in order.
    pub list: Vec<KeyEvent>,
    /// The changes that have become events, for clients in blocking commands and for client-side caches.
    pub changes: Vec<KeyChange>,
    /// Whether the database was flushed, which `changes` does not show.
    pub has_flushed: bool,
}

/// All changes of one key by one command.
struct ChangedKey<'a> {
    db: Db,
    key: &'a [u8],
    /// The key did not exist before.
    is_new: bool,
    /// The key was removed as a whole; false if its last member was.
    is_removed: bool,
    /// The key exists now.
    exists: bool,
}

impl EventCollector {
    /// Returns an empty collection of events of these classes.
    pub fn of(classes: EventClasses) -> Self {
        let (misses, reported, list, changes) = Default::default();
        Self { classes, misses, reported, list, changes, has_flushed: false }
    }

    /// Notes that a key was read and does not exist. Some commands look twice.
    pub(crate) fn miss(&mut self, db: Db, key: &[u8]) {
        if self.misses.last().is_none_or(|last| (last.0, &*last.1) != (db, key)) {
            self.misses.push((db, key.into()));
        }
    }

    /// Adds an event that follows those of the changes of the running command.
    pub(crate) fn report(&mut self, class: EventClass, db: Db, name: &'static str, key: &[u8]) {
        self.reported.push((class, KeyEvent { db, name, key: key.into() }));
    }

    /// Adds the events of keys that have expired, from changes that belong to no command.
    pub fn add_expired(&mut self, changes: Vec<KeyChange>) {
        for change in &changes {
            self.add_if_expired(change);
        }
        self.changes.extend(changes);
    }

    /// Adds the events of a command that has made these changes, each with whether its key exists now.
    pub(crate) fn add_changes(
        &mut self,
        spec: &Spec,
        args: Args<'_>,
        changes: Vec<(KeyChange, bool)>,
    ) {
        for (db, key) in std::mem::take(&mut self.misses) {
            if names::reports_miss(spec, args, &key) {
                self.add(EventClass::Miss, db, "keymiss", &key);
            }
        }
        let mut changed: Vec<ChangedKey<'_>> = Vec::new();
        for (change, exists) in &changes {
            if self.add_if_expired(change) {
                continue;
            }
            let KeyChange { db, key, kind } = change;
            let is_removed = *kind == ChangeKind::Removed;
            match changed.last_mut().filter(|last| last.db == *db && last.key == &**key) {
                Some(known) => known.is_removed = is_removed,
                None => {
                    let is_new = *kind == ChangeKind::Created;
                    changed.push(ChangedKey { db: *db, key, is_new, is_removed, exists: *exists });
                }
            }
        }
        names::add(self, spec, args, &changed);
        for (class, KeyEvent { db, name, key }) in std::mem::take(&mut self.reported) {
            self.add(class, db, name, &key);
        }
        self.changes.extend(changes.into_iter().map(|(change, _)| change));
    }

    /// Adds the event of a key or field that has expired. Returns false if the change is another one.
    fn add_if_expired(&mut self, KeyChange { db, key, kind }: &KeyChange) -> bool {
        match kind {
            ChangeKind::Expired => self.add(EventClass::Expired, *db, "expired", key),
            ChangeKind::FieldExpired => self.add(EventClass::Hash, *db, "hexpired", key),
            ChangeKind::LastFieldExpired => {
                self.add(EventClass::Hash, *db, "hexpired", key);
                self.add(EventClass::Generic, *db, "del", key);
            }
            ChangeKind::Created | ChangeKind::Changed | ChangeKind::Removed => return false,
        }
        true
    }

    /// Adds an event if its class is on.
    pub fn add(&mut self, class: EventClass, db: Db, name: &'static str, key: &[u8]) {
        if self.classes.contains(class) {
            self.list.push(KeyEvent { db, name, key: key.into() });
        }
    }
}
