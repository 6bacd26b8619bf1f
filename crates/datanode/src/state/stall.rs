//! The reasons for which a command cannot run on a slot of this node now, although it may run there later.

/// Why a command has to wait at the owner of its slot. The command has had no effect.
///
/// The node's [changes](super::slots::LocalSlots::changes) say when to try again. The numbers are part of the protocol between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stall {
    /// The slot is in the last step of a migration, which ends with a decision of the NameNode.
    Migration = 0,
    /// This node was promoted after a failure, and waits until the former owner can no longer serve the slot.
    Promotion = 1,
    /// A slow command is running on the slot.
    Busy = 2,
    /// The slot is paused, so that its migration can catch up or a blocked client can take its elements.
    Paused = 3,
    /// The log has too many records that are not synced, or the node is about to stop.
    LogBacklog = 4,
    /// The disk is full or has failed. Only a client that is blocked already waits for that; others get `-MISCONF`.
    DiskFault = 5,
    /// A replica is too far behind, or has no free memory.
    ReplicaBacklog = 6,
    /// A replica does not answer, and the NameNode has not removed it.
    ReplicaUnresponsive = 7,
    /// The slot lacks `min-replicas-to-write`. Only a client that is blocked already waits for that; others get `-NOREPLICAS`.
    TooFewReplicas = 8,
    /// The memory is full, and values are being spilled to the disk.
    Spill = 9,
    /// Too many messages wait for subscribers on other nodes, or for replicas.
    Subscribers = 10,
    /// The near caches of other nodes have a key that the command may change, and their leases are being recalled.
    LeaseRecall = 11,
    /// The command's keys are closed while the mode or the key group of their database is switched, which ends with a decision of the NameNode.
    ModeSwitch = 12,
    /// This node's lease has ended, because it reaches neither the NameNode nor a majority of the members.
    NoLease = 13,
    /// The command would copy much into its reply, and the node has no [room](super::clients::reply_room) for that.
    ReplyRoom = 14,
    /// The command needs memory, which the node is about to free without evicting a key.
    Memory = 15,
    /// A transaction across slots has locked one of the command's keys.
    KeyLock = 16,
    /// A backup keeps so many old values that it has to read some of them first.
    Backup = 17,
}

impl Stall {
    /// All stalls, in the order of their numbers.
    pub(crate) const ALL: [Self; 18] = [
        Self::Migration,
        Self::Promotion,
        Self::Busy,
        Self::Paused,
        Self::LogBacklog,
        Self::DiskFault,
        Self::ReplicaBacklog,
        Self::ReplicaUnresponsive,
        Self::TooFewReplicas,
        Self::Spill,
        Self::Subscribers,
        Self::LeaseRecall,
        Self::ModeSwitch,
        Self::NoLease,
        Self::ReplyRoom,
        Self::Memory,
        Self::KeyLock,
        Self::Backup,
    ];

    /// Returns whether the stall ends without a repair. A command waits for such a stall beyond its deadline.
    /// `has_namenode` says whether this node's link to the NameNode is up.
    pub(crate) fn ends_by_itself(self, has_namenode: bool) -> bool {
        match self {
            Self::Migration | Self::Promotion | Self::ModeSwitch => has_namenode,
            Self::Busy
            | Self::Paused
            | Self::LogBacklog
            | Self::ReplicaBacklog
            | Self::Spill
            | Self::Subscribers
            | Self::LeaseRecall
            | Self::ReplyRoom
            | Self::Memory
            | Self::Backup => true,
            Self::DiskFault
            | Self::ReplicaUnresponsive
            | Self::TooFewReplicas
            | Self::NoLease
            | Self::KeyLock => false,
        }
    }

    /// Returns the name of the stall in INFO and in the metrics.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Migration => "migration",
            Self::Promotion => "promotion",
            Self::Busy => "busy",
            Self::Paused => "paused",
            Self::LogBacklog => "log_backlog",
            Self::DiskFault => "disk_fault",
            Self::ReplicaBacklog => "replica_backlog",
            Self::ReplicaUnresponsive => "replica_unresponsive",
            Self::TooFewReplicas => "too_few_replicas",
            Self::Spill => "spill",
            Self::Subscribers => "subscribers",
            Self::LeaseRecall => "lease_recall",
            Self::ModeSwitch => "mode_switch",
            Self::NoLease => "no_lease",
            Self::ReplyRoom => "reply_room",
            Self::Memory => "memory",
            Self::KeyLock => "key_lock",
            Self::Backup => "backup",
        }
    }

    /// Returns the words that follow "Slot N" in the `-TRYAGAIN` error of a command that has waited in vain.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Migration => "is migrating, and its owner waits for the NameNode to confirm that",
            Self::Promotion => "is failing over to a replica",
            Self::Busy => "is busy with a slow command",
            Self::Paused => "is paused for a migration or for a blocked client",
            Self::LogBacklog => "waits for the disk of its owner",
            Self::DiskFault => "is on a node whose disk is full or has failed",
            Self::ReplicaBacklog => "waits for a replica to catch up",
            Self::ReplicaUnresponsive => {
                "has a replica that does not answer, and the NameNode has not removed it"
            }
            Self::TooFewReplicas => "has fewer replicas than min-replicas-to-write",
            Self::Spill => "waits for its owner to spill values to disk",
            Self::Subscribers => "waits for published messages to be delivered",
            Self::LeaseRecall => "waits for the near caches of other nodes to drop a key",
            Self::ReplyRoom => "waits for other clients to read their replies",
            Self::Memory => "waits for its owner to free memory",
            Self::Backup => "waits for a backup to catch up",
            Self::KeyLock => "has a key that a transaction has locked; see \"annulet status\"",
            Self::ModeSwitch => {
                "waits for the NameNode to finish switching the mode or the key group of this database"
            }
            Self::NoLease => {
                "is on a node that reaches neither the NameNode nor a majority of the nodes"
            }
        }
    }
}

// The number of a stall is its index in `ALL`.
const _: () = {
    let mut index = 0;
    while index < Stall::ALL.len() {
        assert!(Stall::ALL[index] as usize == index);
        index += 1;
    }
};
