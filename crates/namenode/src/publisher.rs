//! The published state of the NameNode: the topology as a document, and the stream of its changes.
//!
//! Only durable decisions come here. Documents are serialised once for all readers: a change when it is published, the
//! whole document at the first request after a change.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use annulet_cluster::access::ClusterAccess;
use annulet_cluster::coordinator::{
    FaultTolerance, HealthTotals, LossTotals, MigrationProgress, ReplicationStatus,
};
use annulet_cluster::message::{ClusterId, Config, MemberInfo, MemberState, MemberUpdate};
use annulet_cluster::settings::SHARDED_DATABASES;
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_ring::{Generation, NodeId, ShardedDatabases, Slot};
use bytes::Bytes;
use serde::Serialize;
use tokio::sync::broadcast;

/// A write to the store that takes this many milliseconds hangs.
const WRITE_MS_MAX: u64 = 5_000;
/// A watcher that is this many changes behind gets the whole document instead.
pub(crate) const WATCHER_CHANGES_MAX: usize = 64;

/// One change as it is sent to watchers: a delta, or the whole document.
#[derive(Debug)]
pub(crate) struct EncodedChange {
    pub(crate) to_version: u64,
    pub(crate) json: Bytes,
}

/// Statistics for INFO that are not part of the topology.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClusterStats {
    pub(crate) moves: MigrationProgress,
    pub(crate) losses: LossTotals,
    pub(crate) health: HealthTotals,
    pub(crate) replication: ReplicationStatus,
    /// `None` while the coordinator cannot tell.
    pub(crate) fault_tolerance: Option<Arc<FaultTolerance>>,
    /// By how much the wall clock of each member is ahead of the median.
    pub(crate) clock_offsets_ms: Arc<[(annulet_ring::NodeId, i64)]>,
    pub(crate) slots_assigned: usize,
    /// Whether the cluster is settled as far as the NameNode knows, without asking the nodes.
    pub(crate) looks_settled: bool,
}

/// A summary of the topology, for INFO.
#[derive(Debug)]
pub(crate) struct TopologySummary {
    pub(crate) generation: Generation,
    pub(crate) version: u64,
    pub(crate) members: usize,
    pub(crate) progress: ClusterStats,
}

#[derive(Debug)]
struct PublishedState {
    cluster_id: ClusterId,
    view: View,
    /// The document of this view, once it has been requested.
    document: Option<Bytes>,
    progress: ClusterStats,
    /// The users that the nodes have reported, while the view lacks them because the store is being rebuilt.
    reported_access: Option<ClusterAccess>,
}

/// The latest published state.
#[derive(Debug)]
pub(crate) struct TopologyPublisher {
    state: Mutex<PublishedState>,
    changes: broadcast::Sender<Arc<EncodedChange>>,
    /// Whether the store accepts no writes, so that nothing new can be decided.
    degraded: AtomicBool,
    /// When the present write to the store began, in boot milliseconds; `u64::MAX` if there is none.
    writing_since_ms: AtomicU64,
}

impl TopologyPublisher {
    /// Starts from the whole configuration.
    pub(crate) fn new(cluster_id: ClusterId, whole: &Config) -> Self {
        let view = View::default().apply(whole).unwrap_or_default();
        Self {
            state: Mutex::new(PublishedState {
                cluster_id,
                view,
                document: None,
                reported_access: None,
                progress: ClusterStats::default(),
            }),
            changes: broadcast::Sender::new(WATCHER_CHANGES_MAX),
            degraded: AtomicBool::new(false),
            writing_since_ms: AtomicU64::new(u64::MAX),
        }
    }

    /// Publishes a change of the topology, which is durable since `committed_us` (wall clock, microseconds).
    pub(crate) fn publish(&self, change: &Config, committed_us: u64) {
        {
            let mut state = self.state();
            match state.view.apply(change) {
                Ok(view) => state.view = view,
                Err(error) => {
                    return tracing::error!(%error, "topology change does not follow the published version");
                }
            }
            state.document = None;
        }
        let json = delta_json(change, committed_us).unwrap_or_else(|| self.document().1);
        // Fails only when there are no watchers.
        let _ = self.changes.send(Arc::new(EncodedChange { to_version: change.version, json }));
    }

    pub(crate) fn set_progress(&self, progress: ClusterStats) {
        self.state().progress = progress;
    }

    pub(crate) fn set_degraded(&self, degraded: bool) {
        self.degraded.store(degraded, Ordering::Relaxed);
    }

    /// Notes that a write to the store begins or has ended.
    pub(crate) fn set_writing(&self, is_writing: bool) {
        let since_ms = if is_writing { clock::boot_millis() } else { u64::MAX };
        self.writing_since_ms.store(since_ms, Ordering::Relaxed);
    }

    /// Returns whether writes to the store fail, or the present one hangs.
    pub(crate) fn is_degraded(&self) -> bool {
        let since_ms = self.writing_since_ms.load(Ordering::Relaxed);
        self.degraded.load(Ordering::Relaxed)
            || clock::boot_millis().saturating_sub(since_ms) >= WRITE_MS_MAX
    }

    /// Subscribes to changes from now on. Subscribe before taking the document, so that no change is missed.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<EncodedChange>> {
        self.changes.subscribe()
    }

    pub(crate) fn watchers(&self) -> usize {
        self.changes.receiver_count()
    }

    /// Returns the whole topology as JSON, and its version.
    pub(crate) fn document(&self) -> (u64, Bytes) {
        let mut state = self.state();
        let PublishedState { cluster_id, view, document, .. } = &mut *state;
        let json = document.get_or_insert_with(|| document_json(cluster_id, view));
        (view.version(), json.clone())
    }

    /// Returns the password hashes with which a user may watch the topology.
    pub(crate) fn watcher_hashes(&self, user: &[u8]) -> Vec<String> {
        self.state().view.settings().watcher_hashes(user).map(str::to_owned).collect()
    }

    /// Returns who has unrestricted access to the keys.
    pub(crate) fn access(&self) -> ClusterAccess {
        let state = self.state();
        state.reported_access.clone().unwrap_or_else(|| ClusterAccess::of(state.view.settings()))
    }

    /// Sets the access that the nodes have reported during a rebuild of the store, or ends that.
    pub(crate) fn set_reported_access(&self, access: Option<ClusterAccess>) {
        self.state().reported_access = access;
    }

    /// Returns each member with the address of its node port.
    pub(crate) fn peer_addresses(&self) -> Vec<(annulet_ring::NodeRef, String)> {
        let state = self.state();
        state.view.members().iter().map(|it| (it.node.clone(), it.addresses.peer.clone())).collect()
    }

    pub(crate) fn cluster_id(&self) -> ClusterId {
        self.state().cluster_id.clone()
    }

    /// Sets the cluster id, which changes when the NameNode takes over an existing cluster.
    pub(crate) fn set_cluster_id(&self, cluster_id: &str) {
        let mut state = self.state();
        if state.cluster_id != cluster_id {
            state.cluster_id = cluster_id.to_owned();
            state.document = None;
        }
    }

    pub(crate) fn summary(&self) -> TopologySummary {
        let state = self.state();
        TopologySummary {
            generation: state.view.generation(),
            version: state.view.version(),
            members: state.view.members().len(),
            progress: state.progress.clone(),
        }
    }

    /// Locks the state. It is valid even after a panic, since it is changed only by single assignments.
    fn state(&self) -> MutexGuard<'_, PublishedState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Serialize)]
struct TopologyJson<'a> {
    cluster_id: &'a str,
    generation: Generation,
    version: u64,
    sharded_databases: ShardedDatabases,
    members: Vec<MemberJson<'a>>,
    ranges: Vec<SlotRangeJson<'a>>,
}

#[derive(Serialize)]
struct TopologyDeltaJson<'a> {
    from_version: u64,
    to_version: u64,
    committed_us: u64,
    changes: Vec<SlotRangeJson<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changed_members: Vec<MemberJson<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    departed_members: Vec<&'a str>,
}

#[derive(Serialize)]
struct SlotRangeJson<'a> {
    slots: String,
    owner: Option<&'a str>,
    epoch: u64,
}

#[derive(Serialize)]
struct MemberJson<'a> {
    id: &'a str,
    incarnation: String,
    client: &'a str,
    cluster: &'a str,
    peer: &'a str,
    drain: &'a str,
    state: MemberState,
    weight: u32,
    pid: u32,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_out_of_service: bool,
}

impl<'a> From<&'a MemberInfo> for MemberJson<'a> {
    fn from(info: &'a MemberInfo) -> Self {
        Self {
            id: info.node.id.as_str(),
            incarnation: info.node.inc.to_string(),
            client: &info.addresses.client,
            cluster: &info.addresses.cluster,
            peer: &info.addresses.peer,
            drain: &info.addresses.drain,
            state: info.state,
            weight: info.weight,
            pid: info.pid,
            is_out_of_service: info.is_out_of_service,
        }
    }
}

fn document_json(cluster_id: &str, view: &View) -> Bytes {
    json(&TopologyJson {
        cluster_id,
        generation: view.generation(),
        version: view.version(),
        sharded_databases: view.settings().sharded_databases(),
        members: view.members().iter().map(MemberJson::from).collect(),
        ranges: ranges(view),
    })
}

/// Returns a delta as watchers get it. Returns `None` if they need the whole document: after a rebuild of the store, and when
/// the mode of a database changes.
fn delta_json(change: &Config, committed_us: u64) -> Option<Bytes> {
    let from_version = change.from_version?;
    if change.settings.names().any(|name| name == SHARDED_DATABASES) {
        return None;
    }
    let MemberUpdate::Delta { changed, departed } = &change.members else { return None };
    let changes = change.slots.iter().map(|part| SlotRangeJson {
        slots: part.slots.to_string(),
        owner: part.owner.as_ref().map(|node| node.id.as_str()),
        epoch: part.epoch.0,
    });
    Some(json(&TopologyDeltaJson {
        from_version,
        to_version: change.version,
        committed_us,
        changes: changes.collect(),
        changed_members: changed.iter().map(MemberJson::from).collect(),
        departed_members: departed.iter().map(NodeId::as_str).collect(),
    }))
}

/// Returns runs of neighbouring slots with the same owner and epoch.
fn ranges(view: &View) -> Vec<SlotRangeJson<'_>> {
    let mut ranges = Vec::new();
    let mut slots = Slot::all().peekable();
    while let Some(first) = slots.next() {
        let owner = view.owner(first);
        let epoch = view.epoch(first);
        let mut last = first;
        while let Some(next) =
            slots.next_if(|&next| view.owner(next) == owner && view.epoch(next) == epoch)
        {
            last = next;
        }
        let text = if first == last { first.to_string() } else { format!("{first}-{last}") };
        ranges.push(SlotRangeJson {
            slots: text,
            owner: owner.map(|node| node.id.as_str()),
            epoch: epoch.0,
        });
    }
    ranges
}

/// Serialises one of our documents as JSON.
pub(crate) fn json(document: &impl Serialize) -> Bytes {
    serde_json::to_vec(document).expect("our own documents have string keys only").into()
}
