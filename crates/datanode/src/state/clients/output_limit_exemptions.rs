//! Protected replies: those for which a client is not closed at the limit for all buffers (decision 0046).
//!
//! The reply to a write may be the only copy of what it has popped. And a single large read should succeed. Such
//! replies have a higher limit of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::clock;

use super::{Client, ClientBuffers, Clients, STUCK_MS};
use crate::state::stats;

/// Protected replies, without the largest, may take this many times the limit for all buffers, within the buffer budget.
const LIMIT_FACTOR: usize = 4;
/// The reply to a read loses its protection when the client has taken nothing of it for this long, in milliseconds.
const STALLED_READ_MS: u64 = 5000;

/// One measurement of a connection's buffers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BufferUsage {
    /// Bytes of memory of all buffers.
    pub(crate) bytes: usize,
    /// The part of `bytes` that replies take.
    pub(crate) reply_bytes: usize,
    /// Bytes of replies that the client could read now. It falls while the client reads.
    pub(crate) unsent_bytes: usize,
    /// Whether some of the replies answer writes.
    pub(crate) answers_writes: bool,
}

impl Clients {
    /// Returns the bytes of the protected replies of all clients.
    pub(crate) fn protected_bytes(&self) -> u64 {
        stats::get(&self.protected_bytes)
    }

    /// Returns the limit in bytes for all protected replies but the largest.
    pub(crate) fn protected_bytes_max(&self) -> usize {
        let bytes = self.buffer_bytes_max().saturating_mul(LIMIT_FACTOR);
        bytes.min(self.protected_budget_bytes.load(Relaxed))
    }

    /// Returns how many bytes of a connection are protected after a new measurement.
    pub(super) fn bytes_to_protect(&self, before: &ClientBuffers, usage: BufferUsage) -> usize {
        let limit = self.buffer_bytes_max();
        let has_room =
            before.protected_bytes > 0 || stats::get(&self.protected_bytes) <= limit as u64 / 2;
        let is_protected = usage.answers_writes || usage.reply_bytes > limit / 2 && has_room;
        if is_protected && !before.is_unauthenticated { usage.reply_bytes } else { 0 }
    }

    /// Closes clients whose large read has stalled, and others while protected replies exceed their limit.
    pub(super) fn limit_protected(&self) {
        let limit = self.buffer_bytes_max();
        while stats::get(&self.protected_bytes) > 0
            && self.buffer_bytes() > limit as u64
            && let Some(client) = self.protected_victim(self.protected_bytes_max())
            && self.evict_and_log(&client, limit)
        {}
    }

    /// Returns the client with protected replies that has to be closed next, if any: readers before writers, and among
    /// them those that do not read first, the largest first.
    fn protected_victim(&self, limit: usize) -> Option<Arc<Client>> {
        let open = self.open.lock();
        let now_ms = clock::boot_millis();
        let mut total = 0;
        let mut largest = 0;
        let mut victim = None;
        for client in open.clients.values() {
            let buffers = client.buffers.lock();
            let bytes = buffers.protected_bytes;
            let is_read = !buffers.answers_writes;
            if bytes == 0 {
                continue;
            }
            let stalled_ms =
                if buffers.has_unread { now_ms.saturating_sub(buffers.changed_ms) } else { 0 };
            if is_read && stalled_ms >= STALLED_READ_MS {
                return Some(Arc::clone(client));
            }
            total += bytes;
            largest = largest.max(bytes);
            let rank = (is_read, stalled_ms >= STUCK_MS, bytes);
            if victim.is_none_or(|(highest, _)| rank > highest) {
                victim = Some((rank, client));
            }
        }
        victim.filter(|_| total - largest > limit).map(|(_, client)| Arc::clone(client))
    }
}
