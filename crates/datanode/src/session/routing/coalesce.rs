//! Read coalescing: identical reads that are forwarded together are sent once, and all of them get the reply
//! (docs/internals/client-features.md#read-coalescing).
//!
//! The unit is a *read sequence*: all commands that one frame has on one slot, if they are all reads. Usually that is a single GET.
//! Consecutive identical reads count as one. Equal sequences are sent as one *coalesced frame*.
//!
//! - No reply is stale. Each read had arrived before the coalesced frame was sent, and is answered after that frame has run.
//! - The commands of a connection on a slot stay in order, because they are still in one frame.
//! - No client waits for a command that it did not send, because every reader has requested every read in the frame.
//!
//! The copies of a reply count towards the windows of their readers. A read whose copy does not fit is sent on its own.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use annulet_resp::Version;
use annulet_store::Db;
use smallvec::SmallVec;

use super::large_reply;
use super::response::change;
use crate::exec::wait_reason::WaitReason;
use crate::peer::wire::forward::{
    FRAME_COMMANDS_MAX, ForwardRequest, ForwardResponse, ForwardResult,
};
use crate::peer::{LargeAnswer, LinkResponse, PeerLink, ResponseHandler};
use crate::session::connection::order::{FrameId, FrameOutcome};
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::ConnectionState;
use crate::state::clients::reply_room::ReplyPriority;
use crate::state::stats::{self, CallReport, Lookups};

/// At most this many frames are compared with each other. This limits the memory of the [`Coalescer`].
const FRAMES_MAX: usize = 1024;
/// A read sequence whose requests have more bytes is not coalesced.
const SEQUENCE_BYTES_MAX: usize = 16 * 1024;
/// The [`Coalescer`] keeps this many bytes of its buffer for requests.
const SPARE_BYTES_MAX: usize = 64 * 1024;
/// A frame is not coalesced once it has used up this many milliseconds of its timeout. Coalesced reads share the latest of their
/// deadlines, so this is how much later a read may time out.
const AGE_MS_MAX: u64 = 250;

/// A frame of a connection that is complete, and has not been given to its link yet.
pub(super) struct OutgoingFrame {
    pub(super) connection: Rc<ConnectionState>,
    pub(super) id: FrameId,
}

/// A read that may be coalesced, as a number by which reads are sorted. From the highest bits to the lowest, it has the slot, the position
/// of the read's frame among the outgoing frames, and the read's index in that frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate(u32);

const _: () = assert!(FRAMES_MAX == 1 << 10 && FRAME_COMMANDS_MAX == 1 << 8);

impl Candidate {
    fn new(slot: u16, frame: usize, index: usize) -> Self {
        Self(u32::from(slot) << 18 | (frame as u32) << 8 | index as u32)
    }

    fn slot(self) -> u32 {
        self.0 >> 18
    }

    fn frame(self) -> usize {
        (self.0 >> 8) as usize % FRAMES_MAX
    }

    fn index(self) -> usize {
        self.0 as usize % FRAME_COMMANDS_MAX
    }
}

/// All commands that one frame has on one slot, if they are all reads.
struct ReadSequence {
    link: Rc<PeerLink>,
    /// What has to be equal besides the link and the requests: the topology version, the database, and whether the client speaks RESP3.
    context: (u64, u16, bool),
    /// The range of the requests in [`Coalescer::requests`]. Consecutive identical requests are stored once.
    requests: Range<usize>,
    /// The range of the reads in [`Coalescer::reads`].
    reads: Range<usize>,
}

/// Finds identical reads among outgoing frames. Its buffers are only scratch space.
#[derive(Default)]
pub(super) struct Coalescer {
    candidates: Vec<Candidate>,
    /// The read sequences on the slot that is being examined.
    sequences: Vec<ReadSequence>,
    requests: Vec<u8>,
    /// The reads of those sequences, each with the position of its request in its sequence.
    reads: Vec<(Candidate, u8)>,
}

impl Coalescer {
    /// Marks the reads in `frames` that have duplicates as coalesced, and returns the frames in which they are to be sent instead.
    pub(super) fn coalesce(
        &mut self,
        frames: &[OutgoingFrame],
        now_ms: u64,
    ) -> Vec<Rc<CoalescedFrame>> {
        let mut coalesced = Vec::new();
        let mut candidates = std::mem::take(&mut self.candidates);
        for frames in frames.chunks(FRAMES_MAX) {
            find_candidates(frames, now_ms, &mut candidates);
            candidates.sort_unstable();
            // Without hot keys most slots have a single read, whose request is never looked at.
            for on_slot in
                candidates.chunk_by(|a, b| a.slot() == b.slot()).filter(|it| it.len() > 1)
            {
                self.coalesce_slot(frames, on_slot, &mut coalesced);
            }
            candidates.clear();
        }
        self.candidates = candidates;
        coalesced
    }

    /// Coalesces the reads on one slot. `candidates` must be sorted.
    fn coalesce_slot(
        &mut self,
        frames: &[OutgoingFrame],
        candidates: &[Candidate],
        coalesced: &mut Vec<Rc<CoalescedFrame>>,
    ) {
        for in_frame in candidates.chunk_by(|a, b| a.frame() == b.frame()) {
            self.add_sequence(&frames[in_frame[0].frame()], in_frame);
        }
        let key =
            |it: &ReadSequence| (it.link.index, it.context, &self.requests[it.requests.clone()]);
        self.sequences.sort_by(|a, b| key(a).cmp(&key(b)));
        for equal in self.sequences.chunk_by(|a, b| a.link == b.link && key(a) == key(b)) {
            let reads = &self.reads[equal[0].reads.clone()];
            let sent = usize::from(reads[reads.len() - 1].1) + 1;
            if equal.len() > 1 || reads.len() > sent {
                coalesced.extend(self.build_frame(frames, equal, sent));
            }
        }
        self.sequences.clear();
        self.reads.clear();
        self.requests.clear();
        self.requests.shrink_to(SPARE_BYTES_MAX);
    }

    /// Adds the reads that one frame has on one slot as a sequence. Does nothing if the frame has other commands on that slot too,
    /// because the reads must not be separated from those.
    fn add_sequence(&mut self, outgoing: &OutgoingFrame, candidates: &[Candidate]) {
        let OutgoingFrame { connection, id } = outgoing;
        let order = connection.order();
        let Some(frame) = order.frame(*id) else { return };
        let first = frame.commands[candidates[0].index()];
        if order.forwarded_on(first.slot) != candidates.len()
            || first.reply_index.get() < connection.routing.coalesces_from.get()
        {
            return;
        }
        let requests_start = self.requests.len();
        let reads_start = self.reads.len();
        let mut previous: &[u8] = &[];
        let mut sent = 0_usize;
        for &candidate in candidates {
            let request = frame.request(candidate.index());
            if request != previous {
                if self.requests.len() - requests_start + request.len() > SEQUENCE_BYTES_MAX {
                    return self.requests.truncate(requests_start);
                }
                self.requests.extend_from_slice(request);
                previous = request;
                sent += 1;
            }
            self.reads.push((candidate, (sent - 1) as u8));
        }
        self.sequences.push(ReadSequence {
            link: Rc::clone(&frame.owner),
            context: (frame.topology, frame.db.to_wire(), frame.version == Version::Resp3),
            requests: requests_start..self.requests.len(),
            reads: reads_start..self.reads.len(),
        });
    }

    /// Marks the reads of equal sequences as coalesced, and returns their coalesced frame, which has `count` requests.
    fn build_frame(
        &self,
        frames: &[OutgoingFrame],
        sequences: &[ReadSequence],
        count: usize,
    ) -> Option<Rc<CoalescedFrame>> {
        let first = &frames[self.reads[sequences[0].reads.start].0.frame()];
        let mut coalesced =
            first.connection.order().frame(first.id).map(|frame| CoalescedFrame {
                link: Rc::clone(&frame.owner),
                db: frame.db,
                version: frame.version,
                topology: frame.topology,
                deadline: first.connection.deadline(frame.since_ms),
                requests: SmallVec::from(&self.requests[sequences[0].requests.clone()]),
                count,
                timed_since_ms: Cell::new(None),
                window_bytes: 0,
                readers: RefCell::new(Vec::with_capacity(sequences.len())),
            })?;
        for sequence in sequences {
            let reads = &self.reads[sequence.reads.clone()];
            let OutgoingFrame { connection, id } = &frames[reads[0].0.frame()];
            let mut order = connection.order();
            let Some(frame) = order.frame_mut(*id) else { continue };
            let mut reader =
                Reader { connection: Rc::clone(connection), frame: *id, reads: SmallVec::new() };
            for &(candidate, position) in reads {
                frame.commands[candidate.index()].is_coalesced = true;
                reader.reads.push(CoalescedRead { index: candidate.index() as u8, position });
            }
            frame.coalesced += reads.len();
            coalesced.window_bytes = coalesced.window_bytes.max(frame.window_bytes);
            coalesced.deadline = coalesced.deadline.max(connection.deadline(frame.since_ms));
            coalesced.readers.get_mut().push(reader);
        }
        Some(Rc::new(coalesced))
    }
}

/// Returns whether reads of a connection may be coalesced at `now_ms`, if their frame has waited since `since_ms`.
#[inline]
pub(super) fn may_coalesce(connection: &ConnectionState, since_ms: u64, now_ms: u64) -> bool {
    let node = &connection.node;
    // A read that is in doubt needs its id, and each miss has to publish its own event.
    connection.in_doubt.borrow().is_none()
        && !node.pubsub.key_events.has_misses()
        && since_ms + AGE_MS_MAX >= now_ms
}

/// Appends the reads in `frames` that may be coalesced to `candidates`.
fn find_candidates(frames: &[OutgoingFrame], now_ms: u64, candidates: &mut Vec<Candidate>) {
    for (position, OutgoingFrame { connection, id }) in frames.iter().enumerate() {
        let order = connection.order();
        let Some(frame) = order.frame(*id) else { continue };
        if !may_coalesce(connection, frame.since_ms, now_ms) {
            continue;
        }
        for (index, command) in frame.commands.iter().enumerate() {
            if frame.only_reads || command.spec.is_coalescable() {
                candidates.push(Candidate::new(command.slot.get(), position, index));
            }
        }
    }
}

/// One read sequence that is sent on behalf of all its readers.
pub(super) struct CoalescedFrame {
    link: Rc<PeerLink>,
    db: Db,
    version: Version,
    topology: u64,
    deadline: u64,
    /// The encoded requests, and their number.
    requests: SmallVec<u8, 64>,
    count: usize,
    /// The time at which the frame was given to its link, in milliseconds since boot. It is cleared at the first response,
    /// so that the round trip is measured once.
    timed_since_ms: Cell<Option<u64>>,
    /// The largest window of a reader in bytes.
    window_bytes: u32,
    /// The connections that still wait for a reply.
    readers: RefCell<Vec<Reader>>,
}

/// A connection that waits for the response to a coalesced frame.
struct Reader {
    connection: Rc<ConnectionState>,
    /// The connection's frame that has the reads. Its id is not reused while one of them is unsettled.
    frame: FrameId,
    /// The unsettled reads, in the order of their requests. A reader is removed when it has none.
    reads: SmallVec<CoalescedRead, 8>,
}

impl Reader {
    fn reply_index(&self, read: &CoalescedRead) -> Option<ReplyIndex> {
        Some(self.connection.order().unsettled(self.frame, read.index.into())?.reply_index)
    }

    /// Returns whether the client reads the reply to the first unsettled read next.
    fn is_next(&self) -> bool {
        self.reply_index(&self.reads[0])
            .is_some_and(|it| self.connection.replies.borrow().is_next(it))
    }

    /// Queues the unsettled reads again. They are then sent on their own.
    fn send_again(&self, outcome: &FrameOutcome) {
        for read in &self.reads {
            self.reply_index(read).inspect(|it| stop_coalescing(&self.connection, *it));
            self.connection.order().settle(self.frame, read.index.into(), outcome.clone());
        }
        self.connection.wake_unless_corked(true);
    }
}

/// Keeps the read at `reply_index`, and all earlier ones, from being coalesced again.
fn stop_coalescing(connection: &ConnectionState, reply_index: ReplyIndex) {
    connection.routing.coalesces_from.update(|it| it.max(reply_index.get() + 1));
}

struct CoalescedRead {
    /// The read's index in its connection's frame.
    index: u8,
    /// The position of its request in the coalesced frame.
    position: u8,
}

impl CoalescedFrame {
    /// Gives the frame to its link. If the link cannot take it, the reads are queued again for a retry.
    pub(super) fn send(self: Rc<Self>, now_ms: u64) {
        let mut reads: SmallVec<u16, 8> = std::iter::repeat_n(0, self.count).collect();
        for read in self.readers.borrow().iter().flat_map(|reader| &reader.reads) {
            let count = &mut reads[usize::from(read.position)];
            *count = count.saturating_add(1);
        }
        let duplicates: SmallVec<_, 8> = reads.iter().map(|it| (it - 1).to_le_bytes()).collect();
        self.timed_since_ms.set(Some(now_ms));
        let handler = Rc::clone(&self) as Rc<dyn ResponseHandler>;
        let sent = self.link.ask((handler, 0), now_ms, self.deadline, |id, out| {
            ForwardRequest {
                window_bytes: self.window_bytes,
                priority: (ReplyPriority::Early, 0),
                id,
                db: self.db,
                version: self.version,
                budget_ms: self.deadline.saturating_sub(now_ms),
                topology: self.topology,
                count: self.count as u32,
                requests: &self.requests,
                // The client's node has tracked the keys. The owner needs the id only for writes and scripts.
                tracker_id: 0,
                ids: &[],
                step: &[],
                duplicates: &duplicates,
            }
            .encode(out);
        });
        if let Err(error) = sent {
            self.retry(&error.to_string());
        }
    }

    /// Passes each result of a response on to all reads that wait for it.
    fn settle(&self, response: ForwardResponse<'_>, received_ms: u64) {
        let mut readers = self.readers.borrow_mut();
        let Some(first) = readers.first().map(|it| Rc::clone(&it.connection)) else { return };
        let node = &first.node;
        if let Some(sent_ms) = self.timed_since_ms.take().filter(|_| response.has_replies()) {
            self.link.queue_delay.add_sample(sent_ms, received_ms);
        }
        // Each result, with the number of reads that have got its reply.
        let mut results: SmallVec<_, 4> = response.results().map(|it| (it, 0_u32)).collect();
        results.resize(self.count, (ForwardResult::Malformed, 0));
        readers.retain_mut(|Reader { connection, frame: id, reads }| {
            let mut order = connection.order();
            if response.has_replies() {
                order.note_frame_progress(*id, received_ms);
            }
            let mut is_full = false;
            reads.retain(|read| {
                let index = usize::from(read.index);
                let (result, replies) = &mut results[usize::from(read.position)];
                let Some(frame) = order.frame_mut(*id) else { return false };
                if let ForwardResult::Reply { reply, .. } = result {
                    is_full |= frame.coalesced_reply_bytes >= frame.window_bytes as usize;
                    frame.coalesced_reply_bytes += reply.len();
                    *replies += u32::from(!is_full);
                }
                // This read is sent again, and may then see a newer value. The connection's later reads on the slot must not
                // return an older value, so they are sent again too. On its own, a read that has lacked room gets its priority.
                if is_full || *result == ForwardResult::Overloaded {
                    stop_coalescing(connection, frame.commands[index].reply_index);
                }
                let result = if is_full { ForwardResult::Again } else { *result };
                connection.settle(&mut order, *id, index, result, received_ms);
                matches!(result, ForwardResult::Deferred)
            });
            drop(order);
            connection.wake_unless_corked(reads.is_empty());
            !reads.is_empty()
        });
        for (result, replies) in results {
            if let (ForwardResult::Reply { report, .. }, 2..) = (result, replies) {
                // The owner has counted the lookups of one read.
                let copies = replies - 1;
                let Lookups { hits, misses } =
                    CallReport::decode(report).map_or(Lookups::ONE_HIT, |it| it.lookups);
                node.stats.count_lookups(
                    copies.saturating_mul(hits.into()),
                    copies.saturating_mul(misses.into()),
                );
                stats::add(&node.stats.coalesced_reads, copies.into());
            }
        }
    }

    /// Queues all unsettled reads for a retry. That is safe even if they have run: no write of their connections on this slot has been
    /// sent after them.
    fn retry(&self, reason: &str) {
        let outcome = FrameOutcome::Stalled(WaitReason::Unreachable(reason.to_owned()));
        for reader in self.readers.take() {
            reader.connection.tried_at(change(&reader.connection.node));
            reader.send_again(&outcome);
        }
    }
}

impl ResponseHandler for CoalescedFrame {
    fn answered(&self, _token: usize, answer: LinkResponse<'_>) -> bool {
        match answer {
            LinkResponse::Results { response, received_ms } => self.settle(response, received_ms),
            LinkResponse::Unsent(reason) | LinkResponse::Unknown { reason, .. } => {
                self.retry(reason)
            }
            LinkResponse::Answer(_) => self.retry("unexpected response"),
        }
        self.readers.borrow().is_empty()
    }

    /// The reply goes only to the readers that wait for nothing else, as far as their copies fit. If there is none, it goes to the first.
    fn parked(self: Rc<Self>, _token: usize, answer: LargeAnswer) {
        let mut readers = self.readers.borrow_mut();
        readers.sort_by_key(|it| !it.is_next());
        let Some(first) = readers.first() else { return };
        let fitting = first.connection.node.clients.buffer_bytes_max() / 8 / answer.bytes.max(1);
        let count = readers.iter().take(fitting).filter(|it| it.is_next()).count().max(1);
        if let Some(reply_index) = first.reply_index(&first.reads[0]) {
            large_reply::fetch(&first.connection, reply_index, count, answer);
        }
        readers.drain(count..).for_each(|reader| reader.send_again(&FrameOutcome::Again));
    }

    fn note_progress(&self, _token: usize, now_ms: u64) {
        self.readers.borrow().iter().for_each(|it| it.connection.note_progress(it.frame, now_ms));
    }

    fn note_overdue(&self) {
        self.readers.borrow().iter().for_each(|it| it.connection.note_overdue());
    }
}
