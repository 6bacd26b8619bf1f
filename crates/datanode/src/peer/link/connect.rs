//! Opens a connection to the peer port of another node.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::{MemberInfo, PROTOCOL_VERSION};
use annulet_net::secret::ClientHandshake;
use annulet_net::tcp;
use annulet_resp::{Args, OwnedArgs, Progress, RequestParser, write_request};
use annulet_ring::NodeRef;
use bytes::Buf;

use super::error::ConnectError;
use super::wire::{self, LIMITS, LinkPurpose, PeerGreeting};
use crate::node::Node;
use crate::util::socket::{IoOutcome, Socket};

/// Connecting to another node may take this long, including the handshake.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_millis(1000);

/// Connects to the port on which `member` serves other nodes, and performs the handshake.
///
/// # Errors
/// Fails if `member` cannot be reached or refuses the connection, or if another process answers at its address.
pub(crate) async fn open(
    node: &Node,
    member: &MemberInfo,
    purpose: LinkPurpose,
) -> Result<Socket, ConnectError> {
    let cluster_id = node.topology.cluster_id().ok_or(ConnectError::NotJoined)?.clone();
    let stream = tcp::connect(&member.addresses.peer, OPEN_TIMEOUT).await?;
    tcp::limit_unsent(&stream)?;
    let stream = node.network.tls.handshake(&member.addresses.peer, stream).await;
    let mut socket = Socket::new(stream?);
    // This side counts both directions, because the other node may not know this node's zone yet.
    if member.domain.zone != node.settings.initial.zone.as_deref().unwrap_or_default() {
        socket.meter = Some(Arc::clone(&node.stats.cross_zone_bytes));
    }
    let greeting =
        PeerGreeting { protocol: PROTOCOL_VERSION, cluster_id, node: node.topology.me(), purpose };
    let mut caller = ClientHandshake::new(node.network.secret.clone(), greeting.identity());
    write_request(&mut socket.output, caller.challenge().map(str::as_bytes));
    let answer = next_frame(&mut socket).await?;
    let proof = caller.prove(&words(&answer)).map_err(ConnectError::Secret)?;
    write_request(&mut socket.output, proof.each_ref().map(String::as_bytes));
    let answer = next_frame(&mut socket).await?;
    caller.check(&words(&answer)).map_err(ConnectError::Secret)?;
    greeting.encode(&mut socket.output);
    let answer = next_frame(&mut socket).await?;
    check_answer(answer.as_args(), &member.node)?;
    Ok(socket)
}

/// Sends the buffered output of the socket, and returns the next message (a RESP array) that the other node sends.
pub(crate) async fn next_frame(socket: &mut Socket) -> Result<OwnedArgs, ConnectError> {
    let mut parser = RequestParser::new(LIMITS);
    loop {
        if socket.input.starts_with(annulet_net::tls::RESP_REFUSAL.as_bytes()) {
            return Err(ConnectError::TlsRequired);
        }
        if let Progress::Request { length, .. } = parser.parse(&socket.input)? {
            let frame = parser.args(&socket.input).to_owned();
            socket.input.advance(length);
            return Ok(frame);
        }
        if socket.turn(true, 0).await? == IoOutcome::Closed {
            return Err(ConnectError::Closed);
        }
    }
}

fn words(frame: &OwnedArgs) -> Vec<&[u8]> {
    frame.as_args().iter().collect()
}

fn check_answer(args: Args<'_>, expected: &NodeRef) -> Result<(), ConnectError> {
    match (args.get(0), args.get(1)) {
        (Some(b"PEER"), Some(b"ok")) if args.len() == 4 => {
            match wire::node_ref(args.at(2), args.at(3)) {
                Some(found) if found == *expected => Ok(()),
                Some(found) => Err(ConnectError::WrongNode { found, expected: expected.clone() }),
                None => Err(ConnectError::Malformed),
            }
        }
        (Some(b"PEER"), Some(b"refused")) => Err(ConnectError::Refused(
            String::from_utf8_lossy(args.get(2).unwrap_or_default()).into(),
        )),
        _ => Err(ConnectError::Malformed),
    }
}
