//! The memory that a node may use for buffers, and its division among them (docs/internals/memory.md#buffers).
//!
//! The budget is the memory of the machine or container that the keys do not use, so it shrinks while the node fills. Each
//! [`BufferClass`] gets a share of it. The budget only computes limits. The owner of a buffer counts its bytes, and makes writers wait
//! or drops something at the limit.
//!
//! A limit may change at any time, and a buffer may then be far above it. No correctness depends on the value of a limit, so all
//! accesses are relaxed.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

const MIB: u64 = 1024 * 1024;
/// The keys take 1/16 more memory than is counted for them, because of the holes between them.
const SLACK_SHARE: u64 = 16;
/// The memory of an empty process: its code, its threads and the tables of the slots.
const PROCESS_BYTES: u64 = 32 * MIB;
/// The memory of the keys is rounded up to 1/32 of the node's memory. So the limits change rarely, and they fall before the
/// keys need the memory.
const KEY_STEPS: u64 = 32;
/// The smallest budget. A node needs it to serve ordinary requests.
const BUDGET_BYTES_MIN: u64 = 32 * MIB;
/// One request may take 1/10 of the budget. A large write is copied for the owner, for the log and for the replicas.
const REQUEST_SHARE: u64 = 10;
/// One reply, or the temporary memory of one command, may take 1/8 of the budget. Several slow commands run at a time.
const COMMAND_SHARE: u64 = 8;
/// The key names that KEYS collects on one node may take 1/4 of the budget. They are copied twice on their way to another node.
const KEY_LIST_SHARE: u64 = 4;
/// The buffers of clients take at most 1/4 of `maxmemory`, or [`CLIENTS_BYTES_MIN`] if that is more. So a small cache stays small on a
/// machine that it shares with other programs.
const CLIENTS_SHARE: u64 = 4;
const CLIENTS_BYTES_MIN: u64 = 128 * MIB;
/// The unread replies to writes may take at most this many times the limit for the buffers of clients.
const PROTECTED_FACTOR: u64 = 4;

/// A kind of buffer with a limit of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BufferClass {
    /// The requests and the unread replies of clients. The setting `maxmemory-clients` replaces this limit.
    Clients,
    /// The unread replies to writes.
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

/// How the limits follow from the budget, in the order of the classes. Each has its percentage of the budget, its scope, and its lowest
/// and highest limit in MiB. The lowest keeps a buffer useful in a small container, and above the highest nothing would be faster.
const RULES: [(BufferClass, u64, LimitScope, u64, u64); 14] = [
    (BufferClass::Clients, 30, LimitScope::Node, 4, 1024),
    (BufferClass::ProtectedReplies, 20, LimitScope::Node, 5, 4096),
    (BufferClass::WaitingCommands, 4, LimitScope::Node, 1, 64),
    (BufferClass::LazyFree, 2, LimitScope::Node, 1, 64),
    // A quarter of the floor is what workers may write without waking the log writer.
    (BufferClass::UnsyncedLog, 6, LimitScope::Node, 4, 32),
    (BufferClass::ReplicationBacklog, 6, LimitScope::Peer, 1, 16),
    // The floor is above the longest reply that is recorded.
    (BufferClass::Deduplication, 3, LimitScope::Node, 2, 32),
    // The floor is above the messages that may wait for an unresponsive replica.
    (BufferClass::HeldMessages, 3, LimitScope::Node, 2, 32),
    (BufferClass::PeerMessages, 2, LimitScope::Peer, 1, 2),
    (BufferClass::PeerRequests, 5, LimitScope::Link, 2, 64),
    (BufferClass::PeerAnswers, 5, LimitScope::Link, 1, 32),
    (BufferClass::PinnedValues, 5, LimitScope::Node, 1, 64),
    (BufferClass::ExportBacklog, 5, LimitScope::Node, 1, 16),
    (BufferClass::ResyncBacklog, 4, LimitScope::Node, 1, 1024),
];

impl BufferClass {
    /// Returns the highest limit that the class can have, in bytes.
    pub(crate) const fn ceiling_bytes(self) -> u64 {
        RULES[self as usize].4 * MIB
    }
}

/// The facts from which the limits follow. The default is a machine with unlimited memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BudgetInputs {
    /// The memory that the node may use in all, in bytes.
    pub(crate) node_bytes: u64,
    /// The setting `maxmemory` in bytes. With 0, the keys have no limit.
    pub(crate) maxmemory: u64,
    /// The setting `maxmemory-clients` in bytes. With 0, the budget decides.
    pub(crate) maxmemory_clients: u64,
    /// The memory that counts towards `maxmemory` now, in bytes.
    pub(crate) key_bytes: u64,
    /// The number of other nodes.
    pub(crate) peers: u64,
    pub(crate) workers: u64,
}

impl Default for BudgetInputs {
    fn default() -> Self {
        Self {
            node_bytes: u64::MAX,
            maxmemory: 0,
            maxmemory_clients: 0,
            key_bytes: 0,
            peers: 1,
            workers: 1,
        }
    }
}

impl BudgetInputs {
    /// Returns about the highest `maxmemory` in bytes that leaves the smallest budget free.
    pub(crate) fn safe_maxmemory(self) -> u64 {
        let bytes = self.node_bytes.saturating_sub(PROCESS_BYTES + BUDGET_BYTES_MIN);
        bytes - bytes / SLACK_SHARE
    }

    fn bytes(self) -> u64 {
        let step = (self.node_bytes / KEY_STEPS).max(1);
        // A full cache stays a little below `maxmemory`, but that memory is not free.
        let key_bytes = self.key_bytes + self.key_bytes / SLACK_SHARE;
        let key_bytes = (key_bytes / step + 1).saturating_mul(step);
        let key_bytes = if self.maxmemory > 0 { key_bytes.min(self.maxmemory) } else { key_bytes };
        let overhead = PROCESS_BYTES + key_bytes / SLACK_SHARE;
        self.node_bytes.saturating_sub(key_bytes).saturating_sub(overhead).max(BUDGET_BYTES_MIN)
    }

    fn request_bytes_max(self) -> u64 {
        match self.maxmemory_clients {
            0 => self.bytes() / REQUEST_SHARE,
            bytes => bytes.min(self.bytes() / REQUEST_SHARE),
        }
    }

    fn protected_bytes_max(self) -> u64 {
        let key_bytes_max = if self.maxmemory > 0 { self.maxmemory } else { u64::MAX };
        key_bytes_max
            .saturating_add(2 * self.limit(BufferClass::ProtectedReplies))
            .min(self.bytes())
    }

    fn limit(self, class: BufferClass) -> u64 {
        let (listed, percent, scope, floor_mib, _) = RULES[class as usize];
        debug_assert_eq!(listed, class);
        let buffers = match scope {
            LimitScope::Node => 1,
            LimitScope::Peer => self.peers,
            LimitScope::Link => self.peers * self.workers,
        };
        let share = (self.bytes() / 100 * percent / buffers.max(1))
            .clamp(floor_mib * MIB, class.ceiling_bytes());
        match class {
            BufferClass::Clients if self.maxmemory_clients > 0 => self.maxmemory_clients,
            BufferClass::Clients if self.maxmemory > 0 => {
                share.min((self.maxmemory / CLIENTS_SHARE).max(CLIENTS_BYTES_MIN))
            }
            BufferClass::ProtectedReplies => {
                let bytes = self.limit(BufferClass::Clients).saturating_mul(PROTECTED_FACTOR);
                if self.maxmemory_clients > 0 { bytes } else { bytes.min(share) }
            }
            _ => share,
        }
    }
}

/// The limits for the buffers of one node.
#[derive(Debug)]
pub(crate) struct BufferBudget {
    bytes: AtomicU64,
    request_bytes_max: AtomicU64,
    protected_bytes_max: AtomicU64,
    /// The limits in bytes, by [`BufferClass`].
    limits: [AtomicU64; RULES.len()],
}

impl Default for BufferBudget {
    fn default() -> Self {
        Self::new(BudgetInputs::default())
    }
}

impl BufferBudget {
    pub(crate) fn new(inputs: BudgetInputs) -> Self {
        Self {
            bytes: AtomicU64::new(inputs.bytes()),
            request_bytes_max: AtomicU64::new(inputs.request_bytes_max()),
            protected_bytes_max: AtomicU64::new(inputs.protected_bytes_max()),
            limits: RULES.map(|(class, ..)| AtomicU64::new(inputs.limit(class))),
        }
    }

    /// Computes all limits anew. Returns whether the limit of a class has risen, so that the caller has to wake waiting commands.
    /// Only one thread may call this at a time.
    pub(crate) fn set(&self, inputs: BudgetInputs) -> bool {
        self.bytes.store(inputs.bytes(), Relaxed);
        self.request_bytes_max.store(inputs.request_bytes_max(), Relaxed);
        self.protected_bytes_max.store(inputs.protected_bytes_max(), Relaxed);
        let mut has_risen = false;
        for (class, ..) in RULES {
            let limit = inputs.limit(class);
            has_risen |= self.limits[class as usize].swap(limit, Relaxed) < limit;
        }
        has_risen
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
        self.request_bytes_max.load(Relaxed)
    }

    /// Returns the bytes of unread replies to writes at which clients are closed although they read. Pops alone do not reach it,
    /// because the budget grows by the memory that they free.
    pub(crate) fn protected_bytes_max(&self) -> u64 {
        self.protected_bytes_max.load(Relaxed)
    }

    /// Returns whether the limit for one request comes from `maxmemory-clients`, and not from the free memory.
    pub(crate) fn is_request_limit_configured(&self) -> bool {
        self.request_bytes_max() < self.bytes() / REQUEST_SHARE
    }

    /// Returns the limit in bytes for one reply, and for the temporary memory of one command.
    #[inline]
    pub(crate) fn command_bytes_max(&self) -> u64 {
        self.bytes() / COMMAND_SHARE
    }

    /// Returns the limit in bytes for the key names that KEYS collects from each of `owners` nodes. One node holds the whole reply,
    /// so the limits add up to at most half of the budget.
    pub(crate) fn key_list_bytes_max(&self, owners: usize) -> u64 {
        self.bytes() / KEY_LIST_SHARE.max(2 * owners as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTAINER: u64 = 512 * MIB;
    const AUTO: u64 = CONTAINER / 10 * 7;
    const LARGE_MACHINE: u64 = 128 * 1024 * MIB;

    fn inputs(node_bytes: u64, maxmemory: u64, key_bytes: u64) -> BudgetInputs {
        BudgetInputs { node_bytes, maxmemory, key_bytes, workers: 2, ..BudgetInputs::default() }
    }

    fn limits(inputs: BudgetInputs) -> [u64; 14] {
        RULES.map(|rule| rule.0).map(|class| inputs.limit(class))
    }

    #[test]
    fn the_shares_of_all_classes_are_the_whole_budget() {
        assert_eq!(RULES.iter().map(|rule| rule.1).sum::<u64>(), 100);
        for (index, class) in RULES.map(|rule| rule.0).into_iter().enumerate() {
            assert_eq!(class as usize, index, "{class:?} is the index of its limit");
        }
    }

    #[test]
    fn full_buffers_fit_into_a_small_container_beside_the_keys() {
        let full = inputs(CONTAINER, AUTO, AUTO);
        let budget = BufferBudget::new(full);
        assert_eq!(budget.bytes() / MIB, 99);
        let links =
            budget.limit(BufferClass::PeerRequests) + budget.limit(BufferClass::PeerAnswers);
        // The second worker has links, too.
        let buffers = limits(full).iter().sum::<u64>() + links;
        assert!(buffers <= budget.bytes(), "{buffers}");
        assert!(budget.request_bytes_max() < budget.command_bytes_max(), "a value can be read");
    }

    #[test]
    fn buffers_use_the_memory_that_keys_leave_free_down_to_a_floor() {
        let mib = |maxmemory, key_mib| inputs(CONTAINER, maxmemory, key_mib * MIB).bytes() / MIB;
        assert_eq!([0, 200, 358, 400].map(|key_mib| mib(AUTO, key_mib)), [463, 242, 99, 99]);
        for maxmemory in [0, CONTAINER, u64::MAX] {
            assert_eq!([0, 200, 500].map(|key_mib| mib(maxmemory, key_mib)), [463, 242, 32]);
        }
        assert_eq!(inputs(0, 0, 0).bytes(), BUDGET_BYTES_MIN);
    }

    #[test]
    fn a_large_machine_has_the_ceilings() {
        let ceilings = RULES.map(|rule| rule.0).map(BufferClass::ceiling_bytes);
        for node_bytes in [LARGE_MACHINE, u64::MAX] {
            for maxmemory in [0, LARGE_MACHINE / 2] {
                assert_eq!(limits(inputs(node_bytes, maxmemory, maxmemory)), ceilings);
            }
        }
    }

    #[test]
    fn a_small_cache_on_a_large_machine_takes_large_requests_unless_a_setting_forbids_them() {
        let small = inputs(LARGE_MACHINE, 8 * MIB, 0);
        assert_eq!(small.limit(BufferClass::Clients), CLIENTS_BYTES_MIN);
        assert!(small.request_bytes_max() > 512 * MIB);
        for maxmemory_clients in [MIB, 1024 * MIB] {
            let set = BudgetInputs { maxmemory_clients, ..small };
            assert_eq!(set.limit(BufferClass::Clients), maxmemory_clients);
            assert_eq!(set.request_bytes_max(), maxmemory_clients);
            assert!(BufferBudget::new(set).is_request_limit_configured());
        }
        assert!(!BufferBudget::new(small).is_request_limit_configured());
    }

    #[test]
    fn other_nodes_divide_a_share_among_them() {
        let full = inputs(CONTAINER, AUTO, AUTO);
        let budget = BufferBudget::new(full);
        let backlog = budget.limit(BufferClass::ReplicationBacklog);
        assert!(!budget.set(BudgetInputs { peers: 4, ..full }), "no limit has risen");
        assert_eq!(budget.limit(BufferClass::ReplicationBacklog), backlog / 4);
        assert_eq!(budget.limit(BufferClass::UnsyncedLog), full.limit(BufferClass::UnsyncedLog));
        budget.set(BudgetInputs { peers: 1000, ..full });
        assert_eq!(budget.limit(BufferClass::ReplicationBacklog), MIB);
        assert!(budget.set(full));
    }
}
