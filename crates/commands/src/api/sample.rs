//! The count of SRANDMEMBER, ZRANDMEMBER and HRANDFIELD: positive for distinct members, negative for members that may repeat.

use annulet_resp::{Args, Error, REPLY_BYTES_MAX, Reply, parse_integer};

use crate::api::spec::Outcome;

/// The arguments after the key.
#[derive(Clone, Copy)]
pub(crate) struct SampleOptions {
    pub(crate) count: i64,
    /// Whether each member is followed by its value or score.
    pub(crate) with_values: bool,
}

impl SampleOptions {
    /// Reads the count and the word `option`, such as WITHVALUES, that may follow it. `None` without a count.
    pub(crate) fn parse(args: Args<'_>, option: &[u8]) -> Result<Option<Self>, Error> {
        let Some(count) = args.get(2).map(parse_signed_count).transpose()? else { return Ok(None) };
        let with_values = match args.get(3) {
            None => false,
            Some(word) if word.eq_ignore_ascii_case(option) && args.len() == 4 => true,
            Some(_) => return Err(Error::Syntax),
        };
        if with_values && count.abs() > i64::MAX / 2 {
            return Err(Error::other("ERR value is out of range"));
        }
        Ok(Some(Self { count, with_values }))
    }
}

/// Reads a number whose sign selects a mode or a direction. It must have an absolute value, so `i64::MIN` is an error.
pub(crate) fn parse_signed_count(word: &[u8]) -> Result<i64, Error> {
    match parse_integer(word).ok_or(Error::NotAnInteger)? {
        i64::MIN => Err(Error::other(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        count => Ok(count),
    }
}

/// Returns the number of members that `count` selects from `len`.
pub(crate) fn size(count: i64, len: usize) -> usize {
    let size = count.unsigned_abs() as usize;
    if count < 0 { size } else { size.min(len) }
}

/// Fails early if `size` members cannot fit into the reply, however short they are.
pub(crate) fn check_reply(size: usize, reply: &mut Reply<'_>) -> Outcome {
    reply.check_room(size.min(REPLY_BYTES_MAX) * "$0\r\n\r\n".len())
}
