//! The backlogs for partial syncs: the changes that a replica misses while its node restarts.
//!
//! When a node announces a restart, the owner of each of its replicas starts a backlog of that slot. The migration that gives the node
//! its copy back takes the backlog. It sends only the changes after the version that the node has loaded from its disk.
//!
//! All backlogs of a node share one limit. A slot whose next change does not fit loses its backlog, and gets a full sync. The busiest
//! slots are the most likely to be hit, which frees the most memory for the others.
//!
//! Invariants
//! - A backlog is changed only under the lock of its slot, except that it may be removed at any time.
//! - A backlog has every write of its slot since its `base`, and this process has owned the slot ever since its `base.term`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use annulet_cluster::message::CopyVersion;
use annulet_ring::{Epoch, Slot};
use annulet_store::varint::{ByteReader, put_number};
use annulet_store::{AccessSweep, ChangeRecord, Entries, UnixMillis};
use parking_lot::Mutex;

use crate::state::buffer_budget::{BufferBudget, BufferClass};

/// The most bytes that the sequence number and the length of a record take.
const HEADER_BYTES_MAX: usize = 20;

/// The backlogs of the slots that this node owns. Only a node with a data directory has any, since only it has records of all changes.
#[derive(Debug)]
pub(crate) struct ResyncBacklogs {
    budget: Arc<BufferBudget>,
    /// The number of backlogs. While there is none, a write costs only the read of this number.
    count: AtomicUsize,
    /// The memory of all records, in bytes.
    bytes: AtomicU64,
    /// The table is allocated for the first backlog.
    slots: OnceLock<Box<[Mutex<Option<SlotBacklog>>]>>,
}

#[derive(Debug)]
struct SlotBacklog {
    /// The version of the slot before the first record.
    base: CopyVersion,
    /// For each write: the slot's sequence number after it, the length of its effects, and the effects.
    records: Vec<u8>,
    /// Finds the keys whose accesses the copy has missed.
    accesses: AccessSweep,
    /// When the backlog is dropped if no migration has taken it, in boot milliseconds.
    until_ms: u64,
}

/// What a copy has missed: the writes since its version, and the accesses since the backlog began.
#[derive(Debug)]
pub(crate) struct MissedChanges {
    records: Vec<u8>,
    /// The offset of the first record that has not been sent.
    offset: usize,
    accesses: AccessSweep,
}

impl ResyncBacklogs {
    pub(super) fn new(budget: Arc<BufferBudget>) -> Self {
        Self {
            budget,
            count: AtomicUsize::new(0),
            bytes: AtomicU64::new(0),
            slots: OnceLock::new(),
        }
    }

    /// Returns the memory of all backlogs, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the cell for a slot's backlog; `None` while no slot has one. The slot's lock orders this after the start of its backlog.
    #[inline]
    fn cell(&self, slot: Slot) -> Option<&Mutex<Option<SlotBacklog>>> {
        (self.count.load(Relaxed) > 0).then(|| Some(&self.slots.get()?[slot.index()]))?
    }

    /// Starts a backlog for a locked slot that has the version `base`, or keeps the one that it has. It lasts until `until_ms`.
    pub(crate) fn start(
        &self,
        slot: Slot,
        base: CopyVersion,
        accesses: AccessSweep,
        until_ms: u64,
    ) {
        let slots = self.slots.get_or_init(|| Slot::all().map(|_| Mutex::default()).collect());
        let mut cell = slots[slot.index()].lock();
        let backlog = cell.get_or_insert_with(|| {
            self.count.fetch_add(1, Relaxed);
            SlotBacklog { base, records: Vec::new(), accesses, until_ms }
        });
        backlog.until_ms = until_ms;
    }

    /// Adds the changes of a locked slot to its backlog, if it has one.
    #[inline]
    pub(super) fn append(&self, record: &ChangeRecord<'_>) {
        if let Some(cell) = self.cell(record.slot) {
            self.append_to(&mut cell.lock(), record);
        }
    }

    #[inline(never)]
    fn append_to(&self, cell: &mut Option<SlotBacklog>, record: &ChangeRecord<'_>) {
        let is_write = !record.effects.is_empty() && !record.is_access_report();
        let Some(SlotBacklog { records, .. }) = cell.as_mut().filter(|_| is_write) else { return };
        let capacity = records.capacity();
        let length = records.len() + HEADER_BYTES_MAX + record.effects.len();
        if length > capacity {
            let growth = length.max(capacity + capacity / 4) - capacity;
            if self.bytes() + growth as u64 > self.budget.limit(BufferClass::ResyncBacklog) {
                return drop(self.take_from(cell));
            }
            records.reserve_exact(capacity + growth - records.len());
            self.bytes.fetch_add((records.capacity() - capacity) as u64, Relaxed);
        }
        put_number(records, record.sequence);
        put_number(records, record.effects.len() as u64);
        records.extend_from_slice(record.effects);
    }

    fn take_from(&self, cell: &mut Option<SlotBacklog>) -> Option<SlotBacklog> {
        let backlog = cell.take()?;
        self.count.fetch_sub(1, Relaxed);
        self.bytes.fetch_sub(backlog.records.capacity() as u64, Relaxed);
        Some(backlog)
    }

    /// Drops the backlog of a locked slot, because no copy can be continued with it any more.
    pub(crate) fn remove(&self, slot: Slot) {
        self.cell(slot).and_then(|cell| self.take_from(&mut cell.lock()));
    }

    /// Drops the backlogs whose node has not returned in time.
    pub(crate) fn remove_expired(&self, now_ms: u64) {
        for cell in Slot::all().map_while(|slot| self.cell(slot)) {
            let mut cell = cell.lock();
            if cell.as_ref().is_some_and(|backlog| now_ms >= backlog.until_ms) {
                self.take_from(&mut cell);
            }
        }
    }

    /// Ends the backlog of a locked slot, whose epoch is `epoch`. Returns what a copy with the version `copy` has missed, or `None` if
    /// the backlog does not continue that copy.
    pub(crate) fn take(
        &self,
        slot: Slot,
        copy: CopyVersion,
        epoch: Epoch,
    ) -> Option<MissedChanges> {
        let SlotBacklog { base, records, accesses, .. } =
            self.take_from(&mut self.cell(slot)?.lock())?;
        // This process was the owner in all these epochs. So a copy with such a term has no write that this process has not made.
        if !(base.term..=epoch).contains(&copy.term) {
            return None;
        }
        let mut rest = ByteReader(&records);
        let mut sequence = base.sequence;
        while sequence != copy.sequence {
            sequence = rest.number()?;
            rest.bytes()?;
        }
        let offset = records.len() - rest.0.len();
        Some(MissedChanges { records, offset, accesses })
    }
}

impl MissedChanges {
    /// Returns the bytes of the writes that have not been sent.
    pub(crate) fn unsent_bytes(&self) -> usize {
        self.records.len() - self.offset
    }

    /// Appends the next effects to `out`, about `room` bytes of them. Returns whether all have been sent.
    pub(crate) fn write(
        &mut self,
        entries: &Entries<'_>,
        now: UnixMillis,
        room: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        let end = out.len() + room;
        let mut rest = ByteReader(&self.records[self.offset..]);
        while out.len() < end
            && let Some(effects) = rest.number().and_then(|_| rest.bytes())
        {
            out.extend_from_slice(effects);
        }
        self.offset = self.records.len() - rest.0.len();
        if self.unsent_bytes() > 0 {
            return false;
        }
        (self.records, self.offset) = (Vec::new(), 0);
        entries.export_accesses(now, &mut self.accesses, out);
        self.accesses.is_complete()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::buffer_budget::BudgetInputs;

    const BASE: CopyVersion = CopyVersion { term: Epoch(5), sequence: 10 };

    fn start(backlogs: &ResyncBacklogs, slot: Slot) {
        backlogs.start(slot, BASE, AccessSweep::new(UnixMillis(0)), 1000);
    }

    fn write(backlogs: &ResyncBacklogs, slot: Slot, sequence: u64, effects: &[u8]) {
        backlogs.append(&ChangeRecord {
            slot,
            sequence,
            effects,
            offloaded: None,
            annotation: &[],
        });
    }

    #[test]
    fn a_backlog_continues_only_a_copy_that_its_owner_has_written() {
        let unsent_bytes = |term, sequence| {
            let backlogs = ResyncBacklogs::new(Arc::default());
            start(&backlogs, Slot::FIRST);
            write(&backlogs, Slot::FIRST, 12, b"two writes");
            write(&backlogs, Slot::FIRST, 13, b"one");
            let missed =
                backlogs.take(Slot::FIRST, CopyVersion { term: Epoch(term), sequence }, Epoch(7));
            assert_eq!(backlogs.bytes(), 0);
            missed.map(|it| it.unsent_bytes())
        };
        assert_eq!([10, 12, 13].map(|it| unsent_bytes(5, it)), [Some(17), Some(5), Some(0)]);
        assert_eq!(unsent_bytes(7, 12), Some(5));
        assert_eq!([9, 11, 14].map(|it| unsent_bytes(5, it)), [None; 3], "older, torn and newer");
        assert_eq!([4, 8].map(|it| unsent_bytes(it, 12)), [None; 2], "the copies of other owners");
    }

    #[test]
    fn a_busy_slot_loses_its_backlog_at_the_limit_and_the_others_keep_theirs() {
        let budget =
            Arc::new(BufferBudget::new(BudgetInputs { node_bytes: 0, ..Default::default() }));
        let limit = budget.limit(BufferClass::ResyncBacklog);
        let backlogs = ResyncBacklogs::new(budget);
        start(&backlogs, Slot::FIRST);
        start(&backlogs, Slot::LAST);
        write(&backlogs, Slot::LAST, 11, b"quiet");
        for sequence in 11..11 + limit / 500 {
            write(&backlogs, Slot::FIRST, sequence, &[1; 1000]);
            assert!(backlogs.bytes() <= limit);
        }
        assert!(backlogs.take(Slot::FIRST, BASE, BASE.term).is_none());
        assert!(backlogs.take(Slot::LAST, BASE, BASE.term).is_some());
    }

    #[test]
    fn a_backlog_that_no_migration_takes_is_dropped() {
        let backlogs = ResyncBacklogs::new(Arc::default());
        start(&backlogs, Slot::LAST);
        write(&backlogs, Slot::LAST, 11, b"one");
        backlogs.remove_expired(999);
        assert!(backlogs.bytes() > 0);
        backlogs.remove_expired(1000);
        assert_eq!(backlogs.bytes(), 0);
    }
}
