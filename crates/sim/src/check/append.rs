//! I5, I10, I17, I18, I22: every acknowledged word is in the value exactly once and in order, and no other word is.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::Slot;

use super::durability::UNSYNCED_MAX;
use super::{Checkers, ExcusedLosses, ExecutedWrite, list};
use crate::history::{Op, Outcome, Reply};
use crate::workload::is_list;
use crate::world::SimCluster;

/// Compares the replies to clients with the final values of all keys.
pub(crate) fn check(
    checks: &mut Checkers,
    world: &SimCluster,
    excused: &ExcusedLosses,
    values: &BTreeMap<String, String>,
) {
    let history = world.history.borrow();
    let mut by_key: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| op.command == "APPEND") {
        by_key.entry(&op.key).or_default().push(op);
    }
    for (key, ops) in by_key {
        let Some(value) = values.get(key) else {
            checks.violated(format!("I25: {key} could not be read in the end"));
            continue;
        };
        let mut key = Key::new(key, value, world, excused);
        key.check_unknown_words(checks, &ops);
        key.check_order(checks, &ops);
        key.check_loss_window(checks, &ops);
        for op in ops {
            key.check(checks, op);
        }
    }
}

struct Key<'a> {
    name: &'a str,
    slot: Slot,
    value: &'a str,
    /// The words of the value, each with the length of the value up to its end, as the reply has it.
    ends: BTreeMap<&'a str, usize>,
    world: &'a SimCluster,
    excused: &'a ExcusedLosses,
}

impl<'a> Key<'a> {
    fn new(
        name: &'a str,
        value: &'a str,
        world: &'a SimCluster,
        excused: &'a ExcusedLosses,
    ) -> Self {
        let slot = Slot::of_key(name.as_bytes());
        let mut ends = BTreeMap::new();
        let mut end = 0;
        for word in value.split_inclusive(';') {
            end += if is_list(name) { 1 } else { word.len() };
            ends.insert(word, end);
        }
        Self { name, slot, value, ends, world, excused }
    }

    fn check_unknown_words(&self, checks: &mut Checkers, ops: &[&Op]) {
        let known: BTreeSet<&str> = ops.iter().map(|op| op.value.as_str()).collect();
        let mut seen = BTreeSet::new();
        for word in self.value.split_inclusive(';') {
            if !known.contains(word) {
                checks.violated(format!(
                    "I5: {} holds {word:?}, which no client wrote there",
                    self.name
                ));
            } else if !seen.insert(word) {
                checks.violated(format!("I5: {} holds {word:?} twice", self.name));
            }
        }
    }

    /// I18: the acknowledged words of one client have the order in which they were sent.
    fn check_order(&self, checks: &mut Checkers, ops: &[&Op]) {
        let mut latest: BTreeMap<&str, (&str, usize)> = BTreeMap::new();
        for op in ops {
            let word = op.value.as_str();
            let (Some((_, Outcome::Done(_))), Some(&end)) = (&op.ended, self.ends.get(word)) else {
                continue;
            };
            let client = word.split('.').next().unwrap_or_default();
            if let Some((before, end_before)) = latest.insert(client, (word, end))
                && end_before > end
            {
                checks.violated(format!(
                    "I18: {} holds {word:?} in front of {before:?}, which was sent before it",
                    self.name
                ));
            }
        }
    }

    /// R20: the acknowledged words that one power loss takes span two seconds at most, even on a slow disk.
    fn check_loss_window(&self, checks: &mut Checkers, ops: &[&Op]) {
        if self.excused.covers_all_writes(self.world, self.slot) {
            return;
        }
        // By rollback: the first acknowledgement of a word that it has lost.
        let mut first_lost = BTreeMap::new();
        for op in ops.iter().filter(|op| !self.ends.contains_key(op.value.as_str())) {
            let Some((acknowledged, Outcome::Done(_))) = op.ended else { continue };
            let last_run = checks.written.get(&op.value).and_then(|all| all.last());
            let Some(rollback) =
                last_run.and_then(|it| self.excused.next_rollback(it.slot, it.epoch))
            else {
                continue;
            };
            let first = *first_lost.entry(rollback).or_insert(acknowledged);
            if op.invoked > first + UNSYNCED_MAX {
                checks.violated(format!(
                    "R20: {} has lost the words that were acknowledged from {first:?} to {acknowledged:?}",
                    self.name
                ));
            }
        }
    }

    fn check(&mut self, checks: &mut Checkers, op: &Op) {
        let word = op.value.as_str();
        let ran: Vec<ExecutedWrite> = checks.written.get(word).cloned().unwrap_or_default();
        // A failover may undo a write, which then runs again at the new owner. The value shows if both have counted.
        let may_be_undone =
            |ran: &ExecutedWrite| self.world.disk.content().ends_by_failover(ran.slot, ran.epoch);
        // A copy from disk has no deduplication records, so nothing is retried against it. It may still have an intent, which is then applied again.
        let is_retry = |pair: &[ExecutedWrite]| {
            let first = pair[0].epoch;
            let second = pair[1].epoch;
            let is_same_intent = pair[0].intent.is_some() && pair[0].intent == pair[1].intent;
            first != second
                && may_be_undone(&pair[0])
                && (is_same_intent
                    || !self
                        .world
                        .durability
                        .borrow()
                        .is_restored_between(self.slot, first, second))
        };
        if !ran.windows(2).all(is_retry) {
            checks.violated(format!(
                "I22: {word:?} of {} ran {} times: {}",
                self.name,
                ran.len(),
                list(&ran)
            ));
        }
        let in_this_life =
            ran.iter().any(|ran| !self.excused.covers_write(self.world, ran.slot, ran.epoch));
        let is_protected = matches!(op.ended, Some((at, Outcome::Done(_))) if !self.excused.may_undo(self.slot, op.invoked, at));
        let may_be_missing =
            |ran: &ExecutedWrite| self.excused.precedes_promotion(self.world, ran.slot, ran.epoch);
        let must_survive = in_this_life && (is_protected || !ran.iter().all(may_be_missing));
        let found = self.ends.get(word).copied();
        match (&op.ended, found) {
            (_, Some(_)) if !in_this_life => checks.violated(format!(
                "I10: {} holds {word:?}, which did not run in this life of slot {}; it ran {}",
                self.name,
                self.slot,
                list(&ran)
            )),
            (Some((_, Outcome::Done(_))), _) if ran.is_empty() => {
                checks.violated(format!(
                    "I5: {word:?} of {} is acknowledged and never ran",
                    self.name
                ));
            }
            // Without a failover, a word that ran in this life has to be in the value, acknowledged or not.
            (_, None) if must_survive => checks.violated(format!(
                "I5: {word:?} of {} ({:?}) is lost; it ran {}",
                self.name,
                op.ended,
                list(&ran)
            )),
            (Some((_, Outcome::Refused(reason))), _) if !ran.is_empty() => {
                checks.violated(format!(
                    "I17: {word:?} of {} was refused ({reason}) and ran {}",
                    self.name,
                    list(&ran)
                ));
            }
            (Some((_, Outcome::Done(Reply::Integer(length)))), Some(end))
                if *length != end as i64 =>
            {
                checks.violated(format!(
                    "I8: {word:?} of {} was acknowledged at {length} and is at {end}",
                    self.name
                ));
            }
            _ => {}
        }
    }
}
