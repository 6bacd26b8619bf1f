//! Connects to other nodes, and keeps track of the nodes that this node cannot reach. The NameNode uses that to detect network
//! partitions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use tokio::task::JoinSet;

use super::connect;
use super::error::{ConnectError, UnreachableError};
use super::wire::LinkPurpose;
use crate::node::Node;
use crate::util::socket::Socket;

/// After a failed attempt to connect to a member, this node waits this long before it tries again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between test connections to a member that this node can reach, while the NameNode (the cluster's coordinator) suspects
/// that the member is unreachable.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Connects to another node with a timeout, and records whether that node is reachable.
///
/// # Errors
/// Fails if the connection or its handshake fails. The error names both nodes.
pub(crate) async fn open(
    node: &Node,
    member: &MemberInfo,
    purpose: LinkPurpose,
) -> Result<Socket, UnreachableError> {
    let timeout = connect::OPEN_TIMEOUT;
    let opened = tokio::time::timeout(timeout, connect::open(node, member, purpose)).await;
    match opened.unwrap_or(Err(ConnectError::Timeout(timeout))) {
        Ok(socket) => {
            node.network.unreachable.remove(&member.node);
            Ok(socket)
        }
        Err(cause) => {
            let error =
                UnreachableError { from: node.topology.me().id, to: member.node.id.clone(), cause };
            note_unreachable(node, member, &error.to_string());
            Err(error)
        }
    }
}

/// Keeps making test connections to the members that this node could not reach, or that the NameNode (the cluster's coordinator)
/// suspects to be unreachable. Returns when this node stops.
pub(crate) async fn retry(node: Arc<Node>) {
    let mut stop = node.lifecycle.stop.subscribe();
    // The attempts run side by side, so that a silent member delays none of the others. Dropping the set ends them.
    let mut attempts = JoinSet::new();
    let mut under_way = BTreeSet::new();
    loop {
        for member in node.network.unreachable.members_to_try(&node.topology.view()) {
            if under_way.insert(member.node.clone()) {
                let node = Arc::clone(&node);
                attempts.spawn(async move {
                    // A lease connection is accepted without a worker, and ends unused.
                    let is_open = open(&node, &member, LinkPurpose::Lease).await.is_ok();
                    tokio::time::sleep(if is_open { RECHECK_INTERVAL } else { RETRY_INTERVAL })
                        .await;
                    member.node
                });
            }
        }
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            Some(Ok(tried)) = attempts.join_next() => drop(under_way.take(&tried)),
            () = node.network.unreachable.some.notified() => {}
        }
    }
}

/// Records that this node cannot reach `member`. If that is new, this node reports it at once in a heartbeat to the NameNode (the
/// cluster's coordinator).
pub(crate) fn note_unreachable(node: &Node, member: &MemberInfo, reason: &str) {
    // A node that has left or was declared dead is not reported.
    let is_relevant = !*node.lifecycle.stop.borrow() && node.topology.view().knows(&member.node);
    if is_relevant && node.network.unreachable.add(member, reason) {
        node.network.heartbeat_requested.notify_one();
    }
}
