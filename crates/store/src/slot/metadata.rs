//! Counters and rarely used state of one slot.

use crate::entry::Entry;
use crate::primitives::db::ALL_DATABASES;
use crate::primitives::{DATABASES, Db, DbKind};
use crate::slot::dump::SlotDump;
use crate::slot::expiry::ExpiryScan;
use crate::slot::export::ExportState;
use crate::slot::ledger::Ledger;
use crate::slot::undo::UndoLog;
use crate::slot::watch::{KeyChange, WatchedKeys};

/// The counters of one slot, and its export if one is under way.
#[derive(Default)]
#[repr(C)]
pub(crate) struct SlotMetadata {
    /// Changes whenever entries may have changed their buckets, which invalidates remembered bucket indices.
    pub(crate) generation: u32,
    stage: ExportStage,
    /// The bits [`WATCHED`], [`REPLICATED`], [`PERSISTENT`], [`ON_TRIAL`], [`DUMPED`] and [`COPY`].
    observers: u8,
    has_undo: bool,
    is_checked_out: bool,
    /// The sequence number of the latest write. Continues when the slot migrates to another node.
    pub(crate) sequence: u64,
    /// Bytes of the allocations of all entries.
    pub(crate) entry_bytes: u64,
    /// The counts of database 0, which is usually the only one.
    first: KeyCounts,
    /// Number of keys that have expired since the process started. It wraps around.
    pub(crate) expired_total: u32,
    /// What the compressed values save, in units of [`SAVED_UNIT_BYTES`]. The cache lines have no room for an exact figure.
    saved_units: u32,
    /// What has changed since the [counts were published](crate::slot::key_counters): one bit for each sharded database, and the
    /// bits [`EXPIRED`] and [`COMPANION`].
    unpublished: u32,
    /// The value of `expired_total` when the counts were published.
    published_expired: u32,
    cold: Option<Box<ColdMetadata>>,
}

/// The saving of each compressed value is rounded to a multiple of this.
const SAVED_UNIT_BYTES: u64 = 128;

/// The counts of all sharded databases have changed.
const SHARDED: u32 = (1 << DATABASES) - 1;
/// Keys have expired.
const EXPIRED: u32 = 1 << DATABASES;
/// The slot's companion may have changed.
const COMPANION: u32 = EXPIRED << 1;

/// The changes of a slot since its counts were published.
pub(crate) struct UnpublishedChanges {
    /// One bit for each sharded database whose counts may have changed.
    pub(crate) databases: u32,
    /// The number of keys that have expired.
    pub(crate) expired: u32,
    pub(crate) has_companion_changed: bool,
}

/// The slot has watchers, collected changes or an undo log.
const WATCHED: u8 = 1;
/// The slot's changes form change records, for its replicas.
const REPLICATED: u8 = 2;
/// The slot's changes form change records, for the disk.
const PERSISTENT: u8 = 4;
/// The slot's changes are collected for an intent, and will be rolled back.
const ON_TRIAL: u8 = 16;
/// Why a slot has change records.
const RECORDED: u8 = REPLICATED | PERSISTENT | ON_TRIAL;
/// The entries are a copy outside the keyspace, so their changes are not stamped.
const COPY: u8 = 32;
/// The slot has a dump under way.
const DUMPED: u8 = 8;

const _: () =
    assert!(size_of::<SlotMetadata>() == 8 + 6 * 8, "with the companion, two cache lines");

/// Whether writes must be logged for the target of an export.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ExportStage {
    /// The slot is not exported.
    #[default]
    None,
    /// An export is under way: writes are logged.
    Running,
    /// The target has everything: nothing may change.
    Complete,
}

/// State that only few slots have at a time.
#[derive(Default)]
struct ColdMetadata {
    /// The current scan for expired entries.
    scan: Option<Box<ExpiryScan>>,
    /// The export under way. Taken out while it is changed.
    export: Option<Box<ExportState>>,
    /// Changes of keys, while they are collected.
    changed: Option<Vec<KeyChange>>,
    /// The watchers of keys.
    watched: Option<WatchedKeys>,
    undo: Option<Box<UndoLog>>,
    dump: Option<Box<SlotDump>>,
    ledger: Option<Box<Ledger>>,
    checkout: Option<Checkout>,
    /// The counts of the other databases.
    others: [KeyCounts; ALL_DATABASES as usize - 1],
    unsharded: UnshardedBytes,
    spilled: SpilledCounts,
}

/// The spilled values of a slot.
#[derive(Clone, Copy, Default)]
struct SpilledCounts {
    /// The memory that they would take.
    bytes: u64,
    /// By [`DbKind`].
    stubs: [KeyCounts; 2],
}

/// What a slot remembers while its entries are checked out.
#[derive(Clone, Copy)]
pub(crate) struct Checkout {
    /// Unique in the keyspace.
    pub(crate) id: u64,
    /// Whether the export ends at the check-in.
    pub(crate) stops_export: bool,
}

/// The memory of the unsharded database that lies in a slot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct UnshardedBytes {
    /// Bytes of the allocations of its entries.
    entries: u64,
    /// Bytes of entries and tables that are included in the keyspace's total for unsharded databases.
    counted: u64,
}

/// The number of keys of one database in one slot.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    pub(crate) keys: u32,
    pub(crate) expires: u32,
}

impl SlotMetadata {
    /// Returns the metadata of an empty table that is no part of the keyspace.
    pub(crate) fn of_copy() -> Self {
        Self { observers: COPY, ..Self::default() }
    }

    pub(crate) fn is_copy(&self) -> bool {
        self.observers & COPY != 0
    }

    pub(crate) fn count(&self, db: Db) -> KeyCounts {
        match (db.index().checked_sub(1), &self.cold) {
            (None, _) => self.first,
            (Some(_), None) => KeyCounts::default(),
            (Some(other), Some(cold)) => cold.others[other],
        }
    }

    /// Counts a key that has expired.
    pub(crate) fn count_expired(&mut self) {
        self.expired_total = self.expired_total.wrapping_add(1);
        self.unpublished |= EXPIRED;
    }

    /// Notes that the slot's companion may have changed, and with it whether the slot's keys are counted.
    pub(crate) fn note_companion_change(&mut self) {
        self.unpublished |= COMPANION;
    }

    /// Returns whether the counts have to be published.
    #[inline]
    pub(crate) fn has_unpublished(&self) -> bool {
        self.unpublished != 0
    }

    /// Returns the changes since the last call.
    #[inline]
    pub(crate) fn take_unpublished(&mut self) -> UnpublishedChanges {
        let bits = std::mem::take(&mut self.unpublished);
        let published = std::mem::replace(&mut self.published_expired, self.expired_total);
        UnpublishedChanges {
            databases: bits & SHARDED,
            expired: self.published_expired.wrapping_sub(published),
            has_companion_changed: bits & COMPANION != 0,
        }
    }

    /// Counts an entry that was added.
    pub(crate) fn add(&mut self, entry: &Entry) {
        self.add_bytes(entry.db(), entry.allocated_bytes());
        if entry.spilled().is_some() {
            self.count_stub(entry, 1);
        } else if entry.is_compressed() {
            self.saved_units = self.saved_units.wrapping_add(saved_units(entry));
        }
        let expires = u32::from(entry.expires_at().is_some());
        let count = self.count_mut(entry.db());
        count.keys += 1;
        count.expires += expires;
    }

    /// Subtracts an entry that is removed or about to change.
    pub(crate) fn subtract(&mut self, entry: &Entry) {
        self.subtract_bytes(entry.db(), entry.allocated_bytes());
        if entry.spilled().is_some() {
            self.count_stub(entry, -1);
        } else if entry.is_compressed() {
            self.saved_units = self.saved_units.wrapping_sub(saved_units(entry));
        }
        let expires = u32::from(entry.expires_at().is_some());
        let count = self.count_mut(entry.db());
        count.keys -= 1;
        count.expires -= expires;
    }

    /// Counts a stub that was added (`sign` is 1) or is removed (-1).
    #[cold]
    fn count_stub(&mut self, stub: &Entry, sign: i32) {
        let spilled = &mut self.cold.get_or_insert_default().spilled;
        let bytes = stub.spilled().map_or(0, |value| value.bytes().cast_signed());
        spilled.bytes = spilled.bytes.wrapping_add_signed(bytes * i64::from(sign));
        let count = &mut spilled.stubs[stub.db().kind() as usize];
        count.keys = count.keys.wrapping_add_signed(sign);
        if stub.expires_at().is_some() {
            count.expires = count.expires.wrapping_add_signed(sign);
        }
    }

    /// Returns the number of stubs in the databases of one kind.
    pub(crate) fn stub_counts(&self, kind: DbKind) -> KeyCounts {
        self.cold.as_ref().map(|cold| cold.spilled.stubs[kind as usize]).unwrap_or_default()
    }

    /// Returns false only if the slot has no stub.
    #[inline]
    pub(crate) fn may_have_stubs(&self) -> bool {
        self.cold.is_some()
    }

    /// Returns the memory that the spilled values would take, in bytes.
    #[inline]
    pub(crate) fn spilled_bytes(&self) -> u64 {
        self.cold.as_ref().map_or(0, |cold| cold.spilled.bytes)
    }

    /// Returns roughly how many more bytes the entries would take if no value were compressed.
    pub(crate) fn saved_bytes(&self) -> u64 {
        u64::from(self.saved_units) * SAVED_UNIT_BYTES
    }

    /// Counts bytes by which the entries of `db` have grown.
    #[inline]
    pub(crate) fn add_bytes(&mut self, db: Db, bytes: u64) {
        self.entry_bytes += bytes;
        if db.is_unsharded() {
            self.cold.get_or_insert_default().unsharded.entries += bytes;
        }
    }

    /// Subtracts bytes by which the entries of `db` have shrunk.
    #[inline]
    pub(crate) fn subtract_bytes(&mut self, db: Db, bytes: u64) {
        self.entry_bytes -= bytes;
        if db.is_unsharded() {
            self.cold.get_or_insert_default().unsharded.entries -= bytes;
        }
    }

    /// Returns by how many bytes the slot's unsharded database has changed since the last call. The slot's tables, which take
    /// `table_bytes`, count for that database while it has most of the slot's memory.
    #[inline]
    pub(crate) fn take_unsharded_change(&mut self, table_bytes: u64) -> i64 {
        let Some(cold) = &mut self.cold else { return 0 };
        let UnshardedBytes { entries, counted } = cold.unsharded;
        let bytes = entries + if entries > self.entry_bytes / 2 { table_bytes } else { 0 };
        cold.unsharded.counted = bytes;
        bytes as i64 - counted as i64
    }

    /// Resets the counters after all entries were removed.
    pub(crate) fn clear(&mut self) {
        self.unpublished |= SHARDED;
        self.entry_bytes = 0;
        self.saved_units = 0;
        self.first = KeyCounts::default();
        if let Some(cold) = &mut self.cold {
            cold.scan = None;
            cold.others = Default::default();
            cold.unsharded.entries = 0;
            cold.spilled = SpilledCounts::default();
        }
        self.drop_cold_if_unused();
    }

    /// Returns whether writes must be logged. Reads only the first cache line.
    #[inline]
    pub(crate) fn stage(&self) -> ExportStage {
        self.stage
    }

    /// Returns the state of the export under way.
    pub(crate) fn export(&self) -> Option<&ExportState> {
        self.cold.as_ref()?.export.as_deref()
    }

    /// Takes out the state of the export, to be set again after a change.
    pub(crate) fn take_export(&mut self) -> Option<Box<ExportState>> {
        self.cold.as_mut()?.export.take()
    }

    pub(crate) fn set_export(&mut self, export: Box<ExportState>) {
        self.cold.get_or_insert_default().export = Some(export);
    }

    /// Sets the stage of the export.
    pub(crate) fn set_stage(&mut self, stage: ExportStage) {
        self.stage = stage;
        if let (ExportStage::None, Some(cold)) = (stage, &mut self.cold) {
            cold.export = None;
            self.drop_cold_if_unused();
        }
    }

    /// Returns whether changes need not be recorded: the slot has no export, change records, watcher, collected changes or undo log.
    #[inline]
    pub(crate) fn is_unobserved(&self) -> bool {
        self.stage == ExportStage::None && self.observers == 0
    }

    #[inline]
    pub(crate) fn is_replicated(&self) -> bool {
        self.observers & REPLICATED != 0
    }

    pub(crate) fn set_replicated(&mut self, is_replicated: bool) {
        self.set_observer(REPLICATED, is_replicated);
    }

    pub(crate) fn set_persistent(&mut self) {
        self.set_observer(PERSISTENT, true);
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.observers & ON_TRIAL != 0
    }

    pub(crate) fn set_on_trial(&mut self, is_on_trial: bool) {
        self.set_observer(ON_TRIAL, is_on_trial);
    }

    /// Returns whether the slot's changes form change records.
    #[inline]
    pub(crate) fn has_change_records(&self) -> bool {
        self.observers & RECORDED != 0
    }

    /// Stops the change records until the result is given to [`resume_recording`](Self::resume_recording).
    pub(crate) fn pause_recording(&mut self) -> u8 {
        let bits = self.observers & RECORDED;
        self.set_observer(RECORDED, false);
        bits
    }

    pub(crate) fn resume_recording(&mut self, bits: u8) {
        self.set_observer(bits, true);
    }

    fn set_observer(&mut self, bit: u8, is_set: bool) {
        self.observers = if is_set { self.observers | bit } else { self.observers & !bit };
    }

    /// Returns the watchers of keys, if there are any.
    pub(crate) fn watched_mut(&mut self) -> Option<&mut WatchedKeys> {
        self.cold.as_mut()?.watched.as_mut()
    }

    pub(crate) fn set_watched(&mut self, watched: Option<WatchedKeys>) {
        if watched.is_some() || self.cold.is_some() {
            self.cold.get_or_insert_default().watched = watched;
        }
        self.note_watchers();
    }

    /// Returns the changes of keys, while they are collected.
    pub(crate) fn changed_mut(&mut self) -> Option<&mut Vec<KeyChange>> {
        self.cold.as_mut()?.changed.as_mut()
    }

    pub(crate) fn set_changed(&mut self, changed: Option<Vec<KeyChange>>) {
        if changed.is_some() || self.cold.is_some() {
            self.cold.get_or_insert_default().changed = changed;
        }
        self.note_watchers();
    }

    /// Returns whether an undo log is open. Reads only the first cache line.
    #[inline]
    pub(crate) fn has_undo(&self) -> bool {
        self.has_undo
    }

    pub(crate) fn undo(&self) -> Option<&UndoLog> {
        self.cold.as_ref()?.undo.as_deref()
    }

    pub(crate) fn undo_mut(&mut self) -> Option<&mut UndoLog> {
        self.cold.as_mut()?.undo.as_deref_mut()
    }

    pub(crate) fn set_undo(&mut self, undo: Box<UndoLog>) {
        self.cold.get_or_insert_default().undo = Some(undo);
        self.has_undo = true;
        self.set_observer(WATCHED, true);
    }

    pub(crate) fn take_undo(&mut self) -> Option<Box<UndoLog>> {
        let undo = self.cold.as_mut()?.undo.take()?;
        self.has_undo = false;
        self.note_watchers();
        Some(undo)
    }

    /// Returns whether a dump is under way. Reads only the first cache line.
    #[inline]
    pub(crate) fn has_dump(&self) -> bool {
        self.observers & DUMPED != 0
    }

    pub(crate) fn dump(&self) -> Option<&SlotDump> {
        self.cold.as_ref()?.dump.as_deref()
    }

    pub(crate) fn dump_mut(&mut self) -> Option<&mut SlotDump> {
        self.cold.as_mut()?.dump.as_deref_mut()
    }

    pub(crate) fn set_dump(&mut self, dump: Box<SlotDump>) {
        self.cold.get_or_insert_default().dump = Some(dump);
        self.set_observer(DUMPED, true);
    }

    pub(crate) fn take_dump(&mut self) -> Option<Box<SlotDump>> {
        let dump = self.cold.as_mut()?.dump.take()?;
        self.set_observer(DUMPED, false);
        self.drop_cold_if_unused();
        Some(dump)
    }

    #[inline]
    pub(crate) fn ledger(&self) -> Option<&Ledger> {
        self.cold.as_ref()?.ledger.as_deref()
    }

    pub(crate) fn ledger_mut(&mut self) -> Option<&mut Ledger> {
        self.cold.as_mut()?.ledger.as_deref_mut()
    }

    pub(crate) fn ledger_or_default(&mut self) -> &mut Ledger {
        self.cold.get_or_insert_default().ledger.get_or_insert_default()
    }

    pub(crate) fn take_ledger(&mut self) -> Option<Box<Ledger>> {
        let ledger = self.cold.as_mut()?.ledger.take()?;
        self.drop_cold_if_unused();
        Some(ledger)
    }

    /// Sets the counts of keys and bytes to those of `other`.
    pub(crate) fn copy_counts(&mut self, other: &SlotMetadata) {
        self.unpublished |= SHARDED;
        (self.entry_bytes, self.first) = (other.entry_bytes, other.first);
        self.saved_units = other.saved_units;
        let cold = self.cold.get_or_insert_default();
        let other = other.cold.as_deref();
        cold.others = other.map(|other| other.others).unwrap_or_default();
        cold.unsharded.entries = other.map_or(0, |other| other.unsharded.entries);
        cold.spilled = other.map(|other| other.spilled).unwrap_or_default();
    }

    /// Returns the metadata that stays in the keyspace during a checkout. It accounts for the same memory and keys.
    pub(crate) fn placeholder(&self, checkout: Checkout) -> SlotMetadata {
        let unsharded = self.cold.as_ref().map(|cold| cold.unsharded).unwrap_or_default();
        let others = self.cold.as_ref().map(|cold| cold.others).unwrap_or_default();
        let cold =
            ColdMetadata { others, unsharded, checkout: Some(checkout), ..ColdMetadata::default() };
        SlotMetadata {
            generation: self.generation,
            observers: self.observers & RECORDED,
            is_checked_out: true,
            sequence: self.sequence,
            entry_bytes: self.entry_bytes,
            first: self.first,
            expired_total: self.expired_total,
            published_expired: self.published_expired,
            cold: Some(Box::new(cold)),
            ..SlotMetadata::default()
        }
    }

    #[inline]
    pub(crate) fn is_checked_out(&self) -> bool {
        self.is_checked_out
    }

    pub(crate) fn checkout_mut(&mut self) -> Option<&mut Checkout> {
        self.cold.as_mut()?.checkout.as_mut()
    }

    pub(crate) fn revoke_checkout(&mut self) {
        self.is_checked_out = false;
        if let Some(cold) = &mut self.cold {
            cold.checkout = None;
        }
    }

    fn note_watchers(&mut self) {
        let has_watchers = |cold: &ColdMetadata| cold.watched.is_some() || cold.changed.is_some();
        self.set_observer(WATCHED, self.has_undo || self.cold.as_deref().is_some_and(has_watchers));
        self.drop_cold_if_unused();
    }

    /// Returns the current scan for expired entries.
    pub(crate) fn scan_mut(&mut self) -> Option<&mut ExpiryScan> {
        self.cold.as_mut()?.scan.as_deref_mut()
    }

    /// Takes out the current scan for expired entries, to be set again when it has continued.
    pub(crate) fn take_scan(&mut self) -> Option<Box<ExpiryScan>> {
        self.cold.as_mut()?.scan.take()
    }

    pub(crate) fn set_scan(&mut self, scan: Option<Box<ExpiryScan>>) {
        match scan {
            Some(scan) => self.cold.get_or_insert_default().scan = Some(scan),
            None => {
                if let Some(cold) = &mut self.cold {
                    cold.scan = None;
                }
                self.drop_cold_if_unused();
            }
        }
    }

    /// Moves the rarely used state to a new allocation. Returns the old allocation, which is empty.
    pub(crate) fn reallocate_cold(&mut self) -> Option<Box<dyn Send + Sync>> {
        let mut old = self.cold.take()?;
        self.cold = Some(Box::new(std::mem::take(&mut *old)));
        Some(old)
    }

    fn drop_cold_if_unused(&mut self) {
        let none = [KeyCounts::default(); ALL_DATABASES as usize - 1];
        let is_unused = |cold: &ColdMetadata| {
            if cold.unsharded != UnshardedBytes::default() || cold.spilled.bytes > 0 {
                return false;
            }
            let is_idle = cold.scan.is_none()
                && cold.export.is_none()
                && cold.undo.is_none()
                && cold.dump.is_none()
                && cold.ledger.is_none()
                && cold.checkout.is_none();
            is_idle && cold.watched.is_none() && cold.changed.is_none() && cold.others == none
        };
        if self.stage == ExportStage::None && self.cold.as_deref().is_some_and(is_unused) {
            self.cold = None;
        }
    }

    fn count_mut(&mut self, db: Db) -> &mut KeyCounts {
        self.unpublished |= (1 << db.index()) & SHARDED;
        match db.index().checked_sub(1) {
            None => &mut self.first,
            Some(other) => &mut self.cold.get_or_insert_default().others[other],
        }
    }
}

fn saved_units(entry: &Entry) -> u32 {
    ((entry.saved_bytes() + SAVED_UNIT_BYTES / 2) / SAVED_UNIT_BYTES) as u32
}
