//! Keyspace events and messages of scripts that wait at the reply gate, like the reply of their command.
//!
//! A write may survive although its reply fails, or its node does. So no held message is dropped without closing its subscribers.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::Poll;

use parking_lot::Mutex;

use super::{NotAcknowledged, ReplyBarrier};
use crate::state::node::Node;
use crate::state::pubsub::Publication;

/// Bytes of held messages above which writes to replicated slots wait.
const HELD_BYTES_MAX: usize = 32 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct HeldMessages {
    /// In the order of their commands.
    groups: Mutex<Vec<MessageGroup>>,
    /// Their memory. Written under the lock of `groups`.
    bytes: AtomicUsize,
    /// The highest number that one of them got when it was published.
    published: AtomicU64,
}

/// The messages of one command.
#[derive(Debug)]
struct MessageGroup {
    barrier: ReplyBarrier,
    messages: Vec<Publication>,
    bytes: usize,
    /// Whether other nodes were told to expect them.
    is_announced: bool,
}

impl HeldMessages {
    pub(super) fn is_full(&self) -> bool {
        self.bytes.load(SeqCst) >= HELD_BYTES_MAX
    }
}

impl Node {
    /// Publishes messages when a barrier has passed, and discards them if it fails. The messages of a slot stay in order if it is locked.
    pub(crate) fn publish_after(&self, barrier: ReplyBarrier, messages: Vec<Publication>) {
        let held = &self.replication.held_messages;
        if messages.is_empty() || barrier.is_empty() && held.bytes.load(SeqCst) == 0 {
            return messages.into_iter().for_each(|message| self.publish_held(message));
        }
        let bytes =
            messages.iter().map(|it| size_of_val(it) + it.channel.len() + it.text.len()).sum();
        let mut groups = held.groups.lock();
        // Under the lock of `groups`, like the end of the announcements.
        let is_announced = self.channels.announce(&messages);
        groups.push(MessageGroup { barrier, messages, bytes, is_announced });
        held.bytes.fetch_add(bytes, SeqCst);
        drop(groups);
        // An acknowledgement from now on finds the messages.
        if self.replication.check(barrier).is_ready() {
            self.release_messages();
        }
    }

    /// Publishes the held messages whose barriers have passed. Returns a number that is not below that of any such message.
    pub(crate) fn release_messages(&self) -> u64 {
        let held = &self.replication.held_messages;
        if held.bytes.load(SeqCst) > 0 {
            let (mut groups, was_full) = (held.groups.lock(), held.is_full());
            // From the last to the first: a barrier that passes meanwhile must not let a later message overtake an earlier one.
            let outcomes: Vec<_> =
                groups.iter().rev().map(|it| self.replication.check(it.barrier)).collect();
            let (mut outcomes, mut ends_announcement) = (outcomes.into_iter().rev(), false);
            groups.retain_mut(|group| {
                let Some(Poll::Ready(outcome)) = outcomes.next() else { return true };
                // Unlike a reply, a message can wait for an unresponsive replica. Its write stays if that returns or is removed.
                if outcome.is_err() && !self.replication.has_failed(group.barrier) {
                    return true;
                }
                match outcome {
                    Ok(()) => group.messages.drain(..).for_each(|it| self.publish_held(it)),
                    Err(_) => group.messages.iter().for_each(|it| self.channels.discard(it)),
                }
                ends_announcement |= group.is_announced;
                held.bytes.fetch_sub(group.bytes, SeqCst);
                false
            });
            if ends_announcement && !groups.iter().any(|group| group.is_announced) {
                self.channels.end_announcements();
            }
            if was_full && !held.is_full() {
                self.changed();
            }
        }
        held.published.load(SeqCst)
    }

    fn publish_held(&self, message: Publication) {
        self.replication
            .held_messages
            .published
            .fetch_max(self.channels.publish(message).number, SeqCst);
    }

    /// Lets the messages and replies go on whose barriers have passed or failed. To be called after each change that can cause that.
    pub(crate) fn open_gate(&self) {
        self.release_messages();
        self.replication.wake_waiters();
    }

    /// Waits until a reply may be sent: its barrier has passed, and the messages of its command have reached all nodes, through any of
    /// which the client may publish next. `published` is from the command's report.
    pub(crate) async fn until_sendable(
        &self,
        barrier: ReplyBarrier,
        published: u64,
    ) -> Result<(), NotAcknowledged> {
        self.replication.pass(barrier).await?;
        if published > 0 {
            self.channels.arrived(self.resolve_published(published)).await;
        }
        Ok(())
    }

    /// Returns the number of the last message of a command whose barrier has passed, from that in its report.
    pub(crate) fn resolve_published(&self, published: u64) -> u64 {
        if published == PUBLISHED_LATER { self.release_messages() } else { published }
    }
}

/// Stands for the number of a command's last message while that is held.
pub(crate) const PUBLISHED_LATER: u64 = u64::MAX;
