//! The sizes of the unsharded databases: for heartbeats, and for INFO through any node.

use annulet_cluster::message::DatabaseLoad;
use annulet_ring::Slot;
use annulet_store::{DATABASES, Db, DbKind};
use serde::{Deserialize, Serialize};

use super::{Memory, policy, spill};
use crate::config::eviction_policy::EvictionPolicy;
use crate::state::slots::slot_stats::{KeyCounts, SlotStats};
use crate::state::stats;

/// The counts of the unsharded databases.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub(crate) struct UnshardedDbSizes {
    /// The key counts by number; `None` for a database that has not been counted.
    pub(crate) counts: [Option<KeyCounts>; DATABASES as usize],
    /// The owners' [counts of MOVE](annulet_commands::DatabaseModes::moves), by which a backup notices a key that passes between its dumps.
    pub(crate) moves: [u64; DATABASES as usize],
}

impl UnshardedDbSizes {
    /// Counts the databases that this node serves. Does not wait for slow commands.
    pub(crate) fn count_local(&mut self, memory: &Memory) {
        self.count_with(memory, |slot| memory.slots.stats(slot));
    }

    /// Counts the databases whose slots are served according to `stats_of`.
    pub(crate) fn count_with(&mut self, memory: &Memory, stats_of: impl Fn(Slot) -> SlotStats) {
        for db in databases(memory) {
            if let Some(figures) = db.slot().map(&stats_of).filter(|it| it.serves) {
                self.counts[usize::from(db.number())] = Some(figures.database(db));
                self.moves[usize::from(db.number())] = memory.commands.databases.moves(db);
            }
        }
    }

    /// Returns the slots of the databases that have not been counted.
    pub(crate) fn missing_slots(&self, memory: &Memory) -> impl Iterator<Item = Slot> {
        databases(memory)
            .filter(|db| self.counts[usize::from(db.number())].is_none())
            .filter_map(Db::slot)
    }

    /// Takes over the counts of the databases that another node has counted.
    pub(crate) fn merge(&mut self, other: &Self) {
        for number in (0..other.counts.len()).filter(|it| other.counts[*it].is_some()) {
            self.counts[number] = other.counts[number];
            self.moves[number] = other.moves[number];
        }
    }
}

/// Returns the databases that are unsharded now.
fn databases(memory: &Memory) -> impl Iterator<Item = Db> {
    DbKind::Unsharded.databases().filter(|db| memory.commands.databases.current(*db) == *db)
}

/// Returns the sizes of the unsharded databases that this node serves. Locks their slots, one after another.
pub(crate) fn database_loads(memory: &Memory) -> Vec<DatabaseLoad> {
    let load = |db: Db| {
        let figures = memory.slots.stats(db.slot()?);
        let keys = figures.database(db).keys;
        let bytes = if keys > 0 { figures.bytes } else { 0 };
        figures.serves.then_some(DatabaseLoad { db: db.number(), keys, bytes })
    };
    databases(memory).filter_map(load).collect()
}

/// Returns whether the databases whose policy is `noeviction` took nearly all of the memory limit at the last measurement.
/// `databases` are the unsharded ones of this node. Locks no slot.
pub(crate) fn is_full(memory: &Memory, databases: &[DatabaseLoad]) -> bool {
    let unsharded: u64 = databases.iter().map(|database| database.bytes).sum();
    let sharded = stats::get(&memory.stats.used_bytes).saturating_sub(unsharded);
    let kept = |kind, bytes| {
        if memory.policy(kind) == EvictionPolicy::NoEviction { bytes } else { 0 }
    };
    let kept = kept(DbKind::Unsharded, unsharded) + kept(DbKind::Sharded, sharded);
    let max = memory.max();
    max > 0 && kept >= policy::RECLAIM.of(max) && !spill::is_active(memory)
}
