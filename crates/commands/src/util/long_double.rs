//! The 80-bit extended double, in which Redis adds floats: INCRBYFLOAT has to give the same digits.
//!
//! Everything is exact and then rounded once, half to even: reading a decimal, adding, and writing 17 decimals.

use std::fmt;

use num_bigint::BigUint;

use crate::util::c_string::split_sign;

/// A number of 64 significant bits, or an infinity of either sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LongDouble {
    Infinite,
    /// `mantissa` times two to the power of `exponent`, negated when `negative`.
    Finite {
        negative: bool,
        mantissa: u64,
        exponent: i32,
    },
}

const MANTISSA_BITS: i32 = u64::BITS as i32;
/// The weight of the last bit of the smallest numbers.
const EXPONENT_MIN: i32 = -16445;
/// Every number is below two to the power of this.
const MAGNITUDE_BITS_MAX: i32 = 16384;
/// Numbers with this many digits before the point are above the largest one.
const DECIMAL_DIGITS_MAX: i64 = 4933;
/// Numbers with this many zeros after the point are below half of the smallest one.
const DECIMAL_ZEROS_MAX: i64 = 4951;
/// Longer texts are no numbers, as in Redis.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// How many decimals are written at most. The scaled mantissa fits 128 bits.
const DECIMALS: u32 = 17;

impl LongDouble {
    pub(crate) const ZERO: Self = Self::Finite { negative: false, mantissa: 0, exponent: 0 };

    /// Reads a number as C does: decimal, hexadecimal (`0x1.8p3`) or `inf`, with nothing before or after it. `None` for other
    /// texts, and for numbers that round to zero or infinity without being either.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (negative, text) = split_sign(text);
        if text.eq_ignore_ascii_case(b"inf") || text.eq_ignore_ascii_case(b"infinity") {
            return Some(Self::Infinite);
        }
        match text {
            [b'0', b'x' | b'X', digits @ ..] => hexadecimal(negative, digits),
            _ => decimal(negative, text),
        }
    }

    pub(crate) fn is_zero(self) -> bool {
        matches!(self, Self::Finite { mantissa: 0, .. })
    }

    /// Returns the nearest double, which is infinite for numbers that are too large. The sign of an infinity is lost.
    pub(crate) fn to_double(self) -> f64 {
        let Self::Finite { negative, mantissa, exponent } = self else { return f64::INFINITY };
        // In two steps, as a power of two may be out of range where the product is not.
        let half = exponent / 2;
        let magnitude = mantissa as f64 * 2_f64.powi(half) * 2_f64.powi(exponent - half);
        if negative { -magnitude } else { magnitude }
    }

    /// Returns the sum; `None` when it is infinite or not a number.
    pub(crate) fn add(self, other: Self) -> Option<Self> {
        let left = NormalizedFloat::of(self)?;
        let right = NormalizedFloat::of(other)?;
        if left.bits == 0 || right.bits == 0 {
            return Some(if left.bits == 0 { other } else { self });
        }
        let (large, small) = if (left.exponent, left.bits) >= (right.exponent, right.bits) {
            (left, right)
        } else {
            (right, left)
        };
        let distance = (large.exponent - small.exponent) as u32;
        let shifted = small.bits.checked_shr(distance).unwrap_or(0);
        // Whether the sum is a little further from `large` than its bits say.
        let inexact = shifted.checked_shl(distance).unwrap_or(0) != small.bits;
        let bits = match large.negative == small.negative {
            true => large.bits + shifted,
            // What was cut off is taken away whole; the rest of it stands for the bits after the last.
            false => large.bits - shifted - u128::from(inexact),
        };
        round(large.negative, bits, large.exponent, inexact)
    }
}

/// A number with its first bit in a fixed place, so that exponents can be compared, and room for one carry.
struct NormalizedFloat {
    negative: bool,
    bits: u128,
    exponent: i32,
}

impl NormalizedFloat {
    fn of(number: LongDouble) -> Option<Self> {
        let LongDouble::Finite { negative, mantissa, exponent } = number else { return None };
        let bits = u128::from(mantissa);
        let shift = bits.leading_zeros().saturating_sub(1).min(u128::BITS - 2);
        Some(Self { negative, bits: bits << shift, exponent: exponent - shift as i32 })
    }
}

/// Returns the number nearest to `bits` times two to the power of `exponent`, half to even. `inexact`: the true number has more
/// bits after those, which must be 66 or more then. `None` when the number is too large.
fn round(negative: bool, bits: u128, exponent: i32, inexact: bool) -> Option<LongDouble> {
    let length = (u128::BITS - bits.leading_zeros()) as i32;
    debug_assert!(!inexact || length > MANTISSA_BITS + 1);
    let dropped = (length - MANTISSA_BITS).max(EXPONENT_MIN - exponent).max(0);
    let mut mantissa = bits.checked_shr(dropped as u32).unwrap_or(0) as u64;
    let mut exponent = exponent + dropped;
    if dropped > 0 && dropped <= u128::BITS as i32 {
        let half = 1 << (dropped - 1);
        let rest = bits & (half | (half - 1));
        if rest > half || rest == half && (inexact || mantissa % 2 == 1) {
            mantissa = mantissa.checked_add(1).unwrap_or_else(|| {
                exponent += 1;
                1 << (MANTISSA_BITS - 1)
            });
        }
    }
    let magnitude = MANTISSA_BITS - mantissa.leading_zeros() as i32 + exponent;
    let fits = mantissa == 0 || magnitude <= MAGNITUDE_BITS_MAX;
    fits.then_some(LongDouble::Finite { negative, mantissa, exponent })
}

/// Rounds like [`round`] a number that is not zero; `None` when the result is zero.
fn round_nonzero(negative: bool, bits: u128, exponent: i32, inexact: bool) -> Option<LongDouble> {
    let number = round(negative, bits, exponent, inexact)?;
    (!matches!(number, LongDouble::Finite { mantissa: 0, .. })).then_some(number)
}

/// `12.5e-3`, without its sign.
fn decimal(negative: bool, text: &[u8]) -> Option<LongDouble> {
    let (digits, scale, rest) = split_digits(text, u8::is_ascii_digit)?;
    let exponent = match rest {
        [] => 0,
        [b'e' | b'E', exponent @ ..] => signed(exponent)?,
        _ => return None,
    };
    let first = digits.iter().position(|digit| *digit != b'0').unwrap_or(digits.len());
    let digits = &digits[first..];
    if digits.is_empty() {
        return Some(LongDouble::Finite { negative, mantissa: 0, exponent: 0 });
    }
    let power = exponent.saturating_sub(scale);
    let magnitude = power.saturating_add(digits.len() as i64);
    if !(-DECIMAL_ZEROS_MAX..=DECIMAL_DIGITS_MAX).contains(&magnitude) {
        return None;
    }
    // Not beyond some thousands, as the text is short.
    let power = power as i32;
    let mut number = BigUint::parse_bytes(digits, 10)?;
    let (shift, inexact) = match power {
        0.. => {
            number *= BigUint::from(10_u8).pow(power as u32);
            (0, false)
        }
        // Divided by a power of five; the rest of the ten goes into the exponent.
        _ => {
            let divisor_bits = power.unsigned_abs() * 7 / 3 + 1;
            let shift = divisor_bits + u64::BITS + 8;
            let dividend = number << shift;
            let divisor = BigUint::from(5_u8).pow(power.unsigned_abs());
            number = &dividend / &divisor;
            (power - shift as i32, &number * divisor != dividend)
        }
    };
    let cut = number.bits().saturating_sub(u128::BITS.into());
    let lost = number.trailing_zeros().is_some_and(|zeros| zeros < cut);
    let bits = u128::try_from(number >> cut).ok()?;
    round_nonzero(negative, bits, shift + cut as i32, inexact || lost)
}

/// `1.8p3`, what follows `0x`. Of digits that do not fit, it only matters whether they are zero.
fn hexadecimal(negative: bool, text: &[u8]) -> Option<LongDouble> {
    let (digits, scale, rest) = split_digits(text, u8::is_ascii_hexdigit)?;
    let exponent = match rest {
        [] => 0,
        [b'p' | b'P', exponent @ ..] => signed(exponent)?,
        _ => return None,
    };
    let mut bits = 0_u128;
    let mut cut = 0_i64;
    let mut inexact = false;
    for digit in &digits {
        let digit = char::from(*digit).to_digit(16)?;
        if bits.leading_zeros() >= u64::BITS / 2 {
            bits = bits << 4 | u128::from(digit);
        } else {
            cut += 4;
            inexact |= digit != 0;
        }
    }
    if bits == 0 {
        return Some(LongDouble::Finite { negative, mantissa: 0, exponent: 0 });
    }
    let far = i64::from(MAGNITUDE_BITS_MAX) * 4;
    let exponent = exponent.saturating_sub(4 * scale).saturating_add(cut).clamp(-far, far);
    round_nonzero(negative, bits, exponent as i32, inexact)
}

/// Splits a text into the digits before and after a point together, the number of those after it, and the rest. At least one
/// digit is needed.
fn split_digits(text: &[u8], is_digit: fn(&u8) -> bool) -> Option<(Vec<u8>, i64, &[u8])> {
    let end_of = |text: &[u8]| text.iter().position(|byte| !is_digit(byte)).unwrap_or(text.len());
    let (whole, mut rest) = text.split_at(end_of(text));
    let mut digits = whole.to_vec();
    let mut scale = 0;
    if let [b'.', behind @ ..] = rest {
        let (fraction, after) = behind.split_at(end_of(behind));
        digits.extend_from_slice(fraction);
        scale = fraction.len() as i64;
        rest = after;
    }
    (!digits.is_empty()).then_some((digits, scale, rest))
}

/// Reads an exponent; one beyond the bounds becomes the bound.
fn signed(text: &[u8]) -> Option<i64> {
    let (negative, digits) = split_sign(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let value = digits.iter().fold(0_i64, |value, digit| {
        value.saturating_mul(10).saturating_add(i64::from(digit - b'0'))
    });
    Some(if negative { -value } else { value })
}

/// With 17 decimals at most and no zeros at the end of them; never `-0`.
impl fmt::Display for LongDouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Finite { negative, mantissa, exponent } = *self else {
            return f.write_str("inf");
        };
        let (whole, fraction) = match exponent {
            0.. => ((BigUint::from(mantissa) << exponent).to_string(), 0),
            _ => {
                let scaled =
                    nearest(u128::from(mantissa) * 10_u128.pow(DECIMALS), exponent.unsigned_abs());
                let one = 10_u128.pow(DECIMALS);
                ((scaled / one).to_string(), scaled % one)
            }
        };
        if negative && (whole != "0" || fraction != 0) {
            f.write_str("-")?;
        }
        f.write_str(&whole)?;
        if fraction != 0 {
            let digits = format!("{fraction:017}");
            write!(f, ".{}", digits.trim_end_matches('0'))?;
        }
        Ok(())
    }
}

/// `bits` without the last `dropped`, rounded half to even. `bits` is below 2 to the power of 127.
fn nearest(bits: u128, dropped: u32) -> u128 {
    if dropped >= u128::BITS {
        return 0;
    }
    let kept = bits >> dropped;
    let half = 1 << (dropped - 1);
    let rest = bits & (half | (half - 1));
    kept + u128::from(rest > half || rest == half && kept % 2 == 1)
}

#[cfg(test)]
mod tests;
