//! Flow control for replies (docs/internals/memory.md#large-replies). A command runs once, and its reply is kept whatever its size.
//!
//! - Each client has a *window*. An owner sends the replies that fit into it without being asked.
//! - A larger reply is *parked* at its owner. The client's node fetches it when the client reads it next, and when there is room.
//! - While a node has no room, a command that would copy much into its reply waits before it runs.
//!
//! No circle of waits can form, because each wait depends only on the next one in this list: an [early](ReplyPriority::Early)
//! command, the command whose reply is read [next](ReplyPriority::Next), a fetch, and a client that reads or is closed.
//!
//! Nothing is published through the counters, so all accesses are relaxed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use annulet_net::clock;
use tokio::sync::Mutex;

use super::Clients;
use crate::state::buffer_budget::BufferClass;
use crate::state::stats;

/// The window of a request whose reply is limited in another way.
pub(crate) const UNLIMITED_WINDOW: u32 = u32::MAX;
/// A reply of at least this many bytes is large.
pub(crate) const LARGE_REPLY_BYTES: usize = 64 * 1024;
/// The smallest window in bytes.
pub(crate) const WINDOW_BYTES_MIN: usize = 4 * 1024;
/// Windows are computed for at least this many clients, so that the first clients leave room for later ones.
const CLIENTS_MIN: usize = 16;
/// How often the first waiting fetch checks for room.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);
/// A write counts as waiting for this many milliseconds after it has found no room.
const WAITING_MS: u64 = 200;

/// The limit that the replies of a connection count towards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyClass {
    /// The connection has only read.
    Ordinary,
    /// Some of the connection's replies answer writes, so they are [protected](super::buffers).
    Protected,
}

impl ReplyClass {
    pub(crate) fn of(answers_writes: bool) -> Self {
        if answers_writes { Self::Protected } else { Self::Ordinary }
    }
}

/// Which replies a command may have to wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyPriority {
    /// An earlier reply of the connection is missing. The command waits for all kinds of replies.
    Early,
    /// The client reads this reply next. The command waits only for the replies of its class that are on their way to a client.
    Next(ReplyClass),
    /// The command never waits, for example because another part of it has run.
    Urgent,
}

impl ReplyPriority {
    /// All priorities, in the order of their numbers in the protocol between nodes.
    pub(crate) const ALL: [Self; 4] = [
        Self::Next(ReplyClass::Ordinary),
        Self::Next(ReplyClass::Protected),
        Self::Early,
        Self::Urgent,
    ];

    pub(crate) fn number(self) -> usize {
        match self {
            Self::Next(class) => class as usize,
            Self::Early => 2,
            Self::Urgent => 3,
        }
    }
}

/// Where a reply is while no connection counts it among its buffers.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReplyPlace {
    /// The reply waits on the node that has made it, until it is fetched or the other parts of its command have run.
    Parked,
    /// The reply is on its way to a connection of this node, or waits there for the other parts of its command.
    Arriving,
}

/// The replies of a node that no connection counts, and the commands that wait for room.
#[derive(Debug, Default)]
pub(super) struct ReplyRoom {
    /// The bytes by [`ReplyPlace`] and [`ReplyPriority`].
    bytes: [[AtomicU64; ReplyPriority::ALL.len()]; 2],
    /// For each [`ReplyClass`], the fetches that wait, first in, first out.
    queues: [Mutex<()>; 2],
    waiting_fetches: AtomicU64,
    /// Whether a command has found no room since [`Clients::take_room_waiters`] was last called.
    has_waiters: AtomicBool,
    /// Until when a write counts as waiting for room, in boot milliseconds.
    write_waits_until_ms: AtomicU64,
}

/// Counts a reply among those of the node, until it is dropped.
pub(crate) struct ReplyCharge {
    clients: Arc<Clients>,
    account: (ReplyPlace, ReplyPriority),
    bytes: usize,
}

impl Drop for ReplyCharge {
    fn drop(&mut self) {
        self.clients.adjust_charges(self.account, self.bytes, 0);
    }
}

/// Counts a fetch among those that wait, until it is dropped.
struct WaitGuard<'a>(&'a AtomicU64);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

impl Clients {
    /// Returns the window of each client in bytes. All windows together take a quarter of the limit at which clients are closed,
    /// because an owner may exceed a window by one reply, and because buffers grow by doubling.
    #[inline]
    pub(crate) fn window_bytes(&self) -> usize {
        (self.buffer_bytes_max() / 4 / self.count().max(CLIENTS_MIN)).max(WINDOW_BYTES_MIN)
    }

    /// Returns whether some command may lack [room](Self::has_room_for_reply).
    #[inline(always)]
    pub(crate) fn has_many_replies(&self) -> bool {
        stats::get(&self.buffers.reply_bytes) > self.room_bytes(ReplyClass::Ordinary)
    }

    /// Returns the bytes of replies up to which a reply of any size may be added.
    #[inline(always)]
    fn room_bytes(&self, class: ReplyClass) -> u64 {
        match class {
            ReplyClass::Ordinary => self.budget.limit(BufferClass::Clients) / 4,
            ReplyClass::Protected => self.budget.limit(BufferClass::ProtectedReplies),
        }
    }

    /// Returns whether a command with a large reply may run now.
    pub(crate) fn has_room_for_reply(&self, priority: ReplyPriority) -> bool {
        match priority {
            ReplyPriority::Early => {
                self.fits(ReplyClass::Ordinary, stats::get(&self.buffers.reply_bytes))
            }
            ReplyPriority::Next(class) => {
                let parked_bytes = stats::get(self.account((ReplyPlace::Parked, priority)));
                self.fits(class, self.readable_bytes(class) + parked_bytes)
            }
            ReplyPriority::Urgent => true,
        }
    }

    /// Returns whether replies of `bytes` leave room for another. The client with the most replies comes on top of the room, so that
    /// one slow reader does not stop the others.
    fn fits(&self, class: ReplyClass, bytes: u64) -> bool {
        bytes <= self.room_bytes(class) + self.largest_reply_bytes()
    }

    /// Returns the bytes of the replies that the clients of this node can read now or soon.
    fn readable_bytes(&self, class: ReplyClass) -> u64 {
        let arriving = self.account((ReplyPlace::Arriving, ReplyPriority::Next(class)));
        self.output_bytes(class) + stats::get(arriving)
    }

    /// Notes that a command waits for room.
    pub(crate) fn note_room_waiter(&self, priority: ReplyPriority) {
        self.room.has_waiters.store(true, Relaxed);
        if priority == ReplyPriority::Next(ReplyClass::Protected) {
            self.room.write_waits_until_ms.store(clock::boot_millis() + WAITING_MS, Relaxed);
        }
    }

    /// Returns whether a command has begun to wait for room since the last call. The caller has to wake those commands.
    pub(crate) fn take_room_waiters(&self) -> bool {
        self.room.has_waiters.swap(false, Relaxed)
    }

    /// Returns whether a write waits for the unread replies to other writes. Charges end by themselves, so they do not count.
    pub(super) fn is_protected_room_awaited(&self) -> bool {
        clock::boot_millis() < self.room.write_waits_until_ms.load(Relaxed)
            && self.output_bytes(ReplyClass::Protected) > self.room_bytes(ReplyClass::Protected)
    }

    /// Waits for the earlier fetches and for room, and charges a reply of `bytes`. Cancel safe.
    pub(crate) async fn take_room(
        self: &Arc<Self>,
        class: ReplyClass,
        bytes: usize,
    ) -> ReplyCharge {
        self.room.waiting_fetches.fetch_add(1, Relaxed);
        let _waiting = WaitGuard(&self.room.waiting_fetches);
        // The check and the charge both happen in the turn, so two fetches cannot take the same room.
        let _turn = self.room.queues[class as usize].lock().await;
        while !self.fits(class, self.readable_bytes(class)) {
            self.note_room_waiter(ReplyPriority::Next(class));
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        // The link assembles the reply in a buffer of its own, from which the connection copies it.
        self.charge(ReplyPlace::Arriving, ReplyPriority::Next(class), 2 * bytes)
    }

    /// Charges a reply of `bytes`, even if there is no room.
    pub(crate) fn charge(
        self: &Arc<Self>,
        place: ReplyPlace,
        priority: ReplyPriority,
        bytes: usize,
    ) -> ReplyCharge {
        self.adjust_charges((place, priority), 0, bytes);
        ReplyCharge { clients: Arc::clone(self), account: (place, priority), bytes }
    }

    fn adjust_charges(&self, account: (ReplyPlace, ReplyPriority), before: usize, after: usize) {
        stats::adjust(self.account(account), before, after);
        stats::adjust(&self.buffers.reply_bytes, before, after);
    }

    fn account(&self, (place, priority): (ReplyPlace, ReplyPriority)) -> &AtomicU64 {
        &self.room.bytes[place as usize][priority.number()]
    }

    /// Returns the bytes of the replies that wait on this node until other nodes fetch them.
    pub(crate) fn parked_bytes(&self) -> u64 {
        self.room.bytes[ReplyPlace::Parked as usize].iter().map(stats::get).sum()
    }

    /// Returns the number of replies that wait for room on this node.
    pub(crate) fn waiting_fetches(&self) -> u64 {
        self.room.waiting_fetches.load(Relaxed)
    }
}
