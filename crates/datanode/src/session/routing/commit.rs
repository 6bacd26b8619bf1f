//! Coordinates a write whose keys are in several slots, so that it takes effect in all of them or in none.
//! [`annulet_cluster::transaction`] describes the steps.
//!
//! Before the decision, every obstacle ends the attempt in the same way: it releases its locks, and the transaction waits without any.
//! After the decision, nothing can refuse the transaction.

mod attempt;
pub(crate) mod interactive;

use std::cell::RefCell;
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::{COMMIT_STEP, EXEC_PARTS, Flags, Spec, TransactionPart};
use annulet_net::clock;
use annulet_resp::Error;
use annulet_resp::OwnedArgs;
use annulet_ring::Slot;

use super::large_reply;
use super::merge::MergedReply;
use super::split::SplitRequest;
use crate::exec::call::RequestHead;
use crate::exec::call::outcome_unknown;
use crate::exec::step::{StepRefusal, arrival_at};
use crate::exec::wait_reason::WaitReason;
use crate::peer::steps::StepSender;
use crate::session::connection::replies::ReplyIndex;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;
use crate::state::clients::reply_room::ReplyCharge;
use crate::state::stats::{self, CallReport};
use crate::util::encode;

/// An attempt that lacks a vote after this many milliseconds releases its locks. Large requests and slow nodes get more time.
/// PREPARE and DECIDE may wait for their slots and keys for half of that time.
const VOTE_MS: u64 = 100;

/// A request gets one more millisecond for its votes for each this many bytes.
const BYTES_PER_VOTE_MS: usize = 1000;

/// A batch may restart once for each this many commands. A shorter one is faster if its commands run one by one, and then locks nothing.
const COMMANDS_PER_RESTART: usize = 32;

pub(super) static EXEC: Spec = EXEC_PARTS;

/// What a transaction is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitCaller {
    /// The request whose reply has this index. A large reply waits until the client is ready for it.
    Client(ReplyIndex),
    /// One step of a barrier command. It fails with [`StepRefusal::TooLarge`] if the reply of an owner exceeds this many bytes.
    Barrier(u64),
    /// A batch of pipelined commands. It fails instead of waiting for long, because its commands can also run one by one.
    Batch,
}

/// Why an attempt has ended without an effect.
enum Obstacle {
    /// The transaction is over, and this is its outcome: an error, or a changed watched key.
    Final(Result<MergedReply, Error>),
    /// The owner of these keys has to be ready before the next attempt. A reason means that the transaction backs off first.
    Blocked(Vec<usize>, Option<WaitReason>),
    /// A reply needs room for this many bytes.
    TooLarge(usize),
    /// Something that an interactive transaction has seen has expired since.
    Expired,
    /// The transaction has adjusted itself, and can try again at once.
    Adjusted,
}

/// The request of a step, which is divided among the owners of its keys.
struct Parts<'a> {
    split: &'a SplitRequest<'a>,
    /// The slot of each key. The commit of an interactive transaction has its workspaces in place of keys.
    slots: Vec<Slot>,
}

impl<'a> Parts<'a> {
    fn of(split: &'a SplitRequest<'a>) -> Self {
        Self { split, slots: (0..split.keys()).map(|key| split.slot(key)).collect() }
    }

    fn are_workspaces(&self) -> bool {
        std::ptr::eq(self.split.head.spec, &COMMIT_STEP)
    }
}

/// One transaction, through all its attempts.
struct Transaction<'a, 'r> {
    shared: &'a ConnectionState,
    sender: StepSender<'a>,
    retry: &'a mut Retry<'r>,
    caller: CommitCaller,
    arrival: u64,
    vote_ms: u64,
    /// Whether the size of the request has doubled the time for its votes.
    is_large: bool,
    /// The limit for the reply to each step.
    reply_bytes_max: u64,
    /// Whether DECIDE runs all commands of the anchor's owner. That is atomic only if their slots have no change records.
    is_direct: bool,
    /// Whether the transaction has waited for an owner. It then no longer avoids one that is overdue.
    has_waited: bool,
}

impl<'a, 'r> Transaction<'a, 'r> {
    fn new(shared: &'a ConnectionState, retry: &'a mut Retry<'r>, caller: CommitCaller) -> Self {
        let node = &shared.node;
        let state = &node.slots.transactions;
        shared.update_window();
        Self {
            shared,
            sender: StepSender {
                node,
                worker: &shared.worker,
                tracker_id: shared.tracker_id.get(),
            },
            retry,
            caller,
            arrival: arrival_at(clock::unix_micros(), state.next_number()),
            vote_ms: VOTE_MS + state.vote_delay_ms.load(Relaxed),
            is_large: false,
            reply_bytes_max: match caller {
                CommitCaller::Client(_) => shared.frame_window(shared.waiting()).into(),
                CommitCaller::Batch => shared.frame_window(1).into(),
                CommitCaller::Barrier(bytes_max) => bytes_max,
            },
            is_direct: !node.durability.replication.is_enabled() && node.durability.log().is_none(),
            has_waited: false,
        }
    }

    /// Gives the votes the time that requests of this many bytes need.
    fn allow_for(&mut self, request_bytes: usize) {
        let extra_ms = (request_bytes / BYTES_PER_VOTE_MS) as u64;
        self.vote_ms = self.vote_ms.max(VOTE_MS + extra_ms);
        self.is_large = extra_ms > VOTE_MS;
    }
}

/// Runs a write as one transaction, and returns its merged reply. The statistics of its last attempt are added to `report`.
///
/// # Errors
/// `-INDETERMINATE` if the transaction may have committed. After any other error it has had no effect.
pub(super) async fn run(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    report: &RefCell<CallReport>,
    retry: &mut Retry<'_>,
    caller: CommitCaller,
) -> Result<MergedReply, Error> {
    let node = &shared.node;
    let state = &node.slots.transactions;
    let parts = &Parts::of(split);
    let mut transaction = Transaction::new(shared, retry, caller);
    transaction.allow_for(split.args.iter().map(<[u8]>::len).sum());
    let mut _room: Option<ReplyCharge> = None;
    let mut restarts = 0;
    loop {
        let mut attempt = transaction.plan(parts, transaction.begin(), parts.slots.len());
        match transaction.run_attempt(&mut attempt).await? {
            None => {
                stats::add(&state.commits, 1);
                if caller != CommitCaller::Batch
                    && split.head.spec.flags.contains(Flags::TRANSACTION_PARTS)
                {
                    node.stats.group_samples.add_step(
                        split.head.spec,
                        split.head.db,
                        split.args,
                        &[],
                    );
                }
                report.borrow_mut().merge(attempt.report);
                return Ok(attempt.merged);
            }
            Some(Obstacle::Final(outcome)) => return outcome,
            Some(Obstacle::Blocked(keys, reason)) => {
                restarts += 1;
                let gives_up =
                    caller == CommitCaller::Batch && restarts * COMMANDS_PER_RESTART > split.keys();
                let is_queued = reason.is_none();
                let reason = reason.or(gives_up.then_some(WaitReason::Overloaded));
                transaction.wait_for(parts, keys, reason).await?;
                // A queue that moves is progress. An owner that answers only AWAIT is none.
                if is_queued {
                    transaction.retry.renew();
                }
            }
            Some(Obstacle::TooLarge(bytes)) if matches!(caller, CommitCaller::Barrier(_)) => {
                return Err(StepRefusal::TooLarge(bytes as u64).into());
            }
            Some(Obstacle::TooLarge(bytes)) => {
                if let CommitCaller::Client(index) = caller {
                    _room = large_reply::take_room(shared, index, bytes).await;
                }
                // If the client has gone, what the transaction pops would be lost.
                if caller == CommitCaller::Batch || shared.is_abandoned() {
                    return Err(WaitReason::UnreadReplies.error(&node.network, parts.slots[0]));
                }
                transaction.reply_bytes_max = u64::MAX;
                transaction.retry.renew();
            }
            Some(Obstacle::Adjusted | Obstacle::Expired) => transaction.retry.renew(),
        }
        stats::add(&state.restarts, 1);
    }
}

/// Runs a client's read under shared key locks, as a transaction without effects. Its intents make sure that no lock is lost meanwhile.
///
/// # Errors
/// Why the read has failed.
pub(super) async fn read(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    report: &RefCell<CallReport>,
    retry: &mut Retry<'_>,
    caller: CommitCaller,
) -> Result<MergedReply, Error> {
    let spec = split.head.spec;
    let has_parts = spec.flags.contains(Flags::TRANSACTION_PARTS);
    let mut args = OwnedArgs::from_iter([EXEC.name]);
    if has_parts {
        split.args.iter().skip(1).for_each(|arg| args.push(arg));
    } else {
        for key in 0..split.keys() {
            args.push(split.key(key));
            let request = encode::request(split.part(&[key]).as_args());
            args.push(&TransactionPart::Continuation(&request).encode());
        }
    }
    let exec =
        SplitRequest { head: RequestHead { spec: &EXEC, ..split.head }, args: args.as_args() };
    let replies = run(shared, &exec, report, retry, caller).await.map_err(|error| match error {
        Error::Indeterminate { .. } => {
            outcome_unknown(&shared.node.network, spec, "the read was not confirmed")
        }
        error => error,
    })?;
    if has_parts {
        return Ok(replies);
    }
    let mut merged = MergedReply::new(&spec.run, split.keys());
    replies.elements().enumerate().try_for_each(|(key, reply)| merged.add(&[key], reply))?;
    Ok(merged)
}
