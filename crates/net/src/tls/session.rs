//! Moves bytes between a rustls connection and a non-blocking socket.

use std::future::poll_fn;
use std::io::ErrorKind::{UnexpectedEof, WouldBlock};
use std::io::{self, BufRead, IoSlice, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::Connection;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::error::connection_error;
use crate::tcp::TcpStream;

/// The most bytes that are encrypted before the kernel has taken them.
const UNSENT_BYTES_MAX: usize = 32 * 1024;

/// The TLS state of one connection.
#[derive(Debug)]
pub(crate) struct TlsSession {
    pub(super) connection: Connection,
    /// The last byte that was encrypted is not reported as written yet, because the kernel lacks a part of its record. So the
    /// caller still has output, and waits for the socket as it does without TLS.
    has_unreported_byte: bool,
    /// An error that is returned after the bytes that were received before it.
    read_error: Option<io::Error>,
}

impl TlsSession {
    pub(super) fn new(mut connection: Connection) -> Box<Self> {
        connection.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        Box::new(Self { connection, has_unreported_byte: false, read_error: None })
    }

    /// Returns whether the other side has presented a certificate, which has been verified.
    pub(crate) fn has_peer_certificate(&self) -> bool {
        self.connection.peer_certificates().is_some()
    }

    /// Sends the queued handshake messages or alerts.
    pub(super) async fn send_queued(&mut self, tcp: &mut TcpStream) -> io::Result<()> {
        poll_fn(|cx| to_poll(self.flush(&mut SyncAdapter { tcp, cx: Some(cx) }))).await
    }

    /// Receives bytes of the handshake without processing them, and returns their number.
    pub(super) async fn receive(&mut self, tcp: &mut TcpStream) -> io::Result<usize> {
        let read =
            poll_fn(|cx| to_poll(self.connection.read_tls(&mut SyncAdapter { tcp, cx: Some(cx) })));
        match read.await? {
            0 => Err(UnexpectedEof.into()),
            count => Ok(count),
        }
    }

    /// Decrypts into `buffer` until it is full or the socket has no more.
    pub(crate) fn poll_read(
        &mut self,
        tcp: &mut TcpStream,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let socket = &mut SyncAdapter { tcp, cx: Some(cx) };
        let capacity = buffer.remaining();
        while buffer.remaining() > 0 {
            let mut reader = self.connection.reader();
            match reader.fill_buf() {
                Ok(bytes @ [_, ..]) => {
                    let count = bytes.len().min(buffer.remaining());
                    buffer.put_slice(&bytes[..count]);
                    reader.consume(count);
                    continue;
                }
                Err(error) if error.kind() == WouldBlock => {}
                // Most clients close without `close_notify`. Every message of ours has a length or an end mark, so a truncated
                // one is noticed anyway.
                Ok([]) | Err(_) => break,
            }
            let has_read = buffer.remaining() < capacity;
            if let Some(error) = self.read_error.take_if(|_| !has_read) {
                return Poll::Ready(Err(error));
            } else if self.read_error.is_some() {
                break;
            }
            self.read_error = match self.connection.read_tls(socket) {
                Ok(_) => self.connection.process_new_packets().err().map(connection_error),
                Err(error) if error.kind() != WouldBlock => Some(error),
                Err(_) if has_read => break,
                Err(_) => return Poll::Pending,
            };
        }
        Poll::Ready(Ok(()))
    }

    pub(crate) fn try_write(
        &mut self,
        tcp: &mut TcpStream,
        parts: &[IoSlice<'_>],
    ) -> io::Result<usize> {
        self.write(&mut SyncAdapter { tcp, cx: None }, parts)
    }

    pub(crate) fn poll_write(
        &mut self,
        tcp: &mut TcpStream,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        to_poll(self.write(&mut SyncAdapter { tcp, cx: Some(cx) }, parts))
    }

    /// Sends `close_notify`, once.
    pub(crate) fn poll_close(
        &mut self,
        tcp: &mut TcpStream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.connection.send_close_notify();
        to_poll(self.flush(&mut SyncAdapter { tcp, cx: Some(cx) }))
    }

    fn write(&mut self, socket: &mut impl Write, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        if parts.iter().all(|part| part.is_empty()) {
            return Ok(0);
        }
        self.flush(socket)?;
        if std::mem::take(&mut self.has_unreported_byte) {
            return Ok(1);
        }
        let count = self.connection.writer().write_vectored(parts)?;
        let Err(error) = self.flush(socket) else { return Ok(count) };
        self.has_unreported_byte = count > 0;
        // Also on a broken connection some records may have been sent, and a client must not repeat their requests. The next
        // write returns an error again.
        if count > 1 { Ok(count - 1) } else { Err(error) }
    }

    fn flush(&mut self, socket: &mut impl Write) -> io::Result<()> {
        while self.connection.wants_write() {
            self.connection.write_tls(socket)?;
        }
        Ok(())
    }
}

/// A socket with the traits of `std::io`, which rustls needs. After `WouldBlock`, the task of `cx` is woken when it is ready.
struct SyncAdapter<'a, 'b> {
    tcp: &'a mut TcpStream,
    /// `None` only for writes.
    cx: Option<&'a mut Context<'b>>,
}

impl Read for SyncAdapter<'_, '_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let cx = self.cx.as_mut().ok_or(WouldBlock)?;
        let mut buffer = ReadBuf::new(bytes);
        from_poll(Pin::new(&mut *self.tcp).poll_read(cx, &mut buffer))?;
        Ok(buffer.filled().len())
    }
}

impl Write for SyncAdapter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.cx {
            None => crate::tcp::try_write(self.tcp, parts),
            Some(cx) => from_poll(Pin::new(&mut *self.tcp).poll_write_vectored(cx, parts)),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn from_poll<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(WouldBlock.into()),
    }
}

fn to_poll<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    match result {
        Err(error) if error.kind() == WouldBlock => Poll::Pending,
        result => Poll::Ready(result),
    }
}
