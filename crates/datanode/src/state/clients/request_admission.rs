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

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::state::stats;

/// A request is admitted after this time even if there is no room.
const WAIT_MAX: Duration = Duration::from_secs(10);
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
    /// The sum of all reservations, in bytes.
    reserved_bytes: AtomicUsize,
    pub(crate) fetches: FetchAdmission,
}

/// The queue of the commands that fetch large values from other slots (decision 0090). Their limit may change, so each permit stands
/// for a fixed share of it.
#[derive(Debug)]
pub(crate) struct FetchAdmission(Semaphore);

impl Default for FetchAdmission {
    fn default() -> Self {
        Self(Semaphore::new(Self::SHARES))
    }
}

impl FetchAdmission {
    const SHARES: usize = 1 << 16;

    /// Waits until `bytes` fit within `limit_bytes` together with the earlier reservations, and reserves them. Cancel safe.
    pub(crate) async fn reserve(
        &self,
        bytes: usize,
        limit_bytes: usize,
    ) -> Option<SemaphorePermit<'_>> {
        let shares = bytes.saturating_mul(Self::SHARES).div_ceil(limit_bytes.max(1));
        self.0.acquire_many(shares.min(Self::SHARES) as u32).await.ok()
    }
}

/// Memory that is reserved for the rest of one large request. Dropping it releases the memory.
#[derive(Debug)]
pub(crate) struct Reservation {
    admission: Arc<RequestAdmission>,
    bytes: usize,
}

impl RequestAdmission {
    /// Waits until there is room for the `missing_bytes` of a request, and reserves it. Returns `None` if there is still no room after
    /// [`WAIT_MAX`]. The request is then read without a reservation. Cancel safe.
    ///
    /// `limit_bytes` is the limit for the buffers of all clients. `waiting_bytes` returns the size of the clients' commands that wait
    /// for a slot or for another node.
    pub(crate) async fn reserve(
        self: Arc<Self>,
        missing_bytes: usize,
        limit_bytes: usize,
        waiting_bytes: impl Fn() -> usize,
    ) -> Option<Reservation> {
        let bytes = missing_bytes.min(RESERVATION_BYTES_MAX);
        let reserve = async {
            // Only the holder of this lock adds reservations, so two requests cannot take the same room.
            let _first_in_queue = self.queue.lock().await;
            while !self.may_admit(bytes, limit_bytes, waiting_bytes()) {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            self.reserved_bytes.fetch_add(bytes, Relaxed);
            Reservation { admission: Arc::clone(&self), bytes }
        };
        tokio::time::timeout(WAIT_MAX, reserve).await.ok()
    }

    fn may_admit(&self, bytes: usize, limit_bytes: usize, waiting_bytes: usize) -> bool {
        let request_bytes = stats::get(&self.request_bytes) as usize;
        let reserved_bytes = self.reserved_bytes.load(Relaxed);
        // A quarter of the limit is left for replies.
        let fits = request_bytes + reserved_bytes + bytes <= limit_bytes / 4 * 3;
        // Waiting helps only if memory is about to be freed, by a request that is being received or by a waiting command. It does not
        // help against an open transaction, a client that has stopped sending, or the requests in the queue itself.
        let is_waiting_useless = reserved_bytes == 0 && waiting_bytes <= limit_bytes / 4;
        fits || is_waiting_useless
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
        (Arc::clone(admission).reserve(bytes, LIMIT, || 0).await, began.elapsed())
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
    async fn a_request_does_not_wait_for_memory_that_nothing_is_about_to_free() {
        let admission = Arc::<RequestAdmission>::default();
        stats::add(&admission.request_bytes, LIMIT as u64);
        let (first, second) = tokio::join!(reserve(&admission, 100), reserve(&admission, 100));
        assert_eq!([first.1, second.1], [Duration::ZERO, WAIT_MAX], "one is received at a time");
    }

    #[tokio::test(start_paused = true)]
    async fn the_wait_is_limited_for_every_place_in_the_queue() {
        let admission = Arc::<RequestAdmission>::default();
        stats::add(&admission.request_bytes, LIMIT as u64);
        let began = Instant::now();
        let reserve = || Arc::clone(&admission).reserve(100, LIMIT, || LIMIT);
        assert!(matches!(tokio::join!(reserve(), reserve()), (None, None)));
        assert_eq!(began.elapsed(), WAIT_MAX);
    }
}
