//! Errors in the bytes of a request.

use crate::ForeignProtocol;

/// A request that cannot be read. The connection is answered with [`Error::Protocol`](crate::Error::Protocol) and
/// closed, since the start of the next request is unknown. `Display` is Redis's text behind `Protocol error: `.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The count behind `*` is not a number, or exceeds [`Limits::args_max`](crate::Limits::args_max).
    #[error("invalid multibulk length")]
    InvalidMultibulkLength,
    /// The line behind `*` does not end.
    #[error("too big mbulk count string")]
    MultibulkLineTooBig,
    /// An argument does not begin with `$`: a nested array, an integer, or a wrong length before.
    #[error("expected '$', got '{}'", ascii_or_replacement(*found))]
    ExpectedBulk {
        /// The byte found instead.
        found: u8,
    },
    /// The length behind `$` is not a number, is negative, or exceeds
    /// [`Limits::bulk_bytes_max`](crate::Limits::bulk_bytes_max).
    #[error("invalid bulk length")]
    InvalidBulkLength,
    /// The line behind `$` does not end.
    #[error("too big bulk count string")]
    BulkLineTooBig,
    /// CR without LF behind a length, or no CR LF behind an argument. Checked as in Valkey 9, not ignored as in Redis
    /// 7: so a wrong length is found where it is, and an accepted request may be forwarded byte by byte.
    #[error("invalid CRLF in request")]
    InvalidLineEnd,
    /// An inline request without an end.
    #[error("too big inline request")]
    InlineTooBig,
    /// An inline request with an open quote, or with text right behind a closing one.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
    /// A line of another protocol. The connection is closed without a reply, as Redis does it for HTTP.
    #[error("{0}")]
    Foreign(ForeignProtocol),
    /// A request above [`Limits::request_bytes_max`](crate::Limits::request_bytes_max). Redis closes the connection
    /// without a reply.
    #[error("too big request")]
    RequestTooBig,
}

/// Returns the byte as a character. Bytes above 127 are shown as the replacement character.
fn ascii_or_replacement(byte: u8) -> char {
    if byte.is_ascii() { char::from(byte) } else { char::REPLACEMENT_CHARACTER }
}
