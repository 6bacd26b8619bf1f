//! The modes of the databases, and the rules by which a running cluster switches one of them (R30, docs/decisions/0089).
//!
//! The store keeps the keys of a sharded database apart from those of the unsharded database with the same number. So a switch moves no
//! key. It changes which of the two sets of keys the clients reach.
//!
//! ```text
//! open, old mode --request--> closed --all members have reported--> open, new mode
//!                               |
//!                               +--keys, a timeout, or any other change of the cluster--> open, old mode
//! ```
//!
//! Invariants
//! - Members never admit commands in both modes of a database at the same time (K1).
//! - Keys are deleted only after the commit, so an aborted switch changes no key (K3).

use annulet_ring::{DATABASES, ShardedDatabases};
use serde::{Deserialize, Serialize};

use crate::mutant::{self, Mutant};
use crate::settings::{CLOSED_DATABASE, SWITCHED_DATABASES, Settings};

/// The state of all databases in one configuration of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Sharding {
    /// The sharded databases. A closed database still has its old mode.
    pub sharded: ShardedDatabases,
    /// The database that is being switched, if any.
    pub closed: Option<ClosedDatabase>,
    /// One bit for each database that has ever been switched.
    pub(crate) switched: u16,
}

/// A database that admits no command, because it is being switched.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ClosedDatabase {
    /// The number that SELECT takes.
    pub db: u8,
    /// The topology version that has closed the database. It identifies the attempt.
    pub version: u64,
}

/// A member's report that it has stopped using a closed database, with the keys in the slots that it owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClosedReport {
    /// The [version](ClosedDatabase::version) of the attempt.
    pub version: u64,
    /// The keys that clients could see until the database was closed.
    pub old_keys: u64,
    /// The keys that the switch would make visible. They are left over from an earlier switch.
    pub new_keys: u64,
}

/// An administrator's request to switch the mode of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ModeSwitch {
    /// The number of the database, below [`DATABASES`].
    pub db: u8,
    /// The new mode.
    pub is_sharded: bool,
    /// Whether the keys of the database may be deleted. Otherwise the database has to be empty.
    pub flush: bool,
}

impl Sharding {
    /// Reads the state from the settings of a cluster.
    pub fn of(settings: &Settings) -> Self {
        let version = settings.version_of(CLOSED_DATABASE);
        let closed = settings.get(CLOSED_DATABASE).and_then(|text| text.parse().ok());
        Self {
            sharded: settings.sharded_databases(),
            closed: closed.filter(|db| *db < DATABASES).map(|db| ClosedDatabase { db, version }),
            switched: settings.get(SWITCHED_DATABASES).and_then(|it| it.parse().ok()).unwrap_or(0),
        }
    }

    /// Returns whether the owner of a slot runs a command that was sent for database `db` in this mode.
    pub fn admits(self, db: u8, is_sharded: bool) -> bool {
        let is_open = self.closed.is_none_or(|closed| closed.db != db);
        is_open && self.sharded.contains(db) == is_sharded || mutant::is(Mutant::M33)
    }

    /// Returns whether owners delete the keys that database `db` has in its other mode.
    ///
    /// They do so only if a switch of that database has been committed. Otherwise such keys show that the cluster has lost a setting.
    pub fn discards_hidden_keys(self, db: u8) -> bool {
        self.switched.unbounded_shr(db.into()) & 1 == 1
    }
}
