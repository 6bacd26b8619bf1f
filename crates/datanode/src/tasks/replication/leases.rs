//! Renews leases on the control threads of owner and replica, over a connection of their own.
//!
//! The acknowledgements of a stream are leases too, but they wait for its records, and those for their slots. Without this connection one
//! slow record would stop the reads of all slots that the two nodes share. A lease says nothing about records, so it may overtake them.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::replication::{LEASE_MS, LEASE_RENEWAL_MS};
use annulet_net::clock;
use annulet_ring::NodeRef;

use super::connect;
use super::frames::LeaseFrame;
use crate::durability::replication::ReplicationStream;
use crate::node::Node;
use crate::peer;
use crate::peer::reachability::note_unreachable;
use crate::peer::wire::LinkPurpose;
use crate::util::socket::Socket;

/// A connection is closed when its next frame takes longer.
const FRAME_TIMEOUT: Duration = Duration::from_secs(1);
/// A replica that has not answered for this many milliseconds is unreachable. One that refuses a lease closes the connection at once.
const SILENCE_MS: u64 = 900;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(LEASE_RENEWAL_MS);

/// Renews the leases of all streams until the node stops. Must be called inside the control runtime.
pub(crate) async fn renew_all(node: Arc<Node>) {
    let mut changes = node.slots.state_changes();
    // Dropping the set ends its tasks.
    let mut tasks = tokio::task::JoinSet::new();
    let mut started = 0;
    loop {
        for stream in node.durability.replication.streams_after(&mut started) {
            tasks.spawn(renew(Arc::clone(&node), stream));
        }
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            _ = changes.changed() => {}
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// Renews the lease of one stream until that is closed.
async fn renew(node: Arc<Node>, stream: Arc<ReplicationStream>) {
    let mut connection = None;
    while !stream.is_closed() {
        if connection.is_none() {
            connection = connect(&node, &stream.replica, LinkPurpose::Lease).await;
        }
        if let Some(socket) = &mut connection {
            let sent_ms = clock::boot_millis();
            LeaseFrame { topology: node.topology.view().version(), sent_ms }
                .encode(&mut socket.output);
            match next_frame(socket).await {
                Some(granted) => stream.extend_lease(granted.sent_ms.saturating_add(LEASE_MS)),
                None => {
                    connection = None;
                    // The NameNode has to hear of a partition before the stream's sender asks it to remove the replica.
                    let is_silent = clock::boot_millis() >= sent_ms + SILENCE_MS;
                    let view = node.topology.view();
                    let member =
                        view.member(&stream.replica.id).filter(|it| it.node == stream.replica);
                    if let Some(member) = member.filter(|_| is_silent) {
                        note_unreachable(&node, member, "it does not renew the lease");
                    }
                }
            }
        }
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

/// Grants leases to `owner`, until it is fenced or its connection ends.
pub(crate) async fn grant(node: &Node, mut socket: Socket, owner: &NodeRef) {
    let me = node.topology.me();
    while let Some(request) = next_frame(&mut socket).await
        && node.topology.me() == me
        && !node.lifecycle.is_stopped()
        && node.durability.replica.grants.lock().grant(
            clock::boot_millis(),
            owner,
            request.topology,
        )
    {
        request.encode(&mut socket.output);
    }
}

/// Sends the socket's output and returns the next frame; `None` if the connection has to be closed.
async fn next_frame(socket: &mut Socket) -> Option<LeaseFrame> {
    socket.write_ready().ok()?;
    let frame =
        tokio::time::timeout(FRAME_TIMEOUT, peer::connect::next_frame(socket)).await.ok()?.ok()?;
    // An owner sends its next request only after it has read the answer.
    LeaseFrame::decode(frame.as_args()).filter(|_| socket.unsent_bytes() == 0)
}
