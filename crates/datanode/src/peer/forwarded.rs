//! Runs the commands of a `FWD` frame, which another node has forwarded to this node as the owner of their slots.
//!
//! The commands run in order. A command that cannot run now holds up only the later commands on the same slots. The commands that
//! have run are answered at once, and those that wait are answered in later frames. A slow command is *offloaded*, which means that
//! it runs on another thread.

pub(super) mod deferred_replies;

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use annulet_commands::{CommandTable, Group, Spec, resolve_checked};
use annulet_net::clock;
use annulet_resp::{Args, Batch, Progress, RequestParser, Version};
use annulet_ring::Slot;
use annulet_store::{Db, KeyHash, UnixMillis};
use bytes::BytesMut;
use smallvec::SmallVec;

use self::deferred_replies::fills_link;
use super::link::fragments::FrameWriter;
use super::link::wire::dedup::decode_id;
use super::link::wire::{
    FRAME_COMMANDS_MAX, ForwardRequest, ForwardStatus, LIMITS, ResultWriter, parse_request,
};
use super::requests::scripts::fetch_and_offload;
use crate::durability::dedup::DedupRequest;
use crate::exec::call::{Call, NotRun, OwnedCall, RequestHead, Slots, slots_of};
use crate::exec::run;
use crate::gated::{Hold, ReplyState};
use crate::node::Node;
use crate::state::stall::Stall;
use crate::state::stats::Completion;

/// When the replies to one batch of forwarded commands reach this many bytes, the remaining commands do not run. The forwarding node
/// has to send those commands again.
const REPLIES_BYTES_MAX: usize = 16 * 1024 * 1024;

/// When a batch of forwarded commands has run for this many microseconds, its remaining commands do not run. The forwarding node has
/// to send those commands again.
const FRAME_MICROS_MAX: u64 = 2000;
/// A batch of forwarded commands checks its time limit after this many bytes of commands and replies, and after each command that may
/// be slow. That saves reading the clock after every command.
const LONG_BYTES_MIN: usize = 64 * 1024;

/// Why a command that another node has forwarded to this node does not run now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeferReason {
    /// The command waits on this node, because its slot is unavailable for the given reason, such as a migration. `None` means that
    /// the forwarding node has a newer topology, in which this node may own the slot. The command then waits for that topology.
    Unavailable(Option<Stall>),
    /// The command is slow, so it waits on this node until it can run on a background thread.
    NeedsOffload,
    /// The command is returned to the forwarding node without running, because this node does not own its slot.
    NotOwner,
    /// The command is returned to the forwarding node without running. It cannot run at once, and too many commands are already
    /// waiting on this node.
    Overloaded,
    /// The command is returned to the forwarding node without running. Earlier commands of the same batch have used up the limit on
    /// reply bytes or on running time.
    Full,
}

/// The slots on which a command could not run, within one batch of forwarded commands.
///
/// Later commands of the batch must not run on these slots, even if the slots become available. Otherwise they would overtake the
/// earlier command.
#[derive(Debug, Default)]
pub(crate) struct DeferredSlots(SmallVec<[(Slot, DeferReason); 4]>);

impl DeferredSlots {
    /// Checks whether an earlier command of the same forwarded batch could not run on one of `slots`. If so, returns the reason, which
    /// then applies to the next command too. Returns `None` if the next command may run.
    ///
    /// If one earlier command waits on this node and another was returned to the forwarding node, the next command is returned too.
    /// Otherwise it could overtake the returned command.
    pub(crate) fn before(&self, slots: &[Slot]) -> Option<DeferReason> {
        let stops = self.0.iter().filter(|(slot, _)| slots.contains(slot));
        stops.map(|(_, reason)| *reason).max_by_key(|reason| {
            !matches!(reason, DeferReason::Unavailable(_) | DeferReason::NeedsOffload)
        })
    }

    /// Records that a forwarded command could not run on `slots`, so that later commands of the same batch cannot overtake it there.
    pub(crate) fn add(&mut self, slots: &[Slot], reason: DeferReason) {
        self.0.extend(slots.iter().map(|slot| (*slot, reason)));
    }
}

/// The commands of a forwarded batch that could not run yet, for example because their slot is migrating.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    /// The commands that could not run yet, in RESP, one after the other.
    requests: Vec<u8>,
    /// For each command that could not run yet: its position in the forwarded batch, and why its slot is unavailable, if that is the
    /// cause. Sorted by position.
    indices: Vec<(u32, Option<Stall>)>,
    /// The first slow command that must run on a background thread: its byte range in `requests`, and its index in `indices`.
    offloaded: Option<(Range<usize>, usize)>,
    /// The slots on which a command could not run. Later commands of the same batch must not overtake it on these slots.
    deferred: DeferredSlots,
    /// The encoded ids by which retries are deduplicated, for all commands of the forwarded batch. Empty if no command is left to run.
    ids: Vec<u8>,
}

/// The replies to a batch of forwarded commands, which must not be sent yet. They are held back until replicas or the disk have
/// acknowledged the writes, and until published messages have reached the other nodes.
pub(crate) struct HeldAnswer {
    bytes: BytesMut,
    hold: Hold,
}

impl HeldAnswer {
    /// Removes the answer in `out[start..]` and returns it, if it has to wait for `hold`. Returns `None` if it may be sent now.
    fn take(out: &mut BytesMut, start: usize, hold: Hold) -> Option<Self> {
        (!hold.is_empty()).then(|| {
            let bytes = BytesMut::from(&out[start..]);
            out.truncate(start);
            Self { bytes, hold }
        })
    }
}

impl PendingRequests {
    /// Adds a command that waits on this node. `index` is its position in the batch that the other node has sent.
    fn push(&mut self, index: u32, request: &[u8], reason: DeferReason) {
        let start = self.requests.len();
        self.requests.extend_from_slice(request);
        if reason == DeferReason::NeedsOffload {
            self.offloaded.get_or_insert((start..self.requests.len(), self.indices.len()));
        }
        let stall = if let DeferReason::Unavailable(stall) = reason { stall } else { None };
        self.indices.push((index, stall));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.indices.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.requests.len()
    }

    /// Returns whether some command waits for a slot that is only temporarily unavailable, for example during a migration. The batch
    /// of forwarded commands may then wait beyond its deadline.
    pub(crate) fn may_extend_deadline(&self, node: &Node) -> bool {
        let has_namenode = node.network.has_namenode();
        self.indices
            .iter()
            .filter_map(|(_, stall)| *stall)
            .any(|it| it.ends_by_itself(has_namenode))
    }

    /// Returns whether one of the commands that have not run yet is slow, so that [`FrameHeader::run_offloaded`] has to run it on a
    /// background thread.
    pub(crate) fn needs_offload(&self) -> bool {
        self.offloaded.is_some()
    }
}

/// One parsed command from a batch that another node has forwarded.
struct ForwardedRequest {
    spec: &'static Spec,
    /// The slot and the hash of the command's first key.
    first_key: Option<(Slot, KeyHash)>,
    /// The byte range of this command within the encoded commands of the forwarded batch.
    bytes: Range<usize>,
    /// Whether a later command of the same forwarded batch may write to the slot of this command. If so, the reply is recorded even
    /// for a read, because a retry would see the later write.
    precedes_write: bool,
}

impl ForwardedRequest {
    /// Returns the slots of the command's keys. For a command with a single key, it reuses the slot that parsing has computed.
    #[inline(always)]
    fn slots(&self, db: Db, args: Args<'_>) -> Slots {
        match self.first_key {
            Some((slot, _)) if self.spec.keys.is_single() && self.spec.group != Group::Generic => {
                Slots::from_buf_and_len([slot; 2], 1)
            }
            _ => slots_of(self.spec, db, args),
        }
    }
}

/// The parsed commands of one batch that another node has forwarded.
#[derive(Default)]
struct ParsedFrame {
    batch: Batch,
    requests: Vec<ForwardedRequest>,
}

thread_local! {
    /// The buffers for parsing a batch of forwarded commands. Each thread reuses them, so that parsing does not allocate.
    static PARSED: Cell<ParsedFrame> = Cell::default();
}

/// The properties that all commands of one forwarded batch (a `FWD` message) share, such as the database and the RESP version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameHeader {
    pub(crate) id: u64,
    count: u32,
    db: Db,
    version: Version,
    topology: u64,
    /// The random number that identifies the process of the forwarding node. It is part of each command's id, by which retries are
    /// deduplicated.
    origin: u64,
    /// The id of the client if it has turned CLIENT TRACKING on, and otherwise 0.
    tracker_id: u64,
}

impl FrameHeader {
    pub(crate) fn new(forward: &ForwardRequest<'_>, origin: u64) -> Self {
        let ForwardRequest { id, db, version, topology, count, tracker_id, .. } = *forward;
        Self { id, count, db, version, topology, origin, tracker_id }
    }

    /// Runs a newly arrived batch of forwarded commands. Returns the commands that cannot run yet, for example because their slot is
    /// migrating. If `may_wait` is false, such commands are rejected as overloaded instead.
    ///
    /// The answer is appended to `out` only if it may be sent now. Otherwise it is returned as a [`HeldAnswer`].
    pub(crate) fn run(
        &self,
        node: &Node,
        forward: &ForwardRequest<'_>,
        may_wait: bool,
        out: &mut BytesMut,
    ) -> (PendingRequests, Option<HeldAnswer>) {
        self.answer(node, forward.requests, forward.ids, 0..self.count, may_wait, out)
    }

    /// Retries the forwarded commands that could not run earlier, and returns those that still cannot run. There is an answer only if
    /// some command has run or was rejected. As in [`Self::run`], it is either appended to `out` or returned.
    pub(crate) fn run_pending(
        &self,
        node: &Node,
        pending: PendingRequests,
        out: &mut BytesMut,
    ) -> (PendingRequests, Option<HeldAnswer>) {
        let start = out.len();
        let before = pending.indices.len();
        let (pending, held) = self.answer(
            node,
            &pending.requests,
            &pending.ids,
            pending.indices.iter().map(|(index, _)| *index),
            true,
            out,
        );
        if pending.indices.len() == before {
            out.truncate(start);
        }
        (pending, held)
    }

    /// Runs the first slow command in `pending` on a background thread. Returns the command's position in the forwarded batch, and its
    /// reply.
    ///
    /// Returns `None` if there is no slow command, or if the command has not run and is still in `pending`.
    pub(crate) async fn run_offloaded(
        &self,
        node: &Arc<Node>,
        pending: &mut PendingRequests,
        deadline: impl Fn() -> u64,
    ) -> Option<(u32, Completion)> {
        let (bytes, place) = pending.offloaded.take()?;
        let args = parse_request(&pending.requests[bytes.clone()])?;
        let head = RequestHead {
            spec: resolve(args.as_args(), self.db)?,
            db: self.db,
            version: self.version,
        };
        let slots = slots_of(head.spec, head.db, args.as_args());
        // Later requests of the frame may write.
        let dedup = decode_id(&pending.ids, self.origin, pending.indices[place].0, self.count)
            .map(|dedup| Box::new(DedupRequest { precedes_write: true, ..dedup }));
        let call = OwnedCall {
            dedup,
            tracker_id: self.tracker_id,
            routed_by: self.topology,
            ..OwnedCall::new(head, args)
        };
        let done = fetch_and_offload(node, call, slots, deadline).await.ok()?;
        // No other task has `pending`, so its positions are still valid. Later commands on these slots have waited in it meanwhile.
        pending.requests.drain(bytes);
        Some((pending.indices.remove(place).0, done))
    }

    /// Queues an answer to a batch of forwarded commands, with only the reply of the command at `index`. A long reply is not copied.
    pub(crate) fn answer_one(&self, index: u32, done: Completion, out: &mut FrameWriter) {
        let mut header = BytesMut::new();
        let mut report = BytesMut::new();
        done.report.append_to(&mut report);
        let status = ForwardStatus::ReplyWithReport { length: done.reply.len() + report.len() };
        ResultWriter::begin(&mut header, self.id, self.count).set(&mut header, index, status);
        out.add_vectored(self.id, [header, done.reply, report]);
    }

    /// Appends a keepalive for a batch of forwarded commands: an answer without any results. Every answer makes the forwarding node
    /// extend its deadline.
    pub(crate) fn answer_none(&self, out: &mut BytesMut) {
        ResultWriter::begin(out, self.id, self.count);
    }

    /// Appends an answer which tells the forwarding node that the commands in `pending` did not run. That node then looks up their
    /// owner again.
    pub(crate) fn give_up(&self, pending: &PendingRequests, out: &mut BytesMut) {
        let results = ResultWriter::begin(out, self.id, self.count);
        for &(index, stall) in &pending.indices {
            results.set(out, index, stall.map_or(ForwardStatus::NotOwner, ForwardStatus::Stalled));
        }
    }

    /// Runs those forwarded commands in `requests` that can run now, and returns those that must be tried again later on this node.
    /// The answer is appended to `out` if it may be sent now, and is returned otherwise.
    ///
    /// `indices` has the position of each command in the batch as it was forwarded.
    fn answer(
        &self,
        node: &Node,
        requests: &[u8],
        ids: &[u8],
        mut indices: impl Iterator<Item = u32>,
        may_wait: bool,
        out: &mut BytesMut,
    ) -> (PendingRequests, Option<HeldAnswer>) {
        let answer_start = out.len();
        let results = ResultWriter::begin(out, self.id, self.count);
        let first = out.len();
        let began_micros = clock::unix_micros();
        let mut is_over = false;
        let mut untimed_bytes = 0;
        let mut pending = PendingRequests::default();
        let mut answer_hold = Hold::default();
        let mut parsed = PARSED.take();
        parsed.read(node, self.db, requests);
        if !ids.is_empty() {
            parsed.mark_requests_before_writes(self.db);
        }
        for ((at, request), index) in parsed.requests.iter().enumerate().zip(&mut indices) {
            let spec = request.spec;
            let args = parsed.batch.args(at, requests);
            let start = out.len();
            let dedup = decode_id(ids, self.origin, index, self.count)
                .map(|it| DedupRequest { precedes_write: request.precedes_write, ..it });
            let now = UnixMillis(began_micros / 1000);
            let call = Call {
                spec,
                args,
                db: self.db,
                now,
                is_blocked: false,
                dedup: dedup.as_ref(),
                tracker_id: self.tracker_id,
                routed_by: self.topology,
            };
            let slots = request.slots(self.db, args);
            is_over |= start - first >= REPLIES_BYTES_MAX || fills_link(node, start - first);
            // The earlier commands are checked first. Their slot may have become available by now, and this command must not
            // overtake them.
            let reason = match pending.deferred.before(&slots) {
                Some(reason) => reason,
                None if is_over => DeferReason::Full,
                None => match run::execute_buffered(node, &call, &slots, out, self.version) {
                    Ok(executed) => {
                        let report = match executed.reply_state() {
                            ReplyState::Ready(report) => report,
                            ReplyState::Held(report, hold) => {
                                answer_hold.merge(hold);
                                report
                            }
                        };
                        results.complete(out, index, start, report);
                        untimed_bytes += out.len() - start + request.bytes.len();
                        if !spec.is_short() || untimed_bytes >= LONG_BYTES_MIN {
                            untimed_bytes = 0;
                            is_over =
                                clock::unix_micros().abs_diff(began_micros) >= FRAME_MICROS_MAX;
                        }
                        continue;
                    }
                    // With an older topology than the sender's, this node may be about to get the slot.
                    Err(NotRun::NotOwner) if node.topology.view().version() >= self.topology => {
                        DeferReason::NotOwner
                    }
                    Err(_) if !may_wait => DeferReason::Overloaded,
                    Err(NotRun::NeedsOffload) => DeferReason::NeedsOffload,
                    Err(NotRun::NotOwner) => DeferReason::Unavailable(None),
                    Err(NotRun::Stalled(stall)) => DeferReason::Unavailable(Some(stall)),
                },
            };
            pending.deferred.add(&slots, reason);
            match reason {
                DeferReason::Unavailable(_) | DeferReason::NeedsOffload => {
                    pending.push(index, &requests[request.bytes.clone()], reason);
                }
                DeferReason::NotOwner => results.set(out, index, ForwardStatus::NotOwner),
                DeferReason::Overloaded => results.set(out, index, ForwardStatus::Overloaded),
                DeferReason::Full => results.set(out, index, ForwardStatus::Again),
            }
        }
        // The slots of a malformed request are not known, so that no later one may run.
        indices.for_each(|index| results.set(out, index, ForwardStatus::Malformed));
        debug_assert!(
            pending.indices.is_sorted_by_key(|(index, _)| *index),
            "the waiting commands are out of order"
        );
        if !pending.is_empty() {
            pending.ids = ids.to_vec();
        }
        parsed.batch.clear();
        PARSED.set(parsed);
        (pending, HeldAnswer::take(out, answer_start, answer_hold))
    }
}

impl ParsedFrame {
    /// Marks each command that is followed by a write to the same slot.
    ///
    /// The reply of a marked read is recorded for retries, because running the read again would show the later write. Slots with the
    /// same low bits are treated as one slot. At worst, a reply is then recorded needlessly.
    fn mark_requests_before_writes(&mut self, db: Db) {
        let mut written = [false; 1024];
        for request in self.requests.iter_mut().rev() {
            let slot = request.first_key.map(|(slot, _)| slot).or(db.slot());
            let is_written = &mut written[slot.map_or(0, Slot::index) % 1024];
            request.precedes_write = *is_written;
            *is_written |= request.spec.is_write();
        }
    }

    /// Parses the commands up to the first malformed one, and prefetches their keys into the CPU cache.
    fn read(&mut self, node: &Node, db: Db, input: &[u8]) {
        let keyspace = node.slots.keyspace();
        let mut parser = RequestParser::new(LIMITS);
        let mut start = 0;
        self.requests.clear();
        while self.requests.len() < FRAME_COMMANDS_MAX
            && let Ok(Progress::Request { length, .. }) = parser.parse(&input[start..])
        {
            self.batch.push(&mut parser, start);
            let args = self.batch.args(self.requests.len(), input);
            let Some(spec) = resolve(args, db) else { break };
            let first_key = spec.keys.first(args).map(|at| {
                let slot = db.slot_of(args.at(at));
                keyspace.prefetch_slot(slot);
                (slot, keyspace.hash(slot, db, args.at(at)))
            });
            self.requests.push(ForwardedRequest {
                spec,
                first_key,
                bytes: start..start + length,
                precedes_write: false,
            });
            start += length;
        }
        run::prefetch(node, self.requests.iter().filter_map(|request| request.first_key));
    }
}

/// Looks up the command that these arguments name. Returns `None` if it is unknown, or if nodes never forward it.
#[inline]
fn resolve(args: Args<'_>, db: Db) -> Option<&'static Spec> {
    let internal = || {
        annulet_commands::find_internal(args.name())
            .filter(|spec| spec.arity.accepts(args.len()))
            .or_else(|| resolve_checked(&CommandTable, args).ok())
    };
    let spec = annulet_commands::resolve(args).ok().or_else(internal)?;
    (spec.runs_on_locked_slots(db) && (db.is_unsharded() || spec.keys.first(args).is_some()))
        .then_some(spec)
}
