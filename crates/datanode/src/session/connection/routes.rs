//! Finds the link to the node that owns a slot.

use std::rc::Rc;
use std::sync::Arc;

use annulet_cluster::view::View;
use annulet_ring::Slot;

use super::frame::Route;
use crate::node::Node;
use crate::peer::{PeerLink, PeerLinks};
use crate::state::workers::Worker;

/// Returns the link to the owner of a slot in `view`. Returns `None` if the slot has no owner, or if this node owns it.
pub(crate) fn route(
    node: &Arc<Node>,
    worker: &Rc<Worker>,
    view: &View,
    slot: Slot,
) -> Option<Route<Rc<PeerLink>>> {
    let member = view.owner_member(slot).filter(|member| member.node != node.topology.me())?;
    let owner = worker.local::<PeerLinks>().to(node, worker, member);
    Some(Route { owner, topology: view.version() })
}

/// Remembers the routes that one batch of requests has used, because finding a route takes longer than forwarding a request.
#[derive(Default)]
pub(crate) struct RouteCache {
    /// The topology at the first lookup of the batch.
    view: Option<Arc<View>>,
    /// For each known owner, one of its slots and the link to it.
    links: Vec<(Slot, Rc<PeerLink>)>,
}

impl RouteCache {
    /// Returns the [`route`] to the owner of a slot. Each owner is looked up only once until the cache is cleared.
    pub(crate) fn route(
        &mut self,
        node: &Arc<Node>,
        worker: &Rc<Worker>,
        slot: Slot,
    ) -> Option<Route<Rc<PeerLink>>> {
        let view = self.view.get_or_insert_with(|| node.topology.view());
        let owner = |slot| view.owner(slot).map(std::ptr::from_ref);
        if let Some((_, link)) = self.links.iter().find(|(known, _)| owner(*known) == owner(slot)) {
            return Some(Route { owner: Rc::clone(link), topology: view.version() });
        }
        route(node, worker, view, slot)
            .inspect(|route| self.links.push((slot, Rc::clone(&route.owner))))
    }

    /// Forgets all routes, so that the next batch uses the latest topology.
    pub(crate) fn clear(&mut self) {
        self.view = None;
        self.links.clear();
    }
}
