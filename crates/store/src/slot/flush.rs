//! Removal of all entries of a database or slot.

use std::sync::atomic::Ordering;

use crate::entry::Entry;
use crate::log::Effect;
use crate::primitives::Db;
use crate::slot::Entries;
use crate::slot::expiry::NO_EXPIRY;
use crate::table::DetachedEntries;
use crate::table::tables::index_of;

impl Entries<'_> {
    /// Removes all entries of one database, or of all. Takes constant time unless other databases have keys in the
    /// slot.
    pub fn flush(&mut self, db: Option<Db>) -> DetachedEntries {
        self.note_flush(db);
        self.shared.sampler.note_flush(db);
        self.record(Effect::Flush { db });
        self.take_all(db)
    }

    /// Removes everything because the slot has migrated to another node. Ends export and replication, and resets the sequence number.
    pub fn detach(&mut self) -> DetachedEntries {
        self.commit();
        self.stop_export();
        self.metadata.sequence = 0;
        self.metadata.set_replicated(false);
        self.clear_watchers();
        self.clear_ledger();
        self.metadata.set_changed(None);
        self.take_all(None)
    }

    /// Removes all entries of one database, or of all. Takes constant time if no other database has keys in the slot.
    pub(crate) fn take_all(&mut self, db: Option<Db>) -> DetachedEntries {
        if db.is_none_or(|db| self.len(db) == self.total_len()) {
            self.stop_dump();
            self.flush_into_undo_log();
            self.next_expiry.store(NO_EXPIRY, Ordering::Relaxed);
            let all =
                self.tables.take_all(self.metadata.entry_bytes, &mut self.metadata.generation);
            self.metadata.clear();
            self.table_address.set(&self.tables);
            return all;
        }
        let mut entries = Vec::new();
        for number in (0..self.tables.count()).rev() {
            self.take_from_table(number, db, &mut entries);
        }
        DetachedEntries::of(entries)
    }

    /// Removes the entries of `db`, or of all databases, from one table. A merge may follow, which raises the number
    /// of no table, so a caller that counts down misses no entry.
    fn take_from_table(&mut self, number: usize, db: Option<Db>, removed: &mut Vec<Entry>) {
        let buckets = self.tables.table(number).map_or(0, |table| table.rows.buckets());
        for bucket in 0..buckets {
            let index = index_of(number, bucket);
            let is_selected = |entry: &Entry| db.is_none_or(|db| entry.db() == db);
            if self.tables.get(index).is_some_and(is_selected)
                && let Some(entry) = self.take(index)
            {
                if self.metadata.has_undo() {
                    // The undo log has a copy; keeping both would double the memory.
                    self.discard(Some(entry));
                } else {
                    removed.push(entry);
                }
            }
        }
        self.shrink_if_sparse(index_of(number, 0));
    }
}
