//! Closes connections so that their clients can safely send again what got no reply.
//!
//! Libraries such as go-redis repeat a whole pipeline if one of its replies is missing. So a connection is first asked to
//! [stop](Client::stop) at the end of a pipeline, and is closed in the middle of one only if that takes too long.
//!
//! A [`ClientHold`] also keeps the stopped connections open. Their clients notice nothing until they have been told of a new master.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU8};

use super::{Client, Clients};

/// How far a closing connection has come.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CloseProgress {
    /// The connection was asked to [stop](Client::stop).
    Requested = 1,
    /// No command runs any more, and none will start.
    Finished = 2,
    /// All replies have been written to the socket too.
    Answered = 3,
}

/// The part of a [`Client`] that this module uses.
#[derive(Debug, Default)]
pub(super) struct GracefulClose {
    /// Whether a [`ClientHold`] may include the connection.
    is_holdable: AtomicBool,
    is_held: AtomicBool,
    /// A [`CloseProgress`], or 0.
    progress: AtomicU8,
}

impl Client {
    /// Asks the connection for a lingering close at the end of its present pipeline, or at a blocking command.
    pub(super) fn stop(&self) {
        self.note_close_progress(CloseProgress::Requested);
        self.wake();
    }

    /// Returns whether the connection was asked to [stop](Self::stop), and has not begun to close.
    #[inline]
    pub(crate) fn should_stop(&self) -> bool {
        self.graceful_close.progress.load(SeqCst) == CloseProgress::Requested as u8
            && !self.is_closing()
    }

    /// Returns whether the connection has to stay open after its last reply.
    pub(crate) fn is_held(&self) -> bool {
        self.graceful_close.is_held.load(SeqCst) && self.lingers()
    }

    pub(crate) fn note_close_progress(&self, progress: CloseProgress) {
        self.graceful_close.progress.fetch_max(progress as u8, SeqCst);
    }

    /// Returns whether a [`ClientHold`] of these addresses includes the connection.
    fn is_from(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        let is_listed = |it: SocketAddr| addresses.contains(&it.ip().to_canonical());
        !addresses.is_empty()
            && self.graceful_close.is_holdable.load(SeqCst)
            && self.session().remote.parse::<SocketAddr>().is_ok_and(is_listed)
    }
}

impl Clients {
    /// Asks all connections to [stop](Client::stop).
    pub(crate) fn stop_all(&self) {
        self.open.lock().clients.values().for_each(|client| client.stop());
    }

    /// Returns the number of connections that still start commands.
    pub(crate) fn count_serving(&self) -> usize {
        self.open.lock().clients.values().filter(|client| !client.is_closing()).count()
    }

    /// Returns the addresses of the authenticated connections that a [`ClientHold`] could include.
    pub(crate) fn holdable_addresses(&self) -> BTreeSet<IpAddr> {
        let open = self.open.lock();
        let clients = open.clients.values().filter(|it| it.graceful_close.is_holdable.load(SeqCst));
        let address = |client: &Client| {
            let session = client.session();
            let remote = session.remote.parse::<SocketAddr>().ok();
            remote.filter(|_| session.authenticated).map(|it| it.ip().to_canonical())
        };
        clients.filter_map(|client| address(client)).collect()
    }

    /// Lets holds include a new connection, before it reads its first request. If its address is held now, it runs no command.
    pub(crate) fn make_holdable(&self, client: &Client) {
        let open = self.open.lock();
        client.graceful_close.is_holdable.store(true, SeqCst);
        if client.is_from(&open.held_addresses) {
            client.graceful_close.is_held.store(true, SeqCst);
            client.note_close_progress(CloseProgress::Answered);
            client.close_lingering();
        }
    }
}

/// Stops the connections from some IP addresses, and keeps them open until it is dropped. A node has one hold at a time.
pub(crate) struct ClientHold<'a> {
    clients: &'a Clients,
    addresses: &'a BTreeSet<IpAddr>,
}

impl<'a> ClientHold<'a> {
    /// Creates a hold that has stopped no connection yet.
    pub(crate) fn new(clients: &'a Clients, addresses: &'a BTreeSet<IpAddr>) -> Self {
        Self { clients, addresses }
    }

    /// Stops the connections that have ever sent a blocking command. Returns whether there were any.
    pub(crate) fn stop_consumers(&self) -> bool {
        self.stop_where(|client| client.has_blocked.load(SeqCst))
    }

    /// Stops all connections from the addresses, and those that are opened later.
    pub(crate) fn stop_all(&self) {
        self.clients.open.lock().held_addresses.clone_from(self.addresses);
        self.stop_where(|_| true);
    }

    fn stop_where(&self, is_chosen: impl Fn(&Client) -> bool) -> bool {
        let open = self.clients.open.lock();
        let mut has_stopped = false;
        for client in open.clients.values().filter(|it| is_chosen(it) && it.is_from(self.addresses))
        {
            client.graceful_close.is_held.store(true, SeqCst);
            client.stop();
            has_stopped = true;
        }
        has_stopped
    }

    /// Keeps the held connections from starting further commands, even in the middle of a pipeline.
    pub(crate) fn interrupt_pipelines(&self) {
        let open = self.clients.open.lock();
        let held = open.clients.values().filter(|it| it.graceful_close.is_held.load(SeqCst));
        held.for_each(|client| client.close_lingering());
    }

    /// Returns the number of held connections that have not reached `progress`.
    pub(crate) fn count_before(&self, progress: CloseProgress) -> usize {
        let open = self.clients.open.lock();
        let states = open.clients.values().map(|client| &client.graceful_close);
        states
            .filter(|it| it.is_held.load(SeqCst) && it.progress.load(SeqCst) < progress as u8)
            .count()
    }
}

impl Drop for ClientHold<'_> {
    fn drop(&mut self) {
        let mut open = self.clients.open.lock();
        open.held_addresses.clear();
        for client in open.clients.values() {
            if client.graceful_close.is_held.swap(false, SeqCst) {
                client.wake();
            }
        }
    }
}
