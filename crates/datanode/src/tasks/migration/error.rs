//! Why a migration fails at its source or at its target. The texts go to the NameNode as the reason for the abort.

use std::io;

use annulet_resp::ProtocolError;
use annulet_ring::Slot;
use annulet_store::{CorruptEffects, UnreadableValue};

use crate::peer::ConnectError;

/// Why the source of a migration cannot send a batch of slots.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExportError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Spill(#[from] UnreadableValue),
    #[error("there is no connection")]
    NotConnected,
    #[error("the link to the NameNode was lost")]
    NameNodeLost,
    #[error("the target is not a member (any more)")]
    TargetNotMember,
    #[error("the target closed the connection")]
    TargetClosed,
    #[error("the target answered {name:?}")]
    UnexpectedFrame { name: String },
    #[error("a replica has not acknowledged the last changes")]
    NotAcknowledged,
    #[error("this node does not own slot {0} any more")]
    NotOwner(Slot),
    #[error("slot {0} is no longer migrating")]
    NotMigrating(Slot),
    #[error("slot {0} is busy with a slow command")]
    Busy(Slot),
    #[error("slot {0} changes faster than it can be migrated")]
    Overrun(Slot),
}

/// Why the target of a migration refuses a batch of slots, or closes the connection. In the texts, "it" means the target.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ImportError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error("the source has gone silent in the middle of a batch")]
    SourceSilent,
    #[error("a member of the cluster has not heard yet that this node has joined")]
    NotIntroduced,
    #[error("the frame {name:?} is not understood")]
    UnexpectedFrame { name: String },
    #[error("{frame} without LEARN")]
    NoBatch { frame: &'static str },
    #[error("{frame} for a slot that is not being imported")]
    NotInBatch { frame: &'static str },
    #[error("this node cannot write to its disk")]
    SyncFailed,
    #[error("it cannot write to its disk: {reason}")]
    DiskFailed { reason: String },
    #[error("it cannot write to its spill file")]
    SpillFailed,
    #[error("slot {0} cannot be imported now")]
    SlotUnavailable(Slot),
    #[error("slot {0} is no longer migrating")]
    NotMigrating(Slot),
    #[error("slot {0}: {1}")]
    CorruptData(Slot, CorruptEffects),
    #[error("slot {0}: its WATCHED is damaged")]
    CorruptWatchers(Slot),
    #[error("slot {0}: checksum mismatch")]
    ChecksumMismatch(Slot),
    #[error("slot {slot} has {here} keys here and {at_source} at its source")]
    KeyCountMismatch { slot: Slot, here: u64, at_source: u64 },
    #[error("this node is no up-to-date replica of slot {0}")]
    StaleReplica(Slot),
}
