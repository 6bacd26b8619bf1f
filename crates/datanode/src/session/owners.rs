//! Groups keys or slots by owner.

use std::rc::Rc;

use annulet_ring::{NodeRef, Slot};

use super::forward;
use super::frame::Route;
use super::shared::ConnectionState;
use crate::peer::Link;

/// Items of this node, of other nodes, and those whose owner is unknown or out of reach.
pub(super) struct OwnerGroups<C> {
    pub(super) here: C,
    pub(super) there: Vec<(Route<Rc<Link>>, C)>,
    pub(super) nowhere: C,
}

/// Groups items by the owners of their slots.
pub(super) fn by_owner<C: Default + Extend<I>, I>(
    shared: &ConnectionState,
    items: impl Iterator<Item = (Slot, I)>,
) -> OwnerGroups<C> {
    let (view, me) = (shared.node.view(), shared.node.me());
    let mut owners = OwnerGroups { here: C::default(), there: Vec::new(), nowhere: C::default() };
    // For each owner its index in `there`; `None` is one that cannot be reached.
    let mut known: Vec<(&NodeRef, Option<usize>)> = Vec::new();
    for (slot, item) in items {
        let Some(owner) = view.owner(slot) else {
            owners.nowhere.extend([item]);
            continue;
        };
        if *owner == me {
            owners.here.extend([item]);
            continue;
        }
        let found = known.iter().find(|(other, _)| std::ptr::eq(*other, owner));
        let place = found.map(|(_, place)| *place).unwrap_or_else(|| {
            let place = forward::route(shared, &view, slot).map(|route| {
                owners.there.push((route, C::default()));
                owners.there.len() - 1
            });
            known.push((owner, place));
            place
        });
        match place {
            Some(place) => owners.there[place].1.extend([item]),
            None => owners.nowhere.extend([item]),
        }
    }
    owners
}
