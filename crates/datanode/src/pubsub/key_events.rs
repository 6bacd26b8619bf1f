//! Keyspace notifications: publishes events of keys to the subscribers of all nodes.
//!
//! The owner of a key publishes its events while the slot is locked, so that they stay in order. From there on they are
//! messages like those of PUBLISH.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16};

use annulet_cluster::gate::Ticket;
use annulet_commands::{EventClass, EventClasses, EventCollector, KeyEvent};
use annulet_store::{ChangeKind, Db, Entries, KeyChange};

use super::PubSub;
use super::broker::tracking::ChangedKey;
use super::broker::{DeliveryScope, Publication};
use crate::state::slots::SlotLock;

/// Which events are published; by default none.
#[derive(Debug, Default)]
pub(crate) struct KeyEvents {
    classes: AtomicU16,
    /// Whether any events are published with these classes.
    is_on: AtomicBool,
}

impl KeyEvents {
    /// Returns whether any events are published.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// Returns whether evictions are published.
    pub(crate) fn has_evictions(&self) -> bool {
        self.is_on() && self.classes().contains(EventClass::Evicted)
    }

    /// Returns whether reads of missing keys are published.
    pub(crate) fn has_misses(&self) -> bool {
        self.classes().publishes_class(EventClass::Miss)
    }

    /// Returns the classes of events that are published.
    pub(crate) fn classes(&self) -> EventClasses {
        EventClasses::of_bits(self.classes.load(Relaxed))
    }

    /// Sets the classes of events that are published.
    pub(crate) fn set_classes(&self, classes: EventClasses) {
        self.classes.store(classes.bits(), Relaxed);
        self.is_on.store(classes.publishes(), Relaxed);
    }

    /// Returns an empty collection of events.
    pub(crate) fn collect(&self) -> Box<EventCollector> {
        Box::new(EventCollector::of(self.classes()))
    }

    /// Returns the messages that tell subscribers of these events.
    pub(crate) fn messages(&self, events: Vec<KeyEvent>) -> Vec<Publication> {
        let classes = self.classes();
        let mut messages = Vec::new();
        for KeyEvent { db, name, key } in events {
            let audience = DeliveryScope::KeyEvent;
            let mut add = |prefix: &str, channel: &[u8], text: &[u8]| {
                let channel = [format!("{prefix}@{db}__:").as_bytes(), channel].concat();
                messages.push(Publication { audience, channel, text: text.to_vec() });
            };
            if classes.contains(EventClass::Keyspace) {
                add("__keyspace", &key, name.as_bytes());
            }
            if classes.contains(EventClass::Keyevent) {
                add("__keyevent", name.as_bytes(), &key);
            }
        }
        messages
    }
}

impl PubSub {
    /// Returns whether changes of keys are published: as events, or for trackers.
    #[inline]
    pub(crate) fn publishes_changes(&self) -> bool {
        self.key_events.is_on() || self.broker.has_trackers()
    }

    /// Publishes changes for trackers. `writer` is the tracker whose command has made them, or 0. Returns the number of the last
    /// message for other nodes; 0 if none.
    pub(crate) fn invalidate(&self, changes: &[KeyChange], writer: u64) -> u64 {
        self.broker.publish_changes(changes.iter().map(|KeyChange { key, kind, .. }| {
            let is_write =
                matches!(kind, ChangeKind::Created | ChangeKind::Changed | ChangeKind::Removed);
            ChangedKey { key, writer: if is_write { writer } else { 0 } }
        }))
    }

    /// Removes expired keys from a locked slot with `remove`, and publishes their events.
    pub(crate) fn expire_keys(
        &self,
        guard: &mut SlotLock<'_>,
        remove: impl FnOnce(&mut Entries<'_>),
    ) {
        let mut entries = guard.entries();
        if !self.publishes_changes() {
            return remove(&mut entries);
        }
        if !entries.collects_changes() {
            entries.collect_changes(true);
        }
        remove(&mut entries);
        let mut events = self.key_events.collect();
        events.add_expired(entries.take_changes());
        self.invalidate(&events.changes, 0);
        if !events.list.is_empty() {
            let messages = self.key_events.messages(events.list);
            let mut ticket = Ticket::default();
            let mut pending = None;
            if guard.is_replicated() {
                pending = self.mark_pending(&messages);
            }
            if guard.has_change_records() {
                self.durability.add_to_ticket(guard, false, false, &mut ticket);
            }
            // A subscriber may count the keys as soon as it gets an event.
            guard.publish_counts();
            // No reply waits for these events.
            let _ = self.publish_after(ticket, std::iter::once(guard.slot()), messages, pending);
        }
    }

    /// Publishes the events and invalidations of keys that were evicted.
    pub(crate) fn publish_evicted<'k>(&self, keys: impl Iterator<Item = (Db, &'k [u8])> + Clone) {
        self.broker.publish_changes(keys.clone().map(|(_, key)| ChangedKey { key, writer: 0 }));
        if !self.key_events.has_evictions() {
            return;
        }
        let mut events = self.key_events.collect();
        let is_gating = self.durability.replication.is_gating();
        for (db, key) in keys {
            events.add(EventClass::Evicted, db, "evicted", key);
            let slot = db.slot_of(key);
            let messages = self.key_events.messages(std::mem::take(&mut events.list));
            let ticket = is_gating.then(|| self.durability.replication.slot_ticket(slot));
            let pending = ticket.as_ref().and_then(|_| self.mark_pending(&messages));
            // No reply waits for these events.
            let _ = self.publish_after(
                ticket.unwrap_or_default(),
                std::iter::once(slot),
                messages,
                pending,
            );
        }
    }
}
