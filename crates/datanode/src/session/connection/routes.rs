//! Finds the link to the node that owns a slot.

use std::rc::Rc;
use std::sync::Arc;

use annulet_cluster::view::View;
use annulet_ring::Slot;

use super::frame::Route;
use crate::node::Node;
use crate::peer::{PeerLink, PeerLinks};
use crate::state::workers::Worker;

/// Returns the connection to the node that owns `slot` according to the topology `view`. Returns `None` if the slot has no owner, or
/// if this node owns it.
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

/// Caches the connections to slot owners for one batch of pipelined requests, because looking up such a connection takes longer than
/// forwarding a request.
#[derive(Default)]
pub(crate) struct RouteCache {
    /// The topology (which node owns each slot) as of the first lookup since the cache was cleared. All later lookups use it too.
    view: Option<Arc<View>>,
    /// One entry for each node that was looked up: a slot that the node owns, which identifies the node, and the connection to the
    /// node.
    links: Vec<(Slot, Rc<PeerLink>)>,
}

impl RouteCache {
    /// Returns the connection to the node that owns `slot`, as [`route`] does, but looks up each node only once until the cache is
    /// cleared. Returns `None` if the slot has no owner, or if this node owns it.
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

    /// Empties the cache, so that the next batch of requests sees the current owners of the slots.
    pub(crate) fn clear(&mut self) {
        self.view = None;
        self.links.clear();
    }
}
