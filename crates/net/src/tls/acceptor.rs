//! The server's side of the handshake.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustls::{ServerConfig, ServerConnection};
use tokio::io::AsyncWriteExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::connection_error;
use super::{ClientAuth, RESP_REFUSAL, TlsContext, TlsSession};
use crate::tcp::TcpStream;
use crate::{LogRateLimiter, Stream, limiter};

/// The first byte that a TLS client sends. No request of RESP or HTTP begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
/// The most bytes that a client may send without completing the handshake.
const HANDSHAKE_BYTES_MAX: usize = 32 * 1024;
/// Handshakes of one acceptor that compute at the same time.
const HANDSHAKE_THREADS_MAX: usize = 2;
/// How long a refused client may take to read the reason.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

const HTTP_REFUSAL: &str = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 25\r\n\r\nthis port requires HTTPS\n";

static REFUSED: LogRateLimiter = LogRateLimiter::new();
static PLAINTEXT: LogRateLimiter = LogRateLimiter::new();

/// Performs the handshakes of a port. Each acceptor has a queue of its own, so a flood of clients delays no other node.
#[derive(Debug, Clone)]
pub struct TlsAcceptor {
    context: TlsContext,
    is_http: bool,
    queue: Arc<HandshakeQueue>,
}

/// Gives the handshake threads to the addresses in turn, so that a flood from one address delays another by one signature.
///
/// Handshakes that have begun go before new ones. Otherwise, in a storm, clients would time out after their signature was computed.
#[derive(Debug)]
pub(super) struct HandshakeQueue {
    thread_permits: Arc<Semaphore>,
    /// Held by the only new handshake that waits for a thread.
    hello_lock: tokio::sync::Mutex<()>,
    address_locks: Mutex<BTreeMap<IpAddr, Arc<AddressLocks>>>,
}

/// The locks that let one new and one begun handshake of an address compete with those of other addresses.
#[derive(Debug, Default)]
struct AddressLocks {
    hello: tokio::sync::Mutex<()>,
    begun: tokio::sync::Mutex<()>,
}

impl HandshakeQueue {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            thread_permits: Arc::new(Semaphore::new(threads)),
            hello_lock: tokio::sync::Mutex::default(),
            address_locks: Mutex::default(),
        }
    }

    /// Waits for a thread. `is_hello` tells whether it is for the first message of a client. Cancel safe.
    pub(super) async fn acquire(
        &self,
        address: IpAddr,
        is_hello: bool,
    ) -> Option<OwnedSemaphorePermit> {
        let locks = {
            let mut locks = self.address_locks.lock().unwrap_or_else(PoisonError::into_inner);
            // The locks are cloned only here, so those that only the map holds have no waiter.
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(locks.entry(limiter::network(address)).or_default())
        };
        let _guards = if is_hello {
            let first_of_address = locks.hello.lock().await;
            // The begun handshakes of this address go first. The lock is fair, so it is free when they all have had a thread.
            drop(locks.begun.lock().await);
            (first_of_address, Some(self.hello_lock.lock().await))
        } else {
            (locks.begun.lock().await, None)
        };
        Arc::clone(&self.thread_permits).acquire_owned().await.ok()
    }
}

impl TlsAcceptor {
    /// Creates an acceptor for a port that speaks RESP.
    pub fn new(context: &TlsContext) -> Self {
        let queue = Arc::new(HandshakeQueue::new(HANDSHAKE_THREADS_MAX));
        Self { context: context.clone(), is_http: false, queue }
    }

    /// Creates an acceptor for HTTP, which lets in clients without a certificate; see [`Self::lacks_certificate`].
    pub(crate) fn for_http(context: &TlsContext) -> Self {
        Self { is_http: true, ..Self::new(context) }
    }

    /// Returns whether a client has come with TLS but without the certificate that `tls-auth-clients` requires.
    pub(crate) fn lacks_certificate(&self, stream: &Stream) -> bool {
        self.context.server_options().is_some_and(|it| it.client_auth == ClientAuth::Required)
            && stream.tls.as_ref().is_some_and(|tls| !tls.has_peer_certificate())
    }

    /// Performs the handshake; without TLS it returns at once. The caller has to limit the duration and the number of calls.
    ///
    /// Returns `None` if the client is gone or was refused. The reason for a refusal is logged, and sent to the client.
    pub async fn accept(&self, mut tcp: TcpStream) -> Option<Stream> {
        let Some(options) = self.context.server_options() else {
            return Some(Stream::plaintext(tcp));
        };
        let caller = tcp.peer_addr();
        let port = tcp.local_addr().ok()?.port();
        let caller = caller.map_or_else(|_| "?".to_owned(), |it| it.to_string());
        let mut first = [0];
        // The health checks of load balancers close without sending anything.
        tcp.peek(&mut first).await.ok().filter(|&count| count > 0)?;
        let reason = if first == [HANDSHAKE_RECORD] {
            let configs = self.context.configs()?;
            let server = configs.server.as_ref()?;
            let config = Arc::clone(if self.is_http { &server.http } else { &server.resp });
            match self.handshake(&mut tcp, config).await {
                Ok(session) => return Some(Stream { tcp, tls: Some(session) }),
                Err(error) => error.to_string(),
            }
        } else if options.allow_plaintext {
            PLAINTEXT.log(|suppressed| tracing::warn!(%caller, port, suppressed, "accepted a plaintext connection"));
            return Some(Stream::plaintext(tcp));
        } else {
            let refusal = if self.is_http { HTTP_REFUSAL } else { RESP_REFUSAL };
            tcp.write_all(refusal.as_bytes()).await.ok()?;
            "it does not use TLS".to_owned()
        };
        REFUSED.log(
            |suppressed| tracing::warn!(%caller, port, %reason, suppressed, "TLS handshake failed"),
        );
        // Closing with unread input would reset the connection before the client has read the reason.
        tcp.shutdown().await.ok()?;
        let _ = tokio::time::timeout(
            REFUSAL_TIMEOUT,
            tokio::io::copy(&mut tcp, &mut tokio::io::sink()),
        )
        .await;
        None
    }

    async fn handshake(
        &self,
        tcp: &mut TcpStream,
        config: Arc<ServerConfig>,
    ) -> io::Result<Box<TlsSession>> {
        let mut session =
            TlsSession::new(ServerConnection::new(config).map_err(connection_error)?.into());
        let caller = tcp.peer_addr()?.ip();
        let mut received_bytes = 0;
        while session.connection.is_handshaking() {
            if received_bytes > HANDSHAKE_BYTES_MAX {
                return Err(io::Error::other(format!(
                    "its handshake exceeds {HANDSHAKE_BYTES_MAX} bytes"
                )));
            }
            received_bytes += session.receive(tcp).await?;
            // A signature takes up to milliseconds, and any host can request one, so it must not delay the heartbeats or
            // requests of this thread. The permit moves along, because the work goes on when this future is dropped.
            let is_hello = session.connection.protocol_version().is_none();
            let mut next = [0];
            let permit = tokio::select! {
                biased;
                // Nothing is signed for a client that has gone. After its hello, its last requests may be in the session already.
                Ok(0) | Err(_) = tcp.peek(&mut next), if is_hello => return Err(io::ErrorKind::UnexpectedEof.into()),
                permit = self.queue.acquire(caller, is_hello) => permit,
            };
            let processed;
            (processed, session) = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                (session.connection.process_new_packets(), session)
            })
            .await?;
            let sent = session.send_queued(tcp).await;
            processed.map_err(connection_error).and(sent)?;
        }
        Ok(session)
    }
}
