//! Errors of commands: whether the command may have run, and what to do.

mod call;
mod reply;
mod server;

use std::time::Duration;
use std::{error, fmt};

pub use call::CallError;
pub use reply::ReplyError;
pub use server::ServerError;

/// The reason why a [`Client`](crate::Client) has no result for a command.
///
/// After a failed write, [`Error::may_have_run`] tells whether it may have taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The server answered with an error. The command had no effect, unless the code is `INDETERMINATE`.
    Server(ServerError),
    /// The command was sent and the connection broke before its reply came. A write may have taken effect, or may still
    /// do so: read before you write again. Reads end this way only when they block, are in a transaction, or a later
    /// write of the same slot was in progress.
    /// A FLUSHALL also ends this way when only some of the nodes have answered the one that it was sent to.
    Indeterminate {
        /// The address of the node to which the command was sent.
        node: String,
        /// How the connection ended, or what the node said.
        reason: String,
    },
    /// There was no reply in time.
    TimedOut {
        /// How long the call waited.
        after: Duration,
        /// Whether the command was on its way to a server; if not, it did not run and never will.
        sent: bool,
        /// What the command was waiting for.
        waiting_for: String,
    },
    /// A command was split over slots, and some parts ran while others did not. Repeating an `MSET` or `DEL` is safe.
    Partial {
        /// Number of parts that ran.
        ran: usize,
        /// Number of all parts.
        parts: usize,
        /// The error of one of the other parts: the first that may have run, or the first of all if none may have.
        error: Box<Error>,
    },
    /// The server's answer is not a valid reply, or exceeds the limits. The command may have run.
    BadReply {
        /// The address of the server.
        node: String,
        /// What is wrong with the answer.
        error: ReplyError,
    },
    /// A reply of a type that the command does not have. The command ran; is the server really a DataNode?
    UnexpectedReply {
        /// The reply, shortened.
        reply: String,
    },
    /// The keys of the command are in several slots and it cannot be split; give them a common `{hash tag}`.
    CrossSlot {
        /// The command's name.
        command: String,
    },
    /// The command was not sent, because it does not work on shared connections or is not well formed.
    Refused {
        /// The command's name.
        command: String,
        /// The reason, and what to use instead.
        reason: &'static str,
    },
    /// None of the given addresses leads to a cluster that accepts this client.
    NoCluster {
        /// Each address with the problem there.
        tried: Vec<(String, String)>,
    },
    /// A value cannot be written as JSON. Nothing was sent.
    Encode {
        /// The error of `serde_json`.
        reason: String,
    },
    /// A value is not the JSON of the expected type. The command that returned it has run.
    Decode {
        /// The error of `serde_json`.
        reason: String,
    },
    /// The client is shut down.
    Closed,
}

impl Error {
    /// Whether the command may have taken effect, or may still do so. If not, it is safe to repeat it.
    pub fn may_have_run(&self) -> bool {
        match self {
            Self::Server(error) => error.code == "INDETERMINATE",
            Self::TimedOut { sent, .. } => *sent,
            Self::Indeterminate { .. }
            | Self::Partial { .. }
            | Self::BadReply { .. }
            | Self::UnexpectedReply { .. }
            | Self::Decode { .. }
            | Self::Closed => true,
            Self::CrossSlot { .. }
            | Self::Refused { .. }
            | Self::NoCluster { .. }
            | Self::Encode { .. } => false,
        }
    }

    /// Returns the code that a server would give this error, such as `INDETERMINATE`.
    pub(crate) fn code(&self) -> &str {
        match self {
            Self::Server(error) => &error.code,
            _ if self.may_have_run() => "INDETERMINATE",
            Self::TimedOut { .. } => "TRYAGAIN",
            Self::CrossSlot { .. } => "CROSSSLOT",
            _ => "ERR",
        }
    }

    /// Returns the error reply of the server, if that is the reason; for a split command, that of the part that failed.
    pub fn server(&self) -> Option<&ServerError> {
        match self {
            Self::Server(error) => Some(error),
            Self::Partial { error, .. } => error.server(),
            _ => None,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(error) => write!(f, "{error}"),
            Self::Indeterminate { node, reason } => {
                write!(f, "the command was sent to {node} and may or may not have run: {reason}")
            }
            Self::TimedOut { after, sent, waiting_for } => {
                let fate = if *sent { "it may have run" } else { "it did not run" };
                write!(f, "no reply within {after:?} and {fate}: waiting for {waiting_for}")
            }
            Self::Partial { ran, parts, error } => {
                write!(f, "the command ran for {ran} of its {parts} parts: {error}")
            }
            Self::BadReply { node, error } => {
                write!(f, "{node} sent an invalid RESP reply: {error}; is it a DataNode?")
            }
            Self::UnexpectedReply { reply } => {
                write!(f, "unexpected reply type: {reply}")
            }
            Self::CrossSlot { command } => write!(
                f,
                "{command}: its keys are in several slots; give them a common {{hash tag}}, or use an unsharded database"
            ),
            Self::Refused { command, reason } => write!(f, "{command}: {reason}"),
            Self::NoCluster { tried } if tried.is_empty() => {
                f.write_str("the list of addresses is empty; name a node, as in redis://HOST:PORT")
            }
            Self::NoCluster { tried } => {
                f.write_str("cannot connect to the cluster")?;
                for (index, (address, reason)) in tried.iter().enumerate() {
                    write!(f, "{} {address}: {reason}", if index == 0 { ":" } else { ";" })?;
                }
                Ok(())
            }
            Self::Encode { reason } => write!(f, "cannot write the value as JSON: {reason}"),
            Self::Decode { reason } => write!(f, "the value is not the expected JSON: {reason}"),
            Self::Closed => f.write_str("the client is shut down"),
        }
    }
}

impl error::Error for Error {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            Self::Server(error) => Some(error),
            Self::Partial { error, .. } => Some(error),
            Self::BadReply { error, .. } => Some(error),
            _ => None,
        }
    }
}

impl From<ServerError> for Error {
    fn from(error: ServerError) -> Self {
        Self::Server(error)
    }
}
