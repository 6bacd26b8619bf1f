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
    /// The memory that the target may use for the slots.
    pub room: ImportRoom,
    /// Bytes of the evictable keys in the unsharded databases of a drain. They come on top of the room, because the target can evict
    /// them only after the migration.
    pub evictable_bytes: u64,
}

/// The memory that the target of a migration may use. It works out the bytes itself, because its limit may have changed since its last
/// heartbeat. The limit includes a writable spill file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportRoom {
    /// Its free memory. No key is evicted for the slots.
    Free,
    /// Its limit, of which a new replica leaves a sixteenth free.
    #[default]
    Normal,
    /// Its whole limit, also for a replica.
    Whole,
    /// As much as its machine can safely spare, up to twice its limit, even if its spill file is unwritable. The slots would be lost
    /// otherwise, because the owner and all replicas of a slot are stopping.
    Urgent,
}

impl ImportRoom {
    /// All rooms, in the order of their numbers.
    pub const ALL: [Self; 4] = [Self::Free, Self::Normal, Self::Whole, Self::Urgent];
}
