//! I18: each request gets its own reply. I23: a cluster port shows only keys that its node serves, and none that it
//! imports.

use annulet_ring::Slot;

use super::{Checkers, ExcusedLosses};
use crate::history::{Outcome, Reply};
use crate::workload::STABLE_PREFIX;
use crate::world::{SimCluster, TICK};

/// Checks every GET of a key that is not changed, and every list of keys.
pub(crate) fn check(checks: &mut Checkers, world: &SimCluster, excused: &ExcusedLosses) {
    let history = world.history.borrow();
    for op in history.ops.iter().filter(|op| op.command == "GET") {
        let Some(number) = op.key.strip_prefix(STABLE_PREFIX) else { continue };
        match &op.ended {
            Some((_, Outcome::Done(Reply::Bytes(bytes)))) if bytes != number.as_bytes() => {
                let value = String::from_utf8_lossy(bytes);
                checks.violated(format!("I18: the reply to GET {} is {value:?}", op.key));
            }
            Some((at, Outcome::Done(Reply::Null)))
                if world
                    .stable_since
                    .borrow()
                    .get(&op.key)
                    .is_some_and(|since| *since < op.invoked)
                    && !excused.covers(Slot::of_key(op.key.as_bytes())) =>
            {
                checks.violated(format!("I5: {} is lost at {at:?}", op.key));
            }
            _ => {}
        }
    }
    for listing in world.listings.borrow().iter() {
        // States are read after each step.
        let from = listing.invoked.saturating_sub(2 * TICK);
        let to = listing.ended + 2 * TICK;
        for key in &listing.keys {
            let slot = Slot::of_key(key.as_bytes());
            if !checks.ownership.may_have_shown(listing.host, slot, from, to) {
                checks.violated(format!(
                    "I23: between {from:?} and {to:?} host {} shows {key} of slot {slot}, which it does not serve",
                    listing.host
                ));
            }
        }
    }
}
