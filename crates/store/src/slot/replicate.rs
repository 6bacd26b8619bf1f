//! Change records for replicas and for the disk: collects the effects of writes, and seals them as one record before the slot is
//! unlocked.

use std::cell::Cell;
use std::sync::Arc;

use crate::log::{ChangeRecord, Effect};
use crate::primitives::Db;
use crate::slot::{Entries, SlotGuard};

/// A record with more bytes of effects is passed on like that of a slow command, so that the sink need not copy it.
const COPIED_BYTES_MAX: usize = 512 * 1024;
/// Largest buffer that a thread keeps for its next record, in bytes.
const SPARE_BYTES_MAX: usize = 128 * 1024;
/// The capacity of a new record in bytes. A transaction opens one in each of its slots, and most of them then need not grow.
const FIRST_BYTES: usize = 256;

/// The encoded effects of a record that is not sealed yet.
#[derive(Default)]
pub(crate) struct OpenRecord {
    pub(super) effects: Vec<u8>,
    /// Whether they were made while the slot was checked out.
    pub(super) is_offloaded: bool,
}

thread_local! {
    /// An empty record, so that a write allocates nothing.
    static SPARE: Cell<Option<Box<OpenRecord>>> = const { Cell::new(None) };
}

impl Entries<'_> {
    /// Returns the effects that are not sealed yet, for appending; `None` if the slot has no change records.
    pub(super) fn open_record(&mut self) -> Option<&mut Vec<u8>> {
        let new = || OpenRecord { effects: Vec::with_capacity(FIRST_BYTES), is_offloaded: false };
        let open = || SPARE.take().unwrap_or_else(|| Box::new(new()));
        self.metadata
            .has_change_records()
            .then(|| &mut self.output.record.get_or_insert_with(open).effects)
    }

    /// Adds an effect to the open record, if the slot has change records.
    pub(super) fn add_to_record(&mut self, effect: Effect<'_>) {
        if let Some(effects) = self.open_record() {
            effect.encode(effects);
        }
    }

    /// Runs `put`, which must set `key` to a clone of the value of `source` in this slot, with its deadline. The change record has only the two
    /// names, so a large value is not encoded.
    pub fn put_copy(
        &mut self,
        (source_db, source): (Db, &[u8]),
        db: Db,
        key: &[u8],
        put: impl FnOnce(&mut Self),
    ) {
        let paused = self.metadata.pause_recording();
        put(self);
        self.metadata.resume_recording(paused);
        self.add_to_record(Effect::Copy { db, key, source_db, source });
    }

    /// Returns the length of the effects that are not sealed yet, in bytes.
    pub(super) fn open_record_bytes(&self) -> usize {
        self.output.record.as_ref().map_or(0, |record| record.effects.len())
    }
}

impl<S> SlotGuard<'_, S> {
    /// Sets whether the slot's changes go to the keyspace's [`ChangeSink`](crate::ChangeSink). For a slot that is checked out it
    /// holds from the check-in on.
    pub fn set_replicated(&mut self, is_replicated: bool) {
        self.parts().0.metadata.set_replicated(is_replicated);
    }

    /// Makes all changes of the slot go to the keyspace's [`ChangeSink`](crate::ChangeSink) from now on, also those that are
    /// [applied](Entries::apply). The slot must not be checked out.
    pub fn set_persistent(&mut self) {
        self.entries().metadata.set_persistent();
    }

    /// Returns the sequence number of the slot's latest write; while it is checked out, that from before.
    pub fn sequence(&mut self) -> u64 {
        self.parts().0.sequence()
    }

    /// Returns whether the slot has changes that are not sealed yet.
    pub fn has_unsealed_changes(&mut self) -> bool {
        self.parts().0.open_record_bytes() > 0
    }

    /// Gives the changes since the last call to the sink as one record, unless there are neither changes nor an `annotation`.
    /// Dropping the guard does the same without an annotation.
    #[inline(never)]
    pub fn seal(&mut self, annotation: &[&[u8]]) {
        let entries = self.parts().0;
        let mut open = entries.output.record.take();
        let offloaded = open
            .take_if(|it| it.is_offloaded || it.effects.len() > COPIED_BYTES_MAX)
            .map(|it| Arc::new(it.effects));
        let offloaded = offloaded.as_ref();
        let effects = match (offloaded, &open) {
            (Some(effects), _) => effects.as_slice(),
            (None, Some(record)) => record.effects.as_slice(),
            (None, None) => &[],
        };
        if let Some(sink) = entries.shared.sink.as_ref()
            && entries.metadata.has_change_records()
            && !(effects.is_empty() && annotation.is_empty())
        {
            let slot = entries.slot;
            let sequence = entries.sequence();
            let record = ChangeRecord { slot, sequence, effects, offloaded, annotation };
            sink.append(record, entries.metadata.is_replicated());
        }
        if let Some(mut spare) = open.filter(|record| record.effects.capacity() <= SPARE_BYTES_MAX)
        {
            spare.effects.clear();
            SPARE.set(Some(spare));
        }
    }
}
