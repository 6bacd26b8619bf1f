//! Sends and answers `PROBE`, the query that asks which process runs at a peer port and whether it is stopping.

use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::message::MemberState;
use annulet_net::tcp;
use annulet_net::tls::TlsContext;
use annulet_resp::write_request;
use bytes::BytesMut;
use tokio::task::JoinSet;

use crate::node::Node;
use crate::peer::link::connect::{OPEN_TIMEOUT, next_frame};
use crate::util::socket::Socket;

/// A node that is shutting down adds this word to its answer to a health check (`PROBE`).
const STOPPING: &[u8] = b"stopping";

/// Appends the answer to a health check (`PROBE`). The answer identifies this process and says whether it is stopping. No slot is
/// locked, so a slow command cannot delay the answer.
pub(crate) fn answer_probe(node: &Node, out: &mut BytesMut) {
    let me = node.topology.me();
    let inc = me.inc.to_string();
    let mut words = vec![b"ALIVE", me.id.as_str().as_bytes(), inc.as_bytes()];
    words.extend(node.lifecycle.is_stopping.load(Relaxed).then_some(STOPPING));
    write_request(out, words);
}

/// Returns whether some other member could take over this node's slots, because that member is running and not stopping. It asks the
/// members directly, so it works while the NameNode (the cluster's coordinator) is down.
pub(crate) async fn has_staying_peer(node: &Node) -> bool {
    let mut probes = JoinSet::new();
    for member in node.topology.view().members() {
        let takes_slots = matches!(member.state, MemberState::Joining | MemberState::Active);
        if takes_slots && member.node.id != node.settings.resolved.id {
            probes.spawn(is_staying(member.addresses.peer.clone(), node.network.tls.clone()));
        }
    }
    while let Some(answer) = probes.join_next().await {
        if answer.unwrap_or(false) {
            return true;
        }
    }
    false
}

/// Returns whether a node runs at `address` and is not shutting down. If the port accepts the connection but no answer comes in time,
/// returns true.
async fn is_staying(address: String, tls: TlsContext) -> bool {
    let Ok(stream) = tcp::connect(&address, OPEN_TIMEOUT).await else { return false };
    let probe = async {
        let stream = tls.handshake(&address, stream).await?;
        let mut socket = Socket::new(stream);
        write_request(&mut socket.output, [b"PROBE".as_slice()]);
        next_frame(&mut socket).await
    };
    match tokio::time::timeout(OPEN_TIMEOUT, probe).await {
        Ok(Ok(answer)) => {
            answer.as_args().name() == b"ALIVE" && answer.as_args().get(3) != Some(STOPPING)
        }
        Ok(Err(_)) => false,
        // The port is open, so the process is only slow.
        Err(_) => true,
    }
}
