//! Errors of calls over a single connection.

use std::time::Duration;
use std::{error, fmt, io};

use crate::{ReplyError, ServerError};

/// The reason why a call over a [`Connection`](crate::Connection) has no reply. It tells whether the connection can
/// still be used.
#[derive(Debug)]
pub enum CallError {
    /// The server replied with an error; the connection can be used.
    Server(ServerError),
    /// The connection broke, or the server closed it.
    Io(io::Error),
    /// There was no reply in time. The command may have run.
    TimedOut(Duration),
    /// The received bytes are not a reply.
    Reply(ReplyError),
    /// An earlier call failed halfway; open a new connection.
    Unusable,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(error) => write!(f, "{error}"),
            Self::Io(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                f.write_str("the server closed the connection")
            }
            Self::Io(error) => write!(f, "{error}"),
            Self::TimedOut(after) => write!(f, "no reply within {after:?}"),
            Self::Reply(error) => write!(f, "the server sent an invalid RESP reply: {error}"),
            Self::Unusable => f.write_str("the connection failed before; open a new one"),
        }
    }
}

impl error::Error for CallError {}

impl From<io::Error> for CallError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<ReplyError> for CallError {
    fn from(error: ReplyError) -> Self {
        Self::Reply(error)
    }
}
