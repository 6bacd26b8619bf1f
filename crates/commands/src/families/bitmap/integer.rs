//! The integers that BITFIELD finds in a string: of any number of bits, at any bit.

use std::ops::RangeInclusive;

use annulet_resp::parse_integer;

/// An integer type, such as `u8` or `i64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IntegerType {
    is_signed: bool,
    /// 1 to 64; at most 63 without a sign.
    bits: u32,
}

/// What becomes of a value that an integer type cannot hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overflow {
    /// Its lowest bits are kept.
    Wrap,
    /// It becomes the nearest value that fits.
    Saturate,
    /// Nothing is written.
    Fail,
}

impl IntegerType {
    /// Reads a type. Returns `None` if it is none.
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        let (sign, bits) = word.split_first()?;
        let bits = parse_integer(bits)?;
        match (sign, bits) {
            (b'i', 1..=64) | (b'u', 1..=63) => {
                Some(Self { is_signed: *sign == b'i', bits: bits as u32 })
            }
            _ => None,
        }
    }

    /// Returns the number of bits.
    pub(super) fn bits(self) -> usize {
        self.bits as usize
    }

    /// Returns the integer at a bit of the string. Bits after its end are 0.
    pub(super) fn read(self, value: &[u8], offset: usize) -> i64 {
        let window = window(value, offset) << (offset % 8);
        if self.is_signed {
            (window as i128 >> (128 - self.bits)) as i64
        } else {
            (window >> (128 - self.bits)) as i64
        }
    }

    /// Returns the bytes of the string from the integer's first to its last, with another integer there.
    pub(super) fn bytes_with(self, value: &[u8], offset: usize, integer: i64) -> Vec<u8> {
        let shift = 128 - self.bits - (offset % 8) as u32;
        let mask = (u128::MAX >> (128 - self.bits)) << shift;
        let new = ((integer as u128) << shift) & mask;
        let bytes = (offset % 8 + self.bits()).div_ceil(8);
        (window(value, offset) & !mask | new).to_be_bytes()[..bytes].to_vec()
    }

    /// Returns the value of an argument. A negative one is a large number for a type without a sign.
    pub(super) fn of_argument(self, number: i64) -> i128 {
        if self.is_signed { number.into() } else { (number as u64).into() }
    }

    /// Makes a value fit. Returns `None` if it does not and must fail.
    pub(super) fn fit(self, value: i128, overflow: Overflow) -> Option<i64> {
        let range = self.range();
        let fitting = match overflow {
            _ if range.contains(&value) => value,
            Overflow::Wrap if self.is_signed => value << (128 - self.bits) >> (128 - self.bits),
            Overflow::Wrap => value & *range.end(),
            Overflow::Saturate => value.clamp(*range.start(), *range.end()),
            Overflow::Fail => return None,
        };
        Some(fitting as i64)
    }

    fn range(self) -> RangeInclusive<i128> {
        if self.is_signed {
            -(1 << (self.bits - 1))..=(1 << (self.bits - 1)) - 1
        } else {
            0..=(1 << self.bits) - 1
        }
    }
}

/// Returns the 16 bytes of the string from the one with this bit on, as one number.
fn window(value: &[u8], offset: usize) -> u128 {
    let mut window = [0; 16];
    let bytes = value.get(offset / 8..).unwrap_or_default();
    let length = bytes.len().min(window.len());
    window[..length].copy_from_slice(&bytes[..length]);
    u128::from_be_bytes(window)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_have_a_sign_and_a_number_of_bits() {
        for word in ["i1", "i64", "u1", "u63"] {
            assert!(IntegerType::parse(word.as_bytes()).is_some(), "{word}");
        }
        for word in ["", "i", "u0", "u64", "i65", "i-1", "x8", "U8", "u08", "u+8"] {
            assert_eq!(IntegerType::parse(word.as_bytes()), None, "{word}");
        }
    }

    #[test]
    fn what_is_written_at_any_bit_is_read_there_and_changes_no_other_bit() {
        for name in ["u1", "i1", "u7", "i8", "u33", "i57", "u63", "i64"] {
            let kind = IntegerType::parse(name.as_bytes()).unwrap();
            for offset in 0..24 {
                let number = kind.fit(0x5a5a_1234_dead_beef, Overflow::Wrap).unwrap();
                for before in [[0_u8; 12], [0xff; 12]] {
                    let mut value = before;
                    let bytes = kind.bytes_with(&value, offset, number);
                    value[offset / 8..][..bytes.len()].copy_from_slice(&bytes);
                    assert_eq!(kind.read(&value, offset), number, "{name} {offset}");
                    let old = kind.read(&before, offset);
                    let bytes = kind.bytes_with(&value, offset, old);
                    value[offset / 8..][..bytes.len()].copy_from_slice(&bytes);
                    assert_eq!(value, before, "{name} {offset}");
                }
            }
        }
    }

    #[test]
    fn values_that_do_not_fit_wrap_saturate_or_fail() {
        let fits = |name: &str, value: i128| {
            let kind = IntegerType::parse(name.as_bytes()).unwrap();
            [Overflow::Wrap, Overflow::Saturate, Overflow::Fail].map(|how| kind.fit(value, how))
        };
        assert_eq!(fits("u8", 255), [Some(255); 3]);
        assert_eq!(fits("u8", 257), [Some(1), Some(255), None]);
        assert_eq!(fits("u8", -1), [Some(255), Some(0), None]);
        assert_eq!(fits("i8", 128), [Some(-128), Some(127), None]);
        assert_eq!(fits("i8", -129), [Some(127), Some(-128), None]);
        assert_eq!(fits("i64", 1 << 63), [Some(i64::MIN), Some(i64::MAX), None]);
    }
}
