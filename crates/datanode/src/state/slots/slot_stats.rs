//! Counts of one slot, also while it is busy.

use annulet_cluster::slot::Slot as SlotRole;
use annulet_store::{DATABASES, Db, Entries, SlotGuard};
use serde::{Deserialize, Serialize};

/// Counts of a slot at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SlotStats {
    /// Whether this node serves the slot.
    pub(crate) serves: bool,
    pub(crate) keys: u64,
    /// Bytes of entries and tables.
    pub(crate) bytes: u64,
    /// `bytes`, and the memory that the spilled values would take.
    pub(crate) content_bytes: u64,
    /// Roughly how many more bytes the entries would take if no value were compressed.
    pub(crate) saved_bytes: u64,
    /// The contents of all databases of both kinds, by their codes.
    databases: [KeyCounts; 2 * DATABASES as usize],
}

/// The contents of one database.
#[derive(Debug, Default, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct KeyCounts {
    pub(crate) keys: u64,
    /// Keys that have a deadline.
    pub(crate) expires: u64,
}

impl SlotStats {
    /// Reads the counts of a locked slot.
    pub(crate) fn of(guard: &mut SlotGuard<'_, SlotRole>) -> Self {
        let serves = guard.companion().serves();
        Self::of_entries(&guard.entries(), serves)
    }

    /// Reads the counts of a locked or checked-out slot.
    pub(crate) fn of_entries(entries: &Entries<'_>, serves: bool) -> Self {
        let mut databases = [KeyCounts::default(); 2 * DATABASES as usize];
        let mut left = entries.total_len() as u64;
        for (db, database) in (0..).map_while(Db::of_code).zip(&mut databases) {
            if left == 0 {
                break;
            }
            *database =
                KeyCounts { keys: entries.len(db) as u64, expires: entries.expires(db) as u64 };
            left -= database.keys;
        }
        Self {
            serves,
            keys: entries.total_len() as u64,
            bytes: entries.used_bytes(),
            content_bytes: entries.used_bytes() + entries.spilled_bytes(),
            saved_bytes: entries.saved_bytes(),
            databases,
        }
    }

    /// Returns the memory that the slot would take if no value were spilled or compressed, in bytes.
    pub(crate) fn plain_bytes(&self) -> u64 {
        self.content_bytes + self.saved_bytes
    }

    /// Returns the contents of a database in the slot.
    pub(crate) fn database(&self, db: Db) -> KeyCounts {
        self.databases[usize::from(db.code())]
    }
}
