//! Sends the slots of a batch: an export of each slot, its changes, and the end.

use annulet_cluster::gate::Ticket;
use annulet_cluster::message::{AttemptId, CopyVersion, ImportRoom, MigrationKind, SlotsAtEpoch};
use annulet_cluster::slot::{SlotEvent, SlotState};
use annulet_net::{clock, task};
use annulet_ring::{Epoch, NodeRef, Slot, SlotSet};
use annulet_store::{
    Digest, Effect, Entries, ExportProgress, LogOverflow, SpilledEntries, UnixMillis,
};
use bytes::BytesMut;

use super::backpressure::note_overrun;
use super::error::ExportError;
use super::frames::{
    DataFrame, FinFrame, ImportOfferFrame, KeptCopies, SlotOffer, encode_mark, encode_watched,
};
use crate::durability::resync_backlog::MissedChanges;
use crate::memory::capacity::ImportCapacity;
use crate::node::Node;
use crate::reconfiguration::assignment;
use crate::state::lock_time::measured;

/// Size of a DATA frame, and of the part of a slot that is copied under one lock, in bytes.
const DATA_BYTES_MAX: usize = 64 * 1024;
/// The most that a slot may still have to send when it is frozen, in bytes. Only a large value that was set at the last
/// moment can exceed it.
const FREEZE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// A batch of several slots is aborted when one has been busy for this long, in milliseconds. The NameNode then migrates them one
/// by one, so that only the busy slot waits.
const BUSY_MS_MAX: u64 = 1000;
/// A batch of one slot is aborted then, before its target times out. It takes one of the few places for batches meanwhile.
const SINGLE_BUSY_MS_MAX: u64 = 10_000;

/// The slots of a batch that are being sent.
pub(super) struct BatchExport<'a> {
    node: &'a Node,
    attempt: AttemptId,
    pub(super) kind: MigrationKind,
    slots: Vec<ExportedSlot>,
    /// Index of the next slot of this round.
    next: usize,
    /// Bytes of effects sent in this round.
    round_bytes: u64,
    data: DataFrame,
}

/// A batch whose slots are all frozen.
pub(super) struct FrozenBatch {
    /// The digest of the batch.
    pub(super) digest: u64,
    /// The FIN of each slot.
    pub(super) fins: BytesMut,
    /// The last records of the slots. All replicas must have them before FIN is sent: then all copies are equal at the commit.
    pub(super) ticket: Ticket,
}

/// One slot that is being sent.
struct ExportedSlot {
    slot: Slot,
    epoch: Epoch,
    digest: Digest,
    keys: u64,
    /// Wall time in microseconds at which the slot was frozen; 0 before.
    frozen_at: u64,
    /// Whether the exporter has had the entries yet.
    has_begun: bool,
    /// Bytes sent.
    bytes: u64,
    /// The version of the copy that the target has from its disk, if any.
    kept_copy: Option<CopyVersion>,
    /// What that copy has missed, if this is a partial sync.
    missed: Option<MissedChanges>,
}

impl ExportedSlot {
    /// Appends the next effects of a locked slot, about `room` bytes of them. Spilled values go to `spilled` instead.
    fn read(
        &mut self,
        node: &Node,
        entries: &mut Entries<'_>,
        room: usize,
        (out, spilled): (&mut Vec<u8>, &mut SpilledEntries),
    ) -> Result<ExportProgress, ExportError> {
        if !std::mem::replace(&mut self.has_begun, true) {
            self.begin(node, entries, out);
        }
        if self.missed.as_mut().is_some_and(|missed| !missed.write(entries, now(), room, out)) {
            return Ok(ExportProgress::More);
        }
        entries.export_chunk(room, out, spilled).map_err(|_| note_overrun(node, self.slot))
    }

    /// Decides between a partial sync and an export of all entries. The backlog ends under the same lock under which the export of the
    /// later changes begins, so the target gets each change once.
    fn begin(&mut self, node: &Node, entries: &mut Entries<'_>, out: &mut Vec<u8>) {
        if let Some(copy) = self.kept_copy {
            let missed = node.durability.resync_backlogs.take(self.slot, copy, self.epoch);
            self.missed = missed.filter(|it| it.unsent_bytes() as u64 <= entries.plain_bytes());
            match self.missed {
                Some(_) => entries.start_export_of_changes(),
                None => Effect::Flush { db: None }.encode(out),
            }
        } else {
            // The target has no copy to continue. If a second node is restarting, it gets a full sync too.
            node.durability.resync_backlogs.remove(self.slot);
        }
        // The slot was busy when its migration began.
        if !entries.is_exporting() {
            entries.start_export();
        }
    }
}

impl<'a> BatchExport<'a> {
    pub(super) fn new(
        node: &'a Node,
        attempt: AttemptId,
        kind: MigrationKind,
        slots: &SlotSet,
    ) -> Self {
        let exported = |slot| ExportedSlot {
            slot,
            epoch: node.slots.keyspace().lock(slot).companion().epoch(),
            digest: Digest::default(),
            keys: 0,
            frozen_at: 0,
            has_begun: false,
            bytes: 0,
            kept_copy: None,
            missed: None,
        };
        let mut slots: Vec<ExportedSlot> = slots.iter().map(exported).collect();
        slots.sort_by_key(|exported| (exported.epoch, exported.slot));
        Self { node, attempt, kind, slots, next: 0, round_bytes: 0, data: DataFrame::default() }
    }

    /// Returns the frame that offers the slots to the target.
    pub(super) fn learn(&self, room: ImportRoom, evictable_bytes: u64) -> ImportOfferFrame {
        let capacity = ImportCapacity::of(&self.node.memory);
        let mut unevictable_bytes = 0;
        let offer = |&ExportedSlot { slot, epoch, .. }: &ExportedSlot| {
            let stats = self.node.slots.stats(slot);
            unevictable_bytes += capacity.slot_size(slot, &stats).bytes;
            SlotOffer { slot, epoch, keys: stats.keys, bytes: stats.content_bytes }
        };
        let offers: Vec<SlotOffer> = self.slots.iter().map(offer).collect();
        let bytes: u64 = offers.iter().map(|offer| offer.bytes).sum();
        // Keys that must not be evicted are worth more than those of a cache, so their replica does not wait for free memory.
        let is_lasting = room == ImportRoom::Free && unevictable_bytes > bytes / 2;
        let room = if is_lasting { ImportRoom::Normal } else { room };
        ImportOfferFrame { attempt: self.attempt, kind: self.kind, room, evictable_bytes, offers }
    }

    /// Notes the copies that the target has of the slots.
    pub(super) fn set_kept_copies(&mut self, copies: &KeptCopies) {
        self.slots.iter_mut().for_each(|it| it.kept_copy = copies.get(&it.slot).copied());
    }

    /// Returns the number of slots of which only the missed changes are sent.
    pub(super) fn partial_syncs(&self) -> u64 {
        self.slots.iter().filter(|it| it.missed.is_some()).count() as u64
    }

    /// Begins the export of every slot.
    pub(super) fn start(&self, target: &NodeRef) -> Result<(), ExportError> {
        for exported in &self.slots {
            let slot = exported.slot;
            let epoch = exported.epoch;
            let event =
                SlotEvent::StartExport { attempt: self.attempt, target: target.clone(), epoch };
            if !assignment::slot_event(self.node, slot, event) {
                return Err(ExportError::NotOwner(slot));
            }
        }
        Ok(())
    }

    /// Waits until the slots have no read leases, of which their next owner would not know (R29). Call this after [`Self::start`],
    /// because from then on the slots grant none. A full sync does not wait, since it changes no owner.
    pub(super) async fn recall_read_leases(&self) {
        let slots = &self.node.slots;
        if self.kind != MigrationKind::FullSync {
            slots
                .wait_while(|| slots.read_leases.recall_slots(self.slots.iter().map(|it| it.slot)))
                .await;
        }
    }

    /// Begins a round, in which each slot sends its entries or its changes once.
    pub(super) fn begin_round(&mut self) {
        (self.next, self.round_bytes) = (0, 0);
    }

    /// Returns whether the next slot of the round is busy, or an error if the batch should not wait for it any longer.
    pub(super) fn is_next_busy(&self) -> Result<bool, ExportError> {
        let next = self.slots.get(self.next).map(|it| it.slot);
        let Some(slot) = next.filter(|slot| self.node.slots.lock(*slot).is_none()) else {
            return Ok(false);
        };
        let ms_max = if self.slots.len() > 1 { BUSY_MS_MAX } else { SINGLE_BUSY_MS_MAX };
        if self.node.slots.busy.await_for_migration(slot) > ms_max {
            return Err(ExportError::Busy(slot));
        }
        Ok(true)
    }

    /// Writes the next DATA frame of the round. True: it was the last one.
    pub(super) fn write_data(&mut self, out: &mut BytesMut) -> Result<bool, ExportError> {
        if self.kind == MigrationKind::Switchover {
            // The target has the entries. The round only waits for each slot that is busy.
            while self
                .slots
                .get(self.next)
                .is_some_and(|it| self.node.slots.lock(it.slot).is_some())
            {
                self.next += 1;
            }
            return Ok(self.next == self.slots.len());
        }
        while let Some(exported) = self.slots.get_mut(self.next) {
            let room = DATA_BYTES_MAX.saturating_sub(self.data.len());
            if room == 0 {
                break;
            }
            let before = self.data.len();
            let attempt = self.attempt;
            let slot = exported.slot;
            let mut digest = exported.digest;
            let mut spilled = SpilledEntries::default();
            let mut read_locked = |out: &mut Vec<u8>, spilled: &mut SpilledEntries| {
                let Some(mut guard) = self.node.slots.lock(slot) else {
                    return Ok(ExportProgress::More);
                };
                check(guard.companion().state(), attempt, slot)?;
                exported.read(self.node, &mut guard.entries(), room, (out, spilled))
            };
            let progress = self.data.part(slot, &mut digest, |out| {
                let progress = measured(&self.node.stats, || read_locked(out, &mut spilled))?;
                spilled.append_to(out).map(|()| progress).map_err(ExportError::Spill)
            })?;
            task::preemption_point();
            let bytes = (self.data.len() - before) as u64;
            exported.digest = digest;
            exported.bytes += bytes;
            self.round_bytes += bytes;
            match progress {
                ExportProgress::UpToDate => self.next += 1,
                ExportProgress::More => break,
            }
        }
        self.data.send(out);
        Ok(self.next == self.slots.len())
    }

    /// Asks the target to confirm everything that was written before.
    pub(super) fn write_mark(&self, mark: u64, out: &mut BytesMut) {
        encode_mark("MARK", mark, out);
    }

    /// The number of bytes of effects sent in this round.
    pub(super) fn round_bytes(&self) -> u64 {
        self.round_bytes
    }

    /// Approximately how many bytes of changes have not been sent. A busy slot counts as far behind.
    pub(super) fn unsent_bytes(&self) -> u64 {
        let unsent = |slot| match self.node.slots.lock(slot) {
            None => u32::MAX.into(),
            Some(_) if self.kind == MigrationKind::Switchover => 0,
            Some(mut guard) => guard.entries().unsent_bytes(),
        };
        self.slots.iter().map(|exported| unsent(exported.slot)).sum()
    }

    /// Freezes every slot, and writes its last changes.
    pub(super) fn freeze(&mut self, out: &mut BytesMut) -> Result<FrozenBatch, ExportError> {
        let mut batch = Digest::default();
        let mut fins = BytesMut::new();
        let mut ticket = Ticket::default();
        for exported in &mut self.slots {
            let slot = exported.slot;
            let mut guard = self.node.slots.lock(slot).ok_or(ExportError::Busy(slot))?;
            check(guard.companion().state(), self.attempt, slot)?;
            if self.kind == MigrationKind::Switchover {
                guard.stop_export();
            }
            if guard.entries().unsent_bytes() > FREEZE_BYTES_MAX {
                return Err(note_overrun(self.node, slot));
            }
            guard
                .companion_mut()
                .step(SlotEvent::Freeze { attempt: self.attempt }, &mut Vec::new());
            exported.frozen_at = clock::unix_micros();
            let mut entries = guard.entries();
            self.data.part(slot, &mut exported.digest, |out| {
                let mut has_more = self.kind != MigrationKind::Switchover;
                while has_more {
                    // Stays empty, since only changes are left.
                    let mut spilled = SpilledEntries::default();
                    let progress = entries.export_chunk(usize::MAX, out, &mut spilled);
                    has_more = progress.map_err(|LogOverflow| note_overrun(self.node, slot))?
                        == ExportProgress::More;
                    spilled.append_to(out)?;
                }
                if self.kind != MigrationKind::Switchover {
                    if exported.kept_copy.is_some() {
                        Effect::Close { id: None }.encode(out);
                    }
                    entries.export_ledger(out);
                }
                Ok::<(), ExportError>(())
            })?;
            entries.complete_export();
            exported.keys = entries.total_len() as u64;
            let sequence = entries.sequence();
            let mut watched = Vec::new();
            if self.kind != MigrationKind::FullSync {
                entries.export_watchers(&mut watched);
            }
            ticket.merge(&self.node.durability.replication.slot_ticket(slot));
            drop(guard);
            self.data.send(out);
            if !watched.is_empty() {
                exported.digest.update(&watched);
                encode_watched(slot, &watched, out);
            }
            let fin = FinFrame { slot, keys: exported.keys, sequence, digest: exported.digest };
            fin.encode(&mut fins);
            fin.add_to(&mut batch);
        }
        Ok(FrozenBatch { digest: batch.0, fins, ticket })
    }

    /// Puts every slot in doubt. False: the NameNode has decided about one of them meanwhile.
    pub(super) fn ask(&self) -> bool {
        self.each(|slot| {
            assignment::slot_event(
                self.node,
                slot,
                SlotEvent::PrepareCommit { attempt: self.attempt },
            )
        })
    }

    /// Ends the attempt: the slots that it still has are served again.
    pub(super) fn cancel(&self) {
        self.each(|slot| {
            assignment::slot_event(self.node, slot, SlotEvent::Cancel { attempt: self.attempt })
        });
    }

    /// Calls `act` for each slot. Returns whether all calls returned true.
    fn each(&self, mut act: impl FnMut(Slot) -> bool) -> bool {
        self.slots.iter().fold(true, |all, exported| act(exported.slot) & all)
    }

    /// Returns the slots that are in doubt, with their epochs.
    pub(super) fn slots_in_doubt(&self) -> Vec<SlotsAtEpoch> {
        let slots_in_doubt = self.slots.iter().filter_map(|exported| {
            let guard = self.node.slots.keyspace().lock(exported.slot);
            let role = guard.companion();
            match role.state() {
                SlotState::InDoubt { attempt, .. } if *attempt == self.attempt => {
                    Some((exported.slot, role.epoch()))
                }
                _ => None,
            }
        });
        grouped(&slots_in_doubt.collect::<Vec<_>>())
    }

    /// Whether the NameNode has committed the batch, of which no slot is in doubt any more.
    pub(super) fn is_committed(&self, target: &NodeRef) -> bool {
        self.each(|slot| match self.kind {
            MigrationKind::FullSync => self.node.durability.replication.is_attached(slot, target),
            MigrationKind::Move | MigrationKind::Switchover => {
                !self.node.slots.keyspace().lock(slot).companion().serves()
            }
        })
    }

    /// Returns all slots with their epochs at the beginning of the batch.
    pub(super) fn groups(&self) -> Vec<SlotsAtEpoch> {
        let slots = self.slots.iter().map(|exported| (exported.slot, exported.epoch));
        grouped(&slots.collect::<Vec<_>>())
    }

    /// Returns the number of keys and bytes that were sent.
    pub(super) fn sent(&self) -> (u64, u64) {
        let sum = |of: fn(&ExportedSlot) -> u64| self.slots.iter().map(of).sum();
        (sum(|exported| exported.keys), sum(|exported| exported.bytes))
    }

    /// Returns for each slot how long it has been frozen, in microseconds.
    pub(super) fn frozen_micros(&self) -> impl Iterator<Item = u64> {
        let now = clock::unix_micros();
        self.slots.iter().map(move |exported| now.saturating_sub(exported.frozen_at))
    }
}

/// Groups slots by epoch.
fn grouped(slots: &[(Slot, Epoch)]) -> Vec<SlotsAtEpoch> {
    let groups = slots.chunk_by(|one, next| one.1 == next.1);
    groups
        .map(|group| SlotsAtEpoch {
            slots: group.iter().map(|(slot, _)| *slot).collect(),
            epoch: group.first().map_or(Epoch(0), |(_, epoch)| *epoch),
        })
        .collect()
}

fn now() -> UnixMillis {
    UnixMillis(clock::unix_millis())
}

fn check(state: &SlotState, expected: AttemptId, slot: Slot) -> Result<(), ExportError> {
    match state {
        SlotState::Exporting { attempt, .. } if *attempt == expected => Ok(()),
        _ => Err(ExportError::NotMigrating(slot)),
    }
}
