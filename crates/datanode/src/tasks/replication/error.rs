//! Why a replication stream ends, and why a replica refuses a record.

use std::io;

use annulet_resp::ProtocolError;

/// Why the connection of a replication stream has ended. The owner then opens a new one, and resumes the stream.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error("the replica closed the connection")]
    ReplicaClosed,
    #[error("the replica does not answer")]
    ReplicaSilent,
    #[error("the owner is silent")]
    OwnerSilent,
    #[error("the other node sent an unexpected frame")]
    UnexpectedFrame,
    #[error("the frame does not continue the stream")]
    Gap,
    #[error("malformed record")]
    MalformedRecord,
    #[error("an earlier connection is stalled")]
    EarlierConnectionStalled,
    #[error("this node has rejoined with a new incarnation")]
    Rejoined,
    #[error("this node cannot write to its disk")]
    DiskFailed,
}

/// Why a replica cannot apply a record. The NameNode logs the text when it removes the replica, so "it" means the replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum ApplyError {
    #[error("its copy has a sequence gap")]
    SequenceGap,
    #[error("it has no memory left")]
    OutOfMemory,
    #[error("it has diverged from the owner")]
    Diverged,
    #[error("version mismatch with the owner")]
    VersionMismatch,
}
