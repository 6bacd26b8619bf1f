//! Runs a command whose keys have several owners. It is split into one part per owner, the parts run concurrently, and their
//! replies are merged.
//!
//! A write goes to [`commit`] instead. A read of a client sees one moment: each owner checks by its [write stamps](annulet_store::WriteStamps)
//! that the keys have not changed since before the read began. If they keep changing or being locked, the read takes key locks like a write.

mod parts;
mod request;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use annulet_cluster::mutant::{self, Mutant};
use annulet_commands::{CommandTable, Flags, is_interactive};
use annulet_net::clock;
use annulet_resp::{Args, Error, OwnedArgs, Progress, Reply, RequestParser, write_request};
use annulet_ring::Slot;
use bytes::BytesMut;

use self::parts::{Interest, PartFailure, PartsState, SplitParts};
pub(crate) use self::request::SplitRequest;
use super::backpressure::{SendPermit, wait_for_window};
use super::commit::{self, CommitCaller, interactive};
use super::large_reply;
use super::merge::MergedReply;
use super::owners::{check_outages, sort_by_owner};
use crate::durability::dedup::SendTime;
use crate::exec::call::{NotRun, OwnedCall, RequestHead, needs_commit, outcome_unknown, slots_of};
use crate::exec::run;
use crate::exec::step::{Step, StepRefusal};
use crate::exec::wait_reason::WaitReason;
use crate::peer::scripts::fetch_and_offload;
use crate::peer::wire::LIMITS;
use crate::peer::wire::forward::ForwardRequest;
use crate::peer::{PeerLink, ResponseHandler};
use crate::session::barrier::BarrierCommand;
use crate::session::connection::frame::Route;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::routes::SlotOwner;
use crate::session::connection::state::{ConnectionState, is_rejection};
use crate::session::retry::Retry;
use crate::state::clients::reply_room::{ReplyCharge, ReplyPlace, ReplyPriority, UNLIMITED_WINDOW};
use crate::state::stats;
use crate::state::stats::{CallReport, Completion};

/// The initial size of the buffer for the request or the reply of one part, in bytes.
const PART_BYTES: usize = 1024;

/// A read takes key locks after this many attempts in which a key has changed or was locked.
const STAMPED_ATTEMPTS_MAX: usize = 2;

/// Starts a task that runs a command that uses keys of several slots, and stores its reply. All earlier commands of the connection on
/// those slots must have finished. `progress_ms` is when they last made progress, or 0.
pub(crate) fn spawn(
    shared: &Rc<ConnectionState>,
    command: Rc<PendingCommand>,
    mut progress_ms: u64,
) {
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        let mut parser = RequestParser::new(LIMITS);
        match wait_for_window(&shared, &command, &mut progress_ms).await {
            None => shared.replies.borrow_mut().fill(command.reply_index, &[]),
            Some(permit) => {
                if let Ok(Progress::Request { .. }) = parser.parse(&command.request) {
                    let args = parser.args(&command.request);
                    run(&shared, &command, args, permit, &mut progress_ms).await;
                }
            }
        }
        shared.release(&command, progress_ms);
    });
}

async fn run(
    shared: &ConnectionState,
    command: &PendingCommand,
    args: Args<'_>,
    permit: SendPermit<'_>,
    progress_ms: &mut u64,
) {
    if let Err(error) = check_outages(shared, command, progress_ms, clock::boot_millis()) {
        return shared.fail(command.reply_index, command.head.spec, &command.request, &error);
    }
    let split = SplitRequest { head: command.head, args };
    let report = RefCell::default();
    let mut retry = Retry::new(&shared.node);
    retry.since_ms = command.waiting_since_ms(*progress_ms);
    let target = ReplyTarget::Client { index: command.reply_index, has_one_slot: false };
    let merged = run_request(shared, &split, &report, &mut retry, target, Some(permit)).await;
    *progress_ms = retry.since_ms;
    if retry.failed_slot.is_some() {
        shared.order().backlog.note_timeout(retry.failed_slot, clock::boot_millis());
    }
    let mut report: CallReport = report.into_inner();
    let mut out = BytesMut::new();
    match merged {
        Ok(merged) => {
            out.reserve(merged.length());
            merged.write(&mut Reply::new(&mut out, command.head.version));
        }
        Err(error) => {
            report.is_rejected |= is_rejection(&error);
            return shared.answer(
                command,
                &report,
                &crate::session::connection::state::encode(&error),
            );
        }
    }
    shared.note_replies(1, out.len());
    shared.answer(command, &report, &out);
}

/// Runs a multi-key command that is one step of a barrier command, and returns the merged result. The statistics of its parts are added to
/// `report`. A read fails with [`StepRefusal::TooLarge`] if an owner's reply exceeds `reply_bytes_max`.
pub(crate) async fn run_parts(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    report: &RefCell<CallReport>,
    reply_bytes_max: u64,
) -> Result<MergedReply, Error> {
    let target = ReplyTarget::Step { reply_bytes_max };
    run_request(shared, split, report, &mut Retry::new(&shared.node), target, None).await
}

/// Runs the parts of a barrier command, such as a transaction, on their owners. If the command `has_one_slot`, it can be
/// [retried](crate::session::connection::failover) even after a failover.
pub(crate) async fn run_for_barrier(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    command: &BarrierCommand,
    has_one_slot: bool,
) -> Result<MergedReply, Error> {
    let retry = &mut Retry::new(&shared.node);
    let target = ReplyTarget::Client { index: command.reply_index, has_one_slot };
    run_request(shared, split, &command.report, retry, target, None).await
}

/// What the replies to the parts of a command become.
#[derive(Clone, Copy)]
enum ReplyTarget {
    /// The reply to the client, to which flow control applies.
    Client {
        index: ReplyIndex,
        /// Whether the command is one request on one slot, so that the replicas of that slot can recognize a retry.
        has_one_slot: bool,
    },
    /// An intermediate result of a barrier command.
    Step { reply_bytes_max: u64 },
}

impl ReplyTarget {
    fn index(self) -> Option<ReplyIndex> {
        if let Self::Client { index, .. } = self { Some(index) } else { None }
    }

    fn reply_bytes_max(self) -> u64 {
        if let Self::Step { reply_bytes_max } = self { reply_bytes_max } else { u64::MAX }
    }

    /// Returns the index by which a retry of the command is deduplicated, if it is.
    fn deduplicated_index(self) -> Option<ReplyIndex> {
        if let Self::Client { index, has_one_slot: true } = self { Some(index) } else { None }
    }
}

/// Runs a multi-key command in the way that keeps it atomic. A command that is part of a pipeline has a `permit`.
async fn run_request(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    report: &RefCell<CallReport>,
    retry: &mut Retry<'_>,
    target: ReplyTarget,
    mut permit: Option<SendPermit<'_>>,
) -> Result<MergedReply, Error> {
    let SplitRequest { head: RequestHead { spec, db, .. }, args } = *split;
    let outcome = match target.deduplicated_index().is_none()
        && is_interactive(&CommandTable, spec, args, db)
    {
        true => Err(Error::NeedsOtherSlots),
        false => run_in_parts(shared, split, report, retry, target, permit.take()).await,
    };
    if !matches!(outcome, Err(Error::NeedsOtherSlots)) {
        return outcome;
    }
    // An owner that has returned a retry has shown that no earlier attempt has run.
    target.index().map(|index| shared.take_in_doubt(index));
    drop(permit);
    let reply = Box::pin(interactive::run(shared, split, report, retry, &|| true)).await?;
    if !spec.flags.contains(Flags::TRANSACTION_PARTS) {
        return Ok(MergedReply::Whole(reply));
    }
    let mut merged = MergedReply::new(&spec.run, split.keys());
    merged.add(&Vec::from_iter(0..split.keys()), &reply).map(|()| merged)
}

/// Runs a command by giving each owner its part.
async fn run_in_parts(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    report: &RefCell<CallReport>,
    retry: &mut Retry<'_>,
    target: ReplyTarget,
    mut permit: Option<SendPermit<'_>>,
) -> Result<MergedReply, Error> {
    let caller = match target {
        ReplyTarget::Client { index, .. } => CommitCaller::Client(index),
        ReplyTarget::Step { reply_bytes_max } => CommitCaller::Barrier(reply_bytes_max),
    };
    if needs_commit(split.head.spec) && target.deduplicated_index().is_none() {
        drop(permit);
        return Box::pin(commit::run(shared, split, report, retry, caller)).await;
    }
    for _ in 0..STAMPED_ATTEMPTS_MAX {
        match run_at_owners(shared, split, report, retry, target, permit.take()).await {
            Err(error) if StepRefusal::of(&error) == Some(StepRefusal::Changed) => {
                stats::add(&shared.node.slots.transactions.repeated_reads, 1)
            }
            outcome => return outcome,
        }
    }
    Box::pin(commit::read(shared, split, report, retry, caller)).await
}

/// The memory of the large replies that wait for the other parts of their command.
#[derive(Default)]
struct LargeReplies {
    charges: Vec<ReplyCharge>,
    /// Whether other commands may wait for the charges.
    delays_commands: bool,
    /// Whether other fetches may wait for them.
    has_room: bool,
}

impl LargeReplies {
    fn is_urgent(&self) -> bool {
        self.has_room || self.delays_commands
    }

    /// Counts the reply to this node's part.
    fn add_local(&mut self, shared: &ConnectionState, priority: ReplyPriority, bytes: usize) {
        self.delays_commands |= matches!(priority, ReplyPriority::Next(_));
        self.charges.push(shared.node.clients.charge(ReplyPlace::Parked, priority, bytes));
    }

    /// Makes room for a reply that another node has parked.
    async fn add_remote(&mut self, shared: &ConnectionState, index: ReplyIndex, bytes: usize) {
        // A command that has room does not wait for more, because it could wait for itself.
        self.charges.extend(match self.has_room {
            true => Some(shared.node.clients.charge(
                ReplyPlace::Arriving,
                shared.priority(index),
                bytes,
            )),
            false => large_reply::take_room(shared, index, bytes).await,
        });
        self.has_room = true;
    }
}

/// Sends each owner its part of a command, and tries again until all parts have run.
///
/// # Errors
/// A read of a client fails with [`StepRefusal::Changed`] if its parts may not have seen the same moment.
async fn run_at_owners(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    report: &RefCell<CallReport>,
    retry: &mut Retry<'_>,
    target: ReplyTarget,
    mut permit: Option<SendPermit<'_>>,
) -> Result<MergedReply, Error> {
    let spec = split.head.spec;
    let keys = split.keys();
    let deduplicated = target.deduplicated_index();
    let is_snapshot = !spec.is_write();
    let parts = Rc::new(SplitParts::new(MergedReply::new(&spec.run, keys)));
    let _interest = Interest(&parts);
    let mut todo: Vec<usize> = (0..keys).collect();
    let mut large = LargeReplies::default();
    loop {
        // A command that has room for which others may wait is completed at once.
        let (window_bytes, priority) =
            window_of_parts(shared, target, todo.len(), large.is_urgent());
        let owners = sort_by_owner(shared, &mut todo, |key| split.slot(key));
        let sent = shared.send_time();
        let ids = deduplicated.map(|index| shared.encode_ids(sent, std::iter::once(index)));
        let checks_stamps = is_snapshot && owners.len() > 1 && !mutant::is(Mutant::M103);
        let reply_bytes_max = target.reply_bytes_max();
        let step = |tick: &dyn Fn() -> u64| {
            let since = if checks_stamps { tick() } else { u64::MAX };
            (checks_stamps || reply_bytes_max < u64::MAX)
                .then_some(Step::Read { since, reply_bytes_max })
        };
        // Like the ticks of the links, this one is from before any part runs.
        let local_step = step(&|| shared.node.slots.keyspace().stamps().advance());
        let frame = PartFrame {
            deadline: retry.deadline(),
            ids: ids.as_deref().unwrap_or_default(),
            step: &|link| step(&|| link.tick.get()),
            window_bytes,
            priority,
        };
        if let Some((part, args)) =
            send_parts(shared, split, &parts, (std::mem::take(&mut todo), owners), &frame)
        {
            let dedup = deduplicated.and_then(|index| shared.local_retry(index)).map(Box::new);
            run::prefetch_keys(&shared.node, spec, split.head.db, args.as_args());
            let step = local_step.map(Box::new);
            let call = OwnedCall { dedup, step, priority, ..OwnedCall::new(split.head, args) };
            match run_local(shared, call).await {
                Ok(done) => {
                    parts.add_reply(part, &done.reply, done.report);
                    if done.reply.len() > window_bytes as usize {
                        large.add_local(shared, priority, done.reply.len());
                    }
                }
                Err(reason) => parts.add_failure(part, PartFailure::NotRun(reason.into())),
            }
        }
        while let Some(answer) = parts.next_parked().await {
            let Some(index) = target.index() else { continue };
            // An earlier command may need this permit.
            drop(permit.take());
            large.add_remote(shared, index, answer.bytes).await;
        }
        let failure = take_failures(
            shared,
            split,
            &mut parts.state.borrow_mut(),
            deduplicated.zip(Some(sent)),
            &mut todo,
        );
        let Some((slot, wait_reason)) = failure.inspect_err(|_| retry.renew())? else {
            let mut state = parts.state.borrow_mut();
            report.borrow_mut().merge(std::mem::take(&mut state.report));
            // Every owner has answered, which is progress.
            retry.renew();
            return Ok(std::mem::replace(&mut state.merged, MergedReply::Ok));
        };
        if deduplicated.is_some_and(|index| shared.local_retry(index).is_some()) {
            // The owner may have worked on the write for long, and the retry needs time too.
            retry.since_ms = retry.since_ms.max(parts.progress_ms.get());
        }
        todo.sort_unstable();
        if is_snapshot {
            // The parts that have run have seen an earlier moment than the others will.
            let mut state = parts.state.borrow_mut();
            (state.merged, state.report) =
                (MergedReply::new(&spec.run, keys), CallReport::default());
            todo = (0..keys).collect();
            large.charges.truncate(usize::from(large.is_urgent()));
        }
        // The command may wait for room until an earlier one, which needs this permit, has its reply.
        drop(permit.take());
        retry.wait(slot, &wait_reason).await?;
    }
}

/// Returns the window and the priority of each part of a command that has `keys` keys left.
fn window_of_parts(
    shared: &ConnectionState,
    target: ReplyTarget,
    keys: usize,
    is_urgent: bool,
) -> (u32, ReplyPriority) {
    let Some(index) = target.index() else { return (UNLIMITED_WINDOW, ReplyPriority::Urgent) };
    let owners = shared.node.topology.view().members().len().min(keys);
    shared.update_window();
    let priority = if is_urgent { ReplyPriority::Urgent } else { shared.priority(index) };
    (shared.frame_window(owners * shared.waiting()), priority)
}

/// Takes the failures of an attempt, and adds their keys to `todo`. Returns the slot of one of those keys, and why its part has not run.
/// If the command is `deduplicated`, that has its index and when the attempt was sent.
///
/// # Errors
/// The error reply of an owner, such as `-OOM`. Also fails if a write may have run, and cannot be retried.
fn take_failures(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    state: &mut PartsState,
    deduplicated: Option<(ReplyIndex, SendTime)>,
    todo: &mut Vec<usize>,
) -> Result<Option<(Slot, WaitReason)>, Error> {
    let spec = split.head.spec;
    let mut obstacle = None;
    let mut changed = None;
    for (part, failure) in std::mem::take(&mut state.failures) {
        let keys = &state.keys[state.owners[part].1.clone()];
        todo.extend(keys);
        let wait_reason = match failure {
            PartFailure::Refused(error)
                if StepRefusal::of(&error) == Some(StepRefusal::Changed) =>
            {
                changed = Some(error);
                continue;
            }
            PartFailure::Refused(error) => return Err(error),
            PartFailure::NotRun(wait_reason) => wait_reason,
            PartFailure::Unknown { reason, .. } if !spec.is_write() => {
                WaitReason::Unreachable(reason)
            }
            PartFailure::Unknown { reason, may_fail_over } => {
                let Some((index, sent)) = deduplicated.filter(|_| may_fail_over) else {
                    return Err(outcome_unknown(&shared.node.network, spec, &reason));
                };
                shared.note_in_doubt(index, spec, sent, &reason);
                WaitReason::Unreachable(reason)
            }
        };
        obstacle = Some((split.slot(keys[0]), wait_reason));
    }
    changed.filter(|_| obstacle.is_none()).map_or(Ok(obstacle), Err)
}

/// What the frames of one attempt have besides their commands.
struct PartFrame<'a> {
    deadline: u64,
    /// The encoded request id, which keeps a retry from running twice. It is empty for a command on several slots.
    ids: &'a [u8],
    /// Returns the step for the part that goes over a link.
    step: &'a dyn Fn(&PeerLink) -> Option<Step>,
    window_bytes: u32,
    priority: ReplyPriority,
}

/// Begins an attempt to run a multi-key command for the keys in `todo`, which are sorted by their `owners`, and sends each other owner its
/// part. Returns the part that this node has to run, with its arguments.
fn send_parts(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    parts: &Rc<SplitParts>,
    (todo, owners): (Vec<usize>, Vec<(SlotOwner, Range<usize>)>),
    frame: &PartFrame<'_>,
) -> Option<(usize, OwnedArgs)> {
    let PartFrame { deadline, ids, window_bytes, priority, .. } = *frame;
    parts.is_repeatable.set(shared.retries_writes_on_silence() || !split.head.spec.is_write());
    let mut state = parts.state.borrow_mut();
    debug_assert_eq!(state.unfinished, 0, "a part of the previous attempt may still be answered");
    let now_ms = clock::boot_millis();
    let mut request = BytesMut::with_capacity(PART_BYTES);
    let mut local = None;
    let mut forwarded = 0;
    for (part, (owner, range)) in owners.iter().enumerate() {
        let keys = &todo[range.clone()];
        let wait_reason = match owner {
            SlotOwner::Missing => WaitReason::NoOwner,
            SlotOwner::Local => {
                local = Some((part, split.part(keys)));
                continue;
            }
            SlotOwner::Remote(route) => {
                request.clear();
                write_request(&mut request, split.part_args(keys));
                let handler = Rc::clone(parts) as Rc<dyn ResponseHandler>;
                let sent = route.owner.ask((handler, part), now_ms, deadline, |id, out| {
                    let budget_ms = deadline.saturating_sub(now_ms);
                    let step =
                        &(frame.step)(&route.owner).map(|it| it.encode()).unwrap_or_default();
                    let frame = single_command(shared, route, split.head, &request, ids);
                    ForwardRequest {
                        id,
                        step,
                        budget_ms,
                        window_bytes,
                        priority: (priority, 0),
                        ..frame
                    }
                    .encode(out);
                });
                let Err(error) = sent else {
                    forwarded += 1;
                    continue;
                };
                WaitReason::Unreachable(error.to_string())
            }
        };
        state.failures.push((part, PartFailure::NotRun(wait_reason)));
    }
    stats::add(&shared.node.stats.forwarded, forwarded as u64);
    state.unfinished = forwarded + usize::from(local.is_some());
    (state.keys, state.owners) = (todo, owners);
    local
}

/// Runs a command on this node, on a background thread if it is slow.
async fn run_local(shared: &ConnectionState, call: OwnedCall) -> Result<Completion, NotRun> {
    let call = OwnedCall { tracker_id: shared.tracker_id.get(), ..call };
    let node = &shared.node;
    let head = call.head;
    let mut reply = BytesMut::with_capacity(PART_BYTES);
    let slots = slots_of(head.spec, head.db, call.args.as_args());
    match run::execute_buffered(node, &call.call(), &slots, &mut reply, head.version) {
        Ok(executed) => Ok(executed
            .with_reply(reply)
            .pass(&node.pubsub, &node.network, head.spec.is_write())
            .await),
        Err(NotRun::NeedsOffload) => fetch_and_offload(node, call, slots, || u64::MAX).await,
        Err(reason) => Err(reason),
    }
}

/// Returns a frame with one command, whose id and time budget the caller still has to set.
fn single_command<'a>(
    shared: &ConnectionState,
    route: &Route<Rc<PeerLink>>,
    head: RequestHead,
    request: &'a [u8],
    ids: &'a [u8],
) -> ForwardRequest<'a> {
    ForwardRequest {
        id: 0,
        db: head.db,
        version: head.version,
        budget_ms: 0,
        window_bytes: UNLIMITED_WINDOW,
        priority: (ReplyPriority::Urgent, 0),
        topology: route.topology,
        count: 1,
        ids,
        step: &[],
        requests: request,
        tracker_id: shared.tracker_id.get(),
        duplicates: &[],
    }
}
