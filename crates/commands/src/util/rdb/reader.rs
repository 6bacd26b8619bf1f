//! Reads numbers and strings from a payload. Everything returns `None` when the bytes end too early or make no sense.

use std::borrow::Cow;

use super::size_limit::SizeLimit;

/// The most bytes that one byte of LZF stands for: a copy of 264 bytes takes three.
const LZF_RATIO_MAX: usize = 88;
/// Length of the longest string value in bytes.
pub(super) const STRING_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The rest of a payload.
pub(super) struct PayloadReader<'a> {
    pub(super) rest: &'a [u8],
}

impl<'a> PayloadReader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(count)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }

    pub(super) fn byte(&mut self) -> Option<u8> {
        Some(self.array::<1>()?[0])
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a length or another number of variable size.
    pub(super) fn number(&mut self) -> Option<u64> {
        match self.length()? {
            LengthEncoding::Number(number) => Some(number),
            LengthEncoding::Special(_) => None,
        }
    }

    /// Reads how many elements follow. Each takes at least one byte.
    pub(super) fn count(&mut self) -> Option<usize> {
        let count = usize::try_from(self.number()?).ok()?;
        (count <= self.rest.len()).then_some(count)
    }

    pub(super) fn string(&mut self, limit: &SizeLimit) -> Option<Cow<'a, [u8]>> {
        let integer = |number: i64| Some(Cow::Owned(number.to_string().into_bytes()));
        match self.length()? {
            LengthEncoding::Number(length) => self.take(length.try_into().ok()?).map(Cow::Borrowed),
            LengthEncoding::Special(0) => integer(i8::from_le_bytes(self.array()?).into()),
            LengthEncoding::Special(1) => integer(i16::from_le_bytes(self.array()?).into()),
            LengthEncoding::Special(2) => integer(i32::from_le_bytes(self.array()?).into()),
            LengthEncoding::Special(3) => {
                let packed = usize::try_from(self.number()?).ok()?;
                let length = usize::try_from(self.number()?).ok()?;
                let packed = self.take(packed)?;
                if length > STRING_BYTES_MAX.min(packed.len().saturating_mul(LZF_RATIO_MAX)) {
                    return None;
                }
                limit.count_decompressed(length)?;
                let unpacked = lzf::decompress(packed, length).ok()?;
                (unpacked.len() == length).then_some(Cow::Owned(unpacked))
            }
            LengthEncoding::Special(_) => None,
        }
    }

    /// Reads the header of a string, and returns its length after decompression. An integer counts as 0.
    pub(super) fn string_length(&mut self) -> Option<u64> {
        let length = match self.length()? {
            LengthEncoding::Number(length) => length,
            LengthEncoding::Special(3) => self.number().and_then(|_| self.number())?,
            LengthEncoding::Special(_) => 0,
        };
        (length <= STRING_BYTES_MAX as u64).then_some(length)
    }

    fn length(&mut self) -> Option<LengthEncoding> {
        let first = self.byte()?;
        let low = first & 0x3f;
        Some(match first >> 6 {
            0 => LengthEncoding::Number(low.into()),
            1 => LengthEncoding::Number(u64::from(low) << 8 | u64::from(self.byte()?)),
            2 if first == 0x80 => LengthEncoding::Number(u32::from_be_bytes(self.array()?).into()),
            2 if first == 0x81 => LengthEncoding::Number(u64::from_be_bytes(self.array()?)),
            3 => LengthEncoding::Special(low),
            _ => return None,
        })
    }
}

enum LengthEncoding {
    Number(u64),
    /// A string that is stored in another way.
    Special(u8),
}
