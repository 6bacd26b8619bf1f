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

/// The sequence number that marks a replica as unusable. No record follows this number, so the replica accepts none until it is copied
/// anew.
pub(crate) const NO_SEQUENCE: u64 = u64::MAX / 2;

/// The state of this node as a replica, for all owners that send it their changes.
#[derive(Debug, Default)]
pub(crate) struct ReplicaState {
    /// The leases that this node has granted to owners. Until a lease ends, this node does not take over that owner's slots.
    pub(crate) grants: Mutex<LeaseGrants>,
    /// Whether this node was promoted for slots that it does not serve yet, because a lease has not ended.
    pub(crate) is_promoting: AtomicBool,
    /// How far this node has received the stream of each owner. An entry outlasts its connection, so that the next one can resume.
    pub(crate) inbound: Mutex<BTreeMap<NodeRef, Arc<tokio::sync::Mutex<InboundStream>>>>,
    /// The other replicas to which this node still has to send the last records of an owner that has failed.
    pub(crate) tails_to_share: Mutex<BTreeSet<TailRecipient>>,
    /// For each owner, the bytes of its slots on this node at the last measurement.
    pub(crate) bytes_by_owner: Mutex<BTreeMap<NodeRef, u64>>,
}

/// What a replica has received of one owner's stream.
#[derive(Debug, Default)]
pub(crate) struct InboundStream {
    /// The id that the owner has given the stream. A stream with a higher id replaces this one.
    pub(crate) id: u64,
    /// The number of bytes of the stream that this node has received.
    pub(crate) offset: u64,
    /// The received bytes that are not applied yet, such as the beginning of a long record.
    pub(crate) unapplied: BytesMut,
    /// The latest records that were applied. They are kept only while slots have several replicas.
    pub(crate) tail: RecordTail,
    /// The topology version of the owner's latest frame.
    pub(crate) topology: u64,
}

impl ReplicaState {
    /// Drops the inbound streams of owners that have left the cluster.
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
