//! The permit to freeze slots, which one batch of a node holds at a time.

use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::coordinator::BUSY_COMMANDS_PER_SECOND;
use annulet_net::clock;
use tokio::sync::MutexGuard;

use crate::node::Node;
use crate::state::stats;

/// The longest time for which initial exports pause for closed slots, in milliseconds.
pub(super) const EXPORT_PAUSE_MS_MAX: u64 = 100;

/// Permission to freeze the slots of a batch and commit them, until it is dropped.
pub(super) struct FreezePermit<'a> {
    node: &'a Node,
    _alone: MutexGuard<'a, ()>,
}

impl<'a> FreezePermit<'a> {
    async fn wait(node: &'a Node, slots: usize) -> Self {
        let alone = node.migration.freeze_lock.lock().await;
        node.migration.slots_in_doubt.store(slots as u64, Relaxed);
        Self { node, _alone: alone }
    }

    /// Pauses initial exports from now on, so that the processors are free for the closed slots. Does nothing on an idle
    /// node, where no client waits for them.
    fn pause_other_exports(&self) {
        if stats::get(&self.node.stats.pace) > BUSY_COMMANDS_PER_SECOND {
            let until_ms = clock::boot_millis() + EXPORT_PAUSE_MS_MAX;
            self.node.migration.exports_paused_until_ms.store(until_ms, Relaxed);
        }
    }
}

impl Drop for FreezePermit<'_> {
    fn drop(&mut self) {
        self.node.migration.slots_in_doubt.store(0, Relaxed);
        self.node.migration.exports_paused_until_ms.store(0, Relaxed);
    }
}

/// A batch's position in the queue for the permit.
#[derive(Default)]
pub(super) enum FreezeTicket<'a> {
    #[default]
    NotRequested,
    Waiting(Pin<Box<dyn Future<Output = FreezePermit<'a>> + Send + 'a>>),
    Granted(FreezePermit<'a>),
}

impl<'a> FreezeTicket<'a> {
    /// Joins the queue with a batch of `slots` slots.
    pub(super) fn ask(&mut self, node: &'a Node, slots: usize) {
        *self = Self::Waiting(Box::pin(FreezePermit::wait(node, slots)));
    }

    /// Leaves the queue, or releases the permit to the next batch.
    pub(super) fn withdraw(&mut self) {
        *self = Self::NotRequested;
    }

    /// Pauses initial exports, since the slots of the batch are about to be closed.
    pub(super) fn pause_other_exports(&self) {
        if let Self::Granted(permit) = self {
            permit.pause_other_exports();
        }
    }

    pub(super) fn is_granted(&self) -> bool {
        matches!(self, Self::Granted(_))
    }

    /// Waits for the permit. Never ends if the batch has not joined the queue. Cancel safe.
    pub(super) async fn granted(&mut self) {
        match self {
            Self::Waiting(permit) => *self = Self::Granted(permit.await),
            Self::NotRequested | Self::Granted(_) => std::future::pending().await,
        }
    }
}
