//! The frames `FWD` and `RES`, which carry forwarded commands and their replies.
//!
//! In a large cluster most of these frames have only one or two commands. So their headers are binary, and take a few instructions to
//! write and to read. A header begins with the name of its frame, whereas all other frames begin with `*`. Numbers are little endian, and
//! the diagram gives their sizes in bytes.
//!
//! ```text
//! FWD resp:1 db:1 generation:1 count:2 ids-length:2 requests-length:4 budget-ms:4 window:4 priority:1 index:1 id:8 topology:8 tracker:8   requests   ids or step   duplicates
//! RES count:2 id:8 tick:8   cell:4 for each command   replies
//! ```
//!
//! The commands of a frame run in their order. A command that cannot run delays only the later ones on its slot, so several `RES` may
//! answer one `FWD`. A cell is a signed number: the length of a reply if it is positive, and otherwise the code of a [`ForwardResult`].

use annulet_resp::Version;
use annulet_store::Db;
use bytes::{Buf, BufMut, BytesMut};

use super::LIMITS;
use crate::exec::wait_reason::WaitReason;
use crate::state::clients::reply_room::ReplyPriority;
use crate::state::stall::Stall;
use crate::state::stats::CallReport;

const REQUEST_HEADER_BYTES: usize = 48;
const RESPONSE_HEADER_BYTES: usize = 21;
/// This bit of the field `resp` is set if the frame ends with [`ForwardRequest::duplicates`].
const HAS_DUPLICATES: u8 = 0x80;

/// This bit of the field `resp` is set if the frame has a [`ForwardRequest::step`] in place of its ids.
const HAS_STEP: u8 = 0x40;

/// Returns whether `input` begins with a frame that has a binary header. Such a frame must not be given to the RESP parser.
#[inline]
pub(crate) fn is_binary(input: &[u8]) -> bool {
    input.first().is_some_and(|first| *first != b'*')
}

/// The result of decoding the frame at the start of an input buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decoded<T> {
    /// The frame is complete, and takes `length` bytes of the input.
    Frame { frame: T, length: usize },
    /// At least `missing_bytes` of the frame have not arrived yet.
    Incomplete { missing_bytes: usize },
    /// The input does not begin with a valid frame of this kind.
    Malformed,
}

impl<T> Decoded<T> {
    /// Returns the result for an `input` that is shorter than the header of the frame with this name.
    fn of_short_header(input: &[u8], name: &[u8], header_bytes: usize) -> Self {
        match input.iter().zip(name).all(|(a, b)| a == b) {
            true => Self::Incomplete { missing_bytes: header_bytes - input.len() },
            false => Self::Malformed,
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
    /// The commands run until their replies have this many bytes. A single reply that is larger is parked.
    pub(crate) window_bytes: u32,
    /// The priority of the command with this index. All other commands are [early](ReplyPriority::Early).
    pub(crate) priority: (ReplyPriority, u8),
    /// The version of the cluster topology that the forwarding node used. If the receiving node has an older version, it waits for
    /// this version before it answers that it does not own a slot.
    pub(crate) topology: u64,
    /// The number of commands in `requests`.
    pub(crate) count: u32,
    /// The commands in RESP, one after the other. Each has its keys in one slot, unless it is alone in its frame or part of a step.
    pub(crate) requests: &'a [u8],
    /// The encoded [ids](dedup) of the commands. The owner uses them to recognize retries of commands that have
    /// already run. Empty if the commands will not be retried.
    pub(crate) ids: &'a [u8],
    /// The encoded [step](crate::exec::step::Step) as which the commands run, or nothing. A frame with a step has no ids.
    pub(crate) step: &'a [u8],
    /// The id of the client if it has turned CLIENT TRACKING on, and otherwise 0.
    pub(crate) tracker_id: u64,
    /// In a frame of coalesced reads, each read has the number of identical requests that were not sent, in little endian. In other
    /// frames this is empty.
    pub(crate) duplicates: &'a [[u8; 2]],
}

impl<'a> ForwardRequest<'a> {
    /// Appends the frame to `out`.
    #[inline]
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        debug_assert!(self.count as usize <= FRAME_COMMANDS_MAX, "too many commands in a frame");
        let mut header = [0; REQUEST_HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_slice(b"FWD");
        let version = if self.version == Version::Resp3 { 3 } else { 2 };
        debug_assert!(self.ids.is_empty() || self.step.is_empty());
        let (version, trailer) = if self.step.is_empty() {
            (version, self.ids)
        } else {
            (version | HAS_STEP, self.step)
        };
        fields.put_u8(if self.duplicates.is_empty() { version } else { version | HAS_DUPLICATES });
        fields.put_u16_le(self.db.to_wire());
        // The limits on the number of commands and on the size of a request keep these three within their fields.
        fields.put_u16_le(self.count as u16);
        fields.put_u16_le(trailer.len() as u16);
        fields.put_u32_le(self.requests.len() as u32);
        fields.put_u32_le(u32::try_from(self.budget_ms).unwrap_or(u32::MAX));
        fields.put_u32_le(self.window_bytes);
        fields.put_slice(&[self.priority.0.number() as u8, self.priority.1]);
        fields.put_u64_le(self.id);
        fields.put_u64_le(self.topology);
        fields.put_u64_le(self.tracker_id);
        out.extend_from_slice(&header);
        out.extend_from_slice(self.requests);
        if !trailer.is_empty() {
            out.extend_from_slice(trailer);
        }
        if !self.duplicates.is_empty() {
            debug_assert_eq!(self.duplicates.len(), self.count as usize);
            out.extend_from_slice(self.duplicates.as_flattened());
        }
    }

    /// Decodes the frame at the start of `input`.
    #[inline]
    pub(crate) fn decode(input: &'a [u8]) -> Decoded<Self> {
        let Some((header, body)) = input.split_first_chunk::<REQUEST_HEADER_BYTES>() else {
            return Decoded::of_short_header(input, b"FWD", REQUEST_HEADER_BYTES);
        };
        let Some(mut fields) = header.strip_prefix(b"FWD") else { return Decoded::Malformed };
        let resp = fields.get_u8();
        let version = match resp & !(HAS_DUPLICATES | HAS_STEP) {
            2 => Version::Resp2,
            3 => Version::Resp3,
            _ => return Decoded::Malformed,
        };
        let Some(db) = Db::from_wire(fields.get_u16_le()) else { return Decoded::Malformed };
        let count = fields.get_u16_le();
        let ids_bytes = usize::from(fields.get_u16_le());
        let requests_bytes = fields.get_u32_le() as usize;
        if usize::from(count) > FRAME_COMMANDS_MAX || requests_bytes > LIMITS.request_bytes_max {
            return Decoded::Malformed;
        }
        let duplicates_bytes = if resp & HAS_DUPLICATES == 0 { 0 } else { 2 * usize::from(count) };
        let body_bytes = requests_bytes + ids_bytes + duplicates_bytes;
        let Some(body) = body.get(..body_bytes) else {
            return Decoded::Incomplete { missing_bytes: body_bytes - body.len() };
        };
        let (requests, rest) = body.split_at(requests_bytes);
        let (trailer, duplicates) = rest.split_at(ids_bytes);
        let (ids, step) =
            if resp & HAS_STEP == 0 { (trailer, &[][..]) } else { (&[][..], trailer) };
        let frame = Self {
            budget_ms: fields.get_u32_le().into(),
            window_bytes: fields.get_u32_le(),
            priority: match ReplyPriority::ALL.get(usize::from(fields.get_u8())) {
                Some(priority) => (*priority, fields.get_u8()),
                None => return Decoded::Malformed,
            },
            id: fields.get_u64_le(),
            topology: fields.get_u64_le(),
            tracker_id: fields.get_u64_le(),
            db,
            version,
            count: count.into(),
            requests,
            ids,
            step,
            duplicates: duplicates.as_chunks().0,
        };
        Decoded::Frame { frame, length: REQUEST_HEADER_BYTES + body_bytes }
    }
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
    /// The command did not run, because earlier commands of the same batch have used up the window or the limit on running time.
    /// It may also be behind the fence of a retry (R18). The command can be sent again at once.
    Again,
    /// The command did not run. Too many commands were waiting at the receiving node, that node had no room for the reply, or the network
    /// delayed this command for too long.
    Overloaded,
    /// The command did not run, because it uses keys outside its slot. The forwarding node has to run it as an interactive transaction.
    NeedsOtherSlots,
    /// The command did not run, because the receiving node cannot parse this command or an earlier command of the same batch.
    Malformed,
}

impl ForwardResult<'_> {
    /// Returns why a command that did not run has to wait before its next attempt.
    pub(crate) fn wait_reason(&self) -> WaitReason {
        match *self {
            Self::Stalled(stall) => WaitReason::StalledAtOwner(stall),
            Self::Overloaded => WaitReason::Overloaded,
            Self::NeedsOtherSlots => WaitReason::NeedsOtherSlots,
            _ => WaitReason::Unavailable,
        }
    }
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
const OTHER_SLOTS: i32 = -5;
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
    #[inline]
    pub(crate) fn begin(out: &mut BytesMut, id: u64, count: u32) -> Self {
        let mut header = [0; RESPONSE_HEADER_BYTES];
        let mut fields = &mut header[..];
        fields.put_slice(b"RES");
        fields.put_u16_le(count as u16);
        fields.put_u64_le(id);
        out.extend_from_slice(&header);
        let table = out.len();
        out.resize(table + count as usize * CELL_BYTES, DEFERRED as u8);
        Self { table }
    }

    /// Records the node's [tick](annulet_store::WriteStamps::tick). An answer without this call has the tick 0.
    #[inline]
    pub(crate) fn set_tick(&self, out: &mut BytesMut, tick: u64) {
        out[self.table - 8..self.table].copy_from_slice(&tick.to_le_bytes());
    }

    /// Records that the command at `index` has run, and appends its `report` if there is one. Its reply must be in
    /// `out[start..]`.
    #[inline]
    pub(crate) fn complete(
        &self,
        out: &mut BytesMut,
        index: u32,
        start: usize,
        report: Option<&CallReport>,
    ) {
        report.inspect(|report| report.append_to(out));
        self.set_reply(out, index, out.len() - start, report.is_some());
    }

    /// Records the length of the reply to the command at `index`, with its report. The caller appends these bytes.
    #[inline]
    pub(crate) fn set_reply(
        &self,
        out: &mut BytesMut,
        index: u32,
        length: usize,
        has_report: bool,
    ) {
        self.set_cell(out, index, length as i32 | if has_report { HAS_REPORT } else { 0 });
    }

    /// Records why the command at `index` has not run.
    pub(crate) fn set(&self, out: &mut BytesMut, index: u32, result: ForwardResult<'static>) {
        let cell = match result {
            ForwardResult::Reply { .. } | ForwardResult::Deferred => DEFERRED,
            ForwardResult::NotOwner => NOT_OWNER,
            ForwardResult::Stalled(stall) => FIRST_STALL_CODE - stall as i32,
            ForwardResult::Again => AGAIN,
            ForwardResult::Overloaded => OVERLOADED_CODE,
            ForwardResult::NeedsOtherSlots => OTHER_SLOTS,
            ForwardResult::Malformed => BAD,
        };
        self.set_cell(out, index, cell);
    }

    #[inline]
    fn set_cell(&self, out: &mut BytesMut, index: u32, cell: i32) {
        let start = self.table + index as usize * CELL_BYTES;
        debug_assert_eq!(
            out[start..start + CELL_BYTES],
            DEFERRED.to_le_bytes(),
            "a command has got two outcomes"
        );
        out[start..start + CELL_BYTES].copy_from_slice(&cell.to_le_bytes());
    }
}

/// Another node's answer to a batch of forwarded commands (a `RES` message).
#[derive(Debug, Clone, Copy)]
pub(crate) struct ForwardResponse<'a> {
    /// The id of the request that this message answers.
    pub(crate) id: u64,
    /// A value that the other node's [tick](annulet_store::WriteStamps::tick) has reached.
    pub(crate) tick: u64,
    /// One cell for each command, with its outcome.
    table: &'a [u8],
    /// The replies of the commands that have run, one after the other.
    replies: &'a [u8],
}

impl<'a> ForwardResponse<'a> {
    /// Decodes the frame at the start of `input`.
    #[inline]
    pub(crate) fn decode(input: &'a [u8]) -> Decoded<Self> {
        let Some((header, body)) = input.split_first_chunk::<RESPONSE_HEADER_BYTES>() else {
            return Decoded::of_short_header(input, b"RES", RESPONSE_HEADER_BYTES);
        };
        let Some(mut fields) = header.strip_prefix(b"RES") else { return Decoded::Malformed };
        let table_bytes = usize::from(fields.get_u16_le()) * CELL_BYTES;
        let Some((table, rest)) = body.split_at_checked(table_bytes) else {
            return Decoded::Incomplete { missing_bytes: table_bytes - body.len() };
        };
        let replies_bytes: usize =
            cells(table).map(|cell| usize::try_from(cell & !HAS_REPORT).unwrap_or(0)).sum();
        let Some(replies) = rest.get(..replies_bytes) else {
            return Decoded::Incomplete { missing_bytes: replies_bytes - rest.len() };
        };
        let frame = Self { id: fields.get_u64_le(), tick: fields.get_u64_le(), table, replies };
        Decoded::Frame { frame, length: RESPONSE_HEADER_BYTES + table_bytes + replies_bytes }
    }

    /// Returns whether this answer has the reply of at least one command.
    pub(crate) fn has_replies(self) -> bool {
        !self.replies.is_empty()
    }

    /// Returns the outcome of each forwarded command, in order.
    #[inline]
    pub(crate) fn results(self) -> impl Iterator<Item = ForwardResult<'a>> {
        let mut replies = self.replies;
        cells(self.table).map(move |cell| match cell {
            DEFERRED => ForwardResult::Deferred,
            NOT_OWNER => ForwardResult::NotOwner,
            AGAIN => ForwardResult::Again,
            ..=FIRST_STALL_CODE => Stall::ALL
                .get(FIRST_STALL_CODE.abs_diff(cell) as usize)
                .map_or(ForwardResult::Malformed, |stall| ForwardResult::Stalled(*stall)),
            OVERLOADED_CODE => ForwardResult::Overloaded,
            OTHER_SLOTS => ForwardResult::NeedsOtherSlots,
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

#[inline]
fn cells(table: &[u8]) -> impl Iterator<Item = i32> {
    table.as_chunks::<CELL_BYTES>().0.iter().map(|cell| i32::from_le_bytes(*cell))
}
