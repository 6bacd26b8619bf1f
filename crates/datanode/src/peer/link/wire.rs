//! The frames that two nodes exchange on a peer link. docs/protocol.md shows each frame with an example.
//!
//! A frame is a RESP array of bulk strings. The *sender* is the node that has opened the connection, and the *receiver* is the other node.
//!
//! | frame | from | meaning |
//! |---|---|---|
//! | `CHALLENGE nonce`, `PROVE identity proof` | sender | proves that it knows the cluster secret, if there is one |
//! | `CHALLENGE nonce`, `PROVED proof` or `REFUSED reason` | receiver | proves that it knows the secret too, or refuses the sender |
//! | `PEER version cluster id incarnation purpose` | sender | names the sender and the [purpose](LinkPurpose) of the connection |
//! | `PEER ok id incarnation` or `PEER refused reason` | receiver | accepts or refuses the connection |
//! | `FWD id db resp budget-ms version count requests [ids [tracker]]` | sender | forwards commands to the owner of their slots |
//! | `RES id table`, then replies | receiver | states the outcome of each command; also declines or fails any other request |
//! | `UNACKED id may-fail-over` | receiver | says that the commands may have run, but a replica or the disk has not acknowledged them |
//! | `BLOCK id db resp since random waited budget-ms version request [ids [tracker]]` | sender | forwards a blocking command |
//! | `MESSAGES id header records` | sender | carries pub/sub messages and subscription counts |
//! | `CALL id name body` | sender | carries any other request, as a [serialized type](crate::peer::requests) |
//! | `ANSWER id more\|last body` | receiver | answers `BLOCK`, `MESSAGES` or `CALL` |
//! | `PROBE` | sender | asks whether the receiver is alive |
//! | `ALIVE id incarnation [stopping]` | receiver | answers `PROBE` |
//! | `TIME ms` | both | says when the next requests were sent, or corrects the sender's [clock](super::expiry) |
//! | `PART id left bytes` | both | carries a [fragment](super::fragments) of a long frame |
//! | `DROP id` | sender | says that the answer to a request is no longer needed |

pub(crate) mod blocking;
pub(crate) mod dedup;

use annulet_cluster::message::{ClusterId, PROTOCOL_VERSION};
use annulet_net::secret::{self, ServerHandshake};
use annulet_resp::{Args, Limits, OwnedArgs, Progress, RequestParser, Version};
use annulet_ring::{Incarnation, NodeId, NodeRef};
use annulet_store::Db;
use bytes::BytesMut;

use crate::state::stall::Stall;
use crate::state::stats::CallReport;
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
}

impl LinkPurpose {
    pub(crate) const fn as_bytes(self) -> &'static [u8] {
        match self {
            Self::Link => b"link",
            Self::Migration => b"handoff",
            Self::Replication => b"replication",
            Self::Lease => b"lease",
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

/// One batch of forwarded commands (a `FWD` message) has at most this many commands.
pub(crate) const FRAME_COMMANDS_MAX: usize = 256;

/// A `FWD` message: a batch of one client's commands, which the client's node forwards to the node that owns their slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ForwardRequest<'a> {
    pub(crate) id: u64,
    pub(crate) db: Db,
    pub(crate) version: Version,
    /// If a slot is unavailable at the receiving node, for example during a migration, the commands may wait there for this many
    /// milliseconds.
    pub(crate) budget_ms: u64,
    /// The version of the cluster topology that the forwarding node used. If the receiving node has an older version, it waits for
    /// this version before it answers that it does not own a slot.
    pub(crate) topology: u64,
    /// The number of commands in `requests`.
    pub(crate) count: u32,
    /// The commands in RESP, one after the other.
    pub(crate) requests: &'a [u8],
    /// The encoded [ids](dedup) of the commands. After a failover, the new owner uses them to recognize retries of commands that have
    /// already run. Empty if the commands will not be retried.
    pub(crate) ids: &'a [u8],
    /// The id of the client if it has turned CLIENT TRACKING on, and otherwise 0.
    pub(crate) tracker_id: u64,
}

impl<'a> ForwardRequest<'a> {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let mut numbers = [[0; DIGITS_MAX]; 6];
        let [id, db, budget, topology, count, tracker_id] = &mut numbers;
        let args: [&[u8]; 10] = [
            b"FWD",
            decimal(id, self.id),
            decimal(db, u64::from(self.db.code())),
            version_word(self.version),
            decimal(budget, self.budget_ms),
            decimal(topology, self.topology),
            decimal(count, u64::from(self.count)),
            self.requests,
            self.ids,
            decimal(tracker_id, self.tracker_id),
        ];
        annulet_resp::write_request(
            out,
            args[..8 + optional_args(self.ids, self.tracker_id)].iter().copied(),
        );
    }

    pub(crate) fn decode(args: Args<'a>) -> Option<Self> {
        (8..=10).contains(&args.len()).then_some(())?;
        let count = number(args.at(6))?;
        let requests = args.at(7);
        // Each request takes some bytes, so that a small frame cannot ask for a large table.
        (count as usize <= requests.len()).then_some(())?;
        Some(Self {
            id: number(args.at(1))?,
            db: Db::of_code(number(args.at(2))?)?,
            version: version(args.at(3))?,
            budget_ms: number(args.at(4))?,
            topology: number(args.at(5))?,
            count,
            requests,
            ids: args.get(8).unwrap_or_default(),
            tracker_id: args.get(9).map_or(Some(0), number)?,
        })
    }
}

/// Returns how many of the two optional last arguments, `ids` and `tracker_id`, must be sent when commands are forwarded. Empty `ids`
/// are omitted only if `tracker_id` is 0 and therefore omitted too.
pub(super) fn optional_args(ids: &[u8], tracker_id: u64) -> usize {
    if tracker_id == 0 { usize::from(!ids.is_empty()) } else { 2 }
}

/// The outcome of one forwarded command, as the forwarding node reads it from the owner's answer (a `RES` message).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForwardResult<'a> {
    /// The command has run. `report` has its statistics as an encoded [`CallReport`], and may be empty.
    Reply { reply: &'a [u8], report: &'a [u8] },
    /// This answer says nothing about the command. Its outcome comes in a later answer to the same batch, or came in an earlier one.
    Deferred,
    /// The command did not run, and the forwarding node must look up the slot's owner again. Usually the receiving node does not own
    /// the slot. This is also the outcome of a command that waited there until the deadline for a reason that is not a [`Stall`].
    NotOwner,
    /// The command did not run, because its slot was unavailable at the owner until the deadline. The value says why, for example a
    /// migration.
    Stalled(Stall),
    /// The command did not run, because earlier commands of the same batch have used up the limit on reply bytes or on running time.
    /// The command can be sent again at once.
    Again,
    /// The command did not run. Either too many commands were waiting at the receiving node, or the network delayed this command for
    /// too long.
    Overloaded,
    /// The command did not run, because the receiving node cannot parse this command or an earlier command of the same batch.
    Malformed,
}

/// The size of one cell in the table that answers a batch of forwarded commands. Each command has one cell, with the length of its
/// reply or a code that says why there is no reply.
const CELL_BYTES: usize = 4;
/// A flag in the reply length of a forwarded command. It is set if the command's statistics follow the reply. No reply is long enough
/// to need this bit.
const HAS_REPORT: i32 = 1 << 30;
const DEFERRED: i32 = 0;
const NOT_OWNER: i32 = -1;
const AGAIN: i32 = -2;
const BAD: i32 = -3;
const OVERLOADED_CODE: i32 = -4;
/// The base of the result codes for forwarded commands that timed out because their slot was unavailable. The code is this number
/// minus the number of the reason (a [`Stall`]).
const FIRST_STALL_CODE: i32 = -16;

/// Writes the answer to a batch of forwarded commands (a `RES` message). The answer begins with a table of the commands' outcomes,
/// which is filled in while the replies are appended.
#[derive(Debug)]
pub(crate) struct ResultWriter {
    /// The offset in the output buffer at which the table of outcomes begins.
    table: usize,
}

impl ResultWriter {
    /// Begins the answer to a batch of `count` forwarded commands, by appending a table in which no command has an outcome yet. The
    /// caller then appends the replies in the order of the commands.
    pub(crate) fn begin(out: &mut BytesMut, id: u64, count: u32) -> Self {
        let mut digits = [0; DIGITS_MAX];
        let mut length = [0; DIGITS_MAX];
        let id = decimal(&mut digits, id);
        let bytes = count as usize * CELL_BYTES;
        out.extend_from_slice(b"*3\r\n$3\r\nRES\r\n");
        write_bulk_header(out, id.len(), &mut length);
        out.extend_from_slice(id);
        out.extend_from_slice(b"\r\n");
        write_bulk_header(out, bytes, &mut length);
        let table = out.len();
        out.resize(table + bytes, DEFERRED as u8);
        out.extend_from_slice(b"\r\n");
        Self { table }
    }

    /// Records that the command at `index` has run, and appends its statistics if there are any. Its reply must be in
    /// `out[start..]`.
    #[inline]
    pub(crate) fn complete(
        &self,
        out: &mut BytesMut,
        index: u32,
        start: usize,
        report: &CallReport,
    ) {
        if report.is_empty() {
            return self.set(out, index, ForwardStatus::Reply { length: out.len() - start });
        }
        report.append_to(out);
        self.set(out, index, ForwardStatus::ReplyWithReport { length: out.len() - start });
    }

    /// Writes the outcome of the command at `index` into the table. The caller is responsible for appending the reply, if there is
    /// one.
    pub(crate) fn set(&self, out: &mut BytesMut, index: u32, result: ForwardStatus) {
        let cell = match result {
            ForwardStatus::Reply { length } => length as i32,
            ForwardStatus::ReplyWithReport { length } => length as i32 | HAS_REPORT,
            ForwardStatus::NotOwner => NOT_OWNER,
            ForwardStatus::Stalled(stall) => FIRST_STALL_CODE - stall as i32,
            ForwardStatus::Again => AGAIN,
            ForwardStatus::Overloaded => OVERLOADED_CODE,
            ForwardStatus::Malformed => BAD,
        };
        let start = self.table + index as usize * CELL_BYTES;
        debug_assert_eq!(
            out[start..start + CELL_BYTES],
            DEFERRED.to_le_bytes(),
            "a command has got two outcomes"
        );
        out[start..start + CELL_BYTES].copy_from_slice(&cell.to_le_bytes());
    }
}

/// The outcome of one forwarded command, as the receiving node writes it into its answer. [`ForwardResult`] explains the cases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ForwardStatus {
    Reply { length: usize },
    ReplyWithReport { length: usize },
    NotOwner,
    Stalled(Stall),
    Again,
    Overloaded,
    Malformed,
}

/// Another node's answer to a batch of forwarded commands (a `RES` message): a table with the outcome of each command. The replies
/// themselves follow the message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ForwardResponse<'a>(&'a [u8]);

impl<'a> ForwardResponse<'a> {
    /// Decodes the answer to a batch of forwarded commands. Returns the id of the batch and the table of outcomes, or `None` if the
    /// answer is malformed.
    pub(crate) fn decode(args: Args<'a>) -> Option<(u64, Self)> {
        (args.len() == 3 && args.at(2).len().is_multiple_of(CELL_BYTES)).then_some(())?;
        Some((number(args.at(1))?, Self(args.at(2))))
    }

    fn cells(self) -> impl Iterator<Item = i32> + 'a {
        self.0.as_chunks::<CELL_BYTES>().0.iter().map(|cell| i32::from_le_bytes(*cell))
    }

    /// Returns the total size of the command replies that follow this table of outcomes on the connection.
    pub(crate) fn replies_bytes(self) -> usize {
        self.cells().map(|cell| usize::try_from(cell & !HAS_REPORT).unwrap_or(0)).sum()
    }

    /// Returns the outcome of each forwarded command, in order. `replies` is the input that follows this table, and must have at least
    /// [`Self::replies_bytes`] bytes.
    pub(crate) fn results(self, mut replies: &'a [u8]) -> impl Iterator<Item = ForwardResult<'a>> {
        self.cells().map(move |cell| match cell {
            DEFERRED => ForwardResult::Deferred,
            NOT_OWNER => ForwardResult::NotOwner,
            AGAIN => ForwardResult::Again,
            ..=FIRST_STALL_CODE => Stall::ALL
                .get(FIRST_STALL_CODE.abs_diff(cell) as usize)
                .map_or(ForwardResult::Malformed, |stall| ForwardResult::Stalled(*stall)),
            OVERLOADED_CODE => ForwardResult::Overloaded,
            cell => {
                let bytes = usize::try_from(cell & !HAS_REPORT)
                    .ok()
                    .and_then(|length| replies.split_off(..length));
                let parts = bytes.and_then(|it| {
                    if cell & HAS_REPORT == 0 { Some((it, &[][..])) } else { CallReport::split(it) }
                });
                parts.map_or(ForwardResult::Malformed, |(reply, report)| ForwardResult::Reply {
                    reply,
                    report,
                })
            }
        })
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
        let mut digits = [0; DIGITS_MAX];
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
        let mut digits = [0; DIGITS_MAX];
        let part = if self.is_last { b"last" } else { b"more" };
        annulet_resp::write_request(
            out,
            [b"ANSWER", decimal(&mut digits, self.id), part, self.body],
        );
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

const fn version_word(version: Version) -> &'static [u8] {
    match version {
        Version::Resp2 => b"2",
        Version::Resp3 => b"3",
    }
}

fn version(word: &[u8]) -> Option<Version> {
    match word {
        b"2" => Some(Version::Resp2),
        b"3" => Some(Version::Resp3),
        _ => None,
    }
}

/// A `u64` has at most this many decimal digits.
pub(crate) const DIGITS_MAX: usize = 20;

/// Appends the header of a RESP bulk string that has `length` bytes.
fn write_bulk_header(out: &mut BytesMut, length: usize, digits: &mut [u8; DIGITS_MAX]) {
    out.extend_from_slice(b"$");
    out.extend_from_slice(decimal(digits, length as u64));
    out.extend_from_slice(b"\r\n");
}

/// Formats a number in the buffer `digits` without allocating, and returns the part of the buffer that it has used.
pub(crate) fn decimal(digits: &mut [u8; DIGITS_MAX], mut number: u64) -> &[u8] {
    let mut start = digits.len();
    loop {
        start -= 1;
        digits[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &digits[start..];
        }
    }
}

#[cfg(test)]
mod tests;
