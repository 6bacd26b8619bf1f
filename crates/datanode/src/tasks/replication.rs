//! Sends the changes of this node's slots to their replicas, and applies those of other owners.
//!
//! A replica gets its first copy by a [migration](super::migration), and from then on every record of the slot. One connection carries
//! the stream of one owner node to one replica node.
//!
//! | frame | from | meaning |
//! |---|---|---|
//! | `RECORDS header bytes` | owner | the stream's bytes from an offset on, which may end within a record; none while there are no changes |
//! | `ACK header` | replica | all whole records up to an offset are applied, and the lease is granted |
//! | `TAIL records` | replica | to another replica after a failover: the last records of the former owner |
//! | `LEASE header` | both | on a second connection: asks for a [lease](leases), and grants it; a refusal closes the connection |
//!
//! The owner keeps what is not acknowledged, and repeats it on a new connection. The replica drops the bytes that it has already.

mod apply;
mod error;
mod frames;
pub(crate) mod leases;
pub(crate) mod receiver;
mod sender;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use annulet_net::clock;
use annulet_ring::NodeRef;

use self::frames::TailFrame;
use crate::durability::replica::TailRecipient;
use crate::node::Node;
use crate::peer::reachability;
use crate::peer::wire::LinkPurpose;
use crate::reconfiguration::assignment;
use crate::util::notify;
use crate::util::socket::Socket;

/// How often the state of nodes that have left is dropped, in milliseconds.
const EXPIRY_INTERVAL_MS: u64 = 10_000;
/// How long sending a tail to another replica may take.
const TAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a promotion checks whether the other owners have heard of it, in milliseconds.
const PROMOTION_POLL_MS: u64 = 5;

/// Starts the sender of each new stream and completes promotions, until the node stops.
pub(crate) async fn run(node: Arc<Node>) {
    let mut changes = node.slots.state_changes();
    let mut expiry_ms = clock::boot_millis() + EXPIRY_INTERVAL_MS;
    let mut started = 0;
    loop {
        changes.mark_unchanged();
        for stream in node.durability.replication.streams_after(&mut started) {
            let sending = Arc::clone(&node);
            node.workers.spawn(move |_| sender::run(sending, stream)).await;
        }
        for recipient in std::mem::take(&mut *node.durability.replica.tails_to_share.lock()) {
            tokio::task::spawn_local(tokio::time::timeout(
                TAIL_TIMEOUT,
                send_tail(Arc::clone(&node), recipient),
            ));
        }
        if clock::boot_millis() >= expiry_ms {
            expiry_ms = clock::boot_millis() + EXPIRY_INTERVAL_MS;
            prune_expired_state(&node);
        }
        let mut needs_timer = node.durability.replication.is_enabled()
            || !node.durability.replica.inbound.lock().is_empty();
        let mut wake_ms = expiry_ms;
        if node.durability.replica.is_promoting.load(SeqCst)
            && let Err(until_ms) = assignment::activate_promoted_slots(&node)
        {
            wake_ms = until_ms.min(clock::boot_millis() + PROMOTION_POLL_MS);
            needs_timer = true;
        }
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            _ = changes.changed() => {}
            // A pending timer costs the worker time whenever it parks.
            () = tokio::time::sleep(notify::until(wake_ms)), if needs_timer => {}
        }
    }
}

/// Connects to a replica; `None` if it is no member or does not accept the connection in time.
async fn connect(node: &Node, replica: &NodeRef, purpose: LinkPurpose) -> Option<Socket> {
    let view = node.topology.view();
    let member = view.members().iter().find(|member| member.node == *replica)?;
    reachability::open(node, member, purpose).await.ok()
}

/// Sends the last records of a failed owner to another replica of its slots.
async fn send_tail(node: Arc<Node>, TailRecipient { owner, replica }: TailRecipient) -> Option<()> {
    let inbound = node.durability.replica.inbound.lock().get(&owner).cloned()?;
    let mut socket = connect(&node, &replica, LinkPurpose::Replication).await?;
    TailFrame { records: &inbound.lock().await.tail.records() }.encode(&mut socket.output);
    socket.finish().await;
    Some(())
}

/// Drops what is kept for nodes that have left the cluster.
fn prune_expired_state(node: &Node) {
    node.durability.replica.prune_former_owners(&node.topology.view());
    node.pubsub.prune_former_owners();
}
