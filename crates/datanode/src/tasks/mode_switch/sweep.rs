//! [Sweeps](crate::state::mode_switch::Sweeps) the slots of this node for the keys that the changes of key groups have left hidden.

use annulet_cluster::view::View;
use annulet_ring::{Slot, SlotSet};
use annulet_store::{Db, DbKind, Relocation};

use super::UNCONFIRMED_KEYS_MAX;
use crate::exec::mode_switch::{discard_misplaced_keys, pace_deletions};
use crate::node::Node;
use crate::util::time_slice::TimeSlice;

/// Sweeps the slots that are due, and returns whether none is left. With `awaits_replicas`, this node's replicas must have no hidden
/// keys either. Those are deleted by their owners.
pub(super) async fn sweep_slots(node: &Node, view: &View, awaits_replicas: bool) -> bool {
    let sweeps = &node.migration.mode_switch.sweeps;
    let databases = Vec::from_iter(DbKind::Sharded.databases().filter(|db| sweeps.covers(*db)));
    let me = node.topology.me();
    let mut has_swept_own = true;
    let mut has_swept_replicas = true;
    let mut unconfirmed_slots = SlotSet::new();
    let mut unconfirmed_keys = 0;
    let mut time_slice = TimeSlice::new();
    for slot in
        Slot::all().filter(|slot| !databases.is_empty() && sweeps.is_due(&node.slots.fence, *slot))
    {
        let is_owner = view.owner(slot) == Some(&me);
        if !is_owner && !(awaits_replicas && view.replicas(slot).contains(&me)) {
            continue;
        }
        let mut is_swept = true;
        for &db in &databases {
            let deleted = match is_owner {
                true => discard_misplaced_keys(node, db, slot, &mut time_slice).await,
                false => is_clean(node, db, slot, &mut time_slice).await.then_some(0),
            };
            is_swept &= deleted.is_some();
            unconfirmed_slots.extend(deleted.filter(|keys| *keys > 0).map(|_| slot));
            unconfirmed_keys += deleted.unwrap_or(0);
        }
        match (is_swept, is_owner) {
            (true, _) => sweeps.note_swept(Some(slot), view.version()),
            (false, true) => has_swept_own = false,
            (false, false) => has_swept_replicas = false,
        }
        if unconfirmed_keys >= UNCONFIRMED_KEYS_MAX {
            pace_deletions(node, &std::mem::take(&mut unconfirmed_slots)).await;
            unconfirmed_keys = 0;
        }
    }
    if has_swept_own && !databases.is_empty() {
        sweeps.note_swept(None, view.version());
    }
    has_swept_own && has_swept_replicas
}

/// Returns whether a slot is known to have no hidden key of `db`.
async fn is_clean(node: &Node, db: Db, slot: Slot, time_slice: &mut TimeSlice) -> bool {
    let mut is_clean = true;
    let mut next = Some(0);
    while let Some(position) = next.filter(|_| is_clean) {
        let Some(mut guard) = node.slots.lock(slot) else { return false };
        let entries = guard.entries();
        let is_hidden = |key: &[u8]| entries.is_misplaced(db, key);
        next = entries
            .measure(Relocation { from: db, to: db }, position, is_hidden, |_, _| is_clean = false);
        drop(guard);
        time_slice.step().await;
    }
    is_clean
}
