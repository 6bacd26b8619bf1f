//! Parks an idle connection: frees its loop and its state, and keeps only the socket and the session's settings, such as the selected database.
//!
//! The node's housekeeping asks a connection to park when the client has sent nothing for a second. So a connection needs no timer, and
//! one that stays busy is not parked. The connection agrees only if nothing is in progress. A subscriber, for example, is not parked.
//!
//! A new connection also parks after each of its first requests. Otherwise a pool that opens thousands of connections at once would take the
//! full memory for a second, and with transparent huge pages the system would not get that memory back.
//!
//! A parked connection checks nothing itself. It is resumed whenever its task is woken, for whatever reason, and its new loop then finds out
//! what has happened. No wake-up is lost, because the connection parks at the end of a poll in which its loop has found nothing to do. That
//! poll has also registered the task with the socket.

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use annulet_commands::Session;
use annulet_net::Stream;
use annulet_net::tcp::TcpStream;
use annulet_resp::RequestParser;

use super::accept::{AcceptedClient, ClientAcceptor};
use super::batch::BATCH_REQUESTS_MAX;
use super::connection::Connection;
use super::connection::replies::{ReplyIndex, ReplyQueue};
use super::connection::state::ConnectionState;
use super::connection::unconfirmed_writes::WriteTrackers;
use super::dispatch::RequestDispatcher;
use super::loop_state::{NextRequest, Phase};
use super::{ConnectionLoop, limits};
use crate::state::clients::Client;
use crate::state::clients::buffers::BufferUsage;
use crate::state::stats::ConnectionCounters;
use crate::state::workers::Worker;
use crate::util::socket::Socket;

/// All that is kept of a connection while it is parked. A new connection begins in this form too.
pub(super) struct ParkedConnection {
    session: Session,
    record: Arc<Client>,
    stream: Stream,
    /// The index of the next reply. It must go on counting, because it is part of the ids by which replicas recognise retries.
    next_reply: ReplyIndex,
    /// The writes that a later WAIT or WAITAOF has to confirm.
    writes: WriteTrackers,
    /// See [`ConnectionState::published`].
    published: u64,
}

impl ParkedConnection {
    /// Admits a new connection. Returns `None` if it was refused or has ended. Must be called by the task that will serve the connection.
    pub(super) async fn accept(acceptor: &ClientAcceptor, stream: TcpStream) -> Option<Box<Self>> {
        let AcceptedClient { session, record, stream } = acceptor.accept(stream).await?;
        // The registry wakes this task when the connection is to end.
        record.wake_with(&poll_fn(|context| Poll::Ready(context.waker().clone())).await);
        record.confirm_pause(0);
        let (next_reply, writes) = Default::default();
        Some(Box::new(Self { session, record, stream, next_reply, writes, published: 0 }))
    }
}

/// Waits until the calling task is woken, by whichever waker it has registered before.
pub(super) fn until_woken() -> impl Future<Output = ()> {
    let mut has_waited = false;
    poll_fn(
        move |_| {
            if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }
        },
    )
}

impl ConnectionLoop {
    /// Creates the loop of a connection that is new or was parked.
    pub(super) fn resume(
        acceptor: &ClientAcceptor,
        worker: &Rc<Worker>,
        parked: ParkedConnection,
    ) -> Self {
        let ParkedConnection { session, record, stream, next_reply, writes, published } = parked;
        record.note_resumed();
        let node = Arc::clone(&acceptor.node);
        let mut shared = ConnectionState::new(
            node,
            Rc::clone(worker),
            Arc::clone(&record),
            session.id,
            acceptor.mode,
        );
        shared.replies.replace(ReplyQueue::beginning_at(next_reply));
        shared.writes = writes;
        shared.published.set(published);
        Self {
            parser: RequestParser::new(limits(&session)),
            connection: Connection {
                shared: Rc::new(shared),
                local: session.local.as_ref().into(),
                session,
                record,
                socket: Socket::new(stream),
            },
            dispatcher: RequestDispatcher::default(),
            buffers: worker.local(),
            missing_bytes: 0,
            large_request: Default::default(),
            counters: ConnectionCounters::default(),
            phase: Phase::Open,
            next: NextRequest::Missing,
            batch_len_max: BATCH_REQUESTS_MAX,
            batches: 0,
            usage: BufferUsage::default(),
            auth_deadline_ms: None,
            idle_timeout_s: 0,
            unread_since_ms: None,
        }
    }

    /// Returns whether the connection has no state beyond that of a [`ParkedConnection`], and waits only for its next request.
    #[cold]
    pub(super) fn can_park(&self) -> bool {
        let Connection { shared, session, socket, .. } = &self.connection;
        // Each task and each link that still works for the connection has a reference to its state.
        let is_finished = Rc::strong_count(shared) == 1
            && shared.is_idle()
            && shared.replies.borrow().is_empty()
            && socket.unsent_bytes() == 0;
        let has_no_request = socket.input.is_empty()
            && !self.large_request.is_active()
            && self.next != NextRequest::BehindEarlier;
        let has_no_feature = !self.dispatcher.transaction.is_open()
            && !self.dispatcher.subscriber.is_active()
            && shared.watched.borrow().is_none()
            && session.tracking.is_none()
            && self.dispatcher.tracker.memory_bytes() == 0;
        // In these cases the loop has a timer, or is about to end.
        let has_no_deadline = session.authenticated
            && self.idle_timeout_s == 0
            && !session.closing
            && !shared.has_hung_up()
            && self.phase == Phase::Open;
        is_finished && has_no_request && has_no_feature && has_no_deadline
    }

    /// Ends the loop of a connection that [can be parked](Self::can_park), and returns what has to be kept.
    pub(super) fn park(self) -> Box<ParkedConnection> {
        let Connection { shared, session, record, socket, .. } = self.connection;
        shared.node.clients.measured(&record, BufferUsage::default(), false);
        let next_reply = shared.replies.borrow().first_missing();
        let writes = WriteTrackers {
            unconfirmed: shared.writes.unconfirmed.take().into(),
            unsynced: shared.writes.unsynced.take().into(),
        };
        let published = shared.published.get();
        let stream = socket.into_stream();
        Box::new(ParkedConnection { session, record, stream, next_reply, writes, published })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_bytes<A, B, C, F: Future>(_: fn(A, B, C) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn ten_thousand_idle_connections_take_little() {
        let each =
            future_bytes(super::super::serve) + size_of::<ParkedConnection>() + size_of::<Client>();
        assert!(each <= 768, "{each} bytes, without what tokio and the kernel keep");
    }
}
