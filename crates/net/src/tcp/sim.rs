//! The simulated network: hosts, addresses and connections of turmoil. The sockets of a paused process are never ready.
//! The [firewall](crate::sim::firewall) decides when bytes arrive after a partition.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::sim::firewall::{self, Flow};
use crate::sim::{self, trap};

pub(super) use turmoil::net::lookup_host;

/// The largest write to a connection. turmoil counts segments of any size; with this limit a connection has the
/// capacity of a real one, and long messages arrive in chunks.
const SEGMENT_BYTES_MAX: usize = 4096;

/// A port that is not open yet. On a simulated host no other process could take it.
#[derive(Debug)]
pub struct ReservedPort(String);

/// Reserves the port of `address` ("0.0.0.0:port") without opening it.
///
/// # Errors
/// None.
pub fn reserve(address: &str) -> io::Result<ReservedPort> {
    Ok(ReservedPort(address.to_owned()))
}

impl ReservedPort {
    /// Opens the port. Must be called on a simulated host.
    ///
    /// # Errors
    /// When the port is open already.
    pub fn listen(self) -> io::Result<TcpListener> {
        let bound = pin!(turmoil::net::TcpListener::bind(self.0));
        match bound.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(listener) => listener.map(TcpListener),
            Poll::Pending => Err(io::Error::other("turmoil binds without waiting")),
        }
    }
}

/// Returns true: a simulated network cannot be reached from outside.
///
/// # Errors
/// None.
pub fn is_loopback(_address: &str) -> io::Result<bool> {
    Ok(true)
}

/// Does nothing.
///
/// # Errors
/// None.
pub fn tune(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// Does nothing.
///
/// # Errors
/// None.
pub fn limit_unsent(_stream: &TcpStream) -> io::Result<()> {
    Ok(())
}

/// Writes as much as fits of the first part that is not empty. The caller has to repeat the call for the rest.
pub(crate) fn try_write(stream: &TcpStream, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
    parts.iter().find(|part| !part.is_empty()).map_or(Ok(0), |part| stream.try_write(part))
}

/// Is ready at once: a simulated host sends what is written without delay.
///
/// # Errors
/// None.
pub fn all_sent(_stream: &TcpStream) -> impl Future<Output = io::Result<()>> + use<> {
    std::future::ready(Ok(()))
}

/// Returns a number of the connection that is the same in every run: the peer's port.
pub fn descriptor(stream: &TcpStream) -> i32 {
    stream.peer_addr().map_or(0, |address| i32::from(address.port()))
}

/// An open port.
pub struct TcpListener(turmoil::net::TcpListener);

impl TcpListener {
    /// Returns the next connection and its peer.
    ///
    /// # Errors
    /// None.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, address) = sim::pausable(self.0.accept()).await?;
        let outbound =
            Flow { caller: address, callee: stream.local_addr()?, is_from_caller: false };
        Ok((TcpStream { stream, outbound }, address))
    }

    /// Returns the address on which the listener is open.
    ///
    /// # Errors
    /// None.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}

/// A connection.
#[derive(Debug)]
pub struct TcpStream {
    stream: turmoil::net::TcpStream,
    outbound: Flow,
}

impl TcpStream {
    /// Connects to `address`.
    ///
    /// # Errors
    /// When the port is not open.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        firewall::send_syn(address.ip()).await;
        let stream = sim::pausable(turmoil::net::TcpStream::connect(address)).await?;
        let outbound = Flow { caller: stream.local_addr()?, callee: address, is_from_caller: true };
        Ok(Self { stream, outbound })
    }

    /// Writes as much as fits.
    ///
    /// # Errors
    /// `WouldBlock` when nothing fits; others when the connection is broken.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if sim::is_paused(sim::host()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.sent(bytes, self.stream.try_write(segment(bytes)))
    }

    /// Passes a write through the firewall. A sender whose packets are dropped does not learn that its peer has closed.
    fn sent(&self, bytes: &[u8], written: io::Result<usize>) -> io::Result<usize> {
        trap::check_open(self.outbound)?;
        if let Ok(count) = written {
            trap::inspect(self.outbound, bytes, count);
        }
        let is_late = self.outbound.send();
        match written {
            Err(error) if is_late && error.kind() == io::ErrorKind::BrokenPipe => {
                Ok(segment(bytes).len())
            }
            written => written,
        }
    }

    /// Is ready when the process runs and no inbound bytes are held by a trap or wait for a retransmission.
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let inbound = self.outbound.reversed();
        ready!(sim::poll_running(cx));
        ready!(trap::poll_released(inbound, cx));
        inbound.poll_delivered(cx).map(|()| trap::check_open(inbound))
    }

    /// Returns the address of this side.
    ///
    /// # Errors
    /// None.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }

    /// Returns the address of the other side.
    ///
    /// # Errors
    /// None.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.stream.peer_addr()
    }

    /// Waits for bytes, and returns them without consuming them.
    ///
    /// # Errors
    /// When the connection is broken.
    pub async fn peek(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        std::future::poll_fn(|cx| {
            ready!(self.poll_readable(cx))?;
            self.stream.poll_peek(cx, &mut ReadBuf::new(bytes))
        })
        .await
    }
}

impl Drop for TcpStream {
    fn drop(&mut self) {
        self.outbound.send();
        self.outbound.reversed().close_receiver();
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_readable(cx))?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(sim::poll_running(cx));
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, segment(bytes)));
        Poll::Ready(self.sent(bytes, written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(sim::poll_running(cx));
        self.outbound.send();
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

fn segment(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(SEGMENT_BYTES_MAX)]
}

/// A connection that moves between two tasks; a simulated host has one runtime.
#[derive(Debug)]
pub struct DetachedTcpStream(TcpStream);

impl DetachedTcpStream {
    /// Wraps `stream`.
    ///
    /// # Errors
    /// None.
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        Ok(Self(stream))
    }

    /// Returns the stream.
    ///
    /// # Errors
    /// None.
    pub fn attach(self) -> io::Result<TcpStream> {
        Ok(self.0)
    }
}
