//! Makes clients take turns while their buffers are short of memory (docs/internals/memory.md#buffers).
//!
//! The size of a request or a transaction is not known in advance, so nothing is reserved. Instead, a connection with a large
//! unfinished request asks before each read whether it may go on. If not, the rest stays in the socket, and TCP makes the client wait.
//!
//! | The buffers take | Which large requests are read |
//! |---|---|
//! | up to a quarter of their limit | All. |
//! | up to a quarter of their limit, plus half of the largest allowed request | One for each owner of keys, so that the requests for a stalled node delay no others. |
//! | more | One for the whole node. |
//!
//! A connection keeps its [`Turn`] until it no longer has a large request, unfinished or running. It waits first in the owner's queue and
//! then in the common queue. The connection that is first in the common queue waits for no other connection, so no circle can form.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Sleep;

use super::Clients;

/// A request below this size needs no turn. While memory is short, one read takes at most this many bytes, so the read that ends a large
/// request cannot bring in another large one.
pub(crate) const SMALL_REQUEST_BYTES: usize = 16 * 1024;
/// The number of queues for owners. In a larger cluster, several owners share a queue.
const OWNER_QUEUES: usize = 64;
/// How often a connection that has or awaits a turn checks the memory and the clock.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// While others wait, a client has to send this many bytes within this many milliseconds when its first turn begins. The period is
/// short, so that clients that have crashed in the middle of their requests hold up the queue only briefly.
const FIRST_TURN_PACE: (usize, u64) = (SMALL_REQUEST_BYTES, 50);
/// The pace once the client has sent this many bytes in its turn, and in later turns. A client on a slow network can keep it.
const LATER_TURN_PACE: (usize, u64) = (256 * 1024, 2000);

/// The queues in which the connections of a node wait for memory. All of them are first in, first out.
#[derive(Debug)]
pub(crate) struct BufferAdmission {
    /// The queues of large requests: one for each owner, and a last one for the requests whose keys have several owners or none.
    by_owner: [Arc<Mutex<()>>; OWNER_QUEUES + 1],
    common: Arc<Mutex<()>>,
}

impl Default for BufferAdmission {
    fn default() -> Self {
        Self { by_owner: std::array::from_fn(|_| Arc::default()), common: Arc::default() }
    }
}

impl Clients {
    /// Returns in how many queues a large request has to be first, before more of it is read.
    fn queues_to_pass(&self) -> usize {
        match self.shortage_bytes() {
            0 => 0,
            bytes if bytes <= self.budget.request_bytes_max() / 2 => 1,
            _ => 2,
        }
    }
}

/// What a connection may do about its large request now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnState {
    /// The connection may read.
    Admitted,
    /// The connection must not read.
    Waiting,
    /// The client sends too slowly, so the connection has to drop its turn. `was_used` is false if this was the request's first turn, and
    /// the request has hardly grown in it.
    Expired { was_used: bool },
}

/// The place of one connection in the queues of large requests. Dropping it lets the next connection go on.
pub(crate) struct Turn {
    /// The position of the request's queue in [`BufferAdmission::by_owner`].
    queue: usize,
    /// The locks of the queues in which the connection is first: the owner's queue, and then the common queue.
    locks: Vec<OwnedMutexGuard<()>>,
    next_lock: Option<Pin<Box<dyn Future<Output = OwnedMutexGuard<()>>>>>,
    timer: Pin<Box<Sleep>>,
    /// The bytes that had arrived when this turn was created, as long as [`FIRST_TURN_PACE`] applies.
    first_bytes: Option<usize>,
    /// How far the client has got, and since which boot time the node has waited for more. It is `None` while the connection does not read.
    progress: Option<(usize, u64)>,
}

impl Turn {
    /// Creates a turn that is in no queue yet. `owner` is the position of the request's owner among the members, if it has exactly one.
    /// `first_bytes` is the size of the request so far, or `None` if the request has had a turn before.
    pub(crate) fn new(owner: Option<usize>, first_bytes: Option<usize>) -> Self {
        Self {
            first_bytes,
            queue: owner.map_or(OWNER_QUEUES, |owner| owner % OWNER_QUEUES),
            locks: Vec::new(),
            next_lock: None,
            timer: Box::pin(tokio::time::sleep(CHECK_INTERVAL)),
            progress: None,
        }
    }

    /// Returns whether the connection waited in a queue when it last [polled](Self::poll).
    pub(crate) fn is_waiting(&self) -> bool {
        self.next_lock.is_some()
    }

    /// Notes that the connection does not want to read now. It keeps the turn that it has, but no longer waits for one.
    pub(crate) fn pause(&mut self) {
        (self.next_lock, self.progress) = (None, None);
    }

    /// Returns whether the connection may read, and has the task woken when that may have changed. `received_bytes` is the size of
    /// its unfinished requests.
    ///
    /// The connection has to call this or [`pause`](Self::pause) whenever it waits, because other connections queue behind it.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        clients: &Clients,
        received_bytes: usize,
        now_ms: u64,
    ) -> TurnState {
        while self.timer.as_mut().poll(cx).is_ready() {
            self.timer.set(tokio::time::sleep(CHECK_INTERVAL));
        }
        while self.locks.len() < clients.queues_to_pass() {
            let queues = [&clients.admission.by_owner[self.queue], &clients.admission.common];
            let queue = queues[self.locks.len()];
            let lock =
                self.next_lock.get_or_insert_with(|| Box::pin(Arc::clone(queue).lock_owned()));
            let Poll::Ready(lock) = lock.as_mut().poll(cx) else {
                self.progress = None;
                return TurnState::Waiting;
            };
            self.locks.push(lock);
            self.next_lock = None;
        }
        self.next_lock = None;
        self.first_bytes.take_if(|first| received_bytes >= *first + LATER_TURN_PACE.0);
        let (bytes, period_ms) = self.first_bytes.map_or(LATER_TURN_PACE, |_| FIRST_TURN_PACE);
        self.progress.take_if(|(before, _)| before.abs_diff(received_bytes) >= bytes);
        let (_, since_ms) = *self.progress.get_or_insert((received_bytes, now_ms));
        // The node and this turn have one reference to a queue each, and so has every connection that waits there.
        let is_awaited = |lock| Arc::strong_count(OwnedMutexGuard::mutex(lock)) > 2;
        match now_ms >= since_ms + period_ms && self.locks.iter().any(is_awaited) {
            true => TurnState::Expired { was_used: self.first_bytes.is_none() },
            false => TurnState::Admitted,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::super::buffers::BufferUsage;
    use super::super::tests::{client, registry};
    use super::TurnState::{Admitted, Expired, Waiting};
    use super::*;

    const LIMIT: usize = 1 << 20;

    fn poll<const N: usize>(
        clients: &Clients,
        now_ms: u64,
        turns: [&mut Turn; N],
    ) -> [TurnState; N] {
        turns.map(|turn| turn.poll(&mut Context::from_waker(Waker::noop()), clients, 0, now_ms))
    }

    fn admitted(bytes: usize) -> BufferUsage {
        BufferUsage { bytes, admitted_bytes: bytes, ..BufferUsage::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn the_shorter_memory_is_the_fewer_requests_are_read_but_always_one() {
        let clients = registry(1, LIMIT);
        let all = client(&clients, true);
        let [mut first, mut same_owner, mut other] = [0, 0, 1].map(|it| Turn::new(Some(it), None));
        for (bytes, expected) in [
            (LIMIT / 4, [Admitted; 3]),
            (LIMIT / 2, [Admitted, Waiting, Admitted]),
            (100 * LIMIT, [Admitted, Waiting, Waiting]),
        ] {
            clients.measured(&all, admitted(bytes), false);
            assert_eq!(poll(&clients, 0, [&mut first, &mut same_owner, &mut other]), expected);
        }
        drop(first);
        assert_eq!(poll(&clients, 0, [&mut same_owner, &mut other]), [Waiting, Admitted]);
        clients.measured(&all, admitted(0), false);
        assert_eq!(poll(&clients, 0, [&mut same_owner]), [Admitted]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_expires_only_while_the_node_waits_for_the_client_and_others_wait_for_the_turn()
    {
        let clients = registry(1, LIMIT);
        clients.measured(&client(&clients, true), admitted(LIMIT), false);
        let [mut first, mut second] = [Some(0), None].map(|it| Turn::new(None, it));
        assert_eq!(poll(&clients, 0, [&mut first, &mut second]), [Admitted, Waiting]);
        first.pause();
        assert_eq!(poll(&clients, 9000, [&mut first, &mut second]), [Admitted, Waiting]);
        assert_eq!(poll(&clients, 9050, [&mut first]), [Expired { was_used: false }]);
        drop(first);
        assert_eq!(poll(&clients, 9050, [&mut second]), [Admitted]);
        let mut third = Turn::new(None, None);
        let states = poll(&clients, 20_000, [&mut second, &mut third]);
        assert_eq!(states, [Admitted, Waiting], "no other connection has waited");
        assert_eq!(poll(&clients, 20_000, [&mut second]), [Expired { was_used: true }]);
    }
}
