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
    /// How far the target may exceed its memory limit, so that a drain loses no keys.
    #[serde(default)]
    pub overcommit: Overcommit,
    /// Whether the target is to accept the slots although its spill file is unwritable: they would be lost otherwise.
    #[serde(default)]
    pub is_urgent: bool,
    /// Whether the target may evict keys to make room for evictable keys. Otherwise they must fit into its free memory.
    #[serde(default)]
    pub may_evict: bool,
}

/// How far the target of a migration may exceed its memory limit. The default is not at all.
///
/// The target works out the bytes itself, because its limit may have changed since its last heartbeat.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Overcommit {
    /// The target may add its limit divided by this number. With 0, it adds no fraction.
    pub divisor: u64,
    /// The most that a draining node has been above its limit. The target may add this, up to the size of the target's limit.
    pub excess_bytes: u64,
    /// Bytes of the evictable keys in the arriving unsharded databases. The target can evict these keys only after the migration.
    pub evictable_bytes: u64,
}

impl Overcommit {
    /// Returns the bytes by which a node may exceed a limit of `limit_bytes`.
    pub fn above(self, limit_bytes: u64) -> u64 {
        let fraction = limit_bytes.checked_div(self.divisor).unwrap_or(0);
        let excess = self.excess_bytes.min(limit_bytes);
        fraction.saturating_add(excess).saturating_add(self.evictable_bytes)
    }
}
