//! Keeps the promise that no acknowledged write is lost. It takes each write to the replicas and to the disk, and holds the reply until
//! the write has arrived there.
//!
//! # One write through time
//!
//! A client sends `SET k v` to the owner of the key's slot. The slot has one replica in sync mode, and the owner has a data directory.
//!
//! ```text
//!      worker of the client              log writer           sender of the stream         replica
//!  1   locks the slot, runs SET
//!  2   seals the change record,
//!      appends it to -----------------> log queue
//!      and to -----------------------------------------------> stream
//!  3   takes a ticket, unlocks
//!  4   holds the reply, and goes on
//!  5                                    writes the file       sends RECORDS -------------> applies and logs the record
//!  6   gate <-------------------------- log has advanced
//!      gate <------------------------------------------------ gets ACK <------------------ sends ACK
//!  7   is woken, and sends OK
//! ```
//!
//! 1. The command changes the key at once. The store collects the effects of the command in the slot's open *change record*.
//! 2. Before the slot is unlocked, [`Durability::add_to_ticket`] *seals* that record. The store passes it to [`Durability`], which
//!    appends it to the [log's queue](log_queue) and to the [stream](replication) of each replica. All this happens under the slot's
//!    lock, so the log and the replicas get the records of a slot in the order of their commands.
//! 3. The command gets a [`Ticket`]. The ticket names the end of the record in the log and in each stream.
//! 4. The connection keeps the reply aside, and runs its next commands. No lock is held while a reply waits.
//! 5. The log writer writes the record to the file, and syncs it if `fsync` is `always`. On a healthy disk the worker writes a small
//!    batch itself. Meanwhile the stream's sender sends the record, and the replica applies it and writes it to its own log.
//! 6. Both report their progress to the [reply gate](gate).
//! 7. When the log and all replicas have the record, the ticket *passes*, which means that the reply may be sent. The gate wakes the
//!    connection, which sends the reply.
//!
//! # Reads
//!
//! Between steps 3 and 7 another client can read the new value, although a failover could still undo it. So a read gets a ticket too,
//! for the latest record of its slot. Usually that record is acknowledged already, the ticket is empty, and the gate is not involved.
//!
//! A read also needs proof that this node was still the owner. Each acknowledgement grants a *lease*: the replica promises not to take
//! over for a short time. A read that finds no valid lease appends an empty record, and waits for its acknowledgement.
//!
//! # When something fails
//!
//! The gate *revokes* a ticket when the write can no longer be confirmed. A revoked ticket never passes.
//!
//! | event | what happens to the held reply |
//! |---|---|
//! | A replica is slow. | The reply waits. When the stream's backlog is full, further writes wait before they run. |
//! | A replica is silent. | The owner asks the NameNode to remove the replica from all of the owner's slots. The owner writes that removal to its log, and then sends the reply. |
//! | That removal leaves fewer replicas than `min-replicas-to-write`. | The ticket is revoked, and the client gets an error. |
//! | A replica is silent, and the NameNode does not remove it. | After some seconds the client gets an error. |
//! | This node loses the slot. | The ticket is revoked, and the client gets an error. |
//! | The disk fails. | The client gets an error, and further writes are refused. Reads go on. |
//!
//! The error for a write is `-INDETERMINATE`, because the write has run and may or may not last. The error for a read is `-TRYAGAIN`.
//! If another node had forwarded the write, that node retries it. The record has carried the request's id and reply to the replica,
//! so a new owner [knows](dedup) whether the write has run.
//!
//! # What checks this
//!
//! The gate's rules are a pure state machine, [`annulet_cluster::gate`], which the model check runs through every order of events.
//! Loom tries the interleavings of threads in three files only: [`gate`], [`positions`] and `pubsub/pending_messages.rs`. The log's
//! queue and the streams are not among them. The simulator and `scripts/checks/nemesis` test all parts together.

pub(crate) mod dedup;
pub(crate) mod gate;
pub(crate) mod log_queue;
pub(crate) mod persistence;
pub(crate) mod positions;
pub(crate) mod protection;
pub(crate) mod replica;
pub(crate) mod replication;
pub(crate) mod resync_backlog;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use annulet_cluster::gate::{NotAcknowledged, StreamId, Ticket, Verdict};
use annulet_cluster::message::DiskReport;
use annulet_cluster::view::View;
use annulet_disk::LogEnd;
use annulet_net::clock;
use annulet_ring::Slot;
use annulet_store::{ChangeRecord, ChangeSink};

use self::dedup::DedupTable;
use self::gate::{GateRegistration, ReplyGate};
use self::log_queue::LogQueue;
use self::persistence::Persistence;
use self::protection::Protection;
use self::replica::ReplicaState;
use self::replication::Replication;
use self::resync_backlog::ResyncBacklogs;
use crate::config::Config;
use crate::state::buffer_budget::BufferBudget;
use crate::state::slots::{LocalSlots, SlotLock};
use crate::state::stats::{CauseKind, Delays};
use crate::state::topology::LocalTopology;
use crate::util::sync;

/// The parts of a node that keep acknowledged writes from being lost: replication, the log on disk, and the reply gate. The gate
/// delays each reply until the replicas and the log have the writes that the reply depends on.
pub(crate) struct Durability {
    pub(crate) gate: Arc<ReplyGate>,
    /// The replication streams, which send the writes of this node's slots to their replicas.
    pub(crate) replication: Replication,
    /// The changes that replicas miss while their node restarts.
    pub(crate) resync_backlogs: ResyncBacklogs,
    /// The state that this node keeps as a replica of other nodes' slots.
    pub(crate) replica: ReplicaState,
    /// The ids and replies of recent forwarded writes, so that a retry does not run a write twice.
    pub(crate) dedup: DedupTable,
    /// The slots that the NameNode must not give up if this node falls silent.
    pub(crate) protection: Protection,
    /// The data directory, if there is one.
    pub(crate) persistence: Option<Persistence>,
    /// The queue of records for the log file, or `None` if this node has no data directory.
    log: Option<Arc<LogQueue>>,
    delays: Arc<Delays>,
}

/// Remembers that a task has asked to be woken when the replicas and the log have its writes. With it, the task does not ask again
/// each time that it is polled.
#[derive(Debug, Default)]
pub(crate) struct TicketWait {
    registration: GateRegistration,
    /// How often the task has yielded before it writes the log. Yielding lets other tasks add their records to the same write.
    yields: u8,
}

impl TicketWait {
    /// Returns the replication stream for which the task has waited last, or `None` if it was the log.
    pub(crate) fn awaited(&self) -> Option<StreamId> {
        self.registration.woken_by()
    }
}

impl std::fmt::Debug for Durability {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Durability").finish_non_exhaustive()
    }
}

impl ChangeSink for Durability {
    fn append(&self, record: ChangeRecord<'_>, is_replicated: bool) {
        if let Some(log) = &self.log {
            log.append_changes(record);
            self.resync_backlogs.append(&record);
        }
        if is_replicated {
            self.replication.append(record);
        }
    }
}

impl Durability {
    pub(crate) fn new(
        persistence: Option<Persistence>,
        budget: Arc<BufferBudget>,
        delays: Arc<Delays>,
    ) -> Self {
        let log = persistence.as_ref().map(|it| Arc::clone(&it.log));
        Self { persistence, delays, ..Self::with_log(log, budget) }
    }

    fn with_log(log: Option<Arc<LogQueue>>, budget: Arc<BufferBudget>) -> Self {
        let gate = Arc::new(ReplyGate::new(log.as_ref().map(|it| Arc::clone(&it.positions))));
        Self {
            resync_backlogs: ResyncBacklogs::new(Arc::clone(&budget)),
            replication: Replication::new(Arc::clone(&gate), log.clone(), budget),
            protection: Protection::new(Arc::clone(&gate)),
            gate,
            replica: ReplicaState::default(),
            dedup: DedupTable::default(),
            persistence: None,
            log,
            delays: Arc::default(),
        }
    }

    /// Returns the queue of records for the log file, or `None` if this node has no data directory.
    #[inline]
    pub(crate) fn log(&self) -> Option<&LogQueue> {
        self.log.as_deref()
    }

    /// Passes the new changes of a locked slot to the log and the replicas, which is called sealing. Then adds the slot's latest
    /// record to `ticket`, the list of records that must be acknowledged before the command's reply is sent.
    ///
    /// `has_sealed` is true if the command has already sealed changes itself. `is_write` is true if it may write, even if it did not.
    pub(crate) fn add_to_ticket(
        &self,
        guard: &mut SlotLock<'_>,
        has_sealed: bool,
        is_write: bool,
        ticket: &mut Ticket,
    ) {
        let has_written = has_sealed || guard.has_unsealed_changes();
        guard.seal(&[]);
        if let Some(log) = &self.log {
            ticket.wait_for_log(log.positions.reply_position(guard.slot().index(), is_write));
        }
        if guard.is_replicated() {
            self.replication.wait_for_replicas(guard.slot(), has_written, ticket);
        }
    }

    /// Returns the ticket for a read that has just seen all slots of this node without locking them. The ticket names every record so
    /// far. Returns `None` if a replica has not granted a lease, so that the read has to be confirmed for each slot.
    pub(crate) fn ticket_for_all_slots(&self) -> Option<Ticket> {
        let mut ticket = self.replication.ticket_for_leased_read()?;
        // The log is read last, so that it includes the removal of a replica whose stream has just closed (R20).
        if let Some(log) = &self.log {
            ticket.wait_for_log(log.positions.reply_position_of_all_slots());
        }
        Some(ticket)
    }

    /// Checks whether the replicas and the log have acknowledged the records that `ticket` names, and starts a write of the log if
    /// needed. If the result is pending, the task is woken later.
    fn poll(&self, ticket: &Ticket, wait: &mut TicketWait, context: &Context<'_>) -> Verdict {
        // A task registers only after its flush. So the records that it has waited for before are on their way already.
        if let Some(log) =
            self.log().filter(|_| ticket.log_position() > wait.registration.log_position())
        {
            ready!(log.poll_flush(ticket.log_position(), &mut wait.yields, context));
        }
        self.gate.poll(ticket, &mut wait.registration, context)
    }

    /// Polls a queue of replies that wait for the replicas or the log. Returns ready when the first reply can be sent or has failed.
    ///
    /// `first` names the records that the first reply depends on, and `all` those of the whole queue. Unless a reply fails, this waits
    /// for `all`, so that the task is woken only once.
    pub(crate) fn poll_queue(
        &self,
        all: &Ticket,
        first: &Ticket,
        wait: &mut TicketWait,
        context: &Context<'_>,
    ) -> Poll<()> {
        if ready!(self.poll(all, wait, context)).is_ok() {
            return Poll::Ready(());
        }
        // Some reply has failed, but the first one may still pass. The flush for all tickets has covered its records.
        self.gate.poll(first, &mut wait.registration, context).map(drop)
    }

    /// Waits until the replicas and the log have acknowledged the records that `ticket` names. Returns an error if they fail to do so.
    /// Cancel safe.
    pub(crate) async fn wait(&self, ticket: &Ticket) -> Result<(), NotAcknowledged> {
        if let Poll::Ready(outcome) = self.gate.check(ticket) {
            return outcome;
        }
        let since_ms = clock::boot_millis();
        let mut wait = TicketWait::default();
        let outcome = poll_fn(|context| self.poll(ticket, &mut wait, context)).await;
        if self.delays.is_long(since_ms, clock::boot_millis()) {
            self.note_wait(ticket, wait.awaited(), since_ms);
        }
        outcome
    }

    /// Notes as a delay that a reply has waited for `ticket` since `since_ms`. `awaited` is the stream for which it has waited last, or
    /// `None` for the log.
    #[cold]
    pub(crate) fn note_wait(&self, ticket: &Ticket, awaited: Option<StreamId>, since_ms: u64) {
        // A replica that has never answered is the cause, although the reply has then waited for the log to record its removal.
        match self.gate.awaited_stream(ticket).or(awaited) {
            Some(stream) => {
                if let Some(replica) = self.replication.replica_of(stream) {
                    self.delays.note(CauseKind::Replica, Some(replica), since_ms);
                }
            }
            None if ticket.log_position() > 0 => self.delays.note(CauseKind::Disk, None, since_ms),
            None => {}
        }
    }

    /// Waits until data that was just read from a slot may be shown to a client, because the replicas and the log have the slot's
    /// latest write. Locks the slot briefly.
    pub(crate) async fn confirm_read(
        &self,
        slots: &LocalSlots,
        slot: Slot,
    ) -> Result<(), NotAcknowledged> {
        let mut ticket = Ticket::default();
        // The slot is locked directly, because the read needs its proof also while the slot is busy.
        if let Some(mut guard) =
            Some(slots.keyspace().lock(slot)).filter(SlotLock::has_change_records)
        {
            self.add_to_ticket(&mut guard, false, false, &mut ticket);
        }
        self.wait(&ticket).await
    }

    /// Returns the latest topology that this process has applied. Before the first one, returns the topology from the data directory.
    pub(crate) fn latest_known_view(&self, topology: &LocalTopology) -> Arc<View> {
        match (topology.view(), &self.persistence) {
            (view, Some(persistence)) if view.version() == 0 => {
                Arc::clone(&persistence.loaded_view.lock())
            }
            (view, _) => view,
        }
    }

    /// Returns the [latest known topology](Self::latest_known_view). If another thread is applying a topology change from the
    /// NameNode, this first blocks until that thread has finished.
    pub(crate) fn view_after_pending_config(&self, topology: &LocalTopology) -> Arc<View> {
        let _not_during_one = topology.configuring.lock();
        self.latest_known_view(topology)
    }

    /// Returns a report for the NameNode about this node's data directory, including the slots that were restored from it. Returns
    /// `None` if there is no directory, or it has no identity file yet. Locks each slot in turn.
    pub(crate) fn disk_report(&self, slots: &LocalSlots, config: &Config) -> Option<DiskReport> {
        let persistence = self.persistence.as_ref()?;
        let identity = persistence.identity.lock().clone()?;
        let log_position = persistence.log_end.lock().as_ref().map(LogEnd::durable_position_max);
        Some(DiskReport {
            incarnations: identity.incarnations,
            copies: slots.restored_copies().collect(),
            log_position,
            accepts_loss_of: config.accept_data_loss.as_ref().and_then(|it| it.parse().ok()),
        })
    }
}
