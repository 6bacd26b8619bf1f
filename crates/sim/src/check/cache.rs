//! I8 for keys that may be evicted: such a key may be missing, but it is never old, and an evicted value does not come back (I10).

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_ring::Slot;

use super::{Checkers, ExcusedLosses, linearizability};
use crate::history::{Op, Outcome, Reply};
use crate::workload::CACHED_PREFIX;
use crate::world::SimCluster;

/// Checks every cached key whose slot had no excused loss.
pub(crate) fn check(checks: &mut Checkers, world: &SimCluster, excused: &ExcusedLosses) {
    let history = world.history.borrow();
    let mut by_key: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| op.key.starts_with(CACHED_PREFIX)) {
        by_key.entry(&op.key).or_default().push(op);
    }
    for (key, ops) in by_key {
        if !excused.covers(Slot::of_key(key.as_bytes())) {
            check_key(checks, key, &ops);
        }
    }
}

fn check_key(checks: &mut Checkers, key: &str, ops: &[&Op]) {
    let is_miss = |op: &&Op| matches!(op.ended, Some((_, Outcome::Done(Reply::Null))));
    let (misses, others): (Vec<&Op>, Vec<&Op>) = ops.iter().copied().partition(is_miss);
    linearizability::check_key(checks, key, &others);
    // For each value: when a client first knew that it was stored.
    let mut stored_at: BTreeMap<&[u8], Duration> = BTreeMap::new();
    for op in others {
        let Some((ended, Outcome::Done(Reply::Bytes(reply)))) = &op.ended else { continue };
        let value = if op.command == "SET" { op.value.as_bytes() } else { reply };
        let stored_at = stored_at.entry(value).or_insert(*ended);
        let is_between = |miss: &&&Op| {
            *stored_at < miss.invoked && miss.ended.as_ref().is_some_and(|it| it.0 < op.invoked)
        };
        if let Some(miss) = misses.iter().find(is_between) {
            let missed = miss.invoked;
            checks.violated(format!(
                "I10: {key} was evicted by {missed:?}, and has the same value again at {ended:?}"
            ));
        }
        *stored_at = (*ended).min(*stored_at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a history is accepted. Its operations follow one another, and an empty value is a miss.
    fn accepts(history: &[(&'static str, &str)]) -> bool {
        let op = |(index, &(command, value)): (usize, &(&'static str, &str))| {
            let invoked = Duration::from_secs(1 + 2 * index as u64);
            let reply = if value.is_empty() { Reply::Null } else { Reply::Bytes(value.into()) };
            let ended = Some((invoked + Duration::from_secs(1), Outcome::Done(reply)));
            Op { command, key: String::new(), value: value.to_owned(), invoked, ended }
        };
        let ops: Vec<Op> = history.iter().enumerate().map(op).collect();
        let mut checks = Checkers::default();
        check_key(&mut checks, "k", &Vec::from_iter(&ops));
        checks.violations.is_empty()
    }

    #[test]
    fn an_evictable_key_may_be_missing_but_is_never_old_and_does_not_come_back() {
        assert!(accepts(&[("SET", "1"), ("GET", "1"), ("GET", ""), ("SET", "2"), ("GET", "2")]));
        assert!(!accepts(&[("SET", "1"), ("SET", "2"), ("GET", "1")]));
        assert!(!accepts(&[("SET", "1"), ("GET", ""), ("GET", "1")]));
    }
}
