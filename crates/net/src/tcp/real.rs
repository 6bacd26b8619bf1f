//! The network of the operating system.

#[cfg(feature = "server")]
mod server;

use std::io;
use std::time::Duration;

use socket2::TcpKeepalive;

#[cfg(feature = "server")]
pub use server::*;
pub use tokio::net::TcpStream;
pub(super) use tokio::net::lookup_host;

/// Idle time before the kernel probes a connection, in seconds, as in Redis.
const KEEPALIVE_S: u64 = 300;

/// Sets the options that every connection needs: no delay of small packets, kernel keep-alive.
///
/// # Errors
/// When the connection is already broken.
pub fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(Duration::from_secs(KEEPALIVE_S));
    socket2::SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Writes as much as the kernel takes at once, even if the runtime has not seen the connection become writable. The kernel
/// signals that only when a third of its buffer is free, which can be megabytes.
#[inline]
pub(crate) fn try_write(stream: &TcpStream, parts: &[io::IoSlice<'_>]) -> io::Result<usize> {
    let socket = socket2::SockRef::from(stream);
    match parts {
        // `send` is cheaper than `sendmsg`.
        [bytes] => socket.send(bytes),
        _ => socket.send_vectored(parts),
    }
}

/// A connection that moves from the runtime that accepted it to the one that will serve it.
#[derive(Debug)]
pub struct DetachedTcpStream(std::net::TcpStream);

impl DetachedTcpStream {
    /// Takes `stream` out of its runtime.
    ///
    /// # Errors
    /// When the connection is broken.
    pub fn new(stream: TcpStream) -> io::Result<Self> {
        stream.into_std().map(Self)
    }

    /// Adds the connection to the current runtime.
    ///
    /// # Errors
    /// When the connection is broken.
    pub fn attach(self) -> io::Result<TcpStream> {
        TcpStream::from_std(self.0)
    }
}
