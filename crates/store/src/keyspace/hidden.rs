//! The databases that clients cannot use, such as the [copy](crate::slot::Entries::apply_copy) that a switch of the mode makes.

use std::sync::atomic::Ordering::Relaxed;

use crate::keyspace::Keyspace;
use crate::primitives::Db;

impl<S> Keyspace<S> {
    /// Sets which databases clients cannot use now. Their keys neither expire nor are evicted. This holds for a slot from its next
    /// lock on.
    pub fn hide_databases(&self, is_hidden: impl Fn(Db) -> bool) {
        let bits = Db::all().filter(|db| is_hidden(*db)).map(|db| 1 << db.code()).sum();
        self.shared.hidden_databases.store(bits, Relaxed);
    }

    /// Begins or ends counting the memory that the effects for one database add, on an owner or a replica.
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
