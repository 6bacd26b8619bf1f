//! A connection with input and output buffers, which is read and written independently.
//!
//! A client may send a long pipeline before it reads the first reply, so reading continues while replies wait to be
//! written; only too much output stops it. An idle connection keeps buffers for unfinished data only: while it works it
//! borrows those of its worker, which stay in the processor's cache.

mod output_queue;

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use annulet_net::{DetachedStream, Stream, tcp};
use annulet_resp::{Attachments, LargeArg, Reply, Version};
use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

use self::output_queue::OutputQueue;

/// Bytes of the first read: little of a large argument, the rest of which is read into a buffer of its own.
const READ_BYTES: usize = 16 * 1024;
/// Bytes of a read after one that filled its buffer.
const READ_MORE_BYTES: usize = 64 * 1024;
/// The input buffer never grows by more than this ahead of what has arrived.
const READ_AHEAD_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A larger buffer is freed instead of being lent again.
const LENT_BUFFER_BYTES_MAX: usize = 256 * 1024;
/// Unfinished data up to this size is copied when a buffer is returned; a connection with more keeps the buffer.
const COPIED_REST_BYTES_MAX: usize = READ_BYTES;
/// How long a connection that this side closes may take to accept its last replies.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a lingering close waits for the kernel to send the last replies.
const LINGER_SEND_TIMEOUT: Duration = Duration::from_secs(8);
/// A lingering close ends when the peer has sent nothing for this long.
const LINGER_QUIET: Duration = Duration::from_millis(100);

/// A non-blocking connection and its buffers.
pub(crate) struct Socket {
    stream: Stream,
    /// Received bytes that are not parsed yet.
    pub(crate) input: BytesMut,
    /// The last read filled its buffer.
    reads_more: bool,
    /// Bytes to be sent after the backlog.
    pub(crate) output: BytesMut,
    /// Shared values to be sent at given places of the output.
    attached: Attachments,
    /// Bytes to be sent before the output: what the kernel has not taken yet.
    output_queue: OutputQueue,
    pub(crate) traffic: IoCounters,
    /// A shared counter to which all sent and received bytes are added.
    pub(crate) meter: Option<Arc<AtomicU64>>,
}

/// What a socket has received and sent since its owner last took these counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct IoCounters {
    pub(crate) reads: u64,
    pub(crate) input_bytes: u64,
    pub(crate) writes: u64,
    pub(crate) output_bytes: u64,
}

/// The buffers of a worker, which its connections borrow one after another.
#[derive(Debug, Default)]
pub(crate) struct BufferPool {
    input: BytesMut,
    output: BytesMut,
}

/// A connection that is moved to another thread.
pub(crate) struct DetachedSocket {
    stream: DetachedStream,
    meter: Option<Arc<AtomicU64>>,
    input: BytesMut,
    output: BytesMut,
}

/// What to read from a socket.
pub(crate) enum ReadTarget<'a> {
    Nothing,
    /// Any bytes, into the input.
    Input {
        /// Missing bytes of the request that is being received.
        missing_bytes: usize,
    },
    /// The rest of a large argument.
    Large(&'a mut LargeArg),
}

/// The outcome of waiting for a socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IoOutcome {
    /// Bytes may have been read or written.
    Progress,
    /// The peer has closed its sending side.
    Closed,
}

impl Socket {
    pub(crate) fn new(stream: Stream) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            reads_more: false,
            output: BytesMut::new(),
            attached: Attachments::default(),
            output_queue: OutputQueue::default(),
            traffic: IoCounters::default(),
            meter: None,
        }
    }

    /// Returns the connection without its buffers, which must be empty.
    pub(crate) fn into_stream(self) -> Stream {
        debug_assert!(self.input.is_empty() && self.unsent_bytes() == 0, "bytes would be lost");
        self.stream
    }

    /// Takes the connection out of the runtime of this thread, with its buffers.
    ///
    /// # Errors
    /// When it is broken.
    pub(crate) fn detach(mut self) -> io::Result<DetachedSocket> {
        debug_assert!(
            self.attached.is_empty() && self.output_queue.is_empty(),
            "only the output is taken along"
        );
        let input = std::mem::take(&mut self.input);
        let output = std::mem::take(&mut self.output);
        Ok(DetachedSocket { stream: self.stream.detach()?, meter: self.meter, input, output })
    }

    /// The number of bytes that wait to be sent.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.output_queue.bytes() + self.output.len() + self.attached.bytes()
    }

    /// Returns the bytes of memory that unsent replies take. A value that several connections are sending counts in equal parts.
    pub(crate) fn output_memory_bytes(&self) -> usize {
        self.output.capacity() + self.output_queue.memory_bytes()
    }

    /// Makes the next read no longer than a first read, unless more of the current argument is missing.
    pub(crate) fn shorten_next_read(&mut self) {
        self.reads_more = false;
    }

    /// Returns a reply that is appended to the output.
    pub(crate) fn reply(&mut self, version: Version) -> Reply<'_> {
        Reply::attaching(&mut self.output, &mut self.attached, version)
    }

    /// Truncates the output to `length` bytes.
    pub(crate) fn truncate_output(&mut self, length: usize) {
        self.output.truncate(length);
        self.attached.truncate(length);
    }

    /// Copies the shared values behind the first `start` bytes into the output. If they have more than `bytes_max` bytes, drops them
    /// and returns false.
    pub(crate) fn copy_attachments(&mut self, start: usize, bytes_max: usize) -> bool {
        if !self.attached.has_any_after(start) {
            return true;
        }
        let mut attached = self.attached.split_off(start);
        let fits = attached.bytes() <= bytes_max;
        if fits {
            attached.copy_into(&mut self.output, start);
        }
        fits
    }

    /// Drops all unsent bytes of a broken connection.
    pub(crate) fn discard_output(&mut self) {
        self.truncate_output(0);
        self.output_queue = OutputQueue::default();
    }

    /// Takes the worker's buffers where this connection has none of its own.
    #[inline]
    pub(crate) fn borrow_from(&mut self, pool: &mut BufferPool) {
        if self.input.capacity() == 0 {
            self.input = std::mem::take(&mut pool.input);
        }
        if self.output.capacity() == 0 {
            self.output = std::mem::take(&mut pool.output);
        }
    }

    /// Returns the buffers to the worker; unfinished data moves to buffers of the connection.
    pub(crate) fn return_to(&mut self, pool: &mut BufferPool) {
        if self.input.is_empty() {
            give_back(&mut self.input, &mut pool.input);
        } else if self.input.len() <= COPIED_REST_BYTES_MAX {
            let rest = rest_of(&mut self.input);
            give_back(&mut self.input, &mut pool.input);
            self.input = rest;
        }
        if !self.output.is_empty() || !self.attached.is_empty() {
            self.move_to_backlog();
        }
        give_back(&mut self.output, &mut pool.output);
    }

    /// Moves unsent output to the backlog.
    fn move_to_backlog(&mut self) {
        self.move_attachments_to_backlog();
        self.output_queue.take(&mut self.output);
    }

    /// Moves the output to the backlog if shared values are attached to it, since it has to be sent in several
    /// segments.
    #[inline(always)]
    fn move_attachments_to_backlog(&mut self) {
        if !self.attached.is_empty() {
            self.output_queue.take_attached(&mut self.output, &mut self.attached);
        }
    }

    /// Frees a buffer that is empty and has become large. For connections that do not borrow buffers.
    pub(crate) fn trim(&mut self) {
        for buffer in [&mut self.input, &mut self.output] {
            if buffer.is_empty() && buffer.capacity() > LENT_BUFFER_BYTES_MAX {
                *buffer = BytesMut::new();
            }
        }
    }

    /// Writes as much as the kernel takes at once.
    ///
    /// # Errors
    /// When the connection is broken.
    pub(crate) fn write_ready(&mut self) -> io::Result<usize> {
        let mut total = 0;
        self.move_attachments_to_backlog();
        loop {
            let written = match self.output_queue.is_empty() {
                true if self.output.is_empty() => break,
                true => self.stream.try_write(&self.output),
                false => self.stream.try_write_vectored(&self.output_queue.slices(&self.output)),
            };
            match written {
                Ok(count) => {
                    self.sent(count);
                    total += count;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(total)
    }

    fn sent(&mut self, count: usize) {
        self.traffic.writes += 1;
        self.traffic.output_bytes += count as u64;
        if let Some(meter) = &self.meter {
            meter.fetch_add(count as u64, Relaxed);
        }
        let count = self.output_queue.sent(count);
        // `clear` keeps the beginning of the buffer, which `advance` would move.
        match count == self.output.len() {
            true => self.output.clear(),
            false => consume(&mut self.output, count),
        }
    }

    /// Waits until the socket can be read (if `read`) or written (if there is output), and does so once.
    /// `missing_bytes` is what the request in progress still lacks. Cancel safe.
    ///
    /// # Errors
    /// When the connection is broken.
    pub(crate) async fn turn(&mut self, read: bool, missing_bytes: usize) -> io::Result<IoOutcome> {
        std::future::poll_fn(|cx| {
            let into = if read { ReadTarget::Input { missing_bytes } } else { ReadTarget::Nothing };
            self.poll_turn(cx, into)
        })
        .await
    }

    /// Polls [`turn`](Self::turn).
    pub(crate) fn poll_turn(
        &mut self,
        cx: &mut Context<'_>,
        read: ReadTarget<'_>,
    ) -> Poll<io::Result<IoOutcome>> {
        let written = self.poll_write(cx)?;
        if let Poll::Ready(turn) = self.poll_read(cx, read)? {
            return Poll::Ready(Ok(turn));
        }
        written.map(|()| Ok(IoOutcome::Progress))
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.move_attachments_to_backlog();
        let stream = Pin::new(&mut self.stream);
        let written = match self.output_queue.is_empty() {
            true if self.output.is_empty() => return Poll::Pending,
            true => stream.poll_write(cx, &self.output),
            false => stream.poll_write_vectored(cx, &self.output_queue.slices(&self.output)),
        };
        let count = ready!(written)?;
        self.sent(count);
        Poll::Ready(Ok(()))
    }

    fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        read: ReadTarget<'_>,
    ) -> Poll<io::Result<IoOutcome>> {
        let count = match read {
            ReadTarget::Nothing => return Poll::Pending,
            ReadTarget::Input { missing_bytes } => {
                let least = if self.reads_more { READ_MORE_BYTES } else { READ_BYTES };
                let most = missing_bytes.clamp(least, READ_AHEAD_BYTES_MAX);
                self.input.reserve(most);
                let mut room = (&mut self.input).limit(most);
                let count = ready!(pin!(self.stream.read_buf(&mut room)).poll(cx))?;
                self.reads_more = count >= READ_BYTES;
                count
            }
            ReadTarget::Large(large) => {
                // The next request is probably large too. Little of it should be read before it is admitted.
                self.reads_more = false;
                let mut rest = large.spare();
                ready!(pin!(self.stream.read_buf(&mut rest)).poll(cx))?
            }
        };
        self.traffic.reads += 1;
        self.traffic.input_bytes += count as u64;
        if let Some(meter) = &self.meter {
            meter.fetch_add(count as u64, Relaxed);
        }
        Poll::Ready(Ok(if count == 0 { IoOutcome::Closed } else { IoOutcome::Progress }))
    }

    /// Sends the rest of the output and closes the sending side, within [`FINAL_FLUSH_TIMEOUT`].
    pub(crate) async fn finish(&mut self) {
        let last_words = async {
            self.flush().await;
            let _ = self.stream.shutdown().await;
        };
        let _ = tokio::time::timeout(FINAL_FLUSH_TIMEOUT, last_words).await;
    }

    async fn flush(&mut self) {
        while self.unsent_bytes() > 0 && self.turn(false, 0).await.is_ok() {}
    }

    /// Closes a connection whose peer may still send, and discards what arrives meanwhile.
    /// Input for a closed socket would reset the connection, which destroys the replies that the kernel has not sent.
    pub(crate) async fn linger(&mut self) {
        let _ = tokio::time::timeout(FINAL_FLUSH_TIMEOUT, self.flush()).await;
        let sent = tokio::time::timeout(LINGER_SEND_TIMEOUT, tcp::all_sent(self.stream.tcp()));
        tokio::select! {
            biased;
            _ = sent => {}
            () = self.discard(LINGER_SEND_TIMEOUT) => {}
        }
        let close = async {
            let _ = self.stream.shutdown().await;
            self.discard(LINGER_QUIET).await;
        };
        let _ = tokio::time::timeout(FINAL_FLUSH_TIMEOUT, close).await;
    }

    /// Reads and drops input until the peer closes its sending side or sends nothing for `quiet`.
    async fn discard(&mut self, quiet: Duration) {
        while let Ok(Ok(IoOutcome::Progress)) =
            tokio::time::timeout(quiet, self.turn(true, 0)).await
        {
            self.input.clear();
            tokio::task::yield_now().await;
        }
    }
}

impl DetachedSocket {
    /// Brings the connection into the runtime of this thread.
    ///
    /// # Errors
    /// When it is broken.
    pub(crate) fn attach(self) -> io::Result<Socket> {
        let Self { stream, meter, input, output } = self;
        Ok(Socket { input, output, meter, ..Socket::new(stream.attach()?) })
    }
}

/// Removes the first `count` bytes of a buffer.
///
/// After `advance`, a buffer keeps its whole allocation, although its capacity no longer shows that. No limit would count that memory,
/// and the buffer could even be lent to other connections. So the rest of a large buffer moves to a new one.
#[inline]
pub(crate) fn consume(buffer: &mut BytesMut, count: usize) {
    let was_large = buffer.capacity() > LENT_BUFFER_BYTES_MAX;
    buffer.advance(count);
    if was_large && (buffer.len() <= count || buffer.capacity() <= LENT_BUFFER_BYTES_MAX) {
        *buffer = BytesMut::from(&buffer[..]);
    }
}

/// Takes the content out of a buffer: by a copy when it is small, so that the buffer can be lent again.
fn rest_of(buffer: &mut BytesMut) -> BytesMut {
    if buffer.len() > COPIED_REST_BYTES_MAX {
        return std::mem::take(buffer);
    }
    let rest = BytesMut::from(&buffer[..]);
    buffer.clear();
    rest
}

#[inline(always)]
fn give_back(buffer: &mut BytesMut, lent: &mut BytesMut) {
    if lent.capacity() == 0 && (1..=LENT_BUFFER_BYTES_MAX).contains(&buffer.capacity()) {
        std::mem::swap(lent, buffer);
    } else {
        *buffer = BytesMut::new();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_large_request_does_not_keep_its_memory() {
        const BYTES: usize = 4 << 20;
        for (step, rest) in [(BYTES, 0), (BYTES - 20_000, 20_000), (1024, 20_480)] {
            let mut input = BytesMut::from(&vec![7; BYTES][..]);
            while input.len() > rest {
                consume(&mut input, step);
            }
            assert_eq!(input, vec![7; rest]);
            input.clear();
            assert!(!input.try_reclaim(LENT_BUFFER_BYTES_MAX + 1), "steps of {step} bytes");
        }
    }
}
