//! Numbers as C's `printf("%.14g")` writes them and `strtod` reads them.

use std::io::Write;

/// Appends a finite number with at most `precision` significant digits.
pub(super) fn write(out: &mut Vec<u8>, number: f64, precision: usize) {
    let integer = number as i64;
    if integer as f64 == number && integer.unsigned_abs() < 10_u64.pow(precision as u32) {
        if number == 0.0 && number.is_sign_negative() {
            out.push(b'-');
        }
        out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        return;
    }
    let scientific = format!("{number:.*e}", precision - 1);
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if exponent < -4 || exponent >= precision as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        // Writing to memory does not fail.
        let _ = write!(out, "{}e{sign}{:02}", without_zeros(digits), exponent.abs());
    } else {
        let decimals = (precision as i32 - 1 - exponent) as usize;
        let fixed = format!("{number:.decimals$}");
        out.extend_from_slice(without_zeros(&fixed).as_bytes());
    }
}

/// Cuts zeros off the end of a fraction, and the point if nothing is left behind it.
fn without_zeros(text: &str) -> &str {
    match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.'),
        false => text,
    }
}

/// Reads the number at the beginning of `text`: its value and its length. `None` if there is none.
pub(super) fn read(text: &[u8]) -> Option<(f64, usize)> {
    let sign_len = usize::from(matches!(text.first(), Some(b'+' | b'-')));
    let unsigned = &text[sign_len..];
    let (number, len) =
        read_hex(unsigned).or_else(|| read_decimal(unsigned)).or_else(|| read_name(unsigned))?;
    let number = if text[0] == b'-' { -number } else { number };
    Some((number, sign_len + len))
}

fn read_name(text: &[u8]) -> Option<(f64, usize)> {
    let names = [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)];
    names.into_iter().find_map(|(name, number)| {
        let start = text.get(..name.len())?;
        start.eq_ignore_ascii_case(name.as_bytes()).then_some((number, name.len()))
    })
}

fn read_decimal(text: &[u8]) -> Option<(f64, usize)> {
    let digits = |from: usize| text[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let whole = digits(0);
    let mut len = whole;
    let mut fraction = 0;
    if text.get(len) == Some(&b'.') {
        fraction = digits(len + 1);
        len += 1 + fraction;
    }
    if whole + fraction == 0 {
        return None;
    }
    if let Some(b'e' | b'E') = text.get(len) {
        let sign = usize::from(matches!(text.get(len + 1), Some(b'+' | b'-')));
        let exponent = digits((len + 1 + sign).min(text.len()));
        if exponent > 0 {
            len += 1 + sign + exponent;
        }
    }
    let number = str::from_utf8(&text[..len]).ok()?.parse().ok()?;
    Some((number, len))
}

/// `0x1F`, with a fraction and a power of two if need be: `0x1.8p3`.
fn read_hex(text: &[u8]) -> Option<(f64, usize)> {
    let [b'0', b'x' | b'X', digits @ ..] = text else { return None };
    let mut number = 0.0;
    let mut scale = 0;
    let mut has_point = false;
    let mut digits_len = 0;
    let mut len = 0;
    for &byte in digits {
        match char::from(byte).to_digit(16) {
            Some(digit) => {
                number = number * 16.0 + f64::from(digit);
                scale = i32::saturating_sub(scale, if has_point { 4 } else { 0 });
                digits_len += 1;
            }
            None if byte == b'.' && !has_point => has_point = true,
            None => break,
        }
        len += 1;
    }
    if digits_len == 0 {
        return None;
    }
    if let Some(b'p' | b'P') = digits.get(len) {
        let text = &digits[len + 1..];
        let sign = usize::from(matches!(text.first(), Some(b'+' | b'-')));
        let end = sign + text[sign..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if let Ok(exponent) = str::from_utf8(&text[..end]).unwrap_or_default().parse::<f64>() {
            scale = (exponent as i32).saturating_add(scale);
            len += 1 + end;
        }
    }
    Some((number * 2_f64.powi(scale), 2 + len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_c_writes_them() {
        for (number, expected) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (0.1, "0.1"),
            (1.0 / 3.0, "0.33333333333333"),
            (99_999_999_999_999.0, "99999999999999"),
            (1e14, "1e+14"),
            (123_456_789_012_345.0, "1.2345678901234e+14"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (1e100, "1e+100"),
            (-1.5e-300, "-1.5e-300"),
            (99_999_999_999_999.9, "1e+14"),
            (1234.5, "1234.5"),
        ] {
            let mut out = Vec::new();
            write(&mut out, number, 14);
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    #[test]
    fn numbers_are_read_as_far_as_they_go() {
        for (text, expected) in [
            ("12,", Some((12.0, 2))),
            ("-1.5e3x", Some((-1500.0, 6))),
            ("1e+", Some((1.0, 1))),
            ("1.", Some((1.0, 2))),
            ("0x1Fg", Some((31.0, 4))),
            ("0x", Some((0.0, 1))),
            ("0x1p4", Some((16.0, 5))),
            ("0x1.8p1", Some((3.0, 7))),
            ("-", None),
            ("x", None),
            ("Infinitx", Some((f64::INFINITY, 3))),
            ("1e999", Some((f64::INFINITY, 5))),
        ] {
            assert_eq!(read(text.as_bytes()), expected, "{text}");
        }
    }
}
