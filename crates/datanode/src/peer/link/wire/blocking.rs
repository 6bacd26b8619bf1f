//! The frame that forwards a blocking command such as BLPOP, and the body of its answer.

use core::fmt::NumBuffer;
use std::sync::Arc;

use annulet_resp::{Args, Version};
use annulet_store::Db;
use bytes::{Bytes, BytesMut};

use super::{decimal, parse_request};
use crate::blocked_clients::ArrivalOrder;
use crate::exec::blocking::WaitOutcome;
use crate::state::stats::{CallReport, Completion};
use crate::util::parse::number;

/// A `BLOCK` message, which forwards a blocking command such as BLPOP to the node that owns its keys. The command waits there until
/// one of the keys has an element.
///
/// The answer is an `ANSWER` frame. While the command waits, the receiving node sends an empty part of it every 4 s.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockRequest<'a> {
    pub(crate) id: u64,
    pub(crate) db: Db,
    pub(crate) version: Version,
    /// The time at which the client began to block, with a random tie-breaker. Of the clients that are blocked on a key, the earliest
    /// is served first.
    pub(crate) since: ArrivalOrder,
    /// Whether this request continues a command that has already blocked, since a long wait takes several requests. If so, a key of
    /// the wrong type is not an error, and the command keeps blocking.
    pub(crate) has_waited: bool,
    /// Whether the command takes no element, and gets an empty reply when there is one. Such a command has already blocked.
    pub(crate) only_reports: bool,
    /// The command may block at the receiving node for this many milliseconds.
    pub(crate) budget_ms: u64,
    /// The version of the cluster topology that the forwarding node used to find the owner of the slot.
    pub(crate) topology: u64,
    /// A reply of more bytes is parked.
    pub(crate) window_bytes: u32,
    pub(crate) request: &'a [u8],
    /// The encoded [id](super::dedup) of the command. The owner uses it to recognize the retry of a command that
    /// has already run. Empty if the command will not be retried.
    pub(crate) ids: &'a [u8],
    /// The id of the client if it has turned CLIENT TRACKING on, and otherwise 0.
    pub(crate) tracker_id: u64,
}

impl<'a> BlockRequest<'a> {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let mut numbers = [const { NumBuffer::new() }; 9];
        let [id, db, version, micros, random, budget, topology, window, tracker_id] = &mut numbers;
        let args: [&[u8]; 13] = [
            b"BLOCK",
            decimal(id, self.id),
            decimal(db, u64::from(self.db.to_wire())),
            decimal(version, if self.version == Version::Resp3 { 3 } else { 2 }),
            decimal(micros, self.since.0),
            decimal(random, self.since.1),
            if self.only_reports {
                b"2"
            } else if self.has_waited {
                b"1"
            } else {
                b"0"
            },
            decimal(budget, self.budget_ms),
            decimal(topology, self.topology),
            decimal(window, self.window_bytes.into()),
            self.request,
            self.ids,
            decimal(tracker_id, self.tracker_id),
        ];
        annulet_resp::write_request(
            out,
            args[..11 + optional_args(self.ids, self.tracker_id)].iter().copied(),
        );
    }

    pub(crate) fn decode(args: Args<'a>) -> Option<Self> {
        (11..=13).contains(&args.len()).then_some(())?;
        Some(Self {
            id: number(args.at(1))?,
            db: Db::from_wire(number(args.at(2))?)?,
            version: match args.at(3) {
                b"2" => Version::Resp2,
                b"3" => Version::Resp3,
                _ => return None,
            },
            since: (number(args.at(4))?, number(args.at(5))?),
            has_waited: match args.at(6) {
                b"0" => false,
                b"1" | b"2" => true,
                _ => return None,
            },
            only_reports: args.at(6) == b"2",
            budget_ms: number(args.at(7))?,
            topology: number(args.at(8))?,
            window_bytes: number(args.at(9))?,
            request: args.at(10),
            ids: args.get(11).unwrap_or_default(),
            tracker_id: args.get(12).map_or(Some(0), number)?,
        })
    }
}

/// Encodes the outcome of a forwarded blocking command, for the answer to the client's node. The first byte says which kind of outcome
/// follows: `=` precedes the reply and its report, `-` means that the command has not run, and `+` precedes another request that the
/// client's node has to run instead. A reply is not copied.
pub(crate) fn encode_outcome(outcome: &WaitOutcome) -> [Bytes; 3] {
    let mut rest = BytesMut::new();
    let (kind, reply) = match outcome {
        WaitOutcome::Reply(done) => {
            done.report.append_to(&mut rest);
            ("=", Bytes::from_owner(SharedBytes(Arc::clone(&done.reply))))
        }
        WaitOutcome::NotRun => ("-", Bytes::new()),
        WaitOutcome::Again(args) => {
            annulet_resp::write_request(&mut rest, args.as_args().iter());
            ("+", Bytes::new())
        }
    };
    [kind.into(), reply, rest.freeze()]
}

struct SharedBytes(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Decodes the outcome of a blocking command that [`encode_outcome`] has written. Returns `None` if the bytes are malformed.
pub(crate) fn decode_outcome(bytes: &[u8]) -> Option<WaitOutcome> {
    match bytes.split_first()? {
        (b'=', pending) => CallReport::split(pending)
            .map(|(reply, report)| WaitOutcome::Reply(Completion::decode(reply, report).into())),
        (b'-', _) => Some(WaitOutcome::NotRun),
        (b'+', pending) => parse_request(pending).map(WaitOutcome::Again),
        _ => None,
    }
}

/// Returns how many of the two optional last arguments, `ids` and `tracker_id`, must be sent with a blocking command. Empty `ids`
/// are omitted only if `tracker_id` is 0 and therefore omitted too.
fn optional_args(ids: &[u8], tracker_id: u64) -> usize {
    if tracker_id == 0 { usize::from(!ids.is_empty()) } else { 2 }
}
