//! Credit-based flow control for replies (decision 0075).
//!
//! The size of a reply is known only where its command runs. So the client's node gives each command a *credit*,
//! which is the number of bytes that its reply may take. A command that needs more is declined, and has no effect. Credit has three sources:
//!
//! - Each client has an *allowance*, which no other client can take. So small replies never wait for other clients.
//! - Each request gets a *share* of the free room. It is *booked* until the reply has arrived, so that it is not given out twice.
//! - A declined command waits for room, makes a *reservation* for its whole reply, and runs again.
//!
//! Nothing is published through the counters, so all accesses are relaxed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use tokio::sync::Mutex;

use super::Clients;
use crate::state::buffer_budget::BufferClass;
use crate::state::stats;

/// The credit of a command whose reply is limited in another way, or is not for a client.
pub(crate) const UNLIMITED_CREDIT: u32 = u32::MAX;
/// A reply of at least this many bytes is large.
pub(crate) const LARGE_REPLY_BYTES: usize = 64 * 1024;
/// Allowances are computed for at least this many clients, so that the first clients leave room for later ones.
const CLIENTS_MIN: usize = 16;
/// The smallest allowance in bytes.
pub(crate) const ALLOWANCE_BYTES_MIN: usize = 4 * 1024;
/// One request gets 1/8 of the free room.
const SHARES: u64 = 8;
/// How often the first waiting command checks for room.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// When no reservation has been made for this long, stalled clients are closed to make room.
const PATIENCE: Duration = Duration::from_secs(1);

/// The limit that the replies of a connection count towards. Each has its own reservations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyClass {
    /// The connection has only read.
    Ordinary,
    /// Some of the connection's replies answer writes, so they are [protected](super::buffers).
    Protected,
}

/// The credit that all clients of a node hold.
#[derive(Debug, Default)]
pub(super) struct CreditPool {
    booked_bytes: AtomicU64,
    /// The number of commands that wait for a reservation.
    waiting: AtomicU64,
    /// The reservations of each [`ReplyClass`].
    reservations: [Reservations; 2],
    /// The bytes of the [small reservations](Clients::reserve_small_credit).
    small_bytes: AtomicU64,
    /// Whether the waits of writes [are cancelled](Clients::cancel_credit_waits).
    pub(super) are_waits_cancelled: AtomicBool,
}

#[derive(Debug, Default)]
struct Reservations {
    bytes: AtomicU64,
    /// The commands that wait for a reservation, first in, first out.
    queue: Mutex<()>,
}

/// The credit that is reserved for one reply. Drop it when the reply counts among the buffers of its client.
pub(crate) struct CreditReservation {
    clients: Arc<Clients>,
    /// This is `None` for a small reservation.
    class: Option<ReplyClass>,
    bytes: u32,
}

impl Drop for CreditReservation {
    fn drop(&mut self) {
        let total = match self.class {
            Some(class) => &self.clients.reservations(class).bytes,
            None => &self.clients.credit.small_bytes,
        };
        total.fetch_sub(self.bytes.into(), Relaxed);
    }
}

/// Counts a command among those that wait for a reservation, until it is dropped.
struct WaitGuard<'a>(&'a AtomicU64);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Clients {
    /// Returns the number of clients that wait for a reservation.
    pub(crate) fn waiting_for_credit(&self) -> u64 {
        self.credit.waiting.load(Relaxed)
    }

    /// Makes writes fail instead of waiting for a reservation, until the node [reopens](Self::reopen).
    pub(crate) fn cancel_credit_waits(&self) {
        // A connection that has missed the flag sees it after the wake-up.
        self.credit.are_waits_cancelled.store(true, Relaxed);
        self.wake_all();
    }

    pub(crate) fn are_credit_waits_cancelled(&self) -> bool {
        self.credit.are_waits_cancelled.load(Relaxed)
    }

    fn reservations(&self, class: ReplyClass) -> &Reservations {
        &self.credit.reservations[class as usize]
    }

    /// Returns the room in bytes that is given out in shares. It is only a quarter of the limit at which clients are closed, because reply
    /// buffers grow by doubling, and because allowances and reservations come on top of it.
    #[inline]
    fn shared_room(&self) -> u64 {
        let limit = |class| self.budget.limit(class);
        (limit(BufferClass::Clients) / 4).min(limit(BufferClass::ProtectedReplies) / 2)
    }

    /// Returns the bytes of replies that each client may have, whatever the others do.
    #[inline]
    pub(crate) fn credit_allowance(&self) -> usize {
        (self.shared_room() as usize / 3 / self.count().max(CLIENTS_MIN)).max(ALLOWANCE_BYTES_MIN)
    }

    /// Returns the credit in bytes for a blocked command. It may hold that credit for hours, while new keys take most of the node's memory.
    /// So the credit is not booked, and is small: all clients share 1/32 of the limit for protected replies. Each gets at least 64 KiB,
    /// which an idle socket can take at once.
    pub(crate) fn blocked_credit(&self) -> usize {
        let room = self.budget.limit(BufferClass::ProtectedReplies) as usize / 32;
        (room / self.count().max(CLIENTS_MIN)).max(LARGE_REPLY_BYTES)
    }

    /// Returns the share of the free room that the next request gets, in bytes.
    #[inline]
    pub(crate) fn credit_share(&self) -> usize {
        let reserved = self
            .credit
            .reservations
            .iter()
            .map(|it| it.bytes.load(Relaxed))
            .chain([self.credit.small_bytes.load(Relaxed)]);
        let used_bytes =
            self.reply_bytes() + self.credit.booked_bytes.load(Relaxed) + reserved.sum::<u64>();
        (self.shared_room().saturating_sub(used_bytes) / SHARES) as usize
    }

    /// Notes that a connection has booked `after` bytes of credit instead of `before`.
    #[inline]
    pub(crate) fn book_credit(&self, before: usize, after: usize) {
        stats::adjust(&self.credit.booked_bytes, before, after);
    }

    /// Returns whether a read on this node may keep a reply of `bytes` that exceeds its credit.
    pub(crate) fn has_room_for_reply(&self, bytes: usize) -> bool {
        self.fits(self.reply_bytes() + self.reserved_bytes(ReplyClass::Ordinary), bytes)
    }

    /// Returns whether `bytes` may be reserved now. While there is any room, a reservation of any size may be made.
    ///
    /// The replies that wait for an earlier reply do not count, because that one may need a reservation.
    pub(crate) fn can_reserve_credit(&self, class: ReplyClass, bytes: u32) -> bool {
        let used_bytes = self.output_bytes(class) + self.reserved_bytes(class);
        match class {
            ReplyClass::Ordinary => self.fits(used_bytes, bytes as usize),
            ReplyClass::Protected => used_bytes <= self.reservation_limit(class),
        }
    }

    /// Returns the bytes of the replies of a class up to which a reservation of any size may be made.
    fn reservation_limit(&self, class: ReplyClass) -> u64 {
        match class {
            ReplyClass::Ordinary => self.buffer_bytes_max() as u64 / 4,
            ReplyClass::Protected => self.budget.limit(BufferClass::ProtectedReplies),
        }
    }

    /// Reserves `bytes` at once for a client that has read all its replies. Returns `None` if the reply is large, or if there is no room.
    ///
    /// Small replies have some room above what large ones can take, so that they do not wait for slow readers.
    pub(crate) fn reserve_small_credit(
        self: &Arc<Self>,
        class: ReplyClass,
        bytes: u32,
    ) -> Option<CreditReservation> {
        let limit = self.reservation_limit(class) + self.largest_reply_bytes() + self.shared_room();
        // Several workers may pass this check together, each with one small reply.
        let used_bytes = self.output_bytes(class) + self.credit.small_bytes.load(Relaxed);
        (bytes as usize <= LARGE_REPLY_BYTES && used_bytes <= limit).then(|| {
            self.credit.small_bytes.fetch_add(bytes.into(), Relaxed);
            CreditReservation { clients: Arc::clone(self), class: None, bytes }
        })
    }

    /// Returns the memory that the reserved replies may take. A buffer can grow by twice the size of its new reply.
    fn reserved_bytes(&self, class: ReplyClass) -> u64 {
        2 * self.reservations(class).bytes.load(Relaxed) + self.credit.small_bytes.load(Relaxed)
    }

    /// Returns whether replies of `used_bytes` leave room for one more reply to a read. They may take a quarter of the buffers of clients.
    /// The client with the most replies comes on top of that, so that one slow reader does not stop the others.
    fn fits(&self, used_bytes: u64, bytes: usize) -> bool {
        let limit = self.reservation_limit(ReplyClass::Ordinary);
        used_bytes <= limit || used_bytes + bytes as u64 <= limit + self.largest_reply_bytes()
    }

    /// Waits for the earlier reservations and for room, and reserves `bytes`. Cancel safe.
    pub(crate) async fn reserve_credit(
        self: Arc<Self>,
        class: ReplyClass,
        bytes: u32,
    ) -> CreditReservation {
        self.credit.waiting.fetch_add(1, Relaxed);
        let waiting = WaitGuard(&self.credit.waiting);
        // The check and the addition both happen in the turn, so two commands cannot take the same room.
        let turn = self.reservations(class).queue.lock().await;
        let wait = async || {
            while !self.can_reserve_credit(class, bytes) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        while tokio::time::timeout(PATIENCE, wait()).await.is_err() {
            self.make_room_for_credit(class);
        }
        self.reservations(class).bytes.fetch_add(bytes.into(), Relaxed);
        drop((turn, waiting));
        CreditReservation { clients: self, class: Some(class), bytes }
    }
}
