//! The sending side of one batch of slots: decides when to copy, to freeze, to commit, and when to give up.
//!
//! ```text
//!   Connecting ---> Copying ---> CatchingUp ---> Frozen ---> Asking ---> InDoubt ---> Over
//!       \______________\_____________\_____________\___ trouble, or no time left ______^
//! ```
//!
//! [`Batch::step`] decides and has no side effects; the DataNode carries out each effect and answers with the event
//! that the effect names. [`crate::slot`] determines what each slot may do meanwhile.
//!
//! Invariants
//! - no slot is frozen before the target has received almost everything ([`LAG_BYTES_MAX`], [`LAG_MS_MAX`]), and none
//!   stays frozen longer than [`FREEZE_MS_MAX`] without a request to commit (I15);
//! - the commit is requested once, and only when the target has promised exactly what was sent (R2);
//! - after that the batch is never given up: only the NameNode ends it, and is asked until it does (R3).

use annulet_ring::NodeRef;

use crate::message::{Attempt, Cause};
use crate::mutant::{self, Mutant};

/// How long the target may take to answer LEARN, including the connection.
pub const LEARN_MS_MAX: u64 = 5_000;
/// A batch is given up when its target has received nothing for this long.
pub const STALL_MS_MAX: u64 = 10_000;
/// How long a complete copy may take to catch up with its source, including the wait for its turn to freeze.
pub const CATCH_UP_MS_MAX: u64 = 30_000;
/// Bytes that may be left to send when slots are frozen...
pub const LAG_BYTES_MAX: u64 = 64 * 1024;
/// ... or as the time the stream takes for it, in milliseconds.
pub const LAG_MS_MAX: u64 = 5;
/// Pause between two rounds of changes while the batch waits for its turn to freeze.
pub const ROUND_PAUSE_MS: u64 = 5;
/// How long slots may be frozen before the commit is requested.
pub const FREEZE_MS_MAX: u64 = 500;
/// How often the request is repeated while slots are in doubt.
pub const QUERY_INTERVAL_MS: u64 = 200;

/// An event of the batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveEvent {
    /// The time of [`Batch::wake_ms`] has come.
    Tick,
    /// The target has answered LEARN and is ready for the copy.
    Learning,
    /// The target has received a part of the stream.
    Progress,
    /// Every entry of every slot has been sent.
    Copied,
    /// The target has received everything up to a mark.
    Marked {
        /// The mark.
        mark: u64,
        /// Bytes of the changes sent between the previous mark and this one.
        sent_bytes: u64,
        /// Bytes of the changes made since.
        left_bytes: u64,
    },
    /// The batch has its turn to freeze slots.
    Admitted,
    /// Every slot is frozen, and its FIN has been sent.
    Finished {
        /// Digest of everything that was sent.
        digest: u64,
    },
    /// The target holds the whole batch.
    Ready(Promise),
    /// The slots have been put in doubt.
    Asked {
        /// False if the NameNode had decided about some of them meanwhile.
        all: bool,
    },
    /// No slot is in doubt any more.
    Settled {
        /// The slots belong to the target now.
        committed: bool,
    },
    /// The move is impossible: a broken connection, a refusal, or a decision about one of the slots.
    Failed {
        /// The reason as text for people.
        reason: String,
        /// The reason as far as the NameNode acts on it.
        cause: Cause,
    },
}

/// READY: the target's promise that it holds all slots of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Promise {
    /// The attempt under which the target has learned the slots.
    pub attempt: Attempt,
    /// The process that has learned the slots, with its incarnation.
    pub target: NodeRef,
    /// Digest of everything that arrived.
    pub digest: u64,
}

/// What the DataNode has to do for a hand-off, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MoveEffect {
    /// Connect to the target and send LEARN. Answered by [`MoveEvent::Learning`].
    Connect,
    /// Start recording changes of every slot and send its entries; meanwhile [`MoveEvent::Progress`], then
    /// [`MoveEvent::Copied`].
    Copy,
    /// Send the changes, followed by `MARK`; meanwhile [`MoveEvent::Progress`], then [`MoveEvent::Marked`].
    SendChanges {
        /// The number of the mark.
        mark: u64,
    },
    /// Wait for the turn to freeze slots and commit them, which one batch of a node has at a time. Answered by
    /// [`MoveEvent::Admitted`]. The turn, or the wait for it, ends at [`MoveEffect::Withdraw`], [`MoveEffect::GiveUp`] or
    /// [`MoveEffect::End`].
    Admit,
    /// Give the turn, or the place in the line, to the next batch: this one is not ready to freeze.
    Withdraw,
    /// Freeze every slot, and send the last changes and FIN. Answered by [`MoveEvent::Finished`], then [`MoveEvent::Ready`].
    Freeze,
    /// Put *every* slot in doubt, also after one has refused. Answered by [`MoveEvent::Asked`].
    Ask,
    /// Send COMMIT to the NameNode. Answered by [`MoveEvent::Settled`] when it has decided about all slots.
    Commit,
    /// Send QUERY to the NameNode for the slots that are in doubt under this attempt, with the epochs at which they
    /// are: naming others would void later moves of them. Answered like [`MoveEffect::Commit`].
    Query,
    /// Cancel the slots, send CANCEL to the target and ABORT to the NameNode. The batch is over.
    GiveUp {
        /// The reason as text for people.
        reason: String,
        /// The reason as far as the NameNode acts on it.
        cause: Cause,
    },
    /// The batch is over.
    End {
        /// The slots belong to the target now; its connection can be reused for the next batch.
        committed: bool,
    },
}

/// The phase of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Phase {
    /// Waiting for the target's answer to LEARN.
    Connecting,
    /// Sending the entries.
    Copying,
    /// Sending changes, after all entries were sent once.
    CatchingUp(CatchUp),
    /// All slots are frozen.
    Frozen {
        /// Digest of everything that was sent; `None` until the last FIN has been sent.
        digest: Option<u64>,
    },
    /// The slots are being put in doubt.
    Asking,
    /// Waiting for the NameNode's decision.
    InDoubt,
    /// Given up, committed or aborted.
    Over,
}

/// The state of sending changes, which is repeated until few are left.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct CatchUp {
    /// The latest mark.
    mark: u64,
    /// When the latest mark was sent; `None` after the target has confirmed it.
    sent_ms: Option<u64>,
    /// When few changes were left the last time.
    near_ms: Option<u64>,
    admission: Admission,
    /// When the batch is given up in any case.
    end_ms: u64,
}

/// The state of the batch's turn to freeze slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Admission {
    NotAsked,
    Asked,
    /// The batch has the turn until this time, unless it freezes: other batches may be ready.
    Granted {
        until_ms: u64,
    },
}

impl CatchUp {
    /// Returns until when the target has to react, counted from now.
    fn due_ms(&self, now_ms: u64) -> u64 {
        let due_ms = self.end_ms.min(now_ms + STALL_MS_MAX);
        match self.admission {
            Admission::Granted { until_ms } => due_ms.min(until_ms),
            Admission::NotAsked | Admission::Asked => due_ms,
        }
    }
}

/// The sending side of one batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Batch {
    attempt: Attempt,
    target: NodeRef,
    phase: Phase,
    /// The time of the next [`MoveEvent::Tick`].
    due_ms: u64,
}

impl Batch {
    /// Creates a batch that the NameNode has just asked for; its first effect is [`MoveEffect::Connect`].
    pub fn new(
        attempt: Attempt,
        target: NodeRef,
        now_ms: u64,
        effects: &mut Vec<MoveEffect>,
    ) -> Self {
        effects.push(MoveEffect::Connect);
        Self { attempt, target, phase: Phase::Connecting, due_ms: now_ms + LEARN_MS_MAX }
    }

    /// Returns the attempt.
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Returns the target.
    pub fn target(&self) -> &NodeRef {
        &self.target
    }

    /// Returns the phase.
    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    /// Returns when to call [`Batch::step`] with [`MoveEvent::Tick`], if there is no event before; `None`: not at all.
    pub fn wake_ms(&self) -> Option<u64> {
        match self.phase {
            Phase::Asking | Phase::Over => None,
            Phase::Connecting
            | Phase::Copying
            | Phase::CatchingUp(_)
            | Phase::Frozen { .. }
            | Phase::InDoubt => Some(self.due_ms),
        }
    }

    /// Handles one event: changes the state and appends the effects. `now_ms` must never go back. Events that come too
    /// late are ignored.
    pub fn step(&mut self, now_ms: u64, event: MoveEvent, effects: &mut Vec<MoveEffect>) {
        match event {
            MoveEvent::Tick => self.tick(now_ms, effects),
            MoveEvent::Learning if self.phase == Phase::Connecting => {
                self.enter(Phase::Copying, now_ms + STALL_MS_MAX);
                effects.push(MoveEffect::Copy);
            }
            MoveEvent::Progress => self.progress(now_ms),
            MoveEvent::Copied if self.phase == Phase::Copying => {
                self.phase = Phase::CatchingUp(CatchUp {
                    mark: 0,
                    sent_ms: None,
                    near_ms: None,
                    admission: Admission::NotAsked,
                    end_ms: now_ms + CATCH_UP_MS_MAX,
                });
                self.send_changes(now_ms, effects);
            }
            MoveEvent::Marked { mark, sent_bytes, left_bytes } => {
                self.marked(now_ms, mark, (sent_bytes, left_bytes), effects);
            }
            MoveEvent::Admitted => self.admitted(now_ms, effects),
            MoveEvent::Finished { digest } => {
                if let Phase::Frozen { digest: sent } = &mut self.phase {
                    *sent = Some(digest);
                }
            }
            MoveEvent::Ready(promise) => self.ready(promise, effects),
            MoveEvent::Asked { all } if self.phase == Phase::Asking => {
                self.enter(Phase::InDoubt, now_ms + QUERY_INTERVAL_MS);
                // If the NameNode has decided about some slots, the batch cannot be committed; QUERY ends the attempt
                // for the others.
                effects.push(if all { MoveEffect::Commit } else { MoveEffect::Query });
            }
            MoveEvent::Settled { committed } if self.phase == Phase::InDoubt => {
                self.phase = Phase::Over;
                effects.push(MoveEffect::End { committed });
            }
            MoveEvent::Failed { reason, cause } => self.give_up(reason, cause, effects),
            MoveEvent::Learning
            | MoveEvent::Copied
            | MoveEvent::Asked { .. }
            | MoveEvent::Settled { .. } => {}
        }
    }

    fn enter(&mut self, phase: Phase, due_ms: u64) {
        (self.phase, self.due_ms) = (phase, due_ms);
    }

    fn tick(&mut self, now_ms: u64, effects: &mut Vec<MoveEffect>) {
        if now_ms < self.due_ms {
            return;
        }
        let reason = match &self.phase {
            Phase::Connecting => format!("the target did not answer within {LEARN_MS_MAX} ms"),
            Phase::Copying => format!("the target took nothing for {STALL_MS_MAX} ms"),
            Phase::CatchingUp(round) if now_ms >= round.end_ms => {
                format!("the copy did not come near its source within {CATCH_UP_MS_MAX} ms")
            }
            Phase::CatchingUp(CatchUp {
                sent_ms: Some(_),
                admission: Admission::Granted { .. },
                ..
            }) => return self.withdraw(now_ms, effects),
            Phase::CatchingUp(CatchUp { sent_ms: Some(_), .. }) => {
                format!("the target took nothing for {STALL_MS_MAX} ms")
            }
            Phase::CatchingUp(_) => return self.send_changes(now_ms, effects),
            Phase::Frozen { .. } => format!("the target was not ready within {FREEZE_MS_MAX} ms"),
            Phase::InDoubt if mutant::is(Mutant::M2) => {
                self.phase = Phase::Frozen { digest: None };
                "the NameNode does not answer".to_owned()
            }
            Phase::InDoubt => {
                self.due_ms = now_ms + QUERY_INTERVAL_MS;
                return effects.push(MoveEffect::Query);
            }
            Phase::Asking | Phase::Over => return,
        };
        self.give_up(reason, Cause::Trouble, effects);
    }

    fn progress(&mut self, now_ms: u64) {
        match &self.phase {
            Phase::Copying => self.due_ms = now_ms + STALL_MS_MAX,
            Phase::CatchingUp(round) if round.sent_ms.is_some() => {
                self.due_ms = round.due_ms(now_ms);
            }
            Phase::CatchingUp(_)
            | Phase::Connecting
            | Phase::Frozen { .. }
            | Phase::Asking
            | Phase::InDoubt
            | Phase::Over => {}
        }
    }

    fn send_changes(&mut self, now_ms: u64, effects: &mut Vec<MoveEffect>) {
        let Phase::CatchingUp(round) = &mut self.phase else { return };
        round.mark += 1;
        round.sent_ms = Some(now_ms);
        self.due_ms = round.due_ms(now_ms);
        effects.push(MoveEffect::SendChanges { mark: round.mark });
    }

    fn marked(
        &mut self,
        now_ms: u64,
        mark: u64,
        (sent_bytes, left_bytes): (u64, u64),
        effects: &mut Vec<MoveEffect>,
    ) {
        let Phase::CatchingUp(round) = &mut self.phase else { return };
        if mark != round.mark {
            return;
        }
        let Some(sent_ms) = round.sent_ms.take() else { return };
        if !is_near(now_ms.saturating_sub(sent_ms), sent_bytes, left_bytes) {
            self.withdraw(now_ms, effects);
            return self.send_changes(now_ms, effects);
        }
        round.near_ms = Some(now_ms);
        match round.admission {
            Admission::Granted { .. } => self.freeze(now_ms, effects),
            Admission::NotAsked => {
                round.admission = Admission::Asked;
                self.due_ms = round.end_ms.min(now_ms + ROUND_PAUSE_MS);
                effects.push(MoveEffect::Admit);
            }
            Admission::Asked => self.due_ms = round.end_ms.min(now_ms + ROUND_PAUSE_MS),
        }
    }

    fn admitted(&mut self, now_ms: u64, effects: &mut Vec<MoveEffect>) {
        let Phase::CatchingUp(round) = &mut self.phase else { return };
        if round.admission != Admission::Asked {
            return;
        }
        let until_ms = now_ms + FREEZE_MS_MAX;
        round.admission = Admission::Granted { until_ms };
        if round.sent_ms.is_some() {
            self.due_ms = self.due_ms.min(until_ms);
            return;
        }
        // The remaining changes may have grown since they were measured.
        match round.near_ms.is_some_and(|near_ms| now_ms <= near_ms + LAG_MS_MAX) {
            true => self.freeze(now_ms, effects),
            false => self.send_changes(now_ms, effects),
        }
    }

    /// Gives the turn, or the place in the line, to the next batch.
    fn withdraw(&mut self, now_ms: u64, effects: &mut Vec<MoveEffect>) {
        let Phase::CatchingUp(round) = &mut self.phase else { return };
        round.near_ms = None;
        if round.admission != Admission::NotAsked {
            round.admission = Admission::NotAsked;
            effects.push(MoveEffect::Withdraw);
        }
        self.due_ms = round.due_ms(now_ms);
    }

    fn freeze(&mut self, now_ms: u64, effects: &mut Vec<MoveEffect>) {
        self.enter(Phase::Frozen { digest: None }, now_ms + FREEZE_MS_MAX);
        effects.push(MoveEffect::Freeze);
    }

    /// Checks the promise (R2): it must be for this attempt, from the process that was named, for exactly what was
    /// sent.
    fn ready(&mut self, promise: Promise, effects: &mut Vec<MoveEffect>) {
        let Phase::Frozen { digest } = self.phase else { return };
        let Some(digest) = digest else {
            let reason = "the target was ready before it had everything".to_owned();
            return self.give_up(reason, Cause::Trouble, effects);
        };
        let expected = Promise { attempt: self.attempt, target: self.target.clone(), digest };
        if promise != expected {
            let reason = format!(
                "the target promised attempt {} of {} with digest {:x}, not {} of {} with {digest:x}",
                promise.attempt, promise.target, promise.digest, self.attempt, self.target
            );
            return self.give_up(reason, Cause::Trouble, effects);
        }
        self.phase = Phase::Asking;
        effects.push(MoveEffect::Ask);
    }

    /// Gives the batch up, if the commit has not been requested; after that only the NameNode ends it.
    fn give_up(&mut self, reason: String, cause: Cause, effects: &mut Vec<MoveEffect>) {
        match self.phase {
            Phase::Connecting | Phase::Copying | Phase::CatchingUp(_) | Phase::Frozen { .. } => {
                self.phase = Phase::Over;
                effects.push(MoveEffect::GiveUp { reason, cause });
            }
            Phase::Asking | Phase::InDoubt | Phase::Over => {}
        }
    }
}

/// Whether the rest is small, or can be sent within [`LAG_MS_MAX`] at the speed of the last round.
fn is_near(took_ms: u64, sent_bytes: u64, left_bytes: u64) -> bool {
    left_bytes <= LAG_BYTES_MAX
        || left_bytes.saturating_mul(took_ms.max(1)) <= sent_bytes.saturating_mul(LAG_MS_MAX)
}

#[cfg(test)]
mod tests;
