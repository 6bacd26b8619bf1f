//! Output that must be sent before any other: bytes, and large values that are shared with the store.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;

use annulet_resp::{Attachment, Attachments};
use bytes::{Buf, BytesMut};
use smallvec::SmallVec;

use super::{COPIED_REST_BYTES_MAX, rest_of};

/// The largest number of segments in one write.
const SLICES_MAX: usize = 32;

/// Segments of output, oldest first.
///
/// Invariants: no segment is empty; `bytes` is their total length; `shared` of them are shared values.
#[derive(Default)]
pub(super) struct OutputQueue {
    segments: VecDeque<Segment>,
    bytes: usize,
    shared: usize,
    /// Bytes of the first segment that were sent, if it is not shared. They are freed with its rest.
    sent_bytes: usize,
}

enum Segment {
    Bytes(BytesMut),
    /// A value that the store may hold too, and the offset from which it has to be sent.
    Shared {
        value: Arc<Vec<u8>>,
        rest: Range<usize>,
    },
}

impl Segment {
    /// Returns the unsent part.
    fn rest(&self) -> &[u8] {
        match self {
            Segment::Bytes(bytes) => bytes,
            Segment::Shared { value, rest } => &value[rest.clone()],
        }
    }

    fn advance(&mut self, count: usize) {
        match self {
            Segment::Bytes(bytes) => bytes.advance(count),
            Segment::Shared { rest, .. } => rest.start += count,
        }
    }
}

impl OutputQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes of memory that the segments take. A value with several holders counts in equal parts.
    pub(super) fn memory_bytes(&self) -> usize {
        if self.shared == 0 {
            return self.bytes + self.sent_bytes;
        }
        let held = self.segments.iter().map(|segment| match segment {
            Segment::Bytes(bytes) => bytes.len(),
            Segment::Shared { value, .. } => value.len() / Arc::strong_count(value),
        });
        held.sum::<usize>() + self.sent_bytes
    }

    /// Moves the content of `output` to the backlog.
    pub(super) fn take(&mut self, output: &mut BytesMut) {
        self.bytes += output.len();
        match self.segments.back_mut() {
            _ if output.is_empty() => {}
            // Small segments are merged: each would need an allocation and a slice of its own.
            Some(Segment::Bytes(last)) if last.len() + output.len() <= COPIED_REST_BYTES_MAX => {
                last.extend_from_slice(output);
                output.clear();
            }
            Some(_) | None => self.segments.push_back(Segment::Bytes(rest_of(output))),
        }
    }

    /// Moves `output` up to the last attached value to the backlog, with each value in its place.
    pub(super) fn take_attached(&mut self, output: &mut BytesMut, attached: &mut Attachments) {
        let mut from = 0;
        for Attachment { position, value, range } in attached.take() {
            let between = &output[from..position];
            if !between.is_empty() {
                self.bytes += between.len();
                self.segments.push_back(Segment::Bytes(BytesMut::from(between)));
            }
            from = position;
            self.bytes += range.len();
            self.segments.push_back(Segment::Shared { value, rest: range });
            self.shared += 1;
        }
        // `advance` would move the beginning of the buffer.
        let rest = output.len() - from;
        output.copy_within(from.., 0);
        output.truncate(rest);
    }

    /// Returns the slices for one write, in order; `output` comes last.
    pub(super) fn slices<'a>(&'a self, output: &'a BytesMut) -> SmallVec<IoSlice<'a>, SLICES_MAX> {
        let segments = self.segments.iter().map(Segment::rest);
        segments.chain([&output[..]]).take(SLICES_MAX).map(IoSlice::new).collect()
    }

    /// Removes the first `count` bytes, which were sent. Returns how many of them were part of `output`.
    pub(super) fn sent(&mut self, mut count: usize) -> usize {
        while let Some(front) = self.segments.front_mut() {
            let taken = count.min(front.rest().len());
            self.bytes -= taken;
            count -= taken;
            front.advance(taken);
            if !front.rest().is_empty() {
                if let Segment::Bytes(_) = front {
                    self.sent_bytes += taken;
                }
                break;
            }
            self.sent_bytes = 0;
            if let Some(Segment::Shared { .. }) = self.segments.pop_front() {
                self.shared -= 1;
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::{Reply, Version};

    use super::*;

    #[test]
    fn whatever_one_write_takes_all_bytes_go_out_in_order() {
        let values: Vec<_> = (0..40_u8).map(|n| Arc::new(vec![n; 16_384 + 7])).collect();
        let mut expected = Vec::new();
        let mut output_queue = OutputQueue::default();
        let mut output = BytesMut::new();
        for value in &values {
            let mut attached = Attachments::default();
            let mut reply = Reply::attaching(&mut output, &mut attached, Version::Resp2);
            for _ in 0..3 {
                reply.ok();
                reply.shared_bulk(value);
                expected.extend_from_slice(b"+OK\r\n$16391\r\n");
                expected.extend_from_slice(value);
                expected.extend_from_slice(b"\r\n");
            }
            output_queue.take_attached(&mut output, &mut attached);
            output_queue.take(&mut output);
        }
        output.extend_from_slice(b":1\r\n");
        expected.extend_from_slice(b":1\r\n");
        assert_eq!(output_queue.bytes() + output.len(), expected.len());
        let mut sent = Vec::new();
        for writable in (1..=50_000).step_by(997).cycle() {
            let offered: Vec<u8> =
                output_queue.slices(&output).iter().flat_map(|s| s.to_vec()).collect();
            if offered.is_empty() {
                break;
            }
            let taken = writable.min(offered.len());
            sent.extend_from_slice(&offered[..taken]);
            let rest = output_queue.sent(taken);
            output.advance(rest);
            assert_eq!(output_queue.bytes() + output.len(), expected.len() - sent.len());
        }
        assert!(sent == expected, "in order and whole");
        assert!(output_queue.is_empty());
        assert!(values.iter().all(|value| Arc::strong_count(value) == 1), "nothing is kept");
    }
}
