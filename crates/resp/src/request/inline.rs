//! Inline requests: one line of words, with the quoting rules that Redis has for them.
//!
//! > SET "a key" 'it\'s' "\x00\r\n"
//!
//! Words are parted by white space. Double quotes know `\n \r \t \b \a`, `\xHH`, and take any other byte behind a
//! backslash as it is; single quotes know `\'` only. A closing quote ends its word, so white space must follow.
//! Redis stops at a NUL byte; here it is a byte like any other.

use memchr::memchr;

use crate::args::ArgSpan;
use crate::{Limits, ProtocolError};

/// Where the line ends, without and with its end.
pub(super) struct LineEnd {
    pub(super) end: usize,
    pub(super) next: usize,
}

/// Looks for the end of the line that `input` begins with, in what lies behind `searched`.
pub(super) fn find_line(
    input: &[u8],
    searched: usize,
    limits: &Limits,
) -> Result<Option<LineEnd>, ProtocolError> {
    let window = &input[..input.len().min(limits.inline_bytes_max + 1)];
    match memchr(b'\n', window.get(searched..).unwrap_or_default()) {
        Some(offset) => {
            let newline = searched + offset;
            let end = if input[..newline].ends_with(b"\r") { newline - 1 } else { newline };
            Ok(Some(LineEnd { end, next: newline + 1 }))
        }
        None if input.len() > limits.inline_bytes_max => Err(ProtocolError::InlineTooBig),
        None => Ok(None),
    }
}

/// Returns the words of an inline request or of a line of `redis.conf`, without their quotes; `None` if the quotes are unbalanced.
pub fn split_line(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = skip_space(line);
    while !rest.is_empty() {
        let mut word = Vec::new();
        rest = skip_space(read_word(rest, &mut word).ok()?);
        words.push(word);
    }
    Some(words)
}

/// Appends the words of `line` to `words`, quotes resolved, and where each of them lies to `spans`.
pub(super) fn split_words(
    line: &[u8],
    words: &mut Vec<u8>,
    spans: &mut Vec<ArgSpan>,
) -> Result<(), ProtocolError> {
    let mut rest = skip_space(line);
    while !rest.is_empty() {
        let start = words.len();
        rest = skip_space(read_word(rest, words)?);
        spans.push(ArgSpan::new(start, words.len()));
    }
    Ok(())
}

/// Appends the word that `rest` begins with; returns the text after it.
fn read_word<'a>(mut rest: &'a [u8], words: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        match rest {
            [] | [b' ' | b'\t' | b'\r' | b'\n', ..] => return Ok(rest),
            [quote @ (b'"' | b'\''), quoted @ ..] => {
                return close_quote(read_quoted(*quote, quoted, words)?);
            }
            [byte, tail @ ..] => {
                words.push(*byte);
                rest = tail;
            }
        }
    }
}

/// Reads up to the closing quote; returns the text after it. Between single quotes, only that quote can be escaped.
fn read_quoted<'a>(
    quote: u8,
    mut rest: &'a [u8],
    words: &mut Vec<u8>,
) -> Result<&'a [u8], ProtocolError> {
    loop {
        let (byte, tail) = match rest {
            [byte, tail @ ..] if *byte == quote => return Ok(tail),
            [b'\\', b'x', high, low, tail @ ..]
                if quote == b'"'
                    && let (Some(high), Some(low)) =
                        (char::from(*high).to_digit(16), char::from(*low).to_digit(16)) =>
            {
                ((high << 4 | low) as u8, tail)
            }
            [b'\\', byte, tail @ ..] if quote == b'"' || *byte == quote => (unescape(*byte), tail),
            [byte, tail @ ..] => (*byte, tail),
            [] => return Err(ProtocolError::UnbalancedQuotes),
        };
        words.push(byte);
        rest = tail;
    }
}

fn close_quote(rest: &[u8]) -> Result<&[u8], ProtocolError> {
    match rest {
        [byte, ..] if !is_space(*byte) => Err(ProtocolError::UnbalancedQuotes),
        rest => Ok(rest),
    }
}

fn unescape(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

fn skip_space(rest: &[u8]) -> &[u8] {
    let words = rest.iter().position(|&byte| !is_space(byte)).unwrap_or(rest.len());
    &rest[words..]
}

/// Returns whether a byte is white space in C. Vertical tab and form feed separate words only before a word or after a
/// closing quote.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}
