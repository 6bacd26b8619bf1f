//! Parses sizes of memory as Redis does: `1048576`, `100mb`, `2G`, and percentages where there is a total.

/// The units of Redis; case does not matter.
const UNITS: [(&str, u64); 8] = [
    ("", 1),
    ("b", 1),
    ("k", 1000),
    ("kb", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
];

/// The lowest limit other than 0. With less, `maxmemory-clients` would refuse the
/// client that wants to raise it, and rate-limited migrations would time out.
const LIMIT_BYTES_MIN: u64 = 1024 * 1024;

/// Longer numbers are refused, even if most digits are zeros.
const DIGITS_MAX: usize = 127;

/// Why a text is not a valid size. The messages are worded as in Redis.
#[derive(Debug, thiserror::Error)]
pub(super) enum SizeError {
    #[error("argument must be a memory value")]
    NotSize,
    #[error("argument must be a memory or percent value")]
    NotSizeOrPercent,
    #[error("argument must be 0 or at least {LIMIT_BYTES_MIN}")]
    TooSmall,
}

/// Parses a number of bytes; `None` if it is invalid or too large. Unlike in Redis, an empty text is invalid and not 0.
fn memory(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    if digits > DIGITS_MAX {
        return None;
    }
    let (number, unit) = text.split_at(digits);
    let (_, factor) = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?;
    number.parse::<u64>().ok()?.checked_mul(*factor)
}

/// Parses a number of bytes, or a percentage of `whole`.
pub(super) fn memory_or_percent(text: &str, whole: u64) -> Option<u64> {
    let Some(percent) = text.strip_suffix('%') else { return memory(text) };
    let is_number =
        percent.len() <= DIGITS_MAX && percent.bytes().all(|byte| byte.is_ascii_digit());
    let percent = percent.parse::<u64>().ok().filter(|percent| is_number && *percent <= 100)?;
    Some((u128::from(whole) * u128::from(percent) / 100) as u64)
}

/// Parses any size.
pub(super) fn bytes(text: &str) -> Result<u64, SizeError> {
    memory(text).ok_or(SizeError::NotSize)
}

/// Parses any size, or a percentage of `whole`.
pub(super) fn bytes_or_percent(text: &str, whole: u64) -> Result<u64, SizeError> {
    memory_or_percent(text, whole).ok_or(SizeError::NotSizeOrPercent)
}

/// Parses a size of at least 1 MiB, or 0.
pub(super) fn limit(text: &str) -> Result<u64, SizeError> {
    check_minimum(bytes(text)?)
}

/// Parses a size of at least 1 MiB, or a percentage of `whole`, or 0.
pub(super) fn limit_or_percent(text: &str, whole: u64) -> Result<u64, SizeError> {
    check_minimum(bytes_or_percent(text, whole)?)
}

fn check_minimum(size: u64) -> Result<u64, SizeError> {
    match size {
        1.. if size < LIMIT_BYTES_MIN => Err(SizeError::TooSmall),
        _ => Ok(size),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_those_of_redis() {
        let sizes = [
            ("0", 0),
            ("1048576", 1_048_576),
            ("7b", 7),
            ("1024k", 1_024_000),
            ("1KB", 1024),
            ("3m", 3_000_000),
            ("100mb", 104_857_600),
            ("2g", 2_000_000_000),
            ("2Gb", 2_147_483_648),
            ("18446744073709551615", u64::MAX),
        ];
        for (text, bytes) in sizes {
            assert_eq!(memory(text), Some(bytes), "{text}");
        }
        for text in
            ["", "mb", "-1", "+1", " 1", "1 ", "1 mb", "1.5gb", "1tb", "0x10", "5%", "\u{fffd}"]
        {
            assert_eq!(memory(text), None, "{text}");
        }
        assert_eq!(memory("18446744073709551616"), None);
        assert_eq!(memory("99999999999gb"), None, "it does not wrap around");
        assert_eq!(memory(&format!("{:0127}", 7)), Some(7));
        assert_eq!(memory(&format!("{:0128}", 7)), None);
    }

    #[test]
    fn a_percentage_is_a_part_of_the_whole() {
        assert_eq!(memory_or_percent("50%", 1001), Some(500));
        assert_eq!(memory_or_percent("100%", u64::MAX), Some(u64::MAX));
        assert_eq!(memory_or_percent("1kb", 7), Some(1024));
        for text in ["%", "101%", "-5%", "+5%", "5 %", "5%%"] {
            assert_eq!(memory_or_percent(text, 1000), None, "{text}");
        }
    }
}
