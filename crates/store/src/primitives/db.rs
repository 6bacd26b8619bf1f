//! Logical databases, and the slots in which their keys are.

use std::fmt;

pub use annulet_ring::DATABASES;
use annulet_ring::{ShardedDatabases, Slot};

/// Number of databases of both kinds together.
pub(crate) const ALL_DATABASES: u8 = 2 * DATABASES;

/// A logical database, as SELECT chooses it. There are two kinds:
///
/// - the keys of a *sharded* one are hashed into all slots, and so lie on all nodes;
/// - an *unsharded* one lies in one slot, and so on one node, whatever its keys are.
///
/// The store can hold each number in both kinds, with separate keys. The cluster's [`ShardedDatabases`] say which of the two a client
/// [selects](Self::select).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Db(u8);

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
        (self.first().0..self.first().0 + DATABASES).map(Db)
    }

    /// Returns database 0 of this kind.
    pub const fn first(self) -> Db {
        Db(self as u8 * DATABASES)
    }
}

impl Db {
    /// Returns the sharded database of that number, if there is one.
    pub const fn new(number: u8) -> Option<Db> {
        if number < DATABASES { Some(Db(number)) } else { None }
    }

    /// Returns the unsharded database of that number, if there is one.
    pub const fn unsharded(number: u8) -> Option<Db> {
        if number < DATABASES { Some(Db(DATABASES + number)) } else { None }
    }

    /// Returns the database that this number means in a cluster with these `sharded` databases, if there is one.
    pub const fn select(number: u8, sharded: ShardedDatabases) -> Option<Db> {
        if sharded.contains(number) { Db::new(number) } else { Db::unsharded(number) }
    }

    /// Returns the database with the same number and the other kind.
    pub const fn in_other_mode(self) -> Db {
        Db((self.0 + DATABASES) % ALL_DATABASES)
    }

    /// Returns whether all keys of the database are in a single slot.
    pub const fn is_unsharded(self) -> bool {
        self.0 >= DATABASES
    }

    /// Returns whether the database is sharded or unsharded.
    pub const fn kind(self) -> DbKind {
        if self.is_unsharded() { DbKind::Unsharded } else { DbKind::Sharded }
    }

    /// Returns the number that clients use in SELECT.
    pub const fn number(self) -> u8 {
        self.0 % DATABASES
    }

    /// Returns a number that is unique among both kinds. Entries and messages between nodes use it.
    pub const fn code(self) -> u8 {
        self.0
    }

    /// Returns the database with this code, if there is one.
    #[inline]
    pub const fn of_code(code: u8) -> Option<Db> {
        if code < ALL_DATABASES { Some(Db(code)) } else { None }
    }

    pub(crate) const fn index(self) -> usize {
        self.0 as usize
    }

    /// Returns the slot of a key.
    #[inline]
    pub fn slot_of(self, key: &[u8]) -> Slot {
        self.slot().unwrap_or_else(|| Slot::of_key(key))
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
        (0..ALL_DATABASES).map(Db)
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
