//! The state of replication on one node, which is the owner of some slots and a replica of others.
//!
//! ```text
//! owner                                                         replica
//! write -> change record -> stream (one per replica node) ====> apply under the slot's lock
//!            |                                                    |
//!            reply waits at the gate <======= acknowledgement, which is also a lease
//! ```
//!
//! Each record gets a *position* from one counter of the node. A reply depends on the last record of its slots, so it needs no more than
//! a position and a set of streams: a [`ReplyBarrier`]. The [log](super::persistence) gets the same records, and has a position of its own
//! in the barrier.
//!
//! Invariants
//! - The records of a slot enter its streams under the slot's lock, and so in order.
//! - The streams of a slot are those of its in-sync replicas. They change only with a configuration (R6).
//! - Without replicas and a log a slot makes no record, and its commands test one flag.

mod gate;
pub(crate) mod memory_pressure;
pub(crate) mod record;
mod stream;
mod tail;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use annulet_cluster::replication::{LeaseGrants, ReplicationMode, ReplicationPolicy, SlotVersion};
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_ring::{Epoch, NodeRef, Slot};
use annulet_store::{ChangeRecord, ChangeSink, DbKind};
use arc_swap::ArcSwap;
use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use self::gate::GateWaiters;
pub(crate) use self::gate::{GateRegistration, NotAcknowledged, ReplyBarrier};
use self::record::Record;
use self::stream::UnsentRecords;
pub(crate) use self::stream::{RecordBatch, ReplicationStream};
pub(crate) use self::tail::{RecordTail, TailRecipient};
use super::dedup::DedupTable;
use super::log_queue::LogQueue;
use crate::state::slots::SlotLock;

/// The sequence number of a replica that cannot be used: no record continues it, and no owner attaches to it.
pub(crate) const NO_SEQUENCE: u64 = u64::MAX / 2;

/// The replication streams from and to one node, and the replies that wait for them.
#[derive(Debug, Default)]
pub(crate) struct Replication {
    /// The queue of the log, if the node has a data directory.
    pub(crate) log: Option<Arc<LogQueue>>,
    /// Whether replies wait for replicas.
    is_sync: AtomicBool,
    /// The number of replicas that slots should have.
    replicas: AtomicUsize,
    /// The setting `min-replicas-to-write`.
    pub(crate) min_replicas_to_write: AtomicUsize,
    /// The latest topology version in which a slot may have lost acknowledged writes.
    loss_version: AtomicU64,
    /// The position of the latest record.
    position: AtomicU64,
    /// Replies that depend on records before this position may have been failed.
    failed_before: AtomicU64,
    /// By the bit of a stream: the position before which its replies are failed. `failed_before` is the highest of them.
    failed_streams: Mutex<BTreeMap<u64, u64>>,
    /// Whether the mode has ever been async, so that a failover may lose writes that were acknowledged then.
    has_been_async: AtomicBool,
    /// The records from before the latest switch to sync mode.
    sync_switch: Mutex<ReplyBarrier>,
    /// The streams that have slots.
    streams: ArcSwap<Vec<Arc<ReplicationStream>>>,
    /// The number of streams so far. Held while a stream gains or loses a slot.
    streams_opened: Mutex<u64>,
    /// By slot; allocated with the first replica. Each is locked after its slot.
    slots: OnceLock<Box<[SlotCell]>>,
    waiters: Mutex<GateWaiters>,
    /// The leases that this node has granted to owners.
    pub(crate) grants: Mutex<LeaseGrants>,
    /// Whether slots wait for the end of such a lease.
    pub(crate) is_promoting: AtomicBool,
    /// How far this node has received the stream of each owner. It outlasts a connection, so that the next one resumes.
    pub(crate) inbound: Mutex<BTreeMap<NodeRef, Arc<tokio::sync::Mutex<InboundStream>>>>,
    /// The former owners of slots that have had a failover, whose last records the other replicas may lack, and those replicas.
    pub(crate) tails_to_share: Mutex<BTreeSet<TailRecipient>>,
    /// By owner: the bytes of the slots of which this node is a replica, at the last measurement.
    pub(crate) replica_bytes: Mutex<BTreeMap<NodeRef, u64>>,
    /// The unacknowledged records of the streams that were closed last, and the log position from which their replies may be sent.
    removed_streams: Mutex<ReplyBarrier>,
    /// That log position, for reading without the lock.
    removed_streams_log_position: AtomicU64,
    pub(crate) dedup: DedupTable,
    /// Number of full syncs from this node, in slots.
    pub(crate) full_syncs: AtomicU64,
    /// Number of streams from this node that were resumed after a broken connection.
    pub(crate) resumed_streams: AtomicU64,
}

/// Keeps the state of a slot in one cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct SlotCell(Mutex<SlotReplication>);

/// The replicas of one slot that this node owns.
#[derive(Debug, Default)]
struct SlotReplication {
    streams: SmallVec<[Arc<ReplicationStream>; 1]>,
    /// The epoch at which the replicas were attached.
    term: Epoch,
    /// The topology version at which they were.
    topology: u64,
    /// The slot's sequence number after its latest record.
    sequence: u64,
    /// The position of its latest record.
    position: u64,
}

/// What a replica has received of one owner's stream.
#[derive(Debug, Default)]
pub(crate) struct InboundStream {
    /// The number of the stream at its owner. A higher one replaces it.
    pub(crate) id: u64,
    /// Bytes that have been received.
    pub(crate) offset: u64,
    /// The last of them, which have not been applied.
    pub(crate) unapplied: BytesMut,
    /// The latest records that were applied, while slots have several replicas.
    pub(crate) tail: RecordTail,
    /// The topology version of the owner's latest frame.
    pub(crate) topology: u64,
}

/// Why the commands of a slot have to wait for its replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReplicaStall {
    /// A replica is behind. That ends by itself.
    Backpressure,
    /// A replica does not answer, and the NameNode has not removed it.
    Unresponsive,
}

impl Replication {
    pub(crate) fn with_log(log: Arc<LogQueue>) -> Self {
        Self { log: Some(log), ..Self::default() }
    }

    fn slot(&self, slot: Slot) -> MutexGuard<'_, SlotReplication> {
        self.slots.get_or_init(|| Slot::all().map(|_| SlotCell::default()).collect())[slot.index()]
            .0
            .lock()
    }

    /// Prefetches what commands on these slots read of their replication.
    #[inline]
    pub(crate) fn prefetch(&self, slots: impl Iterator<Item = Slot>) {
        if let Some(states) = self.slots.get() {
            slots.for_each(|slot| annulet_store::prefetch_value(&states[slot.index()]));
        }
    }

    /// Returns the streams that have slots.
    pub(crate) fn streams(&self) -> Arc<Vec<Arc<ReplicationStream>>> {
        self.streams.load_full()
    }

    /// Returns the streams whose ids are above `latest_id`, and raises that to the highest of them.
    pub(crate) fn streams_after(&self, latest_id: &mut u64) -> Vec<Arc<ReplicationStream>> {
        let new: Vec<_> =
            self.streams.load().iter().filter(|it| it.id > *latest_id).cloned().collect();
        *latest_id = new.iter().map(|it| it.id).max().unwrap_or(*latest_id);
        new
    }

    /// Returns whether replies of this node may have to wait for replicas.
    pub(crate) fn is_gating(&self) -> bool {
        self.is_sync.load(SeqCst) && !self.streams.load().is_empty()
    }

    /// Returns whether forwarded requests are retried after a failover.
    #[inline]
    pub(crate) fn allows_retries(&self) -> bool {
        self.is_enabled() && self.is_sync.load(Relaxed)
    }

    /// Returns whether slots should have replicas.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.replicas.load(Relaxed) > 0
    }

    /// Returns whether slots should have more than one replica.
    pub(crate) fn has_several_replicas(&self) -> bool {
        self.replicas.load(Relaxed) > 1
    }

    /// Returns whether a failover may lose acknowledged writes. A replica may still lack those from before a switch to sync mode.
    pub(crate) fn may_lose_writes_in_failover(&self) -> bool {
        self.has_been_async.load(SeqCst)
    }

    /// Notes that a slot may have lost acknowledged writes in this topology version.
    pub(crate) fn note_loss(&self, version: u64) {
        self.loss_version.fetch_max(version, SeqCst);
    }

    /// Returns the latest topology version in which a slot may have lost acknowledged writes; 0 if there is none.
    pub(crate) fn loss_version(&self) -> u64 {
        self.loss_version.load(SeqCst)
    }

    /// Returns whether a write that was acknowledged after topology `version` may be lost.
    pub(crate) fn may_have_lost_writes_since(&self, version: u64) -> bool {
        self.loss_version.load(SeqCst) > version
    }

    /// Returns whether a locked slot has fewer in-sync replicas than `min-replicas-to-write`.
    #[inline]
    pub(crate) fn lacks_replicas(&self, slot: Slot) -> bool {
        let needed = self.min_replicas_to_write.load(Relaxed);
        needed > 0 && self.count_streams(slot, |stream| !stream.is_unresponsive()) < needed
    }

    /// Returns the number of a slot's streams that meet a condition.
    #[inline(never)]
    fn count_streams(&self, slot: Slot, predicate: impl Fn(&ReplicationStream) -> bool) -> usize {
        self.slots.get().map_or(0, |slots| {
            slots[slot.index()].0.lock().streams.iter().filter(|it| predicate(it)).count()
        })
    }

    /// Returns whether a replica of one of these slots is full, and this node has no key to evict for it.
    #[inline]
    pub(crate) fn is_replica_out_of_memory(&self, slots: &[Slot], kind: DbKind) -> bool {
        self.is_enabled() && self.has_full_replica(slots, kind)
    }

    #[inline(never)]
    fn has_full_replica(&self, slots: &[Slot], kind: DbKind) -> bool {
        let is_out = |stream: &ReplicationStream| {
            stream.memory.is_full(kind) && !stream.memory.can_evict(kind)
        };
        self.streams.load().iter().any(|stream| is_out(stream))
            && slots.iter().any(|&slot| self.count_streams(slot, is_out) > 0)
    }

    /// Sets whether replies wait for replicas.
    pub(crate) fn set_policy(&self, policy: ReplicationPolicy) {
        self.replicas.store(policy.replicas, Relaxed);
        let is_sync = policy.mode == ReplicationMode::Sync;
        self.has_been_async.fetch_or(!is_sync, SeqCst);
        let mut switch = self.sync_switch.lock();
        // A command that has read the old flag had appended its record before.
        if !self.is_sync.swap(is_sync, SeqCst) && is_sync {
            *switch = self.barrier_for_all();
        }
    }

    /// Returns whether the mode is sync, and the replicas have all writes that were acknowledged before it was.
    pub(crate) fn is_synchronous(&self) -> bool {
        let switch = self.sync_switch.lock();
        self.is_sync.load(SeqCst) && self.is_acknowledged(*switch)
    }

    /// Makes the in-sync replicas of `view` those of a locked slot that this node owns. `base_term` is the term of the slot's content if
    /// this node has received it as a replica.
    pub(crate) fn attach(&self, guard: &mut SlotLock<'_>, view: &View, base_term: Option<Epoch>) {
        let slot = guard.slot();
        let replicas = view.replicas(guard.slot());
        // Too few replicas will have the writes that wait, so the removal of a replica must not release their replies.
        if replicas.len() < self.min_replicas_to_write.load(Relaxed)
            && self.count_streams(slot, |_| true) > replicas.len()
            && !self.slot_barrier(slot).is_empty()
        {
            self.fail_held_replies(slot, |stream| !replicas.contains(&stream.replica));
        }
        if replicas.is_empty() {
            return self.detach(guard);
        }
        let mut state = self.slot(slot);
        let term = if state.streams.is_empty() { base_term } else { Some(state.term) };
        // A replica that has restarted from its disk may lack writes whose replies wait. So they go on waiting for its former process,
        // until the NameNode hears from this node and removes the new one (R19).
        state.streams.retain(|stream| {
            replicas.iter().any(|it| it.id == stream.replica.id) || {
                self.leave_stream(stream, slot);
                false
            }
        });
        let kept = state.streams.len();
        for replica in replicas {
            if !state.streams.iter().any(|stream| stream.replica.id == replica.id) {
                state.streams.push(self.join_stream(replica, slot));
            }
        }
        if state.streams.len() > kept {
            // All replicas begin a new term, so that one encoding of each record serves them all.
            (state.term, state.topology) = (guard.companion().epoch(), view.version());
            state.sequence = guard.sequence();
            self.log.as_ref().inspect(|log| log.begin_term(slot, state.term, state.sequence));
            let base = SlotVersion { term, sequence: state.sequence };
            let term = state.term;
            let began = view.began(slot);
            let topology = state.topology;
            let attach = record::Attach { base, began, topology };
            self.append_to_streams(&mut state, |out| {
                Record::encode_attach(slot, term, &attach, &mut out.bytes);
            });
        }
        guard.set_replicated(true);
    }

    /// Ends the replication of a locked slot.
    pub(crate) fn detach(&self, guard: &mut SlotLock<'_>) {
        if guard.is_replicated() {
            guard.set_replicated(false);
            let streams = std::mem::take(&mut self.slot(guard.slot()).streams);
            streams.iter().for_each(|stream| self.leave_stream(stream, guard.slot()));
        }
    }

    fn join_stream(&self, replica: &NodeRef, slot: Slot) -> Arc<ReplicationStream> {
        let mut opened = self.streams_opened.lock();
        let streams = self.streams.load();
        let stream =
            streams.iter().find(|it| it.replica == *replica).cloned().unwrap_or_else(|| {
                *opened += 1;
                let used = streams.iter().fold(0, |used, it| used | it.bit);
                // Beyond 64 streams some share a bit, which only lets replies wait for more than they need.
                let bit =
                    1 << if used == u64::MAX { *opened % 64 } else { used.trailing_ones().into() };
                let stream = Arc::new(ReplicationStream::new(replica.clone(), *opened, bit));
                self.streams.store(Arc::new(streams.iter().chain([&stream]).cloned().collect()));
                stream
            });
        stream.slots.lock().insert(slot);
        stream
    }

    /// Takes a locked slot out of a stream. With its last one the stream is closed, and replies wait for the log instead.
    fn leave_stream(&self, stream: &Arc<ReplicationStream>, slot: Slot) {
        // Later replies, also of reads, may show writes that the removed replica lacks (R20).
        self.log.as_ref().inspect(|log| log.hold_slot_replies(slot));
        let _one_at_a_time = self.streams_opened.lock();
        let mut slots = stream.slots.lock();
        if slots.remove(slot) && slots.is_empty() {
            self.hold_replies_until_logged(stream);
            let streams = self.streams.load();
            let others = streams.iter().filter(|it| !Arc::ptr_eq(it, stream));
            self.streams.store(Arc::new(others.cloned().collect()));
            stream.close();
        }
    }

    fn append_to_streams(&self, state: &mut SlotReplication, encode: impl Fn(&mut UnsentRecords)) {
        state.position = self.position.fetch_add(1, SeqCst) + 1;
        state.streams.iter().for_each(|stream| stream.append(state.position, &encode));
    }

    /// Returns what the reply to a command on a locked slot with change records has to wait for. Seals the slot's changes.
    pub(crate) fn reply_barrier(
        &self,
        guard: &mut SlotLock<'_>,
        has_sealed: bool,
        is_write: bool,
    ) -> ReplyBarrier {
        let has_written = has_sealed || guard.has_unsealed_changes();
        guard.seal(&[]);
        let log_position =
            self.log.as_ref().map_or(0, |log| log.reply_position(guard.slot(), is_write));
        if !guard.is_replicated() || !self.is_sync.load(SeqCst) {
            return ReplyBarrier::default().with_log(log_position);
        }
        let slot = guard.slot();
        let mut state = self.slot(guard.slot());
        // The acknowledgement of a record proves that no replica was promoted before the command ran. A lease proves the same without a
        // round trip; without one, an empty record asks for the proof.
        if !has_written {
            let now_ms = clock::boot_millis();
            if !state.streams.iter().all(|stream| stream.has_lease(now_ms)) {
                let sequence = state.sequence;
                let empty =
                    ChangeRecord { slot, sequence, effects: &[], offloaded: None, annotation: &[] };
                self.append_changes(&mut state, empty);
            }
        }
        state.barrier().with_log(log_position)
    }

    /// Returns a barrier that passes when all replicas of a slot have its latest record, in either mode.
    pub(crate) fn slot_barrier(&self, slot: Slot) -> ReplyBarrier {
        self.slots.get().map(|slots| slots[slot.index()].0.lock().barrier()).unwrap_or_default()
    }

    fn append_changes(&self, state: &mut SlotReplication, record: ChangeRecord<'_>) {
        let term = state.term;
        let base = std::mem::replace(&mut state.sequence, record.sequence);
        self.append_to_streams(state, |out| {
            Record::encode_changes_header(&record, term, base, &mut out.bytes);
            match record.offloaded {
                Some(effects) => out.extend_shared(effects),
                None => out.bytes.extend_from_slice(record.effects),
            }
            record.annotation.iter().for_each(|part| out.bytes.extend_from_slice(part));
        });
    }

    /// Returns why a command on a replicated slot cannot run now. The end of a stall is a change of the node.
    pub(crate) fn stall_reason(&self, slot: Slot, is_write: bool) -> Option<ReplicaStall> {
        // The usual case needs no look at the slot.
        if !self.streams.load().iter().any(|it| it.is_full() || it.is_unresponsive()) {
            return None;
        }
        let stall_reason = |stream: &Arc<ReplicationStream>| {
            let is_full = is_write && stream.is_full();
            match stream.is_unresponsive() {
                true if is_full || self.is_sync.load(Relaxed) => Some(ReplicaStall::Unresponsive),
                _ => is_full.then_some(ReplicaStall::Backpressure),
            }
        };
        self.slot(slot).streams.iter().filter_map(stall_reason).max()
    }

    /// Returns whether this node sends the changes of a slot to `replica`.
    pub(crate) fn is_attached(&self, slot: Slot, replica: &NodeRef) -> bool {
        self.streams
            .load()
            .iter()
            .any(|it| it.replica == *replica && it.slots.lock().contains(slot))
    }

    /// Returns the topology version at which a slot of this node last got a new replica; 0 if it has none.
    pub(crate) fn attached_at(&self, slot: Slot) -> u64 {
        let state = self.slots.get().map(|slots| slots[slot.index()].0.lock());
        state.filter(|it| !it.streams.is_empty()).map_or(0, |it| it.topology)
    }

    /// Drops what is kept for owners that have left the cluster.
    pub(crate) fn prune_former_owners(&self, view: &View) {
        let mut inbound = self.inbound.lock();
        // An owner with a newer topology may have joined since this node's.
        inbound.retain(|owner, stream| {
            view.knows(owner)
                || Arc::strong_count(stream) > 1
                || !stream.try_lock().is_ok_and(|it| it.topology < view.version())
        });
    }

    /// Returns the most bytes that a replica has not acknowledged.
    pub(crate) fn lag_bytes(&self) -> u64 {
        self.streams.load().iter().map(|stream| stream.backlog_bytes()).max().unwrap_or(0)
    }
}

impl SlotReplication {
    fn barrier(&self) -> ReplyBarrier {
        let waiting = self.streams.iter().filter(|stream| !stream.has_acknowledged(self.position));
        ReplyBarrier::new(self.position, waiting.fold(0, |bits, stream| bits | stream.bit))
    }
}

impl ChangeSink for Replication {
    fn append(&self, record: ChangeRecord<'_>, is_replicated: bool) {
        if let Some(log) = &self.log {
            log.append_changes(record);
        }
        if is_replicated {
            self.append_changes(&mut self.slot(record.slot), record);
        }
    }
}
