//! Errors of commands: whether the command may have run, and what to do.

mod call;
mod reply;
mod server;

use std::time::Duration;

pub use call::CallError;
pub use reply::ReplyError;
pub use server::ServerError;

/// The reason why a [`Client`](crate::Client) has no result for a command.
///
/// After a failed write, [`Error::may_have_run`] tells whether it may have taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The server answered with an error. The command had no effect, unless the code is `INDETERMINATE`.
    #[error("{0}")]
    Server(#[from] ServerError),
    /// The command was sent and the connection broke before its reply came. A write may have taken effect, or may still
    /// do so: read before you write again. Reads end this way only when they block, are in a transaction, or a later
    /// write of the same slot was in progress.
    /// A FLUSHALL also ends this way when only some of the nodes have answered the one that it was sent to.
    #[error("the command was sent to {node} and may or may not have run: {reason}")]
    Indeterminate {
        /// The address of the node to which the command was sent.
        node: String,
        /// How the connection ended, or what the node said.
        reason: String,
    },
    /// There was no reply in time.
    #[error("no reply within {after:?} and {}: waiting for {waiting_for}", if *sent { "it may have run" } else { "it did not run" })]
    TimedOut {
        /// How long the call waited.
        after: Duration,
        /// Whether the command was on its way to a server; if not, it did not run and never will.
        sent: bool,
        /// What the command was waiting for.
        waiting_for: String,
    },
    /// The server's answer is not a valid reply, or exceeds the limits. The command may have run.
    #[error("{node} sent an invalid RESP reply: {error}; is it a DataNode?")]
    BadReply {
        /// The address of the server.
        node: String,
        /// What is wrong with the answer.
        #[source]
        error: ReplyError,
    },
    /// A reply of a type that the command does not have. The command ran; is the server really a DataNode?
    #[error("unexpected reply type: {reply}")]
    UnexpectedReply {
        /// The reply, shortened.
        reply: String,
    },
    /// The keys of the command are in several slots, and the client knows no client port that could run it.
    #[error("{command}: its keys are in several slots; connect by a NameNode or a client port")]
    CrossSlot {
        /// The command's name.
        command: String,
    },
    /// The command was not sent, because it does not work on shared connections or is not well formed.
    #[error("{command}: {reason}")]
    Refused {
        /// The command's name.
        command: String,
        /// The reason, and what to use instead.
        reason: &'static str,
    },
    /// None of the given addresses leads to a cluster that accepts this client.
    #[error("{}", no_cluster_text(tried))]
    NoCluster {
        /// Each address with the problem there.
        tried: Vec<(String, String)>,
    },
    /// A value cannot be written as JSON. Nothing was sent.
    #[error("cannot write the value as JSON: {reason}")]
    Encode {
        /// The error of `serde_json`.
        reason: String,
    },
    /// A value is not the JSON of the expected type. The command that returned it has run.
    #[error("the value is not the expected JSON: {reason}")]
    Decode {
        /// The error of `serde_json`.
        reason: String,
    },
    /// The client is shut down.
    #[error("the client is shut down")]
    Closed,
}

impl Error {
    /// Whether the command may have taken effect, or may still do so. If not, it is safe to repeat it.
    pub fn may_have_run(&self) -> bool {
        match self {
            Self::Server(error) => error.code == "INDETERMINATE",
            Self::TimedOut { sent, .. } => *sent,
            Self::Indeterminate { .. }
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

    /// Returns the error reply of the server, if that is the reason.
    pub fn server(&self) -> Option<&ServerError> {
        match self {
            Self::Server(error) => Some(error),

            _ => None,
        }
    }
}

/// Returns the text of [`Error::NoCluster`].
fn no_cluster_text(tried: &[(String, String)]) -> String {
    if tried.is_empty() {
        return "the list of addresses is empty; name a node, as in redis://HOST:PORT".to_owned();
    }
    let failures =
        Vec::from_iter(tried.iter().map(|(address, reason)| format!("{address}: {reason}")));
    format!("cannot connect to the cluster: {}", failures.join("; "))
}
