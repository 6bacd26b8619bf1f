//! The cursor, the options and the reply of HSCAN, SSCAN and ZSCAN.

use annulet_resp::{Args, Error, Reply, parse_integer};

use crate::util::c_string::{split_sign, up_to_nul, without_spaces};
use crate::util::glob::Glob;

/// Members that a call looks at without COUNT.
const COUNT_DEFAULT: usize = 10;
/// Members that a call looks at, at most, whatever COUNT is: its slot is locked.
const COUNT_MAX: usize = 10_000;
/// Bytes of members after which a call ends.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// The options and the progress of a call.
pub(crate) struct MemberScan<'a> {
    /// Whether only names are shown: HSCAN with NOVALUES.
    pub(crate) no_values: bool,
    pattern: Option<Glob<'a>>,
    members_left: usize,
    bytes_left: usize,
}

impl<'a> MemberScan<'a> {
    /// Reads the cursor of a request.
    ///
    /// # Errors
    /// When it is no number.
    pub(crate) fn cursor(args: Args<'_>) -> Result<u64, Error> {
        parse_cursor(args.at(2)).ok_or(Error::InvalidCursor)
    }

    /// Reads the options after the cursor. As in Redis, they are checked only when the key exists.
    ///
    /// # Errors
    /// Unknown options, options without values, a count that is no positive number, a pattern that takes too long.
    pub(crate) fn parse(args: Args<'a>, has_values: bool) -> Result<Self, Error> {
        let mut no_values = false;
        let mut pattern = None;
        let mut members_left = COUNT_DEFAULT;
        let mut words = args.iter().skip(3);
        while let Some(option) = words.next() {
            let mut value = || words.next().ok_or(Error::Syntax);
            match option.to_ascii_lowercase().as_slice() {
                b"count" => {
                    let count = parse_integer(value()?).ok_or(Error::NotAnInteger)?;
                    let count = usize::try_from(count).ok().filter(|count| *count > 0);
                    members_left = count.ok_or(Error::Syntax)?.min(COUNT_MAX);
                }
                b"match" => pattern = Some(Glob::new(value()?)?),
                b"novalues" if has_values => no_values = true,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(Self { no_values, pattern, members_left, bytes_left: BYTES_MAX })
    }

    /// Counts a member; returns whether it is to be shown. `value_len` is the length of the value shown with it.
    pub(crate) fn visit(&mut self, member: &[u8], value_len: usize) -> bool {
        self.members_left = self.members_left.saturating_sub(1);
        let is_shown = self.pattern.as_ref().is_none_or(|pattern| pattern.matches(member));
        let bytes = member.len() + if is_shown && !self.no_values { value_len } else { 0 };
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        is_shown
    }

    /// Calls `step` with one position after the other, from `position` on, until the call has looked at enough members.
    /// `step` returns the next position, `None` at the end. Returns the cursor of the reply.
    pub(crate) fn run(
        &mut self,
        mut position: u64,
        mut step: impl FnMut(&mut Self, u64) -> Option<u64>,
    ) -> u64 {
        loop {
            match step(self, position) {
                Some(next) if self.members_left > 0 && self.bytes_left > 0 => position = next,
                next => return next.unwrap_or(0),
            }
        }
    }

    /// Writes the next cursor, 0 at the end, and how many elements follow.
    pub(crate) fn begin(&self, next: u64, elements: usize, reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk(itoa::Buffer::new().format(next).as_bytes());
        reply.array(elements);
    }

    /// Writes the reply for a key that does not exist.
    pub(crate) fn write_end(reply: &mut Reply<'_>) {
        reply.array(2);
        reply.bulk(b"0");
        reply.array(0);
    }
}

/// Reads a cursor as Redis 8 does, with the rules of C's `strtoull`: white space and a sign may come first, but negative
/// numbers are refused. A NUL byte ends the text.
pub(crate) fn parse_cursor(word: &[u8]) -> Option<u64> {
    let word = up_to_nul(word);
    if parse_integer(word).is_some_and(|number| number < 0) {
        return None;
    }
    let (is_negative, digits) = split_sign(without_spaces(word));
    if digits.is_empty() {
        return None;
    }
    let number = digits.iter().try_fold(0_u64, |number, byte| {
        let digit = char::from(*byte).to_digit(10)?;
        number.checked_mul(10)?.checked_add(u64::from(digit))
    })?;
    Some(if is_negative { number.wrapping_neg() } else { number })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_read_as_redis_8_reads_it() {
        let read = [
            ("0", Some(0)),
            ("", None),
            ("+017", Some(17)),
            ("-1", None),
            ("-01", Some(u64::MAX)),
            ("12\0x", Some(12)),
            ("18446744073709551615", Some(u64::MAX)),
            ("18446744073709551616", None),
            ("-", None),
            ("+-1", None),
            ("\t 1", Some(1)),
            (" ", None),
            ("1 ", None),
            ("0x10", None),
        ];
        for (word, expected) in read {
            assert_eq!(parse_cursor(word.as_bytes()), expected, "{word:?}");
        }
    }
}
