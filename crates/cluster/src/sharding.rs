//! The modes of the databases, and the rules by which a running cluster switches one of them (R30,
//! docs/internals/databases.md#switching-the-mode).
//!
//! The store keeps the keys of a sharded database apart from those of the unsharded database with the same number. Clients reach the
//! keys of the database's current mode, and the keys of the other mode are *hidden*. A switch copies the keys into the other mode, and
//! then changes which keys are hidden.
//!
//! A switch also changes the patterns of a [key group](crate::key_groups). It then copies, pauses and closes only the keys whose slot
//! changes, and a key is hidden while it is stored in a slot in which it does not belong.
//!
//! The NameNode publishes one [phase](SwitchPhase) after another, each when all members have reported the end of the previous phase.
//!
//! ```text
//! old mode --request--> measuring --> copying --> pausing --> closed --commit--> new mode
//!    ^                      |            |           |          |
//!    +----------------------+------------+-----------+----------+  a failure, or a change of the members or slots
//! ```
//!
//! Invariants
//! - Members never admit commands in both modes of a database at the same time (K1).
//! - Only hidden keys are deleted, so an aborted switch changes no visible key (K3).

mod capacity;

use std::fmt;

use annulet_ring::{DATABASES, ShardedDatabases};
use serde::{Deserialize, Serialize};

pub(crate) use self::capacity::check_capacity;
pub use self::capacity::{CapacityError, Measurement, NodeCapacity, Shortage};
use crate::mutant::{self, Mutant};
use crate::settings::{MODE_SWITCH, SWITCHED_DATABASES, Settings};

/// The state of all databases in one configuration of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Sharding {
    /// The sharded databases. A database that is being switched still has its old mode.
    pub sharded: ShardedDatabases,
    /// The switch that is under way, if any.
    pub switch: Option<SwitchState>,
    /// One bit for each database in which a switch may have hidden keys.
    pub(crate) switched: u16,
}

/// A switch that is under way, as the NameNode publishes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SwitchState {
    /// The number that SELECT takes.
    pub db: u8,
    /// Identifies the attempt: the topology version that has begun it.
    pub attempt: u64,
    /// What the members have to do now.
    pub phase: SwitchPhase,
    /// Whether the keys are copied into the new mode. Otherwise the switch skips [`SwitchPhase::Copying`].
    pub copies: bool,
    /// Whether the database keeps its mode, and gets the [next patterns](crate::key_groups::Group::next) of its group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub regroups: bool,
}

/// The phases of a switch, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SwitchPhase {
    /// The members delete the hidden keys of earlier switches, and measure the database and their memory.
    Measuring,
    /// The owners send their keys, and all later changes, to the owners in the new mode.
    Copying,
    /// The members hold back their clients' requests for the database, and finish those that have begun.
    Pausing,
    /// The owners admit no command on the database. They send the last changes, and make the copy durable.
    Closed,
}

/// A member's report about a switch, which each of its heartbeats repeats.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SwitchReport {
    /// The [attempt](SwitchState::attempt) that the report is about.
    pub attempt: u64,
    /// How far the member has come.
    pub step: SwitchStep,
}

/// How far a member has come in a switch.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SwitchStep {
    /// The member has finished [`SwitchPhase::Measuring`].
    Measured(Box<Measurement>),
    /// The member has sent this many thousandths of its keys.
    Copying(u16),
    /// The member has sent all its keys, and keeps up with their changes.
    Copied,
    /// The member has finished [`SwitchPhase::Pausing`].
    Paused,
    /// The member has finished [`SwitchPhase::Closed`]. The counts cover the slots that it owns.
    Closed {
        /// The keys that clients could see until the database was closed.
        old_keys: u64,
        /// The hidden keys.
        new_keys: u64,
    },
    /// A flush has made the copy invalid. A new attempt may succeed.
    Flushed,
    /// The member has given up, for a reason that says what to do.
    Failed(String),
}

/// An administrator's request to switch the mode of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ModeSwitch {
    /// The number of the database, below [`DATABASES`].
    pub db: u8,
    /// The new mode.
    pub is_sharded: bool,
    /// What happens to the keys.
    pub kind: SwitchKind,
}

/// What a [`ModeSwitch`] does with the keys of its database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SwitchKind {
    /// The keys are kept.
    Copy,
    /// The keys are deleted.
    Flush,
    /// Nothing changes. The answer says what [`Self::Copy`] would do.
    DryRun,
}

/// What a switch has done, or what it would do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SwitchSummary {
    /// The number of keys in the old mode.
    pub keys: u64,
    /// The memory of those keys in bytes, without replicas. It is not measured for a flush.
    pub bytes: u64,
    /// The consequences that the administrator should confirm, as sentences.
    pub warnings: Vec<String>,
}

/// The document that the NameNode's command `SWITCH` returns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchProgress {
    /// The switch that is under way, if any.
    pub switch: Option<SwitchState>,
    /// How many thousandths of its keys have been copied.
    pub copied_permille: u16,
}

impl Sharding {
    /// Reads the state from the settings of a cluster.
    pub fn of(settings: &Settings) -> Self {
        Self {
            sharded: settings.sharded_databases(),
            switch: settings.get(MODE_SWITCH).and_then(SwitchState::parse),
            switched: settings.get(SWITCHED_DATABASES).and_then(|it| it.parse().ok()).unwrap_or(0),
        }
    }

    /// Returns the database all of whose requests the members hold back, if any.
    pub fn paused(self) -> Option<u8> {
        self.switch.filter(|it| !it.regroups && it.phase >= SwitchPhase::Pausing).map(|it| it.db)
    }

    /// Returns the database that admits no command, if any.
    pub fn closed(self) -> Option<u8> {
        self.switch.filter(|it| !it.regroups && it.phase == SwitchPhase::Closed).map(|it| it.db)
    }

    /// Returns whether the owner of a slot runs a command that was sent for database `db` in this mode.
    pub fn admits(self, db: u8, is_sharded: bool) -> bool {
        self.closed() != Some(db) && self.sharded.contains(db) == is_sharded
            || mutant::is(Mutant::M33)
    }

    /// Returns whether owners delete the keys that database `db` has in its other mode, unless those are the copy of a running switch.
    ///
    /// They do so only if a switch of that database has begun to copy or was committed. Otherwise such keys show that the cluster has
    /// lost a setting.
    pub fn discards_hidden_keys(self, db: u8) -> bool {
        self.switched.unbounded_shr(db.into()) & 1 == 1
    }
}

impl SwitchState {
    /// Reads the value of the setting [`MODE_SWITCH`].
    fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text).ok().filter(|it: &Self| it.db < DATABASES)
    }
}

/// Formats the state as the value of the setting [`MODE_SWITCH`].
impl fmt::Display for SwitchState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}
