//! The reply queue of one connection. It sends replies in the order of their requests, in whatever order they become ready.

use std::collections::VecDeque;

use bytes::BytesMut;

/// While later replies are missing, the buffer of the ready replies is kept for reuse if it has at most this many bytes. A larger
/// buffer is handed over to the socket, or freed.
const KEPT_BYTES_MAX: usize = 64 * 1024;
/// When no reply is waiting, a buffer of replies is kept for reuse only if it has at most this many bytes.
const SPARE_BYTES_MAX: usize = 8 * 1024;
/// The buffer for replies that wait for an earlier reply is compacted when the replies already moved out of it waste more than about
/// this many bytes.
const DEAD_BYTES_MAX: usize = 64 * 1024;

/// The position of one request's reply in a connection's queue of replies. A later request has a greater index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplyIndex(u64);

impl ReplyIndex {
    pub(crate) fn get(self) -> u64 {
        self.0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Segment {
    /// One or more consecutive replies that are ready. They are stored at this range of [`ReplyQueue::bytes`].
    Ready { start: usize, end: usize },
    /// A placeholder for a reply that is not ready yet.
    Waiting,
    /// A placeholder for a long reply. Its beginning has been sent, and its rest is not ready yet.
    Partial,
    /// A placeholder for a reply that is not ready yet, and that will be discarded because of CLIENT REPLY OFF or SKIP.
    Unwanted,
}

/// The size of the reply queue before a request ran. [`ReplyQueue::silence`] uses it to discard that request's reply, for CLIENT REPLY
/// OFF or SKIP.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyMark {
    front_bytes: usize,
    bytes: usize,
    places: u64,
}

/// The empty buffers of a [`ReplyQueue`]. A connection borrows them from its worker while some of its replies wait.
#[derive(Default)]
pub(crate) struct ReplyBuffers {
    front: BytesMut,
    segments: VecDeque<Segment>,
    bytes: BytesMut,
}

impl ReplyBuffers {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.front.capacity()
            + self.bytes.capacity()
            + self.segments.capacity() * size_of::<Segment>()
    }
}

/// The replies of one connection that have not been moved to the socket yet.
///
/// # Invariants
///
/// - `segments` is empty, or begins with a reply that is not ready. The ready replies before that one are in `front`.
/// - A [`ReplyIndex`] counts segments. The first segment has the index `left`.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    /// The replies that can be sent now, because no earlier reply is missing.
    front: BytesMut,
    segments: VecDeque<Segment>,
    /// The number of entries that have been removed from the front of `segments` since the connection began. It is therefore the
    /// `ReplyIndex` of the first remaining entry.
    left: u64,
    /// The replies that are ready but wait for an earlier reply, in the order in which they became ready.
    bytes: BytesMut,
    /// The total length of the ready replies in `segments`, in bytes.
    ready_bytes: usize,
    /// The total length in bytes of the replies that are [held](super::held_replies) back for an acknowledgement, for example by
    /// replicas. They are stored outside this queue, but count towards the limit on unsent replies.
    held_bytes: usize,
}

impl ReplyQueue {
    /// Creates an empty queue whose first reply gets this index.
    pub(crate) fn beginning_at(reply_index: ReplyIndex) -> Self {
        Self { left: reply_index.0, ..Self::default() }
    }

    /// Returns whether the queue is empty, so that the next reply may be written straight to the socket's output buffer.
    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.front.is_empty()
    }

    /// Returns the total length of the finished but unsent replies, in bytes. It includes the replies that are held back for an
    /// acknowledgement, for example by replicas.
    pub(crate) fn ready_bytes(&self) -> usize {
        self.front.len() + self.ready_bytes + self.held_bytes
    }

    pub(crate) fn set_held_bytes(&mut self, bytes: usize) {
        self.held_bytes = bytes;
    }

    /// Returns the index of the first reply that is not ready. If all replies are ready, it is the index that the next reply
    /// will get.
    pub(crate) fn first_missing(&self) -> ReplyIndex {
        ReplyIndex(self.left)
    }

    /// Returns the index that the next reply will get, or `None` if all replies are ready.
    #[inline]
    pub(crate) fn end_if_waiting(&self) -> Option<ReplyIndex> {
        (!self.segments.is_empty()).then(|| ReplyIndex(self.left + self.segments.len() as u64))
    }

    /// Returns the index of the last reply that is not ready, or `None` if all replies are ready.
    pub(crate) fn last_missing(&self) -> Option<ReplyIndex> {
        let index = self.segments.iter().rposition(|it| !matches!(it, Segment::Ready { .. }))?;
        Some(ReplyIndex(self.left + index as u64))
    }

    /// Returns whether the first reply in the queue has been sent only [in part](Self::extend). Nothing else may be sent to the client
    /// until that reply is complete.
    pub(crate) fn has_partial_reply(&self) -> bool {
        self.segments.front() == Some(&Segment::Partial)
    }

    /// Returns the memory that the queue's buffers take, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.front.capacity() + self.bytes.capacity()
    }

    /// Returns the total length of the replies that can be sent now, in bytes.
    pub(crate) fn front_bytes(&self) -> usize {
        self.front.len()
    }

    /// Returns whether all replies before the one at `reply_index` are ready.
    pub(crate) fn is_next(&self, reply_index: ReplyIndex) -> bool {
        reply_index.0 == self.left
    }

    /// Returns whether all replies before the one at `reply_index` are ready, and the client has not turned that reply off.
    pub(crate) fn is_awaited(&self, reply_index: ReplyIndex) -> bool {
        self.is_next(reply_index) && self.segments.front() == Some(&Segment::Waiting)
    }

    /// Appends a reply that is ready to the end of the queue.
    #[cfg(test)]
    pub(crate) fn push(&mut self, reply: &[u8]) {
        self.push_with(|out| out.extend_from_slice(reply));
    }

    /// Appends the reply that the function `write` writes. If it writes nothing, the queue is unchanged.
    pub(crate) fn push_with<T>(&mut self, write: impl FnOnce(&mut BytesMut) -> T) -> T {
        if self.segments.is_empty() {
            return write(&mut self.front);
        }
        let start = self.bytes.len();
        let result = write(&mut self.bytes);
        let end = self.bytes.len();
        self.ready_bytes += end - start;
        match self.segments.back_mut() {
            Some(Segment::Ready { end: last, .. }) if *last == start => *last = end,
            Some(_) | None if start == end => {}
            Some(_) | None => self.segments.push_back(Segment::Ready { start, end }),
        }
        result
    }

    /// Sends the output of `write`, such as a pub/sub message, ahead of all replies that are not ready. The caller must ensure that no
    /// reply has been sent only in part.
    pub(crate) fn pass_with(&mut self, write: impl FnOnce(&mut BytesMut)) {
        write(&mut self.front);
    }

    /// Appends a placeholder for a reply that is not ready yet, and returns the index for storing that reply later.
    pub(crate) fn reserve(&mut self) -> ReplyIndex {
        self.segments.push_back(Segment::Waiting);
        ReplyIndex(self.left + self.segments.len() as u64 - 1)
    }

    /// Replaces a placeholder that was [reserved](Self::reserve) in the queue with the finished reply.
    pub(crate) fn fill(&mut self, reply_index: ReplyIndex, reply: &[u8]) {
        let index =
            reply_index.0.checked_sub(self.left).and_then(|index| usize::try_from(index).ok());
        let segment = index.and_then(|index| self.segments.get_mut(index));
        let segment = segment.filter(|segment| !matches!(segment, Segment::Ready { .. }));
        debug_assert!(segment.is_some(), "a place is filled once");
        if let Some(segment) = segment {
            let reply = if *segment == Segment::Unwanted { &[] } else { reply };
            if index == Some(0) {
                self.front.extend_from_slice(reply);
                self.advance();
                return self.leave();
            }
            let start = self.bytes.len();
            self.bytes.extend_from_slice(reply);
            self.ready_bytes += reply.len();
            *segment = Segment::Ready { start, end: self.bytes.len() };
        }
    }

    /// Replaces a reserved placeholder with the finished reply, as [`fill`](Self::fill) does. Avoids a copy if the reply is the next
    /// to be sent.
    pub(crate) fn fill_owned(&mut self, reply_index: ReplyIndex, mut reply: BytesMut) {
        if self.is_awaited(reply_index) && self.front.is_empty() {
            std::mem::swap(&mut self.front, &mut reply);
        }
        self.fill(reply_index, &reply);
    }

    /// Sends a part of the long reply at `reply_index`. All earlier replies must be ready. [`fill`](Self::fill) later adds the last
    /// part.
    pub(crate) fn extend(&mut self, reply_index: ReplyIndex, part: &[u8]) {
        debug_assert_eq!(reply_index.0, self.left, "nothing waits in front of it");
        if let Some(first @ (Segment::Waiting | Segment::Partial)) = self.segments.front_mut() {
            *first = Segment::Partial;
            self.front.extend_from_slice(part);
        }
    }

    /// Returns the current size of the queue, so that [`silence`](Self::silence) can later discard the reply that is added next.
    pub(crate) fn mark(&self) -> ReplyMark {
        ReplyMark {
            front_bytes: self.front.len(),
            bytes: self.bytes.len(),
            places: self.left + self.segments.len() as u64,
        }
    }

    /// Discards the one reply that was added or reserved since `mark` was taken. This implements CLIENT REPLY OFF and SKIP.
    pub(crate) fn silence(&mut self, mark: ReplyMark) {
        self.front.truncate(mark.front_bytes);
        let added = self.bytes.len() - mark.bytes;
        self.bytes.truncate(mark.bytes);
        self.ready_bytes -= added;
        let is_new = self.left + self.segments.len() as u64 > mark.places;
        match self.segments.back_mut() {
            Some(Segment::Ready { .. }) if is_new => drop(self.segments.pop_back()),
            Some(Segment::Ready { end, .. }) => *end -= added,
            Some(segment) if is_new => *segment = Segment::Unwanted,
            Some(_) | None => {}
        }
    }

    /// Moves all replies that can be sent now to the socket's output buffer.
    pub(crate) fn drain_into(&mut self, output: &mut BytesMut) {
        if self.front.is_empty() {
            return;
        }
        match output.is_empty() && self.front.len() > KEPT_BYTES_MAX {
            true => *output = std::mem::take(&mut self.front),
            // Copied, because the output is the worker's buffer and must not stay with a connection.
            false => output.extend_from_slice(&self.front),
        }
        self.front.clear();
        let kept_bytes_max =
            if self.segments.is_empty() { SPARE_BYTES_MAX } else { KEPT_BYTES_MAX };
        if self.front.capacity() > kept_bytes_max {
            self.front = BytesMut::new();
        }
    }

    /// Takes replies back from the socket's output buffer, so that they are sent together with later ones. They go before all replies
    /// in this queue.
    pub(crate) fn take_back(&mut self, output: &mut BytesMut) {
        // The two buffers are joined in `output` and copied back, because each has to stay with its owner.
        output.extend_from_slice(&self.front);
        self.front.clear();
        self.front.extend_from_slice(output);
        output.clear();
    }

    /// Returns whether the queue has buffers in which replies can wait.
    pub(crate) fn has_buffers(&self) -> bool {
        self.segments.capacity() > 0
    }

    /// Gives buffers to an empty queue.
    pub(crate) fn use_buffers(&mut self, buffers: ReplyBuffers) {
        debug_assert!(self.is_empty(), "replies would be lost with their buffers");
        ReplyBuffers { front: self.front, segments: self.segments, bytes: self.bytes } = buffers;
    }

    /// Takes the buffers from an empty queue. A buffer that has grown large is freed.
    pub(crate) fn take_buffers(&mut self) -> ReplyBuffers {
        debug_assert!(self.is_empty(), "replies would be lost with their buffers");
        if self.bytes.capacity() > SPARE_BYTES_MAX {
            self.bytes = BytesMut::new();
        }
        ReplyBuffers {
            front: std::mem::take(&mut self.front),
            segments: std::mem::take(&mut self.segments),
            bytes: std::mem::take(&mut self.bytes),
        }
    }

    /// Frees the spare memory of the buffers.
    pub(crate) fn shrink(&mut self) {
        if self.front.is_empty() {
            self.front = BytesMut::new();
        }
        if self.bytes.capacity() > 2 * self.ready_bytes {
            self.compact();
        }
    }

    /// Removes the first segment, whose reply has been moved to `front`.
    fn advance(&mut self) {
        self.segments.pop_front();
        self.left += 1;
    }

    /// Moves the ready replies that no longer wait for an earlier reply to `front`, the buffer of replies that can be sent now.
    fn leave(&mut self) {
        while let Some(&Segment::Ready { start, end }) = self.segments.front() {
            self.front.extend_from_slice(&self.bytes[start..end]);
            self.ready_bytes -= end - start;
            self.advance();
        }
        if self.bytes.len() > 2 * self.ready_bytes + DEAD_BYTES_MAX {
            self.compact();
        } else if self.segments.is_empty() {
            self.bytes.clear();
        }
    }

    /// Copies the replies that wait for an earlier reply into a new buffer. This frees the space of the replies that were already
    /// moved out.
    fn compact(&mut self) {
        let mut kept = BytesMut::with_capacity(self.ready_bytes);
        for segment in &mut self.segments {
            if let Segment::Ready { start, end } = segment {
                let at = kept.len();
                kept.extend_from_slice(&self.bytes[*start..*end]);
                (*start, *end) = (at, kept.len());
            }
        }
        self.bytes = kept;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drained(replies: &mut ReplyQueue) -> Vec<u8> {
        let mut output = BytesMut::new();
        replies.drain_into(&mut output);
        output.to_vec()
    }

    #[test]
    fn a_reply_may_leave_part_by_part_unless_nobody_wants_it() {
        let mut replies = ReplyQueue::default();
        let mark = replies.mark();
        let first = replies.reserve();
        replies.extend(first, b"1");
        replies.push(b"4");
        assert_eq!(drained(&mut replies), b"1");
        replies.extend(first, b"2");
        replies.fill(first, b"3");
        assert_eq!(drained(&mut replies), b"234");
        let unwanted = replies.reserve();
        replies.silence(mark);
        replies.extend(unwanted, b"5");
        replies.fill(unwanted, b"6");
        assert_eq!(drained(&mut replies), b"");
    }

    #[test]
    fn replies_leave_in_the_order_of_their_requests() {
        let mut replies = ReplyQueue::default();
        let first = replies.reserve();
        replies.push(b"2");
        replies.push(b"3");
        let fourth = replies.reserve();
        replies.push(b"");
        replies.push(b"5");
        replies.fill(fourth, b"4");
        assert_eq!(drained(&mut replies), b"");
        assert_eq!(replies.ready_bytes(), 4);
        replies.fill(first, b"1");
        assert_eq!(replies.ready_bytes(), 5);
        assert!(!replies.is_empty(), "they are still to be taken");
        replies.push(b"6");
        assert_eq!(drained(&mut replies), b"123456");
        assert!(replies.is_empty());
        assert_eq!(replies.ready_bytes(), 0);
    }

    #[test]
    fn places_stay_right_after_earlier_ones_have_left() {
        let mut replies = ReplyQueue::default();
        let first = replies.reserve();
        let second = replies.reserve();
        replies.fill(first, b"1");
        assert_eq!(drained(&mut replies), b"1");
        let third = replies.reserve();
        replies.fill(third, b"3");
        replies.fill(second, b"2");
        let mut output = BytesMut::from("before");
        replies.drain_into(&mut output);
        assert_eq!(&output[..], b"before23");
    }

    #[test]
    fn the_buffer_of_the_output_stays_where_it_is() {
        let mut replies = ReplyQueue::default();
        let mut output = BytesMut::with_capacity(1000);
        replies.drain_into(&mut output);
        assert_eq!(output.capacity(), 1000, "nothing to take");
        let first = replies.reserve();
        replies.fill(first, b"1");
        replies.drain_into(&mut output);
        assert_eq!(output.capacity(), 1000);
    }

    #[test]
    fn a_reply_that_is_not_wanted_is_left_out_wherever_it_was_or_will_be() {
        let mut replies = ReplyQueue::default();
        let quietly = |replies: &mut ReplyQueue, add: fn(&mut ReplyQueue) -> Option<ReplyIndex>| {
            let mark = replies.mark();
            let reply_index = add(replies);
            replies.silence(mark);
            reply_index
        };
        replies.push(b"1");
        quietly(&mut replies, |replies| {
            replies.push(b"x");
            None
        });
        let unwanted = quietly(&mut replies, |replies| Some(replies.reserve()));
        quietly(&mut replies, |replies| {
            replies.push(b"x");
            None
        });
        let second = replies.reserve();
        replies.push(b"3");
        quietly(&mut replies, |replies| {
            replies.push(b"x");
            None
        });
        replies.push(b"4");
        let last = quietly(&mut replies, |replies| Some(replies.reserve()));
        replies.push(b"5");
        replies.fill(last.expect("a place"), b"x");
        replies.fill(second, b"2");
        assert_eq!(drained(&mut replies), b"1");
        replies.fill(unwanted.expect("a place"), b"x");
        assert_eq!(drained(&mut replies), b"2345");
        assert!(replies.is_empty() && replies.ready_bytes() == 0);
    }

    #[test]
    fn what_stands_behind_a_reply_that_is_still_to_come_is_not_sent_yet() {
        let mut replies = ReplyQueue::default();
        let first = replies.reserve();
        replies.push(&[b'x'; 10_000]);
        assert_eq!((replies.front_bytes(), replies.ready_bytes()), (0, 10_000));
        replies.fill(first, b"1");
        assert_eq!((replies.front_bytes(), replies.ready_bytes()), (10_001, 10_001));
        drained(&mut replies);
        assert!(replies.take_buffers().memory_bytes() < 1000, "large buffers are freed");
        assert_eq!(replies.memory_bytes(), 0, "an idle connection keeps nothing");
    }

    #[test]
    fn replies_that_have_left_take_no_memory_while_others_wait() {
        let mut replies = ReplyQueue::default();
        let reply = vec![b'x'; 100_000];
        let mut oldest = replies.reserve();
        for round in 0..1000 {
            replies.push(format!("{round};").as_bytes());
            let next = replies.reserve();
            replies.fill(oldest, &reply);
            let left = drained(&mut replies);
            assert_eq!(&left[..reply.len()], &reply[..]);
            assert_eq!(&left[reply.len()..], format!("{round};").as_bytes());
            replies.push(&reply);
            let after = replies.reserve();
            replies.fill(next, b"");
            assert_eq!(drained(&mut replies), reply);
            oldest = after;
            assert!(replies.bytes.len() <= 2 * DEAD_BYTES_MAX, "{}", replies.bytes.len());
        }
    }
}
