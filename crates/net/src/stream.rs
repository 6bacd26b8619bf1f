//! A connection with or without TLS.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::tcp::{self, DetachedTcpStream, TcpStream};
use crate::tls::TlsSession;

/// A TCP connection with or without TLS; see [`TlsContext`](crate::tls::TlsContext).
///
/// It needs no flush: once the last byte of a buffer is reported as written, the kernel has all of it. In return, a write
/// that is incomplete or would block must be continued with the same bytes, if at all.
#[derive(Debug)]
pub struct Stream {
    pub(crate) tcp: TcpStream,
    pub(crate) tls: Option<Box<TlsSession>>,
}

/// A [`Stream`] that moves from one runtime to another.
#[derive(Debug)]
pub struct DetachedStream {
    tcp: DetachedTcpStream,
    tls: Option<Box<TlsSession>>,
}

impl Stream {
    /// Uses a connection without TLS.
    pub fn plaintext(tcp: TcpStream) -> Self {
        Self { tcp, tls: None }
    }

    /// Returns the TCP connection, for its addresses and options.
    pub fn tcp(&self) -> &TcpStream {
        &self.tcp
    }

    /// Writes as much as the kernel takes at once.
    ///
    /// # Errors
    /// `WouldBlock` when it takes nothing; others when the connection is broken.
    #[inline]
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.try_write_vectored(&[IoSlice::new(bytes)])
    }

    /// Writes as much of several buffers as the kernel takes at once.
    ///
    /// # Errors
    /// `WouldBlock` when it takes nothing; others when the connection is broken.
    #[inline]
    pub fn try_write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => tcp::try_write(&self.tcp, parts),
            Some(tls) => tls.try_write(&mut self.tcp, parts),
        }
    }

    /// Takes the connection out of its runtime.
    ///
    /// # Errors
    /// When the connection is broken.
    pub fn detach(self) -> io::Result<DetachedStream> {
        Ok(DetachedStream { tcp: DetachedTcpStream::new(self.tcp)?, tls: self.tls })
    }
}

impl DetachedStream {
    /// Adds the connection to the current runtime.
    ///
    /// # Errors
    /// When the connection is broken.
    pub fn attach(self) -> io::Result<Stream> {
        Ok(Stream { tcp: self.tcp.attach()?, tls: self.tls })
    }
}

impl AsyncRead for Stream {
    #[inline]
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { tcp, tls } = self.get_mut();
        match tls {
            None => Pin::new(tcp).poll_read(cx, buffer),
            Some(tls) => tls.poll_read(tcp, cx, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let Self { tcp, tls } = self.get_mut();
        match tls {
            None => Pin::new(tcp).poll_write(cx, bytes),
            Some(tls) => tls.poll_write(tcp, cx, &[IoSlice::new(bytes)]),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { tcp, tls } = self.get_mut();
        match tls {
            None => Pin::new(tcp).poll_write_vectored(cx, parts),
            Some(tls) => tls.poll_write(tcp, cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// With TLS this waits until the kernel has taken the `close_notify` alert.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { tcp, tls } = self.get_mut();
        if let Some(tls) = tls {
            ready!(tls.poll_close(tcp, cx))?;
        }
        Pin::new(tcp).poll_shutdown(cx)
    }
}
