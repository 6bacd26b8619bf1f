//! Large values that go out between the bytes of an output buffer, shared instead of copied into it.

use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;

/// Shortest value that is attached, in bytes. Copying a shorter one costs less than sending one more piece.
const ATTACHED_BYTES_MIN: usize = 16 << 10;

/// A part of a value, or all of it, and where in the output it belongs.
#[derive(Debug)]
pub struct Attachment {
    /// How many bytes of the output buffer are sent before it.
    pub position: usize,
    /// The bytes, which the store may hold as well.
    pub value: Arc<Vec<u8>>,
    /// The range of `value` that is sent.
    pub range: Range<usize>,
}

/// The values that are sent between the bytes of one output buffer.
///
/// Invariant: positions are in ascending order.
#[derive(Debug, Default)]
pub struct Attachments {
    parts: Vec<Attachment>,
    bytes: usize,
}

impl Attachments {
    /// Returns whether a value is large enough to be attached.
    #[inline]
    pub fn is_worth(length: usize) -> bool {
        length >= ATTACHED_BYTES_MIN
    }

    /// Returns the total length of the values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether there is nothing between the bytes of the output.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Takes all values, in order.
    pub fn take(&mut self) -> Vec<Attachment> {
        self.bytes = 0;
        std::mem::take(&mut self.parts)
    }

    /// Removes the values behind the first `position` bytes of the output.
    pub fn truncate(&mut self, position: usize) {
        while let Some(last) = self.parts.pop_if(|part| part.position > position) {
            self.bytes -= last.range.len();
        }
    }

    /// Takes the values behind the first `position` bytes of the output.
    pub fn split_off(&mut self, position: usize) -> Attachments {
        let parts = self.parts.split_off(self.parts.partition_point(|it| it.position <= position));
        let bytes = parts.iter().map(|part| part.range.len()).sum();
        self.bytes -= bytes;
        Attachments { parts, bytes }
    }

    /// Returns whether a value lies behind the first `position` bytes of the output.
    pub fn has_any_after(&self, position: usize) -> bool {
        self.parts.last().is_some_and(|part| part.position > position)
    }

    /// Returns the length of the values behind the first `position` bytes of the output.
    pub fn bytes_after(&self, position: usize) -> usize {
        self.parts
            .iter()
            .rev()
            .take_while(|part| part.position > position)
            .map(|part| part.range.len())
            .sum()
    }

    /// Copies the values into `output`, each to its position. All positions are behind the first `start` bytes.
    pub fn copy_into(&mut self, output: &mut BytesMut, start: usize) {
        let between = output[start..].to_vec();
        output.truncate(start);
        output.reserve(between.len() + self.bytes);
        let mut from = 0;
        for Attachment { position, value, range } in self.take() {
            output.extend_from_slice(&between[from..position - start]);
            output.extend_from_slice(&value[range]);
            from = position - start;
        }
        output.extend_from_slice(&between[from..]);
    }

    pub(crate) fn push(&mut self, position: usize, value: Arc<Vec<u8>>, range: Range<usize>) {
        debug_assert!(self.parts.last().is_none_or(|last| last.position <= position));
        self.bytes += range.len();
        self.parts.push(Attachment { position, value, range });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Reply, Version};

    #[test]
    fn values_are_copied_to_where_they_belong() {
        let value = |byte: u8| Arc::new(vec![byte; ATTACHED_BYTES_MIN]);
        let write = |reply: &mut Reply<'_>| {
            reply.array(3);
            reply.shared_bulk(&value(b'a'));
            reply.bulk(b"between");
            reply.shared_bulk(&value(b'b'));
        };
        let mut copied = BytesMut::from("before");
        let mut attached = Attachments::default();
        write(&mut Reply::attaching(&mut copied, &mut attached, Version::Resp2));
        attached.copy_into(&mut copied, 6);
        let mut expected = BytesMut::from("before");
        write(&mut Reply::new(&mut expected, Version::Resp2));
        assert_eq!(copied, expected);
        assert!(attached.is_empty() && attached.bytes() == 0);
    }
}
