//! Checks that scripts across slots are serializable in every order of events, although their workspaces may vanish at any time (R39).
//!
//! Two slots have one key each. Each of two scripts reads one key, and then appends twice to the other what it has seen. A plain client
//! appends to the first key. The commit of a written slot is one step here, because [`super::transaction`] checks its parts.

use super::explore::{SearchReport, TransitionSystem, explore};
use crate::transaction::{LockRequester, LockRival, LockVerdict};

/// The number of the plain client.
const PLAIN: usize = 2;
const ATTEMPTS_MAX: u8 = 3;

/// The steps of each script, in their order.
const STEPS: [Step; 5] = [Step::Read, Step::Write, Step::Write, Step::Prepare, Step::Decide];

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum WorkspaceMutant {
    LostWorkspaceIsIgnored,
    ReadTakesNoLock,
    ReadSlotDoesNotVote,
    ReturnedSlotKeepsItsWorkspaces,
    OrphanIsKept,
    YoungerHolderWaits,
}

/// The writers of a key in their order, each with the length of the value that it had read.
type Value = Vec<(usize, usize)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    Read,
    Write,
    Prepare,
    Decide,
}

/// An attempt of the script `number`. A lower number means an older script.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Attempt {
    number: usize,
    count: u8,
    version: u8,
}

#[derive(Debug, Clone, Hash)]
struct Workspace {
    attempt: Attempt,
    /// The uncommitted value. A workspace without one has a shared lock.
    draft: Option<Value>,
}

#[derive(Debug, Clone, Default, Hash)]
struct Owner {
    value: Value,
    workspaces: Vec<Workspace>,
    owned_since: u8,
}

#[derive(Debug, Clone, Copy, Default, Hash)]
struct Script {
    /// The running attempt, and the index of its next step.
    running: Option<(Attempt, usize)>,
    attempts: u8,
    seen: usize,
    has_committed: bool,
}

#[derive(Debug, Clone, Copy)]
enum Action {
    Begin(usize),
    Advance(usize),
    /// The coordinator crashes or gives up, and no RELEASE arrives.
    Abandon(usize),
    /// The lease of a workspace ends, or its slot gets a new owner.
    Expire(usize, Attempt),
    /// The first slot goes to another node, is written there by the plain client, and comes back.
    WriteElsewhere,
    Write,
}

#[derive(Debug, Clone, Default, Hash)]
struct World {
    mutant: Option<WorkspaceMutant>,
    faults_left: u8,
    version: u8,
    owners: [Owner; 2],
    scripts: [Script; 2],
    has_written: bool,
    log: Option<Vec<String>>,
}

impl Step {
    fn slot(self, script: usize) -> usize {
        match self {
            Self::Read | Self::Prepare => script,
            Self::Write | Self::Decide => 1 - script,
        }
    }
}

impl World {
    fn is(&self, mutant: WorkspaceMutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn is_running(&self, attempt: Attempt) -> bool {
        self.scripts[attempt.number].running.is_some_and(|it| it.0 == attempt)
    }

    /// Returns what the next step of an attempt does about the locks of other attempts.
    fn verdict(&self, attempt: Attempt, step: Step) -> LockVerdict {
        let conflicts = |it: &&Workspace| match step {
            Step::Read => it.draft.is_some(),
            Step::Write => it.draft.is_some() || !self.is(WorkspaceMutant::ReadTakesNoLock),
            Step::Prepare | Step::Decide => false,
        };
        let others = self.owners[step.slot(attempt.number)].workspaces.iter();
        let rivals = others.filter(|it| it.attempt != attempt).filter(conflicts);
        let rivals =
            rivals.map(|it| LockRival { arrival: it.attempt.number as u64, is_holder: true });
        match LockRequester::Holder.verdict(attempt.number as u64, rivals) {
            LockVerdict::Die if self.is(WorkspaceMutant::YoungerHolderWaits) => LockVerdict::Wait,
            verdict => verdict,
        }
    }

    fn advance(&mut self, number: usize) {
        use WorkspaceMutant::*;
        let Some((attempt, index)) = self.scripts[number].running.take() else { return };
        let step = STEPS[index];
        let slot = step.slot(number);
        let owner = &self.owners[slot];
        let position = owner.workspaces.iter().position(|it| it.attempt == attempt);
        let is_intact = position.is_some()
            && (owner.owned_since <= attempt.version || self.is(ReturnedSlotKeepsItsWorkspaces));
        let is_checked = STEPS[..index].iter().any(|it| it.slot(number) == slot)
            && !self.is(LostWorkspaceIsIgnored)
            && !(step == Step::Prepare && self.is(ReadSlotDoesNotVote));
        if is_checked && !is_intact || self.verdict(attempt, step) == LockVerdict::Die {
            return self
                .owners
                .iter_mut()
                .for_each(|it| it.workspaces.retain(|it| it.attempt != attempt));
        }
        let owner = &mut self.owners[slot];
        let script = &mut self.scripts[number];
        let draft = position.and_then(|at| owner.workspaces.remove(at).draft);
        match step {
            Step::Read => {
                script.seen = owner.value.len();
                owner.workspaces.push(Workspace { attempt, draft });
            }
            Step::Write => {
                let mut value = draft.unwrap_or_else(|| owner.value.clone());
                value.push((number, script.seen));
                owner.workspaces.push(Workspace { attempt, draft: Some(value) });
            }
            Step::Prepare => {}
            Step::Decide => {
                draft.into_iter().for_each(|value| owner.value = value);
                script.has_committed = true;
            }
        }
        script.running = (!script.has_committed).then_some((attempt, index + 1));
    }

    /// Returns the actions that need no fault and no new request.
    fn progress(&self) -> Vec<Action> {
        let running = self.scripts.iter().filter_map(|it| it.running);
        let free = running
            .filter(|(attempt, index)| self.verdict(*attempt, STEPS[*index]) != LockVerdict::Wait);
        let orphans = self
            .workspaces()
            .filter(|it| !self.is_running(it.1) && !self.is(WorkspaceMutant::OrphanIsKept));
        free.map(|it| Action::Advance(it.0.number))
            .chain(orphans.map(|it| Action::Expire(it.0, it.1)))
            .collect()
    }

    fn workspaces(&self) -> impl Iterator<Item = (usize, Attempt)> {
        let owners = self.owners.iter().enumerate();
        owners.flat_map(|(slot, owner)| owner.workspaces.iter().map(move |it| (slot, it.attempt)))
    }

    /// Returns the values after the clients that have had success have run one after the other.
    fn serial_values(&self, order: [usize; 3]) -> [Value; 2] {
        let mut values = [Value::new(), Value::new()];
        for number in order {
            if number == PLAIN {
                values[0].extend(self.has_written.then_some((PLAIN, 0)));
            } else if self.scripts[number].has_committed {
                let seen = values[number].len();
                values[1 - number].extend([(number, seen); 2]);
            }
        }
        values
    }
}

impl TransitionSystem for World {
    type Action = Action;

    fn actions(&self) -> Vec<Action> {
        let mut actions = self.progress();
        for (number, script) in self.scripts.iter().enumerate() {
            if script.running.is_some() {
                actions.extend((self.faults_left > 0).then_some(Action::Abandon(number)));
            } else if !script.has_committed && script.attempts < ATTEMPTS_MAX {
                actions.push(Action::Begin(number));
            }
        }
        if self.faults_left > 0 {
            let live = self.workspaces().filter(|it| self.is_running(it.1));
            actions.extend(live.map(|it| Action::Expire(it.0, it.1)));
            actions.extend((!self.has_written).then_some(Action::WriteElsewhere));
        }
        let is_free = self.owners[0]
            .workspaces
            .iter()
            .all(|it| it.draft.is_none() && self.is(WorkspaceMutant::ReadTakesNoLock));
        actions.extend((!self.has_written && is_free).then_some(Action::Write));
        actions
    }

    fn after(&self, action: &Action) -> Self {
        let mut next = self.clone();
        next.log.iter_mut().for_each(|log| log.push(format!("{action:?}")));
        match *action {
            Action::Begin(number) => {
                let script = &mut next.scripts[number];
                script.attempts += 1;
                script.running =
                    Some((Attempt { number, count: script.attempts, version: self.version }, 0));
            }
            Action::Advance(number) => next.advance(number),
            Action::Abandon(number) => {
                next.faults_left -= 1;
                next.scripts[number].running = None;
            }
            Action::Expire(slot, attempt) => {
                next.faults_left -= u8::from(self.is_running(attempt));
                next.owners[slot].workspaces.retain(|it| it.attempt != attempt);
            }
            Action::WriteElsewhere | Action::Write => {
                if matches!(action, Action::WriteElsewhere) {
                    next.faults_left -= 1;
                    next.version += 1;
                    next.owners[0].owned_since = next.version;
                }
                next.owners[0].value.push((PLAIN, 0));
                next.has_written = true;
            }
        }
        next
    }

    fn fault(&self) -> Option<String> {
        const ORDERS: [[usize; 3]; 6] =
            [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        let values = self.owners.each_ref().map(|it| it.value.clone());
        if !ORDERS.into_iter().any(|order| self.serial_values(order) == values) {
            return Some(format!("R39: no order of the clients gives {values:?}"));
        }
        let is_stuck = self.progress().is_empty() && self.workspaces().next().is_some();
        is_stuck.then(|| "R36: a key stays locked for ever".to_owned())
    }

    fn liveness_violation(&self) -> Option<String> {
        // No progress leads back to an earlier state, so `fault` sees each end.
        None
    }

    fn with_action_log(&self) -> Self {
        Self { log: Some(Vec::new()), ..self.clone() }
    }

    fn action_log(&self) -> Vec<String> {
        self.log.clone().unwrap_or_default()
    }
}

fn search(mutant: Option<WorkspaceMutant>) -> SearchReport {
    explore(&World { mutant, faults_left: 3, ..World::default() }, 2_000_000)
}

#[test]
fn scripts_across_slots_are_serializable_in_every_order_of_events() {
    let report = search(None);
    println!("{} states", report.states);
    assert_eq!(report.fault, None);
    assert!(report.complete);
}

#[test]
fn every_mutant_of_workspaces_is_found() {
    use WorkspaceMutant::*;
    for (mutant, rule) in [
        (LostWorkspaceIsIgnored, "R39"),
        (ReadTakesNoLock, "R39"),
        (ReadSlotDoesNotVote, "R39"),
        (ReturnedSlotKeepsItsWorkspaces, "R39"),
        (OrphanIsKept, "R36"),
        (YoungerHolderWaits, "R36"),
    ] {
        let (fault, _) =
            search(Some(mutant)).fault.unwrap_or_else(|| panic!("{mutant:?} is not found"));
        assert!(fault.starts_with(rule), "{mutant:?}: {fault}");
    }
}
