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
    Some(Route::over(worker.local::<PeerLinks>().to(node, worker, member), view))
}

impl Route<Rc<PeerLink>> {
    fn over(link: Rc<PeerLink>, view: &View) -> Self {
        Self { index: link.index, owner: link, topology: view.version() }
    }
}

/// Where the commands of a slot run.
pub(crate) enum SlotOwner {
    /// This node owns the slot.
    Local,
    Remote(Route<Rc<PeerLink>>),
    /// The slot has no owner, or its owner is no member any more.
    Missing,
}

/// The links of one worker thread by slot owner. A lookup takes the same time in a cluster of any size, whereas [`route`] searches the
/// members and the links.
#[derive(Default)]
pub(crate) struct RouteTable {
    /// The topology by which slots are looked up, as of the latest [`refresh`](Self::refresh).
    view: Option<Arc<View>>,
    /// One entry for each [owner index](View::owner_index) of `view`.
    entries: Vec<RouteEntry>,
}

#[derive(Clone, Default)]
enum RouteEntry {
    #[default]
    Unknown,
    Local,
    Remote(Rc<PeerLink>),
}

impl RouteTable {
    /// Makes the following lookups use the current topology of `node`. Call it before each batch of lookups, with no `await` in between:
    /// in `annulet dev`, several nodes share a worker thread and thus this table.
    pub(crate) fn refresh(&mut self, node: &Node) {
        let view = node.topology.view();
        if self.view.as_ref().is_none_or(|known| !Arc::ptr_eq(known, &view)) {
            self.entries.clear();
            self.view = Some(view);
        }
    }

    /// Returns the number of nodes in the cluster.
    pub(crate) fn member_count(&self) -> usize {
        self.view.as_ref().map_or(0, |view| view.members().len())
    }

    /// Returns a number that is equal for two slots exactly if they have the same owner.
    pub(crate) fn owner_index(&self, slot: Slot) -> Option<usize> {
        self.view.as_ref()?.owner_index(slot).map(usize::from)
    }

    /// Prefetches what a lookup of this slot will read.
    #[inline]
    pub(crate) fn prefetch(&self, slot: Slot) {
        if let Some(view) = &self.view {
            annulet_store::prefetch_value(view.owner_index(slot));
        }
    }

    /// Returns where the commands of a slot run.
    #[inline]
    pub(crate) fn owner(&mut self, node: &Arc<Node>, worker: &Rc<Worker>, slot: Slot) -> SlotOwner {
        let (Some(view), Some(index)) = (&self.view, self.owner_index(slot)) else {
            return SlotOwner::Missing;
        };
        match self.entries.get(index) {
            Some(RouteEntry::Remote(link)) if !link.is_ending() => {
                SlotOwner::Remote(Route::over(Rc::clone(link), view))
            }
            Some(RouteEntry::Local) => SlotOwner::Local,
            Some(RouteEntry::Remote(_) | RouteEntry::Unknown) | None => {
                let (entry, owner) = look_up(node, worker, view, slot);
                self.entries.resize(self.entries.len().max(index + 1), RouteEntry::Unknown);
                self.entries[index] = entry;
                owner
            }
        }
    }
}

#[cold]
fn look_up(
    node: &Arc<Node>,
    worker: &Rc<Worker>,
    view: &View,
    slot: Slot,
) -> (RouteEntry, SlotOwner) {
    match route(node, worker, view, slot) {
        Some(route) => (RouteEntry::Remote(Rc::clone(&route.owner)), SlotOwner::Remote(route)),
        None if view.owner(slot) == Some(&node.topology.me()) => {
            (RouteEntry::Local, SlotOwner::Local)
        }
        None => (RouteEntry::Unknown, SlotOwner::Missing),
    }
}
