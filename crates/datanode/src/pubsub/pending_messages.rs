//! Tracks whether a replicated write has messages that have not reached the subscribers on other nodes.
//!
//! Such messages are called *pending*. Each frame of a replication stream says whether any are. If the owner then fails, its replicas
//! know that the write has survived without its messages, and they close the subscribers that may have missed one.
//!
//! A message is pending in two stages: first under a [`PendingMessagesGuard`], and then by its number until it is delivered.
//! The stages overlap, so a sender finds it in at least one. `tests/interleavings.rs` checks this file with loom.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::sync::AtomicU64;

/// The messages of a node that may not have reached their subscribers. The broker numbers messages from 1 as it publishes them.
#[derive(Debug, Default)]
pub(crate) struct PendingMessages {
    /// The number of [`PendingMessagesGuard`]s.
    guards: Arc<AtomicU64>,
    /// The highest number that a message of a command got when it was published or discarded.
    published: AtomicU64,
    /// The messages up to this number are known to have reached their subscribers.
    delivered: AtomicU64,
}

/// Marks messages as pending before they have a number. Drop it only after they were published or discarded.
#[derive(Debug)]
pub(crate) struct PendingMessagesGuard(Arc<AtomicU64>);

impl Drop for PendingMessagesGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl PendingMessages {
    /// Marks messages as pending. Call this before their write enters a replication stream, so that no record overtakes the mark.
    pub(crate) fn guard(&self) -> PendingMessagesGuard {
        self.guards.fetch_add(1, SeqCst);
        PendingMessagesGuard(Arc::clone(&self.guards))
    }

    /// Notes the number of a message that was published or discarded.
    pub(crate) fn note_published(&self, number: u64) {
        self.published.fetch_max(number, SeqCst);
    }

    /// Returns the highest number of a message that was published or discarded.
    pub(crate) fn last_published(&self) -> u64 {
        self.published.load(SeqCst)
    }

    /// Returns whether any message may be pending. `has_delivered` tells whether the messages up to a number have arrived.
    pub(crate) fn any(&self, has_delivered: impl FnOnce(u64) -> bool) -> bool {
        // The guards are read first. A guard is dropped after its messages have got their numbers, so the next load sees those.
        if self.guards.load(SeqCst) > 0 {
            return true;
        }
        let published = self.last_published();
        if published > self.delivered.load(SeqCst) {
            if !has_delivered(published) {
                return true;
            }
            self.delivered.fetch_max(published, SeqCst);
        }
        false
    }
}
