//! I9, I25: a cluster settles, and no state of interrupted work is left then.

use std::collections::BTreeSet;

use annulet_cluster::coordinator::{StoreState, StoredMember};
use annulet_cluster::message::MemberState;
use annulet_cluster::slot::SlotState;
use annulet_ring::{NodeRef, Slot};

use crate::world::SimCluster;

/// Whether every slot is at its owner by the ring, that node serves it, it has as many replicas as it should
/// and can have, and no other node has any of its entries. Every member has to be in service, also one without slots.
pub(crate) fn is_settled(world: &SimCluster) -> bool {
    let processes = world.processes.borrow();
    if !world.namenodes().iter().all(|host| processes.get(&host.number).is_some_and(|it| it.ready))
    {
        return false;
    }
    // A node with a data directory has its ports open while it answers `-LOADING`.
    if world.persistence.is_some() && processes.values().any(|it| it.runs && !it.ready) {
        return false;
    }
    let content = world.disk.content();
    let current = content.stored.as_ref().filter(|it| it.store_state == StoreState::Current);
    let Some(stored) = current else { return false };
    let running = processes.values().filter_map(|process| process.inspector.as_ref()?.me());
    let running: BTreeSet<NodeRef> = running.collect();
    let members: BTreeSet<NodeRef> =
        stored.members.values().map(|member| member.info.node.clone()).collect();
    let resting = |member: &StoredMember| {
        matches!(member.info.state, MemberState::Active | MemberState::Drained)
            && !member.info.is_out_of_service
    };
    if members != running || !stored.members.values().all(resting) {
        return false;
    }
    let active = stored.members.values().filter(|it| it.info.state == MemberState::Active);
    let replicas = content.replicas().min(active.count().saturating_sub(1));
    let in_place = Slot::all().all(|slot| {
        let owner = stored.slots[slot].owner.as_ref();
        owner.is_some()
            && stored.slots[slot].replicas.len() == replicas
            && stored.ring.owner(slot) == owner.map(|owner| &owner.id)
    });
    in_place
        && processes.values().filter_map(|process| process.inspector.as_ref()).all(|inspector| {
            let Some(me) = inspector.me() else { return true };
            let mut fits = !inspector.is_suspended();
            inspector.slots(|slot, role, entries| {
                let record = &stored.slots[slot];
                fits &= match record.owner.as_ref() == Some(&me) {
                    true => *role.state() == SlotState::Owner && role.epoch() == record.epoch,
                    false if record.replicas.contains(&me) => {
                        matches!(role.state(), SlotState::Replica { is_attached: true, .. })
                            && role.epoch() == record.epoch
                    }
                    false => *role.state() == SlotState::None && entries == 0,
                };
            });
            fits
        })
}

/// Returns state of interrupted work that nodes still have.
pub(crate) fn leftovers(world: &SimCluster) -> Vec<String> {
    let mut lines = Vec::new();
    for (host, process) in world.processes.borrow().iter() {
        let left = process.inspector.iter().flat_map(|inspector| inspector.leftovers());
        lines.extend(left.map(|(what, count)| format!("{count} {what} on host {host}")));
    }
    lines
}
