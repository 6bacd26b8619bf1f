//! Queues the frames of a peer link, and cuts long frames into fragments.
//!
//! Short frames are sent between the fragments, so that no request and no answer has to wait for a large value. A fragment is a
//! frame `PART id left bytes`, where `left` is the number of bytes in later fragments. A frame `DROP id` cancels a request, even if
//! only some of its fragments have arrived.

use core::fmt::NumBuffer;
use std::collections::VecDeque;
use std::io;

use annulet_resp::{Args, write_request};
use bytes::{Buf, Bytes, BytesMut};

use super::wire::{LIMITS, decimal};
use crate::util::parse::number;
use crate::util::socket::Socket;

/// A message between nodes that is longer than this many bytes is cut into fragments of this size, so that it does not hold up short
/// messages.
const FRAGMENT_BYTES: usize = 64 * 1024;
/// At most this many long messages are sent at the same time on one connection, with their fragments interleaved. Further long
/// messages wait until one of those is complete.
const LONG_FRAMES_MAX: usize = 4;
/// A connection writes at most this many fragments of long messages before it lets other tasks of the worker thread run.
const FRAGMENTS_PER_TURN: usize = 8;
/// A message that arrives from another node in fragments may have at most this many bytes, including any command replies in it.
const LONG_FRAME_BYTES_MAX: usize = 2 * LIMITS.request_bytes_max;

/// The queue of unsent messages (frames) on a connection between two nodes. Long messages are sent in fragments, so that short
/// messages can pass them.
#[derive(Debug, Default)]
pub(crate) struct FrameWriter {
    short: BytesMut,
    long: VecDeque<LargeFrame>,
    long_bytes: usize,
}

/// The unsent rest of a long message, which goes to another node in fragments.
#[derive(Debug)]
struct LargeFrame {
    id: u64,
    /// The unsent bytes, in their original buffers to avoid a copy. No buffer is empty.
    buffers: VecDeque<Bytes>,
    /// The total number of bytes in `buffers`.
    len: usize,
    /// Whether the first fragment has been sent.
    begun: bool,
}

impl FrameWriter {
    /// Returns the number of unsent bytes.
    pub(crate) fn len(&self) -> usize {
        self.short.len() + self.long_bytes
    }

    /// Returns whether all short (unfragmented) messages have been moved from this queue to the output buffer of the socket.
    pub(crate) fn has_given_short(&self) -> bool {
        self.short.is_empty()
    }

    /// Queues the messages that `write` appends. They belong to the request with this id, and the messages of one request are sent in
    /// order.
    pub(crate) fn add<T>(&mut self, id: u64, write: impl FnOnce(&mut BytesMut) -> T) -> T {
        let start = self.short.len();
        let written = write(&mut self.short);
        let length = self.short.len() - start;
        // A short frame joins a queued long frame of the same request, so that it cannot overtake that frame.
        if length <= FRAGMENT_BYTES && !self.long.iter().any(|long| long.id == id) {
            return written;
        }
        let bytes = self.short.split_off(start).freeze();
        self.add_long(id, bytes);
        if length > FRAGMENT_BYTES {
            // The short frames must not keep the memory of the long one alive.
            self.short = BytesMut::from(&self.short[..]);
        }
        written
    }

    /// Queues a short message that belongs to no request, such as a timestamp (`TIME`).
    pub(crate) fn add_control(&mut self, write: impl FnOnce(&mut BytesMut)) {
        write(&mut self.short);
    }

    /// Returns whether some long message still has unsent fragments.
    pub(crate) fn has_long(&self) -> bool {
        !self.long.is_empty()
    }

    /// Queues one message that is the concatenation of `buffers`. If a buffer is longer than one fragment, the buffers are not copied.
    pub(crate) fn add_vectored(&mut self, id: u64, buffers: Vec<Bytes>) {
        if buffers.iter().any(|buffer| buffer.len() > FRAGMENT_BYTES) {
            buffers.into_iter().for_each(|buffer| self.add_long(id, buffer));
        } else {
            self.add(id, |out| buffers.iter().for_each(|buffer| out.extend_from_slice(buffer)));
        }
    }

    fn add_long(&mut self, id: u64, bytes: Bytes) {
        let len = bytes.len();
        self.long_bytes += len;
        match self.long.iter_mut().find(|long| long.id == id) {
            _ if len == 0 => {}
            Some(long) => {
                long.buffers.push_back(bytes);
                long.len += len;
            }
            None => {
                self.long.push_back(LargeFrame { id, buffers: [bytes].into(), len, begun: false })
            }
        }
    }

    /// Removes the unsent fragments of the request with this id, so that the other node never gets the whole message and cannot run
    /// it. Returns false if there are none, because the message is short or was already sent.
    pub(crate) fn cancel(&mut self, id: u64) -> bool {
        let Some(at) = self.long.iter().position(|long| long.id == id) else { return false };
        let Some(long) = self.long.remove(at) else { return false };
        self.long_bytes -= long.len;
        if long.begun {
            self.drop_request(id);
        }
        true
    }

    /// Queues a `DROP` message, which tells the other node that the answer to the request with this id is no longer needed.
    pub(crate) fn drop_request(&mut self, id: u64) {
        let mut digits = NumBuffer::new();
        write_request(&mut self.short, [b"DROP", decimal(&mut digits, id)]);
    }

    /// Writes queued messages to the socket without blocking. Returns true if it has stopped only to let other tasks run, so the
    /// caller should call it again soon.
    ///
    /// # Errors
    /// Fails if the connection is broken.
    pub(crate) fn write(&mut self, socket: &mut Socket) -> io::Result<bool> {
        for _ in 0..FRAGMENTS_PER_TURN {
            if socket.output.is_empty() {
                socket.trim();
                self.give(&mut socket.output);
            }
            socket.write_ready()?;
            if !socket.output.is_empty() || self.len() == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Moves all short messages and one fragment of a long message to `output`, which must be empty.
    fn give(&mut self, output: &mut BytesMut) {
        debug_assert!(output.is_empty(), "the swap would queue older bytes behind newer ones");
        std::mem::swap(output, &mut self.short);
        let Some(mut long) = self.long.pop_front() else { return };
        let Some(buffer) = long.buffers.front_mut() else { return };
        let fragment = buffer.len().min(FRAGMENT_BYTES);
        let left = long.len - fragment;
        let mut id = NumBuffer::new();
        let mut pending = NumBuffer::new();
        let id = decimal(&mut id, long.id);
        let pending = decimal(&mut pending, left as u64);
        write_request(output, [b"PART", id, pending, &buffer[..fragment]]);
        self.long_bytes -= fragment;
        if left > 0 {
            buffer.advance(fragment);
            long.buffers.pop_front_if(|buffer| buffer.is_empty());
            (long.len, long.begun) = (left, true);
            self.long.insert(self.long.len().min(LONG_FRAMES_MAX - 1), long);
        }
    }
}

/// Reassembles long messages from the fragments that another node sends.
#[derive(Debug, Default)]
pub(crate) struct FrameAssembler(Vec<(u64, BytesMut)>);

impl FrameAssembler {
    /// Adds a fragment (`PART`) to its long message, or discards the fragments of a cancelled message (`DROP`).
    ///
    /// Returns `Some(Some(message))` if a message is now complete, `Some(None)` if no message is, and `None` if the input violates the
    /// protocol.
    pub(crate) fn take(&mut self, args: Args<'_>) -> Option<Option<BytesMut>> {
        let id = number(args.get(1)?)?;
        let at = self.0.iter().position(|(known, _)| *known == id);
        if args.name() == b"DROP" {
            self.0.retain(|(known, _)| *known != id);
            return Some(None);
        }
        let left: usize = number(args.get(2)?)?;
        let fragment = args.get(3)?;
        let at = match at {
            Some(at) => at,
            None if self.0.len() >= LONG_FRAMES_MAX => return None,
            None => {
                self.0.push((id, BytesMut::new()));
                self.0.len() - 1
            }
        };
        let bytes = &mut self.0[at].1;
        if left > LONG_FRAME_BYTES_MAX || bytes.len() + fragment.len() > LONG_FRAME_BYTES_MAX {
            return None;
        }
        // Growing step by step would copy the frame each time. Pages become resident only when they are written.
        bytes.reserve(fragment.len() + left);
        bytes.extend_from_slice(fragment);
        Some((left == 0).then(|| self.0.swap_remove(at).1))
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::{Progress, RequestParser};

    use super::*;

    /// Moves frames from `outgoing` to `incoming` for a number of turns. Returns the frames in the order in which they became
    /// complete.
    fn pass(
        outgoing: &mut FrameWriter,
        incoming: &mut FrameAssembler,
        turns: usize,
    ) -> Vec<BytesMut> {
        let mut frames = Vec::new();
        for _ in 0..turns {
            let mut output = BytesMut::new();
            let mut parser = RequestParser::new(LIMITS);
            outgoing.give(&mut output);
            assert!(output.len() < 2 * FRAGMENT_BYTES, "nothing waits for long");
            while let Ok(Progress::Request { length, .. }) = parser.parse(&output) {
                let args = parser.args(&output);
                match args.name() {
                    b"PART" | b"DROP" => frames.extend(incoming.take(args).expect("a fragment")),
                    _ => frames.push(output[..length].into()),
                }
                output.advance(length);
            }
            assert!(output.is_empty());
        }
        frames
    }

    fn frame(byte: u8, length: usize) -> BytesMut {
        let mut frame = BytesMut::new();
        write_request(&mut frame, [vec![byte; length].as_slice()]);
        frame
    }

    fn add(outgoing: &mut FrameWriter, id: u64, frame: &BytesMut) {
        outgoing.add(id, |out| out.extend_from_slice(frame));
    }

    #[test]
    fn a_frame_of_several_buffers_arrives_as_one() {
        let mut outgoing = FrameWriter::default();
        let mut incoming = FrameAssembler::default();
        for whole in [frame(b's', 30), frame(b'l', 3 * FRAGMENT_BYTES)] {
            outgoing.add_vectored(
                1,
                [&whole[..9], &whole[9..], &[]].map(Bytes::copy_from_slice).into(),
            );
            assert!(pass(&mut outgoing, &mut incoming, 9) == [whole]);
            assert_eq!(outgoing.len(), 0);
        }
    }

    #[test]
    fn short_frames_pass_long_ones_and_long_ones_take_turns() {
        let mut outgoing = FrameWriter::default();
        let mut incoming = FrameAssembler::default();
        let long = frame(b'l', 100 * FRAGMENT_BYTES);
        let shorter = frame(b'm', 2 * FRAGMENT_BYTES);
        let short = frame(b's', 10);
        add(&mut outgoing, 1, &long);
        assert_eq!(pass(&mut outgoing, &mut incoming, 10), Vec::<BytesMut>::new());
        add(&mut outgoing, 2, &short);
        add(&mut outgoing, 3, &shorter);
        assert_eq!(pass(&mut outgoing, &mut incoming, 1), [short]);
        assert_eq!(pass(&mut outgoing, &mut incoming, 6), [shorter]);
        assert!(pass(&mut outgoing, &mut incoming, 100) == [long]);
        assert_eq!(outgoing.len(), 0);
    }

    #[test]
    fn frames_of_one_request_keep_their_order() {
        let mut outgoing = FrameWriter::default();
        let mut incoming = FrameAssembler::default();
        let long = frame(b'l', 3 * FRAGMENT_BYTES);
        let last = frame(b'z', 1);
        add(&mut outgoing, 1, &long);
        add(&mut outgoing, 1, &last);
        let arrived = pass(&mut outgoing, &mut incoming, 5);
        assert!(arrived == [[long, last].concat().as_slice()]);
    }

    #[test]
    fn no_more_long_frames_are_under_way_than_the_other_side_takes() {
        let mut outgoing = FrameWriter::default();
        let mut incoming = FrameAssembler::default();
        for id in 0..3 * LONG_FRAMES_MAX as u64 {
            add(&mut outgoing, id, &frame(b'l', 2 * FRAGMENT_BYTES));
        }
        assert_eq!(
            pass(&mut outgoing, &mut incoming, 9 * LONG_FRAMES_MAX).len(),
            3 * LONG_FRAMES_MAX
        );
    }

    #[test]
    fn a_long_frame_that_is_taken_back_leaves_nothing_on_either_side() {
        let mut outgoing = FrameWriter::default();
        let mut incoming = FrameAssembler::default();
        add(&mut outgoing, 1, &frame(b'l', 3 * FRAGMENT_BYTES));
        assert!(pass(&mut outgoing, &mut incoming, 1).is_empty());
        assert_eq!(incoming.0.len(), 1);
        assert!(outgoing.cancel(1) && !outgoing.cancel(1));
        assert!(pass(&mut outgoing, &mut incoming, 1).is_empty());
        assert!(incoming.0.is_empty() && outgoing.len() == 0);
    }
}
