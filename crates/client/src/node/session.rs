//! One open connection to a node: sends requests as they come, and assigns each reply to the oldest request.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use annulet_net::Stream;
use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Interval, MissedTickBehavior, Sleep};

use super::describe;
use crate::reply::{DecodeResult, ReplyDecoder};
use crate::router::{NewNode, Request, Router, UnansweredRequest};
use crate::state::ClientState;
use crate::{ReplyError, Value};

/// Bytes that are taken from the queue before the socket has accepted them.
const OUTPUT_BYTES_MAX: usize = 64 * 1024;
/// The least capacity for a read.
const READ_BYTES: usize = 16 * 1024;
/// The input never grows by more than this ahead of the received bytes.
const READ_AHEAD_BYTES_MAX: usize = 1024 * 1024;
/// A server is silent after this many ticks without sent or received bytes.
pub(crate) const SILENT_TICKS_MAX: u32 = 4;
/// How long the connection to a node that has left the cluster waits for the last replies.
const CLOSE_GRACE: Duration = Duration::from_millis(250);

/// The result of a connection.
pub(crate) struct ConnectionOutcome {
    pub(crate) reason: String,
    /// Whether there was at least one reply.
    pub(crate) was_useful: bool,
}

/// Why a connection ends.
#[derive(Debug)]
enum CloseReason {
    Io(io::Error),
    MalformedReply(ReplyError),
    Silent(Duration),
    NoMember,
}

/// The unanswered requests of a connection, and its buffers.
pub(crate) struct Session {
    shared: Arc<ClientState>,
    node: NewNode,
    /// Unanswered requests, oldest first, each with the offset in the output at which it begins.
    unanswered: VecDeque<(u64, Request)>,
    /// Bytes that the socket has not accepted. Empty buffers are kept for their memory.
    output: BytesMut,
    /// Number of bytes added to the output, and accepted by the socket, since the connection was opened.
    output_end: u64,
    written: u64,
    /// Whether there are more requests in the queue.
    is_behind: bool,
    taken: Vec<Request>,
    input: BytesMut,
    decoder: ReplyDecoder,
    replies: Vec<(Request, Value)>,
    was_useful: bool,
}

impl Session {
    pub(crate) fn new(shared: Arc<ClientState>, node: NewNode) -> Self {
        Self {
            decoder: ReplyDecoder::with_limit(shared.options.reply_bytes),
            shared,
            node,
            unanswered: VecDeque::new(),
            output: BytesMut::new(),
            output_end: 0,
            written: 0,
            is_behind: true,
            taken: Vec::new(),
            input: BytesMut::new(),
            replies: Vec::new(),
            was_useful: false,
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.node.address
    }

    /// Notes that no connection could be opened.
    pub(crate) fn fail(&self, reason: String) {
        self.shared.route(|router| router.unreachable(self.node.index, reason));
        self.shared.request_refresh();
    }

    /// Waits until there is something to send; false when the node is not needed any more.
    pub(crate) async fn wait_for_work(&self) -> bool {
        loop {
            let index = self.node.index;
            let (has_work, retired) = self.shared.route(|router| {
                (router.has_work(index), !router.is_member(index) && router.retire(index))
            });
            if has_work || retired {
                return has_work;
            }
            self.node.work.notified().await;
        }
    }

    /// Uses one connection until it ends.
    pub(crate) async fn run(&mut self, stream: Stream) -> ConnectionOutcome {
        let (reader, writer) = tokio::io::split(stream);
        self.serve(reader, writer).await
    }

    async fn serve(
        &mut self,
        mut reader: impl AsyncRead + Unpin,
        mut writer: impl AsyncWrite + Unpin,
    ) -> ConnectionOutcome {
        self.was_useful = false;
        self.is_behind = true;
        self.shared.route(|router| router.connected(self.node.index));
        let end = match self.exchange(&mut reader, &mut writer).await {
            Ok(never) => match never {},
            Err(end) => end,
        };
        drop((reader, writer));
        self.end(end)
    }

    async fn exchange(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> Result<std::convert::Infallible, CloseReason> {
        let silence = self.shared.options.silence;
        let mut ticks = ticks(silence);
        let mut silent_ticks = 0;
        let mut farewell = None;
        loop {
            if self.is_behind && self.output.len() < OUTPUT_BYTES_MAX {
                let is_member = self.take();
                if !is_member && farewell.is_none() {
                    farewell = Some(Box::pin(tokio::time::sleep(CLOSE_GRACE)));
                } else if is_member {
                    farewell = None;
                }
            }
            tokio::select! {
                read = reader.read_buf(&mut self.input) => {
                    if read.map_err(CloseReason::Io)? == 0 {
                        return Err(CloseReason::Io(io::ErrorKind::UnexpectedEof.into()));
                    }
                    silent_ticks = 0;
                    self.receive()?;
                }
                written = writer.write_buf(&mut self.output), if !self.output.is_empty() => {
                    let was_owed = self.is_owed();
                    self.written += written.map_err(CloseReason::Io)? as u64;
                    if !was_owed {
                        silent_ticks = 0;
                    }
                }
                () = self.node.work.notified() => self.is_behind = true,
                _ = ticks.tick() => {
                    silent_ticks = if self.unanswered.is_empty() { 0 } else { silent_ticks + 1 };
                    if silent_ticks > SILENT_TICKS_MAX {
                        return Err(CloseReason::Silent(silence));
                    }
                }
                () = over(&mut farewell) => return Err(CloseReason::NoMember),
            }
        }
    }

    /// Moves requests from the queue to the output; false when the node is not a member of the cluster any more.
    fn take(&mut self) -> bool {
        let room = OUTPUT_BYTES_MAX - self.output.len();
        let index = self.node.index;
        let taken = &mut self.taken;
        let is_member;
        (self.is_behind, is_member) = self.shared.route(|router| {
            router.take(index, room, taken);
            (router.has_work(index), router.is_member(index))
        });
        for request in self.taken.drain(..) {
            let start = self.output_end;
            self.output.extend_from_slice(&request.wire);
            self.output_end += request.wire.len() as u64;
            self.unanswered.push_back((start, request));
        }
        is_member
    }

    /// Whether the server owes a reply: it has received the oldest request completely. Bytes accepted after that do not
    /// count as a sign of life: the kernel accepts many small requests for a server that hangs.
    fn is_owed(&self) -> bool {
        let end = |(start, request): &(u64, Request)| start + request.wire.len() as u64;
        self.unanswered.front().is_some_and(|oldest| end(oldest) <= self.written)
    }

    /// Decodes the received replies and delivers them.
    fn receive(&mut self) -> Result<(), CloseReason> {
        let end = loop {
            match self.decoder.decode(&mut self.input) {
                Ok(DecodeResult::Reply(Value::Push(_))) => {}
                Ok(DecodeResult::Reply(value)) => match self.unanswered.pop_front() {
                    Some((_, request)) => self.replies.push((request, value)),
                    None => break Err(CloseReason::MalformedReply(ReplyError::Unexpected)),
                },
                Ok(DecodeResult::Incomplete { missing_bytes_min }) => {
                    self.input.reserve(missing_bytes_min.clamp(READ_BYTES, READ_AHEAD_BYTES_MAX));
                    break Ok(());
                }
                Err(error) => break Err(CloseReason::MalformedReply(error)),
            }
        };
        if !self.replies.is_empty() {
            self.was_useful = true;
            let index = self.node.index;
            let replies = &mut self.replies;
            let redirected = self.shared.route(|router: &mut Router| {
                let before = router.counts.moved;
                replies.drain(..).for_each(|(request, reply)| router.answer(index, request, reply));
                router.counts.moved > before
            });
            if redirected {
                self.shared.request_refresh();
            }
        }
        end
    }

    /// Returns unanswered requests to the router, and prepares the buffers for the next connection.
    fn end(&mut self, end: CloseReason) -> ConnectionOutcome {
        let index = self.node.index;
        let mut unanswered = std::mem::take(&mut self.unanswered);
        let garbled = match end {
            CloseReason::MalformedReply(error) => {
                unanswered.pop_front().map(|(_, request)| (request, error))
            }
            _ => None,
        };
        let reason = match end {
            CloseReason::Io(error) => describe(&error),
            CloseReason::MalformedReply(error) => format!("it sent an invalid reply: {error}"),
            CloseReason::Silent(after) => format!("it sent nothing for {after:?}"),
            CloseReason::NoMember => "it has left the cluster".to_owned(),
        };
        let written = self.written;
        let unanswered = unanswered
            .into_iter()
            .map(|(start, request)| UnansweredRequest { request, untouched: start >= written });
        self.shared.route(|router| {
            if let Some((request, error)) = garbled {
                router.fail_malformed(index, request, error);
            }
            router.disconnected(index, unanswered, &reason);
        });
        self.shared.request_refresh();
        (self.output_end, self.written) = (0, 0);
        (self.output, self.input) = (BytesMut::new(), BytesMut::new());
        self.decoder = ReplyDecoder::with_limit(self.shared.options.reply_bytes);
        ConnectionOutcome { reason, was_useful: self.was_useful }
    }
}

/// Waits for the sleep; forever, if there is none.
async fn over(sleep: &mut Option<Pin<Box<Sleep>>>) {
    match sleep {
        Some(sleep) => sleep.await,
        None => std::future::pending().await,
    }
}

/// Returns a timer that ticks [`SILENT_TICKS_MAX`] times within `silence`.
pub(crate) fn ticks(silence: Duration) -> Interval {
    let period = (silence / SILENT_TICKS_MAX).max(Duration::from_millis(1));
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
