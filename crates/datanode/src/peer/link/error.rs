//! Why a connection to another node cannot be opened, or has ended.
//!
//! The texts appear in logs and in error replies, after the name of the other node. So "it" means the other node.

use std::io;
use std::time::Duration;

use annulet_net::secret::HandshakeError;
use annulet_resp::ProtocolError;
use annulet_ring::{NodeId, NodeRef};

/// Why this node cannot open a connection to another node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error("this node has not joined a cluster yet")]
    NotJoined,
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("it requires TLS, which this node lacks; see tls-allow-plaintext")]
    TlsRequired,
    /// One of the two nodes has not proved that it knows the cluster secret.
    #[error("{0}")]
    Secret(HandshakeError),
    #[error("it closed the connection during the handshake")]
    Closed,
    #[error("malformed handshake")]
    Malformed,
    /// The other node has refused the connection, and has sent this reason.
    #[error("it refused: {0}")]
    Refused(String),
    #[error("{found} answered instead of {expected}")]
    WrongNode { found: NodeRef, expected: NodeRef },
}

/// Why an established connection between two nodes has ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error("it closed the connection")]
    Closed,
    #[error("it sent an unexpected frame")]
    UnexpectedFrame,
    #[error("unexpected frame fragment")]
    UnexpectedFragment,
    #[error("it sent an incomplete answer")]
    IncompleteAnswer,
    #[error("it has been silent for {ms} ms")]
    Silent { ms: u64 },
    #[error("it has taken no answers for {0:?}")]
    NotReading(Duration),
}

/// Why a request cannot be queued on the connection to another node. The request was not sent, so it did not run.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    /// The connection has ended. The text says why.
    #[error("{0}")]
    Broken(String),
    #[error("{0} takes no more requests at the moment")]
    Full(NodeId),
}

/// A failed attempt to connect, with the names of both nodes.
#[derive(Debug, thiserror::Error)]
#[error("no connection from {from} to {to}: {cause}")]
pub(crate) struct UnreachableError {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) cause: ConnectError,
}
