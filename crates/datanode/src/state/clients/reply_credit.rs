//! Credit-based flow control for the replies to writes (decision 0075).
//!
//! The reply to a write such as LPOP may be the only copy of its data. It can be neither dropped nor produced again. So the client's node
//! gives each write a *credit*, which is the number of bytes that its reply may take. A write that needs more is declined before it changes
//! anything. The client's node then waits for room, *reserves* credit for the whole reply, and sends the write again.
//!
//! Nothing is published through the counters, so all accesses are relaxed.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Mutex;

use super::Clients;
use super::reply_room::CHECK_INTERVAL;
use crate::state::buffer_budget::BufferClass;

/// The credit of a command whose reply is not for a client.
pub(crate) const UNLIMITED_CREDIT: u32 = u32::MAX;
/// The free room is divided among at least this many clients, so that the first clients leave room for later ones.
const SHARES_MIN: usize = 16;
/// Credit is given without a reservation only within 1/4 of the limit. Such replies may be queued out of order, where their buffers grow by
/// doubling, and they come on top of the reservations.
const UNRESERVED_SHARE: u64 = 4;
/// When no reservation has been made for this long, stalled clients are closed to make room.
const PATIENCE: Duration = Duration::from_secs(1);

/// The reservations of all clients of a node.
#[derive(Debug, Default)]
pub(super) struct CreditPool {
    reserved_bytes: AtomicU64,
    /// The commands that wait for a reservation, first in, first out.
    queue: Mutex<()>,
}

/// The credit that is reserved for one reply. Drop it when the reply counts among the buffers of its client.
pub(crate) struct CreditReservation {
    clients: Arc<Clients>,
    bytes: u32,
}

impl Drop for CreditReservation {
    fn drop(&mut self) {
        self.clients.credit.reserved_bytes.fetch_sub(self.bytes.into(), Relaxed);
    }
}

impl Clients {
    /// Returns the credit in bytes that a write gets without a reservation. It is one client's share of the free room.
    #[inline]
    pub(crate) fn credit_share(&self) -> u32 {
        let used_bytes = self.protected_bytes() + self.credit.reserved_bytes.load(Relaxed);
        let limit = self.budget.limit(BufferClass::ProtectedReplies) / UNRESERVED_SHARE;
        let free_bytes = limit.saturating_sub(used_bytes);
        (free_bytes / self.count().max(SHARES_MIN) as u64).min(u32::MAX.into()) as u32
    }

    /// Returns whether a reservation of any size may be made. So the last reservation may exceed the limit.
    ///
    /// The replies that wait for an earlier reply do not count, because that one may need a reservation.
    pub(crate) fn can_reserve_credit(&self) -> bool {
        self.protected_output_bytes() + self.credit.reserved_bytes.load(Relaxed)
            <= self.budget.limit(BufferClass::ProtectedReplies)
    }

    /// Waits for the earlier reservations and for room, and reserves `bytes`. Cancel safe.
    pub(crate) async fn reserve_credit(self: Arc<Self>, bytes: u32) -> CreditReservation {
        // The check and the addition both happen in the turn, so two commands cannot take the same room.
        let turn = self.credit.queue.lock().await;
        let wait = async || {
            while !self.can_reserve_credit() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        while tokio::time::timeout(PATIENCE, wait()).await.is_err() {
            self.make_room_for_credit();
        }
        self.credit.reserved_bytes.fetch_add(bytes.into(), Relaxed);
        drop(turn);
        CreditReservation { clients: self, bytes }
    }
}
