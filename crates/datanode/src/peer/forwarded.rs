//! Runs the requests of a forwarded frame at the owner of their slots.
//!
//! The requests run in order. One that cannot run blocks only later ones on the same slots. What has run is answered at
//! once; a request that waits for a slot is answered later.

use std::ops::Range;
use std::sync::Arc;

use annulet_net::clock;
use annulet_resp::{Args, Progress, RequestParser, Version};
use annulet_ring::Slot;
use annulet_store::{Db, UnixMillis};
use bytes::BytesMut;
use smallvec::SmallVec;

use super::deferred_replies::fills_link;
use super::wire::{Forward, LIMITS, ResultCell, Results};
use crate::exec::call::Slots;
use crate::exec::offload::CommitDeadline;
use crate::exec::run::{CallStats, KeysCommand, Ran};
use crate::exec::{offload, run};
use crate::state::node::Node;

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
    Closed,
    /// The request takes long: it waits until it runs on another thread.
    Long,
    /// This node is not the owner.
    Elsewhere,
    /// The request would have to wait, and there is no room for it.
    NoRoom,
    /// The replies or the time for one answer are used up.
    Full,
    /// The request cannot be parsed.
    Bad,
}

/// Slots on which a request of the frame could not run: no later one may run there before it, even if the slot is open
/// by then.
#[derive(Debug, Default)]
pub(crate) struct StalledSlots(SmallVec<[(Slot, DeferReason); 4]>);

impl StalledSlots {
    /// Returns why no further request may run on one of the slots. A request that was sent back has precedence over one
    /// that waits: a later one must not wait here, or it would run first.
    pub(crate) fn before(&self, slots: &[Slot]) -> Option<DeferReason> {
        let stops = self.0.iter().filter(|(slot, _)| slots.contains(slot));
        stops
            .map(|(_, hindrance)| *hindrance)
            .max_by_key(|hindrance| !matches!(hindrance, DeferReason::Closed | DeferReason::Long))
    }

    /// Blocks these slots for the rest of the frame.
    pub(crate) fn add(&mut self, slots: &[Slot], hindrance: DeferReason) {
        self.0.extend(slots.iter().map(|slot| (*slot, hindrance)));
    }
}

/// Requests of a frame that wait for their slots, with their positions in the frame.
#[derive(Debug, Default)]
pub(super) struct PendingRequests {
    requests: Vec<u8>,
    indices: Vec<u32>,
    /// The first request that takes long: its bytes in `requests`, and its place in `indices`.
    long: Option<(Range<usize>, usize)>,
    /// Number of the last message that those which have run now have published; 0 if none.
    published: u64,
    /// The slots on which the requests wait.
    stopped: StalledSlots,
}

impl PendingRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.indices.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.requests.len()
    }

    /// Takes the answer out of `out` if requests have published messages: the sender gets it when those have arrived at all
    /// nodes. Returns it with the number of the last message.
    pub(super) fn hold_answer(&self, out: &mut BytesMut, start: usize) -> Option<(u64, BytesMut)> {
        (self.published > 0).then(|| (self.published, out.split_off(start)))
    }

    /// Returns whether a request waits for a slot that [will reopen](Node::will_reopen).
    pub(super) fn may_extend_deadline(&self, node: &Node) -> bool {
        self.stopped.0.iter().any(|(slot, _)| node.will_reopen(*slot))
    }

    /// Returns whether a request takes long, for [`FrameHeader::run_long`].
    pub(super) fn takes_long(&self) -> bool {
        self.long.is_some()
    }
}

/// Room for replies and for waiting requests.
#[derive(Debug, Clone, Copy)]
struct FrameCapacity {
    to_answer: bool,
    to_wait: bool,
}

/// Properties that all requests of a frame share.
#[derive(Debug, Clone, Copy)]
pub(super) struct FrameHeader {
    id: u64,
    count: u32,
    db: Db,
    version: Version,
    topology: u64,
}

impl FrameHeader {
    pub(super) fn new(forward: &Forward<'_>) -> Self {
        let Forward { id, db, version, topology, count, .. } = *forward;
        Self { id, count, db, version, topology }
    }

    /// Runs the requests of a new frame and appends the answer, which may [have to wait](PendingRequests::hold_answer). Returns the
    /// requests that have to wait.
    pub(super) fn run(
        &self,
        node: &Node,
        requests: &[u8],
        may_wait: bool,
        out: &mut BytesMut,
    ) -> PendingRequests {
        self.answer(node, (requests, 0..self.count), may_wait, out)
    }

    /// Tries waiting requests again. Appends nothing when none of them has finished.
    pub(super) fn run_rest(
        &self,
        node: &Node,
        rest: PendingRequests,
        out: &mut BytesMut,
    ) -> PendingRequests {
        let start = out.len();
        let before = rest.indices.len();
        let rest = self.answer(node, (&rest.requests, rest.indices.iter().copied()), true, out);
        if rest.indices.len() == before {
            out.truncate(start);
        }
        rest
    }

    /// Runs the first request that takes long on another thread, if there is one. Returns its reply and its position in the
    /// frame; `None` if it has not run, and is still in `rest`.
    pub(super) async fn run_long(
        &self,
        node: &Arc<Node>,
        rest: &mut PendingRequests,
        until: &CommitDeadline,
    ) -> Option<(u32, BytesMut)> {
        let (bytes, place) = rest.long.take()?;
        let mut parser = RequestParser::new(LIMITS);
        let request = &rest.requests[bytes.clone()];
        let Ok(Progress::Request { .. }) = parser.parse(request) else { return None };
        let args = parser.args(request).to_owned();
        let (command, slots) = resolve(args.as_args(), self.db)?;
        let at = (self.db, self.version);
        let (ran, reply) = offload::run(node, command, slots, args, at, until).await;
        let Ran::Done(lookups) = ran else { return None };
        node.stats.look(lookups);
        rest.requests.drain(bytes);
        Some((rest.indices.remove(place), reply))
    }

    /// Answers one request.
    pub(super) fn answer_one(&self, index: u32, reply: &[u8], out: &mut BytesMut) {
        let results = Results::begin(out, self.id, self.count);
        out.extend_from_slice(reply);
        results.set(out, index, ResultCell::Reply { length: reply.len() });
    }

    /// Answers that no further request has ended, after which the sender waits on.
    pub(super) fn answer_none(&self, out: &mut BytesMut) {
        Results::begin(out, self.id, self.count);
    }

    /// Answers for requests that still wait that their time is over.
    pub(super) fn give_up(&self, rest: &PendingRequests, out: &mut BytesMut) {
        let results = Results::begin(out, self.id, self.count);
        rest.indices.iter().for_each(|&index| results.set(out, index, ResultCell::NotHere));
    }

    fn answer(
        &self,
        node: &Node,
        (mut requests, indices): (&[u8], impl Iterator<Item = u32>),
        may_wait: bool,
        out: &mut BytesMut,
    ) -> PendingRequests {
        let results = Results::begin(out, self.id, self.count);
        let start = out.len();
        let began_micros = clock::unix_micros();
        let now = UnixMillis(began_micros / 1000);
        let (mut is_over, mut long_bytes) = (false, 0);
        let mut parser = RequestParser::new(LIMITS);
        let (mut stopped, mut rest) = (StalledSlots::default(), PendingRequests::default());
        let mut lookups = CallStats::default();
        // Could prefetch slots, buckets and entries for all requests first, as `session/batch.rs` does for local ones.
        for index in indices {
            let Ok(Progress::Request { length, .. }) = parser.parse(requests) else {
                // The next request cannot be found after one that is garbled: all that are left are refused.
                results.set(out, index, ResultCell::Bad);
                requests = &[];
                continue;
            };
            let (request, behind) = requests.split_at(length);
            requests = behind;
            let has_room = !is_over
                && out.len() - start < REPLIES_BYTES_MAX
                && !fills_link(node, out.len() - start);
            let room = FrameCapacity { to_answer: has_room, to_wait: may_wait };
            let state = (&mut stopped, &mut lookups);
            match self.step(node, parser.args(request), (now, room), state, out) {
                Ok((length, may_take_long)) => {
                    results.set(out, index, ResultCell::Reply { length });
                    long_bytes += length + request.len();
                    if may_take_long || long_bytes >= LONG_BYTES_MIN {
                        long_bytes = 0;
                        is_over = clock::unix_micros().abs_diff(began_micros) >= FRAME_MICROS_MAX;
                    }
                }
                Err(hindrance @ (DeferReason::Closed | DeferReason::Long)) => {
                    if hindrance == DeferReason::Long {
                        let start = rest.requests.len();
                        let bytes = start..start + request.len();
                        rest.long.get_or_insert((bytes, rest.indices.len()));
                    }
                    rest.requests.extend_from_slice(request);
                    rest.indices.push(index);
                }
                Err(DeferReason::Elsewhere) => results.set(out, index, ResultCell::NotHere),
                Err(DeferReason::NoRoom) => results.set(out, index, ResultCell::NoRoom),
                Err(DeferReason::Full) => results.set(out, index, ResultCell::Again),
                Err(DeferReason::Bad) => {
                    // Its slots are not known, so that no later request may run.
                    results.set(out, index, ResultCell::Bad);
                    requests = &[];
                }
            }
        }
        node.stats.look(lookups);
        (rest.published, rest.stopped) = (lookups.published, stopped);
        rest
    }

    /// Runs one request if possible, and returns the length of its reply, and whether it may have taken long.
    fn step(
        &self,
        node: &Node,
        args: Args<'_>,
        (now, room): (UnixMillis, FrameCapacity),
        (stopped, lookups): (&mut StalledSlots, &mut CallStats),
        out: &mut BytesMut,
    ) -> Result<(usize, bool), DeferReason> {
        let (command, slots) = resolve(args, self.db).ok_or(DeferReason::Bad)?;
        if let Some(hindrance) = stopped.before(&slots) {
            stopped.add(&slots, hindrance);
            return Err(hindrance);
        }
        let closed = if room.to_wait { DeferReason::Closed } else { DeferReason::NoRoom };
        let ran = match room.to_answer {
            true => {
                let start = out.len();
                let reply = (&mut *out, self.version);
                match run::run_keys_apart(node, command, (self.db, now), args, &slots, reply) {
                    Ran::Done(found) => {
                        *lookups += found;
                        Ok((out.len() - start, command.is_measured))
                    }
                    Ran::Long if room.to_wait => Err(DeferReason::Long),
                    Ran::Long | Ran::Wait => Err(closed),
                    Ran::Elsewhere if node.view().version() < self.topology => Err(closed),
                    Ran::Elsewhere => Err(DeferReason::Elsewhere),
                }
            }
            false => Err(DeferReason::Full),
        };
        if let Err(hindrance) = ran {
            stopped.add(&slots, hindrance);
        }
        ran
    }
}

fn resolve(args: Args<'_>, db: Db) -> Option<(KeysCommand, Slots)> {
    let spec = annulet_commands::resolve(args)
        .ok()
        .or_else(|| annulet_commands::find_internal(args.name()))?;
    let slots = run::slots_of(spec, db, args);
    let command = KeysCommand::of(spec)?;
    (!slots.is_empty()).then_some((command, slots))
}
