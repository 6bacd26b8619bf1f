//! This node's identity and its copy of the cluster's topology.

mod summary;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

use annulet_cluster::message::ClusterId;
use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::view::View;
use annulet_net::{random, secret};
use annulet_ring::{Incarnation, NodeId, NodeRef, SLOT_COUNT, Slot};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use self::summary::TopologySummary;

/// Who this node is, and which node owns each slot as far as this node knows. Readers take no lock.
pub(crate) struct LocalTopology {
    identity: ArcSwap<NodeRef>,
    /// The id of the cluster and the seed of its key hash. They are set once, when the node joins.
    cluster: OnceLock<(ClusterId, u64)>,
    view: ArcSwap<View>,
    /// The latest summary that was asked for, and its view.
    summary: Mutex<(Weak<View>, Arc<TopologySummary>)>,
    /// One bit for each slot: see [`Self::is_remote`].
    remote_slots: [AtomicU64; SLOT_COUNT.div_ceil(64)],
    has_slots: AtomicBool,
    /// This lock is held while a configuration is applied, so that only one thread changes the topology at a time.
    pub(crate) configuring: Mutex<()>,
}

impl LocalTopology {
    /// Creates the topology of a new process, which has a new incarnation and knows no other node.
    pub(crate) fn new(id: NodeId) -> Self {
        let inc = if mutant::is(Mutant::M11) { 1 } else { random::u128() };
        Self {
            identity: ArcSwap::from_pointee(NodeRef { id, inc: Incarnation(inc) }),
            cluster: OnceLock::new(),
            view: ArcSwap::from_pointee(View::default()),
            summary: Mutex::default(),
            remote_slots: std::array::from_fn(|_| AtomicU64::new(0)),
            has_slots: AtomicBool::new(false),
            configuring: Mutex::new(()),
        }
    }

    /// Returns the node's id and incarnation. The incarnation changes when the node was declared dead and starts over.
    pub(crate) fn me(&self) -> NodeRef {
        NodeRef::clone(&self.identity.load())
    }

    /// Returns whether `node` is this node, in its present incarnation.
    pub(crate) fn is_me(&self, node: &NodeRef) -> bool {
        **self.identity.load() == *node
    }

    /// Gives the node a new incarnation. The caller holds [`Self::configuring`].
    pub(crate) fn renew_incarnation(&self) {
        let NodeRef { id, inc } = self.me();
        // The low half stays: it is part of the ids of requests that may still be retried.
        let inc = Incarnation(u128::from(random::u64()) << 64 | u128::from(inc.0 as u64));
        self.identity.store(Arc::new(NodeRef { id, inc }));
    }

    /// Returns the identity that this node proves together with the cluster secret.
    pub(crate) fn proven_identity(&self) -> String {
        let NodeRef { id, inc } = self.me();
        secret::node_identity(self.cluster_id().map(String::as_str), id, inc)
    }

    /// Records the cluster that the node has joined. Only the first call has an effect.
    pub(crate) fn set_cluster(&self, cluster_id: ClusterId, hash_seed: u64) {
        self.cluster.get_or_init(|| (cluster_id, hash_seed));
    }

    /// Returns the id of the cluster, or `None` before the node has joined one. A node with a cluster id has a keyspace.
    pub(crate) fn cluster_id(&self) -> Option<&ClusterId> {
        self.cluster.get().map(|(cluster_id, _)| cluster_id)
    }

    /// Returns the seed of the key hash, or `None` before the node has joined a cluster.
    pub(crate) fn hash_seed(&self) -> Option<u64> {
        self.cluster.get().map(|(_, hash_seed)| *hash_seed)
    }

    /// Returns the latest topology that the node has applied.
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.load_full()
    }

    /// Returns the figures that follow from all slots of `view`. Only the first call for a view reads its slots.
    pub(crate) fn summary(&self, view: &Arc<View>) -> Arc<TopologySummary> {
        let mut cached = self.summary.lock();
        if !std::ptr::eq(cached.0.as_ptr(), Arc::as_ptr(view)) {
            *cached = (Arc::downgrade(view), Arc::new(TopologySummary::of(view)));
        }
        Arc::clone(&cached.1)
    }

    /// Replaces the topology by which requests are routed. The caller holds [`Self::configuring`].
    pub(crate) fn set_view(&self, view: View) {
        self.view.store(Arc::new(view));
        self.has_slots.store(Slot::all().any(|slot| !self.is_remote(slot)), Relaxed);
    }

    /// Returns whether this node owns any slot, by its view.
    pub(crate) fn has_slots(&self) -> bool {
        self.has_slots.load(Relaxed)
    }

    /// Returns whether another node owns the slot in the latest topology that this node has applied to that slot. Takes no lock, so
    /// the answer may be outdated at once.
    #[inline]
    pub(crate) fn is_remote(&self, slot: Slot) -> bool {
        self.remote_slots[slot.index() / 64].load(Relaxed) >> (slot.index() % 64) & 1 == 1
    }

    /// Sets the answer of [`Self::is_remote`]. The caller holds [`Self::configuring`], so no other thread changes the bit.
    pub(crate) fn set_remote(&self, slot: Slot, is_remote: bool) {
        if self.is_remote(slot) != is_remote {
            self.remote_slots[slot.index() / 64].fetch_xor(1 << (slot.index() % 64), Relaxed);
        }
    }

    /// Returns the number of slots that this node owns or is in doubt about, by its view.
    pub(crate) fn slots_owned(&self) -> usize {
        self.summary(&self.view()).owner(&self.me()).map_or(0, |it| it.slots.len())
    }

    /// Returns the number of slots of which this node is an in-sync replica.
    pub(crate) fn slots_replicated(&self) -> usize {
        self.summary(&self.view()).replica_slots(&self.me())
    }
}
