//! The owner's side of replication: which replicas each slot has, and the streams that carry its change records to them.
//!
//! There is one stream for each node that holds replicas of this node's slots. The [overview](super) follows a write through it.
//!
//! Invariants
//! - The records of a slot enter its streams under the slot's lock, and so in the order of their commands.
//! - The streams of a slot are those of its in-sync replicas. They change only with a configuration of the NameNode (R6).
//! - A slot is marked as replicated exactly when it has streams. The commands of other slots test only that mark.
//!
//! Locks are taken in this order: the slot, its [`SlotReplication`], `streams_opened`, the locks of a stream, and last the gate.

pub(crate) mod memory_pressure;
pub(crate) mod record;
mod stream;

use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use annulet_cluster::gate::{self, StreamId, Ticket};
use annulet_cluster::message::CopyVersion;
use annulet_cluster::policy::{ClusterPolicy, ReplicationMode};
use annulet_cluster::replication::SlotVersion;
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_ring::{Epoch, NodeId, NodeRef, Slot};
use annulet_store::{ChangeRecord, DbKind};
use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use self::record::Record;
use self::stream::UnsentRecords;
pub(crate) use self::stream::{RecordBatch, ReplicationStream};
use super::gate::ReplyGate;
use super::log_queue::LogQueue;
use crate::state::buffer_budget::BufferBudget;
use crate::state::slots::SlotLock;
use crate::state::stall::Stall;

/// The replication streams from this node to the replicas of its slots.
#[derive(Debug)]
pub(crate) struct Replication {
    /// Limits how many unacknowledged bytes each replication stream may buffer.
    budget: Arc<BufferBudget>,
    gate: Arc<ReplyGate>,
    /// The queue of records for the log file, or `None` if this node has no data directory.
    log: Option<Arc<LogQueue>>,
    /// Whether replication is in sync mode, in which a reply waits until the replicas have acknowledged the write.
    is_sync: AtomicBool,
    /// The number of replicas that each slot should have.
    replicas: AtomicUsize,
    /// The setting `min-replicas-to-write`.
    pub(crate) min_replicas_to_write: AtomicUsize,
    /// The latest topology version in which a slot may have lost acknowledged writes.
    loss_version: AtomicU64,
    /// Whether replication has ever been in async mode. A failover may lose writes that were acknowledged to clients in that mode.
    has_been_async: AtomicBool,
    /// The end of each replication stream at the latest switch from async to sync mode. The switch is complete when the replicas have
    /// acknowledged these offsets.
    sync_switch: Mutex<Ticket>,
    /// The open replication streams: one for each node that holds a replica of a slot of this node.
    streams: ArcSwap<Vec<Arc<ReplicationStream>>>,
    /// The number of replication streams opened so far, which is also the id of the newest stream. This lock is held while a stream
    /// gains or loses a slot.
    streams_opened: Mutex<u64>,
    /// The stream that was closed last, with its replica. Replies that have waited for it name that replica as their cause.
    latest_closed: Mutex<Option<(StreamId, NodeId)>>,
    /// The stream whose replica has last made a command wait before it ran, or 0.
    latest_stalling: AtomicU64,
    /// The replicas of each slot. The table is allocated when the first slot gets a replica.
    slots: OnceLock<Box<[SlotCell]>>,
    /// The number of slots that this node has copied to a new replica.
    pub(crate) full_syncs: AtomicU64,
    /// The number of replication streams that were resumed after a broken connection, and of slots that were sent only as their missed
    /// changes.
    pub(crate) partial_syncs: AtomicU64,
}

/// The replication state of one slot, aligned to a cache line to avoid false sharing between slots.
#[derive(Debug, Default)]
#[repr(align(64))]
struct SlotCell(Mutex<SlotReplication>);

/// The replicas of one slot that this node owns.
#[derive(Debug, Default)]
struct SlotReplication {
    streams: SmallVec<AttachedStream, 1>,
    /// The slot's *term*: the slot's epoch at the time when this node began to replicate it to its current replicas. Each record
    /// carries the term, so that a replica can skip records from other terms.
    term: Epoch,
    /// The topology version in which the slot last got a new replica.
    topology: u64,
    /// The slot's sequence number, which counts its writes, as of the latest record for the replicas.
    sequence: u64,
}

/// The replication stream to one replica of a slot, with the position of the slot's latest record in that stream.
#[derive(Debug)]
struct AttachedStream {
    stream: Arc<ReplicationStream>,
    /// The byte offset in the replication stream at which the slot's latest record ends.
    offset: u64,
}

impl Replication {
    pub(super) fn new(
        gate: Arc<ReplyGate>,
        log: Option<Arc<LogQueue>>,
        budget: Arc<BufferBudget>,
    ) -> Self {
        Self {
            budget,
            gate,
            log,
            is_sync: AtomicBool::new(false),
            replicas: AtomicUsize::new(0),
            min_replicas_to_write: AtomicUsize::new(0),
            loss_version: AtomicU64::new(0),
            has_been_async: AtomicBool::new(false),
            sync_switch: Mutex::default(),
            streams: ArcSwap::default(),
            streams_opened: Mutex::new(0),
            latest_closed: Mutex::default(),
            latest_stalling: AtomicU64::new(0),
            slots: OnceLock::new(),
            full_syncs: AtomicU64::new(0),
            partial_syncs: AtomicU64::new(0),
        }
    }

    /// Locks the replication state of a slot. Returns `None` if no slot of this node has ever had a replica.
    fn slot_if_used(&self, slot: Slot) -> Option<MutexGuard<'_, SlotReplication>> {
        self.slots.get().map(|slots| slots[slot.index()].0.lock())
    }

    /// Locks the replication state of a slot. The first call allocates that state for all slots.
    fn slot(&self, slot: Slot) -> MutexGuard<'_, SlotReplication> {
        self.slots.get_or_init(|| Slot::all().map(|_| SlotCell::default()).collect())[slot.index()]
            .0
            .lock()
    }

    /// Prefetches the replication state of these slots into the CPU's cache, before their commands run.
    #[inline]
    pub(crate) fn prefetch(&self, slots: impl Iterator<Item = Slot>) {
        if let Some(states) = self.slots.get() {
            slots.for_each(|slot| annulet_store::prefetch_value(&states[slot.index()]));
        }
    }

    /// Returns the open replication streams: one for each node that holds a replica of a slot of this node.
    pub(crate) fn streams(&self) -> Arc<Vec<Arc<ReplicationStream>>> {
        self.streams.load_full()
    }

    /// Returns the open replication streams whose id is above `latest_id`, and raises `latest_id` to the highest of their ids.
    pub(crate) fn streams_after(&self, latest_id: &mut u64) -> Vec<Arc<ReplicationStream>> {
        let new: Vec<_> =
            self.streams.load().iter().filter(|it| it.offsets.id > *latest_id).cloned().collect();
        *latest_id = new.iter().map(|it| it.offsets.id).max().unwrap_or(*latest_id);
        new
    }

    /// Returns whether replies of this node may have to wait for replicas.
    pub(crate) fn is_gating(&self) -> bool {
        self.is_sync.load(SeqCst) && !self.streams.load().is_empty()
    }

    /// Returns whether each slot should have a synchronous replica.
    #[inline]
    pub(crate) fn has_sync_replicas(&self) -> bool {
        self.is_enabled() && self.is_sync.load(Relaxed)
    }

    /// Returns whether replication is enabled, that is, whether each slot should have at least one replica.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.replicas.load(Relaxed) > 0
    }

    /// Returns whether slots should have more than one replica.
    pub(crate) fn has_several_replicas(&self) -> bool {
        self.replicas.load(Relaxed) > 1
    }

    /// Returns whether a failover may lose acknowledged writes. This stays true after a switch from async to sync mode, because a
    /// replica may still lack writes from before the switch.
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

    /// Returns how many replicas of a slot have a replication stream that matches `predicate`.
    #[inline(never)]
    fn count_streams(&self, slot: Slot, predicate: impl Fn(&ReplicationStream) -> bool) -> usize {
        self.slot_if_used(slot)
            .map_or(0, |state| state.streams().filter(|it| predicate(it)).count())
    }

    /// Returns whether a replica of one of these slots has reached its memory limit, and this node has no key left to evict to make
    /// room on that replica.
    #[inline]
    pub(crate) fn is_replica_out_of_memory(&self, slots: &[Slot], kind: DbKind) -> bool {
        self.is_enabled() && self.has_full_replica(slots, kind)
    }

    #[inline(never)]
    fn has_full_replica(&self, slots: &[Slot], kind: DbKind) -> bool {
        let is_out = |stream: &ReplicationStream| {
            stream.memory.is_full(kind) && !stream.memory.can_evict(kind)
        };
        slots.iter().any(|&slot| self.count_streams(slot, is_out) > 0)
    }

    /// Sets the number of replicas that slots should have, and whether replies wait for them.
    pub(crate) fn set_policy(&self, policy: ClusterPolicy) {
        self.replicas.store(policy.replicas, Relaxed);
        let is_sync = policy.mode == ReplicationMode::Sync;
        self.has_been_async.fetch_or(!is_sync, SeqCst);
        let mut switch = self.sync_switch.lock();
        // A command reads the flag after it has appended its record under the lock of the stream. `ticket_for_all` takes that lock too.
        // So either the command finds the new flag and waits, or the ticket includes its record.
        if !self.is_sync.swap(is_sync, SeqCst) && is_sync {
            *switch = self.ticket_for_all();
        }
    }

    /// Returns whether replication is in sync mode, and the replicas have caught up with all writes from before the switch to that
    /// mode.
    pub(crate) fn is_synchronous(&self) -> bool {
        let switch = self.sync_switch.lock();
        self.is_sync.load(SeqCst) && !self.gate.unacknowledged_part(&switch).waits_for_replicas()
    }

    /// Starts to replicate a locked slot of this node to the replicas in the topology `view`, and stops replicating it to other nodes.
    ///
    /// If this node has just been promoted, `base_term` is the epoch at which the former owner began to replicate the slot. The
    /// replicas use it to check that their copies equal this node's copy.
    pub(crate) fn attach(&self, guard: &mut SlotLock<'_>, view: &View, base_term: Option<Epoch>) {
        let slot = guard.slot();
        let replicas = view.replicas(guard.slot());
        // If a removal leaves fewer replicas than `min-replicas-to-write`, the replies that wait for the removed replica must fail.
        if replicas.len() < self.min_replicas_to_write.load(Relaxed)
            && self.count_streams(slot, |_| true) > replicas.len()
            && !self.slot_ticket(slot).is_empty()
        {
            self.revoke_tickets(slot, |stream| !replicas.contains(&stream.replica));
        }
        if replicas.is_empty() {
            return self.detach(guard);
        }
        let mut state = self.slot(slot);
        let term = if state.streams.is_empty() { base_term } else { Some(state.term) };
        // Replicas are compared by their ids, without their incarnations. A replica that has restarted from its disk may lack writes
        // whose replies wait. Those replies go on waiting for its former process, until the NameNode removes the replica (R19).
        state.streams.retain(|AttachedStream { stream, .. }| {
            replicas.iter().any(|it| it.id == stream.replica.id) || {
                self.leave_stream(stream, slot);
                false
            }
        });
        let kept = state.streams.len();
        for replica in replicas {
            if !state.streams().any(|stream| stream.replica.id == replica.id) {
                state
                    .streams
                    .push(AttachedStream { stream: self.join_stream(replica, slot), offset: 0 });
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
            state.append(|out| {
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
            streams.iter().for_each(|it| self.leave_stream(&it.stream, guard.slot()));
        }
    }

    /// Adds a locked slot to the replication stream that goes to `replica`, and returns that stream. Opens the stream if there is none
    /// yet.
    fn join_stream(&self, replica: &NodeRef, slot: Slot) -> Arc<ReplicationStream> {
        let mut opened = self.streams_opened.lock();
        let streams = self.streams.load();
        let stream =
            streams.iter().find(|it| it.replica == *replica).cloned().unwrap_or_else(|| {
                *opened += 1;
                let stream = Arc::new(ReplicationStream::new(
                    replica.clone(),
                    *opened,
                    Arc::clone(&self.budget),
                ));
                // The gate learns of the stream before any other thread can find it.
                self.gate.open_stream(&stream.offsets);
                self.streams.store(Arc::new(streams.iter().chain([&stream]).cloned().collect()));
                stream
            });
        assert!(!stream.is_closed(), "a closed stream is still listed");
        stream.slots.lock().insert(slot);
        stream
    }

    /// Removes a locked slot from a replication stream, and closes the stream if no slot is left. Replies that were waiting for the
    /// closed stream then wait until the log on disk has recorded the replica's removal.
    fn leave_stream(&self, stream: &Arc<ReplicationStream>, slot: Slot) {
        // Later replies, also of reads, may show writes that the removed replica lacks (R20).
        self.log.as_ref().inspect(|log| log.hold_slot_replies(slot));
        let _one_at_a_time = self.streams_opened.lock();
        let mut slots = stream.slots.lock();
        if slots.remove(slot) && slots.is_empty() {
            // No slot appends to the stream any more. The topology that removes the replica is in the log's queue already.
            *self.latest_closed.lock() = Some((stream.offsets.id, stream.replica.id.clone()));
            let has_backlog = stream.backlog_bytes() > 0;
            let log = self.log.as_ref().filter(|_| has_backlog);
            self.gate.close_stream(&stream.offsets, log.map_or(0, |log| log.request_sync()));
            let streams = self.streams.load();
            let others = streams.iter().filter(|it| !Arc::ptr_eq(it, stream));
            self.streams.store(Arc::new(others.cloned().collect()));
            stream.close();
        }
    }

    /// Appends one command's changes to the replication stream of each replica of the slot. The slot must be locked and have replicas.
    pub(super) fn append(&self, record: ChangeRecord<'_>) {
        self.slot(record.slot).append_changes(record);
    }

    /// In sync mode, makes a reply wait for the replicas of a locked slot, by adding the slot's latest record to the reply's `ticket`.
    /// The command's changes must already be in the replication streams.
    ///
    /// A read may append an empty record first. Its acknowledgement proves that no replica has taken over the slot.
    #[inline]
    pub(super) fn wait_for_replicas(&self, slot: Slot, has_written: bool, ticket: &mut Ticket) {
        if !self.is_sync.load(SeqCst) {
            return;
        }
        let mut state = self.slot(slot);
        // The clock is read after the command has run, so a lease that is valid now was valid during the whole command.
        let has_all_leases = || {
            let now_ms = clock::boot_millis();
            state.streams().all(|stream| stream.has_lease(now_ms))
        };
        if gate::needs_confirmation(has_written, has_all_leases) {
            let sequence = state.sequence;
            let empty =
                ChangeRecord { slot, sequence, effects: &[], offloaded: None, annotation: &[] };
            state.append_changes(empty);
        }
        state.add_to(ticket);
    }

    /// Returns a ticket, a condition that can be waited for: all replicas of the slot have acknowledged its latest record. This works
    /// in both sync and async mode.
    pub(crate) fn slot_ticket(&self, slot: Slot) -> Ticket {
        let mut ticket = Ticket::default();
        self.slot_if_used(slot).inspect(|state| state.add_to(&mut ticket));
        ticket
    }

    /// Returns a ticket like [`Self::slot_ticket`] for all slots. It leaves out access reports, which a replica may well miss.
    pub(crate) fn ticket_for_writes(&self) -> Ticket {
        let mut ticket = Ticket::default();
        let states = Slot::all().filter_map(|slot| self.slot_if_used(slot));
        states.for_each(|state| state.add_to(&mut ticket));
        ticket
    }

    /// Returns a ticket, a condition that can be waited for: the replicas of all slots have acknowledged every record so far. This
    /// works in both sync and async mode.
    fn ticket_for_all(&self) -> Ticket {
        let _no_new_stream = self.streams_opened.lock();
        let mut ticket = Ticket::default();
        let streams = self.streams.load();
        let records = streams.iter().filter_map(|it| it.offsets.unacknowledged(it.end_offset()));
        records.for_each(|record| ticket.wait_for_replica(record));
        ticket
    }

    /// Returns the ticket for a read that has seen all slots of this node without locking them. Returns `None` if a replica has not
    /// granted a lease, so that the read has to be confirmed for each slot.
    pub(super) fn ticket_for_leased_read(&self) -> Option<Ticket> {
        if !self.is_gating() {
            return Some(Ticket::default());
        }
        let ticket = self.ticket_for_all();
        let now_ms = clock::boot_millis();
        let streams = self.streams.load();
        streams.iter().all(|it| it.has_lease(now_ms) && !it.is_unresponsive()).then_some(ticket)
    }

    /// Fails all replies that wait for certain replicas of a slot. `predicate` selects the replicas by their replication streams.
    ///
    /// Call this under the slot's lock when this node loses the slot, or the slot loses a required replica. Call it before the slot is
    /// removed from its streams, because that removal could let the replies be sent.
    pub(crate) fn revoke_tickets(
        &self,
        slot: Slot,
        predicate: impl Fn(&ReplicationStream) -> bool,
    ) {
        let Some(state) = self.slot_if_used(slot) else { return };
        state.streams().filter(|it| predicate(it)).for_each(|it| self.gate.revoke(&it.offsets));
    }

    /// Returns how many replicas of a slot have acknowledged all the records that `ticket` names.
    pub(crate) fn count_acknowledged(&self, slot: Slot, ticket: &Ticket) -> usize {
        self.count_streams(slot, |it| it.offsets.has_acknowledged(ticket.offset_in(it.offsets.id)))
    }

    /// Returns whether a slot has replicas, and each of them has granted a lease that is still valid. A lease is a promise not to take
    /// over the slot, so reads need no round trip to the replicas.
    pub(crate) fn has_leases(&self, slot: Slot) -> bool {
        let state = self.slot(slot);
        let now_ms = clock::boot_millis();
        !state.streams.is_empty() && state.streams().all(|stream| stream.has_lease(now_ms))
    }

    /// Returns why a command on this slot must wait for a replica before it runs, or `None` if it need not wait. The task that sends
    /// to that replica wakes the waiting commands when they can run.
    pub(crate) fn stall_reason(&self, slot: Slot, is_write: bool) -> Option<Stall> {
        let stall_reason = |stream: &ReplicationStream| {
            let is_full = is_write && stream.is_full();
            let stall = match stream.is_unresponsive() {
                true if is_full || self.is_sync.load(Relaxed) => Some(Stall::ReplicaUnresponsive),
                _ => is_full.then_some(Stall::ReplicaBacklog),
            };
            stall.inspect(|_| self.latest_stalling.store(stream.offsets.id, Relaxed))
        };
        // An unresponsive replica counts before a slow one, because that stall does not end by itself.
        self.slot(slot)
            .streams()
            .filter_map(stall_reason)
            .max_by_key(|it| *it == Stall::ReplicaUnresponsive)
    }

    /// Returns the replica that has last made a command wait before it ran.
    pub(crate) fn latest_stalling_replica(&self) -> Option<NodeId> {
        self.replica_of(self.latest_stalling.load(Relaxed))
    }

    /// Returns the replica of a stream that is open, or that was closed last.
    pub(super) fn replica_of(&self, stream: StreamId) -> Option<NodeId> {
        let streams = self.streams.load();
        let open =
            streams.iter().find(|it| it.offsets.id == stream).map(|it| it.replica.id.clone());
        open.or_else(|| Some(self.latest_closed.lock().clone().filter(|it| it.0 == stream)?.1))
    }

    /// Returns whether this node sends the changes of a slot to `replica`.
    pub(crate) fn is_attached(&self, slot: Slot, replica: &NodeRef) -> bool {
        self.streams
            .load()
            .iter()
            .any(|it| it.replica == *replica && it.slots.lock().contains(slot))
    }

    /// Returns the version that the replicas of a locked slot have after its latest record; `None` if the slot has no replica.
    pub(crate) fn replicated_version(&self, slot: Slot) -> Option<CopyVersion> {
        let state = self.slot_if_used(slot).filter(|it| !it.streams.is_empty())?;
        Some(CopyVersion { term: state.term, sequence: state.sequence })
    }

    /// Returns the topology version at which a slot of this node last got a new replica; 0 if it has none.
    pub(crate) fn attached_at(&self, slot: Slot) -> u64 {
        let state = self.slot_if_used(slot);
        state.filter(|it| !it.streams.is_empty()).map_or(0, |it| it.topology)
    }

    /// Returns the largest replication lag of any replica, in unacknowledged bytes.
    pub(crate) fn lag_bytes(&self) -> u64 {
        self.streams.load().iter().map(|stream| stream.backlog_bytes()).max().unwrap_or(0)
    }
}

impl SlotReplication {
    fn streams(&self) -> impl Iterator<Item = &ReplicationStream> {
        self.streams.iter().map(|attached| &*attached.stream)
    }

    /// Appends a record to the replication stream of each replica of this slot. `encode` writes the record, once for each stream.
    fn append(&mut self, encode: impl Fn(&mut UnsentRecords)) {
        debug_assert!(
            !self.streams.is_empty(),
            "a slot is marked as replicated, but has no stream"
        );
        self.streams.iter_mut().for_each(|it| it.offset = it.stream.append(&encode));
    }

    fn append_changes(&mut self, record: ChangeRecord<'_>) {
        let term = self.term;
        let base = std::mem::replace(&mut self.sequence, record.sequence);
        debug_assert!(
            record.sequence >= base,
            "the records of slot {} are out of order",
            record.slot
        );
        let encode = |out: &mut UnsentRecords| {
            Record::encode_changes_header(&record, term, base, &mut out.bytes);
            match record.offloaded {
                Some(effects) => out.extend_shared(effects),
                None => out.bytes.extend_from_slice(record.effects),
            }
            record.annotation.iter().for_each(|part| out.bytes.extend_from_slice(part));
        };
        match record.is_access_report() {
            // The slot's offsets stay, so that no reply waits for this record.
            true => self.streams().for_each(|stream| _ = stream.append(encode)),
            false => self.append(encode),
        }
    }

    /// Adds the slot's latest record to `ticket`, so that the reply waits for each replica that has not acknowledged that record yet.
    #[inline]
    fn add_to(&self, ticket: &mut Ticket) {
        let records =
            self.streams.iter().filter_map(|it| it.stream.offsets.unacknowledged(it.offset));
        records.for_each(|record| ticket.wait_for_replica(record));
    }
}

#[cfg(test)]
impl Replication {
    /// Adds a replica to a slot, for tests that run without a keyspace.
    pub(super) fn add_replica(&self, slot: Slot, replica: &NodeRef) -> Arc<ReplicationStream> {
        let stream = self.join_stream(replica, slot);
        self.slot(slot).streams.push(AttachedStream { stream: Arc::clone(&stream), offset: 0 });
        stream
    }

    /// Undoes [`Self::add_replica`].
    pub(super) fn remove_replicas(&self, slot: Slot) {
        let streams = std::mem::take(&mut self.slot(slot).streams);
        streams.iter().for_each(|it| self.leave_stream(&it.stream, slot));
    }
}
