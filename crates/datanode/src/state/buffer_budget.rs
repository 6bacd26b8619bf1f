//! The memory that a node may use for buffers, and its division among them (decision 0075).
//!
//! The budget is what the machine or container leaves beside `maxmemory`. Each [`BufferClass`] gets a share of it. The budget only
//! computes limits. The owner of a buffer counts its bytes, and makes writers wait or drops something at the limit.
//!
//! A limit may change at any time, and a buffer may then be far above it. No correctness depends on the value of a limit, so all
//! accesses are relaxed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;

const MIB: u64 = 1024 * 1024;
/// The percentage of a node's memory that its keys take by default.
pub(crate) const AUTO_PERCENT: u64 = 70;
/// The memory of an empty process: its code, its threads and the tables of the slots.
const PROCESS_BYTES: u64 = 32 * MIB;
/// The allocator wastes up to 1/16 of `maxmemory` before keys are evicted for that.
const WASTE_SHARE: u64 = 16;
/// Keys are assumed to leave 1/10 of the memory, even if `maxmemory` allows them more.
const SPARE_SHARE_MIN: u64 = 10;
/// The smallest budget. A node needs it to serve at all.
const BUDGET_BYTES_MIN: u64 = 16 * MIB;
/// One request may take 1/10 of the budget. A large write is copied for the owner, for the log and for the replicas.
const REQUEST_SHARE: u64 = 10;
/// One reply, or the temporary memory of one command, may take 1/8 of the budget. Several slow commands run at a time.
const COMMAND_SHARE: u64 = 8;

/// A kind of buffer with a limit of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BufferClass {
    /// The requests and the unread replies of clients. The setting `maxmemory-clients` replaces this limit.
    Clients,
    /// The unread replies to writes, and one large reply to a read.
    ProtectedReplies,
    /// The commands that wait for a slot or for another node.
    WaitingCommands,
    /// The removed values that a background thread has not freed yet.
    LazyFree,
    /// The records that the disk has not synced.
    UnsyncedLog,
    /// The records that one replica has not acknowledged.
    ReplicationBacklog,
    /// The deduplication records.
    Deduplication,
    /// The messages and keyspace events that wait for replicas.
    HeldMessages,
    /// The messages for the subscribers of one other node.
    PeerMessages,
    /// The unsent requests of one link to another node.
    PeerRequests,
    /// The unsent answers of one link from another node.
    PeerAnswers,
    /// The spilled values that commands have read from the disk.
    PinnedValues,
    /// The changes that one migration or one snapshot has not sent or written yet.
    ExportBacklog,
    /// The changes that replicas miss while their node restarts.
    ResyncBacklog,
}

/// What a limit applies to.
#[derive(Debug, Clone, Copy)]
enum LimitScope {
    Node,
    /// The share is divided among the other nodes.
    Peer,
    /// The share is divided among the links. Each worker has a link to each other node.
    Link,
}

/// How the limit of a class follows from the budget.
struct ClassRule {
    /// The share of the budget.
    percent: u64,
    scope: LimitScope,
    /// The lowest limit, in MiB. It keeps the buffer useful in a small container or a large cluster.
    floor_mib: u64,
    /// The highest limit, in MiB. A larger buffer would make nothing faster.
    ceiling_mib: u64,
}

impl BufferClass {
    const ALL: [Self; 14] = [
        Self::Clients,
        Self::ProtectedReplies,
        Self::WaitingCommands,
        Self::LazyFree,
        Self::UnsyncedLog,
        Self::ReplicationBacklog,
        Self::Deduplication,
        Self::HeldMessages,
        Self::PeerMessages,
        Self::PeerRequests,
        Self::PeerAnswers,
        Self::PinnedValues,
        Self::ExportBacklog,
        Self::ResyncBacklog,
    ];

    const fn rule(self) -> ClassRule {
        use LimitScope::{Link, Node, Peer};
        let (percent, scope, floor_mib, ceiling_mib) = match self {
            Self::Clients => (20, Node, 4, 1024),
            Self::ProtectedReplies => (25, Node, 5, 4096),
            Self::WaitingCommands => (5, Node, 1, 64),
            Self::LazyFree => (3, Node, 1, 64),
            // A quarter of the floor is what workers may write without waking the log writer.
            Self::UnsyncedLog => (7, Node, 4, 32),
            Self::ReplicationBacklog => (7, Peer, 1, 16),
            // The floor is above the longest reply that is recorded.
            Self::Deduplication => (3, Node, 2, 32),
            // The floor is above the messages that may wait for an unresponsive replica.
            Self::HeldMessages => (3, Node, 2, 32),
            Self::PeerMessages => (2, Peer, 1, 2),
            Self::PeerRequests => (5, Link, 2, 64),
            Self::PeerAnswers => (5, Link, 1, 32),
            Self::PinnedValues => (5, Node, 1, 64),
            Self::ExportBacklog => (5, Node, 1, 16),
            Self::ResyncBacklog => (5, Node, 1, 1024),
        };
        ClassRule { percent, scope, floor_mib, ceiling_mib }
    }

    /// Returns the highest limit that the class can have, in bytes.
    pub(crate) const fn ceiling_bytes(self) -> u64 {
        self.rule().ceiling_mib * MIB
    }
}

/// The limits for the buffers of one node. The default is that of a machine with unlimited memory.
#[derive(Debug)]
pub(crate) struct BufferBudget {
    /// Held while the limits are computed, so that the last change wins in all of them.
    inputs: Mutex<BudgetInputs>,
    bytes: AtomicU64,
    /// The limits in bytes, by [`BufferClass`].
    limits: [AtomicU64; BufferClass::ALL.len()],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct BudgetInputs {
    bytes: u64,
    peers: u64,
    workers: u64,
}

impl Default for BufferBudget {
    fn default() -> Self {
        Self::new(1)
    }
}

impl BufferBudget {
    /// Creates an unlimited budget for a node with this many workers.
    pub(crate) fn new(workers: usize) -> Self {
        let inputs = BudgetInputs { bytes: u64::MAX, peers: 1, workers: workers.max(1) as u64 };
        Self {
            inputs: Mutex::new(inputs),
            bytes: AtomicU64::new(inputs.bytes),
            limits: BufferClass::ALL.map(|class| AtomicU64::new(inputs.limit(class))),
        }
    }

    /// Derives the budget from the memory that the node may use in all, and from `maxmemory`, which is 0 if keys have no limit.
    /// The caller has to wake the commands that wait at a limit.
    pub(crate) fn set_memory(&self, node_bytes: u64, maxmemory: u64) {
        let key_bytes = match maxmemory {
            0 => node_bytes / 100 * AUTO_PERCENT,
            bytes => bytes.min(node_bytes - node_bytes / SPARE_SHARE_MIN),
        };
        let bytes =
            (node_bytes - key_bytes).saturating_sub(PROCESS_BYTES + key_bytes / WASTE_SHARE);
        self.update(|inputs| inputs.bytes = bytes.max(BUDGET_BYTES_MIN));
    }

    /// Sets the number of other nodes. Returns whether a limit has changed, so that the caller has to wake waiting commands.
    pub(crate) fn set_peers(&self, peers: usize) -> bool {
        self.update(|inputs| inputs.peers = peers.max(1) as u64)
    }

    /// Changes the inputs. Returns whether the limit of a class has changed.
    fn update(&self, change: impl FnOnce(&mut BudgetInputs)) -> bool {
        let mut inputs = self.inputs.lock();
        let before = *inputs;
        change(&mut inputs);
        if *inputs == before {
            return false;
        }
        self.bytes.store(inputs.bytes, Relaxed);
        let mut has_changed = false;
        for class in BufferClass::ALL {
            let limit = inputs.limit(class);
            has_changed |= self.limits[class as usize].swap(limit, Relaxed) != limit;
        }
        has_changed
    }

    /// Returns the whole budget in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the limit of a class in bytes. The class says whether it is for the node, for one other node or for one link.
    #[inline]
    pub(crate) fn limit(&self, class: BufferClass) -> u64 {
        self.limits[class as usize].load(Relaxed)
    }

    /// Returns the limit in bytes for one request, for the queue of one transaction, and for a string that grows.
    pub(crate) fn request_bytes_max(&self) -> u64 {
        self.bytes() / REQUEST_SHARE
    }

    /// Returns the limit in bytes for one reply, and for the temporary memory of one command.
    #[inline]
    pub(crate) fn command_bytes_max(&self) -> u64 {
        self.bytes() / COMMAND_SHARE
    }
}

impl BudgetInputs {
    fn limit(self, class: BufferClass) -> u64 {
        let rule = class.rule();
        let buffers = match rule.scope {
            LimitScope::Node => 1,
            LimitScope::Peer => self.peers,
            LimitScope::Link => self.peers * self.workers,
        };
        (self.bytes / 100 * rule.percent / buffers)
            .clamp(rule.floor_mib * MIB, class.ceiling_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTAINER: u64 = 512 * MIB;
    const LARGE_MACHINE: u64 = 128 * 1024 * MIB;

    fn budget(node_bytes: u64, maxmemory: u64) -> BufferBudget {
        let budget = BufferBudget::new(2);
        budget.set_memory(node_bytes, maxmemory);
        budget
    }

    fn limits(budget: &BufferBudget) -> [u64; 14] {
        BufferClass::ALL.map(|class| budget.limit(class))
    }

    #[test]
    fn the_shares_of_all_classes_are_the_whole_budget() {
        assert_eq!(BufferClass::ALL.iter().map(|class| class.rule().percent).sum::<u64>(), 100);
        for (index, class) in BufferClass::ALL.into_iter().enumerate() {
            assert_eq!(class as usize, index, "{class:?} is the index of its limit");
        }
    }

    #[test]
    fn full_buffers_fit_into_a_small_container_beside_the_keys() {
        let maxmemory = CONTAINER / 100 * AUTO_PERCENT;
        let budget = budget(CONTAINER, maxmemory);
        assert_eq!(budget.bytes() / MIB, 99);
        let links =
            budget.limit(BufferClass::PeerRequests) + budget.limit(BufferClass::PeerAnswers);
        // The second worker has links, too.
        let buffers = limits(&budget).iter().sum::<u64>() + links;
        assert!(buffers <= budget.bytes(), "{buffers}");
        assert!(budget.request_bytes_max() < budget.limit(BufferClass::Clients));
        assert!(budget.request_bytes_max() < budget.command_bytes_max(), "a value can be read");
    }

    #[test]
    fn a_large_machine_has_the_ceilings_whatever_maxmemory_is() {
        let ceilings = BufferClass::ALL.map(BufferClass::ceiling_bytes);
        assert_eq!(limits(&BufferBudget::default()), ceilings);
        for maxmemory in [0, 1, 8 * MIB, LARGE_MACHINE / 2] {
            assert_eq!(limits(&budget(LARGE_MACHINE, maxmemory)), ceilings, "{maxmemory}");
            assert_eq!(limits(&budget(u64::MAX, maxmemory)), ceilings, "{maxmemory}");
        }
    }

    #[test]
    fn the_budget_follows_maxmemory_down_to_a_floor() {
        let budget = budget(CONTAINER, 0);
        let mib_with = |maxmemory| {
            budget.set_memory(CONTAINER, maxmemory);
            budget.bytes() / MIB
        };
        assert_eq!(
            [0, 256 * MIB, 400 * MIB, CONTAINER, u64::MAX].map(mib_with),
            [99, 208, 55, 16, 16]
        );
        assert_eq!(budget.limit(BufferClass::Deduplication), 2 * MIB);
        budget.set_memory(0, 0);
        assert_eq!(budget.bytes(), BUDGET_BYTES_MIN);
    }

    #[test]
    fn other_nodes_divide_a_share_among_them() {
        let budget = budget(CONTAINER, 0);
        let backlog = budget.limit(BufferClass::ReplicationBacklog);
        let log = budget.limit(BufferClass::UnsyncedLog);
        assert!(!budget.set_peers(0) && budget.set_peers(4) && !budget.set_peers(4));
        assert_eq!(budget.limit(BufferClass::ReplicationBacklog), backlog / 4);
        assert_eq!(budget.limit(BufferClass::UnsyncedLog), log);
        budget.set_peers(1000);
        assert_eq!(budget.limit(BufferClass::ReplicationBacklog), MIB);
    }
}
