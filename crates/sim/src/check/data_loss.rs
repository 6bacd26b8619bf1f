//! I5: a slot becomes empty only when a fault has affected its owner. Joins and drains lose nothing.

use std::collections::BTreeSet;

use super::Checkers;
use crate::world::SimCluster;

/// Compares the slots that became empty with the hosts that faults have affected.
pub(crate) fn check(checks: &mut Checkers, world: &SimCluster, hit: &BTreeSet<String>) {
    let content = world.disk.content();
    for reset in &content.resets {
        let id = reset.from.id.to_string();
        let host = id.split(':').next().unwrap_or_default();
        if !hit.contains(host) {
            checks.violated(format!(
                "I5: at {:?} slot {} is reset to empty, though nothing has happened to {}",
                reset.at, reset.slot, reset.from
            ));
        }
    }
}
