//! Keeps slots from moving to or from a node with a wrong clock, because their keys would expire at the wrong time
//! (docs/internals/store.md#deadlines).

use annulet_ring::{Ring, balance};

use super::weights::ring_members;
use crate::coordinator::state::Cluster;

/// Returns `ring` without the moves to and from members with wrong clocks. A slot that needs a new owner goes to such a
/// member only if no member with a right clock can take it.
pub(super) fn with_right_clocks(cluster: &Cluster, ring: Ring) -> Ring {
    if !cluster.members.values().any(|member| member.clock.is_wrong) {
        return ring;
    }
    let mut others = ring_members(cluster);
    others.retain(|member| !cluster.has_wrong_clock(&member.id));
    let among_others = balance(&ring, &others);
    Ring::of_owners(|slot| {
        let planned = ring.owner(slot)?;
        let owner =
            cluster.slots.get(slot).owner.as_ref().and_then(|it| cluster.members.get(&it.id));
        let chosen = match owner.filter(|it| it.has_share()) {
            Some(owner) if owner.clock.is_wrong || cluster.has_wrong_clock(planned) => {
                &owner.node().id
            }
            None if cluster.has_wrong_clock(planned) => among_others.owner(slot).unwrap_or(planned),
            Some(_) | None => planned,
        };
        Some(chosen.clone())
    })
}
