//! Sends this node's moving keys, and all their later changes, to the owners that they have after the switch.
//!
//! Each slot is exported as for a migration. So a large key is sent once, in segments, and afterwards only its edits. The next batch
//! leaves when all receivers have applied the previous one, which keeps the effects of each key in order. No batch is ever repeated:
//! any failure aborts the switch.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use annulet_cluster::sharding::{Measurement, SwitchReport, SwitchStep};
use annulet_cluster::slot::SlotState;
use annulet_cluster::view::View;
use annulet_net::clock;
use annulet_ring::{NodeId, Slot};
use annulet_store::{Effect, ExportProgress, Relocation, SpilledEntries, translate_effects};

use super::owned_slots;
use crate::exec::mode_switch::{
    ATTEMPT_ENDED, COPY_TOO_LARGE, MEMORY_EXHAUSTED, await_replicas, lock_when_free,
};
use crate::memory::spill;
use crate::node::Node;
use crate::peer::requests::{ApplyCopy, AskError, DiskRequest, PeerRequest, Peers};
use crate::state::slots::SlotLock;
use crate::util::time_slice::TimeSlice;

/// The bytes that are read from a slot under one lock.
const CHUNK_BYTES_MAX: usize = 64 * 1024;
/// The effects for all receivers are sent when they take this many bytes together.
const BATCH_BYTES_MAX: usize = 512 * 1024;
/// A round begins no further slot after this many bytes, and leaves a slot after as many. The changes of the other slots wait meanwhile.
const ROUND_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// The copy has caught up when a complete round takes at most this many milliseconds, or fits into one batch.
const CAUGHT_UP_MS_MAX: u64 = 200;
/// The copy gives up if it has not caught up after sending its keys this many times, and [`OUTRUN_BYTES_MIN`] more.
const OUTRUN_FACTOR: u64 = 8;
const OUTRUN_BYTES_MIN: u64 = if cfg!(annulet_sim) { 4 << 20 } else { 1 << 30 };
/// How long a receiver may take for a batch or a sync, in milliseconds.
const RESPONSE_TIMEOUT_MS: u64 = 30_000;
/// The pause before the next attempt to use a slot that a snapshot exports, or that is busy.
const SLOT_PAUSE: Duration = Duration::from_millis(10);

const OUTRUN: &str = "clients change the database faster than it can be copied; try again when there are fewer writes";
const SLOT_MOVED: &str = "a slot has begun to migrate; try again";

/// Returns the report that aborts a switch for this reason.
pub(super) fn failure(reason: impl ToString) -> SwitchStep {
    SwitchStep::Failed(reason.to_string())
}

/// Locks a slot as soon as no slow command runs on it.
pub(super) async fn lock(node: &Node, slot: Slot) -> Result<SlotLock<'_>, SwitchStep> {
    lock_when_free(node, slot).await.map_err(|_| {
        failure(format!(
            "a slow command or script keeps slot {slot} busy; try again when it has ended"
        ))
    })
}

/// The exports that a copy has begun, each with its slot and its id. They outlive the copy, because stopping them may have to wait.
#[derive(Default)]
pub(super) struct SlotExports(Vec<(Slot, u64)>);

impl SlotExports {
    /// Stops the exports, except those that a migration has replaced.
    pub(super) async fn stop(self, node: &Node) {
        let mut time_slice = TimeSlice::new();
        let mut left = VecDeque::from(self.0);
        while let Some((slot, id)) = left.pop_front() {
            let stopped = node.slots.lock(slot).map(|mut guard| {
                if guard.entries().export_id() == Some(id) {
                    guard.stop_export();
                }
            });
            if stopped.is_none() {
                left.push_back((slot, id));
                tokio::time::sleep(SLOT_PAUSE).await;
            }
            time_slice.step().await;
        }
    }
}

/// The sending side of the copy on one node.
pub(super) struct DatabaseCopy<'a> {
    node: &'a Node,
    peers: Peers<'a>,
    view: &'a View,
    attempt: u64,
    relocation: Relocation,
    measured: &'a Measurement,
    /// This node's slots that may have moving keys. The first ones have an export.
    slots: Vec<Slot>,
    exports: &'a mut SlotExports,
    /// What has not been sent, by its receiver.
    batch: BTreeMap<&'a NodeId, ApplyCopy>,
    /// The bytes of all effects so far.
    bytes: u64,
    /// The number of keys so far, without large ones.
    keys: u64,
    time_slice: TimeSlice,
}

impl<'a> DatabaseCopy<'a> {
    pub(super) fn new(
        node: &'a Node,
        peers: Peers<'a>,
        view: &'a View,
        (attempt, relocation): (u64, Relocation),
        measured: &'a Measurement,
        exports: &'a mut SlotExports,
    ) -> Self {
        let source = relocation.source_slot();
        let slots = owned_slots(node, view).filter(|slot| source.is_none_or(|it| it == *slot));
        Self {
            node,
            peers,
            view,
            attempt,
            relocation,
            measured,
            slots: slots.collect(),
            exports,
            batch: BTreeMap::new(),
            bytes: 0,
            keys: 0,
            time_slice: TimeSlice::new(),
        }
    }

    /// Sends all keys, and then their changes until few are left.
    pub(super) async fn catch_up(&mut self) -> Result<(), SwitchStep> {
        let mut is_synced = false;
        loop {
            let began_ms = clock::boot_millis();
            let bytes_before = self.bytes;
            let is_complete = self.send_round().await?;
            let is_short = self.bytes - bytes_before <= BATCH_BYTES_MAX as u64
                || clock::boot_millis() - began_ms <= CAUGHT_UP_MS_MAX;
            if is_complete && is_short {
                if is_synced || self.bytes <= BATCH_BYTES_MAX as u64 {
                    return Ok(());
                }
                // Otherwise the clients would wait for the sync of the whole copy.
                self.make_durable().await?;
                is_synced = true;
            } else if self.bytes > OUTRUN_FACTOR * self.measured.bytes + OUTRUN_BYTES_MIN {
                return Err(failure(OUTRUN));
            }
            let permille = (self.keys * 1000 / self.measured.keys.max(1)).min(999) as u16;
            *self.node.migration.mode_switch.report.lock() =
                Some(SwitchReport { attempt: self.attempt, step: SwitchStep::Copying(permille) });
        }
    }

    /// Sends the changes of the slots that have an export, and then some more keys. Returns true if the round was complete, which means
    /// that the receivers have applied all keys and changes from before the call.
    pub(super) async fn send_round(&mut self) -> Result<bool, SwitchStep> {
        let round_end = self.bytes + ROUND_BYTES_MAX;
        let mut is_complete = true;
        for index in 0..self.slots.len() {
            if index == self.exports.0.len()
                && (self.bytes >= round_end || !self.begin_export(self.slots[index]).await?)
            {
                is_complete = false;
                break;
            }
            let slot_end = self.bytes + ROUND_BYTES_MAX;
            while self.send_chunk(self.exports.0[index]).await? == ExportProgress::More {
                if self.bytes >= slot_end {
                    is_complete = false;
                    break;
                }
            }
        }
        self.send_batch().await?;
        Ok(is_complete)
    }

    /// Begins the export of a slot. Returns false, after a pause, if a snapshot exports the slot now.
    async fn begin_export(&mut self, slot: Slot) -> Result<bool, SwitchStep> {
        let mut guard = lock(self.node, slot).await?;
        // A migration would take an export of one database for its own, and lose the other databases.
        if !matches!(guard.companion().state(), SlotState::Owner) {
            return Err(failure(SLOT_MOVED));
        }
        let mut entries = guard.entries();
        if !entries.is_exporting() {
            entries.start_export_of(self.relocation);
            self.exports.0.extend(entries.export_id().map(|id| (slot, id)));
            return Ok(true);
        }
        drop(guard);
        tokio::time::sleep(SLOT_PAUSE).await;
        Ok(false)
    }

    /// Adds the next chunk of an export to the batch, and sends the batch if it is full.
    async fn send_chunk(&mut self, (slot, id): (Slot, u64)) -> Result<ExportProgress, SwitchStep> {
        let mut chunk = Vec::new();
        let mut spilled = SpilledEntries::default();
        let mut guard = lock(self.node, slot).await?;
        if guard.entries().export_id() != Some(id) {
            return Err(failure(SLOT_MOVED));
        }
        let progress = guard.entries().export_chunk(CHUNK_BYTES_MAX, &mut chunk, &mut spilled);
        drop(guard);
        let progress = progress.map_err(|_| failure(OUTRUN))?;
        let values = spilled.values();
        if !values.is_empty() {
            let _pins = spill::pin(&self.node.memory, values).await;
            spilled.append_to(&mut chunk).map_err(failure)?;
        }
        self.bytes += chunk.len() as u64;
        let translated = translate_effects(self.relocation, &chunk, |slot, effect| {
            self.keys += u64::from(matches!(effect, Effect::Access { .. }));
            // The NameNode commits no switch while a slot has no owner.
            if let Some(owner) = self.view.owner(slot) {
                effect.encode(&mut self.batch.entry(&owner.id).or_default().effects);
            }
        });
        translated.map_err(|_| SwitchStep::Flushed)?;
        if self.batch.values().map(|it| it.effects.len()).sum::<usize>() >= BATCH_BYTES_MAX {
            self.send_batch().await?;
        }
        self.time_slice.step().await;
        Ok(progress)
    }

    /// Sends the watchers of the moving keys, which must be closed and completely sent. The originals stay in case the switch is aborted.
    pub(super) async fn send_watchers(&mut self) -> Result<(), SwitchStep> {
        let Relocation { from, to } = self.relocation;
        for &slot in &self.slots {
            let mut guard = lock(self.node, slot).await?;
            let mut entries = guard.entries();
            for (key, watchers) in
                entries.watchers(from).filter(|(key, _)| self.relocation.takes(from, key, slot))
            {
                let Some(owner) = self.view.owner(to.slot_of(key)) else { continue };
                let part = self.batch.entry(&owner.id).or_default();
                part.watchers.extend(watchers.iter().map(|it| (key.to_vec(), it.node, it.number)));
            }
        }
        self.send_batch().await
    }

    /// Sends the batch, and waits until all receivers and their replicas have applied it.
    async fn send_batch(&mut self) -> Result<(), SwitchStep> {
        let deadline = clock::boot_millis() + RESPONSE_TIMEOUT_MS;
        let me = self.node.topology.me();
        let mut local = None;
        let mut calls = Vec::new();
        for member in self.view.members() {
            let Some(part) = self.batch.remove(&member.node.id) else { continue };
            let request = ApplyCopy { attempt: self.attempt, ..part };
            match member.node == me {
                true => local = Some(request),
                false => calls.push((&member.node.id, self.peers.send(member, &request, deadline))),
            }
        }
        debug_assert!(self.batch.is_empty(), "every owner is a member");
        if let Some(request) = local {
            let applied = request.handle(self.node, drop).await;
            applied.map_err(|error| refusal(&me.id, AskError::Failed(error)))?;
        }
        for (id, call) in calls {
            call.response().await.map_err(|error| refusal(id, error))?;
        }
        Ok(())
    }

    /// Waits until every node has synced what it was sent. The deletion of earlier hidden keys on this node becomes durable too.
    pub(super) async fn make_durable(&self) -> Result<(), SwitchStep> {
        // A replica syncs only what it has received, so the replicas come first.
        let owned = owned_slots(self.node, self.view).collect();
        await_replicas(self.node, &owned).await.map_err(|_| {
            failure("a replica has not confirmed the copy; check \"annulet status\", and try again")
        })?;
        let members = Vec::from_iter(self.view.members().iter().filter(|it| it.is_persistent));
        let deadline = clock::boot_millis() + RESPONSE_TIMEOUT_MS;
        let responses = self.peers.ask_members(&members, DiskRequest::Sync, deadline).await;
        match members.iter().zip(responses).find(|(_, it)| !matches!(it, Ok(Some(_)))) {
            None => Ok(()),
            Some((member, _)) => Err(failure(format!(
                "{} has not synced the copy; check its disk, and try again",
                member.node.id
            ))),
        }
    }
}

/// Returns the report for a batch that `receiver` has not confirmed.
fn refusal(receiver: &NodeId, error: AskError) -> SwitchStep {
    let reason = match error {
        // Only a flush ends an attempt on a node before the NameNode has ended it.
        AskError::Failed(error) if error.code() == ATTEMPT_ENDED => return SwitchStep::Flushed,
        AskError::Failed(error) if error.code() == MEMORY_EXHAUSTED => {
            return failure(format!("on {receiver}, {COPY_TOO_LARGE}"));
        }
        AskError::Failed(error) => error.to_string(),
        AskError::Unsent(reason) | AskError::Unknown(reason) => reason,
        AskError::Expired => "it is overloaded".to_owned(),
    };
    failure(format!("the copy could not be sent to {receiver} ({reason}); try again"))
}
