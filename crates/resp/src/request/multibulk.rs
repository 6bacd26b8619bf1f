//! Multibulk requests: `*<count>\r\n`, then `$<length>\r\n<bytes>\r\n` for each argument.
//!
//! Nearly all requests arrive whole and have short lines: [`read_whole`] reads these and no others. [`Multibulk`] reads
//! all of them, in chunks if need be.

use memchr::memchr;

use super::{Progress, RequestFormat};
use crate::args::ArgSpan;
use crate::{Limits, ProtocolError, parse_integer};

/// The place in a multibulk request where reading goes on.
#[derive(Debug, Default)]
pub(super) struct Multibulk {
    /// Position of the first byte that is not parsed yet.
    cursor: usize,
    /// Bytes of the line at the cursor that are known to hold no CR.
    searched: usize,
    /// Arguments still to come, once their number is known.
    args_left: Option<usize>,
    /// Length of the argument at the cursor, once it is known.
    length: Option<usize>,
    /// Bytes of the request that were taken out of the input.
    apart_bytes: usize,
}

/// Arguments whose positions do not count in the length of a request.
const UNCOUNTED_ARGS: usize = 1 << 20;
/// Bytes that each position beyond these counts: its size, twice because of how its list grows.
const POSITION_BYTES: usize = 2 * size_of::<ArgSpan>();

const LINE_INCOMPLETE: Progress = Progress::Incomplete { missing_bytes_min: 1 };

/// A line that carries a number, read whole.
struct LengthHeader {
    number: i64,
    /// First byte behind the line, counted from its start.
    length: usize,
}

/// Reads a request that is complete and has short lines, as nearly all do; returns its length. After `None`,
/// [`Multibulk`] has to read the request, and the spans that were pushed are invalid.
#[inline(always)]
pub(super) fn read_whole(input: &[u8], limits: &Limits, spans: &mut Vec<ArgSpan>) -> Option<usize> {
    let (count, mut at) = short_number(input, 1)?;
    if count > limits.args_max {
        return None;
    }
    for _ in 0..count {
        if *input.get(at)? != b'$' {
            return None;
        }
        let (length, start) = short_number(input, at + 1)?;
        let end = start + length;
        if length > limits.bulk_bytes_max || input.get(end..end + 2)? != b"\r\n" {
            return None;
        }
        spans.push(ArgSpan::new(start, end));
        at = end + 2;
    }
    (at <= limits.request_bytes_max).then_some(at)
}

/// Reads a number of up to four digits and its line end at `at`; returns it and the position after the line.
#[inline(always)]
fn short_number(input: &[u8], at: usize) -> Option<(usize, usize)> {
    const DIGITS_MAX: usize = 4;
    let line = input.get(at..)?;
    let digit = |byte: u8| usize::from(byte - b'0');
    match line.first_chunk() {
        Some(&[ones @ b'0'..=b'9', b'\r', b'\n', _]) => return Some((digit(ones), at + 3)),
        Some(&[tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n']) => {
            return Some((10 * digit(tens) + digit(ones), at + 4));
        }
        _ => {}
    }
    let mut number = 0;
    for (place, &byte) in line.iter().take(DIGITS_MAX + 1).enumerate() {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            let ends = place > 0 && byte == b'\r' && line.get(place + 1) == Some(&b'\n');
            return ends.then_some((number, at + place + 2));
        }
        // A leading zero is an error, which `Multibulk` reports.
        if number == 0 && place > 0 {
            return None;
        }
        number = number * 10 + usize::from(digit);
    }
    None
}

impl Multibulk {
    /// Returns whether nothing of the request is parsed yet.
    #[inline]
    pub(super) fn is_new(&self) -> bool {
        self.args_left.is_none() && self.searched == 0
    }

    /// Parses more of `input`, which begins with the request's `*`, and pushes every argument that is complete.
    pub(super) fn read(
        &mut self,
        input: &[u8],
        limits: &Limits,
        spans: &mut Vec<ArgSpan>,
    ) -> Result<Progress, ProtocolError> {
        let mut args_left = match self.args_left {
            Some(args_left) => args_left,
            None => match self.read_count(input, limits)? {
                Some(count) => count,
                None => return Ok(LINE_INCOMPLETE),
            },
        };
        while args_left > 0 {
            self.args_left = Some(args_left);
            let length = match self.length {
                Some(length) => length,
                None => match self.read_length(input, limits, spans.len())? {
                    Some(length) => length,
                    None => return Ok(LINE_INCOMPLETE),
                },
            };
            let end = self.cursor + length;
            let Some(terminator) = input.get(end..end + 2) else {
                self.length = Some(length);
                return Ok(Progress::Incomplete { missing_bytes_min: end + 2 - input.len() });
            };
            if terminator != b"\r\n" {
                self.length = Some(length);
                return Err(ProtocolError::InvalidLineEnd);
            }
            spans.push(ArgSpan::new(self.cursor, end));
            self.cursor = end + 2;
            self.length = None;
            args_left -= 1;
        }
        Ok(Progress::Request { length: self.cursor, form: RequestFormat::Multibulk })
    }

    /// Returns the start and the length of the current argument, if its length is known.
    pub(super) fn argument(&self) -> Option<(usize, usize)> {
        self.length.map(|length| (self.cursor, length))
    }

    /// Notes that the current argument is read into a buffer of its own and not into the input.
    pub(super) fn set_apart(&mut self) {
        self.apart_bytes += self.length.replace(0).unwrap_or_default();
    }

    /// Reads the number of arguments; a negative one counts as none.
    fn read_count(
        &mut self,
        input: &[u8],
        limits: &Limits,
    ) -> Result<Option<usize>, ProtocolError> {
        let line = match self.line(input, limits, ProtocolError::MultibulkLineTooBig)? {
            Some(line) => number_line(&line[1..], ProtocolError::InvalidMultibulkLength)?,
            None => return Ok(None),
        };
        let count = usize::try_from(line.number).unwrap_or(0);
        if count > limits.args_max {
            return Err(ProtocolError::InvalidMultibulkLength);
        }
        self.advance(line.length);
        Ok(Some(count))
    }

    /// Reads the length of the next argument and checks it against the limits.
    fn read_length(
        &mut self,
        input: &[u8],
        limits: &Limits,
        args: usize,
    ) -> Result<Option<usize>, ProtocolError> {
        let line = match self.line(input, limits, ProtocolError::BulkLineTooBig)? {
            Some([b'$', line @ ..]) => number_line(line, ProtocolError::InvalidBulkLength)?,
            Some(line) => return Err(ProtocolError::ExpectedBulk { found: line[0] }),
            None => return Ok(None),
        };
        let length = usize::try_from(line.number).unwrap_or(usize::MAX);
        if length > limits.bulk_bytes_max {
            return Err(ProtocolError::InvalidBulkLength);
        }
        let positions = args.saturating_sub(UNCOUNTED_ARGS) * POSITION_BYTES;
        let start = self.apart_bytes + self.cursor + line.length + positions;
        if start.saturating_add(length).saturating_add(2) > limits.request_bytes_max {
            return Err(ProtocolError::RequestTooBig);
        }
        self.advance(line.length);
        Ok(Some(length))
    }

    fn advance(&mut self, bytes: usize) {
        self.cursor += bytes;
        self.searched = 0;
    }

    /// Returns the line at the cursor with its CR LF, once it is complete.
    fn line<'i>(
        &mut self,
        input: &'i [u8],
        limits: &Limits,
        too_big: ProtocolError,
    ) -> Result<Option<&'i [u8]>, ProtocolError> {
        let rest = input.get(self.cursor..).unwrap_or_default();
        let window = &rest[..rest.len().min(limits.inline_bytes_max + 1)];
        let Some(offset) = memchr(b'\r', window.get(self.searched..).unwrap_or_default()) else {
            self.searched = window.len();
            return if rest.len() > limits.inline_bytes_max { Err(too_big) } else { Ok(None) };
        };
        self.searched += offset;
        match rest.get(self.searched + 1) {
            Some(b'\n') => Ok(Some(&rest[..self.searched + 2])),
            Some(_) => Err(ProtocolError::InvalidLineEnd),
            None => Ok(None),
        }
    }
}

/// Reads the number of a line, given what follows its marker.
fn number_line(line: &[u8], invalid: ProtocolError) -> Result<LengthHeader, ProtocolError> {
    let digits = &line[..line.len() - 2];
    let number = parse_integer(digits).ok_or(invalid)?;
    Ok(LengthHeader { number, length: 1 + line.len() })
}
