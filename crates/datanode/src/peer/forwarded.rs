//! Runs the requests of a forwarded frame at the owner of their slots.
//!
//! The requests run in order. One that cannot run blocks only later ones on the same slots. What has run is answered at
//! once; a request that waits for a slot is answered later.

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
use crate::exec::stall;
use crate::gated::{Executed, Hold};
use crate::node::Node;
use crate::state::stats::Completion;

/// The most bytes of replies in one answer; requests that have not run by then have to be sent again.
const REPLIES_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The time after which no further request of a frame runs, in microseconds; the rest has to be sent again.
const FRAME_MICROS_MAX: u64 = 2000;
/// The clock is read again after this many bytes of requests and replies, and after each command that may take long.
const LONG_BYTES_MIN: usize = 64 * 1024;

/// Why a request does not run now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeferReason {
    /// A slot is frozen or in doubt, or the sender has a newer topology than this node: the request waits.
    Unavailable,
    /// The request takes long: it waits until it runs on another thread.
    NeedsOffload,
    /// This node is not the owner.
    NotOwner,
    /// The request would have to wait, and there is no room for it.
    Overloaded,
    /// The replies or the time for one answer are used up.
    Full,
}

/// Slots on which a request of the frame could not run: no later one may run there before it, even if the slot is open
/// by then.
#[derive(Debug, Default)]
pub(crate) struct DeferredSlots(SmallVec<[(Slot, DeferReason); 4]>);

impl DeferredSlots {
    /// Returns why no further request may run on one of the slots. A request that was sent back has precedence over one
    /// that waits: a later one must not wait here, or it would run first.
    pub(crate) fn before(&self, slots: &[Slot]) -> Option<DeferReason> {
        let stops = self.0.iter().filter(|(slot, _)| slots.contains(slot));
        stops.map(|(_, reason)| *reason).max_by_key(|reason| {
            !matches!(reason, DeferReason::Unavailable | DeferReason::NeedsOffload)
        })
    }

    /// Blocks these slots for the rest of the frame.
    pub(crate) fn add(&mut self, slots: &[Slot], reason: DeferReason) {
        self.0.extend(slots.iter().map(|slot| (*slot, reason)));
    }
}

/// Requests of a frame that wait for their slots, with their positions in the frame.
#[derive(Debug, Default)]
pub(crate) struct PendingRequests {
    requests: Vec<u8>,
    indices: Vec<u32>,
    /// The first request that is offloaded: its bytes in `requests`, and its place in `indices`.
    offloaded: Option<(Range<usize>, usize)>,
    /// What the replies of the requests that have run now have to wait for.
    hold: Hold,
    /// The slots on which the requests wait.
    deferred: DeferredSlots,
    /// The ids of all requests of the frame, if any request waits.
    ids: Vec<u8>,
}

/// An answer that is sent when replicas have acknowledged its requests, and their messages have arrived at all nodes.
pub(crate) struct HeldAnswer {
    pub(crate) bytes: BytesMut,
    pub(crate) hold: Hold,
}

impl PendingRequests {
    pub(crate) fn is_empty(&self) -> bool {
        self.indices.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.requests.len()
    }

    /// Takes the answer out of `out` if it cannot be sent yet.
    pub(crate) fn hold_answer(&self, out: &mut BytesMut, start: usize) -> Option<HeldAnswer> {
        (!self.hold.is_empty()).then(|| {
            let bytes = BytesMut::from(&out[start..]);
            out.truncate(start);
            HeldAnswer { bytes, hold: self.hold.clone() }
        })
    }

    /// Returns whether a request waits for a slot that [will reopen](Node::will_reopen).
    pub(crate) fn may_extend_deadline(&self, node: &Node) -> bool {
        self.deferred.0.iter().any(|(slot, _)| stall::will_reopen(node, *slot))
    }

    /// Returns whether a request takes long, for [`FrameHeader::run_offloaded`].
    pub(crate) fn needs_offload(&self) -> bool {
        self.offloaded.is_some()
    }
}

/// A parsed request of a frame.
struct ForwardedRequest {
    spec: &'static Spec,
    /// The slot and the hash of its first key.
    first_key: Option<(Slot, KeyHash)>,
    /// Its bytes in the frame.
    bytes: Range<usize>,
    /// Whether a later request of the frame may write to its slot.
    precedes_write: bool,
}

/// The parsed requests of a frame.
#[derive(Default)]
struct ParsedFrame {
    batch: Batch,
    requests: Vec<ForwardedRequest>,
}

thread_local! {
    /// Kept from one frame to the next for its capacity.
    static PARSED: Cell<ParsedFrame> = Cell::default();
}

/// Properties that all requests of a frame share.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameHeader {
    pub(crate) id: u64,
    count: u32,
    db: Db,
    version: Version,
    topology: u64,
    /// The sender, as [`RequestId`](crate::durability::dedup::RequestId) names it.
    origin: u64,
    /// See [`Call::tracker_id`].
    tracker_id: u64,
}

impl FrameHeader {
    pub(crate) fn new(forward: &ForwardRequest<'_>, origin: u64) -> Self {
        let ForwardRequest { id, db, version, topology, count, tracker_id, .. } = *forward;
        Self { id, count, db, version, topology, origin, tracker_id }
    }

    /// Runs the requests of a new frame and appends the answer, which may [have to wait](PendingRequests::hold_answer). Returns the
    /// requests that have to wait.
    pub(crate) fn run(
        &self,
        node: &Node,
        forward: &ForwardRequest<'_>,
        may_wait: bool,
        out: &mut BytesMut,
    ) -> PendingRequests {
        self.answer(node, forward.requests, forward.ids, 0..self.count, may_wait, out)
    }

    /// Tries waiting requests again. Appends nothing when none of them has finished.
    pub(crate) fn run_pending(
        &self,
        node: &Node,
        pending: PendingRequests,
        out: &mut BytesMut,
    ) -> PendingRequests {
        let start = out.len();
        let before = pending.indices.len();
        let pending = self.answer(
            node,
            &pending.requests,
            &pending.ids,
            pending.indices.iter().copied(),
            true,
            out,
        );
        if pending.indices.len() == before {
            out.truncate(start);
        }
        pending
    }

    /// Runs the first request that is offloaded on another thread, if there is one. Returns its reply and its position in the
    /// frame; `None` if it has not run, and is still in `pending`.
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
        let dedup = decode_id(&pending.ids, self.origin, pending.indices[place], self.count)
            .map(|dedup| Box::new(DedupRequest { precedes_write: true, ..dedup }));
        let call = OwnedCall {
            dedup,
            tracker_id: self.tracker_id,
            routed_by: self.topology,
            ..OwnedCall::new(head, args)
        };
        let done = fetch_and_offload(node, call, slots, deadline).await.ok()?;
        pending.requests.drain(bytes);
        Some((pending.indices.remove(place), done))
    }

    /// Answers one request without copying its reply.
    pub(crate) fn answer_one(&self, index: u32, done: Completion, out: &mut FrameWriter) {
        let mut header = BytesMut::new();
        let mut report = BytesMut::new();
        done.report.append_to(&mut report);
        let status = ForwardStatus::ReplyWithReport { length: done.reply.len() + report.len() };
        ResultWriter::begin(&mut header, self.id, self.count).set(&mut header, index, status);
        out.add_vectored(self.id, [header, done.reply, report]);
    }

    /// Answers that no further request has ended, after which the sender waits on.
    pub(crate) fn answer_none(&self, out: &mut BytesMut) {
        ResultWriter::begin(out, self.id, self.count);
    }

    /// Answers for requests that still wait that their time is over.
    pub(crate) fn give_up(&self, pending: &PendingRequests, out: &mut BytesMut) {
        let results = ResultWriter::begin(out, self.id, self.count);
        pending.indices.iter().for_each(|&index| results.set(out, index, ForwardStatus::NotOwner));
    }

    /// Runs `requests`, which have the positions `indices` in the frame.
    fn answer(
        &self,
        node: &Node,
        requests: &[u8],
        ids: &[u8],
        mut indices: impl Iterator<Item = u32>,
        may_wait: bool,
        out: &mut BytesMut,
    ) -> PendingRequests {
        let results = ResultWriter::begin(out, self.id, self.count);
        let first = out.len();
        let began_micros = clock::unix_micros();
        let mut is_over = false;
        let mut untimed_bytes = 0;
        let mut pending = PendingRequests::default();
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
            let slots = match request.first_key {
                Some((slot, _)) if spec.keys.is_single() && spec.group != Group::Generic => {
                    Slots::from_buf_and_len([slot; 2], 1)
                }
                _ => slots_of(spec, self.db, args),
            };
            is_over |= start - first >= REPLIES_BYTES_MAX || fills_link(node, start - first);
            let reason = match pending.deferred.before(&slots) {
                Some(reason) => reason,
                None if is_over => DeferReason::Full,
                None => match run::execute_buffered(node, &call, &slots, out, self.version) {
                    Ok(executed) => {
                        let report = match &executed {
                            Executed::Sendable(report) => report,
                            Executed::Held(report, hold) => {
                                pending.hold.merge(hold);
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
                    Err(NotRun::NotOwner | NotRun::Unavailable) => DeferReason::Unavailable,
                },
            };
            pending.deferred.add(&slots, reason);
            match reason {
                DeferReason::Unavailable | DeferReason::NeedsOffload => {
                    let start = pending.requests.len();
                    pending.requests.extend_from_slice(&requests[request.bytes.clone()]);
                    if reason == DeferReason::NeedsOffload {
                        pending
                            .offloaded
                            .get_or_insert((start..pending.requests.len(), pending.indices.len()));
                    }
                    pending.indices.push(index);
                }
                DeferReason::NotOwner => results.set(out, index, ForwardStatus::NotOwner),
                DeferReason::Overloaded => results.set(out, index, ForwardStatus::Overloaded),
                DeferReason::Full => results.set(out, index, ForwardStatus::Again),
            }
        }
        // The slots of a malformed request are not known, so that no later one may run.
        indices.for_each(|index| results.set(out, index, ForwardStatus::Malformed));
        if !pending.is_empty() {
            pending.ids = ids.to_vec();
        }
        parsed.batch.clear();
        PARSED.set(parsed);
        pending
    }
}

impl ParsedFrame {
    /// Sets [`ForwardedRequest::precedes_write`]. Slots with the same low bits count as one, which only records a reply in vain.
    fn mark_requests_before_writes(&mut self, db: Db) {
        let mut written = [false; 1024];
        for request in self.requests.iter_mut().rev() {
            let slot = request.first_key.map(|(slot, _)| slot).or(db.slot());
            let is_written = &mut written[slot.map_or(0, Slot::index) % 1024];
            request.precedes_write = *is_written;
            *is_written |= request.spec.is_write();
        }
    }

    /// Parses requests up to the first malformed one, and prefetches their entries in the stages of a client's batch.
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

/// Returns the command of a request, if it is one that can be forwarded.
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
