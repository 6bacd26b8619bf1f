//! Admission control for large requests (decision 0075).
//!
//! Many clients that send large values at the same moment can exceed the limit for client buffers, and some of them would be
//! closed. So a connection reserves memory before it reads the rest of a large request. While there is none, the request stays in the
//! socket, and TCP makes the client wait.
//!
//! Admission only smooths peaks. The limit itself is enforced by closing clients, so a request may be admitted although there is no
//! room. Nothing is published through the counters, so all accesses are relaxed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::state::stats;

/// A request is admitted after this time even if there is no room.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The largest reservation, in bytes. It limits the room that a client takes by announcing a huge value and not sending it.
const RESERVATION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How often the first request in the queue checks whether there is room.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The memory of the requests of all clients, and the queue of large requests that wait for memory.
#[derive(Debug, Default)]
pub(crate) struct RequestAdmission {
    /// Held by the first waiting request. The lock is fair, so requests are admitted in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    /// The bytes that the buffers of all clients take, without their replies.
    pub(super) request_bytes: AtomicU64,
    /// The part of `request_bytes` that the connections in the queue hold.
    queued_bytes: AtomicUsize,
    /// The sum of all reservations, in bytes.
    reserved_bytes: AtomicUsize,
}

/// Memory that is reserved for the rest of one large request. Dropping it releases the memory.
#[derive(Debug)]
pub(crate) struct Reservation {
    admission: Arc<RequestAdmission>,
    bytes: usize,
}

/// Counts bytes in [`RequestAdmission::queued_bytes`] until it is dropped.
struct QueuedBytes<'a>(&'a AtomicUsize, usize);

impl RequestAdmission {
    /// Waits until there is room for the `missing_bytes` of a request, and reserves it. `held_bytes` is the memory that the requests of
    /// this connection take already, and `limit_bytes` is the limit for the buffers of all clients. Returns `None` if there is still
    /// no room after [`WAIT_MAX`]. Cancel safe.
    pub(crate) async fn reserve(
        self: Arc<Self>,
        held_bytes: usize,
        missing_bytes: usize,
        limit_bytes: usize,
    ) -> Option<Reservation> {
        let bytes = missing_bytes.min(RESERVATION_BYTES_MAX);
        self.queued_bytes.fetch_add(held_bytes, Relaxed);
        let _queued = QueuedBytes(&self.queued_bytes, held_bytes);
        let reserve = async {
            // Only the holder of this lock adds reservations, so two requests cannot take the same room.
            let _first_in_queue = self.queue.lock().await;
            while !self.has_room(bytes, limit_bytes) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            self.reserved_bytes.fetch_add(bytes, Relaxed);
            Reservation { admission: Arc::clone(&self), bytes }
        };
        tokio::time::timeout(WAIT_MAX, reserve).await.ok()
    }

    fn has_room(&self, bytes: usize, limit_bytes: usize) -> bool {
        let request_bytes = stats::get(&self.request_bytes) as usize;
        let reserved_bytes = self.reserved_bytes.load(Relaxed);
        // A quarter of the limit is left for replies.
        let fits = request_bytes + reserved_bytes + bytes <= limit_bytes / 4 * 3;
        // Otherwise requests are received one at a time. Those in the queue do not count, because only admission frees their memory.
        let other_bytes = request_bytes.saturating_sub(self.queued_bytes.load(Relaxed));
        let is_alone = reserved_bytes == 0 && other_bytes <= limit_bytes / 4;
        fits || is_alone
    }
}

impl Drop for QueuedBytes<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.admission.reserved_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const LIMIT: usize = 4000;

    /// Reserves `bytes`, and returns the reservation and the virtual time that it took.
    async fn reserve(
        admission: &Arc<RequestAdmission>,
        bytes: usize,
    ) -> (Option<Reservation>, Duration) {
        let began = Instant::now();
        (Arc::clone(admission).reserve(0, bytes, LIMIT).await, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_fit_and_a_single_one_of_any_size_do_not_wait() {
        let admission = Arc::default();
        assert_eq!(reserve(&admission, 100 * LIMIT).await.1, Duration::ZERO);
        let (_first, _) = reserve(&admission, 1500).await;
        assert_eq!(reserve(&admission, 1500).await.1, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_admitted_when_an_earlier_one_is_complete() {
        let admission = Arc::default();
        let (earlier, _) = reserve(&admission, 2000).await;
        let completion = async {
            tokio::time::sleep(WAIT_MAX / 2).await;
            drop(earlier);
        };
        let ((reservation, waited), ()) = tokio::join!(reserve(&admission, 2000), completion);
        assert!(reservation.is_some() && waited >= WAIT_MAX / 2, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_in_the_queue_do_not_wait_for_their_own_memory() {
        let admission = Arc::<RequestAdmission>::default();
        stats::add(&admission.request_bytes, LIMIT as u64);
        let reserve = async || Arc::clone(&admission).reserve(LIMIT / 2, 100, LIMIT).await;
        let (first, second) = tokio::join!(reserve(), reserve());
        assert!(first.is_some() && second.is_none(), "one is admitted, and keeps its reservation");
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_is_limited_for_every_place_in_the_queue() {
        let admission = Arc::<RequestAdmission>::default();
        stats::add(&admission.request_bytes, LIMIT as u64);
        let (first, second) = tokio::join!(reserve(&admission, 100), reserve(&admission, 100));
        assert_eq!([first.1, second.1], [WAIT_MAX; 2]);
        assert_eq!(admission.reserved_bytes.load(Relaxed), 0);
    }
}
