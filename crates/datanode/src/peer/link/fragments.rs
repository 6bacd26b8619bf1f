//! Sends frames over a peer link. Long frames are cut into fragments that alternate with short frames, so that no request
//! and no answer waits for a large value.
//!
//! A fragment is a frame `PART id left bytes`: `left` is the number of bytes that follow in later fragments. `DROP id` says
//! that the answer to a request is not needed any more, whether all of it has arrived or not.

use std::collections::VecDeque;
use std::io;

use annulet_resp::{Args, write_request};
use bytes::{Buf, BytesMut};

use super::wire::{DIGITS_MAX, LIMITS, decimal};
use crate::util::parse::number;
use crate::util::socket::Socket;

/// Size of a fragment. Longer frames are cut.
const FRAGMENT_BYTES: usize = 64 * 1024;
/// The largest number of long frames that are sent concurrently; the next one begins when one of them has ended.
const LONG_FRAMES_MAX: usize = 4;
/// Fragments that are written before other tasks of the worker get their turn.
const FRAGMENTS_PER_TURN: usize = 8;
/// The longest frame that arrives in fragments, with the replies behind it.
const LONG_FRAME_BYTES_MAX: usize = 2 * LIMITS.request_bytes_max;

/// The unsent frames of one side of a link.
#[derive(Debug, Default)]
pub(crate) struct FrameWriter {
    short: BytesMut,
    long: VecDeque<LargeFrame>,
    long_bytes: usize,
}

/// The unsent part of a long frame.
#[derive(Debug)]
struct LargeFrame {
    id: u64,
    /// Its bytes, in the buffers in which they were written. None is empty.
    buffers: VecDeque<BytesMut>,
    /// Their total length.
    len: usize,
    begun: bool,
}

impl FrameWriter {
    /// The number of unsent bytes.
    pub(crate) fn len(&self) -> usize {
        self.short.len() + self.long_bytes
    }

    /// Whether all short frames have been moved to the output of the socket.
    pub(crate) fn has_given_short(&self) -> bool {
        self.short.is_empty()
    }

    /// Adds the frames that `write` appends for request `id`. They are sent after earlier ones of that request.
    pub(crate) fn add<T>(&mut self, id: u64, write: impl FnOnce(&mut BytesMut) -> T) -> T {
        let start = self.short.len();
        let written = write(&mut self.short);
        let length = self.short.len() - start;
        if length <= FRAGMENT_BYTES && !self.long.iter().any(|long| long.id == id) {
            return written;
        }
        let bytes = self.short.split_off(start);
        self.add_long(id, bytes);
        if length > FRAGMENT_BYTES {
            // The short frames must not keep the memory of the long one alive.
            self.short = BytesMut::from(&self.short[..]);
        }
        written
    }

    /// Adds a short frame that belongs to no request.
    pub(crate) fn add_control(&mut self, write: impl FnOnce(&mut BytesMut)) {
        write(&mut self.short);
    }

    /// Returns whether a long frame has not been sent completely.
    pub(crate) fn has_long(&self) -> bool {
        !self.long.is_empty()
    }

    /// Adds one frame that consists of these buffers. A long one is not copied.
    pub(crate) fn add_vectored<const N: usize>(&mut self, id: u64, buffers: [BytesMut; N]) {
        if buffers.iter().any(|buffer| buffer.len() > FRAGMENT_BYTES) {
            buffers.into_iter().for_each(|buffer| self.add_long(id, buffer));
        } else {
            self.add(id, |out| buffers.iter().for_each(|buffer| out.extend_from_slice(buffer)));
        }
    }

    fn add_long(&mut self, id: u64, bytes: BytesMut) {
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

    /// Removes a long frame that has not been sent completely. False: there is none for this request.
    pub(crate) fn cancel(&mut self, id: u64) -> bool {
        let Some(at) = self.long.iter().position(|long| long.id == id) else { return false };
        let Some(long) = self.long.remove(at) else { return false };
        self.long_bytes -= long.len;
        if long.begun {
            self.drop_request(id);
        }
        true
    }

    /// Tells the other side that the answer to a request is not needed any more.
    pub(crate) fn drop_request(&mut self, id: u64) {
        let mut digits = [0; DIGITS_MAX];
        write_request(&mut self.short, [b"DROP", decimal(&mut digits, id)]);
    }

    /// Writes as much as the kernel takes. True: it would take more, but other tasks get their turn first.
    ///
    /// # Errors
    /// When the connection is broken.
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

    /// Moves the next frames to the empty `output`: all short ones, and a fragment of a long one.
    fn give(&mut self, output: &mut BytesMut) {
        std::mem::swap(output, &mut self.short);
        let Some(mut long) = self.long.pop_front() else { return };
        let Some(buffer) = long.buffers.front_mut() else { return };
        let fragment = buffer.len().min(FRAGMENT_BYTES);
        let left = long.len - fragment;
        let mut id = [0; DIGITS_MAX];
        let mut pending = [0; DIGITS_MAX];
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

/// Long frames that have arrived in part.
#[derive(Debug, Default)]
pub(crate) struct FrameAssembler(Vec<(u64, BytesMut)>);

impl FrameAssembler {
    /// Adds a fragment, and returns the frame if it was the last one. `None`: the fragment breaks the protocol.
    pub(crate) fn take(&mut self, args: Args<'_>) -> Option<Option<BytesMut>> {
        let id = number(args.get(1)?)?;
        let at = self.0.iter().position(|(known, _)| *known == id);
        if args.name() == b"DROP" {
            self.0.retain(|(known, _)| *known != id);
            return Some(None);
        }
        let (left, fragment): (usize, _) = (number(args.get(2)?)?, args.get(3)?);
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

    /// Passes everything from `outgoing` to `incoming`. Returns the complete frames in the order in which they were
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
            outgoing.add_vectored(1, [&whole[..9], &whole[9..], &[]].map(BytesMut::from));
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
