//! The peer port, up to the point where a caller has proved its identity and named its purpose.
//!
//! This runs on the control runtime, so that probes are answered and nodes are accepted while every worker is busy.
//! Then the connection moves to a worker or to a thread for migrations.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulet_net::secret::ServerHandshake;
use annulet_net::tcp::{self, TcpListener, TcpStream};
use annulet_net::tls::TlsAcceptor;
use annulet_net::{ConnectionLimiter, LogRateLimiter, Permit, clock};
use annulet_resp::{Args, Limits, Progress, ProtocolError, RequestParser, write_request};
use bytes::{Buf, BytesMut};
use tokio::sync::watch;

use super::start::next_connection;
use crate::node::Node;
use crate::peer::activity::{answer_activity, answer_analysis};
use crate::peer::probe::answer_probe;
use crate::peer::server::serve_link;
use crate::peer::wire::{LinkPurpose, PeerGreeting};
use crate::tasks::{migration, node_lease, replication};
use crate::util::socket::{IoOutcome, Socket};

/// The largest number of connections that have not completed the handshake.
const UNAUTHENTICATED_MAX: usize = 128;
/// How long a caller may take to identify itself.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);
/// Frames that a caller may send before it has identified itself; a node needs three. This also limits the unsent
/// answers.
const GREETING_FRAMES_MAX: usize = 16;
/// Limits of those frames: the longest one names a cluster and a node.
const GREETING_LIMITS: Limits = Limits {
    bulk_bytes_max: 2 * 1024,
    args_max: 8,
    inline_bytes_max: 1024,
    request_bytes_max: 8 * 1024,
};
/// How long a caller waits if this node has not joined the cluster yet.
const JOIN_TIMEOUT: Duration = Duration::from_millis(900);
/// How long a migration waits for the client ports of a new node to open; less than its source waits for an answer.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);

static REFUSED: LogRateLimiter = LogRateLimiter::new();
static REVOKED: LogRateLimiter = LogRateLimiter::new();

/// Accepts connections on the peer port until the node stops. Must be called inside the control runtime.
pub(crate) fn listen(node: &Arc<Node>, listener: TcpListener) {
    let node = Arc::clone(node);
    let limiter = ConnectionLimiter::new(UNAUTHENTICATED_MAX);
    let acceptor = TlsAcceptor::new(&node.network.tls);
    tokio::spawn(async move {
        while let Some(stream) = next_connection(&node, &listener).await {
            // Fails only for a broken connection, which the next read notices.
            let _ = tcp::limit_unsent(&stream);
            let address = stream.peer_addr().map_or(Ipv4Addr::UNSPECIFIED.into(), |a| a.ip());
            let permit = limiter.acquire(address);
            tokio::spawn(serve(Arc::clone(&node), acceptor.clone(), stream, address, permit));
        }
    });
}

/// Why a connection on the peer port has ended.
#[derive(Debug, thiserror::Error)]
enum PeerPortError {
    /// This node has refused the caller, and has sent it this reason.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Import(#[from] migration::ImportError),
    #[error("no handshake within {GREETING_TIMEOUT:?}")]
    Timeout,
    #[error("it did not identify itself within the allowed frames")]
    TooManyFrames,
}

async fn serve(
    node: Arc<Node>,
    acceptor: TlsAcceptor,
    stream: TcpStream,
    caller: IpAddr,
    permit: Permit,
) {
    let mut is_closing = node.lifecycle.is_closing_links.subscribe();
    let greeted = tokio::select! {
        biased;
        _ = is_closing.wait_for(|is_closing| *is_closing) => Ok(None),
        greeted = greet(&node, &acceptor, stream, caller, permit) => greeted,
    };
    let ended = match greeted {
        Ok(Some((socket, greeting))) => {
            let is_closing = (greeting.purpose == LinkPurpose::Link).then_some(is_closing);
            pass_on(&node, socket, greeting, is_closing).await
        }
        Ok(None) => Ok(()),
        Err(ended) => Err(ended),
    };
    match ended {
        Ok(()) => {}
        Err(PeerPortError::Refused(reason)) => {
            REFUSED.log(|suppressed| tracing::warn!(%caller, %reason, suppressed, "refused a connection on the peer port"));
        }
        Err(reason) => {
            tracing::debug!(%caller, %reason, "a connection on the peer port ended");
        }
    }
}

/// Gives a connection of another node to a worker or to a thread for migrations. Leases and tests of the network stay on this thread.
/// `is_closing` is `Some` only for [`LinkPurpose::Link`], because a stopping node waits for no other connection.
async fn pass_on(
    node: &Arc<Node>,
    socket: Socket,
    greeting: PeerGreeting,
    is_closing: Option<watch::Receiver<bool>>,
) -> Result<(), PeerPortError> {
    let inbound = InboundGuard::new(node);
    let accepted_ms = clock::boot_millis();
    match greeting.purpose {
        LinkPurpose::Migration => {
            // Cluster clients are redirected here as soon as the first slot has migrated.
            let mut changes = node.slots.changes();
            let opened =
                changes.wait_for(|_| node.lifecycle.has_opened_ports.load(Ordering::Relaxed));
            drop(tokio::time::timeout(OPEN_TIMEOUT, opened).await);
            Ok(migration::target::start(node, socket).await?)
        }
        LinkPurpose::Lease => {
            // A node that leaves does not wait for this connection.
            drop(inbound);
            replication::leases::grant(node, socket, &greeting.node).await;
            Ok(())
        }
        LinkPurpose::NodeLease => {
            drop(inbound);
            node_lease::grant(node, socket, &greeting.node).await;
            Ok(())
        }
        LinkPurpose::Echo => {
            drop(inbound);
            crate::peer::reachability::echo(socket).await;
            Ok(())
        }
        LinkPurpose::Link | LinkPurpose::Replication => {
            let socket = socket.detach()?;
            let serve = move |_| async move {
                // Fails only if the connection has broken on its way to the worker.
                let Ok(socket) = socket.attach() else { return };
                match is_closing {
                    Some(is_closing) => {
                        serve_link(&inbound.0, socket, greeting.node, accepted_ms, is_closing).await
                    }
                    None => replication::receiver::serve(&inbound.0, socket, greeting.node).await,
                }
            };
            node.workers.spawn(serve).await;
            Ok(())
        }
    }
}

/// Counts a connection of another node for as long as it is open.
struct InboundGuard(Arc<Node>);

impl InboundGuard {
    fn new(node: &Arc<Node>) -> Self {
        node.network.peers_inbound.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(node))
    }
}

impl Drop for InboundGuard {
    fn drop(&mut self) {
        self.0.network.peers_inbound.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Answers probes until the caller names its purpose; `None` when it closes the connection instead.
async fn greet(
    node: &Arc<Node>,
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    caller: IpAddr,
    permit: Permit,
) -> Result<Option<(Socket, PeerGreeting)>, PeerPortError> {
    tokio::select! {
        greeting = tokio::time::timeout(GREETING_TIMEOUT, greeting(node, acceptor, stream)) => {
            greeting.map_err(|_| PeerPortError::Timeout)?
        }
        () = permit.revoked() => {
            REVOKED.log(|suppressed| tracing::warn!(%caller, suppressed, "more than {UNAUTHENTICATED_MAX} unauthenticated connections to the peer port; closed the oldest"));
            Ok(None)
        }
        () = node.lifecycle.stopped() => Ok(None),
    }
}

async fn greeting(
    node: &Arc<Node>,
    acceptor: &TlsAcceptor,
    stream: TcpStream,
) -> Result<Option<(Socket, PeerGreeting)>, PeerPortError> {
    let Some(mut socket) = acceptor.accept(stream).await.map(Socket::new) else { return Ok(None) };
    let mut parser = RequestParser::new(GREETING_LIMITS);
    let mut handshake = ServerHandshake::new(node.network.secret.clone());
    let mut frames = 0;
    loop {
        match parser.parse(&socket.input)? {
            Progress::Request { length, .. } => {
                frames += 1;
                if frames > GREETING_FRAMES_MAX {
                    return Err(PeerPortError::TooManyFrames);
                }
                if parser.args(&socket.input).name() == b"PEER" {
                    joined(node).await;
                }
                let args = parser.args(&socket.input);
                let answered = if args.name() == b"ANALYSIS" && handshake.is_authenticated() {
                    answer_analysis(node, &mut socket.output).await;
                    Ok(None)
                } else {
                    answer(node, &mut handshake, args, &mut socket.output)
                };
                socket.input.advance(length);
                socket.write_ready()?;
                if let Some(greeting) = answered? {
                    return Ok(Some((socket, greeting)));
                }
            }
            Progress::Incomplete { .. } => {
                if socket.turn(true, 0).await? == IoOutcome::Closed {
                    return Ok(None);
                }
            }
        }
    }
}

/// Waits until this node has joined the cluster. Other nodes may connect as soon as the NameNode has accepted this one,
/// which can be before it has received the answer.
async fn joined(node: &Node) {
    let mut changes = node.slots.changes();
    let welcomed = changes.wait_for(|_| node.topology.cluster_id().is_some());
    // On a timeout the caller is refused with the reason.
    let _ = tokio::time::timeout(JOIN_TIMEOUT, welcomed).await;
}

/// Answers one frame of the greeting. Returns the greeting after PEER, and `None` after a query and between the parts of
/// the handshake.
fn answer(
    node: &Node,
    handshake: &mut ServerHandshake,
    args: Args<'_>,
    out: &mut BytesMut,
) -> Result<Option<PeerGreeting>, PeerPortError> {
    if let Some(heard) = handshake.handle_frame(args, out) {
        return heard.map(|()| None).map_err(|error| PeerPortError::Refused(error.to_string()));
    }
    if args.name() == b"PROBE" {
        answer_probe(node, out);
        return Ok(None);
    }
    if args.name() == b"ACTIVITY" && handshake.is_authenticated() {
        answer_activity(node, args, out);
        return Ok(None);
    }
    let greeting = PeerGreeting::decode(args);
    let objection = match &greeting {
        Some(greeting) => greeting.objection(node.topology.cluster_id(), handshake),
        None => Some(
            "the peer port is for other nodes: PEER version cluster-id node-id incarnation purpose"
                .to_owned(),
        ),
    };
    match (greeting, objection) {
        (Some(greeting), None) => {
            let me = node.topology.me();
            let inc = me.inc.to_string();
            write_request(
                out,
                [b"PEER", b"ok".as_slice(), me.id.as_str().as_bytes(), inc.as_bytes()],
            );
            Ok(Some(greeting))
        }
        (_, objection) => {
            let reason = objection.unwrap_or_default();
            write_request(out, [b"PEER", b"refused".as_slice(), reason.as_bytes()]);
            Err(PeerPortError::Refused(reason))
        }
    }
}
