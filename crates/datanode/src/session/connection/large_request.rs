//! A connection's side of the [admission of large requests](crate::state::clients::request_admission).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::Sleep;

use crate::state::clients::Clients;
use crate::state::clients::request_admission::Reservation;

/// A request needs admission if at least this many of its bytes are still missing.
pub(crate) const MISSING_BYTES_MIN: usize = 64 * 1024;
/// A request asks for admission once this many of its bytes have arrived. A client that only announces a large value reserves nothing.
pub(crate) const RECEIVED_BYTES_MIN: usize = 8 * 1024;
/// A reservation ends after this time, so that a client that sends slowly, or has stopped, does not keep the others waiting.
const RESERVATION_TIME: Duration = Duration::from_secs(1);

/// The large request that a connection is receiving.
pub(crate) enum LargeRequest {
    /// The connection reads nothing until this future ends.
    Waiting(Pin<Box<dyn Future<Output = Option<Reservation>>>>),
    /// The connection reads the rest of the request, and memory is reserved for it until `expiry`.
    Reserved { _reservation: Reservation, expiry: Pin<Box<Sleep>> },
    /// The connection reads the rest of the request without a reservation, because its wait or its reservation has timed out.
    Unreserved,
}

impl LargeRequest {
    /// Asks for admission to read the `missing_bytes` of a request. Nothing happens until the result is polled. `waiting_bytes`
    /// returns the size of the clients' commands that wait for a slot or for another node.
    pub(crate) fn new(
        clients: &Clients,
        missing_bytes: usize,
        waiting_bytes: impl Fn() -> usize + 'static,
    ) -> Self {
        let admission = Arc::clone(&clients.request_admission);
        let limit_bytes = clients.buffer_bytes_max();
        Self::Waiting(Box::pin(admission.reserve(missing_bytes, limit_bytes, waiting_bytes)))
    }

    /// Returns whether the request still waits for admission.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self, Self::Waiting(_))
    }

    /// Returns `Ready` while the rest of the request may be read. The connection has to call this whenever it waits, because the
    /// requests of other connections queue behind this one, and wait for its reservation to end.
    pub(crate) fn poll_admitted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Self::Waiting(admission) = self {
            *self = ready!(admission.as_mut().poll(cx)).map_or(Self::Unreserved, |reservation| {
                let expiry = Box::pin(tokio::time::sleep(RESERVATION_TIME));
                Self::Reserved { _reservation: reservation, expiry }
            });
        }
        if let Self::Reserved { expiry, .. } = self
            && expiry.as_mut().poll(cx).is_ready()
        {
            *self = Self::Unreserved;
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_sending_loses_its_reservation() {
        let clients = Clients::new(10, 10, 1 << 20);
        let [mut stalled, mut next] = [(); 2].map(|()| LargeRequest::new(&clients, 1 << 20, || 0));
        let began = tokio::time::Instant::now();
        poll_fn(|cx| {
            assert!(stalled.poll_admitted(cx).is_ready());
            next.poll_admitted(cx)
        })
        .await;
        assert!(began.elapsed() >= RESERVATION_TIME);
        assert!(matches!(next, LargeRequest::Reserved { .. }), "it did not run into the timeout");
    }
}
