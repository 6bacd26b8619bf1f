//! Variable-length integers (LEB128: seven bits per byte, the lowest first) and length-prefixed byte strings.

use crate::primitives::UnixMillis;

/// Appends a number.
#[inline]
pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Returns the number of bytes that [`put_number`] writes.
pub(crate) const fn number_bytes(number: u64) -> usize {
    match number {
        0 => 1,
        _ => number.ilog2() as usize / 7 + 1,
    }
}

/// Appends a byte string.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Appends a length or a position.
pub(crate) fn put_length(out: &mut Vec<u8>, length: usize) {
    put_number(out, length as u64);
}

/// Appends a deadline in eight bytes.
pub(crate) fn put_deadline(out: &mut Vec<u8>, deadline: UnixMillis) {
    out.extend_from_slice(&deadline.0.to_le_bytes());
}

/// Reads what the functions of this module have written. Every method returns `None` for invalid bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteReader<'a>(pub &'a [u8]);

impl<'a> ByteReader<'a> {
    #[inline]
    pub(crate) fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.0.split_first()?;
        self.0 = rest;
        Some(*first)
    }

    /// Reads a number.
    #[inline]
    pub fn number(&mut self) -> Option<u64> {
        match self.byte()? {
            byte if byte < 0x80 => Some(byte.into()),
            byte => self.long_number(byte),
        }
    }

    /// Reads the rest of a number whose first byte has been read. Refuses padding with zeros.
    fn long_number(&mut self, first: u8) -> Option<u64> {
        let mut number = u64::from(first & 0x7f);
        for shift in (7..u64::BITS).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if bits.leading_zeros() < shift {
                return None;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return (byte != 0).then_some(number);
            }
        }
        None
    }

    /// Reads the next `length` bytes.
    #[inline]
    pub(crate) fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Reads a length, and a byte string of that length.
    #[inline]
    pub fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = self.number()?;
        self.take(length)
    }

    /// Reads a length or a position. It is below 2^63, so the sum of two does not overflow.
    pub(crate) fn length(&mut self) -> Option<usize> {
        isize::try_from(self.number()?).ok().map(isize::cast_unsigned)
    }

    pub(crate) fn deadline(&mut self) -> Option<UnixMillis> {
        Some(UnixMillis(u64::from_le_bytes(self.array()?)))
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N as u64)?.try_into().ok()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_read_as_it_was_written() {
        let powers = (0..64).map(|bit| 1_u64 << bit);
        for number in powers.flat_map(|power| [power - 1, power, power + 1]).chain([u64::MAX]) {
            let mut out = Vec::new();
            put_number(&mut out, number);
            assert_eq!(out.len(), number_bytes(number), "{number}");
            let mut reader = ByteReader(&out);
            assert_eq!(reader.number(), Some(number));
            assert!(reader.0.is_empty());
        }
    }

    #[test]
    fn a_number_of_more_than_64_bits_is_refused() {
        assert_eq!(ByteReader(&[0xff; 20]).number(), None);
        assert_eq!(
            ByteReader(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2]).number(),
            None
        );
        assert_eq!(ByteReader(&[0x80]).number(), None);
    }
}
