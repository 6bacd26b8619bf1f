//! The ordered reply queue of one connection: replies leave in the order of their requests, whenever they are ready.

use std::collections::VecDeque;

use bytes::BytesMut;

/// Memory that stays allocated while no reply waits, in bytes.
const KEPT_BYTES_MAX: usize = 64 * 1024;
/// Memory that an idle connection keeps, in bytes.
const RESTING_BYTES_MAX: usize = 1024;
const KEPT_SEGMENTS_MAX: usize = 32;
/// Replies that were sent may take this much memory before the others are moved together, in bytes.
const DEAD_BYTES_MAX: usize = 1024 * 1024;

/// The place of the reply to one request in the queue. Later requests have greater places.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplyIndex(u64);

impl ReplyIndex {
    pub(crate) fn get(self) -> u64 {
        self.0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Segment {
    /// Consecutive replies: their range in `bytes`.
    Ready { start: usize, end: usize },
    /// A reply that is not ready.
    Waiting,
    /// A reply of which only a part was sent.
    Partial,
    /// A reply that is not ready and that the client does not want.
    Unwanted,
}

/// The state of the queue at some moment: see [`ReplyQueue::silence`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReplyMark {
    front_bytes: usize,
    bytes: usize,
    places: u64,
}

/// Replies that wait for an earlier one.
///
/// Invariants
/// - `segments` is empty or begins with a reply that is not ready: ready ones before it are in `front`
/// - places count segments: the first segment has the place `left`
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    /// Replies that can be sent.
    front: BytesMut,
    segments: VecDeque<Segment>,
    /// The number of segments that were removed.
    left: u64,
    /// Replies that wait for an earlier one, in the order in which they became ready.
    bytes: BytesMut,
    /// Total length of the replies in `segments`.
    ready_bytes: usize,
    /// Total length of the replies that are [held](super::held_replies) for reserved places.
    held_bytes: usize,
}

impl ReplyQueue {
    /// Whether no reply is queued, so that the next one may go straight to the output.
    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty() && self.front.is_empty()
    }

    /// Returns the bytes of ready and held replies that have not been taken.
    pub(crate) fn ready_bytes(&self) -> usize {
        self.front.len() + self.ready_bytes + self.held_bytes
    }

    pub(crate) fn set_held_bytes(&mut self, bytes: usize) {
        self.held_bytes = bytes;
    }

    /// Returns the place before which all replies are ready.
    pub(crate) fn first_missing(&self) -> ReplyIndex {
        ReplyIndex(self.left)
    }

    /// Returns the place of the last reply that is not ready.
    pub(crate) fn last_missing(&self) -> Option<ReplyIndex> {
        let index = self.segments.iter().rposition(|it| !matches!(it, Segment::Ready { .. }))?;
        Some(ReplyIndex(self.left + index as u64))
    }

    /// Returns whether the next reply was sent [in part](Self::extend).
    pub(crate) fn has_partial_reply(&self) -> bool {
        self.segments.front() == Some(&Segment::Partial)
    }

    /// Returns the bytes of memory that the queue takes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.front.capacity() + self.bytes.capacity()
    }

    /// Returns the bytes of replies that can be sent now.
    pub(crate) fn front_bytes(&self) -> usize {
        self.front.len()
    }

    /// Returns whether no earlier reply is missing before the one at `reply_index`.
    pub(crate) fn is_next(&self, reply_index: ReplyIndex) -> bool {
        reply_index.0 == self.left
    }

    /// Appends a ready reply.
    #[cfg(test)]
    pub(crate) fn push(&mut self, reply: &[u8]) {
        self.push_with(|out| out.extend_from_slice(reply));
    }

    /// Appends the reply that `write` writes. Does nothing when it writes nothing.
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

    /// Sends what `write` writes before the replies that are not ready. None of them may have been sent in part.
    pub(crate) fn pass_with(&mut self, write: impl FnOnce(&mut BytesMut)) {
        write(&mut self.front);
    }

    /// Reserves the place of a reply that comes later.
    pub(crate) fn reserve(&mut self) -> ReplyIndex {
        self.segments.push_back(Segment::Waiting);
        ReplyIndex(self.left + self.segments.len() as u64 - 1)
    }

    /// Sets the reply of a reserved place.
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
                self.advance(1);
                return self.leave();
            }
            let start = self.bytes.len();
            self.bytes.extend_from_slice(reply);
            self.ready_bytes += reply.len();
            *segment = Segment::Ready { start, end: self.bytes.len() };
        }
    }

    /// Like [`fill`](Self::fill), but without a copy if the reply is the next to be sent.
    pub(crate) fn fill_owned(&mut self, reply_index: ReplyIndex, mut reply: BytesMut) {
        if self.is_next(reply_index)
            && self.front.is_empty()
            && self.segments.front() == Some(&Segment::Waiting)
        {
            std::mem::swap(&mut self.front, &mut reply);
        }
        self.fill(reply_index, &reply);
    }

    /// Appends a part of the reply at `reply_index`, which must be the first in the queue; [`fill`](Self::fill) adds the
    /// rest.
    pub(crate) fn extend(&mut self, reply_index: ReplyIndex, part: &[u8]) {
        debug_assert_eq!(reply_index.0, self.left, "nothing waits in front of it");
        if let Some(first @ (Segment::Waiting | Segment::Partial)) = self.segments.front_mut() {
            *first = Segment::Partial;
            self.front.extend_from_slice(part);
        }
    }

    /// Returns the present state of the queue.
    pub(crate) fn mark(&self) -> ReplyMark {
        ReplyMark {
            front_bytes: self.front.len(),
            bytes: self.bytes.len(),
            places: self.left + self.segments.len() as u64,
        }
    }

    /// Discards the one reply that was added, or reserved, since `mark`.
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

    /// Moves all replies that can be sent to the output.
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
        if self.segments.is_empty() || self.front.capacity() > KEPT_BYTES_MAX {
            self.front = BytesMut::new();
        }
    }

    /// Frees the memory that many or long replies took, when no reply waits.
    pub(crate) fn rest(&mut self) {
        if !self.segments.is_empty() {
            return;
        }
        self.segments.shrink_to(KEPT_SEGMENTS_MAX);
        if self.bytes.capacity() > RESTING_BYTES_MAX {
            self.bytes = BytesMut::new();
        }
    }

    fn advance(&mut self, segments: usize) {
        self.segments.drain(..segments);
        self.left += segments as u64;
    }

    /// Moves replies to the front that do not wait for an earlier one any more.
    fn leave(&mut self) {
        let mut count = 0;
        for segment in &self.segments {
            let Segment::Ready { start, end } = *segment else { break };
            self.front.extend_from_slice(&self.bytes[start..end]);
            self.ready_bytes -= end - start;
            count += 1;
        }
        self.advance(count);
        if self.segments.is_empty() {
            self.bytes.clear();
        } else if self.bytes.len() > 2 * self.ready_bytes + DEAD_BYTES_MAX {
            self.compact();
        }
    }

    /// Removes the bytes of replies that were sent.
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
        assert_eq!(replies.front.capacity(), 0, "and nothing is kept when nothing waits");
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
        replies.rest();
        assert_eq!(replies.bytes.capacity(), 0, "an idle connection keeps nothing of it");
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
