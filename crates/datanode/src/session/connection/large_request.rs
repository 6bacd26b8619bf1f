//! A connection's side of the [admission of large requests](crate::state::clients::request_admission).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use crate::node::Node;
use crate::state::clients::request_admission::{RequestMemory, Reservation};
use crate::state::stats;

/// A request needs admission if at least this many of its bytes are still missing.
pub(crate) const MISSING_BYTES_MIN: usize = 64 * 1024;
/// A request asks for admission once this many of its bytes have arrived. A client that only announces a large value reserves nothing.
pub(crate) const RECEIVED_BYTES_MIN: usize = 8 * 1024;

/// The large request that a connection is receiving.
pub(crate) enum LargeRequest {
    /// The connection reads nothing until this future has reserved memory for the request.
    Waiting(Pin<Box<dyn Future<Output = Reservation>>>),
    /// The connection may read the rest of the request.
    Admitted { _reservation: Reservation },
}

impl LargeRequest {
    /// Asks for admission to read the `missing_bytes` of a request. Nothing happens until it is polled.
    pub(crate) fn new(node: &Arc<Node>, missing_bytes: usize) -> Self {
        let admission = Arc::clone(&node.clients.request_admission);
        let node = Arc::clone(node);
        let memory = move || RequestMemory {
            limit_bytes: node.clients.buffer_bytes_max(),
            waiting_bytes: stats::get(&node.stats.waiting_bytes) as usize,
        };
        Self::Waiting(Box::pin(admission.reserve(missing_bytes, memory)))
    }

    /// Returns whether the request still waits for admission.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self, Self::Waiting(_))
    }

    /// Returns `Ready` once the rest of the request may be read. A waiting request has to be polled or dropped, because the requests
    /// of other connections queue behind it.
    pub(crate) fn poll_admitted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Self::Waiting(admission) = self {
            *self = Self::Admitted { _reservation: ready!(admission.as_mut().poll(cx)) };
        }
        Poll::Ready(())
    }
}
