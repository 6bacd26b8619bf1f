//! Connects to other nodes, and keeps track of the nodes that this node cannot reach. The NameNode uses that to detect network
//! partitions.
//!
//! A network may let handshakes pass and still drop larger packets. So when requests or records for a member stall, this node *tests* the
//! connection: it sends some data and gets it back. The control threads of both nodes do that, so a slow command or disk cannot fail a test.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_net::clock;
use annulet_resp::write_request;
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
/// The data of a test. It is larger than a jumbo frame.
static TEST_DATA: [u8; 16 * 1024] = [0; _];
/// The data of a test has to be back within this time.
const TEST_TIMEOUT: Duration = Duration::from_secs(1);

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

/// Keeps testing the connections to the members that this node has had trouble with, or that the NameNode (the cluster's coordinator)
/// suspects to be unreachable. Returns when this node stops.
pub(crate) async fn retry(node: Arc<Node>) {
    // The attempts run side by side, so that a silent member delays none of the others. Dropping the set ends them.
    let mut attempts = JoinSet::new();
    let mut under_way = BTreeSet::new();
    loop {
        for member in node.network.unreachable.members_to_try(&node.topology.view()) {
            if under_way.insert(member.node.clone()) {
                let node = Arc::clone(&node);
                attempts.spawn(async move {
                    let has_passed = test(&node, &member).await;
                    let is_relevant = node.topology.view().knows(&member.node);
                    if is_relevant
                        && node.network.unreachable.record_test(
                            &member,
                            has_passed,
                            clock::boot_millis(),
                        )
                    {
                        node.network.heartbeat_requested.notify_one();
                    }
                    tokio::time::sleep(if has_passed { RECHECK_INTERVAL } else { RETRY_INTERVAL })
                        .await;
                    member.node
                });
            }
        }
        tokio::select! {
            biased;
            () = node.lifecycle.stopped() => return,
            Some(Ok(tried)) = attempts.join_next() => drop(under_way.take(&tried)),
            () = node.network.unreachable.some.notified() => {}
        }
    }
}

/// Returns whether data gets through to a member and back.
async fn test(node: &Node, member: &MemberInfo) -> bool {
    let Ok(mut socket) = open(node, member, LinkPurpose::Echo).await else { return false };
    write_request(&mut socket.output, [TEST_DATA.as_slice()]);
    matches!(tokio::time::timeout(TEST_TIMEOUT, connect::next_frame(&mut socket)).await, Ok(Ok(_)))
}

/// Answers the test of another node.
pub(crate) async fn echo(mut socket: Socket) {
    let answer = async {
        if connect::next_frame(&mut socket).await.is_ok() {
            write_request(&mut socket.output, [TEST_DATA.as_slice()]);
            socket.finish().await;
        }
    };
    // The other node has given up by then.
    let _ = tokio::time::timeout(TEST_TIMEOUT, answer).await;
}

/// Records that this node cannot reach `member`. If that is new, this node reports it at once in a heartbeat to the NameNode (the
/// cluster's coordinator).
pub(crate) fn note_unreachable(node: &Node, member: &MemberInfo, reason: &str) {
    // A node that has left or was declared dead is not reported.
    let is_relevant = !node.lifecycle.is_stopped() && node.topology.view().knows(&member.node);
    if is_relevant && node.network.unreachable.add(member, reason) {
        node.network.heartbeat_requested.notify_one();
    }
}
