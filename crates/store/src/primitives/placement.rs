//! Where the keys of all databases belong in one configuration of the cluster.

use annulet_ring::{DATABASES, ShardedDatabases, Slot};

use crate::primitives::{Db, DbKind};

/// A switch of one database: to its other mode, or to other patterns. A *moving key* is one whose code or slot changes.
#[derive(Clone, Copy, Debug)]
pub struct Relocation {
    /// The database as clients have it until the switch is committed.
    pub from: Db,
    /// The database after the commit.
    pub to: Db,
}

impl Relocation {
    /// Returns whether all keys move, because the database changes its mode.
    pub fn changes_mode(self) -> bool {
        self.from != self.to
    }

    /// Returns whether a key is a moving key.
    pub fn moves(self, key: &[u8]) -> bool {
        !self.from.places_alike(self.to, key)
    }

    /// Returns whether a key of `db` that is stored in `slot` is a moving key, and not its copy.
    pub fn takes(self, db: Db, key: &[u8], slot: Slot) -> bool {
        db == self.from && self.moves(key) && !self.from.is_misplaced(key, slot)
    }

    /// Returns the slot of all moving keys, if they are in one.
    pub fn source_slot(self) -> Option<Slot> {
        let [old, new] =
            [self.from, self.to].map(|db| db.group().map_or(&[][..], |it| it.patterns()));
        let only_removes = !self.changes_mode() && new.iter().all(|it| old.contains(it));
        (self.from.is_unsharded() || only_removes).then(|| self.from.own_slot())
    }
}

/// How a switch restricts the requests for its moving keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SwitchRestriction {
    /// The requests run.
    None,
    /// The nodes of the clients hold new requests back.
    Paused,
    /// The owners admit no request.
    Closed,
}

/// The modes and the groups of all databases.
#[derive(Clone, Copy, Debug)]
pub struct Placement {
    /// The databases whose keys are spread over all slots.
    pub sharded: ShardedDatabases,
    /// The sharded form of each database, with its group.
    pub groups: [Db; DATABASES as usize],
    /// The switch that is under way, if any.
    pub switch: Option<(Relocation, SwitchRestriction)>,
}

impl Placement {
    /// Returns the placement of a cluster without groups.
    pub const fn new(sharded: ShardedDatabases) -> Self {
        let mut groups = [DbKind::Sharded.first(); DATABASES as usize];
        let mut number = 0;
        while let Some(db) = Db::new(number) {
            groups[number as usize] = db;
            number += 1;
        }
        Self { sharded, groups, switch: None }
    }

    /// Returns the database that the number of `db` means.
    pub fn select(&self, db: Db) -> Db {
        let sharded = self.groups[usize::from(db.number())];
        if self.sharded.contains(db.number()) { sharded } else { sharded.in_other_mode() }
    }

    /// Returns the switch if it restricts requests at least as much as `restriction`.
    pub fn restricted(&self, restriction: SwitchRestriction) -> Option<Relocation> {
        self.switch.filter(|(_, it)| *it >= restriction).map(|(relocation, _)| relocation)
    }
}
