//! Makes reads wait for room for their large replies while many replies are unread (decision 0075). Writes have
//! [credit](super::reply_credit) instead.
//!
//! A read has room while the replies take at most a quarter of the limit for the buffers of clients. *Lasting* replies come on top of that
//! quarter, so that slow readers do not stop all other clients. They are the replies of the client that has the most, or all replies that
//! have outlasted a whole wait.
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
/// One wait lasts at most this long.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// How often a waiting task checks for room.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The lasting replies, and the queue of the reads that wait.
#[derive(Debug, Default)]
pub(super) struct ReplyRoom {
    lasting_bytes: AtomicU64,
    /// The reads that [wait in turn](Clients::wait_in_turn), first in, first out.
    queue: Arc<Mutex<()>>,
}

impl ReplyRoom {
    /// Notes that replies of at least `bytes` are lasting.
    pub(super) fn raise_lasting(&self, bytes: u64) {
        self.lasting_bytes.fetch_max(bytes, Relaxed);
    }

    /// Notes that replies of at most `bytes` are lasting.
    pub(super) fn lower_lasting(&self, bytes: u64) {
        self.lasting_bytes.fetch_min(bytes, Relaxed);
    }
}

impl Clients {
    /// Returns whether a read may produce a large reply without a wait. All replies count here, also those that wait for an earlier one.
    #[inline]
    pub(crate) fn has_room_for_large_replies(&self) -> bool {
        self.fits(self.reply_bytes())
    }

    /// Waits until a read has room. Only the replies that clients could read now count, because the others may wait for this read. If
    /// the wait takes too long, those replies become lasting, and the wait ends. Cancel safe.
    pub(crate) async fn wait_for_reply_room(&self) {
        let wait = async {
            while !self.fits(self.unsent_bytes()) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        if tokio::time::timeout(WAIT_MAX, wait).await.is_err() {
            // This closes the clients that have stalled.
            self.keep_to_limit();
            self.reply_room.raise_lasting(self.unsent_bytes());
        }
    }

    /// Waits for the earlier reads, and then [for room](Self::wait_for_reply_room). So the reads do not all time out together. The next
    /// read goes on when the result is dropped. Cancel safe.
    pub(crate) async fn wait_in_turn(&self) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(&self.reply_room.queue).lock_owned().await;
        self.wait_for_reply_room().await;
        turn
    }

    #[inline]
    fn fits(&self, bytes: u64) -> bool {
        bytes < LARGE_REPLY_BYTES as u64
            || bytes
                <= self.buffer_bytes_max() as u64 / 4 + self.reply_room.lasting_bytes.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::buffers::BufferUsage;
    use super::super::tests::{client, registry};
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
        let wait = || tokio::time::timeout(WAIT_MAX / 4 * 3, clients.wait_for_reply_room());
        assert!(wait().await.is_err());
        clients.wait_for_reply_room().await;
        clients.keep_to_limit();
        assert!(wait().await.is_ok());
    }
}
