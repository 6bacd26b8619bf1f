//! Idle connections to migration targets, kept for the next batch.

use std::collections::BTreeMap;

use annulet_ring::NodeRef;
use parking_lot::Mutex;

use super::socket::{DetachedSocket, Socket};

/// Idle connections kept for each target.
const IDLE_PER_TARGET_MAX: usize = 8;

/// Idle connections by target, in a deterministic order. They are detached, since the next batch may run on another
/// thread.
#[derive(Default)]
pub(crate) struct SocketPool {
    idle: Mutex<BTreeMap<NodeRef, Vec<DetachedSocket>>>,
}

impl SocketPool {
    /// Takes an idle connection to `target`.
    pub(crate) fn take(&self, target: &NodeRef) -> Option<Socket> {
        let detached = self.idle.lock().get_mut(target)?.pop()?;
        detached.attach().ok()
    }

    /// Keeps a connection on which no batch is in progress.
    pub(crate) fn put(&self, target: NodeRef, socket: Socket) {
        // Fails only for a broken connection.
        let Ok(socket) = socket.detach() else { return };
        let mut idle = self.idle.lock();
        let sockets = idle.entry(target).or_default();
        if sockets.len() < IDLE_PER_TARGET_MAX {
            sockets.push(socket);
        }
    }

    /// Closes the connections to nodes for which `keep` returns false.
    pub(crate) fn retain(&self, keep: impl Fn(&NodeRef) -> bool) {
        self.idle.lock().retain(|target, _| keep(target));
    }
}
