//! Objects whose histories are checked against a sequential model: a key of some type, or keys with one hash tag.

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
}

/// One object. All its keys are in one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Object {
    pub(crate) kind: ObjectKind,
    /// Whether the object is in an unsharded database.
    pub(crate) is_unsharded: bool,
    /// Distinguishes objects of one kind.
    pub(crate) number: u8,
}

impl Object {
    /// Returns all objects of a run.
    pub(crate) fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for kind in ObjectKind::ALL {
            for number in 0..OBJECTS_PER_KIND {
                all.extend([false, true].map(|is_unsharded| Self { kind, is_unsharded, number }));
            }
        }
        all
    }

    /// Returns the number of the object's database: 0 for a sharded object, and 1 to 3 for an unsharded one.
    pub(crate) fn database(self) -> u8 {
        if self.is_unsharded { 1 + self.number } else { 0 }
    }

    /// Returns the object's key, or the prefix of its keys. Only in a sharded database is it a hash tag.
    pub(crate) fn key(self) -> String {
        let Self { kind, is_unsharded, number } = self;
        if is_unsharded { format!("{kind:?}:{number}") } else { format!("{{{kind:?}:{number}}}") }
    }

    /// Returns the slot of the object's keys.
    pub(crate) fn slot(self) -> Slot {
        let database = Slot::of_database(self.database()).filter(|_| self.is_unsharded);
        database.unwrap_or_else(|| Slot::of_key(self.key().as_bytes()))
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (database {}, slot {})", self.key(), self.database(), self.slot())
    }
}
