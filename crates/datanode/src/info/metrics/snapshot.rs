//! The data that the rows of the table read: a node, and sums that are computed once for all rows.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use annulet_commands::Mode;
use annulet_net::process::AllocatorStats;
use annulet_net::{clock, process};
use annulet_ring::Slot;
use annulet_store::{DATABASES, Db, DbKind};

use crate::memory::database_sizes::UnshardedDbSizes;
use crate::node::Node;
use crate::state::slots::slot_stats::{KeyCounts, SlotStats};
use crate::state::stats::ConnectionCounters;

/// The metrics of a node at one time.
pub(crate) struct MetricsSnapshot {
    pub(crate) node: Arc<Node>,
    /// The kind of port through which the metrics are read.
    pub(super) mode: Mode,
    /// The number of that port.
    pub(super) port: u16,
    /// The selected database, whose eviction policy is shown.
    pub(super) db: Db,
    pub(super) now_micros: u64,
    /// Counts of all connections since the start of the node.
    pub(super) tally: ConnectionCounters,
    allocator: OnceCell<AllocatorStats>,
    resident_bytes: OnceCell<u64>,
    cpu_seconds: OnceCell<(f64, f64)>,
    slots: OnceCell<SlotTotals>,
    /// Whether a script asks. A script cannot wait for the counts of other nodes.
    pub(super) is_for_script: bool,
    /// The slots of the script that asks, with its uncommitted writes.
    pub(super) script_slots: BTreeMap<Slot, SlotStats>,
    /// The unsharded databases of the whole cluster, if their owners were asked.
    pub(crate) cluster_counts: Option<UnshardedDbSizes>,
}

/// Sums over the slots of a node.
#[derive(Debug, Default)]
pub(super) struct SlotTotals {
    /// Number of keys that have expired since the start, removed by commands or in the background.
    pub(super) expired: u64,
    /// The node's part of each sharded database.
    pub(super) sharded: [KeyCounts; DATABASES as usize],
    /// The unsharded databases that the node serves.
    pub(super) unsharded: UnshardedDbSizes,
}

impl MetricsSnapshot {
    /// Reads the metrics of a node. `mode` and `port` are those of the port where INFO was asked for.
    pub(crate) fn new(node: &Arc<Node>, mode: Mode, port: u16) -> Self {
        Self {
            node: Arc::clone(node),
            mode,
            port,
            db: node.memory.commands.databases.current(Db::default()),
            now_micros: clock::unix_micros(),
            tally: node.stats.tally(),
            allocator: OnceCell::new(),
            resident_bytes: OnceCell::new(),
            cpu_seconds: OnceCell::new(),
            slots: OnceCell::new(),
            is_for_script: false,
            script_slots: BTreeMap::new(),
            cluster_counts: None,
        }
    }

    /// Returns the metrics as a client sees them that has selected `db`, instead of database 0.
    pub(crate) fn in_database(self, db: Db) -> Self {
        Self { db, ..self }
    }

    /// Returns whether the node has a keyspace.
    pub(super) fn has_joined(&self) -> bool {
        self.node.topology.cluster_id().is_some()
    }

    pub(super) fn uptime_seconds(&self) -> u64 {
        (self.now_micros / 1000).saturating_sub(self.node.lifecycle.started_at_millis) / 1000
    }

    /// Returns the bytes that count towards the memory limit.
    pub(super) fn used_bytes(&self) -> u64 {
        if self.has_joined() { self.node.memory.used_bytes() } else { 0 }
    }

    /// Returns the bytes of entries and their tables.
    pub(super) fn dataset_bytes(&self) -> u64 {
        if self.has_joined() { self.node.slots.keyspace().used_bytes() } else { 0 }
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        *self.resident_bytes.get_or_init(process::resident_bytes)
    }

    /// Returns the CPU time of the process in the program and in the kernel.
    pub(super) fn cpu_seconds(&self) -> (f64, f64) {
        *self.cpu_seconds.get_or_init(process::cpu_seconds)
    }

    /// Returns the allocator's statistics. Without an allocator that has any, the bytes that count towards the memory
    /// limit stand for the allocated ones.
    pub(super) fn allocator(&self) -> &AllocatorStats {
        self.allocator.get_or_init(|| {
            process::allocator().unwrap_or_else(|| AllocatorStats {
                name: "unknown".to_owned(),
                allocated_bytes: self.used_bytes(),
                active_bytes: self.resident_bytes(),
                resident_bytes: self.resident_bytes(),
                slack_bytes: 0,
            })
        })
    }

    /// Returns the unsharded databases of the cluster if their owners were asked, else those of this node.
    pub(super) fn unsharded(&self) -> &UnshardedDbSizes {
        self.cluster_counts.as_ref().unwrap_or_else(|| &self.slots().unsharded)
    }

    /// Returns the sums over all slots. Locks only the slots of the unsharded databases, one after another.
    pub(super) fn slots(&self) -> &SlotTotals {
        self.slots.get_or_init(|| match self.has_joined() {
            true => SlotTotals::of(&self.node, &self.script_slots),
            false => SlotTotals::default(),
        })
    }
}

impl SlotTotals {
    fn of(node: &Node, script_slots: &BTreeMap<Slot, SlotStats>) -> Self {
        let mut sums = Self::default();
        let stats_of =
            |slot| script_slots.get(&slot).copied().unwrap_or_else(|| node.slots.stats(slot));
        sums.unsharded.count_with(&node.memory, stats_of);
        let keyspace = node.slots.keyspace();
        sums.expired = keyspace.expired_keys();
        let excluded = script_slots.keys().copied().collect();
        let counts = keyspace.served_counts();
        for (db, database) in DbKind::Sharded.databases().zip(&mut sums.sharded) {
            (database.keys, database.expires) = counts.totals(db, &excluded);
            for KeyCounts { keys, expires } in script_slots.values().map(|it| it.database(db)) {
                database.keys += keys;
                database.expires += expires;
            }
        }
        sums
    }
}
