//! I11: no key expires early or late, except by the error that the clock of its owner has, and none loses its time to live.
//! I10: deleted keys do not return.

use std::collections::BTreeMap;
use std::time::Duration;

use annulet_ring::Slot;

use super::{Checkers, ExcusedLosses, ExecutedWrite};
use crate::history::{Op, Outcome, Reply};
use crate::workload::{EXPIRING_PREFIX, millis_of};
use crate::world::{SimCluster, TICK};

/// Checks every key with a time to live.
pub(crate) fn check(checks: &mut Checkers, world: &SimCluster, excused: &ExcusedLosses) {
    let history = world.history.borrow();
    let mut by_key: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
    for op in history.ops.iter().filter(|op| op.key.starts_with(EXPIRING_PREFIX)) {
        by_key.entry(&op.key).or_default().push(op);
    }
    for (name, ops) in by_key {
        if let Some(key) = Key::new(checks, world, excused, name, &ops) {
            for op in ops {
                if let Some(fault) = key.fault(checks, world, op) {
                    checks.violated(fault);
                }
            }
        }
    }
}

/// The most by which some wall clocks were wrong, in each direction.
#[derive(Default)]
struct ClockErrors {
    ahead: Duration,
    behind: Duration,
}

impl ClockErrors {
    /// Returns the errors that nodes had between two times while they served a slot.
    fn of_owners(
        checks: &Checkers,
        world: &SimCluster,
        slot: Slot,
        from: Duration,
        to: Duration,
    ) -> Self {
        let mut errors = Self::default();
        for (&host, jumps) in world.clock_errors.borrow().iter() {
            let ends = jumps.iter().skip(1).map(|(at, _)| *at).chain([to]);
            for (&(began, error_ms), ended) in jumps.iter().zip(ends) {
                // States are read after each step.
                let from = from.max(began).saturating_sub(2 * TICK);
                let to = to.min(ended) + 2 * TICK;
                if from <= to && checks.ownership.may_have_shown(host, slot, from, to) {
                    let most = if error_ms > 0 { &mut errors.ahead } else { &mut errors.behind };
                    *most = Duration::from_millis(error_ms.unsigned_abs()).max(*most);
                }
            }
        }
        errors
    }
}

struct Key<'a> {
    name: &'a str,
    set: ExecutedWrite,
    /// The time at which the key should expire if all clocks are right.
    deadline: Duration,
    /// When the deletion of the key was requested, and when it was acknowledged.
    deletion: Option<Duration>,
    deleted: Option<Duration>,
    /// Whether the key's slot had an excused loss.
    is_reset: bool,
    /// Whether a failover may have undone an acknowledged deletion.
    is_rolled_back: bool,
    /// Until this time a node that was cut off may still serve the slot without knowing of the deletion.
    settled: Duration,
}

impl<'a> Key<'a> {
    /// Returns `None` when the key was not set, as far as its client knows.
    fn new(
        checks: &Checkers,
        world: &SimCluster,
        excused: &ExcusedLosses,
        name: &'a str,
        ops: &[&Op],
    ) -> Option<Self> {
        let set = ops.iter().find(|op| op.command == "SET")?;
        if !matches!(set.ended, Some((_, Outcome::Done(_)))) {
            return None;
        }
        let set = checks.written.get(&set.value)?.last()?.clone();
        let slot = Slot::of_key(name.as_bytes());
        let deletion = ops.iter().find(|op| op.command == "DEL");
        let deleted = deletion.and_then(|op| match &op.ended {
            Some((at, Outcome::Done(_))) => Some(*at),
            _ => None,
        });
        Some(Self {
            name,
            deadline: set.at + Duration::from_millis(millis_of(name)?),
            set,
            deletion: deletion.map(|op| op.invoked),
            deleted,
            is_reset: excused.covers(slot),
            is_rolled_back: excused.is_rolled_back(slot),
            settled: world.settled.get().unwrap_or(Duration::MAX),
        })
    }

    /// Returns what is wrong with a reply.
    fn fault(&self, checks: &Checkers, world: &SimCluster, op: &Op) -> Option<String> {
        let (ended, Outcome::Done(reply)) = op.ended.as_ref()? else { return None };
        let is_there = match (op.command, reply) {
            ("GET", Reply::Bytes(_)) => true,
            ("GET", Reply::Null) => false,
            ("PTTL", Reply::Integer(left_ms)) => *left_ms != -2,
            _ => return None,
        };
        let Self { name, set, .. } = self;
        let may_be_stale = self.is_rolled_back || self.is_reset && *ended <= self.settled;
        if is_there && !may_be_stale && self.deleted.is_some_and(|at| at < op.invoked) {
            return Some(format!("I10: {name} is there at {ended:?} and was deleted before"));
        }
        if *reply == Reply::Integer(-1) {
            return Some(format!("I11: {name} has lost its time to live; it was set {set}"));
        }
        let at_set = ClockErrors::of_owners(checks, world, set.slot, set.at, set.at);
        // A key that has expired on a clock that was ahead stays away when that clock is corrected.
        let since = if is_there { op.invoked } else { set.at };
        let at_read = ClockErrors::of_owners(checks, world, set.slot, since, *ended);
        // The server reads its clock, in milliseconds, at some time in between.
        let first = self.deadline.saturating_sub(at_set.behind + at_read.ahead + 2 * TICK);
        let last = self.deadline + at_set.ahead + at_read.behind + 2 * TICK;
        let deadline = match reply {
            Reply::Integer(left_ms) if is_there => {
                let left = Duration::from_millis(left_ms.unsigned_abs());
                (op.invoked + left, *ended + left)
            }
            _ if is_there => (op.invoked, Duration::MAX),
            // A full node may evict the key.
            _ if world.has_memory_limits() => return None,
            _ if self.is_reset || self.deletion.is_some_and(|deletion| deletion <= *ended) => {
                return None;
            }
            _ => (Duration::ZERO, *ended),
        };
        let fault = match () {
            () if deadline.1 < first => "expires early",
            () if deadline.0 > last => "expires late",
            () => return None,
        };
        Some(format!(
            "I11: {name} {fault}: {} at {ended:?} gives {reply:?}; it was set {set} and its time is over between {first:?} and {last:?}",
            op.command
        ))
    }
}
