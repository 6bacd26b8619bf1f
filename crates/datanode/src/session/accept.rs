//! Admits a new client connection. It checks protected mode and `maxclients`, and performs the TLS handshake.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use annulet_commands::{Mode, Session};
use annulet_net::tcp::{self, TcpStream};
use annulet_net::tls::TlsAcceptor;
use annulet_net::{ConnectionLimiter, Stream, clock};
use annulet_resp::{Error, Reply, Version};

use crate::node::Node;
use crate::state::clients::Client;
use crate::state::clients::buffers::BufferUsage;
use crate::state::stats;
use crate::util::socket::Socket;

/// At most this many refused connections per port may be in their TLS handshake at once. Even a refused client gets a handshake,
/// because it could not read the error message otherwise.
const REFUSED_HANDSHAKES_MAX: usize = 32;

/// Admits the connections that arrive at one client port.
pub(crate) struct ClientAcceptor {
    pub(super) node: Arc<Node>,
    pub(super) mode: Mode,
    tls: TlsAcceptor,
    refusal_limiter: ConnectionLimiter,
}

/// A new client connection that has passed the admission checks, such as `maxclients`, and is in this node's registry of clients.
pub(super) struct AcceptedClient {
    pub(super) session: Session,
    pub(super) record: Arc<Client>,
    pub(super) stream: Stream,
}

impl ClientAcceptor {
    pub(crate) fn new(node: &Arc<Node>, mode: Mode) -> Self {
        let refusal_limiter = ConnectionLimiter::new(REFUSED_HANDSHAKES_MAX);
        Self {
            node: Arc::clone(node),
            mode,
            tls: TlsAcceptor::new(&node.network.tls),
            refusal_limiter,
        }
    }

    /// Adds a connection to the registry of clients, and performs its TLS handshake. Returns `None` if the connection was
    /// refused or has ended.
    pub(super) async fn accept(&self, stream: TcpStream) -> Option<AcceptedClient> {
        let node = &self.node;
        let text = |address: io::Result<SocketAddr>| {
            address.map_or_else(|_| "?:0".to_owned(), |it| it.to_string())
        };
        let remote = text(stream.peer_addr());
        let local = text(stream.local_addr());
        let mut session = Session::new(node.clients.next_id(), remote, local, clock::unix_micros());
        session.fd = tcp::descriptor(&stream);
        stats::add(&node.stats.connections_received, 1);
        let caller = stream.peer_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |it| it.ip());
        let acl_generation = node.acl.generation();
        session.user = Arc::clone(node.acl.users().default_user());
        let needs_password = !session.user.needs_no_password();
        if !caller.to_canonical().is_loopback()
            && node.settings.is_protected.load(Ordering::Relaxed)
            && !needs_password
        {
            self.refuse(stream, caller, &Error::ProtectedMode).await;
            return None;
        }
        // During its handshake a connection counts as unauthenticated, so at `maxclients` a stalled one yields to a new one.
        session.authenticated = !needs_password && !node.network.tls.is_enabled();
        let Some(record) = node.clients.admit(&session) else {
            self.refuse(stream, caller, &Error::TooManyClients).await;
            return None;
        };
        record.acl_generation.store(acl_generation, Ordering::Relaxed);
        let closed = std::future::poll_fn(|cx| {
            // The waker is set before the flag is read, so a concurrent close is not missed.
            record.wake_with(cx.waker());
            if record.is_closing() { Poll::Ready(()) } else { Poll::Pending }
        });
        let Some(stream) = self.handshake(stream, closed).await else {
            node.clients.forget(session.id);
            return None;
        };
        session.authenticated = !needs_password;
        // Tells the registry whether the connection is authenticated now.
        node.clients.measured(&record, BufferUsage::default(), needs_password);
        if self.mode != Mode::Cluster {
            // The Sentinel port never names the port for Redis Cluster clients.
            node.clients.make_holdable(&record);
        }
        Some(AcceptedClient { session, record, stream })
    }

    /// Sends an error to a client that is not admitted, and closes its connection.
    async fn refuse(&self, stream: TcpStream, caller: IpAddr, reason: &Error) {
        stats::add(&self.node.stats.rejected_connections, 1);
        let permit = self.refusal_limiter.acquire(caller);
        if let Some(stream) = self.handshake(stream, permit.revoked()).await {
            let mut socket = Socket::new(stream);
            Reply::new(&mut socket.output, Version::Resp2).error(reason);
            socket.finish().await;
        }
    }

    /// Performs the TLS handshake, or returns at once if TLS is off. Returns `None` if the handshake fails or times out, or if
    /// `cancelled` completes first.
    async fn handshake(
        &self,
        stream: TcpStream,
        cancelled: impl Future<Output = ()>,
    ) -> Option<Stream> {
        tokio::select! {
            biased;
            stream = self.tls.accept(stream) => stream,
            () = cancelled => None,
            () = tokio::time::sleep(Duration::from_millis(self.node.settings.initial.auth_timeout_ms)) => None,
        }
    }
}
