//! The state of one slot on one node: whether it may be read and written, and the progress of a migration.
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
//!   any state --Config with a higher epoch--> Owner if it names this node, else None
//! ```
//!
//! Invariants
//! - only `Owner` and `Exporting` write; only they and `Frozen` read (I1, I2);
//! - the epoch of a slot never falls (I3);
//! - `InDoubt` ends only by a configuration with a higher epoch (R2);
//! - the entries of an importing slot are never visible, and survive only the commit of its own attempt (R13).

use annulet_ring::{Epoch, NodeRef};

use crate::message::{AttemptId, SlotsConfig};
use crate::mutant::{self, Mutant};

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
    Config {
        /// The configuration's epoch.
        epoch: Epoch,
        /// Whether the configuration names this node, with this incarnation, as the owner.
        mine: bool,
        /// The attempt whose commit made that node the owner.
        attempt: Option<AttemptId>,
        /// The epoch at which the slot last became empty: entries from before are void.
        began: Epoch,
    },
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
        let mine = decision.owner.as_ref().is_some_and(|owner| match mutant::is(Mutant::M12) {
            true => owner.id == me.id,
            false => owner == me,
        });
        let SlotsConfig { epoch, attempt, began, .. } = *decision;
        Self::Config { epoch, mine, attempt, began }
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
            SlotState::None | SlotState::Importing { .. } | SlotState::InDoubt { .. } => false,
        }
    }

    /// Whether this node may change the slot; also required for expiry (R12).
    pub fn may_write(&self) -> bool {
        match self.state {
            SlotState::Owner | SlotState::Exporting { .. } => true,
            SlotState::None
            | SlotState::Importing { .. }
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
            SlotState::Frozen { .. } | SlotState::InDoubt { .. } => Access::Wait,
            SlotState::Importing { .. } | SlotState::None => Access::NotOwner,
        }
    }

    /// Handles one event: changes the state and appends the effects.
    pub fn step(&mut self, event: SlotEvent, effects: &mut Vec<SlotEffect>) {
        match event {
            SlotEvent::Config { epoch, mine, attempt, began } => {
                self.configure(epoch, began, mine, attempt, effects);
            }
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

    fn configure(
        &mut self,
        epoch: Epoch,
        began: Epoch,
        mine: bool,
        by: Option<AttemptId>,
        effects: &mut Vec<SlotEffect>,
    ) {
        let is_newer = epoch > self.epoch || epoch == self.epoch && mutant::is(Mutant::M5);
        if !is_newer {
            return;
        }
        // Else the slot was lost with another owner meanwhile, and this node has missed both decisions.
        let is_continued = began <= self.epoch;
        self.epoch = epoch;
        let before = std::mem::take(&mut self.state);
        let keeps = match &before {
            SlotState::Owner
            | SlotState::Exporting { .. }
            | SlotState::Frozen { .. }
            | SlotState::InDoubt { .. } => mine && is_continued,
            SlotState::Importing { attempt, sealed } => mine && *sealed && by == Some(*attempt),
            SlotState::None => true,
        };
        if let SlotState::Exporting { .. } | SlotState::Frozen { .. } | SlotState::InDoubt { .. } =
            &before
        {
            effects.push(SlotEffect::StopLog);
        }
        if !keeps {
            effects.push(SlotEffect::DropData);
        }
        let holds = !matches!(before, SlotState::None) && keeps;
        if mine && by.is_some() && !holds {
            effects.push(SlotEffect::ImportLost);
        }
        self.state = if mine { SlotState::Owner } else { SlotState::None };
        effects.push(SlotEffect::Wake);
    }

    /// Starts an import. A newer attempt replaces an older one. An owner never imports, and no node imports from a
    /// source with an epoch below its own.
    fn start_import(&mut self, attempt: AttemptId, epoch: Epoch, effects: &mut Vec<SlotEffect>) {
        match &self.state {
            SlotState::None if epoch >= self.epoch => {}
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
