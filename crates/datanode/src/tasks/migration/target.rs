//! The receiving side of a migration: applies what arrives, compares it with the source, and becomes the owner when the
//! NameNode says so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_cluster::message::{AbortCause, AttemptId, ImportRoom, MigrationKind};
use annulet_cluster::migration::{ImportReceipt, STALL_MS_MAX};
use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::slot::{SlotEffect, SlotEvent, SlotState};
use annulet_net::{clock, task};
use annulet_resp::{Args, Progress, RequestParser};
use annulet_ring::{Epoch, Slot};
use annulet_store::{DbKind, Digest, UnixMillis};
use bytes::{Buf, BytesMut};
use tokio::sync::oneshot;

use super::error::ImportError;
use super::frames::{
    DataFrame, FinFrame, ImportOfferFrame, ImportRefusal, KeptCopies, decode_watched,
    encode_learning, encode_mark, encode_ready,
};
use super::reservation::MemoryReservation;
use crate::durability::log_queue::LogQueue;
use crate::memory;
use crate::memory::spill;
use crate::node::Node;
use crate::peer::requests::codec;
use crate::peer::scripts::ScriptText;
use crate::peer::wire::LIMITS;
use crate::reconfiguration::assignment::{self, ImportStart};
use crate::state::lock_time::measured;
use crate::state::slots::SlotLock;
use crate::state::stats;
use crate::util::parse::number;
use crate::util::socket::{IoOutcome, Socket};

/// Bytes that are read before other connections of the thread get their turn.
const TURN_BYTES_MAX: usize = 64 * 1024;
/// How long a source may be silent in the middle of a batch. It is longer than the source waits for the target, so that
/// by then the source has aborted, whether the connection shows it or not.
const SILENCE_MAX: Duration = Duration::from_millis(STALL_MS_MAX + 5_000);
/// The least memory that an entry takes, with its bucket in the table.
const ENTRY_BYTES_MIN: u64 = 16;
/// The largest number of keys for which a table is allocated in advance: the number in LEARN is not verified.
const EXPECTED_KEYS_MAX: u64 = 1 << 20;

/// Serves a connection that brings copies of slots, on a thread for migrations, until it ends.
pub(crate) async fn start(node: &Arc<Node>, socket: Socket) -> Result<(), ImportError> {
    // A node that does not know this one has not told it of its tracking clients, which would miss the changes of the slots.
    if !node.pubsub.broker.introduced().await {
        return Err(ImportError::NotIntroduced);
    }
    let socket = socket.detach()?;
    let (ended, end) = oneshot::channel();
    let learner = Arc::clone(node);
    let work = async move || {
        let served = match socket.attach() {
            Ok(socket) => serve(&learner, socket).await,
            Err(error) => Err(error.into()),
        };
        // Fails only if the caller has stopped waiting.
        let _ = ended.send(served);
    };
    node.workers.spawn_migration(work).await;
    end.await.unwrap_or(Ok(()))
}

async fn serve(node: &Arc<Node>, mut socket: Socket) -> Result<(), ImportError> {
    let mut learner = Importer { node, batch: None, needs_sync: false };
    let ended = learner.serve(&mut socket).await;
    learner.forget_unpromised();
    ended
}

struct Importer<'a> {
    node: &'a Node,
    batch: Option<BatchImport<'a>>,
    /// Whether the log has to be durable before the next answer.
    needs_sync: bool,
}

/// The slots that are being received.
struct BatchImport<'a> {
    attempt: AttemptId,
    kind: MigrationKind,
    /// For a switchover: the slots, which stay replicas until the commit.
    replicas: BTreeMap<Slot, SwitchoverSlot>,
    /// Slots without FIN, with the digest of their DATA so far.
    open: BTreeMap<Slot, Digest>,
    sealed: Vec<Slot>,
    keys: u64,
    /// Bytes of effects that have arrived.
    bytes: u64,
    reservation: MemoryReservation<'a>,
    /// Digest of all FINs.
    digest: Digest,
    has_mark: bool,
}

/// A slot of which this node is a replica, and is to become the owner.
struct SwitchoverSlot {
    /// The source's epoch.
    epoch: Epoch,
    /// The content of its WATCHED frame.
    watchers: Vec<u8>,
}

impl Importer<'_> {
    async fn serve(&mut self, socket: &mut Socket) -> Result<(), ImportError> {
        let mut parser = RequestParser::new(LIMITS);
        let mut taken_bytes = 0;
        loop {
            let missing = match parser.parse(&socket.input)? {
                Progress::Request { length, .. } => {
                    let is_data = parser.args(&socket.input).name() == b"DATA";
                    let taken = self.take(parser.args(&socket.input), &mut socket.output);
                    socket.input.advance(length);
                    if let Err(refusal) = taken {
                        refusal.encode(&mut socket.output);
                        self.forget_all();
                    }
                    if let Some(log) = self.node.durability.log() {
                        // The answer to the frame is not sent before this.
                        let is_due = std::mem::take(&mut self.needs_sync);
                        if (if is_due { log.sync().await } else { log.until_writable().await })
                            .is_err()
                        {
                            self.forget_all();
                            return Err(ImportError::SyncFailed);
                        }
                    }
                    if is_data {
                        self.node.memory.until_room_for_import(length).await;
                    }
                    taken_bytes += length;
                    if taken_bytes >= TURN_BYTES_MAX {
                        taken_bytes = 0;
                        socket.write_ready()?;
                        tokio::task::yield_now().await;
                    }
                    continue;
                }
                Progress::Incomplete { missing_bytes_min } => missing_bytes_min,
            };
            socket.write_ready()?;
            tokio::select! {
                turn = socket.turn(true, missing) => {
                    if turn? == IoOutcome::Closed {
                        return Ok(());
                    }
                }
                () = tokio::time::sleep(SILENCE_MAX), if self.is_learning() => {
                    return Err(ImportError::SourceSilent);
                }
                () = self.node.lifecycle.stopped() => return Ok(()),
            }
        }
    }

    fn is_learning(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| !batch.open.is_empty())
    }

    fn take(&mut self, args: Args<'_>, out: &mut BytesMut) -> Result<(), ImportRefusal> {
        let garbled =
            || ImportError::UnexpectedFrame { name: String::from_utf8_lossy(args.name()).into() };
        match args.name() {
            // Frames that were under way when the batch was refused.
            b"DATA" | b"MARK" | b"WATCHED" | b"FIN" if self.batch.is_none() => {}
            b"SCRIPT" if args.len() == 2 => {
                codec::decode::<ScriptText>(args.at(1)).ok_or_else(garbled)?.store(self.node);
            }
            b"LEARN" => {
                let copies = self.learn(&ImportOfferFrame::decode(args).ok_or_else(garbled)?)?;
                encode_learning(&copies, out);
            }
            b"DATA" => {
                let parts = DataFrame::decode(args).ok_or_else(garbled)?;
                for (slot, effects) in parts {
                    self.data(slot, effects)?;
                    task::preemption_point();
                }
                self.evict_to_fit()?;
            }
            b"MARK" if args.len() == 2 => {
                // The bulk of the batch is synced now, so that little is left when the slots are frozen.
                self.needs_sync = self
                    .batch
                    .as_mut()
                    .is_some_and(|it| !std::mem::replace(&mut it.has_mark, true));
                // Everything before it on this connection is applied.
                encode_mark("MARKED", number(args.at(1)).ok_or_else(garbled)?, out);
            }
            b"WATCHED" => {
                let (slot, changes) = decode_watched(args).ok_or_else(garbled)?;
                self.watched(slot, changes)?;
            }
            b"FIN" => {
                if let Some(promise) = self.fin(FinFrame::decode(args).ok_or_else(garbled)?)? {
                    // With any `fsync`: the source drops its copy, so a power loss here would take old data too.
                    self.needs_sync = !mutant::is(Mutant::M18);
                    encode_ready(&promise, out);
                }
            }
            b"CANCEL" => self.forget_all(),
            _ => return Err(garbled().into()),
        }
        Ok(())
    }

    /// Begins to import a batch. Returns the versions of the copies that this node has of its slots.
    fn learn(&mut self, learn: &ImportOfferFrame) -> Result<KeptCopies, ImportRefusal> {
        self.forget_unpromised();
        if let Some(error) = self.node.durability.log().and_then(LogQueue::error) {
            return Err(ImportError::DiskFailed { reason: error }.into());
        }
        if learn.kind != MigrationKind::Switchover && learn.room != ImportRoom::Urgent {
            check_spill_file(self.node)?;
        }
        let attempt = learn.attempt;
        let reservation = MemoryReservation::new(self.node, learn)?;
        let batch = self.batch.insert(BatchImport {
            attempt,
            kind: learn.kind,
            replicas: BTreeMap::new(),
            open: BTreeMap::new(),
            sealed: Vec::new(),
            keys: 0,
            bytes: 0,
            reservation,
            digest: Digest::default(),
            has_mark: false,
        });
        if learn.kind == MigrationKind::Switchover {
            for offer in &learn.offers {
                batch.open.insert(offer.slot, Digest::default());
                batch.replicas.insert(
                    offer.slot,
                    SwitchoverSlot { epoch: offer.epoch, watchers: Vec::new() },
                );
            }
            self.node.migration.slots_arriving.fetch_add(batch.open.len() as u64, Relaxed);
            return Ok(KeptCopies::new());
        }
        let mut refused = None;
        let mut copies = KeptCopies::new();
        for offer in &learn.offers {
            match assignment::start_import(self.node, offer.slot, attempt, offer.epoch) {
                ImportStart::Refused => {
                    refused = Some(offer.slot);
                    continue;
                }
                ImportStart::Empty => {}
                ImportStart::FromCopy(version) => _ = copies.insert(offer.slot, version),
            }
            batch.open.insert(offer.slot, Digest::default());
        }
        self.node.migration.slots_arriving.fetch_add(batch.open.len() as u64, Relaxed);
        if let Some(slot) = refused {
            return Err(ImportError::SlotUnavailable(slot).into());
        }
        for offer in learn.offers.iter().filter(|offer| !copies.contains_key(&offer.slot)) {
            // Limited by the reserved memory, since the source's number is not verified.
            let keys = offer.keys.min(offer.bytes / ENTRY_BYTES_MIN).min(EXPECTED_KEYS_MAX);
            let mut guard = self.node.slots.keyspace().lock(offer.slot);
            let mut entries = guard.entries();
            let before = entries.used_bytes();
            entries.reserve_keys(keys as usize);
            let after = entries.used_bytes();
            drop(guard);
            batch.reservation.note_arrival(offer.slot, before, after);
            batch.reservation.cover_arrivals()?;
            task::preemption_point();
        }
        Ok(copies)
    }

    fn data(&mut self, slot: Slot, effects: &[u8]) -> Result<(), ImportRefusal> {
        let batch = self.batch.as_mut().ok_or(ImportError::NoBatch { frame: "DATA" })?;
        batch.bytes += effects.len() as u64;
        let Some(digest) = batch.open.get_mut(&slot) else {
            return Err(ImportError::NotInBatch { frame: "DATA" }.into());
        };
        digest.update(effects);
        spill::apply_in_parts(&self.node.memory, slot, effects, |effects| {
            let (before, after) = measured(&self.node.stats, || -> Result<_, ImportError> {
                let mut guard = self.node.slots.keyspace().lock(slot);
                check_importing(guard.companion().state(), batch.attempt, slot)?;
                let mut entries = guard.entries();
                let before = entries.used_bytes() + entries.spilled_bytes();
                entries
                    .apply(effects, UnixMillis(clock::unix_millis()))
                    .map_err(|error| ImportError::CorruptData(slot, error))?;
                Ok((before, entries.used_bytes() + entries.spilled_bytes()))
            })?;
            batch.reservation.note_arrival(slot, before, after);
            Ok(())
        })
    }

    /// Evicts keys for what has arrived, as a write would: the background eviction may be slower than the source.
    fn evict_to_fit(&mut self) -> Result<(), ImportRefusal> {
        if !self.batch.as_ref().is_some_and(|batch| batch.reservation.room == ImportRoom::Urgent) {
            check_spill_file(self.node)?;
        }
        for db in DbKind::ALL.map(DbKind::first) {
            // If nothing can be evicted, the reservation decides.
            if !self.node.memory.is_below_limit(db, None) {
                self.node.memory.evict_to_fit(db, None);
            }
        }
        let Some(batch) = &mut self.batch else { return Ok(()) };
        // Only an owner evicts, so a replica must fit as it is.
        if batch.kind == MigrationKind::FullSync
            && memory::replicas::is_too_full_for_replica(&self.node.memory)
        {
            let reason = "it has no memory for a replica".to_owned();
            return Err(ImportRefusal { cause: AbortCause::TargetFull, reason });
        }
        batch.reservation.cover_arrivals()
    }

    /// Takes over the watched keys of a slot.
    fn watched(&mut self, slot: Slot, changes: &[u8]) -> Result<(), ImportError> {
        let batch = self.batch.as_mut().ok_or(ImportError::NoBatch { frame: "WATCHED" })?;
        let digest = batch.open.get_mut(&slot);
        digest.ok_or(ImportError::NotInBatch { frame: "WATCHED" })?.update(changes);
        if let Some(replica) = batch.replicas.get_mut(&slot) {
            replica.watchers = changes.to_vec();
            return Ok(());
        }
        let mut guard = self.node.slots.keyspace().lock(slot);
        check_importing(guard.companion().state(), batch.attempt, slot)?;
        guard.entries().import_watchers(changes).ok_or(ImportError::CorruptWatchers(slot))
    }

    /// Compares a slot with its FIN. Returns the promise for READY when it was the last slot of the batch.
    fn fin(&mut self, fin: FinFrame) -> Result<Option<ImportReceipt>, ImportError> {
        let batch = self.batch.as_mut().ok_or(ImportError::NoBatch { frame: "FIN" })?;
        let slot = fin.slot;
        let learned = *batch.open.get(&slot).ok_or(ImportError::NotInBatch { frame: "FIN" })?;
        if learned != fin.digest {
            return Err(ImportError::ChecksumMismatch(slot));
        }
        {
            let mut guard = self.node.slots.lock(slot).ok_or(ImportError::NotMigrating(slot))?;
            // A failover may have ended the import and dropped its keys. That must not be reported as a wrong count.
            if !batch.replicas.contains_key(&slot) {
                check_importing(guard.companion().state(), batch.attempt, slot)?;
            }
            let found = guard.entries().total_len() as u64;
            if found != fin.keys {
                return Err(ImportError::KeyCountMismatch {
                    slot,
                    here: found,
                    at_source: fin.keys,
                });
            }
            match batch.replicas.remove(&slot) {
                Some(replica) => replica.prepare(&mut guard, fin.sequence)?,
                None => {
                    let mut effects = Vec::new();
                    guard
                        .companion_mut()
                        .step(SlotEvent::Seal { attempt: batch.attempt }, &mut effects);
                    if effects.contains(&SlotEffect::Refuse) {
                        return Err(ImportError::NotMigrating(slot));
                    }
                    guard.entries().set_sequence(fin.sequence);
                    if let Some(log) = self.node.durability.log() {
                        log.begin_term(slot, guard.companion().epoch(), fin.sequence);
                    }
                }
            }
        }
        batch.open.remove(&slot);
        batch.sealed.push(slot);
        batch.keys += fin.keys;
        fin.add_to(&mut batch.digest);
        if !batch.open.is_empty() {
            return Ok(None);
        }
        stats::add(&self.node.stats.slots_received, batch.sealed.len() as u64);
        stats::add(&self.node.stats.keys_received, batch.keys);
        stats::add(&self.node.stats.bytes_received, batch.bytes);
        self.node.migration.slots_arriving.fetch_sub(batch.sealed.len() as u64, Relaxed);
        batch.reservation.release();
        let attempt = batch.attempt;
        let digest = batch.digest.0;
        let promise = ImportReceipt { attempt, target: self.node.topology.me(), digest };
        #[cfg(annulet_sim)]
        crate::sim_hooks::ready(&promise, &batch.sealed);
        Ok(Some(promise))
    }

    /// Drops the batch after the source is gone or begins another one, unless READY was sent: then the slots wait for
    /// the NameNode.
    fn forget_unpromised(&mut self) {
        self.batch.take_if(|batch| batch.open.is_empty());
        self.forget_all();
    }

    /// Drops the batch, which the source has aborted.
    fn forget_all(&mut self) {
        let Some(batch) = self.batch.take() else { return };
        if !batch.open.is_empty() {
            self.node
                .migration
                .slots_arriving
                .fetch_sub((batch.open.len() + batch.sealed.len()) as u64, Relaxed);
        }
        for slot in batch.open.into_keys().chain(batch.sealed) {
            assignment::slot_event(
                self.node,
                slot,
                SlotEvent::DiscardImport { attempt: batch.attempt },
            );
            task::preemption_point();
        }
    }
}

impl SwitchoverSlot {
    /// Checks that the replica has the source's last write, which has this sequence number, and takes over the watched keys.
    fn prepare(&self, guard: &mut SlotLock<'_>, sequence: u64) -> Result<(), ImportError> {
        let slot = guard.slot();
        let role = guard.companion();
        // An abort raises the epoch, so the frames of an earlier attempt change nothing.
        let is_replica = matches!(role.state(), SlotState::Replica { is_attached: true, .. })
            && role.epoch() == self.epoch;
        if !is_replica || guard.sequence() != sequence {
            return Err(ImportError::StaleReplica(slot));
        }
        guard.entries().clear_watchers();
        guard.entries().import_watchers(&self.watchers).ok_or(ImportError::CorruptWatchers(slot))
    }
}

/// Returns an error if the spill file is unwritable. Keys that arrive would be evicted, while their source can keep them
/// unless the batch is urgent.
fn check_spill_file(node: &Node) -> Result<(), ImportError> {
    match spill::is_unwritable(&node.memory) {
        true => Err(ImportError::SpillFailed),
        false => Ok(()),
    }
}

/// Returns an error unless the slot is being received by this attempt.
fn check_importing(state: &SlotState, expected: AttemptId, slot: Slot) -> Result<(), ImportError> {
    match state {
        SlotState::Importing { attempt, sealed: false } if *attempt == expected => Ok(()),
        _ => Err(ImportError::NotMigrating(slot)),
    }
}
