//! Properties of the placement of replicas.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::balance;

fn candidate(number: usize, weight: u32, zone: &str, host: &str) -> ReplicaCandidate {
    let member = Member { id: NodeId::new(&format!("n{number}")).unwrap(), weight };
    ReplicaCandidate { member, domain: FailureDomain { zone: zone.into(), host: host.into() } }
}

fn equals(count: usize) -> Vec<ReplicaCandidate> {
    (0..count).map(|number| candidate(number, 100, "", "")).collect()
}

/// Owners and replicas of all slots.
struct Layout {
    ring: Ring,
    replicas: SlotMap<Vec<NodeId>>,
}

impl Layout {
    fn new(candidates: &[ReplicaCandidate], replicas: usize) -> Self {
        Self { ring: Ring::new(), replicas: SlotMap::filled(Vec::new()) }.then(candidates, replicas)
    }

    fn then(&self, candidates: &[ReplicaCandidate], replicas: usize) -> Self {
        let members: Vec<Member> = candidates.iter().map(|it| it.member.clone()).collect();
        let ring = balance(&self.ring, &members);
        Self {
            replicas: place_replicas(&ring, candidates, replicas, &SlotSet::new(), |slot| {
                self.holders(slot)
            }),
            ring,
        }
    }

    fn holders(&self, slot: Slot) -> impl Iterator<Item = &NodeId> {
        self.ring.owner(slot).into_iter().chain(&self.replicas[slot])
    }

    fn share(&self, id: &NodeId) -> usize {
        self.replicas.iter().filter(|ids| ids.contains(id)).count()
    }
}

#[test]
fn the_copies_of_unsharded_databases_are_spread_evenly() {
    for count in 2..=8 {
        let candidates = equals(count);
        let layout = Layout::new(&candidates, 1);
        for id in candidates.iter().map(|it| &it.member.id) {
            let databases = (0..).map_while(Slot::of_database);
            let copies = databases.filter(|&slot| layout.holders(slot).any(|it| it == id)).count();
            assert!(
                copies <= 32_usize.div_ceil(count) + 1,
                "{id} has {copies} among {count} nodes"
            );
        }
    }
}

#[test]
fn shares_are_even_and_an_owner_has_few_partners() {
    for count in [2, 3, 5, 20] {
        let candidates = equals(count);
        let layout = Layout::new(&candidates, 1);
        for id in candidates.iter().map(|it| &it.member.id) {
            let share = layout.share(id);
            let fair = SLOT_COUNT / count;
            assert!(share <= fair + fair / 4, "{id} has {share} replicas among {count} nodes");
            let slots = layout.ring.slots_of(id);
            let partners: BTreeSet<_> = slots.iter().flat_map(|it| &layout.replicas[it]).collect();
            assert!(partners.len() >= 2.min(count - 1), "{partners:?}");
            assert!(partners.len() <= 3 * PARTNERS, "{partners:?}");
        }
    }
}

#[test]
fn a_join_copies_little_more_than_the_share_of_the_new_node() {
    let before = Layout::new(&equals(3), 1);
    let after = before.then(&equals(4), 1);
    let is_new = |slot, id| !before.holders(slot).any(|held| held == id);
    let copies: usize =
        Slot::all().map(|slot| after.holders(slot).filter(|id| is_new(slot, *id)).count()).sum();
    assert!(copies <= 2 * SLOT_COUNT / 4 * 11 / 10, "{copies}");
}

#[test]
fn too_few_nodes_hold_one_copy_each() {
    assert!(Layout::new(&equals(1), 2).replicas.iter().all(Vec::is_empty));
    assert!(Layout::new(&equals(2), 2).replicas.iter().all(|ids| ids.len() == 1));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn replicas_are_isolated_and_settle(
        nodes in prop::collection::vec((1..300_u32, 0..2_u8, 0..3_u8), 2..8),
        replicas in 1..=3_usize,
    ) {
        let candidates: Vec<ReplicaCandidate> = nodes
            .iter()
            .enumerate()
            .map(|(at, (weight, zone, host))| {
                candidate(at, *weight, &zone.to_string(), &format!("{zone}.{host}"))
            })
            .collect();
        let domain = |id: &NodeId| &candidates.iter().find(|it| it.member.id == *id).unwrap().domain;
        let layout = Layout::new(&candidates[1..], replicas).then(&candidates, replicas);
        for slot in Slot::all().step_by(7) {
            let holders: BTreeSet<&NodeId> = layout.holders(slot).collect();
            prop_assert_eq!(holders.len(), candidates.len().min(replicas + 1));
            let owner = domain(layout.ring.owner(slot).unwrap());
            let best = candidates.iter().map(|it| it.domain.isolation_from(owner)).max();
            prop_assert_eq!(holders.iter().map(|id| domain(id).isolation_from(owner)).max(), best);
        }
        let again = layout.then(&candidates, replicas);
        let moved = Slot::all()
            .filter(|&slot| again.replicas[slot].iter().any(|id| !layout.replicas[slot].contains(id)));
        prop_assert_eq!(moved.count(), 0);
    }
}
