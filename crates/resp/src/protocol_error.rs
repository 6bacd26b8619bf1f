//! Errors in the bytes of a request.

use std::fmt;

use crate::ForeignProtocol;

/// A request that cannot be read. The connection is answered with [`Error::Protocol`](crate::Error::Protocol) and
/// closed, since the start of the next request is unknown. `Display` is Redis's text behind `Protocol error: `.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// The count behind `*` is not a number, or exceeds [`Limits::args_max`](crate::Limits::args_max).
    InvalidMultibulkLength,
    /// The line behind `*` does not end.
    MultibulkLineTooBig,
    /// An argument does not begin with `$`: a nested array, an integer, or a wrong length before.
    ExpectedBulk {
        /// The byte found instead.
        found: u8,
    },
    /// The length behind `$` is not a number, is negative, or exceeds
    /// [`Limits::bulk_bytes_max`](crate::Limits::bulk_bytes_max).
    InvalidBulkLength,
    /// The line behind `$` does not end.
    BulkLineTooBig,
    /// CR without LF behind a length, or no CR LF behind an argument. Checked as in Valkey 9, not ignored as in Redis
    /// 7: so a wrong length is found where it is, and an accepted request may be forwarded byte by byte.
    InvalidLineEnd,
    /// An inline request without an end.
    InlineTooBig,
    /// An inline request with an open quote, or with text right behind a closing one.
    UnbalancedQuotes,
    /// A line of another protocol. The connection is closed without a reply, as Redis does it for HTTP.
    Foreign(ForeignProtocol),
    /// A request above [`Limits::request_bytes_max`](crate::Limits::request_bytes_max). Redis closes the connection
    /// without a reply.
    RequestTooBig,
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::InvalidMultibulkLength => "invalid multibulk length",
            Self::MultibulkLineTooBig => "too big mbulk count string",
            Self::ExpectedBulk { found } => return write_expected_bulk(f, *found),
            Self::InvalidBulkLength => "invalid bulk length",
            Self::BulkLineTooBig => "too big bulk count string",
            Self::InvalidLineEnd => "invalid CRLF in request",
            Self::InlineTooBig => "too big inline request",
            Self::UnbalancedQuotes => "unbalanced quotes in request",
            Self::Foreign(foreign) => return foreign.fmt(f),
            Self::RequestTooBig => "too big request",
        })
    }
}

/// Writes the message. Bytes above 127 are shown as the replacement character.
fn write_expected_bulk(f: &mut fmt::Formatter<'_>, found: u8) -> fmt::Result {
    let found = if found.is_ascii() { char::from(found) } else { char::REPLACEMENT_CHARACTER };
    write!(f, "expected '$', got '{found}'")
}

impl std::error::Error for ProtocolError {}
