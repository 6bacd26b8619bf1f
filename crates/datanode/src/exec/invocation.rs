//! The state of one attempt to run a command. [`super::invoke`] has its methods.

use annulet_store::{ColdBox, DetachedEntries, KeyChange, KeyLocks, SpilledValue};

use crate::gated::Hold;
use crate::node::Node;
use crate::pubsub::broker::Publication;
use crate::pubsub::pending_messages::PendingMessagesGuard;
use crate::state::slots::busy::OffloadedCall;
use crate::state::stats::CallReport;

/// One attempt to run a command: where it runs, and what it leaves. Ends with [`finish`](Self::finish).
pub(super) struct Invocation<'n> {
    pub(super) node: &'n Node,
    /// Whether the node is full and could evict nothing.
    pub(super) is_out_of_memory: bool,
    /// Whether the command has to wait if it declares that it will copy much.
    pub(super) lacks_reply_room: bool,
    /// Whether the command needs no write credit for this attempt.
    pub(super) is_readmitted: bool,
    /// Set on an offload thread, where a command may take any time.
    pub(super) offloaded: Option<&'n OffloadedCall>,
    /// Whether the command has sealed a change record itself.
    pub(super) has_sealed: bool,
    pub(super) report: CallReport,
    /// What the reply has to wait for, if anything.
    pub(super) hold: ColdBox<Hold>,
    pub(super) deferred: ColdBox<DeferredWork>,
}

/// Work that has to wait until no slot is locked.
#[derive(Default)]
pub(super) struct DeferredWork {
    /// Changes for which blocked clients have to be served.
    pub(super) changes: Vec<KeyChange>,
    /// Removed values that are slow to free.
    pub(super) garbage: Vec<DetachedEntries>,
    /// Messages and keyspace events. They are published before the unlock, or held at the reply gate.
    pub(super) messages: Vec<Publication>,
    /// Whether the command itself has published some of them, so that its reply waits for their delivery.
    pub(super) has_published: bool,
    /// Set if the messages have subscribers on other nodes, and their write is replicated.
    pub(super) pending: Option<PendingMessagesGuard>,
    /// The spilled values that have to be read before the command can run.
    pub(super) missing_values: Vec<SpilledValue>,
    /// The locks that EXECUTE or PREPARE takes in each of its slots.
    pub(super) locks: Vec<KeyLocks>,
    /// The id of the request's places in the queues for key locks. They end before the slots are unlocked.
    pub(super) queue_place: Option<u64>,
}
