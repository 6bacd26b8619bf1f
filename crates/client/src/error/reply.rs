//! Errors for bytes that are not a valid reply.

use std::{error, fmt};

/// The reason why bytes are not a valid reply, or exceed the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyError {
    /// The first byte of a reply or of an element is not that of a known type.
    UnknownType(u8),
    /// An invalid length or number.
    InvalidLength,
    /// The end of a byte string or a line is missing.
    MissingLineEnd,
    /// The end of a status, error or number line is missing.
    LineTooLong,
    /// A byte string is longer than Redis allows.
    BulkTooLong,
    /// There are too many elements in one reply.
    TooManyElements,
    /// The reply is too long.
    ReplyTooLong,
    /// Arrays are nested too deeply.
    NestedTooDeep,
    /// The decoder refused the structure.
    Malformed,
    /// There is no outstanding request for the reply.
    Unexpected,
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownType(byte) => {
                write!(f, "a reply cannot start with the byte '{}'", byte.escape_ascii())
            }
            Self::InvalidLength => f.write_str("an invalid length"),
            Self::MissingLineEnd => f.write_str("a missing CRLF"),
            Self::LineTooLong => f.write_str("a line without an end"),
            Self::BulkTooLong => f.write_str("a byte string of more than 512 MB"),
            Self::TooManyElements => f.write_str("more than a million elements"),
            Self::ReplyTooLong => f.write_str("more than 1 GB in one reply"),
            Self::NestedTooDeep => f.write_str("arrays nested deeper than 32"),
            Self::Malformed => f.write_str("a malformed reply"),
            Self::Unexpected => f.write_str("a reply without a request"),
        }
    }
}

impl error::Error for ReplyError {}
