//! The state of a node's data directory.
//!
//! ```text
//! write -> change record -> log queue -> log writer -> log file        snapshot writer -> snapshot files
//!            |                               |
//!            reply waits at the gate <-------+  written, or with `fsync always` synced
//! ```
//!
//! Every change of every slot is logged, whether this node is its owner, a replica or the target of its migration (R20).

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use annulet_cluster::message::{Config as Topology, MemberState};
use annulet_cluster::view::View;
use annulet_disk::{DataDirectory, DiskUsage, Identity, LoadProgress, LogEnd, Record};
use annulet_net::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::log_queue::LogQueue;
use crate::state::buffer_budget::BufferBudget;

/// The data directory of a node, with the state that the log writer and the snapshot writer share.
pub(crate) struct Persistence {
    pub(crate) directory: Arc<DataDirectory>,
    pub(crate) log: Arc<LogQueue>,
    pub(crate) load_progress: LoadProgress,
    /// The content of the identity file, which says to which node and cluster the data directory belongs.
    pub(crate) identity: Mutex<Option<Identity>>,
    /// Where the log on disk ended when it was loaded at startup. The log writer thread takes this value when it starts.
    pub(crate) log_end: Mutex<Option<LogEnd>>,
    /// The last topology that an earlier process of this node had applied, as it was loaded from the directory.
    pub(crate) loaded_view: Mutex<Arc<View>>,
    /// The number of members on this machine according to the records loaded so far; 0 before the first such record.
    pub(crate) loaded_nodes_on_machine: AtomicU64,
    /// The log position at which the record of the latest topology change ends.
    pub(crate) topology_position: AtomicU64,
    /// Heartbeats take this lock, so nothing may block while it is held.
    pub(crate) snapshots: Mutex<SnapshotStatus>,
    /// Wakes the snapshot writer when a snapshot has been requested.
    pub(crate) snapshot_requested: Notify,
}

/// The status of the snapshots that this process writes to disk. Snapshots are numbered from 1.
#[derive(Debug, Clone, Default)]
pub(crate) struct SnapshotStatus {
    /// The number of the latest snapshot that was requested. The next three fields name the latest one that has started, ended and
    /// succeeded.
    pub(crate) requested: u64,
    pub(crate) started: u64,
    pub(crate) ended: u64,
    pub(crate) succeeded: u64,
    /// The number of snapshots that have succeeded.
    pub(crate) success_count: u64,
    /// When the latest snapshot started, in milliseconds since the machine booted.
    pub(crate) started_ms: u64,
    /// How long the latest finished snapshot took, in milliseconds.
    pub(crate) duration_ms: Option<u64>,
    /// When the latest snapshot succeeded, in Unix seconds. Before the first snapshot, this is when the process started.
    pub(crate) saved_at_s: u64,
    /// The number of writes that this process had logged when its latest successful snapshot began. All changes of one command to one
    /// slot count as one write.
    pub(crate) saved_changes: u64,
    /// The size of the directory's files when it was last measured.
    pub(crate) usage: DiskUsage,
}

impl SnapshotStatus {
    /// Returns whether a snapshot is under way, or about to start.
    pub(crate) fn is_in_progress(&self) -> bool {
        self.requested > self.ended
    }

    pub(crate) fn has_last_failed(&self) -> bool {
        self.succeeded < self.ended
    }
}

impl Persistence {
    pub(crate) fn new(directory: DataDirectory, budget: Arc<BufferBudget>) -> Self {
        let status =
            SnapshotStatus { saved_at_s: clock::unix_millis() / 1000, ..SnapshotStatus::default() };
        Self {
            identity: Mutex::new(directory.initial_identity().cloned()),
            directory: Arc::new(directory),
            log: Arc::new(LogQueue::new(budget)),
            load_progress: LoadProgress::default(),
            log_end: Mutex::default(),
            loaded_view: Mutex::default(),
            loaded_nodes_on_machine: AtomicU64::new(0),
            topology_position: AtomicU64::new(0),
            snapshots: Mutex::new(status),
            snapshot_requested: Notify::new(),
        }
    }

    /// Appends a change of the topology to the log. `view` is the topology after that change.
    pub(crate) fn log_topology(&self, topology: &Topology, view: &View) {
        self.log.append(Record::Topology(topology.encode().as_bytes()));
        self.topology_position.store(self.log.position(), SeqCst);
        // The end of a drain or a handover waits for this sync.
        if view.members().iter().any(|it| it.state == MemberState::Draining || it.is_restarting) {
            self.log.request_sync();
        }
    }

    /// Returns whether the latest topology in the log is not durable yet.
    pub(crate) fn has_unsynced_topology(&self) -> bool {
        self.log.synced() < self.topology_position.load(SeqCst)
    }

    /// Requests a snapshot that starts after this call. One snapshot may satisfy several requests.
    pub(crate) fn request_snapshot(&self) {
        let mut status = self.snapshots.lock();
        status.requested = status.started + 1;
        self.snapshot_requested.notify_one();
    }
}
