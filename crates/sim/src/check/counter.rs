//! I5 for counters: each number is returned once, in order, and the last is the number of INCRs that ran
//! and were not undone.

use std::collections::BTreeMap;

use annulet_ring::Slot;

use super::{Checkers, ExcusedLosses};
use crate::history::{Op, Outcome, Reply};
use crate::world::SimCluster;

/// Compares the replies to clients with the final values of the counters.
pub(crate) fn check(
    checks: &mut Checkers,
    world: &SimCluster,
    excused: &ExcusedLosses,
    values: &BTreeMap<String, String>,
) {
    let history = world.history.borrow();
    let mut by_key: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| op.command == "INCR") {
        by_key.entry(&op.key).or_default().push(op);
    }
    for (key, ops) in by_key {
        let slot = Slot::of_key(key.as_bytes());
        check_sum(checks, world, excused, key, &ops, values);
        // After a slot became empty, the same numbers are returned again.
        if !excused.covers(slot) {
            check_order(checks, key, &ops);
        }
    }
}

fn check_sum(
    checks: &mut Checkers,
    world: &SimCluster,
    excused: &ExcusedLosses,
    key: &str,
    ops: &[&Op],
    values: &BTreeMap<String, String>,
) {
    let slot = Slot::of_key(key.as_bytes());
    let mut ran = checks.counted.get(key).cloned().unwrap_or_default();
    ran.retain(|&epoch| !excused.covers_write(world, slot, epoch));
    let certain = ran.iter().filter(|&&it| !excused.precedes_promotion(world, slot, it)).count();
    let acknowledged = ops.iter().filter(|op| matches!(op.ended, Some((at, Outcome::Done(_))) if !excused.may_undo(slot, op.invoked, at)));
    let refused = ops.iter().filter(|op| matches!(op.ended, Some((_, Outcome::Refused(_)))));
    let least = if excused.covers_all_writes(world, slot) {
        certain
    } else {
        certain.max(acknowledged.count())
    };
    // An INCR that was retried after a failover has run twice, and may count once.
    let most = ran.len().min(ops.len() - refused.count());
    let Some(found) = values.get(key) else {
        return checks.violated(format!("I25: {key} could not be read in the end"));
    };
    if !(least..=most).contains(&found.parse().unwrap_or(0)) {
        checks.violated(format!(
            "I5: {key} is {found:?} after {least} to {most} INCRs in this life of slot {slot}"
        ));
    }
}

/// Checks that numbers are unique, and that an INCR that began after another had ended returns a larger one.
fn check_order(checks: &mut Checkers, key: &str, ops: &[&Op]) {
    let mut done: Vec<(i64, &Op)> = Vec::new();
    for op in ops {
        if let Some((_, Outcome::Done(Reply::Integer(number)))) = op.ended {
            done.push((number, op));
        }
    }
    done.sort_by_key(|(number, _)| *number);
    let mut invoked_max = done.first().map_or(Default::default(), |(_, op)| op.invoked);
    for pair in done.windows(2) {
        let (a, _) = pair[0];
        let (b, later) = pair[1];
        invoked_max = invoked_max.max(pair[0].1.invoked);
        if a == b {
            checks.violated(format!("I5: {key} gave {a} twice"));
        }
        if later.ended.as_ref().is_some_and(|(ended, _)| *ended < invoked_max) {
            checks.violated(format!("I8: {key} gave {b} before an INCR began that gave less"));
        }
    }
}
