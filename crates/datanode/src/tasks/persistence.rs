//! Keeps the data directory: loads it, records whose it is, and writes the log and the snapshots.
//!
//! A start has three steps. Until the NameNode has accepted the node, only the identity file changes.
//! 1. [`load`] fills the keyspace. Its slots are *restored*: held, but not served.
//! 2. [`record_incarnation`], before each registration, so that the next process can prove that it has this one's disk.
//! 3. [`start_writing`], before the first configuration.

mod error;
mod load;
mod log_writer;
mod snapshot;

use std::sync::Arc;

use annulet_disk::{ClusterIdentity, DiskError, Identity, LogWriter};
use annulet_net::task;
use tokio::sync::mpsc;

pub(crate) use self::error::PersistenceError;
pub(crate) use self::load::load;
use crate::durability::persistence::Persistence;
use crate::node::Node;

/// How many incarnations before the latest accepted one the identity file keeps.
const EARLIER_INCARNATIONS_MAX: usize = 16;

/// Adds the node's incarnation to the identity file, if there is a data directory. Blocks.
pub(crate) fn record_incarnation(node: &Node) -> Result<(), DiskError> {
    let Some(persistence) = &node.durability.persistence else { return Ok(()) };
    let me = node.topology.me();
    let new = || Identity { node_id: me.id.clone(), cluster: None, incarnations: Vec::new() };
    let mut identity = persistence.identity.lock().clone().unwrap_or_else(new);
    if identity.incarnations.last() == Some(&me.inc) {
        return Ok(());
    }
    // A NameNode has accepted the one that the topology names, so only a stale store can name an earlier one.
    let accepted = node
        .durability
        .latest_known_view(&node.topology)
        .member(&me.id)
        .map(|member| member.node.inc);
    let accepted = identity.incarnations.iter().position(|inc| Some(*inc) == accepted);
    identity.incarnations.drain(..accepted.unwrap_or(0).saturating_sub(EARLIER_INCARNATIONS_MAX));
    identity.incarnations.push(me.inc);
    identity.node_id = me.id;
    save_identity(persistence, identity)
}

/// Undoes [`record_incarnation`] for a node that was refused at its start. Blocks.
pub(crate) fn restore_identity(node: &Node) {
    if let Some(persistence) = &node.durability.persistence
        && let Err(error) = persistence.directory.restore_identity()
    {
        tracing::warn!(%error, "the identity file still names this process, which does no harm");
    }
}

/// Opens the log and starts the tasks that write, unless they run already or there is no data directory. Blocks.
pub(crate) fn start_writing(
    node: &Arc<Node>,
    cluster: ClusterIdentity,
) -> Result<(), PersistenceError> {
    let Some(persistence) = &node.durability.persistence else { return Ok(()) };
    let Some(end) = persistence.log_end.lock().take() else { return Ok(()) };
    if let Some(torn) = &end.torn_tail {
        let path = torn.path.display();
        let offset = torn.offset;
        let bytes = torn.bytes;
        tracing::warn!(
            "{path}: torn tail: cutting {bytes} bytes from byte {offset} on, whose writes were interrupted"
        );
    }
    let writer = LogWriter::open(Arc::clone(&persistence.directory), &end)?;
    let without_cluster = persistence.identity.lock().clone().filter(|it| it.cluster.is_none());
    if let Some(identity) = without_cluster {
        save_identity(persistence, Identity { cluster: Some(cluster), ..identity })?;
    }
    let (rotations, requests) = mpsc::channel(1);
    let logging = Arc::clone(node);
    let saving = Arc::clone(node);
    task::thread("annulet-log", move || log_writer::run(logging, writer, requests))
        .and_then(|()| {
            task::background_thread("annulet-snapshot", move || snapshot::run(saving, rotations))
        })
        .map_err(PersistenceError::Thread)
}

fn save_identity(persistence: &Persistence, identity: Identity) -> Result<(), DiskError> {
    persistence.directory.save_identity(&identity)?;
    *persistence.identity.lock() = Some(identity);
    Ok(())
}
