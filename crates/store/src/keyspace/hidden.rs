//! The keys that clients cannot use, such as the [copy](crate::slot::Entries::apply_copy) that a switch makes.

use std::sync::atomic::Ordering::Relaxed;

use crate::keyspace::Keyspace;
use crate::primitives::{Db, Placement, SwitchRestriction};

impl<S> Keyspace<S> {
    /// Sets where the keys belong. A key that is stored elsewhere is *hidden*: no scan or dump shows it. Hidden keys and closed keys
    /// neither expire nor are evicted. This holds for a slot from its next lock on.
    pub fn set_placement(&self, placement: &Placement) {
        let shared = &self.shared;
        let closed = placement.restricted(SwitchRestriction::Closed);
        let is_hidden = |db: &Db| {
            placement.select(*db) != *db
                || closed.is_some_and(|it| it.changes_mode() && it.from == *db)
        };
        shared
            .hidden_databases
            .store(Db::all().filter(is_hidden).map(|db| 1 << db.code()).sum(), Relaxed);
        for (cell, db) in shared.groups.iter().zip(placement.groups) {
            shared
                .group_changes
                .fetch_add(u64::from(cell.load().generation() != db.generation()), Relaxed);
            cell.store(db);
        }
        let next = closed.filter(|it| !it.changes_mode()).map(|it| it.to);
        next.inspect(|db| shared.next_group.store(*db));
        shared.closed_groups.store(next.map_or(0, |db| 1 << db.code()), Relaxed);
    }

    /// Begins or ends counting the memory that the effects on hidden keys of one database add, on an owner or a replica.
    pub fn count_copy_into(&self, db: Option<Db>) {
        self.shared.copy_target.store(db.map_or(0, |db| 1 << db.code()), Relaxed);
    }

    /// Returns the memory that was [counted](Self::count_copy_into) in bytes.
    #[inline]
    pub fn copy_bytes(&self) -> u64 {
        self.shared.copy_bytes.load(Relaxed).max(0) as u64
    }

    /// Replaces [`Self::copy_bytes`].
    pub fn set_copy_bytes(&self, bytes: u64) {
        self.shared.copy_bytes.store(bytes.cast_signed(), Relaxed);
    }
}
