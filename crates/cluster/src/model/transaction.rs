//! Checks transactions across slots in every order of events: the commit, the key locks and the write stamps (R34 to R37).
//!
//! Two slots have one key each, and lie on different nodes. Each of up to two transactions appends its number to both keys, and they have
//! different anchors. A plain client appends to the second key, and a reader reads both keys by their stamps. Messages arrive in any
//! order, and a coordinator may stop waiting for any answer. Slots fail over to synchronous replicas or migrate, and coordinators crash.
//!
//! The decisions are those of [`crate::transaction`]. The reply gate is one copy that lags behind, because [`super::gate`] checks the real one.

use std::collections::BTreeSet;

use super::explore::{SearchReport, TransitionSystem, explore};
use crate::transaction::{
    AnchorView, CommitPhase, LockRequester, LockRival, LockVerdict, StepOutcome,
};

#[cfg(test)]
mod tests;

/// The number of the plain client in the value of a key.
const PLAIN: usize = 2;
const ATTEMPTS_MAX: u8 = 2;

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum CommitMutant {
    VoteSkipsTheGate,
    DecisionSkipsTheGate,
    AskSkipsTheGate,
    ApplySkipsTheGate,
    IntentTimesOut,
    IntentIsNoLock,
    AskDeniesNothing,
    LaterOwnerDecides,
    EarlierOwnerAnswers,
    LostAnswerIsAnAbort,
    DecisionIsForgottenBeforeApply,
    MigrationDropsTheLedger,
    YoungerHolderWaits,
    ReadIgnoresLocks,
    EqualStampPasses,
    TickIsLearnedDuringTheRead,
    TakeoverDoesNotStamp,
}

/// How much may happen in one search.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Budget {
    transactions: usize,
    failovers: u8,
    migrations: u8,
    /// How often a coordinator stops waiting for an answer, or crashes.
    timeouts: u8,
    /// How often an owner resolves an attempt whose coordinator still runs.
    early_resolutions: u8,
    has_writer: bool,
    has_reader: bool,
}

/// An attempt of the transaction `number`, whose anchor is the slot with that number. A lower number means an older transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Attempt {
    number: usize,
    count: u8,
    version: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Step {
    Prepare,
    Decide,
    Ask,
    Apply,
    Release,
    Forget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Message {
    attempt: Attempt,
    step: Step,
    /// Whether an owner has sent it, and not the coordinator.
    is_resolver: bool,
}

/// What a slot's change records contain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct SlotData {
    /// The writers of the key, in their order.
    value: Vec<usize>,
    /// Each intent, with the value that it sets.
    intents: Vec<(Attempt, Vec<usize>)>,
    decisions: BTreeSet<Attempt>,
}

#[derive(Debug, Clone, Default, Hash)]
struct Owner {
    data: SlotData,
    replica: SlotData,
    /// The answers that wait for the replica.
    held: BTreeSet<(Message, bool)>,
    denied: BTreeSet<Attempt>,
    owned_since: u8,
    /// The version of a topology that has promoted the replica, and that this owner does not know.
    deposed_in: Option<u8>,
    tick: u8,
    stamp: u8,
}

#[derive(Debug, Clone, Hash)]
struct Coordinator {
    attempt: Attempt,
    phase: CommitPhase,
    has_crashed: bool,
}

#[derive(Debug, Clone, Default, Hash)]
struct Reader {
    /// The latest tick that it has learned from each owner.
    known: [u8; 2],
    /// The ticks by which the read is checked, and the transactions that had their replies when it began.
    began: Option<([u8; 2], Vec<usize>)>,
    /// Each value that was read, and whether its stamp has passed the check.
    seen: [Option<(Vec<usize>, bool)>; 2],
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Begin(usize),
    Deliver(Message),
    Replicate(usize),
    Timeout(usize),
    Crash(usize),
    Resolve(Attempt),
    Depose(usize),
    TakeOver(usize),
    Migrate(usize),
    Write,
    LearnTick(usize),
    BeginRead,
    Read(usize),
}

#[derive(Debug, Clone, Default, Hash)]
struct World {
    mutant: Option<CommitMutant>,
    budget: Budget,
    version: u8,
    owners: [Owner; 2],
    coordinators: [Option<Coordinator>; 2],
    messages: BTreeSet<Message>,
    has_written: bool,
    reader: Reader,
    log: Option<Vec<String>>,
}

impl Message {
    fn slot(self) -> usize {
        match self.step {
            Step::Decide | Step::Ask | Step::Forget => self.attempt.number,
            Step::Prepare | Step::Apply | Step::Release => 1 - self.attempt.number,
        }
    }
}

impl Owner {
    fn set(&mut self, value: Vec<usize>) {
        (self.data.value, self.stamp) = (value, self.tick);
    }

    fn appended(&self, writer: usize) -> Vec<usize> {
        [&self.data.value[..], &[writer]].concat()
    }

    fn is_replicated(&self) -> bool {
        self.data == self.replica
    }
}

impl World {
    fn is(&self, mutant: CommitMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn verdict(&self, slot: usize, requester: LockRequester, arrival: usize) -> LockVerdict {
        let intents = self.owners[slot].data.intents.iter();
        let holders = intents.filter(|_| !self.is(CommitMutant::IntentIsNoLock));
        let rivals =
            holders.map(|(it, _)| LockRival { arrival: it.number as u64, is_holder: true });
        match requester.verdict(arrival as u64, rivals) {
            LockVerdict::Die if self.is(CommitMutant::YoungerHolderWaits) => LockVerdict::Wait,
            verdict => verdict,
        }
    }

    fn anchor_view(&self, attempt: Attempt) -> AnchorView {
        let owner = &self.owners[attempt.number];
        AnchorView {
            attempt_version: attempt.version.into(),
            known_version: owner.deposed_in.map_or(self.version, |it| it - 1).into(),
            owned_since: if self.is(CommitMutant::LaterOwnerDecides) {
                0
            } else {
                owner.owned_since.into()
            },
            has_denied: owner.denied.contains(&attempt),
        }
    }

    /// Returns whether the present owner of a message's slot gets the message, and does not make it wait.
    fn is_deliverable(&self, message: Message) -> bool {
        let Message { attempt, step, .. } = message;
        let slot = message.slot();
        match step {
            // The coordinator routes by the topology of its attempt.
            Step::Prepare | Step::Decide => {
                self.owners[slot].deposed_in.is_none_or(|version| attempt.version < version)
                    && self.verdict(slot, LockRequester::Holder, attempt.number)
                        != LockVerdict::Wait
            }
            Step::Ask => {
                self.anchor_view(attempt).may_answer() || self.is(CommitMutant::EarlierOwnerAnswers)
            }
            Step::Apply | Step::Release | Step::Forget => true,
        }
    }

    fn deliver(&mut self, message: Message) {
        use CommitMutant::*;
        let Message { attempt, step, .. } = message;
        let slot = message.slot();
        let is_free =
            self.verdict(slot, LockRequester::Holder, attempt.number) == LockVerdict::Proceed;
        let may_decide = self.anchor_view(attempt).may_decide();
        let mutant = self.mutant;
        let owner = &mut self.owners[slot];
        let (is_accepted, gate_mutant) = match step {
            Step::Prepare => {
                let value = owner.appended(attempt.number);
                owner.data.intents.extend(is_free.then_some((attempt, value)));
                (is_free, VoteSkipsTheGate)
            }
            Step::Decide if is_free && may_decide => {
                owner.set(owner.appended(attempt.number));
                owner.data.decisions.insert(attempt);
                (true, DecisionSkipsTheGate)
            }
            Step::Decide => (false, DecisionSkipsTheGate),
            Step::Ask => {
                let is_decided = owner.data.decisions.contains(&attempt);
                owner
                    .denied
                    .extend((!is_decided && mutant != Some(AskDeniesNothing)).then_some(attempt));
                (is_decided, AskSkipsTheGate)
            }
            Step::Apply | Step::Release => {
                let intent = owner.data.intents.extract_if(.., |(it, _)| *it == attempt).next();
                if let (Step::Apply, Some((_, value))) = (step, intent) {
                    owner.set(value);
                }
                (true, ApplySkipsTheGate)
            }
            Step::Forget => (owner.data.decisions.remove(&attempt), ApplySkipsTheGate),
        };
        if matches!(step, Step::Release | Step::Forget) {
            // Nothing depends on these answers.
        } else if owner.is_replicated() || mutant == Some(gate_mutant) {
            self.answer(message, is_accepted);
        } else {
            owner.held.insert((message, is_accepted));
        }
    }

    fn send(&mut self, attempt: Attempt, step: Step, is_resolver: bool) {
        self.messages.insert(Message { attempt, step, is_resolver });
    }

    /// Returns the coordinator of an attempt, unless it has crashed or is done with that attempt.
    fn running(&self, attempt: Attempt) -> Option<&Coordinator> {
        self.coordinators[attempt.number]
            .as_ref()
            .filter(|it| it.attempt == attempt && !it.has_crashed && step_of(it.phase).is_some())
    }

    fn answer(&mut self, Message { attempt, step, is_resolver }: Message, is_accepted: bool) {
        let outcome = if is_accepted { StepOutcome::Accepted } else { StepOutcome::Refused };
        if !is_resolver {
            if self.running(attempt).is_some_and(|it| step_of(it.phase) == Some(step)) {
                self.advance(attempt.number, outcome);
            }
            return;
        }
        let phase = if step == Step::Ask { CommitPhase::Asking } else { CommitPhase::Applying };
        match phase.after(outcome) {
            CommitPhase::Applying => self.send(attempt, Step::Apply, true),
            CommitPhase::Releasing => self.send(attempt, Step::Release, true),
            // An owner keeps a decision for longer than its coordinator asks for it.
            _ if self.running(attempt).is_none() => self.send(attempt, Step::Forget, true),
            _ => {}
        }
    }

    fn advance(&mut self, number: usize, outcome: StepOutcome) {
        let Some(Coordinator { attempt, phase, .. }) = self.coordinators[number] else { return };
        let mut phase = phase.after(outcome);
        if phase == CommitPhase::Asking && self.is(CommitMutant::LostAnswerIsAnAbort) {
            phase = CommitPhase::Releasing;
        }
        match phase {
            CommitPhase::Releasing => {
                self.send(attempt, Step::Release, false);
                phase = phase.after(StepOutcome::Unknown);
            }
            CommitPhase::Committed => self.send(attempt, Step::Forget, false),
            CommitPhase::Applying if self.is(CommitMutant::DecisionIsForgottenBeforeApply) => {
                self.send(attempt, Step::Forget, false);
            }
            _ => {}
        }
        step_of(phase).into_iter().for_each(|step| self.send(attempt, step, false));
        self.coordinators[number] = Some(Coordinator { attempt, phase, has_crashed: false });
    }

    /// Gives a slot to a new owner, which has only what the replica has. The coordinators learn that the held answers are lost.
    fn change_owner(&mut self, slot: usize, version: u8) {
        let Owner { replica, held, tick, .. } = std::mem::take(&mut self.owners[slot]);
        let stamp = if self.is(CommitMutant::TakeoverDoesNotStamp) { 0 } else { tick };
        self.owners[slot] = Owner {
            data: replica.clone(),
            replica,
            owned_since: version,
            tick,
            stamp,
            ..Owner::default()
        };
        for (Message { attempt, step, is_resolver }, _) in held {
            if !is_resolver
                && self.running(attempt).is_some_and(|it| step_of(it.phase) == Some(step))
            {
                self.advance(attempt.number, StepOutcome::Unknown);
            }
        }
    }

    fn replied(&self) -> Vec<usize> {
        let is_committed = |it: &&Coordinator| it.phase == CommitPhase::Committed;
        self.coordinators
            .iter()
            .flatten()
            .filter(is_committed)
            .map(|it| it.attempt.number)
            .collect()
    }

    fn open_attempts(&self) -> BTreeSet<Attempt> {
        let data = self.owners.iter().map(|owner| &owner.data);
        data.flat_map(|it| it.intents.iter().map(|it| &it.0).chain(&it.decisions))
            .copied()
            .collect()
    }

    /// Returns the actions that need no fault and no new request.
    fn progress(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        for (slot, owner) in self.owners.iter().enumerate() {
            actions.extend(
                (!owner.is_replicated() || !owner.held.is_empty())
                    .then_some(Action::Replicate(slot)),
            );
            actions.extend(owner.deposed_in.map(|_| Action::TakeOver(slot)));
        }
        let messages = self.messages.iter().filter(|it| self.is_deliverable(**it));
        actions.extend(messages.copied().map(Action::Deliver));
        let is_resolving = |attempt| {
            let held = self.owners.iter().flat_map(|owner| owner.held.iter().map(|it| &it.0));
            self.messages.iter().chain(held).any(|it| it.attempt == attempt && it.is_resolver)
        };
        let orphans = self.open_attempts().into_iter().filter(|it| self.running(*it).is_none());
        actions.extend(orphans.filter(|it| !is_resolving(*it)).map(Action::Resolve));
        actions
    }

    fn reader_actions(&self, actions: &mut Vec<Action>) {
        let reader = &self.reader;
        actions.extend(reader.began.is_none().then_some(Action::BeginRead));
        for slot in 0..2 {
            let is_free = self.verdict(slot, LockRequester::Command, 0) == LockVerdict::Proceed;
            let is_readable = self.owners[slot].is_replicated()
                && (is_free || self.is(CommitMutant::ReadIgnoresLocks));
            if reader.seen[slot].is_none() {
                actions.extend((reader.known[slot] == 0).then_some(Action::LearnTick(slot)));
                actions
                    .extend((reader.began.is_some() && is_readable).then_some(Action::Read(slot)));
            }
        }
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Begin(number) => {
                let count = self.coordinators[number].as_ref().map_or(1, |it| it.attempt.count + 1);
                let attempt = Attempt { number, count, version: self.version };
                self.coordinators[number] = Some(Coordinator {
                    attempt,
                    phase: CommitPhase::Preparing,
                    has_crashed: false,
                });
                self.send(attempt, Step::Prepare, false);
            }
            Action::Deliver(message) => {
                self.messages.remove(&message);
                self.deliver(message);
            }
            Action::Replicate(slot) => {
                let owner = &mut self.owners[slot];
                owner.replica = owner.data.clone();
                for (message, is_accepted) in std::mem::take(&mut owner.held) {
                    self.answer(message, is_accepted);
                }
            }
            Action::Timeout(number) => {
                self.budget.timeouts -= 1;
                self.advance(number, StepOutcome::Unknown);
            }
            Action::Crash(number) => {
                self.budget.timeouts -= 1;
                self.coordinators[number].iter_mut().for_each(|it| it.has_crashed = true);
            }
            Action::Resolve(attempt) => {
                self.budget.early_resolutions -= u8::from(self.running(attempt).is_some());
                let step =
                    if self.is(CommitMutant::IntentTimesOut) { Step::Release } else { Step::Ask };
                self.send(attempt, step, true);
            }
            Action::Depose(slot) => {
                self.budget.failovers -= 1;
                self.version += 1;
                self.owners[slot].deposed_in = Some(self.version);
            }
            Action::TakeOver(slot) => {
                self.change_owner(slot, self.owners[slot].deposed_in.unwrap_or(0))
            }
            Action::Migrate(slot) => {
                self.budget.migrations -= 1;
                self.version += 1;
                if self.is(CommitMutant::MigrationDropsTheLedger) {
                    self.owners[slot].replica = SlotData {
                        value: self.owners[slot].data.value.clone(),
                        ..SlotData::default()
                    };
                }
                self.change_owner(slot, self.version);
            }
            Action::Write => {
                // The write is acknowledged at once, so everything before it is on the replica too.
                let owner = &mut self.owners[1];
                owner.set(owner.appended(PLAIN));
                self.has_written = true;
                self.perform(Action::Replicate(1));
            }
            Action::LearnTick(slot) => {
                self.owners[slot].tick += 1;
                self.reader.known[slot] = self.owners[slot].tick;
            }
            Action::BeginRead => self.reader.began = Some((self.reader.known, self.replied())),
            Action::Read(slot) => {
                let ticks = self
                    .reader
                    .began
                    .as_ref()
                    .filter(|_| !self.is(CommitMutant::TickIsLearnedDuringTheRead));
                let since = ticks.map_or(self.reader.known, |it| it.0)[slot]
                    + u8::from(self.is(CommitMutant::EqualStampPasses));
                let owner = &self.owners[slot];
                self.reader.seen[slot] = Some((owner.data.value.clone(), owner.stamp < since));
            }
        }
    }
}

/// Returns the step for whose answer a coordinator waits in a phase.
fn step_of(phase: CommitPhase) -> Option<Step> {
    match phase {
        CommitPhase::Preparing => Some(Step::Prepare),
        CommitPhase::Deciding => Some(Step::Decide),
        CommitPhase::Asking => Some(Step::Ask),
        CommitPhase::Applying => Some(Step::Apply),
        CommitPhase::Releasing | CommitPhase::Committed | CommitPhase::Aborted => None,
    }
}

/// Returns the transactions in a value, in their order.
fn transactions(value: &[usize]) -> Vec<usize> {
    value.iter().copied().filter(|writer| *writer != PLAIN).collect()
}

impl TransitionSystem for World {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let mut actions = self.progress();
        let budget = self.budget;
        for (number, coordinator) in self.coordinators.iter().enumerate().take(budget.transactions)
        {
            match coordinator {
                None => actions.push(Action::Begin(number)),
                Some(it) if it.phase == CommitPhase::Aborted && it.attempt.count < ATTEMPTS_MAX => {
                    actions.push(Action::Begin(number))
                }
                Some(it) if self.running(it.attempt).is_some() => {
                    let is_open = self.open_attempts().contains(&it.attempt);
                    actions.extend(
                        (is_open && budget.early_resolutions > 0)
                            .then_some(Action::Resolve(it.attempt)),
                    );
                    if budget.timeouts > 0 {
                        actions.extend([Action::Timeout(number), Action::Crash(number)]);
                    }
                }
                Some(_) => {}
            }
        }
        for (slot, owner) in
            self.owners.iter().enumerate().filter(|(_, it)| it.deposed_in.is_none())
        {
            actions.extend((budget.failovers > 0).then_some(Action::Depose(slot)));
            let may_migrate =
                budget.migrations > 0 && owner.is_replicated() && owner.held.is_empty();
            actions.extend(may_migrate.then_some(Action::Migrate(slot)));
        }
        let is_free = self.verdict(1, LockRequester::Command, 0) == LockVerdict::Proceed;
        actions
            .extend((budget.has_writer && !self.has_written && is_free).then_some(Action::Write));
        if budget.has_reader {
            self.reader_actions(&mut actions);
        }
        actions
    }

    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        next.perform(*action);
        if let Some(log) = &mut next.log {
            log.push(format!("{action:?}"));
        }
        next
    }

    fn fault(&self) -> Option<String> {
        let values = self.owners.each_ref().map(|owner| &owner.replica.value);
        let has_twice = |value: &Vec<usize>| {
            (0..2).any(|it| value.iter().filter(|writer| **writer == it).count() > 1)
        };
        if values.into_iter().any(has_twice) {
            return Some(format!("R34: a transaction has run twice: {values:?}"));
        }
        if !self.replied().iter().all(|number| values.iter().all(|value| value.contains(number)))
            || self.has_written && !values[1].contains(&PLAIN)
        {
            return Some(format!("R34: an acknowledged write is lost: {values:?}"));
        }
        if self.open_attempts().is_empty()
            && self.owners.iter().all(Owner::is_replicated)
            && transactions(values[0]) != transactions(values[1])
        {
            return Some(format!("R34: the keys have different transactions: {values:?}"));
        }
        if let (Some((_, replied)), [Some((first, true)), Some((second, true))]) =
            (&self.reader.began, &self.reader.seen)
            && (transactions(first) != transactions(second)
                || !replied.iter().all(|it| first.contains(it)))
        {
            return Some(format!("R37: a read has seen {first:?} and {second:?}"));
        }
        None
    }

    fn liveness_violation(&self) -> Option<String> {
        let mut world = self.clone();
        for _ in 0..100 {
            let Some(action) = world.progress().first().copied() else { break };
            world.perform(action);
        }
        let is_running =
            world.coordinators.iter().flatten().any(|it| world.running(it.attempt).is_some());
        let is_stuck = is_running || !world.open_attempts().is_empty();
        world.fault().or_else(|| is_stuck.then(|| "R36: an attempt never ends".to_owned()))
    }

    fn with_action_log(&self) -> Self {
        Self { log: Some(Vec::new()), ..self.clone() }
    }

    fn action_log(&self) -> Vec<String> {
        self.log.clone().unwrap_or_default()
    }
}

fn search(budget: Budget, mutant: Option<CommitMutant>, states_max: usize) -> SearchReport {
    explore(&World { mutant, budget, ..World::default() }, states_max)
}
