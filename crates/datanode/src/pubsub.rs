//! Everything that a node pushes to its clients.
//!
//! The [`broker`] delivers messages to the subscribers on this node and on other nodes. PUBLISH, [keyspace events](key_events), the
//! invalidations of client tracking and the lines of [MONITOR](monitor) all go through it. The messages that a write causes are
//! [held](held_messages) until the write is as safe as its reply requires.

pub(crate) mod broker;
pub(crate) mod held_messages;
pub(crate) mod key_events;
pub(crate) mod monitor;
pub(crate) mod pending_messages;

use std::sync::Arc;

use annulet_resp::Reply;

use self::broker::PubSubBroker;
use self::held_messages::HeldMessages;
use self::key_events::KeyEvents;
use crate::durability::Durability;
use crate::state::buffer_budget::BufferBudget;
use crate::state::slots::LocalSlots;
use crate::state::topology::LocalTopology;
use crate::util::sync;

/// Everything that a node sends to subscribers: messages, keyspace events, invalidations and the lines of MONITOR.
pub(crate) struct PubSub {
    /// The subscribers of channels, and the messages for them.
    pub(crate) broker: Arc<PubSubBroker>,
    /// The keyspace events that are published.
    pub(crate) key_events: KeyEvents,
    held: HeldMessages,
    pub(crate) durability: Arc<Durability>,
    slots: Arc<LocalSlots>,
    topology: Arc<LocalTopology>,
    budget: Arc<BufferBudget>,
}

impl PubSub {
    pub(crate) fn new(
        durability: Arc<Durability>,
        slots: Arc<LocalSlots>,
        topology: Arc<LocalTopology>,
        budget: Arc<BufferBudget>,
    ) -> Self {
        Self {
            broker: Arc::new(PubSubBroker::new(Arc::clone(&budget))),
            key_events: KeyEvents::default(),
            held: HeldMessages::default(),
            durability,
            slots,
            topology,
            budget,
        }
    }

    /// Returns whether commands that may publish have to wait for subscribers or for replicas.
    #[inline]
    pub(crate) fn is_publishing_paused(&self) -> bool {
        self.broker.is_full() || self.holds_too_many_messages()
    }
}

/// Writes the confirmation that one subscription has begun or ended. `count` is the number of subscriptions that the client has now.
pub(crate) fn write_change(
    word: &[u8],
    channel: Option<&[u8]>,
    count: usize,
    reply: &mut Reply<'_>,
) {
    reply.push(3);
    reply.bulk(word);
    reply.bulk_or_null(channel);
    reply.integer(count as i64);
}
