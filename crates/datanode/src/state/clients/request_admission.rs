//! Admission control for large requests (decision 0075).
//!
//! Many clients that send large values at the same moment can exceed the limit for client buffers, and some of them would be
//! closed. So a connection reserves memory before it reads the rest of a large request. While there is none, the request stays in the
//! socket, and TCP makes the client wait.
//!
//! Admission only smooths peaks. The limit itself is still enforced by closing clients, so every wait here may end early.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// The largest reservation, in bytes. It bounds the delay that a client causes by announcing a huge value and not sending it.
const RESERVATION_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The first request in the queue is admitted after this time even if there is no room, and all reservations are revoked. So neither
/// clients that stop in the middle of a request nor commands that wait for a slow script can stop the other large requests.
const FIRST_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often the first request in the queue checks whether there is room.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The large requests that a node is receiving, and those that wait for their turn.
#[derive(Debug, Default)]
pub(crate) struct RequestAdmission {
    /// Held by the first waiting request. The lock is fair, so requests are admitted in the order of their arrival.
    queue: tokio::sync::Mutex<()>,
    reservations: Mutex<Reservations>,
}

/// What a node's memory for client buffers looks like at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestMemory {
    /// The limit for the buffers of all clients, in bytes.
    pub(crate) limit_bytes: usize,
    /// The bytes of the commands that were received and wait for a slot or for another node.
    pub(crate) waiting_bytes: usize,
}

#[derive(Debug, Default)]
struct Reservations {
    /// The sum of the reservations of the current generation.
    bytes: usize,
    /// Grows by one when all reservations are revoked.
    generation: u64,
}

/// The permission to read one large request. Dropping it releases the reserved memory.
#[derive(Debug)]
pub(crate) struct Reservation {
    admission: Arc<RequestAdmission>,
    bytes: usize,
    generation: u64,
}

impl RequestAdmission {
    /// Waits until the `missing_bytes` of a request may be read. `memory` is called for each check. Cancel safe.
    pub(crate) async fn reserve(
        self: Arc<Self>,
        missing_bytes: usize,
        memory: impl Fn() -> RequestMemory,
    ) -> Reservation {
        let _first_in_queue = self.queue.lock().await;
        let mut deadline = pin!(tokio::time::sleep(FIRST_WAIT_MAX));
        let mut is_overdue = false;
        loop {
            let RequestMemory { limit_bytes, waiting_bytes } = memory();
            // A request of any size fits when there are no others. A third of the limit is left for small requests and for replies.
            let bytes = missing_bytes.min(limit_bytes / 2).min(RESERVATION_BYTES_MAX);
            {
                let mut reserved = self.reservations.lock();
                let fits = reserved.bytes + waiting_bytes + bytes <= limit_bytes / 3 * 2;
                if !fits && is_overdue {
                    *reserved = Reservations { bytes: 0, generation: reserved.generation + 1 };
                }
                if fits || is_overdue {
                    reserved.bytes += bytes;
                    let generation = reserved.generation;
                    return Reservation { admission: Arc::clone(&self), bytes, generation };
                }
            }
            is_overdue = tokio::time::timeout(CHECK_INTERVAL, &mut deadline).await.is_ok();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut reserved = self.admission.reservations.lock();
        if reserved.generation == self.generation {
            reserved.bytes -= self.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    const LIMIT: usize = 3000;

    /// Reserves `bytes`, and returns the reservation and the virtual time that it took.
    async fn reserve(
        admission: &Arc<RequestAdmission>,
        bytes: usize,
        waiting_bytes: usize,
    ) -> (Reservation, Duration) {
        let began = Instant::now();
        let memory = || RequestMemory { limit_bytes: LIMIT, waiting_bytes };
        (Arc::clone(admission).reserve(bytes, memory).await, began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn requests_that_fit_and_a_single_one_of_any_size_do_not_wait() {
        let admission = Arc::default();
        assert_eq!(reserve(&admission, 100 * LIMIT, 10).await.1, Duration::ZERO);
        let (_first, _) = reserve(&admission, 1000, 0).await;
        assert_eq!(reserve(&admission, 1000, 0).await.1, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_admitted_when_an_earlier_one_is_complete() {
        let admission = Arc::default();
        let (earlier, _) = reserve(&admission, 1500, 0).await;
        let completion = async {
            tokio::time::sleep(FIRST_WAIT_MAX / 2).await;
            drop(earlier);
        };
        let ((_, waited), ()) = tokio::join!(reserve(&admission, 1500, 0), completion);
        assert!((FIRST_WAIT_MAX / 2..FIRST_WAIT_MAX).contains(&waited), "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_stop_sending_delay_the_others_only_once() {
        let admission = Arc::default();
        let stalled = [reserve(&admission, 1000, 0).await, reserve(&admission, 1000, 0).await];
        let (_next, waited) = reserve(&admission, 1000, 0).await;
        assert_eq!(waited, FIRST_WAIT_MAX);
        assert_eq!(reserve(&admission, 1000, 0).await.1, Duration::ZERO);
        drop(stalled);
        assert_eq!(admission.reservations.lock().bytes, 1000, "nothing is released twice");
    }

    #[tokio::test(start_paused = true)]
    async fn while_waiting_commands_fill_the_memory_requests_are_admitted_one_at_a_time() {
        let admission = Arc::default();
        let (first, second) =
            tokio::join!(reserve(&admission, 100, LIMIT), reserve(&admission, 100, LIMIT));
        assert_eq!([first.1, second.1], [FIRST_WAIT_MAX, 2 * FIRST_WAIT_MAX]);
    }
}
