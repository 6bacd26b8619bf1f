//! How the owner of keys publishes their changes for trackers.

use std::sync::atomic::Ordering::SeqCst;

use super::{KEYS_PER_LOCK_MAX, tagged};
use crate::pubsub::broker::{DeliveryScope, PubSubBroker, Publication};

/// A change of a key on this node.
pub(crate) struct ChangedKey<'a> {
    pub(crate) key: &'a [u8],
    /// The id of the tracker that has made the change; 0 if none has.
    pub(crate) writer: u64,
}

impl PubSubBroker {
    /// Publishes changes of keys. Returns a number for [`arrived`](Self::arrived); 0 if no other node needs them.
    ///
    /// They do not wait for replicas or the disk: an invalidation that comes early only makes a client read again.
    pub(crate) fn publish_changes<'k>(&self, changes: impl Iterator<Item = ChangedKey<'k>>) -> u64 {
        let mut last_key = None;
        let changes =
            changes.filter(|it| last_key.replace((it.key, it.writer)) != Some((it.key, it.writer)));
        self.publish_invalidations(changes.map(|ChangedKey { key, writer }| Publication {
            audience: DeliveryScope::KeyChange,
            channel: tagged(key),
            text: if writer == 0 { Vec::new() } else { writer.to_string().into_bytes() },
        }))
    }

    /// Publishes that a database was flushed. Returns a number like [`publish_changes`](Self::publish_changes).
    pub(crate) fn publish_flush(&self) -> u64 {
        let audience = DeliveryScope::InvalidateAll;
        self.publish_invalidations(std::iter::once(Publication {
            audience,
            channel: Vec::new(),
            text: Vec::new(),
        }))
    }

    fn publish_invalidations(&self, messages: impl Iterator<Item = Publication>) -> u64 {
        let mut messages = messages.peekable();
        let mut last = 0;
        while self.has_trackers() && messages.peek().is_some() {
            // One lock for many keys, so that a tracker in broadcast mode gets those of a command together.
            let mut state = self.state.lock();
            for message in messages.by_ref().take(KEYS_PER_LOCK_MAX) {
                last = last.max(self.publish_locked(&mut state, message).number);
            }
            state.broadcast();
            self.last_invalidation.fetch_max(last, SeqCst);
        }
        last
    }

    /// Returns the highest number that [`publish_changes`](Self::publish_changes) has returned.
    pub(crate) fn last_invalidation(&self) -> u64 {
        self.last_invalidation.load(SeqCst)
    }
}
