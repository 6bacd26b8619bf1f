//! Runs a command whose keys have several owners. It is split into one part per owner, the parts run concurrently, and their
//! replies are merged.
//!
//! Each owner runs its part atomically. A command whose slots are all on one node is therefore atomic, unless it is so large
//! that it runs in [chunks](super::chunked).

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use annulet_commands::Keys;
use annulet_net::clock;
use annulet_resp::{Args, Error, OwnedArgs, Progress, Reply, RequestParser, write_request};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::merge::MergedReply;
use super::owners::{OwnerGroups, by_owner};
use crate::exec::call::{NotRun, OwnedCall, RequestHead, outcome_unknown, slots_of};
use crate::exec::run;
use crate::peer::scripts::fetch_and_offload;
use crate::peer::wire::{ForwardRequest, LIMITS};
use crate::peer::{PeerLink, PeerResponse, PendingResponse, exchange};
use crate::session::barrier::BarrierCommand;
use crate::session::connection::failover::InDoubtRequest;
use crate::session::connection::frame::Route;
use crate::session::connection::order::PendingCommand;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::{ConnectionState, is_rejection};
use crate::session::retry::{Retry, WaitReason};
use crate::state::stats;
use crate::state::stats::{CallReport, Completion};

/// A subset of a command's keys, given as indices: 0 is the command's first key, 1 its second key, and so on.
type KeyIndices = Vec<usize>;

/// Starts a task that runs a command whose keys are in several slots, and stores its reply. All earlier commands of the connection on
/// those slots must have finished.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, command: Rc<PendingCommand>) {
    let shared = Rc::clone(shared);
    tokio::task::spawn_local(async move {
        let mut parser = RequestParser::new(LIMITS);
        if let Ok(Progress::Request { .. }) = parser.parse(&command.request) {
            let args = parser.args(&command.request);
            run(&shared, &command, args).await;
        }
        shared.release(&command);
    });
}

/// A multi-key request, such as MGET, that can be split into one smaller request for each node that owns some of its keys.
pub(crate) struct SplitRequest<'a> {
    pub(crate) head: RequestHead,
    pub(crate) args: Args<'a>,
}

async fn run(shared: &ConnectionState, command: &PendingCommand, args: Args<'_>) {
    let split = SplitRequest { head: command.head, args };
    let report = RefCell::default();
    let mut retry = Retry::new(&shared.node);
    retry.deadline = command.deadline.get();
    let merged = run_parts_until(shared, &split, 0..split.keys(), &report, retry, None).await;
    let mut report: CallReport = report.into_inner();
    let mut out = BytesMut::new();
    match merged {
        Ok(merged) => merged.write(&mut Reply::new(&mut out, command.head.version)),
        Err(error) => {
            report.is_rejected |= is_rejection(&error);
            return shared.answer(
                command,
                &report,
                &crate::session::connection::state::encode(&error),
            );
        }
    }
    shared.answer(command, &report, &out);
    let now = clock::boot_millis();
    let timeout_ms = shared.node.settings.initial.forward_timeout_ms;
    if now + timeout_ms / 2 >= command.deadline.get() {
        // The time for which the command has waited does not count for those behind it.
        shared.order.borrow_mut().extend(command, now + timeout_ms);
    }
}

/// Runs a multi-key command for a range of its keys, and returns the merged result. Each node that owns some of those keys runs its
/// part, concurrently with the others. The statistics of the parts are added to `report`.
pub(crate) async fn run_parts(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    keys: Range<usize>,
    report: &RefCell<CallReport>,
) -> Result<MergedReply, Error> {
    run_parts_until(shared, split, keys, report, Retry::new(&shared.node), None).await
}

/// Runs a command whose keys are all in one slot, such as a whole transaction, on the node that owns the slot. If that node
/// [fails](crate::session::connection::failover), the command is retried on the new owner where possible, but never runs twice.
pub(crate) async fn run_in_one_slot(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    command: &BarrierCommand,
) -> Result<MergedReply, Error> {
    let keys = 0..split.keys();
    let retry = Retry::new(&shared.node);
    run_parts_until(shared, split, keys, &command.report, retry, Some(command.reply_index)).await
}

async fn run_parts_until(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    keys: Range<usize>,
    report: &RefCell<CallReport>,
    mut retry: Retry<'_>,
    retry_as: Option<ReplyIndex>,
) -> Result<MergedReply, Error> {
    let mut merged = MergedReply::new(&split.head.spec.run, keys.clone());
    let mut todo: KeyIndices = keys.clone().collect();
    loop {
        if let Some(reason) = retry_as.and_then(|_| shared.pending_failover_reason(split.slot(0))) {
            retry.wait(split.slot(0), &WaitReason::Unreachable(reason)).await?;
            continue;
        }
        let SplitAttempt { left, waiting_key, wait_reason, replies } =
            round(shared, split, &todo, retry.deadline, retry_as).await?;
        todo = left;
        // The error reply of an owner, such as `-OOM`.
        let mut refusal = None;
        for (keys, done) in replies {
            report.borrow_mut().merge(done.report);
            if let Err(error) = merged.add(&keys, &done.reply) {
                todo.extend(keys);
                refusal.get_or_insert(error);
            }
        }
        todo.sort_unstable();
        let Some(&first) = todo.first() else { return Ok(merged) };
        let outcome = match refusal {
            Some(error) => Err(error),
            None => retry.wait(split.slot(waiting_key.unwrap_or(first)), &wait_reason).await,
        };
        outcome.map_err(|error| split.failure(keys.end - todo.len(), error))?;
    }
}

/// The outcome of one attempt to run a multi-key command on the nodes that own its remaining keys.
struct SplitAttempt {
    /// The keys for which the command has not run yet.
    left: KeyIndices,
    /// The index of a key in `left` that could not be processed because of `wait_reason`. It is `None` if `left` is empty.
    waiting_key: Option<usize>,
    wait_reason: WaitReason,
    replies: Vec<(KeyIndices, Completion)>,
}

/// Tries a multi-key command once for all keys in `todo`, and waits for the responses of the nodes that own those keys.
///
/// If `retry_as` is `None`, a write whose response is lost fails. Otherwise the write may be retried after a failover, and `retry_as`
/// (the position of its reply) identifies the retry.
async fn round(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    todo: &[usize],
    deadline: u64,
    retry_as: Option<ReplyIndex>,
) -> Result<SplitAttempt, Error> {
    let spec = split.head.spec;
    let keys = todo.iter().map(|&key| (split.slot(key), key));
    let OwnerGroups { local, remote, unreachable: mut left } =
        by_owner::<KeyIndices, usize>(shared, keys);
    let mut wait_reason = WaitReason::NoOwner;
    let mut sent = Vec::new();
    let mut replies = Vec::new();
    let retryable = retry_as.and_then(|index| Some((index, shared.retryable_send_time()?)));
    let ids = retryable
        .map(|(index, sent)| shared.encode_ids(sent, std::iter::once(index)))
        .unwrap_or_default();
    shared.debug_assert_retries_have_ids(retry_as, &ids);
    for (route, keys) in remote {
        let owner = Rc::clone(&route.owner);
        sent.push((
            send(shared, route, split.head, deadline, split.part(&keys).as_args(), &ids),
            owner,
            keys,
        ));
    }
    if !local.is_empty() {
        let dedup = retry_as.and_then(|index| shared.local_retry(index)).map(Box::new);
        match run_local(
            shared,
            OwnedCall { dedup, ..OwnedCall::new(split.head, split.part(&local)) },
        )
        .await
        {
            Ok(reply) => replies.push((local, reply)),
            Err(reason) => {
                left.extend(local);
                wait_reason = reason.into();
            }
        }
    }
    for (answer, owner, keys) in sent {
        match answer.response().await {
            PeerResponse::Reply(reply) => replies.push((keys, reply)),
            PeerResponse::NotOwner | PeerResponse::Answer(..) => {
                left.extend(keys);
                wait_reason = WaitReason::Unavailable;
            }
            PeerResponse::Unknown { reason, may_fail_over, .. } if spec.is_write() => {
                let Some((index, sent)) = retryable.filter(|_| may_fail_over) else {
                    return Err(outcome_unknown(&shared.node.network, spec, &reason));
                };
                let slot = split.slot(0);
                let owner = owner.peer().clone();
                wait_reason = WaitReason::Unreachable(reason.clone());
                shared.note_in_doubt(index, InDoubtRequest { spec, slot, owner, sent, reason });
                left.extend(keys);
            }
            PeerResponse::Stalled(stall) => {
                left.extend(keys);
                wait_reason = WaitReason::StalledAtOwner(stall);
            }
            PeerResponse::Overloaded => {
                left.extend(keys);
                wait_reason = WaitReason::Overloaded;
            }
            PeerResponse::Unsent(reason) | PeerResponse::Unknown { reason, .. } => {
                left.extend(keys);
                wait_reason = WaitReason::Unreachable(reason);
            }
        }
    }
    // The keys and their reason were added together.
    let waiting_key = left.last().copied();
    Ok(SplitAttempt { left, waiting_key, wait_reason, replies })
}

/// Runs a command on this node, on a background thread if it is slow.
pub(crate) async fn run_local(
    shared: &ConnectionState,
    call: OwnedCall,
) -> Result<Completion, NotRun> {
    let call = OwnedCall { tracker_id: shared.tracker_id.get(), ..call };
    let node = &shared.node;
    let head = call.head;
    let mut reply = BytesMut::new();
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

/// Forwards one command to the node that owns its slots. `ids` is the encoded request id, which keeps a retry after a failover from
/// running twice. Pass an empty `ids` if the command will not be retried.
pub(crate) fn send(
    shared: &ConnectionState,
    route: Route<Rc<PeerLink>>,
    head: RequestHead,
    deadline: u64,
    args: Args<'_>,
    ids: &[u8],
) -> PendingResponse {
    let mut request = BytesMut::new();
    write_request(&mut request, args.iter());
    stats::add(&shared.node.stats.forwarded, 1);
    exchange(&route.owner, deadline, |id, out| {
        ForwardRequest {
            id,
            db: head.db,
            version: head.version,
            budget_ms: deadline.saturating_sub(clock::boot_millis()),
            topology: route.topology,
            count: 1,
            ids,
            requests: &request,
            tracker_id: shared.tracker_id.get(),
        }
        .encode(out);
    })
}

impl SplitRequest<'_> {
    /// Returns the error for a multi-key command that has succeeded for `ran` keys and failed with `error` for the others. A partly
    /// applied write gets `-INDETERMINATE`, because `error` alone would suggest that nothing was changed.
    fn failure(&self, ran: usize, error: Error) -> Error {
        if ran == 0 || !self.head.spec.is_write() {
            return error;
        }
        let keys = self.keys();
        let reason =
            format!("The command ran for {ran} of its {keys} keys; for the others: {error}");
        Error::Indeterminate { reason }
    }

    /// Returns the arguments of a smaller request: the command's name and only the keys with the given indices. For a command such as
    /// MSET, each key is followed by its value.
    pub(crate) fn part(&self, keys: &[usize]) -> OwnedArgs {
        let args = self.args;
        let (first, step) = key_layout(self.head.spec.keys);
        let kept = keys
            .iter()
            .flat_map(|key| (0..step).map(move |offset| args.at(first + key * step + offset)));
        std::iter::once(args.name()).chain(kept).collect()
    }

    /// Returns the number of keys in the request.
    pub(crate) fn keys(&self) -> usize {
        self.head.spec.keys.positions(self.args).len()
    }

    /// Returns the slot of the key with this index.
    pub(crate) fn slot(&self, key: usize) -> Slot {
        let (first, step) = key_layout(self.head.spec.keys);
        self.head.db.slot_of(self.args.at(first + key * step))
    }

    /// Returns the length of the key with this index, plus the length of its value if the request has one.
    pub(crate) fn key_bytes(&self, key: usize) -> usize {
        let (first, step) = key_layout(self.head.spec.keys);
        (first + key * step..first + (key + 1) * step).map(|at| self.args.at(at).len()).sum()
    }
}

const fn key_layout(keys: Keys) -> (usize, usize) {
    match keys {
        Keys::Every { first, step } => (first as usize, step as usize),
        // Only commands with keys at equal distances are split.
        _ => (1, 1),
    }
}
