//! Connects to other nodes, and keeps track of those that cannot be reached.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::MemberInfo;
use annulet_ring::NodeRef;

use super::client;
use super::wire::LinkPurpose;
use crate::state::node::Node;

/// Time between two attempts to connect to an unreachable node.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Connects to another node as [`client::open`] does, and notes whether that was possible.
///
/// # Errors
/// Names both nodes and what went wrong.
pub(super) async fn open(
    node: &Node,
    member: &MemberInfo,
    purpose: LinkPurpose,
) -> Result<crate::util::socket::Socket, String> {
    let timeout = client::OPEN_TIMEOUT;
    let opened = tokio::time::timeout(timeout, client::open(node, member, purpose)).await;
    match opened.unwrap_or_else(|_| Err(format!("no answer within {timeout:?}"))) {
        Ok(socket) => {
            node.unreachable.remove(&member.node);
            Ok(socket)
        }
        Err(reason) => {
            let (from, to) = (node.me().id, &member.node.id);
            let reason = format!("no connection from {from} to {to}: {reason}");
            node.unreachable.add(node, member, &reason);
            Err(reason)
        }
    }
}

/// Tries to connect to unreachable nodes, until the node stops.
pub(crate) async fn retry(node: Arc<Node>) {
    let mut stop = node.stop.subscribe();
    let retry = async {
        loop {
            let nodes: Vec<NodeRef> = node.unreachable.nodes.lock().keys().cloned().collect();
            if nodes.is_empty() {
                node.unreachable.some.notified().await;
            }
            for lost in nodes {
                let view = node.view();
                match view.members().iter().find(|member| member.node == lost) {
                    Some(member) => drop(open(&node, member, LinkPurpose::Link).await),
                    None => drop(node.unreachable.nodes.lock().remove(&lost)),
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        () = retry => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}
