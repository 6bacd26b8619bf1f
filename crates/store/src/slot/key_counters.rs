//! The numbers of keys in the sharded databases of a node, readable without the lock of any slot.
//!
//! Each change of a slot's counts or of its companion leaves a mark in the slot's metadata. The lock guard then *publishes* the
//! counts here, at the latest before it unlocks the slot. So the counter of a slot never shows a part of a command, or the writes of a script
//! that is rolled back. A checked-out slot keeps the counts from before its command.
//!
//! Invariants
//! - The counter of a [served](SlotOwnership::Served) slot equals its published counts, and that of any other slot is zero.
//! - The counter of a group is the sum over its slots. One atomic addition changes it, so a sum counts each slot exactly once.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::{OnceLock, PoisonError, RwLock, RwLockReadGuard};

use annulet_ring::{SLOT_COUNT, Slot, SlotSet};

use crate::primitives::{DATABASES, Db, DbKind, bits};
use crate::slot::metadata::{KeyCounts, SlotMetadata};

/// The number of slots in a group. A group corresponds to one word of a [`SlotSet`].
const GROUP_SLOTS: usize = u64::BITS as usize;

/// What a node does with the commands for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotOwnership {
    /// The node answers reads of the slot, and counts its keys.
    Served,
    /// Commands wait on the node, because the slot is changing its owner.
    InTransition,
    /// Commands belong to another node. This node may have a copy of the slot.
    NotOwned,
}

/// The published counts of all slots.
#[derive(Debug, Default)]
pub(crate) struct KeyCounters {
    /// Locked for writing while a slot's counts enter or leave the counters.
    slots: RwLock<OwnedSlots>,
    /// By the number of the sharded database. An element is allocated with the first key of its database.
    databases: [OnceLock<DatabaseCounters>; DATABASES as usize],
    expired: AtomicU64,
}

#[derive(Debug, Default)]
struct OwnedSlots {
    served: SlotSet,
    in_transition: SlotSet,
}

/// The counters of one database. Each has the number of keys in its lower half, and the number of deadlines in its upper half.
#[derive(Debug)]
struct DatabaseCounters {
    slots: Box<[AtomicU64]>,
    groups: Box<[AtomicU64]>,
}

/// The key counts of the slots that a node serves. No slot changes its [`SlotOwnership`] while this value lives, but counts do
/// change. Its holder must not lock a slot.
///
/// Only sharded databases are counted. An unsharded database has one slot, whose lock is cheap to take.
pub struct ServedCounts<'k> {
    slots: RwLockReadGuard<'k, OwnedSlots>,
    counters: &'k KeyCounters,
}

impl KeyCounters {
    pub(crate) fn read(&self) -> ServedCounts<'_> {
        let slots = self.slots.read().unwrap_or_else(PoisonError::into_inner);
        ServedCounts { slots, counters: self }
    }

    pub(crate) fn expired_keys(&self) -> u64 {
        self.expired.load(Relaxed)
    }

    /// Publishes what has changed in a locked slot since the last call.
    pub(crate) fn publish(&self, slot: Slot, metadata: &mut SlotMetadata, now: SlotOwnership) {
        let changes = metadata.take_unpublished();
        if changes.expired > 0 {
            self.expired.fetch_add(changes.expired.into(), Relaxed);
        }
        if changes.has_companion_changed {
            self.set_ownership(slot, metadata, now);
        } else if now == SlotOwnership::Served {
            let changed = bits(changes.databases.into()).filter_map(|it| Db::new(it as u8));
            changed.for_each(|db| self.set(db, slot, metadata.count(db)));
        }
    }

    /// Publishes the ownership of a locked slot together with all its counts.
    #[cold]
    pub(crate) fn set_ownership(&self, slot: Slot, metadata: &SlotMetadata, now: SlotOwnership) {
        let mut slots = self.slots.write().unwrap_or_else(PoisonError::into_inner);
        slots.served.remove(slot);
        slots.in_transition.remove(slot);
        match now {
            SlotOwnership::Served => _ = slots.served.insert(slot),
            SlotOwnership::InTransition => _ = slots.in_transition.insert(slot),
            SlotOwnership::NotOwned => {}
        }
        for db in DbKind::Sharded.databases() {
            self.set(db, slot, counted(metadata, db, now));
        }
    }

    /// Returns whether the counters of a locked slot agree with its metadata.
    pub(crate) fn agree(&self, slot: Slot, metadata: &SlotMetadata, now: SlotOwnership) -> bool {
        DbKind::Sharded.databases().all(|db| self.get(db, slot) == counted(metadata, db, now))
    }

    fn database(&self, db: Db) -> Option<&DatabaseCounters> {
        debug_assert!(!db.is_unsharded(), "only sharded databases have counters");
        self.databases.get(db.index())?.get()
    }

    fn get(&self, db: Db, slot: Slot) -> KeyCounts {
        self.database(db).map(|it| load(&it.slots[slot.index()])).unwrap_or_default()
    }

    #[inline]
    fn set(&self, db: Db, slot: Slot, counts: KeyCounts) {
        let new = u64::from(counts.expires) << u32::BITS | u64::from(counts.keys);
        let database = match self.databases[db.index()].get() {
            Some(database) => database,
            None if new == 0 => return,
            None => self.databases[db.index()].get_or_init(DatabaseCounters::new),
        };
        // The slot's lock keeps other writers away from its counter.
        let counter = &database.slots[slot.index()];
        let old = counter.load(Relaxed);
        if new != old {
            // A reader that sees the new count also sees the change record, which was sealed before.
            counter.store(new, Release);
            database.groups[slot.index() / GROUP_SLOTS].fetch_add(new.wrapping_sub(old), Release);
        }
    }
}

impl DatabaseCounters {
    fn new() -> Self {
        let zeros = |count| (0..count).map(|_| AtomicU64::new(0)).collect();
        Self { slots: zeros(SLOT_COUNT), groups: zeros(SLOT_COUNT / GROUP_SLOTS) }
    }

    /// Returns the slots of a group whose bits are set in `word`, with their numbers of keys.
    fn slots_of(&self, group: usize, word: u64) -> impl Iterator<Item = (Slot, u64)> {
        bits(word).filter_map(move |bit| {
            let slot = Slot::new((group * GROUP_SLOTS + bit) as u16)?;
            Some((slot, load(&self.slots[slot.index()]).keys.into()))
        })
    }
}

impl ServedCounts<'_> {
    /// Returns the slots that the node [serves](SlotOwnership::Served).
    pub fn served(&self) -> &SlotSet {
        &self.slots.served
    }

    /// Returns the slots that are [changing their owner](SlotOwnership::InTransition).
    pub fn in_transition(&self) -> &SlotSet {
        &self.slots.in_transition
    }

    /// Returns the number of keys of `db` in the served slots other than `excluded`, and how many of those keys have a deadline.
    pub fn totals(&self, db: Db, excluded: &SlotSet) -> (u64, u64) {
        let add = |(keys, expires), it: KeyCounts| {
            (keys + u64::from(it.keys), expires + u64::from(it.expires))
        };
        self.groups(db, excluded).fold((0, 0), add)
    }

    /// Returns the served slots from `first` on that have keys of `db`, in ascending order.
    pub fn occupied(&self, db: Db, first: Slot) -> impl Iterator<Item = Slot> {
        self.counters.database(db).into_iter().flat_map(move |database| {
            let groups = database.groups.iter().enumerate().skip(first.index() / GROUP_SLOTS);
            groups
                .filter(|(_, counter)| load(counter).keys > 0)
                .flat_map(|(group, _)| database.slots_of(group, u64::MAX))
                .filter_map(move |(slot, keys)| (keys > 0 && slot >= first).then_some(slot))
        })
    }

    /// Returns the slot of the key with number `index`, if the keys of `db` in the served slots other than `excluded` are numbered
    /// from 0 in the order of their slots. Returns `None` if there are fewer keys.
    pub fn slot_of_nth_key(&self, db: Db, excluded: &SlotSet, mut index: u64) -> Option<Slot> {
        let mut holds_key = |keys| index.checked_sub(keys).map(|rest| index = rest).is_none();
        let group = self.groups(db, excluded).position(|it| holds_key(it.keys.into()))?;
        let mut slots = self.counters.database(db)?.slots_of(group, !excluded.words()[group]);
        slots.find(|(_, keys)| holds_key(*keys)).map(|(slot, _)| slot)
    }

    /// Returns the counts of each group without the slots in `excluded`.
    fn groups(&self, db: Db, excluded: &SlotSet) -> impl Iterator<Item = KeyCounts> {
        self.counters.database(db).into_iter().flat_map(|database| {
            let words = self.slots.served.words().iter().zip(excluded.words());
            let groups = database.groups.iter().zip(database.slots.as_chunks::<GROUP_SLOTS>().0);
            groups.zip(words).map(|((group, slots), (served, excluded))| {
                if served & excluded == 0 {
                    return load(group);
                }
                unpack(bits(served & !excluded).map(|bit| slots[bit].load(Acquire)).sum())
            })
        })
    }
}

/// Returns what the counters have to show for a database in a slot.
fn counted(metadata: &SlotMetadata, db: Db, ownership: SlotOwnership) -> KeyCounts {
    if ownership == SlotOwnership::Served { metadata.count(db) } else { KeyCounts::default() }
}

fn load(counter: &AtomicU64) -> KeyCounts {
    unpack(counter.load(Acquire))
}

fn unpack(counter: u64) -> KeyCounts {
    KeyCounts { keys: counter as u32, expires: (counter >> u32::BITS) as u32 }
}
