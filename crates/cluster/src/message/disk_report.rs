//! What a node reports about its data directory when it registers.

use std::collections::BTreeMap;

use annulet_ring::{Epoch, Incarnation, Slot};
use serde::{Deserialize, Serialize};

/// The content of a node's data directory (R19).
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DiskReport {
    /// The latest processes that have used the directory.
    pub incarnations: Vec<Incarnation>,
    /// The copies that the node has loaded, and that it has neither served, attached to an owner nor discarded since.
    pub copies: BTreeMap<Slot, CopyVersion>,
    /// The position at which the loaded log ends, a torn tail included; `None` once the node has written to it.
    pub log_position: Option<u64>,
    /// The earlier process of this node whose newer directory this one may replace, with the operator's consent.
    pub accepts_loss_of: Option<Incarnation>,
}

/// The version of a copy on disk. Of two in-sync copies of a slot, the higher one has all that the other has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "(Epoch, u64)", into = "(Epoch, u64)")]
pub struct CopyVersion {
    /// The epoch at which the copy began, was imported, or last got a new owner or new replicas.
    pub term: Epoch,
    /// The sequence number of the latest write.
    pub sequence: u64,
}

impl From<(Epoch, u64)> for CopyVersion {
    fn from((term, sequence): (Epoch, u64)) -> Self {
        Self { term, sequence }
    }
}

impl From<CopyVersion> for (Epoch, u64) {
    fn from(version: CopyVersion) -> Self {
        (version.term, version.sequence)
    }
}
