//! Errors for bytes that are not a valid reply.

/// The reason why bytes are not a valid reply, or exceed the limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The first byte of a reply or of an element is not that of a known type.
    #[error("a reply cannot start with the byte '{}'", .0.escape_ascii())]
    UnknownType(u8),
    /// An invalid length or number.
    #[error("an invalid length")]
    InvalidLength,
    /// The end of a byte string or a line is missing.
    #[error("a missing CRLF")]
    MissingLineEnd,
    /// The end of a status, error or number line is missing.
    #[error("a line without an end")]
    LineTooLong,
    /// A byte string is longer than Redis allows.
    #[error("a byte string of more than 512 MB")]
    BulkTooLong,
    /// There are too many elements in one reply.
    #[error("more than a million elements")]
    TooManyElements,
    /// The reply is too long.
    #[error("more than 1 GB in one reply")]
    ReplyTooLong,
    /// Arrays are nested too deeply.
    #[error("arrays nested deeper than 32")]
    NestedTooDeep,
    /// The decoder refused the structure.
    #[error("a malformed reply")]
    Malformed,
    /// There is no outstanding request for the reply.
    #[error("a reply without a request")]
    Unexpected,
}
