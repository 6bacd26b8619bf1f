//! Makes commands wait for room for their large replies while many replies are unread (decision 0075).
//!
//! One rule applies to every [`ReplyWaiter`]. A waiter has room while the replies that it counts take at most a quarter of the limit for
//! the buffers of clients. *Lasting* replies come on top of that quarter, so that slow readers do not stop all other clients. They are the
//! replies of the client that has the most, or all replies that have outlasted a whole wait.
//!
//! For pops, the lasting replies are at most the limit for [protected replies](super::buffers), plus the replies of one client. Further
//! pops wait without a time limit, because a disconnected client would lose what it has popped.
//!
//! Nothing is published through the counters, so all accesses are relaxed.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::Clients;

/// A reply of at least this many bytes is large.
pub(crate) const LARGE_REPLY_BYTES: usize = 64 * 1024;
/// One wait of a command lasts at most this long.
const COMMAND_WAIT_MAX: Duration = Duration::from_secs(1);
/// One wait of a link lasts at most this long. That is well below the lease of pub/sub, whose messages use the link too.
const LINK_WAIT_MAX: Duration = Duration::from_millis(200);
/// How often a waiting task checks for room.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The kind of task that waits for room. Each kind counts different replies.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReplyWaiter {
    /// A read with a large reply, or an offloaded pop that is about to run. It counts the replies that clients could read now, because the
    /// other replies may wait for this one.
    Read,
    /// A write that returns stored values, such as LPOP. It cannot be repeated, so it waits before it runs. It counts the protected replies.
    Pop,
    /// A link whose next answer may be the reply to a pop. It counts the protected replies, but not more than clients could read now,
    /// because the other replies may wait for one of its answers.
    Link,
}

/// The lasting replies and the queue of one kind of [`ReplyWaiter`].
#[derive(Debug, Default)]
pub(super) struct ReplyRoom {
    lasting_bytes: AtomicU64,
    /// The upper bound of `lasting_bytes`, or 0 for none.
    lasting_bytes_max: AtomicU64,
    /// The commands that [wait in turn](Clients::wait_in_turn), first in, first out.
    queue: Arc<Mutex<()>>,
}

impl ReplyRoom {
    /// Notes that replies of at least `bytes` are lasting.
    pub(super) fn raise_lasting(&self, bytes: u64) {
        let bytes_max = self.lasting_bytes_max.load(Relaxed);
        self.lasting_bytes
            .fetch_max(if bytes_max > 0 { bytes.min(bytes_max) } else { bytes }, Relaxed);
    }

    /// Sets an upper bound for the lasting replies.
    pub(super) fn limit_lasting(&self, bytes_max: u64) {
        self.lasting_bytes_max.store(bytes_max, Relaxed);
        self.lower_lasting(bytes_max);
    }

    /// Notes that replies of at most `bytes` are lasting.
    pub(super) fn lower_lasting(&self, bytes: u64) {
        self.lasting_bytes.fetch_min(bytes, Relaxed);
    }
}

impl Clients {
    #[inline]
    pub(super) fn room(&self, waiter: ReplyWaiter) -> &ReplyRoom {
        &self.reply_rooms[waiter as usize]
    }

    /// Returns whether a read may produce a large reply without a wait. All replies count here, also those that wait for an earlier one.
    #[inline]
    pub(crate) fn has_room_for_large_replies(&self) -> bool {
        self.fits(ReplyWaiter::Read, self.reply_bytes())
    }

    /// Returns whether a waiter may go on.
    #[inline]
    pub(crate) fn has_room(&self, waiter: ReplyWaiter) -> bool {
        self.fits(waiter, self.counted_bytes(waiter))
    }

    /// Waits until a waiter has room. If that takes too long, the replies that it counts become lasting, and the wait ends. A pop may
    /// still lack room then. Cancel safe.
    pub(crate) async fn wait_for_room(&self, waiter: ReplyWaiter) {
        let timeout = match waiter {
            ReplyWaiter::Read | ReplyWaiter::Pop => COMMAND_WAIT_MAX,
            ReplyWaiter::Link => LINK_WAIT_MAX,
        };
        let wait = async {
            while !self.has_room(waiter) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        if tokio::time::timeout(timeout, wait).await.is_err() {
            // This closes the clients that have stalled, and updates the bound for pops.
            self.keep_to_limit();
            self.room(waiter).raise_lasting(self.counted_bytes(waiter));
        }
    }

    /// Waits for the earlier commands of the same kind, and then [for room](Self::wait_for_room). So the commands do not all time out
    /// together. The next command goes on when the result is dropped. Cancel safe.
    pub(crate) async fn wait_in_turn(&self, waiter: ReplyWaiter) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(&self.room(waiter).queue).lock_owned().await;
        self.wait_for_room(waiter).await;
        turn
    }

    /// Returns the bytes of the replies that a waiter counts.
    #[inline]
    fn counted_bytes(&self, waiter: ReplyWaiter) -> u64 {
        match waiter {
            ReplyWaiter::Read => self.unsent_bytes(),
            ReplyWaiter::Pop => self.protected_bytes(),
            ReplyWaiter::Link => self.protected_bytes().min(self.unsent_bytes()),
        }
    }

    #[inline]
    fn fits(&self, waiter: ReplyWaiter, bytes: u64) -> bool {
        bytes < LARGE_REPLY_BYTES as u64
            || bytes
                <= self.buffer_bytes_max() as u64 / 4
                    + self.room(waiter).lasting_bytes.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::buffers::BufferUsage;
    use super::super::tests::{client, registry};
    use super::ReplyWaiter::{Link, Pop, Read};
    use super::*;

    const LIMIT: usize = 1 << 20;

    #[tokio::test(start_paused = true)]
    async fn slow_readers_delay_large_reads_only_once() {
        let clients = registry(2, LIMIT);
        let bytes = LIMIT / 2;
        let unread =
            BufferUsage { bytes, reply_bytes: bytes, unsent_bytes: bytes, ..Default::default() };
        for _ in 0..2 {
            clients.measured(&client(&clients, true), unread, false);
        }
        let wait = || tokio::time::timeout(COMMAND_WAIT_MAX / 4 * 3, clients.wait_for_room(Read));
        assert!(wait().await.is_err());
        clients.wait_for_room(Read).await;
        clients.keep_to_limit();
        assert!(wait().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn pops_wait_until_earlier_ones_are_read_but_only_once_for_slow_readers() {
        let clients = registry(2, LIMIT);
        let bytes = LIMIT / 2;
        let popped =
            BufferUsage { bytes, reply_bytes: bytes, answers_writes: true, ..Default::default() };
        let [first, second] = [(); 2].map(|()| client(&clients, true));
        let wait = || tokio::time::timeout(COMMAND_WAIT_MAX / 2, clients.wait_for_room(Pop));
        clients.measured(&first, popped, false);
        assert!(wait().await.is_ok(), "one client alone delays no other");
        clients.measured(&second, popped, false);
        assert!(wait().await.is_err());
        assert!(clients.has_room(Link), "these replies may wait for an answer");
        for reader in [&first, &second] {
            clients.measured(reader, BufferUsage { unsent_bytes: bytes, ..popped }, false);
        }
        assert!(!clients.has_room(Link));
        clients.measured(&second, BufferUsage::default(), false);
        assert!(wait().await.is_ok());
        clients.measured(&second, popped, false);
        clients.wait_for_room(Pop).await;
        assert!(wait().await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn pops_stop_before_a_client_that_reads_slowly_would_be_closed() {
        let clients = registry(100, LIMIT);
        let bytes = LIMIT / 2;
        let unread =
            BufferUsage { bytes, reply_bytes: bytes, unsent_bytes: bytes, ..Default::default() };
        let popped = BufferUsage { answers_writes: true, ..unread };
        let mut poppers = Vec::new();
        for _ in 0..50 {
            // A link goes on in any case, but that does not let a pop run.
            let began = tokio::time::Instant::now();
            clients.wait_for_room(Link).await;
            assert!(clients.has_room(Link) && began.elapsed() < 2 * LINK_WAIT_MAX);
            clients.wait_for_room(Pop).await;
            if clients.has_room(Pop) {
                let popper = client(&clients, true);
                clients.measured(&popper, popped, false);
                poppers.push(popper);
            }
        }
        assert_eq!((poppers.len(), clients.evicted()), (10, 0));
        clients.measured(&poppers[0], BufferUsage::default(), false);
        assert!(clients.has_room(Pop));
    }
}
