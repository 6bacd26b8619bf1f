//! Chooses the nodes for the replicas of each slot.

use std::collections::BTreeSet;

use annulet_ring::{NodeId, ReplicaCandidate, Ring, SlotMap, SlotSet, place_replicas};

use super::facts::{Facts, Layout};
use super::large_databases::{large_databases, relieve_replicas};
use crate::coordinator::state::Member;

/// Returns the target replicas for the target owners in `ring`; `None` if slots should have no replicas.
pub(super) fn target_replicas(
    facts: &Facts<'_>,
    earlier: Option<&Layout>,
    ring: &Ring,
) -> Option<SlotMap<Vec<NodeId>>> {
    let candidate = |member: &Member| ReplicaCandidate {
        member: annulet_ring::Member { id: member.node().id.clone(), weight: member.info.weight },
        domain: member.info.domain.clone(),
    };
    let sharing = facts.cluster.members.values().filter(|member| member.has_share());
    let replicas = facts.cluster.policy().replicas;
    // A node that has joined with a wrong clock gets replicas only if they have no equally safe place, since a replica may be promoted.
    let is_preferred =
        |it: &&Member| !it.clock.is_wrong || facts.cluster.slots.owned(&it.node().id) > 0;
    let needs_all = independence(sharing.clone().filter(is_preferred), replicas + 1)
        < independence(sharing.clone(), replicas + 1);
    let candidates: Vec<ReplicaCandidate> =
        sharing.filter(|it| needs_all || is_preferred(it)).map(candidate).collect();
    let returned: Vec<_> = facts.cluster.returned_nodes().collect();
    let large: SlotSet = large_databases(facts.cluster).map(|(slot, _)| slot).collect();
    let holders = |slot| {
        let former = returned.iter().filter(move |(_, it)| it.held.contains(slot));
        let mut present = facts.holders(earlier, slot);
        if large.contains(slot) {
            // The last plan decides which copy is surplus, so that no full sync is in vain.
            present.sort_by_key(|id| !facts.previous.target_replicas(slot).contains(id));
        }
        former.map(|(id, _)| *id).chain(present)
    };
    (replicas > 0).then(|| {
        let mut targets = place_replicas(ring, &candidates, replicas, &large, holders);
        match earlier.is_none() && relieve_replicas(facts, ring, &mut targets) {
            // The relief has changed the nodes' numbers of replicas, which a later plan would even out.
            true => {
                place_replicas(ring, &candidates, replicas, &large, |slot| targets[slot].iter())
            }
            false => targets,
        }
    })
}

/// Returns over how many zones, machines and nodes these members can spread `copies` copies of a slot.
fn independence<'a>(
    members: impl Iterator<Item = &'a Member> + Clone,
    copies: usize,
) -> [usize; 3] {
    let domains: BTreeSet<_> = members.clone().map(|it| &it.info.domain).collect();
    let zones: BTreeSet<_> = domains.iter().map(|it| &it.zone).collect();
    [zones.len(), domains.len(), members.count()].map(|count| count.min(copies))
}
