//! The simulated network: hosts, addresses and connections of turmoil. The sockets of a paused process are never ready.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::sim;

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
        Ok((TcpStream(stream), address))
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
pub struct TcpStream(turmoil::net::TcpStream);

impl TcpStream {
    /// Connects to `address`.
    ///
    /// # Errors
    /// When the port is not open.
    pub async fn connect(address: SocketAddr) -> io::Result<Self> {
        sim::pausable(turmoil::net::TcpStream::connect(address)).await.map(Self)
    }

    /// Writes as much as fits.
    ///
    /// # Errors
    /// `WouldBlock` when nothing fits; others when the connection is broken.
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        if sim::is_paused(sim::host()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        self.0.try_write(segment(bytes))
    }

    /// Writes as much as fits of the first part that is not empty. The caller has to repeat the call for the rest.
    ///
    /// # Errors
    /// `WouldBlock` when nothing fits; others when the connection is broken.
    pub fn try_write_vectored(&self, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
        parts.iter().find(|part| !part.is_empty()).map_or(Ok(0), |part| self.try_write(part))
    }

    /// Returns the address of this side.
    ///
    /// # Errors
    /// None.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    /// Returns the address of the other side.
    ///
    /// # Errors
    /// None.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.0.peer_addr()
    }

    /// Waits for bytes, and returns them without consuming them.
    ///
    /// # Errors
    /// When the connection is broken.
    pub async fn peek(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        sim::pausable(self.0.peek(bytes)).await
    }
}

impl AsyncRead for TcpStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(sim::poll_running(cx));
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for TcpStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(sim::poll_running(cx));
        Pin::new(&mut self.0).poll_write(cx, segment(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(sim::poll_running(cx));
        Pin::new(&mut self.0).poll_shutdown(cx)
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
