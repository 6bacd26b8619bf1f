//! The section Buffers of INFO: the buffer budget, and the use and the limit of each class of buffers.

use super::MetricRow;
use crate::memory::spill;
use crate::state::buffer_budget::BufferClass;

/// Returns a row in bytes. Its name for Prometheus follows from that in INFO.
macro_rules! row {
    ($name:expr, $help:expr, $value:expr) => {
        MetricRow::gauge(concat!("buffer_", $name, "_bytes"), $value)
            .exported(concat!("annulet_buffer_", $name, "_bytes"), $help)
    };
}

/// Returns the row for the limit of a class.
macro_rules! limit {
    ($name:literal, $class:ident, $what:literal) => {
        row!(concat!($name, "_max"), concat!("Limit for ", $what), |it| {
            it.node.memory.budget.limit(BufferClass::$class)
        })
    };
}

pub(super) const BUFFERS: &[MetricRow] = &[
    row!("budget", "Memory that the keys leave for buffers", |it| it.node.memory.budget.bytes()),
    row!("request_max", "Limit for one request", |it| it.node.memory.budget.request_bytes_max()),
    row!("command_max", "Limit for one reply, and for the memory of one script", |it| {
        it.node.memory.budget.command_bytes_max()
    }),
    row!("clients", "Requests and unread replies of clients", |it| {
        it.node.clients.buffer_bytes().saturating_sub(it.node.clients.protected_bytes())
    }),
    row!("clients_max", "Limit for the requests and unread replies of clients", |it| {
        it.node.clients.buffer_bytes_max() as u64
    }),
    row!("protected_replies", "Unread replies to writes", |it| it.node.clients.protected_bytes()),
    limit!("protected_replies", ProtectedReplies, "the unread replies to writes"),
    row!("parked_replies", "Large replies that other nodes have not fetched yet", |it| it
        .node
        .clients
        .parked_bytes()),
    row!("waiting_commands", "Commands that wait", |it| it.node.stats.waiting_bytes()),
    limit!("waiting_commands", WaitingCommands, "the commands that wait"),
    row!("lazy_free", "Removed values that are not freed yet", |it| {
        it.node.memory.lazy_free.waiting_bytes()
    }),
    limit!("lazy_free", LazyFree, "the removed values that are not freed yet"),
    row!("unsynced_log", "Records that the disk has not synced", |it| {
        it.node.durability.log().map_or(0, |log| log.unsynced_bytes())
    }),
    limit!("unsynced_log", UnsyncedLog, "the records that the disk has not synced"),
    row!("replication_backlog", "Largest backlog of one replica", |it| {
        it.node.durability.replication.lag_bytes()
    }),
    limit!("replication_backlog", ReplicationBacklog, "the backlog of one replica"),
    row!("deduplication", "Deduplication records", |it| {
        it.node.durability.dedup.bytes() as u64
    }),
    limit!("deduplication", Deduplication, "the deduplication records"),
    row!("held_messages", "Messages that wait for replicas", |it| it.node.pubsub.held_bytes()),
    limit!("held_messages", HeldMessages, "the messages that wait for replicas"),
    row!("peer_messages", "Largest queue of messages for one other node", |it| {
        it.node.pubsub.broker.largest_queue_bytes() as u64
    }),
    limit!("peer_messages", PeerMessages, "the messages for one other node"),
    limit!("peer_requests", PeerRequests, "the unsent requests of one link"),
    limit!("peer_answers", PeerAnswers, "the unsent answers of one link"),
    row!("pinned_values", "Spilled values that commands have read", |it| {
        spill::pinned_bytes(&it.node.memory)
    }),
    limit!("pinned_values", PinnedValues, "the spilled values that commands have read"),
    row!("export_backlog", "Changes that migrations and snapshots have not taken yet", |it| {
        if it.has_joined() { it.node.slots.keyspace().log_bytes() as u64 } else { 0 }
    }),
    limit!("export_backlog", ExportBacklog, "the changes behind one migration or snapshot"),
];
