//! Logical databases, and the slots in which their keys are.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

pub use annulet_ring::DATABASES;
use annulet_ring::{KeyGroup, KeyPattern, ShardedDatabases, Slot};

/// Number of databases of both kinds together.
pub(crate) const ALL_DATABASES: u8 = 2 * DATABASES;

/// Every list of patterns that a database of this process has had. An element never changes, and its index depends only on its
/// patterns, so the nodes of one process can share it. It takes 2 to 12 KiB, and is never freed.
static GROUPS: boxcar::Vec<KeyGroup> = boxcar::Vec::new();

const GENERATION_SHIFT: u32 = 8;
const GROUP_SHIFT: u32 = 32;
/// The group number of a request whose patterns the node does not know.
const UNKNOWN_GROUP: u64 = u32::MAX as u64;

/// A logical database, as SELECT chooses it. There are two kinds:
///
/// - the keys of a *sharded* one are hashed into all slots, and so lie on all nodes;
/// - an *unsharded* one lies in one slot, and so on one node, whatever its keys are.
///
/// The store can hold each number in both kinds, with separate keys. The cluster's [`ShardedDatabases`] say which of the two a client
/// [selects](Self::select).
///
/// A sharded database may have a [key group](Self::with_group). A value of this type carries the patterns that held when it was selected,
/// so all slots of one request are computed by the same patterns. They are no part of its identity: comparisons use only the
/// [code](Self::code), and a database that comes from an entry or an effect may have no patterns.
///
/// The lowest byte is the code, the next one the generation, and the upper half is 0 or one more than an index of `GROUPS`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Db(u64);

/// The two kinds of databases. Each has its own eviction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DbKind {
    /// The keys are spread over all slots.
    Sharded,
    /// All keys of a database are in one slot.
    Unsharded,
}

impl DbKind {
    /// Both kinds, in the order of their numbers (`kind as usize`).
    pub const ALL: [DbKind; 2] = [DbKind::Sharded, DbKind::Unsharded];

    /// Returns all databases of this kind.
    pub fn databases(self) -> impl Iterator<Item = Db> + Clone {
        (self.first().0..self.first().0 + u64::from(DATABASES)).map(Db)
    }

    /// Returns database 0 of this kind.
    pub const fn first(self) -> Db {
        Db(self as u64 * DATABASES as u64)
    }
}

impl Db {
    /// Returns the sharded database of that number, if there is one.
    pub const fn new(number: u8) -> Option<Db> {
        if number < DATABASES { Some(Db(number as u64)) } else { None }
    }

    /// Returns the unsharded database of that number, if there is one.
    pub const fn unsharded(number: u8) -> Option<Db> {
        if number < DATABASES { Some(Db((DATABASES + number) as u64)) } else { None }
    }

    /// Returns the database that this number means in a cluster with these `sharded` databases, if there is one.
    pub const fn select(number: u8, sharded: ShardedDatabases) -> Option<Db> {
        if sharded.contains(number) { Db::new(number) } else { Db::unsharded(number) }
    }

    /// Returns the database with the same number and the other kind, and without a group.
    pub const fn in_other_mode(self) -> Db {
        Db(((self.code() + DATABASES) % ALL_DATABASES) as u64)
    }

    /// Returns whether all keys of the database are in a single slot.
    pub const fn is_unsharded(self) -> bool {
        self.code() >= DATABASES
    }

    /// Returns whether the database is sharded or unsharded.
    pub const fn kind(self) -> DbKind {
        if self.is_unsharded() { DbKind::Unsharded } else { DbKind::Sharded }
    }

    /// Returns the number that clients use in SELECT.
    pub const fn number(self) -> u8 {
        self.code() % DATABASES
    }

    /// Returns a number that is unique among both kinds. Entries and messages between nodes use it.
    pub const fn code(self) -> u8 {
        self.0 as u8
    }

    /// Returns the database with this code, if there is one.
    #[inline]
    pub const fn of_code(code: u8) -> Option<Db> {
        if code < ALL_DATABASES { Some(Db(code as u64)) } else { None }
    }

    pub(crate) const fn index(self) -> usize {
        self.code() as usize
    }

    /// Returns the slot of a key.
    #[inline]
    pub fn slot_of(self, key: &[u8]) -> Slot {
        let is_plain = self.0 < u64::from(DATABASES);
        if !is_plain && (self.is_unsharded() || self.is_grouped(key)) {
            self.own_slot()
        } else {
            Slot::of_key(key)
        }
    }

    /// Returns the slot of an unsharded database, `None` for a sharded one.
    #[inline]
    pub fn slot(self) -> Option<Slot> {
        if self.is_unsharded() { Slot::of_database(self.number()) } else { None }
    }

    /// Returns whether an unsharded database lies in this slot.
    pub fn is_unsharded_slot(slot: Slot) -> bool {
        Db::all().any(|db| db.slot() == Some(slot))
    }

    /// Returns every database of both kinds.
    pub fn all() -> impl Iterator<Item = Db> + Clone {
        (0..ALL_DATABASES.into()).map(Db)
    }
}

/// Key groups.
impl Db {
    /// Generations are counted modulo this number.
    pub const GENERATIONS: u8 = 128;

    /// Returns this sharded database with the patterns that it has after `changes` changes of its group.
    pub fn with_group(self, changes: u64, patterns: &[KeyPattern]) -> Db {
        debug_assert!(!self.is_unsharded());
        let index = || {
            let known = GROUPS.iter().find(|(_, group)| group.patterns() == patterns);
            known.map_or_else(|| GROUPS.push(KeyGroup::new(patterns)), |(index, _)| index)
        };
        let group = if patterns.is_empty() { 0 } else { index() as u64 + 1 };
        let generation = changes % u64::from(Self::GENERATIONS);
        Db(group << GROUP_SHIFT | generation << GENERATION_SHIFT | u64::from(self.code()))
    }

    /// Returns the database in which each key is in its hash slot, unless it is unsharded.
    pub const fn without_group(self) -> Db {
        Db(self.code() as u64)
    }

    /// Returns the database with patterns by which no request is admitted.
    pub const fn with_unknown_group(self) -> Db {
        Db(self.0 | UNKNOWN_GROUP << GROUP_SHIFT)
    }

    /// Returns how often the group has changed, modulo [`Self::GENERATIONS`].
    pub const fn generation(self) -> u8 {
        (self.0 >> GENERATION_SHIFT) as u8
    }

    /// Returns the patterns of the database's group, if it has any.
    #[inline]
    pub fn group(self) -> Option<&'static KeyGroup> {
        GROUPS.get(((self.0 >> GROUP_SHIFT) as usize).checked_sub(1)?)
    }

    /// Returns whether a key is in the database's group.
    #[inline]
    pub fn is_grouped(self, key: &[u8]) -> bool {
        self.group().is_some_and(|group| group.contains(key))
    }

    /// Returns the slot that has the database's group, or all its keys while it is unsharded.
    #[inline]
    pub fn own_slot(self) -> Slot {
        Slot::of_database(self.number()).expect("each database has a slot")
    }

    /// Returns whether two values have the same code and the same group.
    #[inline]
    pub const fn is_identical(self, other: Db) -> bool {
        self.0 == other.0
    }

    /// Returns whether both values give a key the same code and the same slot.
    pub fn places_alike(self, other: Db, key: &[u8]) -> bool {
        let is_known = |db: Db| db.0 >> GROUP_SHIFT != UNKNOWN_GROUP;
        self == other
            && is_known(self)
            && is_known(other)
            && (self.is_grouped(key) == other.is_grouped(key)
                || Slot::of_key(key) == self.own_slot())
    }

    /// Returns whether some patterns put a key into `slot`.
    pub(crate) fn may_place(self, key: &[u8], slot: Slot) -> bool {
        slot == self.own_slot() || !self.is_unsharded() && slot == Slot::of_key(key)
    }

    /// Returns whether a key that is stored in `slot` belongs into another slot.
    #[inline]
    pub fn is_misplaced(self, key: &[u8], slot: Slot) -> bool {
        if slot == self.own_slot() { self.slot_of(key) != slot } else { self.is_grouped(key) }
    }

    /// Returns the code and the generation, which is what nodes send each other.
    pub const fn to_wire(self) -> u16 {
        self.0 as u16
    }

    /// Reads the result of [`Self::to_wire`]. The receiver has to add the patterns of that generation.
    #[inline]
    pub fn from_wire(bits: u16) -> Option<Db> {
        Db::of_code(bits as u8).map(|_| Db(bits.into()))
    }
}

/// A [`Db`] with its group that threads share.
#[derive(Debug, Default)]
pub struct AtomicDb(AtomicU64);

impl AtomicDb {
    /// Creates a cell with this value.
    pub const fn new(db: Db) -> Self {
        Self(AtomicU64::new(db.0))
    }

    /// Returns the value.
    #[inline]
    pub fn load(&self) -> Db {
        Db(self.0.load(SeqCst))
    }

    /// Replaces the value.
    pub fn store(&self, db: Db) {
        self.0.store(db.0, SeqCst);
    }
}

impl PartialEq for Db {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.code() == other.code()
    }
}

impl Eq for Db {}

impl Ord for Db {
    fn cmp(&self, other: &Self) -> Ordering {
        self.code().cmp(&other.code())
    }
}

impl PartialOrd for Db {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Hash for Db {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.code().hash(state);
    }
}

/// Formats the database as clients name it.
impl fmt::Display for Db {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::{Member, NodeId, Ring, balance};

    use super::*;

    #[test]
    fn neighbouring_unsharded_databases_are_on_different_nodes_of_a_new_cluster() {
        let member = |name| Member { id: NodeId::new(&format!("{name}")).unwrap(), weight: 100 };
        for names in ["abcdefghijklmnop", "hgfedcba", "cfahdbge"] {
            let members: Vec<Member> = names.chars().map(member).collect();
            // Some nodes form the cluster, and up to eight the others join one by one.
            for founders in 1..=members.len() {
                let mut ring = Ring::new();
                for nodes in founders..=founders.max(8) {
                    ring = balance(&ring, &members[..nodes]);
                    let slots = Db::all().filter_map(Db::slot);
                    let owners: Vec<_> = slots.map(|slot| ring.owner(slot)).collect();
                    let differ = owners.windows(2).all(|pair| pair[0] != pair[1]);
                    assert!(differ || nodes == 1, "{founders} to {nodes} nodes: {owners:?}");
                }
            }
        }
    }

    #[test]
    fn each_unsharded_database_has_a_slot_of_its_own_for_all_keys() {
        let sharded = Db::new(3).unwrap();
        assert_eq!((sharded.slot(), sharded.slot_of(b"foo")), (None, Slot::of_key(b"foo")));
        let slots: std::collections::BTreeSet<_> =
            DbKind::Unsharded.databases().filter_map(Db::slot).collect();
        assert_eq!(slots.len(), usize::from(DATABASES));
        assert_eq!(Slot::all().filter(|slot| Db::is_unsharded_slot(*slot)).count(), slots.len());
        let db = Db::unsharded(3).unwrap();
        assert_eq!(db.slot_of(b"foo"), db.slot_of(b"bar"));
        assert_eq!((db.to_string(), Db::of_code(db.code())), ("3".to_owned(), Some(db)));
    }
}
