//! Objects whose histories are checked against a sequential model: a key of some type, or several keys.
//!
//! The clients use hashes, sets, sorted sets, lists, streams, queues with BLPOP, locks with `SET NX`, and transfers by MULTI and by Lua. Some
//! objects have their keys in several slots, and the history of such an object has to be linearizable as a whole.
//!
//! The commands of a pipeline have to take effect in their order. After `-INDETERMINATE` or a broken connection, a command may run at any
//! later time, or never. After `-TRYAGAIN`, `-CLUSTERDOWN` or `-MOVED`, it must not run.

mod command;
mod history;
mod model;

use std::fmt;

use annulet_ring::Slot;

#[cfg(test)]
pub(crate) use command::Atomicity;
pub(crate) use command::{Command, ListEnd};
pub(crate) use history::{Completion, ObjectHistory, Operation};
pub(crate) use model::ObjectState;

/// Number of fields of a hash, of possible members of a set or sorted set, and of accounts of a bank.
pub(crate) const MEMBERS: u8 = 3;
/// Number of objects of each kind in sharded databases, and also in unsharded ones.
const OBJECTS_PER_KIND: u8 = 3;
/// Number of objects whose keys are in several slots.
const SPREAD_OBJECTS: u8 = 20;

/// The database whose mode is switched in some runs.
pub(crate) const SWITCHED_DATABASE: u8 = 15;

/// The type of an object, and how clients use it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectKind {
    /// A string that is set and read.
    Register,
    /// A string that is set with `SET NX`, and deleted by its holder.
    Lock,
    Hash,
    Set,
    SortedSet,
    List,
    /// A list with blocking pops.
    Queue,
    Stream,
    /// Several balances, between which transactions and scripts transfer amounts. Their sum is always 0.
    Bank,
    /// Several numbers in different slots. Commands use all of them, some of them, or one.
    Spread,
    /// Several lists in different slots, with pops that wait for all of them, and moves between them.
    SpreadQueue,
}

impl ObjectKind {
    const ALL: [Self; 9] = [
        Self::Register,
        Self::Lock,
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::List,
        Self::Queue,
        Self::Stream,
        Self::Bank,
    ];

    fn is_spread(self) -> bool {
        matches!(self, Self::Spread | Self::SpreadQueue)
    }
}

/// One object. All its keys are in one slot, unless it is [spread](ObjectKind::is_spread).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object {
    pub(crate) kind: ObjectKind,
    /// The sharded database 0, one of the unsharded databases 1 to 3, or [`SWITCHED_DATABASE`].
    pub(crate) database: u8,
    /// Distinguishes objects of one kind.
    pub(crate) number: u8,
}

impl Object {
    /// Returns the objects in the databases that keep their modes.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for kind in ObjectKind::ALL {
            for number in 0..OBJECTS_PER_KIND {
                all.extend([0, 1 + number].map(|database| Self { kind, database, number }));
            }
        }
        all.extend((0..SPREAD_OBJECTS).map(|number| Self {
            kind: if number % 4 == 3 { ObjectKind::SpreadQueue } else { ObjectKind::Spread },
            database: 0,
            number,
        }));
        all
    }

    /// Returns the objects in [`SWITCHED_DATABASE`].
    pub(crate) fn switched() -> Vec<Self> {
        let kinds = [
            ObjectKind::Register,
            ObjectKind::Lock,
            ObjectKind::Queue,
            ObjectKind::Bank,
            ObjectKind::Spread,
            ObjectKind::SpreadQueue,
        ];
        kinds.map(|kind| Self { kind, database: SWITCHED_DATABASE, number: 0 }).to_vec()
    }

    /// Whether the mode of the object's database changes.
    pub(crate) fn is_switched(self) -> bool {
        self.database == SWITCHED_DATABASE
    }

    fn may_be_sharded(self) -> bool {
        self.database == 0 || self.is_switched()
    }

    /// Whether the key is a hash tag. Such a key is in no group, and stays in its slot while others move.
    fn has_hash_tag(self) -> bool {
        if self.is_switched() {
            self.kind == ObjectKind::Bank
        } else {
            self.database == 0 && !self.kind.is_spread()
        }
    }

    /// Returns the object's key, or the prefix of its keys.
    pub(crate) fn key(self) -> String {
        let name = format!("{:?}:{}", self.kind, self.number);
        if self.has_hash_tag() { format!("{{{name}}}") } else { name }
    }

    /// Returns the slots of the object's keys for each mode that its database may have.
    pub(crate) fn slots(self) -> Vec<Slot> {
        let keys = match self.kind.is_spread() {
            true => Vec::from_iter((0..MEMBERS).map(|member| format!("{}:{member}", self.key()))),
            false => Vec::from_iter(self.may_be_sharded().then(|| self.key())),
        };
        let sharded = keys.iter().map(|key| Slot::of_key(key.as_bytes()));
        let unsharded = Slot::of_database(self.database).filter(|_| self.database != 0);
        sharded.chain(unsharded).collect()
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slots: Vec<String> = self.slots().iter().map(Slot::to_string).collect();
        write!(f, "{} (database {}, slot {})", self.key(), self.database, slots.join(" or "))
    }
}
