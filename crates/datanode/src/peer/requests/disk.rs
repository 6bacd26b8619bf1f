//! The request behind SAVE, BGSAVE, LASTSAVE and WAITAOF, which concerns the data directory of a node.

use annulet_resp::Error;
use serde::{Deserialize, Serialize};

use super::request::PeerRequest;
use crate::durability::persistence::SnapshotStatus;
use crate::node::Node;

/// Asks a node for the state of its snapshots on disk. The request can first make that node start a snapshot or sync its append-only
/// log.
///
/// The response is `None` if the node has no data directory, or if it cannot sync its log.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum DiskRequest {
    /// The receiving node only reports the state of its snapshots.
    Status,
    /// The receiving node schedules a new snapshot, and responds without waiting for the snapshot.
    Save,
    /// The receiving node responds once everything that it has written to its append-only log so far is synced to disk.
    Sync,
}

/// The state of the snapshots of one node. A node numbers its snapshots from 1.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct DiskReply {
    /// The number of the latest snapshot that was requested.
    pub(crate) requested: u64,
    /// The number of the latest snapshot that has ended, whether it has succeeded or failed.
    pub(crate) ended: u64,
    /// The number of the latest snapshot that has succeeded.
    pub(crate) succeeded: u64,
    /// The Unix time in seconds at which the latest snapshot succeeded. If none has succeeded yet, this is the start time of the
    /// process.
    pub(crate) saved_at_s: u64,
}

impl PeerRequest for DiskRequest {
    const NAME: &'static str = "DiskRequest";
    const MAY_WAIT: bool = true;
    type Response = Option<DiskReply>;

    async fn handle(
        self,
        node: &Node,
        _: impl FnMut(Option<DiskReply>),
    ) -> Result<Option<DiskReply>, Error> {
        let Some(persistence) = &node.durability.persistence else { return Ok(None) };
        match self {
            Self::Status => {}
            Self::Save => persistence.request_snapshot(),
            Self::Sync => {
                if persistence.log.sync().await.is_err() {
                    return Ok(None);
                }
            }
        }
        let SnapshotStatus { requested, ended, succeeded, saved_at_s, .. } =
            *persistence.snapshots.lock();
        Ok(Some(DiskReply { requested, ended, succeeded, saved_at_s }))
    }
}
