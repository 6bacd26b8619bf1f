//! The levels of memory at which a DataNode acts, in ascending order. The order is asserted, because the rules rely on it: for example,
//! spilling has to begin before eviction does.
//!
//! The NameNode plans with levels of its own (`cluster/src/coordinator/planner/bin_packing.rs`).

use annulet_cluster::migration::FULL_SYNC_HEADROOM_SHARE;

/// A fraction of some amount of memory. The table of a level says which amount that is.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MemoryLevel {
    /// The amount divided by this number.
    Share(u64),
    /// This percentage of the amount.
    Percent(u64),
    /// The amount, less its share with this divisor.
    Below(u64),
    /// The amount, plus its share with this divisor.
    Above(u64),
}

impl MemoryLevel {
    /// Returns this level of `bytes`.
    #[inline]
    pub(crate) const fn of(self, bytes: u64) -> u64 {
        match self {
            Self::Share(divisor) => bytes / divisor,
            Self::Percent(percent) => bytes / 100 * percent,
            Self::Below(divisor) => bytes - bytes / divisor,
            Self::Above(divisor) => bytes.saturating_add(bytes / divisor),
        }
    }

    /// Returns how far this level of `bytes` is from `bytes`.
    #[inline]
    pub(crate) const fn margin(self, bytes: u64) -> u64 {
        self.of(bytes).abs_diff(bytes)
    }
}

/// Declares levels, and asserts that none is lower than the one before it.
macro_rules! ascending {
    ($($(#[$doc:meta])* $name:ident = $kind:ident($number:expr);)*) => {
        $($(#[$doc])* pub(crate) const $name: MemoryLevel = MemoryLevel::$kind($number);)*
        const _: () = {
            let mut before = 0;
            $(
                assert!(before <= $name.of(1 << 40), concat!(stringify!($name), " is out of order"));
                before = $name.of(1 << 40);
            )*
            _ = before;
        };
    };
}

// The memory of the keys, as fractions of `maxmemory`.
ascending! {
    /// Each kind of database may grow to this level, whatever the other kind takes (decision 0045).
    RESERVE = Share(32);
    /// From this level on, resident memory that nothing uses is measured.
    WASTE_MEASURED = Share(4);
    /// From this level on, free pages may go back to the system early.
    PAGE_RELEASE = Below(4);
    /// Below this level, even reads of cold keys may decompress values permanently.
    AMPLE_FOR_PLAIN_VALUES = Below(4);
    /// Without eviction, the largest writes are refused from here on. Smaller ones still fit, so workers can finish their jobs.
    LARGE_WRITE_REFUSAL = Below(8);
    /// While another node is absent, a node with compressed values accepts replacement replicas only up to this level. It is below
    /// `COMPRESSION`, so the memory that compression can still free is left for writes.
    FULL_SYNC_WITHOUT_COMPRESSION = Below(8);
    /// `annulet status` reports a node as full if its unevictable keys reach this level.
    REPORTED_AS_FULL = Percent(90);
    /// Cold strings are compressed above this level.
    COMPRESSION = Below(10);
    /// A full sync fills its target up to this level.
    FULL_SYNC = Below(FULL_SYNC_HEADROOM_SHARE);
    /// Values are spilled to disk above this level.
    SPILL = Below(16);
    /// Under the fastest writes, the background eviction frees memory down to this level.
    EVICTION_TARGET_MIN = Below(16);
    /// Stale replicas are dropped above this level. It is above `FULL_SYNC`, so an ordinary full sync does not displace them.
    STALE_REPLICAS = Below(20);
    /// Above this level, a node that holds replicas asks their owners to evict.
    SHARED_EVICTION = Below(32);
    /// On a node that spills, large writes wait for the disk above this level.
    SPILL_DELAYS_LARGE_WRITES = Below(64);
    /// Under slow writes, the background eviction frees memory down to this level.
    EVICTION_TARGET_MAX = Below(100);
    // At `maxmemory` itself, a write evicts keys or is refused.
    /// Above this level a node takes no new replica, and the owners of its replicas stop writing.
    REPLICAS_FULL = Above(32);
    /// Above this level, a node evicts its own keys for the changes that its replicas get.
    EVICTION_FOR_REPLICAS = Above(16);
    /// Up to this level, a migration, a replica or a load waits for at most one batch of the spiller, writes get a credit, and a full
    /// disk does not keep the values of reads from returning to memory.
    SPILL_OVERDRAFT = Above(16);
    /// Writes may reach this level while the keys that would be evicted are in busy or migrating slots.
    OVERDRAFT = Above(8);
}

// The resident memory that nothing uses, as fractions of `maxmemory`.
ascending! {
    /// Entries are not defragmented if that can free less than this.
    DEFRAG_GAIN_MIN = Share(50);
    /// Above this level, free pages go back to the system at once, and fragmentation counts towards `maxmemory`.
    WASTE_TOLERATED = Share(20);
    /// The buffer budget leaves this much to the allocator.
    WASTE_BUDGETED = Share(16);
    /// Entries are defragmented after a few seconds above this level.
    DEFRAG = Share(12);
    /// Entries are defragmented at once above this level.
    DEFRAG_URGENT = Share(10);
    /// A node that compresses while it loads its data directory stops to defragment when the fragmentation has grown by this much.
    DEFRAG_WHILE_LOADING = Share(6);
    /// On a node with compressed values, up to this much more is tolerated.
    WASTE_OF_COMPRESSION = Share(4);
    /// At most this much counts towards `maxmemory`.
    WASTE_COUNTED_MAX = Share(2);
}

// The memory of the keys, as fractions of the memory of the machine or container.
ascending! {
    /// The value of `maxmemory auto`.
    AUTO_MAXMEMORY = Percent(70);
    /// Slots may fill this much of a node that has no effective `maxmemory`.
    SYSTEM_DEFAULT = Percent(75);
    /// Neither `maxmemory` nor a drain gives slots more than this.
    SYSTEM_LIMIT = Percent(90);
    /// Above this level, the process accepts no keys at all from other nodes.
    SYSTEM_EXHAUSTED = Percent(95);
}

// The memory of the machine or container that is not resident, as a fraction of the buffer budget.
ascending! {
    /// Below this level, the process keeps no free pages.
    CONSERVING = Below(4);
}
/// The limit for [`CONSERVING`] in bytes. Without it, a large node could conserve memory forever, because memory that deletions have
/// freed may stay resident.
pub(crate) const CONSERVING_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// A node uses huge pages only if it has this many bytes beyond `maxmemory`. A partly returned huge page still counts in full towards a
/// container's limit, and the kernel may kill the node before it reclaims that memory.
pub(crate) const HUGE_PAGES_ROOM_BYTES: u64 = 512 * 1024 * 1024;
