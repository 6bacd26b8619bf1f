//! One attempt of a transaction: its steps from the first lock to the commit or the release.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::transaction::{CommitPhase, StepOutcome};
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_resp::Error;
use annulet_ring::Slot;
use annulet_store::{CommitAttempt, TransactionId};

use super::{CommitCaller, EXEC, Obstacle, Parts, Transaction};
use crate::exec::call::outcome_unknown;
use crate::exec::step::{FinishAction, Step, StepRefusal};
use crate::exec::wait_reason::WaitReason;
use crate::peer::PeerResponse;
use crate::peer::steps::{DECISION_TRUSTED_MS, SentStep, StepSender};
use crate::session::routing::merge::MergedReply;
use crate::session::routing::split::SplitRequest;
use crate::state::stats::CallReport;

/// One slow vote gives later transactions at most this many more milliseconds.
const VOTE_DELAY_MS_MAX: u64 = 1000;

/// Other nodes finish an attempt themselves when its votes have been due for this many milliseconds.
const PATIENCE_MS: u64 = 1000;

/// The delays before RELEASE is repeated. After the last one, the owners of the intents are left to ask the anchor.
const RELEASE_PAUSES_MS: [u64; 3] = [2, 20, 200];

/// One attempt of a transaction.
pub(super) struct Attempt<'p> {
    parts: &'p Parts<'p>,
    header: CommitAttempt,
    view: Arc<View>,
    /// The indices of the keys of each PREPARE, with those of this node first.
    prepared: Vec<Vec<usize>>,
    /// The indices of the keys of DECIDE.
    decided: Vec<usize>,
    /// The slots of `prepared` that may change, in ascending order. During APPLY, those that have not confirmed it.
    participants: Vec<Slot>,
    pub(super) merged: MergedReply,
    pub(super) report: CallReport,
}

impl Parts<'_> {
    /// Returns the slots of some keys, in ascending order.
    pub(super) fn slots_of(&self, keys: impl Iterator<Item = usize>) -> Vec<Slot> {
        let mut slots: Vec<_> = keys.map(|key| self.slots[key]).collect();
        slots.sort_unstable();
        slots.dedup();
        slots
    }

    /// Returns the slots in which an attempt may have a lock or a place in the queue.
    fn all_slots(&self) -> Vec<Slot> {
        self.slots_of(0..self.slots.len())
    }

    /// Returns the workspaces for which some keys stand. Real keys stand for none.
    fn workspaces(&self, keys: &[usize]) -> Vec<Slot> {
        self.slots_of(keys.iter().copied().take_while(|_| self.are_workspaces()))
    }

    /// Groups keys by their owners. The keys of one owner keep their order.
    fn by_owner(&self, view: &View, mut keys: Vec<usize>) -> Vec<Vec<usize>> {
        let owner = |key: &usize| *view.owner_index(self.slots[*key]);
        keys.sort_by_cached_key(owner);
        keys.chunk_by(|a, b| owner(a) == owner(b)).map(<[usize]>::to_vec).collect()
    }
}

/// Sends RELEASE to `slots`, which are in ascending order. That has a task of its own, so that the transaction waits for no slow owner.
pub(super) fn release(sender: StepSender<'_>, attempt: CommitAttempt, mut slots: Vec<Slot>) {
    if slots.is_empty() {
        return;
    }
    let node = Arc::clone(sender.node);
    let worker = Rc::clone(sender.worker);
    tokio::task::spawn_local(async move {
        let sender = StepSender { node: &node, worker: &worker, tracker_id: 0 };
        let mut pauses = RELEASE_PAUSES_MS.into_iter();
        while sender.finish(FinishAction::Release, &attempt, &mut slots).await.is_err()
            && let Some(pause_ms) = pauses.next()
        {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        }
    });
}

impl Transaction<'_, '_> {
    /// Begins an attempt in the current topology. Its anchor is not chosen yet.
    pub(super) fn begin(&self) -> (CommitAttempt, Arc<View>) {
        let node = &self.shared.node;
        let view = node.topology.view();
        let id = TransactionId {
            origin: node.topology.me().inc.0 as u64,
            number: node.slots.transactions.next_number(),
        };
        let header = CommitAttempt {
            id,
            topology: view.version(),
            arrival: self.arrival,
            anchor: Slot::FIRST,
            patience_ms: 0,
            is_move: false,
        };
        (header, view)
    }

    /// Groups the keys by their owners. The first `written` keys may change, and one of their slots becomes the anchor. Without such a key,
    /// the attempt has no DECIDE. The destination of a move is its first key.
    pub(super) fn plan<'p>(
        &self,
        parts: &'p Parts<'p>,
        (header, view): (CommitAttempt, Arc<View>),
        written: usize,
    ) -> Attempt<'p> {
        let node = &self.shared.node;
        let slots = &parts.slots;
        let candidates = &slots[..if header.is_move { written.min(1) } else { written }];
        let is_local = |slot: &Slot| !node.topology.is_remote(*slot);
        // The anchor of workspaces is locked like any other slot, so it need not be the hottest one.
        let anchor = (!parts.are_workspaces())
            .then(|| node.slots.transactions.hottest(candidates))
            .flatten();
        // A local anchor saves a round trip, and depends on no other node.
        let anchor = anchor.or_else(|| candidates.iter().copied().find(is_local));
        let anchor = anchor.or(candidates.first().copied());
        let (decided, others): (Vec<_>, Vec<_>) = (0..slots.len()).partition(|&key| {
            anchor.is_some_and(|anchor| {
                slots[key] == anchor
                    || self.is_direct && view.owner_index(slots[key]) == view.owner_index(anchor)
            })
        });
        let participants = parts.slots_of(others.iter().copied().filter(|key| *key < written));
        let mut prepared = parts.by_owner(&view, others);
        // A local step begins only when it is awaited, so it must not wait behind another node.
        prepared.sort_by_key(|keys| !is_local(&slots[keys[0]]));
        let header = CommitAttempt {
            anchor: anchor.unwrap_or(header.anchor),
            patience_ms: u32::try_from(self.vote_ms + PATIENCE_MS).unwrap_or(u32::MAX),
            ..header
        };
        let merged = MergedReply::new(&parts.split.head.spec.run, slots.len());
        Attempt {
            parts,
            header,
            view,
            prepared,
            decided,
            participants,
            merged,
            report: CallReport::default(),
        }
    }

    fn send(
        &self,
        (parts, view): (&Parts<'_>, &View),
        keys: &[usize],
        step: Step,
        wait_ms: u64,
    ) -> SentStep {
        let owner = (view, parts.slots[keys[0]]);
        let SplitRequest { head, args } = *parts.split;
        if !parts.are_workspaces() {
            return self.sender.send(owner, (head, step), parts.split.part_args(keys), wait_ms);
        }
        // Only DECIDE gets the messages.
        let words = if matches!(step, Step::Decide { .. }) { args.len() } else { 1 };
        self.sender.send(owner, (head, step), (0..words).map(|at| args.at(at)), wait_ms)
    }

    /// Returns the obstacle for an attempt with an owner that has lately left requests unanswered, unless the transaction has waited already.
    /// Otherwise a node that hangs would make each new transaction lock its keys on all other nodes.
    pub(super) fn avoid_overdue(&mut self, attempt: &Attempt<'_>) -> Option<Obstacle> {
        let is_overdue = |keys: &&Vec<usize>| {
            keys.first()
                .is_some_and(|key| self.sender.is_overdue(&attempt.view, attempt.parts.slots[*key]))
        };
        let keys = attempt.prepared.iter().chain([&attempt.decided]).find(is_overdue)?;
        let reason = (self.caller == CommitCaller::Batch).then_some(WaitReason::Overloaded);
        (!std::mem::replace(&mut self.has_waited, true))
            .then(|| Obstacle::Blocked(keys.clone(), reason))
    }

    /// Runs an attempt to its end. Returns `None` if it has committed.
    ///
    /// # Errors
    /// `-INDETERMINATE`, or the error of a transaction that has timed out before the attempt.
    pub(super) async fn run_attempt(
        &mut self,
        attempt: &mut Attempt<'_>,
    ) -> Result<Option<Obstacle>, Error> {
        // The owners of workspaces have just answered.
        if !attempt.parts.are_workspaces() {
            if let Some(obstacle) = self.avoid_overdue(attempt) {
                return Ok(Some(obstacle));
            }
            if !attempt.prepared.is_empty() {
                self.ask_owners(attempt).await?;
            }
        }
        let began_ms = clock::boot_millis();
        let mut phase = CommitPhase::Preparing;
        let mut obstacle = None;
        let mut has_reply = true;
        loop {
            let outcome = match phase {
                CommitPhase::Deciding if attempt.decided.is_empty() => return Ok(None),
                CommitPhase::Preparing | CommitPhase::Deciding => {
                    let ended = match phase {
                        CommitPhase::Preparing => self.prepare(attempt).await,
                        _ => self.decide(attempt).await,
                    };
                    let outcome = ended.as_ref().err().map_or(StepOutcome::Accepted, |it| it.0);
                    obstacle = ended.err().map(|it| it.1);
                    match (phase, outcome) {
                        // A failure can still undo the decision, which ASK rules out.
                        (CommitPhase::Deciding, StepOutcome::Accepted)
                            if attempt.header.is_move =>
                        {
                            StepOutcome::Unknown
                        }
                        _ => outcome,
                    }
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
                        release(self.sender, attempt.header, attempt.parts.all_slots());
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
                    release(self.sender, attempt.header, attempt.parts.all_slots());
                    StepOutcome::Accepted
                }
                CommitPhase::Aborted => return Ok(obstacle.or(Some(Obstacle::Adjusted))),
                CommitPhase::Committed => {
                    self.sender.forget(&attempt.header);
                    return match has_reply {
                        // A slot confirms APPLY also if it has lost its intent, or has released it because the decision was lost.
                        _ if self.may_have_lost(attempt, attempt.parts.slots.iter().copied()) => {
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
    async fn ask_owners(&mut self, attempt: &Attempt<'_>) -> Result<(), Error> {
        let voters = if self.is_large { &attempt.prepared[..] } else { &[] };
        for keys in voters.iter().chain([&attempt.decided]) {
            if self.is_large || self.sender.is_quiet(&attempt.view, attempt.parts.slots[keys[0]]) {
                let shortest =
                    keys.iter().copied().min_by_key(|key| attempt.parts.split.key_bytes(*key));
                self.wait_for(attempt.parts, Vec::from_iter(shortest), None).await?;
            }
        }
        Ok(())
    }

    async fn prepare(&mut self, attempt: &mut Attempt<'_>) -> Result<(), (StepOutcome, Obstacle)> {
        let Attempt { parts, header, .. } = *attempt;
        let reply_bytes_max = self.reply_bytes_max;
        let step = |keys: &[usize]| Step::Prepare {
            attempt: header,
            reply_bytes_max,
            workspaces: parts.workspaces(keys),
        };
        let sender = self.sender;
        self.vote(attempt, step, || release(sender, header, parts.all_slots())).await
    }

    /// Sends a step to the owners of [`Attempt::prepared`], and waits for all their answers. If they are late, `give_up` releases the locks
    /// of the attempt meanwhile.
    pub(super) async fn vote(
        &mut self,
        attempt: &mut Attempt<'_>,
        step: impl Fn(&[usize]) -> Step,
        give_up: impl FnOnce(),
    ) -> Result<(), (StepOutcome, Obstacle)> {
        if attempt.prepared.is_empty() {
            return Ok(());
        }
        let send = |keys: &Vec<usize>| {
            self.send((attempt.parts, &attempt.view), keys, step(keys), self.vote_ms / 2)
        };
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
                give_up();
                votes.await
            }
        };
        for (index, vote) in votes.into_iter().enumerate() {
            let Attempt { parts, prepared, merged, report, .. } = attempt;
            match self.accept(vote, (parts, &prepared[index]), merged, report) {
                // The locks are gone, so an interactive transaction must not go on after this answer.
                Err((_, Obstacle::Final(_))) if is_late => {}
                outcome => outcome?,
            }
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

    async fn decide(&mut self, attempt: &mut Attempt<'_>) -> Result<(), (StepOutcome, Obstacle)> {
        let Attempt { parts, header, view, decided, participants, merged, report, .. } = attempt;
        let step = Step::Decide {
            attempt: *header,
            reply_bytes_max: self.reply_bytes_max,
            workspaces: parts.workspaces(decided),
            participants: participants.clone(),
        };
        let response =
            self.sender.outcome(self.send((parts, view), decided, step, self.vote_ms / 2)).await;
        // From here on the transaction may have committed, and that deserves the whole timeout.
        if !matches!(response, PeerResponse::NotRun(_) | PeerResponse::Reply(_)) {
            self.retry.renew();
        }
        self.accept(response, (parts, decided), merged, report)?;
        self.retry.renew();
        Ok(())
    }

    /// Merges the answer to a step for some `keys`, or returns why it ends the attempt.
    fn accept(
        &mut self,
        response: PeerResponse,
        (parts, keys): (&Parts<'_>, &[usize]),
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
                    let keys = keys.iter().copied().filter(|key| parts.slots[*key] == slot);
                    Obstacle::Blocked(keys.collect(), None)
                }
                Some(StepRefusal::Denied | StepRefusal::Changed) => {
                    blocked(Some(WaitReason::Unavailable))
                }
                Some(StepRefusal::Expired) => Obstacle::Expired,
                Some(StepRefusal::TooLarge(bytes)) => Obstacle::TooLarge(bytes as usize),
                Some(StepRefusal::NeedsIntents) => {
                    self.is_direct = false;
                    Obstacle::Adjusted
                }
            },
        };
        Err((StepOutcome::Refused, obstacle))
    }

    /// Waits without any lock until the owners of some keys could run them. With a `reason`, it backs off first.
    ///
    /// # Errors
    /// The error for the client, if the transaction has timed out.
    pub(super) async fn wait_for(
        &mut self,
        parts: &Parts<'_>,
        keys: Vec<usize>,
        mut reason: Option<WaitReason>,
    ) -> Result<(), Error> {
        self.has_waited = true;
        let Some(mut slot) = keys.first().map(|key| parts.slots[*key]) else { return Ok(()) };
        let wait_ms = self.shared.node.settings.initial.forward_timeout_ms / 4;
        loop {
            if let Some(reason) = reason.take() {
                if self.caller == CommitCaller::Batch {
                    return Err(reason.error(&self.shared.node.network, slot));
                }
                self.retry.wait(slot, &reason).await?;
            }
            if parts.are_workspaces() {
                // The commands of the next attempt wait for the same owner.
                return Ok(());
            }
            let view = self.shared.node.topology.view();
            for keys in parts.by_owner(&view, keys.clone()) {
                let sent = self.send(
                    (parts, &view),
                    &keys,
                    Step::Await { arrival: self.arrival },
                    wait_ms,
                );
                reason = match self.sender.outcome(sent).await {
                    // The next attempt gets an error again if it still holds.
                    PeerResponse::Reply(_) | PeerResponse::Answer(_) => continue,
                    PeerResponse::NotRun(reason) => Some(reason),
                    PeerResponse::Unknown { reason, .. } => Some(WaitReason::Unreachable(reason)),
                };
                slot = parts.slots[keys[0]];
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
    fn may_have_lost(&self, attempt: &Attempt<'_>, slots: impl IntoIterator<Item = Slot>) -> bool {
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
        outcome_unknown(&self.shared.node.network, &EXEC, reason)
    }
}
