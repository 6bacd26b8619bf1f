//! The source's state machine for the migration of one batch of slots: decides when to export, freeze, commit or abort.
//!
//! ```text
//!   Connecting ---> Exporting ---> CatchingUp ---> Frozen ---> Preparing ---> InDoubt ---> Done
//!       \______________\_______________\_____________\______ failure or timeout ___________^
//! ```
//!
//! [`MigrationSource::step`] decides and has no side effects; the DataNode carries out each effect and answers with the
//! event that the effect names. [`crate::slot`] determines what each slot may do meanwhile.
//!
//! Invariants
//! - no slot is frozen before the target has received almost everything ([`LAG_BYTES_MAX`], [`LAG_MS_MAX`]), and none
//!   stays frozen longer than [`FREEZE_MS_MAX`] without a request to commit (I15);
//! - the commit is requested once, and only when the target has acknowledged exactly what was sent (R2);
//! - after that the batch is never aborted: only the NameNode ends it, and is asked until it does (R3).

use annulet_ring::NodeRef;

use crate::message::{AbortCause, AttemptId};
use crate::mutant::{self, Mutant};

/// A full sync leaves 1/16 of its target's memory limit free, because the workers of a job queue have to write in order to empty it.
pub const FULL_SYNC_HEADROOM_SHARE: u64 = 16;
/// How long the target may take to answer LEARN, including the connection.
pub const ACCEPT_MS_MAX: u64 = 5_000;
/// A batch is aborted when its target has received nothing for this long.
pub const STALL_MS_MAX: u64 = 10_000;
/// How long the target may take to catch up after the export, including the wait for the permit to freeze.
pub const CATCH_UP_MS_MAX: u64 = 30_000;
/// Bytes that may be left to send when slots are frozen.
pub const LAG_BYTES_MAX: u64 = 64 * 1024;
/// Slots are also frozen when the remaining changes can be sent within this many milliseconds.
pub const LAG_MS_MAX: u64 = 5;
/// Pause between two rounds of changes while the batch waits for the permit to freeze.
pub const ROUND_PAUSE_MS: u64 = 5;
/// How long slots may be frozen before the commit is requested.
pub const FREEZE_MS_MAX: u64 = 500;
/// How often the request is repeated while slots are in doubt.
pub const QUERY_INTERVAL_MS: u64 = 200;

/// An input of [`MigrationSource::step`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationEvent {
    /// The time of [`MigrationSource::wake_ms`] has come.
    Tick,
    /// The target has answered LEARN and is ready to import.
    Accepted,
    /// The target has received a part of the stream.
    Progress,
    /// Every entry of every slot has been sent.
    Exported,
    /// The target has received everything up to a mark.
    Marked {
        /// The mark.
        mark: u64,
        /// Bytes of the changes sent between the previous mark and this one.
        sent_bytes: u64,
        /// Bytes of the changes made since.
        left_bytes: u64,
    },
    /// The batch has the permit to freeze slots.
    Admitted,
    /// Every slot is frozen, and its FIN has been sent.
    Finished {
        /// Digest of everything that was sent.
        digest: u64,
    },
    /// The target holds the whole batch.
    Ready(ImportReceipt),
    /// The slots have been put in doubt.
    Prepared {
        /// False if the NameNode had decided about some of them meanwhile.
        all: bool,
    },
    /// No slot is in doubt any more.
    Decided {
        /// The slots belong to the target now.
        committed: bool,
    },
    /// The migration is impossible: a broken connection, a refusal, or a decision about one of the slots.
    Failed {
        /// The reason as human-readable text.
        reason: String,
        /// The reason as far as the NameNode acts on it.
        cause: AbortCause,
    },
}

/// READY: the target's confirmation that it holds all slots of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ImportReceipt {
    /// The attempt under which the target has imported the slots.
    pub attempt: AttemptId,
    /// The process that has imported the slots, with its incarnation.
    pub target: NodeRef,
    /// Digest of everything that arrived.
    pub digest: u64,
}

/// What the DataNode has to do for a migration, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationEffect {
    /// Connect to the target and send LEARN. Answered by [`MigrationEvent::Accepted`].
    Connect,
    /// Start recording changes of every slot and send its entries; meanwhile [`MigrationEvent::Progress`], then
    /// [`MigrationEvent::Exported`].
    Export,
    /// Send the changes, followed by `MARK`; meanwhile [`MigrationEvent::Progress`], then [`MigrationEvent::Marked`].
    SendChanges {
        /// The number of the mark.
        mark: u64,
    },
    /// Wait for the permit to freeze slots and commit them, which one batch of a node has at a time. Answered by
    /// [`MigrationEvent::Admitted`]. The permit, or the wait for it, ends at [`MigrationEffect::Withdraw`],
    /// [`MigrationEffect::Abort`] or [`MigrationEffect::End`].
    Admit,
    /// Give the freeze permit, or the place in its queue, to the next batch: this one is not ready to freeze.
    Withdraw,
    /// Freeze every slot, and send the last changes and FIN. Answered by [`MigrationEvent::Finished`], then
    /// [`MigrationEvent::Ready`].
    Freeze,
    /// Put *every* slot in doubt, also after one has refused. Answered by [`MigrationEvent::Prepared`].
    PrepareCommit,
    /// Send COMMIT to the NameNode. Answered by [`MigrationEvent::Decided`] when it has decided about all slots.
    Commit,
    /// Send QUERY to the NameNode for the slots that are in doubt under this attempt, with the epochs at which they
    /// are: naming others would void later migrations of them. Answered like [`MigrationEffect::Commit`].
    Query,
    /// Cancel the slots, send CANCEL to the target and ABORT to the NameNode. The batch is over.
    Abort {
        /// The reason as human-readable text.
        reason: String,
        /// The reason as far as the NameNode acts on it.
        cause: AbortCause,
    },
    /// The batch is over.
    End {
        /// The slots belong to the target now; its connection can be reused for the next batch.
        committed: bool,
    },
}

/// The phase of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum MigrationPhase {
    /// Waiting for the target's answer to LEARN.
    Connecting,
    /// Sending the entries.
    Exporting,
    /// Sending changes, after all entries were sent once.
    CatchingUp(CatchUpState),
    /// All slots are frozen.
    Frozen {
        /// Digest of everything that was sent; `None` until the last FIN has been sent.
        digest: Option<u64>,
    },
    /// The slots are being put in doubt.
    Preparing,
    /// Waiting for the NameNode's decision.
    InDoubt,
    /// Committed or aborted.
    Done,
}

/// The state of sending changes, which is repeated until few are left.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CatchUpState {
    /// The latest mark.
    mark: u64,
    /// When the latest mark was sent; `None` after the target has confirmed it.
    sent_ms: Option<u64>,
    /// When few changes were left the last time.
    caught_up_ms: Option<u64>,
    permit: FreezePermit,
    /// When the batch is aborted in any case.
    end_ms: u64,
}

/// The state of the permit to freeze slots, which one batch of a node holds at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum FreezePermit {
    NotRequested,
    Requested,
    /// The batch holds the permit until this time, unless it freezes: other batches may be ready.
    Granted {
        until_ms: u64,
    },
}

impl CatchUpState {
    /// Returns until when the target has to react, counted from now.
    fn due_ms(&self, now_ms: u64) -> u64 {
        let due_ms = self.end_ms.min(now_ms + STALL_MS_MAX);
        match self.permit {
            FreezePermit::Granted { until_ms } => due_ms.min(until_ms),
            FreezePermit::NotRequested | FreezePermit::Requested => due_ms,
        }
    }
}

/// The state machine of the source node for the migration of one batch of slots.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct MigrationSource {
    attempt: AttemptId,
    target: NodeRef,
    phase: MigrationPhase,
    /// The time of the next [`MigrationEvent::Tick`].
    due_ms: u64,
}

impl MigrationSource {
    /// Creates a batch that the NameNode has just asked for; its first effect is [`MigrationEffect::Connect`].
    pub fn new(
        attempt: AttemptId,
        target: NodeRef,
        now_ms: u64,
        effects: &mut Vec<MigrationEffect>,
    ) -> Self {
        effects.push(MigrationEffect::Connect);
        Self { attempt, target, phase: MigrationPhase::Connecting, due_ms: now_ms + ACCEPT_MS_MAX }
    }

    /// Returns the attempt.
    pub fn attempt(&self) -> AttemptId {
        self.attempt
    }

    /// Returns the target.
    pub fn target(&self) -> &NodeRef {
        &self.target
    }

    /// Returns the phase.
    pub fn phase(&self) -> &MigrationPhase {
        &self.phase
    }

    /// Returns when to call [`MigrationSource::step`] with [`MigrationEvent::Tick`], if there is no event before;
    /// `None`: not at all.
    pub fn wake_ms(&self) -> Option<u64> {
        match self.phase {
            MigrationPhase::Preparing | MigrationPhase::Done => None,
            MigrationPhase::Connecting
            | MigrationPhase::Exporting
            | MigrationPhase::CatchingUp(_)
            | MigrationPhase::Frozen { .. }
            | MigrationPhase::InDoubt => Some(self.due_ms),
        }
    }

    /// Handles one event: changes the state and appends the effects. `now_ms` must never go back. Events that come too
    /// late are ignored.
    pub fn step(&mut self, now_ms: u64, event: MigrationEvent, effects: &mut Vec<MigrationEffect>) {
        match event {
            MigrationEvent::Tick => self.tick(now_ms, effects),
            MigrationEvent::Accepted if self.phase == MigrationPhase::Connecting => {
                self.enter(MigrationPhase::Exporting, now_ms + STALL_MS_MAX);
                effects.push(MigrationEffect::Export);
            }
            MigrationEvent::Progress => self.progress(now_ms),
            MigrationEvent::Exported if self.phase == MigrationPhase::Exporting => {
                self.phase = MigrationPhase::CatchingUp(CatchUpState {
                    mark: 0,
                    sent_ms: None,
                    caught_up_ms: None,
                    permit: FreezePermit::NotRequested,
                    end_ms: now_ms + CATCH_UP_MS_MAX,
                });
                self.send_changes(now_ms, effects);
            }
            MigrationEvent::Marked { mark, sent_bytes, left_bytes } => {
                self.marked(now_ms, mark, sent_bytes, left_bytes, effects);
            }
            MigrationEvent::Admitted => self.admitted(now_ms, effects),
            MigrationEvent::Finished { digest } => {
                if let MigrationPhase::Frozen { digest: sent } = &mut self.phase {
                    *sent = Some(digest);
                }
            }
            MigrationEvent::Ready(receipt) => self.ready(receipt, effects),
            MigrationEvent::Prepared { all } if self.phase == MigrationPhase::Preparing => {
                self.enter(MigrationPhase::InDoubt, now_ms + QUERY_INTERVAL_MS);
                // If the NameNode has decided about some slots, the batch cannot be committed; QUERY ends the attempt
                // for the others.
                effects.push(if all { MigrationEffect::Commit } else { MigrationEffect::Query });
            }
            MigrationEvent::Decided { committed } if self.phase == MigrationPhase::InDoubt => {
                self.phase = MigrationPhase::Done;
                effects.push(MigrationEffect::End { committed });
            }
            MigrationEvent::Failed { reason, cause } => self.abort(reason, cause, effects),
            MigrationEvent::Accepted
            | MigrationEvent::Exported
            | MigrationEvent::Prepared { .. }
            | MigrationEvent::Decided { .. } => {}
        }
    }

    fn enter(&mut self, phase: MigrationPhase, due_ms: u64) {
        (self.phase, self.due_ms) = (phase, due_ms);
    }

    fn tick(&mut self, now_ms: u64, effects: &mut Vec<MigrationEffect>) {
        if now_ms < self.due_ms {
            return;
        }
        let reason = match &self.phase {
            MigrationPhase::Connecting => {
                format!("the target did not answer within {ACCEPT_MS_MAX} ms")
            }
            MigrationPhase::Exporting => {
                format!("the migration target made no progress for {STALL_MS_MAX} ms")
            }
            MigrationPhase::CatchingUp(round) if now_ms >= round.end_ms => {
                format!("the migration target did not catch up within {CATCH_UP_MS_MAX} ms")
            }
            MigrationPhase::CatchingUp(CatchUpState {
                sent_ms: Some(_),
                permit: FreezePermit::Granted { .. },
                ..
            }) => return self.withdraw(now_ms, effects),
            MigrationPhase::CatchingUp(CatchUpState { sent_ms: Some(_), .. }) => {
                format!("the migration target made no progress for {STALL_MS_MAX} ms")
            }
            MigrationPhase::CatchingUp(_) => return self.send_changes(now_ms, effects),
            MigrationPhase::Frozen { .. } => {
                format!("the target was not ready within {FREEZE_MS_MAX} ms")
            }
            MigrationPhase::InDoubt if mutant::is(Mutant::M2) => {
                self.phase = MigrationPhase::Frozen { digest: None };
                "the NameNode does not answer".to_owned()
            }
            MigrationPhase::InDoubt => {
                self.due_ms = now_ms + QUERY_INTERVAL_MS;
                return effects.push(MigrationEffect::Query);
            }
            MigrationPhase::Preparing | MigrationPhase::Done => return,
        };
        self.abort(reason, AbortCause::Other, effects);
    }

    fn progress(&mut self, now_ms: u64) {
        match &self.phase {
            MigrationPhase::Exporting => self.due_ms = now_ms + STALL_MS_MAX,
            MigrationPhase::CatchingUp(round) if round.sent_ms.is_some() => {
                self.due_ms = round.due_ms(now_ms);
            }
            MigrationPhase::CatchingUp(_)
            | MigrationPhase::Connecting
            | MigrationPhase::Frozen { .. }
            | MigrationPhase::Preparing
            | MigrationPhase::InDoubt
            | MigrationPhase::Done => {}
        }
    }

    fn send_changes(&mut self, now_ms: u64, effects: &mut Vec<MigrationEffect>) {
        let MigrationPhase::CatchingUp(round) = &mut self.phase else { return };
        round.mark += 1;
        round.sent_ms = Some(now_ms);
        self.due_ms = round.due_ms(now_ms);
        effects.push(MigrationEffect::SendChanges { mark: round.mark });
    }

    fn marked(
        &mut self,
        now_ms: u64,
        mark: u64,
        sent_bytes: u64,
        left_bytes: u64,
        effects: &mut Vec<MigrationEffect>,
    ) {
        let MigrationPhase::CatchingUp(round) = &mut self.phase else { return };
        if mark != round.mark {
            return;
        }
        let Some(sent_ms) = round.sent_ms.take() else { return };
        if !has_caught_up(now_ms.saturating_sub(sent_ms), sent_bytes, left_bytes) {
            self.withdraw(now_ms, effects);
            return self.send_changes(now_ms, effects);
        }
        round.caught_up_ms = Some(now_ms);
        match round.permit {
            FreezePermit::Granted { .. } => self.freeze(now_ms, effects),
            FreezePermit::NotRequested => {
                round.permit = FreezePermit::Requested;
                self.due_ms = round.end_ms.min(now_ms + ROUND_PAUSE_MS);
                effects.push(MigrationEffect::Admit);
            }
            FreezePermit::Requested => self.due_ms = round.end_ms.min(now_ms + ROUND_PAUSE_MS),
        }
    }

    fn admitted(&mut self, now_ms: u64, effects: &mut Vec<MigrationEffect>) {
        let MigrationPhase::CatchingUp(round) = &mut self.phase else { return };
        if round.permit != FreezePermit::Requested {
            return;
        }
        let until_ms = now_ms + FREEZE_MS_MAX;
        round.permit = FreezePermit::Granted { until_ms };
        if round.sent_ms.is_some() {
            self.due_ms = self.due_ms.min(until_ms);
            return;
        }
        // The remaining changes may have grown since they were measured.
        match round.caught_up_ms.is_some_and(|caught_up_ms| now_ms <= caught_up_ms + LAG_MS_MAX) {
            true => self.freeze(now_ms, effects),
            false => self.send_changes(now_ms, effects),
        }
    }

    /// Gives the freeze permit, or the place in its queue, to the next batch.
    fn withdraw(&mut self, now_ms: u64, effects: &mut Vec<MigrationEffect>) {
        let MigrationPhase::CatchingUp(round) = &mut self.phase else { return };
        round.caught_up_ms = None;
        if round.permit != FreezePermit::NotRequested {
            round.permit = FreezePermit::NotRequested;
            effects.push(MigrationEffect::Withdraw);
        }
        self.due_ms = round.due_ms(now_ms);
    }

    fn freeze(&mut self, now_ms: u64, effects: &mut Vec<MigrationEffect>) {
        self.enter(MigrationPhase::Frozen { digest: None }, now_ms + FREEZE_MS_MAX);
        effects.push(MigrationEffect::Freeze);
    }

    /// Checks the receipt (R2): it must be for this attempt, from the process that was named, for exactly what was
    /// sent.
    fn ready(&mut self, receipt: ImportReceipt, effects: &mut Vec<MigrationEffect>) {
        let MigrationPhase::Frozen { digest } = self.phase else { return };
        let Some(digest) = digest else {
            let reason = "the target sent READY before the end of the migration stream".to_owned();
            return self.abort(reason, AbortCause::Other, effects);
        };
        let expected = ImportReceipt { attempt: self.attempt, target: self.target.clone(), digest };
        if receipt != expected {
            let reason = format!(
                "the target acknowledged attempt {} of {} with digest {:x}, not {} of {} with {digest:x}",
                receipt.attempt, receipt.target, receipt.digest, self.attempt, self.target
            );
            return self.abort(reason, AbortCause::Other, effects);
        }
        self.phase = MigrationPhase::Preparing;
        effects.push(MigrationEffect::PrepareCommit);
    }

    /// Aborts the batch, if the commit has not been requested; after that only the NameNode ends it.
    fn abort(&mut self, reason: String, cause: AbortCause, effects: &mut Vec<MigrationEffect>) {
        match self.phase {
            MigrationPhase::Connecting
            | MigrationPhase::Exporting
            | MigrationPhase::CatchingUp(_)
            | MigrationPhase::Frozen { .. } => {
                self.phase = MigrationPhase::Done;
                effects.push(MigrationEffect::Abort { reason, cause });
            }
            MigrationPhase::Preparing | MigrationPhase::InDoubt | MigrationPhase::Done => {}
        }
    }
}

/// Whether the rest is small, or can be sent within [`LAG_MS_MAX`] at the speed of the last round.
fn has_caught_up(took_ms: u64, sent_bytes: u64, left_bytes: u64) -> bool {
    left_bytes <= LAG_BYTES_MAX
        || left_bytes.saturating_mul(took_ms.max(1)) <= sent_bytes.saturating_mul(LAG_MS_MAX)
}

#[cfg(test)]
mod tests;
