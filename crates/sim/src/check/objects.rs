//! I8, I17, I18, I22, K2, K3 for objects of all types: their histories are linearizable as long as no data loss is excused.
//! Even after a loss, no transfer is half applied and a slot that became empty delivers no element twice.

mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Checkers, ExcusedLosses};
use crate::object::ObjectKind;
use crate::object::{Command, Completion, Object, Operation};
use crate::raw_client::RawReply;
use crate::world::SimCluster;

/// Checks the history of every object.
pub(crate) fn check(checks: &mut Checkers, world: &SimCluster, excused: &ExcusedLosses) {
    let history = world.objects.borrow();
    let mut by_object: BTreeMap<Object, Vec<Operation>> = BTreeMap::new();
    for operation in &history.operations {
        by_object.entry(operation.object).or_default().push(operation.clone());
    }
    for (object, operations) in by_object {
        let slots = object.slots();
        let mode_lost_at = world.disk.content().modes.lost_at.filter(|_| object.is_switched());
        let losses = slots.iter().filter_map(|slot| excused.since(*slot)).chain(mode_lost_at);
        let results = [
            check_balances(&operations),
            // An asynchronous replica may have missed a pop.
            if slots.iter().any(|slot| excused.is_rolled_back(*slot)) {
                Ok(())
            } else {
                check_deliveries(&operations)
            },
            check_linearizable(&operations, losses.min()),
        ];
        for violation in results.into_iter().filter_map(Result::err) {
            checks.violated(violation);
        }
    }
}

/// Checks the part of the history of one object that precedes `excused_since`, or all of it.
///
/// With the final read this covers queues and locks, too: each acknowledged push is popped once, or is still in the
/// list, or was taken by a pop with an unknown outcome; and a lock has one holder at a time.
fn check_linearizable(
    operations: &[Operation],
    excused_since: Option<Duration>,
) -> Result<(), String> {
    let end = excused_since.unwrap_or(Duration::MAX);
    let mut replied = Vec::new();
    let mut unknown = Vec::new();
    for operation in operations.iter().filter(|operation| operation.invoked < end) {
        match &operation.completion {
            Completion::Refused => {}
            Completion::Replied(reply) if operation.ended < end => replied.push((operation, reply)),
            Completion::Replied(_) | Completion::Unknown => unknown.push(operation),
        }
    }
    search::linearize(&replied, &unknown)
}

/// Checks that the balances of a bank add up to 0 in every read, as they do in an empty slot.
fn check_balances(operations: &[Operation]) -> Result<(), String> {
    for (Operation { object, command, ended, .. }, reply) in replies(operations) {
        if let (Command::Balances { .. }, RawReply::Array(balances)) = (command, reply)
            && object.kind == ObjectKind::Bank
            && balances.iter().filter_map(number).sum::<i64>() != 0
        {
            return Err(format!(
                "I7: at {ended:?} a transfer in {object} is half applied: {reply}"
            ));
        }
    }
    Ok(())
}

/// Checks that every popped element was pushed by a command that was not refused, and is popped only once.
fn check_deliveries(operations: &[Operation]) -> Result<(), String> {
    let pushed = |operation: &Operation| match operation.command {
        Command::Push { value, .. } | Command::PushTo { value, .. }
            if operation.completion != Completion::Refused =>
        {
            Some(value)
        }
        _ => None,
    };
    let mut undelivered: BTreeSet<i64> = operations.iter().filter_map(pushed).collect();
    for (Operation { object, command, ended, .. }, reply) in replies(operations) {
        let element = match (command, reply) {
            (Command::Pop { .. }, _) => number(reply),
            (Command::BlockingPop | Command::BlockingPopAny, RawReply::Array(pair)) => {
                pair.last().and_then(number)
            }
            _ => None,
        };
        if let Some(element) = element
            && !undelivered.remove(&element)
        {
            return Err(format!(
                "I22: at {ended:?} {object} delivers {element}, which was delivered before or never pushed"
            ));
        }
    }
    Ok(())
}

fn replies(operations: &[Operation]) -> impl Iterator<Item = (&Operation, &RawReply)> {
    operations.iter().filter_map(|operation| match &operation.completion {
        Completion::Replied(reply) => Some((operation, reply)),
        Completion::Refused | Completion::Unknown => None,
    })
}

fn number(reply: &RawReply) -> Option<i64> {
    reply.text()?.parse().ok()
}
