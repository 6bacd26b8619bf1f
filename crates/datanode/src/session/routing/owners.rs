//! Groups keys or slots by the node that owns them.

use std::rc::Rc;

use annulet_ring::{NodeRef, Slot};

use crate::peer::PeerLink;
use crate::session::connection::frame::Route;
use crate::session::connection::state::ConnectionState;

/// Keys or slots, grouped by the node that owns them: this node (`local`), each other node (`remote`), or no known node
/// (`unreachable`).
pub(crate) struct OwnerGroups<C> {
    pub(crate) local: C,
    pub(crate) remote: Vec<(Route<Rc<PeerLink>>, C)>,
    pub(crate) unreachable: C,
}

/// Groups items by the owners of their slots, according to the current topology.
pub(crate) fn by_owner<C: Default + Extend<I>, I>(
    shared: &ConnectionState,
    items: impl Iterator<Item = (Slot, I)>,
) -> OwnerGroups<C> {
    let view = shared.node.topology.view();
    let me = shared.node.topology.me();
    let mut owners =
        OwnerGroups { local: C::default(), remote: Vec::new(), unreachable: C::default() };
    // For each owner its index in `remote`; `None` is one that cannot be reached.
    let mut known: Vec<(&NodeRef, Option<usize>)> = Vec::new();
    for (slot, item) in items {
        let Some(owner) = view.owner(slot) else {
            owners.unreachable.extend([item]);
            continue;
        };
        if *owner == me {
            owners.local.extend([item]);
            continue;
        }
        let found = known.iter().find(|(other, _)| std::ptr::eq(*other, owner));
        let reply_index = found.map(|(_, reply_index)| *reply_index).unwrap_or_else(|| {
            let reply_index = shared.route(&view, slot).map(|route| {
                owners.remote.push((route, C::default()));
                owners.remote.len() - 1
            });
            known.push((owner, reply_index));
            reply_index
        });
        match reply_index {
            Some(reply_index) => owners.remote[reply_index].1.extend([item]),
            None => owners.unreachable.extend([item]),
        }
    }
    owners
}
