//! The state of one slot on one node: whether it may be read and written, the progress of a migration, and whom a replica
//! follows.
//!
//! ```text
//!   source:  Owner --StartExport--> Exporting --Freeze--> Frozen --PrepareCommit--> InDoubt
//!              ^                        |                   |
//!              +-------- Cancel --------+-------------------+
//!
//!   target:  None --StartImport--> Importing --Seal--> Importing (sealed)
//!              ^                        |                   |
//!              +---- DiscardImport -----+-------------------+
//!
//!   any state --Config with a higher epoch--> Owner, Replica or None, as it names this node
//!
//!   Replica --Config of a failover--> Promoting --Activate--> Owner
//!
//!   Restored --Config of a failover--> Promoting;  --attached by an owner--> Replica;  --StartImport--> Importing;
//!            --DiscardRestored--> (dropped)
//! ```
//!
//! Invariants
//! - only `Owner` and `Exporting` write; only they and `Frozen` read (I1, I2);
//! - the epoch of a slot never falls (I3);
//! - `InDoubt` ends only by a configuration with a higher epoch (R2);
//! - the entries of an importing slot are never visible, and survive only the commit of its own attempt (R13);
//! - a copy from disk is served only after a promotion, and is kept until the NameNode or an owner replaces it (R19);
//! - a replica applies the records of one term only, in the order of their sequence numbers (R17).

use std::cmp::Ordering;

use annulet_ring::{Epoch, NodeRef};

use crate::message::{AttemptId, SlotsConfig};
use crate::mutant::{self, Mutant};
use crate::replication::SlotVersion;

/// The state of a slot on a node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub enum SlotState {
    /// Another node owns the slot, or none.
    #[default]
    None,
    /// The slot is being imported; clients do not see its entries.
    Importing {
        /// The attempt to which the import belongs.
        attempt: AttemptId,
        /// The import is complete, and its checksum matches that of the source.
        sealed: bool,
    },
    /// An in-sync replica; clients do not see its entries.
    Replica {
        /// The term whose records it applies, or, until it is attached, an epoch that no term of a later owner is at or below.
        term: Epoch,
        /// Whether an owner has attached it to its replication stream.
        is_attached: bool,
    },
    /// A copy that this process has loaded from disk; clients do not see its entries.
    Restored {
        /// The term of the content.
        term: Epoch,
        /// Whether the NameNode counts this node among the slot's in-sync replicas.
        is_in_sync: bool,
    },
    /// The owner by a failover. Serves nothing until the former owner's lease has ended.
    Promoting {
        /// The term of the content: see [`SlotVersion::term`].
        term: Option<Epoch>,
    },
    /// Serves reads and writes.
    Owner,
    /// Serves reads and writes, and sends all entries and changes to the target.
    Exporting {
        /// The attempt.
        attempt: AttemptId,
        /// The node that takes the slot over.
        target: Box<NodeRef>,
    },
    /// Serves reads; writes wait. Everything has been sent to the target.
    Frozen {
        /// The attempt.
        attempt: AttemptId,
        /// The node that takes the slot over.
        target: Box<NodeRef>,
    },
    /// Serves nothing until the NameNode has decided who owns the slot.
    InDoubt {
        /// The attempt.
        attempt: AttemptId,
        /// The node that may have taken the slot over.
        target: Box<NodeRef>,
    },
}

/// What a command on the slot has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Run on this node now.
    Run,
    /// Wait until the slot's state changes.
    Wait,
    /// Another node owns the slot.
    NotOwner,
}

/// What a configuration makes of a node for a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The node holds no copy.
    None,
    /// The node is an in-sync replica.
    Replica,
    /// The node is the owner.
    Owner,
}

/// A decision of the NameNode about a slot, as it concerns one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Assignment {
    /// The decision's epoch.
    pub epoch: Epoch,
    /// The role of this node, with this incarnation.
    pub role: Role,
    /// The attempt whose commit made the owner.
    pub attempt: Option<AttemptId>,
    /// The epoch at which the slot last became empty: entries from before are void.
    pub began: Epoch,
    /// The epoch of the slot's latest failover.
    pub failover: Epoch,
}

/// What a replica does with a record of a replication stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordAction {
    /// The record continues this copy.
    Apply,
    /// The record is outdated: this node is not an in-sync replica any more, or follows a later term.
    Skip,
    /// The record does not continue this copy. It must not be acknowledged while this node is an in-sync replica of the slot.
    Diverged,
    /// The copy has the record already, from another replica.
    Duplicate,
}

/// The state and the epoch of one slot on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Slot {
    epoch: Epoch,
    state: SlotState,
}

const _: () =
    assert!(size_of::<Slot>() <= 40, "it shares a cache line with what every command reads");

/// An event of a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SlotEvent {
    /// A committed decision of the NameNode.
    Config(Assignment),
    /// The leases that this node granted before its promotion have ended.
    Activate,
    /// A copy that is not in sync is no longer needed, or has to make room.
    DiscardRestored,
    /// The NameNode asks to move the slot.
    StartExport {
        /// The attempt.
        attempt: AttemptId,
        /// The node that takes the slot over.
        target: NodeRef,
        /// The slot's epoch when the batch was formed; with a later one it does not move.
        epoch: Epoch,
    },
    /// The target has caught up: writes have to wait.
    Freeze {
        /// The attempt.
        attempt: AttemptId,
    },
    /// The target is ready, and the commit is about to be requested.
    PrepareCommit {
        /// The attempt.
        attempt: AttemptId,
    },
    /// The source aborts the attempt, before it has requested the commit.
    Cancel {
        /// The attempt.
        attempt: AttemptId,
    },
    /// A source begins to send this slot.
    StartImport {
        /// The attempt.
        attempt: AttemptId,
        /// The source's epoch of the slot.
        epoch: Epoch,
    },
    /// The import is complete, and its checksum matches that of the source.
    Seal {
        /// The attempt.
        attempt: AttemptId,
    },
    /// The source is gone or has aborted the attempt: the imported entries are dropped.
    DiscardImport {
        /// The attempt.
        attempt: AttemptId,
    },
}

impl SlotEvent {
    /// Converts a decision of the NameNode to the event for the slots that it names, on node `me`.
    pub fn config(decision: &SlotsConfig, me: &NodeRef) -> Self {
        Self::Config(Assignment::of(decision, me))
    }
}

impl Assignment {
    /// Returns what a decision of the NameNode means for node `me`.
    pub fn of(decision: &SlotsConfig, me: &NodeRef) -> Self {
        let mine = decision.owner.as_ref().is_some_and(|owner| match mutant::is(Mutant::M12) {
            true => owner.id == me.id,
            false => owner == me,
        });
        let role = match (mine, decision.replicas.contains(me)) {
            (true, _) => Role::Owner,
            (false, true) => Role::Replica,
            (false, false) => Role::None,
        };
        let SlotsConfig { epoch, attempt, began, failover, .. } = *decision;
        Self { epoch, role, attempt, began, failover }
    }
}

/// What the DataNode has to do, in this order, before it releases the slot's lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotEffect {
    /// Record the effects of all writes from now on.
    StartLog,
    /// Stop recording and drop the recorded effects.
    StopLog,
    /// Remove all entries of the slot.
    DropData,
    /// This node is the owner by an attempt whose import it does not hold: the entries are lost. This can happen only
    /// if a rule is broken, so it is counted and logged as an error.
    ImportLost,
    /// This node was replaced as the owner without its consent: replies that wait for replicas must never be sent.
    Deposed,
    /// This node is promoted: [fence](crate::replication::LeaseGrants::fence) the former owner, and answer with
    /// [`SlotEvent::Activate`] when its lease has ended.
    Fence,
    /// Wake commands that wait for this slot.
    Wake,
    /// The event does not fit the state; nothing was changed.
    Refuse,
}

impl Slot {
    /// Creates a slot in a given state, for tests and for a simulator.
    pub fn new(epoch: Epoch, state: SlotState) -> Self {
        Self { epoch, state }
    }

    /// Returns the highest epoch that this node has received for the slot.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the state.
    pub fn state(&self) -> &SlotState {
        &self.state
    }

    /// Whether this node answers for the slot; commands without keys, expiry and eviction use only such slots.
    pub fn serves(&self) -> bool {
        match self.state {
            SlotState::Owner | SlotState::Exporting { .. } | SlotState::Frozen { .. } => true,
            SlotState::None
            | SlotState::Importing { .. }
            | SlotState::Replica { .. }
            | SlotState::Restored { .. }
            | SlotState::Promoting { .. }
            | SlotState::InDoubt { .. } => false,
        }
    }

    /// Whether this node may change the slot; also required for expiry (R12).
    pub fn may_write(&self) -> bool {
        match self.state {
            SlotState::Owner | SlotState::Exporting { .. } => true,
            SlotState::None
            | SlotState::Importing { .. }
            | SlotState::Replica { .. }
            | SlotState::Restored { .. }
            | SlotState::Promoting { .. }
            | SlotState::Frozen { .. }
            | SlotState::InDoubt { .. } => false,
        }
    }

    /// Returns what a command that reads or writes the slot has to do.
    pub fn access(&self, write: bool) -> Access {
        match self.state {
            SlotState::Importing { sealed: true, .. } if mutant::is(Mutant::M1) => Access::Run,
            SlotState::InDoubt { .. } if !write && mutant::is(Mutant::M13) => Access::Run,
            SlotState::Owner | SlotState::Exporting { .. } => Access::Run,
            SlotState::Frozen { .. } if !write => Access::Run,
            SlotState::Frozen { .. } | SlotState::InDoubt { .. } | SlotState::Promoting { .. } => {
                Access::Wait
            }
            SlotState::Importing { .. }
            | SlotState::Replica { .. }
            | SlotState::Restored { .. }
            | SlotState::None => Access::NotOwner,
        }
    }

    /// Handles one event: changes the state and appends the effects.
    pub fn step(&mut self, event: SlotEvent, effects: &mut Vec<SlotEffect>) {
        match event {
            SlotEvent::Config(assignment) => self.configure(assignment, effects),
            SlotEvent::Activate => match self.state {
                SlotState::Promoting { .. } => {
                    self.state = SlotState::Owner;
                    effects.push(SlotEffect::Wake);
                }
                _ => effects.push(SlotEffect::Refuse),
            },
            SlotEvent::DiscardRestored => match self.state {
                SlotState::Restored { is_in_sync: false, .. } => {
                    self.state = SlotState::None;
                    effects.push(SlotEffect::DropData);
                }
                _ => effects.push(SlotEffect::Refuse),
            },
            SlotEvent::StartExport { attempt, target, epoch } => match self.state {
                SlotState::Owner if epoch == self.epoch => {
                    self.state = SlotState::Exporting { attempt, target: Box::new(target) };
                    effects.push(SlotEffect::StartLog);
                }
                _ => effects.push(SlotEffect::Refuse),
            },
            SlotEvent::Freeze { attempt } => match &self.state {
                SlotState::Exporting { attempt: current, target } if *current == attempt => {
                    self.state = SlotState::Frozen { attempt, target: target.clone() };
                }
                _ => effects.push(SlotEffect::Refuse),
            },
            SlotEvent::PrepareCommit { attempt } => match &self.state {
                SlotState::Frozen { attempt: current, target } if *current == attempt => {
                    self.state = SlotState::InDoubt { attempt, target: target.clone() };
                }
                _ => effects.push(SlotEffect::Refuse),
            },
            SlotEvent::Cancel { attempt } => match &self.state {
                SlotState::Exporting { attempt: current, .. }
                | SlotState::Frozen { attempt: current, .. }
                    if *current == attempt =>
                {
                    self.state = SlotState::Owner;
                    effects.extend([SlotEffect::StopLog, SlotEffect::Wake]);
                }
                SlotState::InDoubt { .. } if mutant::is(Mutant::M2) => {
                    self.state = SlotState::Owner;
                    effects.extend([SlotEffect::StopLog, SlotEffect::Wake]);
                }
                _ => effects.push(SlotEffect::Refuse),
            },
            SlotEvent::StartImport { attempt, epoch } => self.start_import(attempt, epoch, effects),
            SlotEvent::Seal { attempt } => match &mut self.state {
                SlotState::Importing { attempt: current, sealed } if *current == attempt => {
                    *sealed = true
                }
                _ => effects.push(SlotEffect::Refuse),
            },
            SlotEvent::DiscardImport { attempt } => match &self.state {
                SlotState::Importing { attempt: current, .. } if *current == attempt => {
                    self.state = SlotState::None;
                    effects.push(SlotEffect::DropData);
                }
                _ => effects.push(SlotEffect::Refuse),
            },
        }
    }

    fn configure(&mut self, assignment: Assignment, effects: &mut Vec<SlotEffect>) {
        let Assignment { epoch, role, attempt: by, began, failover } = assignment;
        let is_newer = epoch > self.epoch || epoch == self.epoch && mutant::is(Mutant::M5);
        if !is_newer {
            return;
        }
        // This node may have missed any number of decisions, so they are judged against the epoch that it knew.
        let known = std::mem::replace(&mut self.epoch, epoch);
        let is_continued = began <= known;
        let is_promoted = role == Role::Owner && failover > known;
        let before = std::mem::take(&mut self.state);
        let keeps = is_continued
            && match (&before, role) {
                (SlotState::Restored { .. }, _) => role != Role::Owner || is_promoted,
                (SlotState::None, _) | (_, Role::None) => false,
                (SlotState::Importing { attempt, sealed }, Role::Owner) => {
                    *sealed && (is_promoted || by == Some(*attempt))
                }
                (SlotState::Importing { sealed, .. }, Role::Replica) => *sealed,
                (SlotState::InDoubt { .. }, Role::Replica) => !mutant::is(Mutant::M7),
                (SlotState::Replica { .. }, _) => true,
                (_, role) => role == Role::Owner,
            };
        let is_deposed = match &before {
            SlotState::Owner | SlotState::Exporting { .. } | SlotState::Frozen { .. } => !keeps,
            SlotState::InDoubt { attempt, .. } => !keeps && by != Some(*attempt),
            _ => false,
        };
        if let SlotState::Exporting { .. } | SlotState::Frozen { .. } | SlotState::InDoubt { .. } =
            &before
        {
            effects.push(SlotEffect::StopLog);
        }
        effects.extend(is_deposed.then_some(SlotEffect::Deposed));
        if !keeps && before != SlotState::None {
            effects.push(SlotEffect::DropData);
        }
        if role == Role::Owner && by.is_some() && !keeps {
            effects.push(SlotEffect::ImportLost);
        }
        effects.extend(is_promoted.then_some(SlotEffect::Fence));
        self.state = match (role, before) {
            (Role::Owner, SlotState::Restored { term, .. }) if keeps => {
                SlotState::Promoting { term: Some(term) }
            }
            (_, SlotState::Restored { term, .. }) if keeps => {
                SlotState::Restored { term, is_in_sync: role == Role::Replica }
            }
            (Role::None, _) => SlotState::None,
            (Role::Replica, replica @ SlotState::Replica { .. }) if keeps => replica,
            (Role::Replica, _) => {
                let term = known.max(Epoch(began.0.saturating_sub(1)));
                SlotState::Replica { term, is_attached: false }
            }
            (Role::Owner, SlotState::Replica { term, is_attached }) if is_promoted => {
                SlotState::Promoting { term: (keeps && is_attached).then_some(term) }
            }
            (Role::Owner, _) if is_promoted => SlotState::Promoting { term: None },
            (Role::Owner, promoting @ SlotState::Promoting { .. }) if keeps => promoting,
            (Role::Owner, _) => SlotState::Owner,
        };
        effects.push(SlotEffect::Wake);
    }

    /// Handles the record with which an owner begins a `term`. `base` is the version of the owner's content, and `sequence` the
    /// sequence number of this copy. The owner's decision, which makes this node a replica at the epoch `term`, must have been applied.
    pub fn attach(&mut self, term: Epoch, base: SlotVersion, sequence: u64) -> RecordAction {
        let followed = match self.state {
            SlotState::Replica { term: followed, is_attached } if term > followed => {
                is_attached.then_some(followed)
            }
            SlotState::Restored { term: followed, is_in_sync: true } if term > followed => {
                Some(followed)
            }
            _ => return RecordAction::Skip,
        };
        if !base.matches(SlotVersion { term: followed, sequence }) {
            return RecordAction::Diverged;
        }
        self.state = SlotState::Replica { term, is_attached: true };
        RecordAction::Apply
    }

    /// Returns what to do with changes that an owner has made in `term`, after the write with the sequence number `base`. `sequence`
    /// is the sequence number of this copy.
    pub fn check_record(&self, term: Epoch, base: u64, sequence: u64) -> RecordAction {
        match self.state {
            SlotState::Replica { term: followed, is_attached: true } if term == followed => {
                match base.cmp(&sequence) {
                    Ordering::Less => RecordAction::Duplicate,
                    Ordering::Equal => RecordAction::Apply,
                    Ordering::Greater => RecordAction::Diverged,
                }
            }
            // A late record of the former owner is never acknowledged, and nothing has been served without it yet.
            SlotState::Promoting { term: Some(followed) }
                if term == followed && base == sequence =>
            {
                RecordAction::Apply
            }
            SlotState::Replica { term: followed, .. }
            | SlotState::Restored { term: followed, is_in_sync: true }
                if term > followed =>
            {
                RecordAction::Diverged
            }
            _ => RecordAction::Skip,
        }
    }

    /// Starts an import. A newer attempt replaces an older one. An owner never imports, and no node imports from a
    /// source with an epoch below its own.
    fn start_import(&mut self, attempt: AttemptId, epoch: Epoch, effects: &mut Vec<SlotEffect>) {
        match &self.state {
            SlotState::None if epoch >= self.epoch => {}
            // The source has received a decision that takes this node out of the in-sync replicas.
            SlotState::Replica { .. } if epoch > self.epoch => effects.push(SlotEffect::DropData),
            // The entries stay. The source either continues them or has them removed.
            SlotState::Restored { is_in_sync, .. }
                if epoch > self.epoch || epoch == self.epoch && !is_in_sync => {}
            SlotState::Importing { attempt: older, .. }
                if epoch >= self.epoch && *older < attempt =>
            {
                effects.push(SlotEffect::DropData);
            }
            _ => return effects.push(SlotEffect::Refuse),
        }
        // The source has received that decision. This node's own copy of it, which comes later, changes nothing.
        self.epoch = epoch;
        self.state = SlotState::Importing { attempt, sealed: false };
    }
}

#[cfg(test)]
mod tests;
