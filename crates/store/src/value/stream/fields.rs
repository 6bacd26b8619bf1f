//! The fields of a stream entry: names with values, in the client's order. Names may repeat.

use std::fmt;

use crate::primitives::varint::ByteReader;

/// An iterator over the fields of an entry in a request, an edit or a page.
#[derive(Clone, Copy)]
pub struct StreamFields<'a> {
    len: usize,
    source: FieldStorage<'a>,
}

/// Where names and values are stored.
#[derive(Clone, Copy)]
enum FieldStorage<'a> {
    /// A slice: name, value, name, value...
    Given(&'a [&'a [u8]]),
    /// Encoded: name, value, name, value...
    Pairs(ByteReader<'a>),
    /// Encoded: the names of the page, and the values of one of its entries.
    Apart { names: ByteReader<'a>, values: ByteReader<'a> },
}

impl<'a> StreamFields<'a> {
    /// Makes fields from the arguments of a request: name, value, name, value... Ignores a last name without a value.
    pub fn given(names_and_values: &'a [&'a [u8]]) -> Self {
        Self { len: names_and_values.len() / 2, source: FieldStorage::Given(names_and_values) }
    }

    /// Makes fields from `len` encoded pairs.
    pub(super) fn pairs(len: usize, pairs: ByteReader<'a>) -> Self {
        Self { len, source: FieldStorage::Pairs(pairs) }
    }

    /// Makes fields from `len` encoded values, with their names stored separately.
    pub(super) fn apart(len: usize, names: ByteReader<'a>, values: ByteReader<'a>) -> Self {
        Self { len, source: FieldStorage::Apart { names, values } }
    }

    /// Returns the number of fields.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

/// Yields the names of the fields with their values.
impl<'a> Iterator for StreamFields<'a> {
    type Item = (&'a [u8], &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.len = self.len.checked_sub(1)?;
        match &mut self.source {
            FieldStorage::Given(rest) => {
                let ([name, value], others) = rest.split_first_chunk()?;
                *rest = others;
                Some((name, value))
            }
            FieldStorage::Pairs(pairs) => Some((pairs.bytes()?, pairs.bytes()?)),
            FieldStorage::Apart { names, values } => Some((names.bytes()?, values.bytes()?)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, Some(self.len))
    }
}

impl PartialEq for StreamFields<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && Iterator::eq(*self, *other)
    }
}

impl fmt::Debug for StreamFields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |(name, value): (&[u8], &[u8])| {
            (name.escape_ascii().to_string(), value.escape_ascii().to_string())
        };
        f.debug_map().entries((*self).map(text)).finish()
    }
}
