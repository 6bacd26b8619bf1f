//! Keyspace notifications: publishes events of keys to the subscribers of all nodes.
//!
//! The owner of a key publishes its events while the slot is locked, so that they stay in order. From there on they are
//! messages like those of PUBLISH.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16};

use annulet_commands::{EventClass, EventClasses, EventCollector, KeyEvent};
use annulet_store::{Db, Entries};

use super::pubsub::{DeliveryScope, PubSubBroker, Publication};

/// Which events are published, and where.
#[derive(Debug)]
pub(crate) struct KeyEvents {
    classes: AtomicU16,
    /// Whether any events are published with these classes.
    is_on: AtomicBool,
    channels: Arc<PubSubBroker>,
}

impl KeyEvents {
    /// Returns the state in which no events are published.
    pub(crate) fn new(channels: Arc<PubSubBroker>) -> Self {
        Self { classes: AtomicU16::default(), is_on: AtomicBool::default(), channels }
    }

    /// Returns whether any events are published.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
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

    /// Queues events for their subscribers. The slots of their keys must be locked.
    pub(crate) fn queue(&self, events: Vec<KeyEvent>) {
        let classes = self.classes();
        for KeyEvent { db, name, key } in events {
            let audience = if db.is_unsharded() {
                DeliveryScope::UnshardedEvent
            } else {
                DeliveryScope::ShardedEvent
            };
            let publish = |prefix: &str, channel: &[u8], text: &[u8]| {
                let channel = [format!("{prefix}@{db}__:").as_bytes(), channel].concat();
                self.channels.publish(Publication { audience, channel, text: text.to_vec() });
            };
            if classes.contains(EventClass::Keyspace) {
                publish("__keyspace", &key, name.as_bytes());
            }
            if classes.contains(EventClass::Keyevent) {
                publish("__keyevent", name.as_bytes(), &key);
            }
        }
    }

    /// Removes expired keys from a locked slot with `remove`, and queues their events.
    pub(crate) fn expire(&self, entries: &mut Entries<'_>, remove: impl FnOnce(&mut Entries<'_>)) {
        if !self.is_on() {
            return remove(entries);
        }
        if !entries.collects_changes() {
            entries.collect_changes(true);
        }
        remove(entries);
        let mut events = self.collect();
        events.add_expired(entries.take_changes());
        self.queue(events.list);
    }

    /// Queues the events of keys that were evicted.
    pub(crate) fn queue_evicted<'k>(&self, keys: impl Iterator<Item = (Db, &'k [u8])>) {
        if self.is_on() {
            let mut events = self.collect();
            keys.for_each(|(db, key)| events.add(EventClass::Evicted, db, "evicted", key));
            self.queue(events.list);
        }
    }
}
