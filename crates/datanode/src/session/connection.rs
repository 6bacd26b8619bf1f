//! The state of one client connection: its socket, its replies, and its commands that have not finished.
//!
//! The state has two parts. Only the connection's loop uses the [`Connection`]. The [`ConnectionState`] is also shared with the tasks
//! and peer links that finish commands later.

pub(super) mod failover;
pub(super) mod features;
pub(super) mod frame;
pub(super) mod held_replies;
pub(super) mod latency;
pub(super) mod order;
pub(super) mod replies;
pub(super) mod request;
pub(super) mod routes;
pub(super) mod state;
pub(super) mod unconfirmed_writes;
mod window;

use std::rc::Rc;
use std::sync::Arc;

use annulet_commands::{Session, Spec};
use annulet_resp::{Error, Reply};

use self::request::Request;
use self::state::ConnectionState;
use self::window::UNREAD_BYTES_MIN;
use crate::state::clients::Client;
use crate::state::stats::CallReport;
use crate::util::socket::Socket;

/// One client connection: its socket, its session settings, and the state of its unfinished commands. Only the task that reads the
/// connection's requests uses this struct.
pub(crate) struct Connection {
    pub(crate) shared: Rc<ConnectionState>,
    /// What the client has chosen with commands: its user, database, protocol version and so on.
    pub(crate) session: Session,
    /// The connection's entry in the node's registry of clients.
    pub(crate) record: Arc<Client>,
    /// The address of this node to which the client has connected.
    pub(crate) local: Rc<str>,
    pub(crate) socket: Socket,
}

impl Connection {
    /// Appends a reply behind the replies to all earlier requests. The closure `write` produces the reply.
    pub(crate) fn reply(&mut self, write: impl FnOnce(&mut Reply<'_>)) {
        let mut replies = self.shared.replies.borrow_mut();
        let version = self.session.version;
        if replies.is_empty() {
            write(&mut Reply::new(&mut self.socket.output, version));
        } else {
            replies.push_with(|out| write(&mut Reply::new(out, version)));
        }
    }

    /// Runs a command that accesses no keys and finishes immediately, by calling `run`. Appends the reply or the error of `run` to the
    /// connection's replies, and records the command in the statistics.
    pub(crate) fn respond(
        &mut self,
        request: Request<'_>,
        run: impl FnOnce(&mut Self, &mut Reply<'_>) -> Result<(), Error>,
    ) {
        let Request { spec, args, version, .. } = request;
        let began = self.shared.node.stats.calls.start_timer(spec, args);
        let mut out = bytes::BytesMut::new();
        if let Err(error) = run(self, &mut Reply::new(&mut out, version)) {
            out.clear();
            Reply::new(&mut out, version).error(&error);
        }
        let timing = self.shared.node.stats.calls.stop_timer(spec, args, began);
        let report = CallReport { timing, ..CallReport::default() };
        self.shared.record_at_once(&self.shared.node, spec, args, &report, &out);
        self.reply(|reply| reply.raw(&out));
    }

    /// Replies with an error instead of running a request, and records the request as rejected. `spec` is `None` for an unknown command.
    #[cold]
    pub(crate) fn reply_error(&mut self, spec: Option<&Spec>, error: &Error) {
        let out = state::encode(error);
        match spec {
            Some(spec) => self.shared.record(spec, &CallReport::rejected(), &out),
            None => self.shared.node.stats.errors.add(&error.code(), 1),
        }
        self.reply(|reply| reply.raw(&out));
    }

    /// Returns whether no command is unfinished and few replies are unsent. This is the common case, in which no limit needs a check.
    #[inline(always)]
    pub(crate) fn is_far_from_limits(&self) -> bool {
        // Each queued or held command has an entry in the reply queue. The caller checks for a barrier separately.
        self.shared.replies.borrow().is_empty() && self.socket.unsent_bytes() < UNREAD_BYTES_MIN
    }

    pub(crate) fn has_room_for_replies(&self) -> bool {
        let unsent = self.socket.unsent_bytes() + self.shared.replies.borrow().ready_bytes();
        unsent < UNREAD_BYTES_MIN
            || self.session.authenticated && unsent < self.shared.unread_bytes_max()
    }

    /// Copies the fields that CLIENT LIST shows from the session to the registry of clients.
    pub(crate) fn update_record(&self) {
        let mut record = self.record.session();
        let session = &self.session;
        record.active_at_micros = session.active_at_micros;
        (record.command, record.db, record.version) =
            (session.command, session.db, session.version);
        (record.no_evict, record.no_touch) = (session.no_evict, session.no_touch);
        record.subscriptions = session.subscriptions;
        record.is_monitor = session.is_monitor;
        if !Arc::ptr_eq(&record.user, &session.user) {
            record.user = Arc::clone(&session.user);
        }
        // Most names are empty, which spares the call of memcmp.
        let differs = |a: &[u8], b: &[u8]| (!a.is_empty() || !b.is_empty()) && a != b;
        if differs(&record.name, &session.name) {
            record.name.clone_from(&session.name);
        }
        if differs(&record.lib_name, &session.lib_name)
            || differs(&record.lib_version, &session.lib_version)
        {
            record.lib_name.clone_from(&session.lib_name);
            record.lib_version.clone_from(&session.lib_version);
        }
    }
}
