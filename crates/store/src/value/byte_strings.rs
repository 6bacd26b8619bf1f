//! Member names in an edit.

use crate::primitives::varint::{ByteReader, put_bytes};

/// An iterator over byte strings, given as a slice or encoded.
#[derive(Clone, Copy, Debug)]
pub enum ByteStrings<'a> {
    /// Arguments of a request.
    Given(&'a [&'a [u8]]),
    /// The encoded form in an edit: each string after its length.
    Encoded(&'a [u8]),
}

impl<'a> ByteStrings<'a> {
    /// Returns whether no string is left.
    pub fn is_empty(&self) -> bool {
        match self {
            ByteStrings::Given(strings) => strings.is_empty(),
            ByteStrings::Encoded(bytes) => bytes.is_empty(),
        }
    }

    /// Appends the encoding of the remaining strings to `out`.
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        self.for_each(|string| put_bytes(out, string));
    }

    /// Decodes strings that [`encode`](Self::encode) has written, up to the end of `bytes`.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<ByteStrings<'a>> {
        let mut reader = ByteReader(bytes);
        while !reader.0.is_empty() {
            reader.bytes()?;
        }
        Some(ByteStrings::Encoded(bytes))
    }
}

impl<'a> Iterator for ByteStrings<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        match self {
            ByteStrings::Given(strings) => {
                let (first, rest) = strings.split_first()?;
                *strings = rest;
                Some(first)
            }
            ByteStrings::Encoded(bytes) => {
                let mut reader = ByteReader(bytes);
                let string = reader.bytes()?;
                *bytes = reader.0;
                Some(string)
            }
        }
    }
}
