//! Lists of ids and of deliveries in an edit: a slice given by a command, or encoded bytes.
//!
//! ```text
//! ids         = [number of ids]([ms - previous ms][seq])*
//! deliveries  = [number of deliveries]([ms - previous ms][seq][time - previous time][count])*
//! ```
//!
//! Differences wrap around. Their sign is in the lowest bit.

use super::StreamId;
use crate::primitives::UnixMillis;
use crate::primitives::varint::{ByteReader, put_number};

/// A delivery of an entry to a consumer that has not acknowledged it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamDelivery {
    /// The entry's id.
    pub id: StreamId,
    /// When the entry was last delivered.
    pub time: UnixMillis,
    /// How often the entry was delivered. Stored up to `u32::MAX`.
    pub count: u64,
}

/// Ids, in any order.
pub type StreamIds<'a> = DeltaList<'a, StreamId>;

/// Deliveries, in any order.
pub type StreamDeliveries<'a> = DeltaList<'a, StreamDelivery>;

/// Items whose encoding holds the difference of each from the previous one.
#[derive(Clone, Copy, Debug)]
pub enum DeltaList<'a, T> {
    Given(&'a [T]),
    /// Number of items that are left, the previous item, and the encoded bytes.
    Packed(u64, T, ByteReader<'a>),
}

/// An item of a [`DeltaList`].
pub trait DeltaEncoded: Copy + Default {
    /// Appends the encoding of this item, relative to the previous one.
    fn put(self, before: Self, out: &mut Vec<u8>);
    /// Reads the item after `self`.
    fn following(self, bytes: &mut ByteReader<'_>) -> Option<Self>;
}

impl DeltaEncoded for StreamId {
    fn put(self, before: Self, out: &mut Vec<u8>) {
        put_difference(out, before.ms, self.ms);
        put_number(out, self.seq);
    }

    fn following(self, bytes: &mut ByteReader<'_>) -> Option<Self> {
        Some(Self::new(difference(bytes, self.ms)?, bytes.number()?))
    }
}

impl DeltaEncoded for StreamDelivery {
    fn put(self, before: Self, out: &mut Vec<u8>) {
        self.id.put(before.id, out);
        put_difference(out, before.time.0, self.time.0);
        put_number(out, self.count);
    }

    fn following(self, bytes: &mut ByteReader<'_>) -> Option<Self> {
        let id = self.id.following(bytes)?;
        let time = UnixMillis(difference(bytes, self.time.0)?);
        Some(Self { id, time, count: bytes.number()? })
    }
}

fn put_difference(out: &mut Vec<u8>, from: u64, to: u64) {
    let difference = to.wrapping_sub(from).cast_signed();
    put_number(out, ((difference << 1) ^ (difference >> 63)).cast_unsigned());
}

fn difference(bytes: &mut ByteReader<'_>, from: u64) -> Option<u64> {
    let number = bytes.number()?;
    Some(from.wrapping_add((number >> 1) ^ (number & 1).wrapping_neg()))
}

impl<'a, T: DeltaEncoded> DeltaList<'a, T> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let len = match self {
            Self::Given(items) => items.len() as u64,
            Self::Packed(len, ..) => len,
        };
        put_number(out, len);
        let mut before = T::default();
        for item in self {
            item.put(before, out);
            before = item;
        }
    }

    /// Reads a list. Returns `None` for invalid bytes.
    pub(super) fn decode(bytes: &mut ByteReader<'a>) -> Option<Self> {
        let len = bytes.number()?;
        let list = Self::Packed(len, T::default(), *bytes);
        let mut item = T::default();
        for _ in 0..len {
            item = item.following(bytes)?;
        }
        Some(list)
    }
}

impl<T: DeltaEncoded> Iterator for DeltaList<'_, T> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        match self {
            Self::Given(items) => {
                let (first, rest) = items.split_first()?;
                *items = rest;
                Some(*first)
            }
            Self::Packed(len, before, bytes) => {
                *len = len.checked_sub(1)?;
                *before = before.following(bytes)?;
                Some(*before)
            }
        }
    }
}

impl<T: DeltaEncoded + PartialEq> PartialEq for DeltaList<'_, T> {
    fn eq(&self, other: &Self) -> bool {
        Iterator::eq(*self, *other)
    }
}
