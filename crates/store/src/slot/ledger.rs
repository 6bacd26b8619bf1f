//! The *ledger* of a slot: the intents, decisions and [workspaces](super::workspace) of transactions across slots, and the queue for
//! the keys that they lock.
//!
//! This is the only place that has key locks. The caller asks for [rivals](SlotGuard::rivals) before a command runs. Inside the store,
//! eviction, spilling and expiry skip the keys that are [locked](Entries::is_locked).
//!
//! Opening and closing a record are writes of the slot, so replicas and the log get them like any other effect. An export does not follow
//! them. Its reader appends the [open records](Entries::export_ledger) when it has read everything else.
//!
//! The queue is only in the owner's memory. It makes waiting fair, and no result depends on it.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_ring::{SLOT_COUNT, Slot};
use smallvec::SmallVec;

use crate::log::{Effect, KeyLock, KeyLocks, LedgerRecord, TransactionId};
use crate::primitives::UnixMillis;
use crate::slot::{Entries, SlotGuard, Workspace};

/// Only this many of the oldest requests are told that they are [next](Entries::next_in_queue), because each is compared with all
/// before it. The others move up, or find out when they renew their places.
const WOKEN_MAX: usize = 32;

/// The ledger of one slot. A slot has one only while it is not empty.
#[derive(Default)]
pub(crate) struct Ledger {
    records: SmallVec<LedgerRecord, 1>,
    workspaces: Vec<Workspace>,
    /// In the order of arrival.
    queue: Vec<QueuePlace>,
}

impl Ledger {
    /// Returns the records that may hold locks.
    fn holders(&self) -> impl Iterator<Item = &LedgerRecord> {
        self.records.iter().chain(self.workspaces.iter().map(|it| &it.record))
    }
}

/// A request that waits for locked keys.
struct QueuePlace {
    /// Stays the same each time that the request is tried.
    id: u64,
    arrival: u64,
    locks: KeyLocks,
    /// Whether the request has been tried since the last [sweep](Entries::sweep_queue).
    is_renewed: bool,
}

/// One bit for each slot that has a ledger. A bit changes only while its slot is locked or checked out.
#[derive(Debug)]
pub(crate) struct LedgerIndex(Box<[AtomicU64]>);

impl Default for LedgerIndex {
    fn default() -> Self {
        Self((0..SLOT_COUNT.div_ceil(64)).map(|_| AtomicU64::new(0)).collect())
    }
}

impl LedgerIndex {
    fn set(&self, slot: Slot, has_ledger: bool) {
        let word = &self.0[slot.index() / 64];
        let bit = 1 << (slot.index() % 64);
        if has_ledger {
            word.fetch_or(bit, Relaxed);
        } else {
            word.fetch_and(!bit, Relaxed);
        }
    }

    pub(crate) fn slots(&self) -> impl Iterator<Item = Slot> {
        let words = self.0.iter().map(|word| word.load(Relaxed)).enumerate();
        words.filter(|(_, bits)| *bits != 0).flat_map(|(index, bits)| {
            let numbers = (0..64).filter(move |bit| bits >> bit & 1 == 1);
            numbers.filter_map(move |bit| Slot::new((index * 64 + bit) as u16))
        })
    }
}

fn conflict(wanted: &[KeyLock], others: &[KeyLock]) -> bool {
    wanted.iter().any(|lock| lock.conflicts_with(others))
}

impl<S> SlotGuard<'_, S> {
    /// Returns the requests that hold or await a lock which conflicts with one of `locks`, except for the attempt `own`. Each is given as its
    /// arrival, and whether it holds the lock. The holders come first, and then the others, oldest first.
    pub fn rivals(
        &self,
        locks: &[KeyLock],
        own: Option<TransactionId>,
    ) -> impl Iterator<Item = (u64, bool)> {
        self.metadata().ledger().into_iter().flat_map(move |ledger| {
            let others = ledger.holders().filter(move |it| Some(it.attempt.id) != own);
            let holders = others.filter(move |it| conflict(locks, &it.locks));
            let waiters = ledger.queue.iter().filter(move |it| conflict(locks, &it.locks));
            let holders = holders.map(|it| (it.attempt.arrival, true));
            holders.chain(waiters.map(|it| (it.arrival, false)))
        })
    }

    /// Returns the attempts whose workspaces hold a lock which conflicts with one of `locks`.
    pub fn rival_workspaces(&self, locks: &[KeyLock]) -> impl Iterator<Item = TransactionId> {
        let records = self.workspaces().iter().map(|it| &it.record);
        records.filter(|it| conflict(locks, &it.locks)).map(|it| it.attempt.id)
    }

    /// Returns the workspace of an attempt.
    pub fn workspace(&self, id: TransactionId) -> Option<&Workspace> {
        self.workspaces().iter().find(|it| it.record.attempt.id == id)
    }

    fn workspaces(&self) -> &[Workspace] {
        self.metadata().ledger().map_or(&[], |ledger| &ledger.workspaces)
    }

    /// Returns whether the slot has an intent, a decision, a workspace, or a request in its queue. Returns false while it is checked out.
    #[inline]
    pub fn has_ledger(&self) -> bool {
        self.metadata().ledger().is_some()
    }
}

impl Entries<'_> {
    /// Returns the slot's intents and decisions.
    pub fn ledger_records(&self) -> &[LedgerRecord] {
        self.metadata.ledger().map_or(&[], |ledger| &ledger.records)
    }

    /// Returns the slot's intent or decision for one attempt.
    pub fn ledger_record(&self, id: TransactionId) -> Option<&LedgerRecord> {
        self.ledger_records().iter().find(|it| it.attempt.id == id)
    }

    /// Returns what [`apply_intent`](Self::apply_intent) would apply: the intent of an attempt, or the record of its workspace.
    pub fn intent(&self, id: TransactionId) -> Option<&LedgerRecord> {
        self.metadata.ledger()?.holders().find(|it| it.attempt.id == id)
    }

    /// Returns whether a transaction keeps a key from being read, or with `to_change` from being changed.
    #[inline]
    pub(crate) fn is_locked(&self, key: &[u8], to_change: bool) -> bool {
        self.metadata.ledger().is_some_and(|ledger| {
            let lock = KeyLock::new(Some(key), to_change);
            ledger.holders().any(|it| lock.conflicts_with(&it.locks))
        })
    }

    /// Removes the workspace of an attempt, and so lifts its locks.
    pub fn take_workspace(&mut self, id: TransactionId) -> Option<Workspace> {
        let workspaces = &mut self.metadata.ledger_mut()?.workspaces;
        let index = workspaces.iter().position(|it| it.record.attempt.id == id)?;
        let workspace = workspaces.swap_remove(index);
        self.shared.used.add(-(workspace.memory_bytes() as i64));
        self.drop_ledger_if_empty();
        Some(workspace)
    }

    /// Stores a workspace, whose locks have no rival among the holders.
    pub fn put_workspace(&mut self, workspace: Workspace) {
        self.shared.used.add(workspace.memory_bytes() as i64);
        self.ledger_or_new().workspaces.push(workspace);
    }

    /// Removes the workspaces for which `is_dropped` holds. Returns whether there was one.
    pub fn drop_workspaces(&mut self, is_dropped: impl Fn(&Workspace) -> bool) -> bool {
        let workspaces = self.metadata.ledger().into_iter().flat_map(|it| &it.workspaces);
        let dropped: Vec<_> =
            workspaces.filter(|it| is_dropped(it)).map(|it| it.record.attempt.id).collect();
        dropped.iter().for_each(|id| drop(self.take_workspace(*id)));
        !dropped.is_empty()
    }

    /// Stores an intent or a decision. The caller has made sure that its locks have no rival among the holders.
    pub fn open_ledger_record(&mut self, record: LedgerRecord) {
        debug_assert!(record.locks.is_sorted() && !self.metadata.has_undo());
        debug_assert!(
            self.ledger_records().iter().all(|it| !conflict(&record.locks, &it.locks)),
            "two intents hold one key"
        );
        self.metadata.sequence += 1;
        if self.metadata.has_change_records() {
            self.add_to_record(Effect::Open { record: &record.encode() });
        }
        self.insert_record(record);
    }

    /// Removes the record of an attempt without applying it. Does nothing if the slot has none.
    pub fn close_ledger_record(&mut self, id: TransactionId) -> Option<LedgerRecord> {
        let record = self.remove_record(id)?;
        self.metadata.sequence += 1;
        self.add_to_record(Effect::Close { id: Some(id) });
        Some(record)
    }

    /// Applies the intent or the workspace of an attempt as ordinary writes, and removes it. Returns its payload, or `None` if there is neither.
    /// Waits for the disk if a [spilled value that it needs](Self::spilled_for_effects) is not pinned.
    ///
    /// An effect on a spilled value that cannot be read removes that key, because the transaction can no longer fail.
    pub fn apply_intent(&mut self, id: TransactionId, now: UnixMillis) -> Option<Vec<u8>> {
        let intent = self.close_ledger_record(id);
        // The drafts are dropped first, because a value that they share would be copied.
        let intent = intent.or_else(|| self.take_workspace(id).map(|it| it.record))?;
        self.apply_effects(&intent.effects, now);
        Some(intent.payload)
    }

    /// Applies the encoded effects of a trial as ordinary writes.
    pub(super) fn apply_effects(&mut self, effects: &[u8], now: UnixMillis) {
        let mut unreadable = Vec::new();
        for effect in Effect::decode(effects).flatten() {
            let identity = effect.identity();
            if identity.is_some_and(|it| unreadable.contains(&it)) {
                continue;
            }
            if self.load_input(effect).is_ok() {
                let applied = self.apply_as_write(effect, now);
                debug_assert!(applied.is_some(), "{effect:?} does not fit its locked key");
            } else if let Some((db, key)) = identity {
                self.remove(now, db, key);
                unreadable.push((db, key));
            }
        }
    }

    /// Appends the effects that create the slot's intents and decisions.
    pub fn export_ledger(&self, out: &mut Vec<u8>) {
        for record in self.ledger_records() {
            Effect::Open { record: &record.encode() }.encode(out);
        }
    }

    pub(super) fn insert_record(&mut self, record: LedgerRecord) {
        self.shared.used.add(record.memory_bytes() as i64);
        self.ledger_or_new().records.push(record);
    }

    pub(super) fn remove_record(&mut self, id: TransactionId) -> Option<LedgerRecord> {
        let records = &mut self.metadata.ledger_mut()?.records;
        let record = records.remove(records.iter().position(|it| it.attempt.id == id)?);
        self.shared.used.add(-(record.memory_bytes() as i64));
        self.drop_ledger_if_empty();
        Some(record)
    }

    /// Removes all records, all workspaces and the queue, and logs nothing.
    pub(super) fn clear_ledger(&mut self) {
        if let Some(ledger) = self.metadata.take_ledger() {
            let records = ledger.records.iter().map(LedgerRecord::memory_bytes);
            let bytes: usize =
                records.chain(ledger.workspaces.iter().map(Workspace::memory_bytes)).sum();
            self.shared.used.add(-(bytes as i64));
            self.shared.ledgers.set(self.slot, false);
        }
    }

    /// Gives a request a place in the queue, or renews its place, which then keeps its first arrival.
    pub fn join_queue(&mut self, id: u64, arrival: u64, locks: &[KeyLock]) {
        let queue = &mut self.ledger_or_new().queue;
        match queue.iter_mut().find(|it| it.id == id) {
            Some(place) => place.is_renewed = true,
            None => {
                let place = QueuePlace { id, arrival, locks: locks.into(), is_renewed: true };
                queue.insert(queue.partition_point(|it| it.arrival < arrival), place);
            }
        }
    }

    /// Returns the arrivals of the requests in the queue that have neither a holder nor an older request in their way.
    pub fn next_in_queue(&self) -> impl Iterator<Item = u64> {
        self.metadata.ledger().into_iter().flat_map(|ledger @ Ledger { queue, .. }| {
            let is_next = |(index, place): &(usize, &QueuePlace)| {
                let older = queue[..*index].iter().map(|it| &it.locks);
                !ledger
                    .holders()
                    .map(|it| &it.locks)
                    .chain(older)
                    .any(|it| conflict(&place.locks, it))
            };
            queue.iter().enumerate().take(WOKEN_MAX).filter(is_next).map(|(_, place)| place.arrival)
        })
    }

    /// Removes the place of a request. Returns whether it had one.
    pub fn leave_queue(&mut self, id: u64) -> bool {
        self.retain_places(|it| it.id != id)
    }

    /// Removes the places that were not renewed since the previous call. Returns whether there was such a place.
    pub fn sweep_queue(&mut self) -> bool {
        self.retain_places(|it| std::mem::take(&mut it.is_renewed))
    }

    /// Returns whether some request waits for a key of this slot.
    pub fn has_queue(&self) -> bool {
        self.metadata.ledger().is_some_and(|ledger| !ledger.queue.is_empty())
    }

    /// Returns whether a place was removed.
    fn retain_places(&mut self, keep: impl FnMut(&mut QueuePlace) -> bool) -> bool {
        let Some(Ledger { queue, .. }) = self.metadata.ledger_mut() else { return false };
        let before = queue.len();
        queue.retain_mut(keep);
        let has_removed = queue.len() < before;
        self.drop_ledger_if_empty();
        has_removed
    }

    fn ledger_or_new(&mut self) -> &mut Ledger {
        if self.metadata.ledger().is_none() {
            self.shared.ledgers.set(self.slot, true);
        }
        self.metadata.ledger_or_default()
    }

    fn drop_ledger_if_empty(&mut self) {
        if self
            .metadata
            .ledger()
            .is_some_and(|it| it.holders().next().is_none() && it.queue.is_empty())
        {
            self.clear_ledger();
        }
    }
}

#[cfg(test)]
mod tests;
