//! The rules of a transaction whose keys are in several slots (R34 to R37).
//!
//! The node of the client is the transaction's *coordinator*. For each *attempt* it chooses one of the slots as the *anchor*. The other
//! slots are the *participants*.
//!
//! | step | at | what it does |
//! |---|---|---|
//! | PREPARE | participants | Locks the keys, runs the commands on trial, and stores their effects as an *intent*. |
//! | DECIDE | anchor | Runs the anchor's commands, and stores the *decision* in the same change record. |
//! | APPLY | participants | Applies the intent, which unlocks the keys. |
//! | RELEASE | participants, or anchor | Removes an intent without applying it, or removes a decision that is no longer needed. |
//! | ASK | anchor | Returns the decision. If there is none, it makes sure that there never will be one. |
//! | AWAIT | any slot | Waits until PREPARE or DECIDE could run, and locks nothing. |
//!
//! Intents and decisions are part of their slot, so they are replicated, logged and migrated with it. The answer to each step passes the
//! reply gate. A node that has an old intent or decision finishes the attempt itself, beginning with ASK.
//!
//! Invariants
//! - An attempt has committed exactly if its decision has passed the gate of the anchor (R34).
//! - PREPARE and DECIDE are sent once for each attempt. All other steps may be repeated.
//! - An intent ends only by APPLY after a commit, or by RELEASE when no commit is possible. It never ends by a timeout (R35).
//! - A transaction that may hold locks waits only for younger ones, so no cycle of waiting exists (R36).

/// The next thing to do for one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CommitPhase {
    /// PREPARE has to be sent to all participants.
    Preparing,
    /// DECIDE has to be sent to the anchor.
    Deciding,
    /// The outcome is not known, so ASK has to be sent to the anchor.
    Asking,
    /// The attempt has committed. APPLY has to be sent to the participants that have not confirmed it.
    Applying,
    /// The attempt cannot commit any more. RELEASE should be sent to the participants.
    Releasing,
    /// All participants have applied their intents. The decision may be removed.
    Committed,
    /// The attempt has had no effect, so the transaction may begin another one.
    Aborted,
}

/// The outcome of sending one step to all slots that need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepOutcome {
    /// All slots have run the step. For ASK, this means that the decision exists.
    Accepted,
    /// A slot has not run the step, and never will. For ASK, this means that no decision exists.
    Refused,
    /// An answer is missing, so the step may have run or may still run.
    Unknown,
}

impl CommitPhase {
    /// Returns the phase that follows when the step of this phase has had this `outcome`.
    #[must_use]
    pub fn after(self, outcome: StepOutcome) -> Self {
        use StepOutcome::{Accepted, Refused, Unknown};
        match (self, outcome) {
            (Self::Preparing, Accepted) => Self::Deciding,
            (Self::Preparing, Refused | Unknown) => Self::Releasing,
            (Self::Deciding | Self::Asking, Accepted) => Self::Applying,
            (Self::Deciding | Self::Asking, Refused) => Self::Releasing,
            (Self::Deciding | Self::Asking, Unknown) => Self::Asking,
            (Self::Applying, Accepted) => Self::Committed,
            (Self::Applying, Refused | Unknown) => Self::Applying,
            // An intent that RELEASE has missed is removed after its owner's own ASK.
            (Self::Releasing, _) => Self::Aborted,
            (Self::Committed | Self::Aborted, _) => self,
        }
    }
}

/// What the owner of an anchor slot knows about one attempt, without the decision itself.
///
/// A negative answer to ASK is not written down. The owner remembers it in its memory, and no later owner accepts DECIDE at all.
#[derive(Debug, Clone, Copy)]
pub struct AnchorView {
    /// The topology version in which the attempt began.
    pub attempt_version: u64,
    /// The latest topology version that the owner has applied.
    pub known_version: u64,
    /// The topology version since which the node has owned the slot without a gap.
    pub owned_since: u64,
    /// Whether this process may have answered ASK for the attempt with "no decision".
    pub has_denied: bool,
}

impl AnchorView {
    /// Returns whether DECIDE may run.
    pub fn may_decide(self) -> bool {
        !self.has_denied && self.owned_since <= self.attempt_version
    }

    /// Returns whether ASK may be answered. An owner with an older topology may be the predecessor of the node that gets DECIDE.
    pub fn may_answer(self) -> bool {
        self.known_version >= self.attempt_version
    }
}

/// The kind of request that needs some keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LockRequester {
    /// A command that runs in one step, and therefore takes no lock.
    Command,
    /// AWAIT. Its transaction holds no lock.
    Waiter,
    /// PREPARE or DECIDE. Its transaction may hold locks at other nodes.
    Holder,
}

/// Another request that has locked one of the keys, or waits for one, in a mode that conflicts with the requester's mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LockRival {
    /// When the request arrived. All attempts of a transaction have the same value, and a lower value means an older request.
    pub arrival: u64,
    /// Whether the rival has the lock. Otherwise it only has a place in the queue.
    pub is_holder: bool,
}

/// What a request does about its rivals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockVerdict {
    /// The request runs now.
    Proceed,
    /// The request takes a place in the queue, and is tried again when a rival has left.
    Wait,
    /// The attempt ends. Its transaction releases all its locks, and then waits with AWAIT.
    Die,
}

impl LockRequester {
    /// Applies the rule *wait-die* to a request that arrived at `arrival`.
    ///
    /// A transaction also gives way to older requests in the queue, so that none of them starves. A command does not, because it keeps
    /// no key for any time.
    pub fn verdict(self, arrival: u64, rivals: impl Iterator<Item = LockRival>) -> LockVerdict {
        let is_ahead =
            |it: &LockRival| it.is_holder || self != Self::Command && it.arrival < arrival;
        let mut ahead = rivals.filter(is_ahead).peekable();
        match ahead.peek().map(drop) {
            None => LockVerdict::Proceed,
            Some(()) if self == Self::Holder && ahead.any(|it| it.arrival <= arrival) => {
                LockVerdict::Die
            }
            Some(()) => LockVerdict::Wait,
        }
    }
}
