//! Replication and persistence.

pub(crate) mod dedup;
pub(crate) mod log_queue;
pub(crate) mod persistence;
pub(crate) mod replication;

use std::sync::Arc;

use annulet_cluster::message::DiskReport;
use annulet_cluster::view::View;
use annulet_disk::LogEnd;
use annulet_ring::Slot;

use self::log_queue::LogQueue;
use self::persistence::{DiskReply, DiskRequest, Persistence, SnapshotStatus};
use self::replication::{NotAcknowledged, Replication};
use crate::config::Config;
use crate::state::slots::{LocalSlots, SlotLock};
use crate::state::topology::LocalTopology;

/// The replicas and the data directory of one node.
pub(crate) struct Durability {
    pub(crate) replication: Arc<Replication>,
    /// The data directory, if there is one.
    pub(crate) persistence: Option<Persistence>,
}

impl Durability {
    pub(crate) fn new(persistence: Option<Persistence>) -> Self {
        let replication = persistence.as_ref().map(|it| Replication::with_log(Arc::clone(&it.log)));
        Self { replication: Arc::new(replication.unwrap_or_default()), persistence }
    }

    /// Returns the queue of the log, if the node has a data directory.
    #[inline]
    pub(crate) fn log(&self) -> Option<&LogQueue> {
        self.replication.log.as_deref()
    }

    /// Carries out a request to the data directory. Returns `None` if there is none, or its log cannot be synced.
    pub(crate) async fn answer_disk_request(&self, request: DiskRequest) -> Option<DiskReply> {
        let persistence = self.persistence.as_ref()?;
        match request {
            DiskRequest::Status => {}
            DiskRequest::Save => persistence.request_snapshot(),
            DiskRequest::Sync => persistence.log.sync().await.ok()?,
        }
        let SnapshotStatus { requested, ended, succeeded, saved_at_s, .. } =
            *persistence.snapshots.lock();
        Some(DiskReply { requested, ended, succeeded, saved_at_s })
    }

    /// Waits until what has just been read of a slot may be shown to a client. Locks the slot.
    pub(crate) async fn confirm_read(
        &self,
        slots: &LocalSlots,
        slot: Slot,
    ) -> Result<(), NotAcknowledged> {
        // Also while the slot is busy.
        let guard = Some(slots.keyspace().lock(slot)).filter(SlotLock::has_change_records);
        let barrier =
            guard.map(|mut guard| self.replication.reply_barrier(&mut guard, false, false));
        self.replication.wait_for_acks(barrier.unwrap_or_default()).await
    }

    /// Returns the latest topology that this process has applied, or else an earlier one.
    pub(crate) fn latest_known_view(&self, topology: &LocalTopology) -> Arc<View> {
        match (topology.view(), &self.persistence) {
            (view, Some(persistence)) if view.version() == 0 => {
                Arc::clone(&persistence.loaded_view.lock())
            }
            (view, _) => view,
        }
    }

    /// Returns the [latest known view](Self::latest_known_view) when it has all configurations that are in the log.
    pub(crate) fn view_after_pending_config(&self, topology: &LocalTopology) -> Arc<View> {
        let _not_during_one = topology.configuring.lock();
        self.latest_known_view(topology)
    }

    /// Returns what the NameNode has to know of the data directory, if there is one. Locks each slot.
    pub(crate) fn disk_report(&self, slots: &LocalSlots, config: &Config) -> Option<DiskReport> {
        let persistence = self.persistence.as_ref()?;
        let identity = persistence.identity.lock().clone()?;
        let log_position = persistence.log_end.lock().as_ref().map(LogEnd::durable_position_max);
        Some(DiskReport {
            incarnations: identity.incarnations,
            copies: slots.restored_copies().collect(),
            log_position,
            accepts_loss_of: config.accept_data_loss.as_ref().and_then(|it| it.parse().ok()),
        })
    }
}
