//! What a node keeps as the replica of other owners' slots. The task that applies their records is in `tasks/replication/receiver.rs`.

mod tail;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use annulet_cluster::replication::LeaseGrants;
use annulet_cluster::view::View;
use annulet_ring::NodeRef;
use bytes::BytesMut;
use parking_lot::Mutex;

pub(crate) use self::tail::{RecordTail, TailRecipient};

/// The sequence number that marks this node's replica of a slot as unusable. No replicated write continues from this number, so the
/// replica accepts no writes until the slot is copied again in full.
pub(crate) const NO_SEQUENCE: u64 = u64::MAX / 2;

/// The state of this node as a replica, for all owners that send it their changes.
#[derive(Debug, Default)]
pub(crate) struct ReplicaState {
    /// The leases that this node has granted to owners. A lease is a promise not to take over the owner's slots for a short time.
    pub(crate) grants: Mutex<LeaseGrants>,
    /// Whether a failover has made this node the owner of slots that it does not serve yet. This node first waits until its lease to
    /// the former owner ends, which is its promise not to take over.
    pub(crate) is_promoting: AtomicBool,
    /// How far this node has received each owner's replication stream. An entry outlives its connection, so that a new connection can
    /// resume the stream.
    pub(crate) inbound: Mutex<BTreeMap<NodeRef, Arc<tokio::sync::Mutex<InboundStream>>>>,
    /// The other replicas of a failed owner that may lack its last writes. This node still has to send them the last records that it
    /// got.
    pub(crate) tails_to_share: Mutex<BTreeSet<TailRecipient>>,
    /// For each owner, the bytes of memory that this node uses for replicas of that owner's slots, as last measured.
    pub(crate) bytes_by_owner: Mutex<BTreeMap<NodeRef, u64>>,
}

/// The state of one owner's replication stream at the receiving replica.
#[derive(Debug, Default)]
pub(crate) struct InboundStream {
    /// The id that the owner has given this replication stream. A stream with a higher id from the same owner replaces this stream.
    pub(crate) id: u64,
    /// The number of bytes of the replication stream that this node has received.
    pub(crate) offset: u64,
    /// The received bytes that are not applied yet, such as the beginning of a long record.
    pub(crate) unapplied: BytesMut,
    /// The latest records that this node has applied. If the owner fails, they are sent to the other replicas, which may lack them.
    /// They are kept only if slots have several replicas.
    pub(crate) tail: RecordTail,
    /// The owner's topology version, as stated in its latest replication message.
    pub(crate) topology: u64,
}

impl ReplicaState {
    /// Drops the state of the replication streams from owners that have left the cluster.
    pub(crate) fn prune_former_owners(&self, view: &View) {
        let mut inbound = self.inbound.lock();
        // A stream is also kept while a connection uses it, or if its owner has a newer topology. That owner may just have joined.
        inbound.retain(|owner, stream| {
            view.knows(owner)
                || Arc::strong_count(stream) > 1
                || !stream.try_lock().is_ok_and(|it| it.topology < view.version())
        });
    }
}
