//! Runs the commands of a `FWD` frame, which another node has forwarded to this node as the owner of their slots.
//!
//! A frame has commands of one client, or reads that several clients have in common.
//! The frames that have arrived together are parsed together, so that the cache misses of all their keys overlap.
//! Then each frame runs on its own, and no frame waits for another.
//!
//! The commands of a frame run in order. A command that cannot run now holds up only the later commands on the same slots. The commands that
//! have run are answered at once, and those that wait are answered in later frames. A slow command is *offloaded*, which means that
//! it runs on another thread. The frame ends when its replies have filled its window, and a reply that alone exceeds the window is parked.

pub(super) mod deferred_replies;
mod held_answers;
mod parked_answers;
mod parsed;
mod pending;

pub(crate) use self::pending::DeferReason;
#[cfg(test)]
pub(crate) use self::pending::DeferredSlots;

use std::rc::Rc;
use std::sync::Arc;

use annulet_commands::{Flags, Group, Spec};
use annulet_net::clock;
use annulet_resp::{Args, Version};
use annulet_store::{Db, UnixMillis};
use bytes::{Bytes, BytesMut};
use smallvec::SmallVec;

use self::deferred_replies::{DeferredReplies, fills_link, finish_later};
use self::parked_answers::ParkedAnswers;
use self::parsed::{FrameCommands, ParsedCommands, resolve};
use self::pending::PendingRequests;
use super::link::wire::dedup::decode_id;
use super::link::wire::forward::{Decoded, ForwardRequest, ForwardResult, ResultWriter};
use super::link::wire::parse_request;
use super::requests::scripts::fetch_and_offload;
use crate::durability::dedup::DedupRequest;

use crate::exec::call::{Call, NotRun, OwnedCall, RequestHead, Slots, slots_of};
use crate::exec::run;
use crate::exec::step::{Step, StepRefusal};
use crate::gated::{Hold, ReplyState};
use crate::node::Node;
use crate::state::clients::reply_room::{ReplyPlace, ReplyPriority};
use crate::state::stall::Stall;
use crate::state::stats::{self, CallReport, Completion, Lookups};

/// At most this many requests from one connection of another node may be unfinished, for example because their slots are migrating.
/// Beyond that, a forwarded command that cannot run at once is rejected as overloaded.
pub(crate) const WAITING_FRAMES_MAX: usize = 16 * 1024;
/// The limit on the frames that are parsed together, and on their keys. More keys would push each other out of the processor's cache
/// before their commands run.
const PREFETCHED_KEYS_MAX: usize = 64;
/// A held answer of more bytes gets a task of its own, because the link's list of held answers copies its remaining answers
/// whenever it releases one.
const LISTED_BYTES_MAX: usize = 32 * 1024;

/// When a batch of forwarded commands has run for this many microseconds, its remaining commands do not run. The forwarding node has
/// to send those commands again.
const FRAME_MICROS_MAX: u64 = 2000;
/// A batch of forwarded commands checks its time limit after this many bytes of commands and replies, and after each command that may
/// be slow. That saves reading the clock after every command.
const LONG_BYTES_MIN: usize = 64 * 1024;

/// The replies to a batch of forwarded commands, which must not be sent yet. They are held back until replicas or the disk have
/// acknowledged the writes, and until published messages have reached the other nodes.
pub(crate) struct HeldAnswer {
    bytes: BytesMut,
    hold: Hold,
}

/// Runs the `FWD` frames at the start of `input`, and queues their answers. The first frame must be complete. Returns the number of
/// bytes of the frames that have run.
///
/// This stops early if the frames take long, or when `is_full` says that the link has too many unsent answers. `now_ms` is the current
/// time in milliseconds since boot.
pub(crate) fn run_frames(
    node: &Arc<Node>,
    input: &[u8],
    now_ms: u64,
    deferred: &Rc<DeferredReplies>,
    is_full: impl Fn() -> bool,
) -> usize {
    let mut parsed = ParsedCommands::take();
    let mut frames = SmallVec::<_, PREFETCHED_KEYS_MAX>::new();
    let mut end = 0;
    while frames.len().max(parsed.key_count()) < PREFETCHED_KEYS_MAX
        && let Decoded::Frame { mut frame, length } = ForwardRequest::decode(&input[end..])
    {
        end += length;
        frame.db = node.memory.commands.databases.resolve(frame.db);
        // No command runs with a malformed step.
        let step = (!frame.step.is_empty()).then(|| Step::decode(frame.step).map(Box::new));
        let requests = if step == Some(None) { &[] } else { frame.requests };
        let commands = parsed.read(node, frame.db, requests, !frame.ids.is_empty());
        frames.push((frame, commands, step.flatten(), end));
    }
    parsed.prefetch(node);

    let began_micros = clock::unix_micros();
    let mut now_micros = began_micros;
    let mut used_bytes = 0;
    let mut received = 0;
    for (forward, commands, step, end) in &frames {
        let frame = FrameHeader::new(forward, deferred.origin(), now_ms);
        let commands =
            parsed.frame(commands.clone(), forward.requests, forward.ids, step.as_deref());
        if frame.is_coalesced {
            count_duplicates(node, forward, &commands, UnixMillis(now_micros / 1000));
        }
        let may_wait = node.stats.has_room_for_peers(&node.memory.budget)
            && deferred.unfinished() < WAITING_FRAMES_MAX;
        let later = deferred.ready.borrow_mut().add(frame.id, |out| {
            let start = out.len();
            let (pending, hold) = frame.answer(
                (node, &deferred.parked),
                &commands,
                0..frame.count,
                (may_wait, frame.window_bytes),
                &mut now_micros,
                out,
            );
            let length = out.len() - start;
            if pending.is_empty() && hold.is_empty() {
                return None;
            }
            if !pending.is_empty() || hold.last_message > 0 || length > LISTED_BYTES_MAX {
                return Some((deferred.take_held(out, start, hold), pending));
            }
            deferred.held.borrow_mut().push(frame, hold.ticket, &out[start..], now_ms);
            deferred.held_bytes.set(deferred.held_bytes.get() + length);
            out.truncate(start);
            None
        });
        if let Some((held, pending)) = later {
            finish_later(node, frame, held, pending, forward.budget_ms, deferred);
        }
        (used_bytes, received) = (*end, received + u64::from(frame.count));
        if now_micros.abs_diff(began_micros) >= FRAME_MICROS_MAX || is_full() {
            break;
        }
    }
    stats::add(&node.stats.peer_commands_received, received);
    parsed.put_back();
    used_bytes
}

/// Counts the reads that the forwarding node has coalesced, so that their keys are as hot as if each read had been sent.
#[inline(never)]
fn count_duplicates(
    node: &Node,
    frame: &ForwardRequest<'_>,
    commands: &FrameCommands<'_>,
    now: UnixMillis,
) {
    let now_nanos = clock::monotonic_nanos();
    // Other eviction policies count one access per second, so the read that was sent is enough for them.
    let is_lfu = node.slots.keyspace().is_tracking_frequency(frame.db.kind());
    for ((command, args), count) in commands.iter().zip(frame.duplicates) {
        let spec = command.spec;
        let count = u16::from_le_bytes(*count);
        let Some(first_key) = spec.keys.first(args).map(|at| args.at(at)) else { continue };
        let slot = frame.db.slot_of(first_key);
        if count == 0 || node.topology.is_remote(slot) {
            continue;
        }
        node.stats.sample_key(slot, frame.db, first_key, count.into(), now_nanos);
        // Commands such as TTL, OBJECT FREQ and MEMORY USAGE only describe a key, which is no access.
        if !is_lfu || spec.flags.contains(Flags::KEYSPACE) || spec.group == Group::Server {
            continue;
        }
        let mut guard = node.slots.keyspace().lock(slot);
        // While a slow command has the slot's entries, only the read that was sent will count.
        if !guard.is_checked_out() {
            for at in spec.keys.positions(args) {
                guard.entries().add_accesses(now, frame.db, args.at(at), count);
            }
        }
    }
}

/// The properties that all commands of one forwarded batch (a `FWD` message) share, such as the database and the RESP version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameHeader {
    pub(crate) id: u64,
    count: u32,
    db: Db,
    version: Version,
    topology: u64,
    window_bytes: u32,
    priority: (ReplyPriority, u8),
    /// The random number that identifies the process of the forwarding node. It is part of each command's id, by which retries are
    /// deduplicated.
    origin: u64,
    /// The id of the client if it has turned CLIENT TRACKING on, and otherwise 0.
    tracker_id: u64,
    /// Whether the forwarding node passes each reply on to several requests.
    is_coalesced: bool,
    /// When the frame was read, in milliseconds since boot.
    received_ms: u64,
}

impl FrameHeader {
    fn new(forward: &ForwardRequest<'_>, origin: u64, received_ms: u64) -> Self {
        let ForwardRequest {
            id,
            db,
            version,
            topology,
            count,
            tracker_id,
            window_bytes,
            priority,
            ..
        } = *forward;
        let is_coalesced = !forward.duplicates.is_empty();
        Self {
            id,
            count,
            db,
            version,
            topology,
            window_bytes,
            priority,
            origin,
            tracker_id,
            is_coalesced,
            received_ms,
        }
    }

    /// Retries the forwarded commands that could not run earlier. Returns those that still cannot run, and what the answer has to wait
    /// for. An answer is appended to `out` only if some command has run or was rejected.
    pub(crate) fn run_pending(
        &self,
        node: &Node,
        pending: PendingRequests,
        parked: &ParkedAnswers,
        out: &mut BytesMut,
    ) -> (PendingRequests, Hold) {
        let start = out.len();
        let mut parsed = ParsedCommands::take();
        let commands = parsed.read(node, self.db, &pending.requests, !pending.ids.is_empty());
        parsed.prefetch(node);
        let commands =
            parsed.frame(commands, &pending.requests, &pending.ids, pending.step.as_deref());
        let indices = pending.indices.iter().map(|(index, _)| *index);
        let (left, hold) = self.answer(
            (node, parked),
            &commands,
            indices,
            (true, pending.window_bytes),
            &mut clock::unix_micros(),
            out,
        );
        parsed.put_back();
        if left.indices.len() == pending.indices.len() {
            out.truncate(start);
        }
        (left, hold)
    }

    /// Runs the first slow command in `pending` on a background thread. Returns the command's position in the forwarded batch, and its
    /// reply.
    ///
    /// Returns `None` if there is no slow command. After an error the command has not run, and is still in `pending`.
    pub(crate) async fn run_offloaded(
        &self,
        node: &Arc<Node>,
        pending: &mut PendingRequests,
        deadline: impl Fn() -> u64,
    ) -> Option<(u32, Result<Completion, NotRun>)> {
        let (bytes, place) = pending.offloaded.take()?;
        let args = parse_request(&pending.requests[bytes.clone()])?;
        let head = RequestHead {
            spec: resolve(args.as_args(), self.db)?,
            db: self.db,
            version: self.version,
        };
        let slots = pending.step.as_ref().and_then(|step| step.slots()).map(Slots::from);
        let slots = slots.unwrap_or_else(|| slots_of(head.spec, head.db, args.as_args()));
        // Later requests of the frame may write.
        let dedup = decode_id(&pending.ids, self.origin, pending.indices[place].0, self.count)
            .map(|dedup| Box::new(DedupRequest { precedes_write: true, ..dedup }));
        let call = OwnedCall {
            dedup,
            step: pending.step.clone(),
            tracker_id: self.tracker_id,
            routed_by: self.topology,
            priority: self.priority_of(pending.indices[place].0),
            ..OwnedCall::new(head, args)
        };
        let done = match fetch_and_offload(node, call, slots, deadline).await {
            Ok(done) => done,
            Err(reason) => return Some((pending.indices[place].0, Err(reason))),
        };
        // No other task has `pending`, so its positions are still valid. Later commands on these slots have waited in it meanwhile.
        pending.requests.drain(bytes);
        pending.window_bytes = pending.window_bytes.saturating_sub(done.reply.len() as u32);
        Some((pending.indices.remove(place).0, Ok(done)))
    }

    /// Returns the call for the command at `index`, without its id and its step.
    #[inline(always)]
    fn call<'a>(
        &self,
        spec: &'static Spec,
        args: Args<'a>,
        index: u32,
        now_micros: u64,
    ) -> Call<'a> {
        Call {
            spec,
            args,
            db: self.db,
            now: UnixMillis(now_micros / 1000),
            is_blocked: false,
            waits_for_locks: true,
            dedup: None,
            step: None,
            tracker_id: self.tracker_id,
            routed_by: self.topology,
            priority: self.priority_of(index),
        }
    }

    fn priority_of(&self, index: u32) -> ReplyPriority {
        if index == u32::from(self.priority.1) { self.priority.0 } else { ReplyPriority::Early }
    }

    /// Returns whether a reply of `bytes` has to be parked.
    #[inline]
    pub(crate) fn exceeds_window(&self, bytes: usize) -> bool {
        bytes > self.window_bytes as usize
    }

    /// Returns an answer to a batch of forwarded commands, with only the reply of the command at `index`. The reply is not copied.
    pub(crate) fn answer_one(&self, index: u32, reply: BytesMut, call: &CallReport) -> Vec<Bytes> {
        let mut header = BytesMut::new();
        let mut report = BytesMut::new();
        call.append_to(&mut report);
        let length = reply.len() + report.len();
        ResultWriter::begin(&mut header, self.id, self.count).set_reply(
            &mut header,
            index,
            length,
            true,
        );
        [header, reply, report].map(BytesMut::freeze).into()
    }

    /// Parks the `answer` to the command at `index`, and appends the message that says so.
    #[cold]
    fn park(
        &self,
        node: &Node,
        index: u32,
        answer: Vec<Bytes>,
        parked: &ParkedAnswers,
        out: &mut BytesMut,
    ) {
        let bytes = answer.iter().map(Bytes::len).sum();
        let charge = node.clients.charge(ReplyPlace::Parked, self.priority_of(index), bytes);
        parked.park((self.id, index), answer, charge, out);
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
            results.set(out, index, stall.map_or(ForwardResult::NotOwner, ForwardResult::Stalled));
        }
    }

    /// Appends an answer which returns all commands in `pending`, because the one at `first` needs other slots. No command overtakes it then.
    pub(crate) fn return_all(&self, pending: PendingRequests, first: u32, out: &mut BytesMut) {
        let results = ResultWriter::begin(out, self.id, self.count);
        for (index, _) in pending.indices {
            results.set(
                out,
                index,
                if index == first { ForwardResult::NeedsOtherSlots } else { ForwardResult::Again },
            );
        }
    }

    /// Returns what happens to a command that was tried and has not run.
    #[cold]
    fn defer_reason(
        &self,
        node: &Node,
        call: &Call<'_>,
        not_run: NotRun,
        may_wait: bool,
    ) -> DeferReason {
        match not_run {
            // If its sender still waits for it, a new attempt passes the fence.
            _ if call.dedup.is_some_and(|it| node.durability.dedup.is_fenced(it)) => {
                DeferReason::Full
            }
            // With an older topology than the sender's, this node may be about to get the slot.
            NotRun::NotOwner if node.topology.view().version() >= self.topology => {
                DeferReason::NotOwner
            }
            NotRun::NeedsOtherSlots => DeferReason::NeedsOtherSlots,
            NotRun::Stalled(Stall::ReplyRoom) => DeferReason::Overloaded,
            _ if !may_wait => DeferReason::Overloaded,
            NotRun::NeedsOffload => DeferReason::NeedsOffload,
            NotRun::NotOwner => DeferReason::Unavailable(None),
            NotRun::Stalled(stall) => DeferReason::Unavailable(Some(stall)),
        }
    }

    /// Runs those of the forwarded commands that can run now, and appends the answer to `out`. Returns the commands that must be tried
    /// again later on this node, and what the answer has to wait for. If `may_wait` is false, commands that cannot run now are rejected as
    /// overloaded instead. `window_bytes` is what earlier answers have left of the window.
    ///
    /// `indices` has the position of each command in the batch as it was forwarded. `now_micros` is the latest reading of the wall clock.
    /// It is updated after each command that may be slow.
    fn answer(
        &self,
        (node, parked): (&Node, &ParkedAnswers),
        commands: &FrameCommands<'_>,
        mut indices: impl Iterator<Item = u32>,
        (may_wait, mut window_bytes): (bool, u32),
        now_micros: &mut u64,
        out: &mut BytesMut,
    ) -> (PendingRequests, Hold) {
        let results = ResultWriter::begin(out, self.id, self.count);
        let first = out.len();
        let began_micros = *now_micros;
        let ids = commands.ids;
        let mut is_over = false;
        let mut untimed_bytes = 0;
        let mut pending = PendingRequests::default();
        let mut answer_hold = Hold::default();
        let mut large = None;
        for ((request, args), index) in commands.iter().zip(&mut indices) {
            let spec = request.spec;
            let start = out.len();
            let dedup = decode_id(ids, self.origin, index, self.count)
                .map(|it| DedupRequest { precedes_write: request.precedes_write, ..it });
            let call = Call {
                dedup: dedup.as_ref(),
                step: commands.step,
                ..self.call(spec, args, index, began_micros)
            };
            let slots = match commands.step.and_then(Step::slots) {
                Some(slots) => Slots::from(slots),
                None => request.slots(self.db, args),
            };
            is_over |= window_bytes == 0 || fills_link(node, start - first);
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
                        window_bytes = window_bytes.saturating_sub((out.len() - start) as u32);
                        if self.exceeds_window(out.len() - start) {
                            large =
                                Some((index, self.answer_one(index, out[start..].into(), report)));
                            out.truncate(start);
                            continue;
                        }
                        let is_needed = !report.is_empty()
                            || self.is_coalesced && report.lookups != Lookups::ONE_HIT;
                        results.complete(out, index, start, is_needed.then_some(report));
                        untimed_bytes += out.len() - start + request.bytes.len();
                        if !spec.is_short() || untimed_bytes >= LONG_BYTES_MIN {
                            untimed_bytes = 0;
                            *now_micros = clock::unix_micros();
                            is_over = now_micros.abs_diff(began_micros) >= FRAME_MICROS_MAX;
                        }
                        // The caller uses no reply behind a refusal.
                        is_over |= commands.step.is_some() && StepRefusal::is_reply(&out[start..]);
                        continue;
                    }
                    Err(not_run) => {
                        // The attempt may have taken long, for example that of a script.
                        *now_micros = clock::unix_micros();
                        let reason = self.defer_reason(node, &call, not_run, may_wait);
                        is_over = reason == DeferReason::Full;
                        reason
                    }
                },
            };
            pending.deferred.add(&slots, reason);
            match reason.final_result() {
                Some(result) => results.set(out, index, result),
                None => pending.push(index, &commands.requests[request.bytes.clone()], reason),
            }
        }
        // The slots of a malformed request are not known, so that no later one may run.
        indices.for_each(|index| results.set(out, index, ForwardResult::Malformed));
        debug_assert!(pending.indices.is_sorted_by_key(|(index, _)| *index), "out of order");
        // The announcement is part of this answer, so the reply cannot be fetched before its hold is released.
        if let Some((index, answer)) = large {
            self.park(node, index, answer, parked, out);
        }
        if !pending.is_empty() {
            (pending.ids, pending.window_bytes) = (ids.to_vec(), window_bytes);
            pending.step = commands.step.cloned().map(Box::new);
        }
        results.set_tick(out, commands.next_tick(node));
        (pending, answer_hold)
    }
}

impl DeferReason {
    /// Returns what the sender is told at once, or `None` if the command is tried again on this node.
    fn final_result(self) -> Option<ForwardResult<'static>> {
        match self {
            Self::Unavailable(_) | Self::NeedsOffload => None,
            Self::NotOwner => Some(ForwardResult::NotOwner),
            Self::Overloaded => Some(ForwardResult::Overloaded),
            Self::NeedsOtherSlots => Some(ForwardResult::NeedsOtherSlots),
            Self::Full => Some(ForwardResult::Again),
        }
    }
}

#[cfg(test)]
mod tests;
