//! The body of the message `MOVE`.

use annulet_ring::{NodeRef, SlotSet};
use serde::{Deserialize, Serialize};

use super::{AttemptId, MigrationKind};

/// A batch of slots that the NameNode asks a node to migrate.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct MigrationOrder {
    /// The attempt.
    pub attempt: AttemptId,
    /// What the target becomes.
    #[serde(default)]
    pub kind: MigrationKind,
    /// The node that receives the slots.
    pub target: NodeRef,
    /// The slots of the batch.
    pub slots: SlotSet,
    /// Bytes by which the target may exceed its memory limit, so that a drain loses no keys.
    #[serde(default)]
    pub overcommit_bytes: u64,
    /// Whether the target is to accept the slots although its spill file is unwritable: they would be lost otherwise.
    #[serde(default)]
    pub is_urgent: bool,
    /// Whether the target may evict keys to make room for evictable keys. Otherwise they must fit into its free memory.
    #[serde(default)]
    pub may_evict: bool,
}
