//! The frames that two nodes exchange on a peer link.
//!
//! A frame is a RESP array of bulk strings. Only the two most frequent frames, `FWD` and `RES`, have a [binary header](forward) instead.
//! The *sender* is the node that has opened the connection, and the *receiver* is the other node.
//!
//! | frame | from | meaning |
//! |---|---|---|
//! | `CHALLENGE nonce`, `PROVE identity proof` | sender | proves that it knows the cluster secret |
//! | `CHALLENGE nonce`, `PROVED proof` or `REFUSED reason` | receiver | proves that it knows the secret too, or refuses the sender |
//! | `PEER version cluster id incarnation purpose` | sender | names the sender and the [purpose](LinkPurpose) of the connection |
//! | `PEER ok id incarnation` or `PEER refused reason` | receiver | accepts or refuses the connection |
//! | `FWD` header, requests, ids | sender | forwards commands to the owner of their slots |
//! | `RES` header, table, replies | receiver | states the outcome of each command; also declines or fails any other request |
//! | `UNACKED id may-fail-over` | receiver | says that the commands may have run, but a replica or the disk has not acknowledged them |
//! | `DELAY id ms cause node` | receiver | says why the next answer to a `FWD` or `CALL` is late |
//! | `BLOCK id db resp since random waited budget-ms version window request [ids [tracker]]` | sender | forwards a blocking command |
//! | `MESSAGES id header records` | sender | carries pub/sub messages and subscription counts |
//! | `CALL id name body` | sender | carries any other request, as a [serialized type](crate::peer::requests) |
//! | `ANSWER id more\|last body` | receiver | answers `BLOCK`, `MESSAGES` or `CALL` |
//! | `LARGE id index bytes` | receiver | says that the rest of the answer to a `FWD` or `BLOCK` is parked, because it exceeds the window |
//! | `FETCH id` | sender | asks for the parked answer; exactly one follows each `LARGE` |
//! | `PROBE` | sender | asks whether the receiver is alive |
//! | `ALIVE id incarnation [stopping]` | receiver | answers `PROBE` |
//! | `GOAWAY` | receiver | asks the sender to send no new request, and to close the connection after the last answer |
//! | `TIME ms` | both | says when the next requests were sent, or corrects the sender's [clock](super::expiry) |
//! | `PART id left bytes` | both | carries a [fragment](super::fragments) of a long frame |
//! | `DROP id` | sender | says that the answer to a request is no longer needed |
//!
//! The sender never uses an `id` twice on one connection, and the answers to different requests come in any order. If the connection
//! breaks, a request that was sent and not answered may have run.
//!
//! - In `UNACKED`, `may-fail-over` is 0 if a replica has failed and the owner stays. The sender then waits for no failover.
//! - After `LARGE`, no later command of the frame has run. The receiver drops a parked answer when the connection ends.
//! - A receiver sends `GOAWAY` when it has closed its log and is about to exit. It answers waiting commands as not run, and the sender
//!   ends its `BLOCK` requests with `DROP`.

pub(crate) mod blocking;
pub(crate) mod dedup;
pub(crate) mod forward;

use core::fmt::NumBuffer;

use annulet_cluster::message::{ClusterId, PROTOCOL_VERSION};
use annulet_net::secret::{self, ServerHandshake};
use annulet_resp::{Args, Limits, OwnedArgs, Progress, RequestParser};
use annulet_ring::{Incarnation, NodeId, NodeRef};
use bytes::{Bytes, BytesMut};

use crate::state::stats::{Cause, CauseKind};
use crate::util::parse::number;

/// The size limits of a message between nodes. They are higher than the limits for clients, because one message contains whole client
/// requests.
pub(crate) const LIMITS: Limits = Limits {
    bulk_bytes_max: 1024 * 1024 * 1024,
    args_max: i32::MAX as usize,
    inline_bytes_max: 1024,
    request_bytes_max: 1024 * 1024 * 1024 + 64 * 1024,
};

/// Says what a connection between two nodes is used for. The node that connects names the purpose in its greeting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkPurpose {
    /// The connection carries forwarded commands, pub/sub messages and internal requests, such as the request to scan a node's keys.
    Link,
    /// The connection carries the data of slots that are copied to another node.
    Migration,
    /// The connection carries the writes of an owner to one of its replicas.
    Replication,
    /// The owner of a slot uses the connection to renew its lease. A lease is a replica's promise not to take over the slot for a
    /// short time.
    Lease,
    /// The node that connects asks for its [node lease](annulet_cluster::node_lease), because no NameNode answers it.
    NodeLease,
    /// The node that connects sends some data and gets it back, to test the network.
    Echo,
}

impl LinkPurpose {
    pub(crate) const fn as_bytes(self) -> &'static [u8] {
        match self {
            Self::Link => b"link",
            Self::Migration => b"handoff",
            Self::Replication => b"replication",
            Self::Lease => b"lease",
            Self::NodeLease => b"node-lease",
            Self::Echo => b"echo",
        }
    }
}

/// The `PEER` message, with which a node introduces itself after it has connected to another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerGreeting {
    pub(crate) protocol: u32,
    pub(crate) cluster_id: ClusterId,
    pub(crate) node: NodeRef,
    pub(crate) purpose: LinkPurpose,
}

impl PeerGreeting {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let protocol = self.protocol.to_string();
        let inc = self.node.inc.to_string();
        let args: [&[u8]; 6] = [
            b"PEER",
            protocol.as_bytes(),
            self.cluster_id.as_bytes(),
            self.node.id.as_str().as_bytes(),
            inc.as_bytes(),
            self.purpose.as_bytes(),
        ];
        annulet_resp::write_request(out, args);
    }

    pub(crate) fn decode(args: Args<'_>) -> Option<Self> {
        if args.len() != 6 || args.name() != b"PEER" {
            return None;
        }
        let purpose = match args.at(5) {
            b"link" => LinkPurpose::Link,
            b"handoff" => LinkPurpose::Migration,
            b"replication" => LinkPurpose::Replication,
            b"lease" => LinkPurpose::Lease,
            b"node-lease" => LinkPurpose::NodeLease,
            b"echo" => LinkPurpose::Echo,
            _ => return None,
        };
        let cluster_id = text(args.at(2))?.to_owned();
        Some(Self {
            protocol: number(args.at(1))?,
            cluster_id,
            node: node_ref(args.at(3), args.at(4))?,
            purpose,
        })
    }

    /// Returns a text that identifies the connecting node: its cluster, its id and its process. That node must use the same text when
    /// it proves that it knows the cluster's shared secret.
    pub(crate) fn identity(&self) -> String {
        let NodeRef { id, inc } = &self.node;
        secret::node_identity(Some(&self.cluster_id), id, inc)
    }

    /// Returns the reason for refusing the node that has sent this greeting, or `None` if that node is accepted.
    pub(crate) fn objection(
        &self,
        cluster_id: Option<&ClusterId>,
        handshake: &ServerHandshake,
    ) -> Option<String> {
        if let Err(reason) = handshake.admit(&self.identity()) {
            return Some(reason.to_string());
        }
        if self.protocol != PROTOCOL_VERSION {
            return Some(format!(
                "it speaks node protocol {}, this node speaks {PROTOCOL_VERSION}",
                self.protocol
            ));
        }
        match cluster_id {
            Some(ours) if *ours == self.cluster_id => None,
            Some(ours) => {
                Some(format!("it belongs to cluster {}, this node to {ours}", self.cluster_id))
            }
            None => Some("this node has not joined a cluster yet".to_owned()),
        }
    }
}

/// A `CALL` message, which carries one serialized [internal request](crate::peer::requests) to another node, such as the request to
/// scan its keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CallFrame<'a> {
    /// The id of the request. The sending node chooses it, and the answer repeats it.
    pub(crate) id: u64,
    /// The name of the request's type, such as `Gather`.
    pub(crate) name: &'a str,
    /// The serialized request.
    pub(crate) body: &'a [u8],
}

impl<'a> CallFrame<'a> {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let mut digits = NumBuffer::new();
        let id = decimal(&mut digits, self.id);
        annulet_resp::write_request(out, [b"CALL", id, self.name.as_bytes(), self.body]);
    }

    pub(crate) fn decode(args: Args<'a>) -> Option<Self> {
        (args.len() == 4).then_some(())?;
        Some(Self { id: number(args.at(1))?, name: text(args.at(2))?, body: args.at(3) })
    }
}

/// An `ANSWER` message, with which a node answers an internal request (`CALL`), a forwarded blocking command or a batch of pub/sub
/// messages. A slow request may be answered in several parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AnswerFrame<'a> {
    /// The id of the request that this message answers.
    pub(crate) id: u64,
    /// Whether this message is the last part of the answer.
    pub(crate) is_last: bool,
    /// The encoded response. If it is empty and `is_last` is false, the message is only a keepalive.
    pub(crate) body: &'a [u8],
}

impl<'a> AnswerFrame<'a> {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let mut digits = NumBuffer::new();
        let part = if self.is_last { b"last" } else { b"more" };
        annulet_resp::write_request(
            out,
            [b"ANSWER", decimal(&mut digits, self.id), part, self.body],
        );
    }

    /// Returns the last part of an answer without copying its `body`.
    pub(crate) fn last_with(id: u64, body: impl IntoIterator<Item = Bytes>) -> Vec<Bytes> {
        let mut frame: Vec<Bytes> = body.into_iter().collect();
        let id = id.to_string();
        let length = frame.iter().map(Bytes::len).sum::<usize>();
        let head =
            format!("*4\r\n$6\r\nANSWER\r\n${}\r\n{id}\r\n$4\r\nlast\r\n${length}\r\n", id.len());
        frame.insert(0, head.into());
        frame.push(Bytes::from_static(b"\r\n"));
        frame
    }

    pub(crate) fn decode(args: Args<'a>) -> Option<Self> {
        (args.len() == 4).then_some(())?;
        let is_last = match args.at(2) {
            b"last" => true,
            b"more" => false,
            _ => return None,
        };
        Some(Self { id: number(args.at(1))?, is_last, body: args.at(3) })
    }
}

/// A `DELAY` message, which says why the next answer to a batch of forwarded commands or to a `CALL` is late. It may be repeated, and
/// serves only the statistics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DelayFrame {
    /// The id of the request.
    pub(crate) id: u64,
    /// For how many milliseconds the request has been at the receiving node.
    pub(crate) millis: u64,
    pub(crate) cause: Cause,
}

impl DelayFrame {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let [id, millis] = [self.id, self.millis].map(|it| it.to_string());
        let words = ["DELAY", &id, &millis, self.cause.kind.name(), self.cause.node.as_str()];
        annulet_resp::write_request(out, words.map(str::as_bytes));
    }

    pub(crate) fn decode(args: Args<'_>) -> Option<Self> {
        (args.len() == 5).then_some(())?;
        let kind = CauseKind::named(args.at(3))?;
        let cause = Cause { kind, node: NodeId::new(text(args.at(4))?).ok()? };
        Some(Self { id: number(args.at(1))?, millis: number(args.at(2))?, cause })
    }
}

/// Parses the first command in these bytes. Returns `None` if it is malformed or incomplete.
pub(crate) fn parse_request(request: &[u8]) -> Option<OwnedArgs> {
    let mut parser = RequestParser::new(LIMITS);
    matches!(parser.parse(request), Ok(Progress::Request { .. }))
        .then(|| parser.args(request).to_owned())
}

/// Returns the bytes as a string, or `None` if they are not UTF-8.
pub(crate) fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok()
}

/// Parses a node's id and its incarnation, a random number that changes with each restart. Returns `None` if either is malformed.
pub(crate) fn node_ref(id: &[u8], inc: &[u8]) -> Option<NodeRef> {
    let inc: Incarnation = text(inc)?.parse().ok()?;
    Some(NodeRef { id: NodeId::new(text(id)?).ok()?, inc })
}

/// Formats a number in the buffer `digits` without allocating, and returns the part of the buffer that it has used.
pub(crate) fn decimal(digits: &mut NumBuffer<u64>, number: u64) -> &[u8] {
    number.format_into(digits).as_bytes()
}

#[cfg(test)]
mod tests;
