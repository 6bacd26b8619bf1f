//! Coordinates a write whose keys are in several slots, so that it takes effect in all of them or in none.
//! [`annulet_cluster::transaction`] describes the steps.
//!
//! Before the decision, every obstacle ends the attempt in the same way: it releases its locks, and the transaction waits without any.
//! After the decision, nothing can refuse the transaction.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::transaction::{CommitPhase, StepOutcome};
use annulet_cluster::view::View;
use annulet_commands::{EXEC_PARTS, Flags, Spec, TransactionPart};
use annulet_net::clock;
use annulet_resp::Error;
use annulet_resp::OwnedArgs;
use annulet_ring::Slot;
use annulet_store::{CommitAttempt, TransactionId};

use super::large_reply;
use super::merge::MergedReply;
use super::split::SplitRequest;
use crate::exec::call::RequestHead;
use crate::exec::call::outcome_unknown;
use crate::exec::step::{FinishAction, Step, StepRefusal, arrival_at};
use crate::exec::wait_reason::WaitReason;
use crate::peer::PeerResponse;
use crate::peer::steps::{DECISION_TRUSTED_MS, SentStep, StepSender};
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

/// One slow vote gives later transactions at most this many more milliseconds.
const VOTE_DELAY_MS_MAX: u64 = 1000;

/// Other nodes finish an attempt themselves when its votes have been due for this many milliseconds.
const PATIENCE_MS: u64 = 1000;

/// A batch may restart once for each this many commands. A shorter one is faster if its commands run one by one, and then locks nothing.
const COMMANDS_PER_RESTART: usize = 32;

/// The delays before RELEASE is repeated. After the last one, the owners of the intents are left to ask the anchor.
const RELEASE_PAUSES_MS: [u64; 3] = [2, 20, 200];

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
    /// The transaction has adjusted itself, and can try again at once.
    Adjusted,
}

/// One transaction, through all its attempts.
struct Transaction<'a, 'r> {
    shared: &'a ConnectionState,
    sender: StepSender<'a>,
    split: &'a SplitRequest<'a>,
    retry: &'a mut Retry<'r>,
    caller: CommitCaller,
    /// The slot of each key.
    slots: Vec<Slot>,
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

/// One attempt of a transaction.
struct Attempt {
    header: CommitAttempt,
    view: Arc<View>,
    /// The indices of the keys of each PREPARE, with those of this node first.
    prepared: Vec<Vec<usize>>,
    /// The indices of the keys of DECIDE.
    decided: Vec<usize>,
    /// The slots of `prepared` in ascending order. During APPLY, those that have not confirmed it.
    participants: Vec<Slot>,
    merged: MergedReply,
    report: CallReport,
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
    let request_bytes: usize = split.args.iter().map(<[u8]>::len).sum();
    shared.update_window();
    let mut transaction = Transaction {
        shared,
        sender: StepSender { node, worker: &shared.worker, tracker_id: shared.tracker_id.get() },
        split,
        retry,
        caller,
        slots: (0..split.keys()).map(|key| split.slot(key)).collect(),
        arrival: arrival_at(clock::unix_micros(), state.next_number()),
        vote_ms: VOTE_MS
            + state.vote_delay_ms.load(Relaxed)
            + (request_bytes / BYTES_PER_VOTE_MS) as u64,
        is_large: (request_bytes / BYTES_PER_VOTE_MS) as u64 > VOTE_MS,
        reply_bytes_max: match caller {
            CommitCaller::Client(_) => shared.frame_window(shared.waiting()).into(),
            CommitCaller::Batch => shared.frame_window(1).into(),
            CommitCaller::Barrier(bytes_max) => bytes_max,
        },
        is_direct: !node.durability.replication.is_enabled() && node.durability.log().is_none(),
        has_waited: false,
    };
    let mut _room: Option<ReplyCharge> = None;
    let mut restarts = 0;
    loop {
        let mut attempt = transaction.plan();
        match transaction.run_attempt(&mut attempt).await? {
            None => {
                stats::add(&state.commits, 1);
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
                transaction.wait_for(keys, reason).await?;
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
                    return Err(
                        WaitReason::UnreadReplies.error(&node.network, attempt.header.anchor)
                    );
                }
                transaction.reply_bytes_max = u64::MAX;
                transaction.retry.renew();
            }
            Some(Obstacle::Adjusted) => transaction.retry.renew(),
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

impl Transaction<'_, '_> {
    /// Chooses the anchor, and groups the keys by their owners in the current topology.
    fn plan(&self) -> Attempt {
        let node = &self.shared.node;
        let view = node.topology.view();
        let is_local = |slot: &Slot| !node.topology.is_remote(*slot);
        // A local anchor saves a round trip, and depends on no other node.
        let anchor = node.slots.transactions.hottest(&self.slots);
        let anchor = anchor.or_else(|| self.slots.iter().copied().find(is_local));
        let anchor = anchor.unwrap_or(self.slots[0]);
        let (decided, others): (Vec<_>, Vec<_>) = (0..self.slots.len()).partition(|&key| {
            let slot = self.slots[key];
            slot == anchor || self.is_direct && view.owner_index(slot) == view.owner_index(anchor)
        });
        let mut participants: Vec<_> = others.iter().map(|&key| self.slots[key]).collect();
        participants.sort_unstable();
        participants.dedup();
        let mut prepared = self.by_owner(&view, others);
        // A local step begins only when it is awaited, so it must not wait behind another node.
        prepared.sort_by_key(|keys| !is_local(&self.slots[keys[0]]));
        let header = CommitAttempt {
            id: TransactionId {
                origin: node.topology.me().inc.0 as u64,
                number: node.slots.transactions.next_number(),
            },
            topology: view.version(),
            arrival: self.arrival,
            anchor,
            patience_ms: self.vote_ms + PATIENCE_MS,
        };
        let merged = MergedReply::new(&self.split.head.spec.run, self.slots.len());
        Attempt {
            header,
            view,
            prepared,
            decided,
            participants,
            merged,
            report: CallReport::default(),
        }
    }

    /// Groups keys by their owners. The keys of one owner keep their order.
    fn by_owner(&self, view: &View, mut keys: Vec<usize>) -> Vec<Vec<usize>> {
        let owner = |key: &usize| *view.owner_index(self.slots[*key]);
        keys.sort_by_cached_key(owner);
        keys.chunk_by(|a, b| owner(a) == owner(b)).map(<[usize]>::to_vec).collect()
    }

    fn send(&self, view: &View, keys: &[usize], step: Step, wait_ms: u64) -> SentStep {
        let args = self.split.part_args(keys);
        self.sender.send((view, self.slots[keys[0]]), (self.split.head, step), args, wait_ms)
    }

    /// Runs an attempt to its end. Returns `None` if it has committed.
    ///
    /// # Errors
    /// `-INDETERMINATE`, or the error of a transaction that has timed out before the attempt.
    async fn run_attempt(&mut self, attempt: &mut Attempt) -> Result<Option<Obstacle>, Error> {
        let is_overdue =
            |keys: &&Vec<usize>| self.sender.is_overdue(&attempt.view, self.slots[keys[0]]);
        let overdue = attempt.prepared.iter().chain([&attempt.decided]).find(is_overdue);
        // Otherwise a node that hangs would make each new transaction lock its keys on all other nodes.
        if let Some(keys) = overdue
            && !std::mem::replace(&mut self.has_waited, true)
        {
            let reason = (self.caller == CommitCaller::Batch).then_some(WaitReason::Overloaded);
            return Ok(Some(Obstacle::Blocked(keys.clone(), reason)));
        }
        if !attempt.prepared.is_empty() {
            self.ask_owners(attempt).await?;
        }
        let began_ms = clock::boot_millis();
        let mut phase = CommitPhase::Preparing;
        let mut obstacle = None;
        let mut has_reply = true;
        loop {
            let outcome = match phase {
                CommitPhase::Preparing | CommitPhase::Deciding => {
                    let ended = match phase {
                        CommitPhase::Preparing => self.prepare(attempt).await,
                        _ => self.decide(attempt).await,
                    };
                    let outcome = ended.as_ref().err().map_or(StepOutcome::Accepted, |it| it.0);
                    obstacle = ended.err().map(|it| it.1);
                    outcome
                }
                CommitPhase::Asking => match self.sender.ask(&attempt.header).await {
                    Ok(Some(decision)) => {
                        has_reply = attempt.merged.add(&attempt.decided, &decision.reply).is_ok();
                        StepOutcome::Accepted
                    }
                    Ok(None)
                        if self.may_have_lost(attempt, [attempt.header.anchor])
                            || clock::boot_millis() >= began_ms + DECISION_TRUSTED_MS =>
                    {
                        self.release(attempt);
                        return Err(self.unknown(
                            "its answer was lost, and the owner of its slot has no record of it",
                        ));
                    }
                    Ok(None) => StepOutcome::Refused,
                    Err(reason) => self.back_off(attempt.header.anchor, &reason).await?,
                },
                CommitPhase::Applying => {
                    let slots = &mut attempt.participants;
                    match self.sender.finish(FinishAction::Apply, &attempt.header, slots).await {
                        Ok(()) => StepOutcome::Accepted,
                        Err((slot, reason)) => self.back_off(slot, &reason).await?,
                    }
                }
                CommitPhase::Releasing => {
                    self.release(attempt);
                    StepOutcome::Accepted
                }
                CommitPhase::Aborted => return Ok(obstacle.or(Some(Obstacle::Adjusted))),
                CommitPhase::Committed => {
                    self.sender.forget(&attempt.header);
                    return match has_reply {
                        // A slot confirms APPLY also if it has lost its intent, or has released it because the decision was lost.
                        _ if self.may_have_lost(attempt, self.slots.iter().copied()) => {
                            Err(self.unknown("a node has failed, and may have lost its part"))
                        }
                        true => Ok(None),
                        false => {
                            Err(self.unknown("its answer was lost, and was too long to store"))
                        }
                    };
                }
            };
            phase = match phase.after(outcome) {
                CommitPhase::Asking if mutant::is(Mutant::M102) => CommitPhase::Releasing,
                next => next,
            };
        }
    }

    /// Waits for an answer from each owner that would keep other nodes' keys locked for long if it hung.
    ///
    /// Those are a quiet anchor, because nobody could tell whether it has decided, and all owners of a large request.
    async fn ask_owners(&mut self, attempt: &Attempt) -> Result<(), Error> {
        let voters = if self.is_large { &attempt.prepared[..] } else { &[] };
        for keys in voters.iter().chain([&attempt.decided]) {
            if self.is_large || self.sender.is_quiet(&attempt.view, self.slots[keys[0]]) {
                let shortest = keys.iter().copied().min_by_key(|key| self.split.key_bytes(*key));
                self.wait_for(Vec::from_iter(shortest), None).await?;
            }
        }
        Ok(())
    }

    /// Sends PREPARE to all participants, and waits for all their answers. If they are late, the attempt releases its locks meanwhile.
    async fn prepare(&mut self, attempt: &mut Attempt) -> Result<(), (StepOutcome, Obstacle)> {
        if attempt.prepared.is_empty() {
            return Ok(());
        }
        let step = Step::Prepare { attempt: attempt.header, reply_bytes_max: self.reply_bytes_max };
        let send =
            |keys: &Vec<usize>| self.send(&attempt.view, keys, step.clone(), self.vote_ms / 2);
        let sent: Vec<_> = attempt.prepared.iter().map(send).collect();
        let sender = self.sender;
        let mut votes = pin!(async {
            let mut votes = Vec::with_capacity(sent.len());
            for step in sent {
                votes.push(sender.outcome(step).await);
            }
            votes
        });
        let began_ms = clock::boot_millis();
        let in_time = tokio::time::timeout(Duration::from_millis(self.vote_ms), &mut votes).await;
        let is_late = in_time.is_err();
        let votes = match in_time {
            Ok(votes) => votes,
            Err(_) => {
                self.release(attempt);
                votes.await
            }
        };
        for (index, vote) in votes.into_iter().enumerate() {
            let Attempt { prepared, merged, report, .. } = attempt;
            self.accept(vote, &prepared[index], merged, report)?;
        }
        if is_late {
            // Nothing was wrong but the time.
            self.vote_ms = 2 * (clock::boot_millis() - began_ms).max(self.vote_ms);
            let state = &self.shared.node.slots.transactions;
            state.vote_delay_ms.fetch_max(self.vote_ms.min(VOTE_DELAY_MS_MAX), Relaxed);
            return Err((StepOutcome::Refused, Obstacle::Adjusted));
        }
        Ok(())
    }

    async fn decide(&mut self, attempt: &mut Attempt) -> Result<(), (StepOutcome, Obstacle)> {
        let Attempt { header, view, decided, participants, merged, report, .. } = attempt;
        let step = Step::Decide {
            attempt: *header,
            reply_bytes_max: self.reply_bytes_max,
            participants: participants.clone(),
        };
        let response = self.sender.outcome(self.send(view, decided, step, self.vote_ms / 2)).await;
        // From here on the transaction may have committed, and that deserves the whole timeout.
        if !matches!(response, PeerResponse::NotRun(_) | PeerResponse::Reply(_)) {
            self.retry.renew();
        }
        self.accept(response, decided, merged, report)?;
        self.retry.renew();
        Ok(())
    }

    /// Merges the answer to PREPARE or DECIDE for some `keys`, or returns why it ends the attempt.
    fn accept(
        &mut self,
        response: PeerResponse,
        keys: &[usize],
        merged: &mut MergedReply,
        report: &mut CallReport,
    ) -> Result<(), (StepOutcome, Obstacle)> {
        let blocked = |reason| Obstacle::Blocked(keys.to_vec(), reason);
        let unknown =
            |reason| (StepOutcome::Unknown, blocked(Some(WaitReason::Unreachable(reason))));
        let done = match response {
            PeerResponse::Reply(done) => done,
            PeerResponse::NotRun(reason) => {
                return Err((StepOutcome::Refused, blocked(Some(reason))));
            }
            PeerResponse::Unknown { reason, .. } => return Err(unknown(reason)),
            PeerResponse::Answer(_) => return Err(unknown("unexpected response".to_owned())),
        };
        let obstacle = match merged.add(keys, &done.reply) {
            Ok(()) if matches!(merged, MergedReply::Aborted) => {
                Obstacle::Final(Ok(MergedReply::Aborted))
            }
            Ok(()) => {
                report.merge(done.report);
                return Ok(());
            }
            // The reply gate has failed.
            Err(Error::Indeterminate { reason }) => return Err(unknown(reason)),
            Err(error) => match StepRefusal::of(&error) {
                None => Obstacle::Final(Err(error)),
                Some(StepRefusal::Conflict(slot)) => {
                    self.shared.node.slots.transactions.note_conflict(slot);
                    let keys = keys.iter().copied().filter(|key| self.slots[*key] == slot);
                    Obstacle::Blocked(keys.collect(), None)
                }
                Some(StepRefusal::Denied | StepRefusal::Changed) => {
                    blocked(Some(WaitReason::Unavailable))
                }
                Some(StepRefusal::TooLarge(bytes)) => Obstacle::TooLarge(bytes as usize),
                Some(StepRefusal::NeedsIntents) => {
                    self.is_direct = false;
                    Obstacle::Adjusted
                }
            },
        };
        Err((StepOutcome::Refused, obstacle))
    }

    /// Sends RELEASE in a task of its own, so that the transaction waits for no slow owner.
    fn release(&self, attempt: &Attempt) {
        let mut slots = attempt.participants.clone();
        // DECIDE may have places in the queues of its slots.
        slots.extend(attempt.decided.iter().map(|key| self.slots[*key]));
        slots.sort_unstable();
        slots.dedup();
        let node = Arc::clone(&self.shared.node);
        let worker = Rc::clone(&self.shared.worker);
        let header = attempt.header;
        tokio::task::spawn_local(async move {
            let sender = StepSender { node: &node, worker: &worker, tracker_id: 0 };
            let mut pauses = RELEASE_PAUSES_MS.into_iter();
            while sender.finish(FinishAction::Release, &header, &mut slots).await.is_err()
                && let Some(pause_ms) = pauses.next()
            {
                tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            }
        });
    }

    /// Waits without any lock until the owners of some keys could run them. With a `reason`, it backs off first.
    ///
    /// # Errors
    /// The error for the client, if the transaction has timed out.
    async fn wait_for(
        &mut self,
        keys: Vec<usize>,
        mut reason: Option<WaitReason>,
    ) -> Result<(), Error> {
        self.has_waited = true;
        let Some(mut slot) = keys.first().map(|key| self.slots[*key]) else { return Ok(()) };
        let wait_ms = self.shared.node.settings.initial.forward_timeout_ms / 4;
        loop {
            if let Some(reason) = reason.take() {
                if self.caller == CommitCaller::Batch {
                    return Err(reason.error(&self.shared.node.network, slot));
                }
                self.retry.wait(slot, &reason).await?;
            }
            let view = self.shared.node.topology.view();
            for keys in self.by_owner(&view, keys.clone()) {
                let sent = self.send(&view, &keys, Step::Await { arrival: self.arrival }, wait_ms);
                reason = match self.sender.outcome(sent).await {
                    // The next attempt gets an error again if it still holds.
                    PeerResponse::Reply(_) | PeerResponse::Answer(_) => continue,
                    PeerResponse::NotRun(reason) => Some(reason),
                    PeerResponse::Unknown { reason, .. } => Some(WaitReason::Unreachable(reason)),
                };
                slot = self.slots[keys[0]];
                break;
            }
            if reason.is_none() {
                return Ok(());
            }
        }
    }

    /// Waits before ASK or APPLY is repeated.
    ///
    /// # Errors
    /// `-INDETERMINATE` at the deadline. The owners of the records finish the attempt then.
    async fn back_off(&mut self, slot: Slot, reason: &WaitReason) -> Result<StepOutcome, Error> {
        match self.retry.wait(slot, reason).await {
            Ok(()) => Ok(StepOutcome::Unknown),
            Err(_) => Err(self.unknown(&format!("the owner of slot {slot} has not confirmed it"))),
        }
    }

    /// Returns whether one of `slots` may have lost confirmed records since an attempt began. That is so if it has started again empty, or
    /// has failed over to an asynchronous replica.
    fn may_have_lost(&self, attempt: &Attempt, slots: impl IntoIterator<Item = Slot>) -> bool {
        let node = &self.shared.node;
        let view = node.topology.view();
        view.version() != attempt.view.version()
            && slots.into_iter().any(|slot| {
                let epoch = attempt.view.epoch(slot);
                view.began(slot) > epoch
                    || view.has_failed_since(slot, epoch)
                        && node.durability.replication.may_lose_writes_in_failover()
                        && !(view.policy().is_sync() && attempt.view.policy().is_sync())
            })
    }

    fn unknown(&self, reason: &str) -> Error {
        outcome_unknown(&self.shared.node.network, self.split.head.spec, reason)
    }
}
