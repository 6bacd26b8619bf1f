//! Which databases are sharded, and the slots in which the unsharded ones lie.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{SLOT_COUNT, Slot};

/// How many logical databases there are. `SELECT` takes `0..DATABASES`.
pub const DATABASES: u8 = 16;

/// The slots of the unsharded databases, by number, out of 16384. They were found by a search, so that the planner
/// gives neighbouring numbers to different nodes in a new cluster; a test in `store/src/primitives/db.rs` checks that.
const UNSHARDED_SLOTS: [u16; DATABASES as usize] = [
    512, 13728, 8160, 11936, 1952, 15904, 7008, 11680, 1632, 15200, 4640, 10272, 5344, 13984, 3232,
    8992,
];

impl Slot {
    /// Returns the slot of the unsharded database with this number, if there is one.
    #[inline]
    pub fn of_database(number: u8) -> Option<Self> {
        // Above 1 only in simulations with fewer slots.
        const SCALE: u16 = (16384 / SLOT_COUNT) as u16;
        Self::new(UNSHARDED_SLOTS.get(usize::from(number))? / SCALE)
    }

    /// Returns the number of the database that lies in this slot while it is unsharded, if there is one.
    pub fn database(self) -> Option<u8> {
        (0..DATABASES).find(|&number| Self::of_database(number) == Some(self))
    }
}

/// The set of databases whose keys are spread over all slots. Every other database is *unsharded*: it lies in
/// [one slot](Slot::of_database).
///
/// The text form is `all`, `none`, or numbers with commas, such as `0,2`. By default only database 0 is sharded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ShardedDatabases(u16);

/// The error for a text that names no [`ShardedDatabases`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected all, none, or database numbers from 0 to 15 with commas, as in 0,2")]
pub struct ParseDatabasesError;

impl ShardedDatabases {
    /// Every database is sharded.
    pub const ALL: Self = Self(u16::MAX);
    /// Only database 0 is sharded.
    pub const DEFAULT: Self = Self(1);
    /// No database is sharded.
    pub const NONE: Self = Self(0);

    /// Returns whether the database with this number is sharded.
    #[inline]
    pub const fn contains(self, number: u8) -> bool {
        number < DATABASES && self.0 >> number & 1 == 1
    }

    /// Returns the set with a new mode for one database. A number that no database has changes nothing.
    #[must_use]
    pub const fn with(self, number: u8, is_sharded: bool) -> Self {
        let bit = if number < DATABASES { 1 << number } else { 0 };
        Self(if is_sharded { self.0 | bit } else { self.0 & !bit })
    }

    /// Returns the set as a bit mask, in which database 0 has the lowest bit.
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Returns the set that has this [bit mask](Self::bits).
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }
}

impl Default for ShardedDatabases {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl fmt::Display for ShardedDatabases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::ALL => f.write_str("all"),
            Self::NONE => f.write_str("none"),
            _ => {
                let numbers = (0..DATABASES).filter(|number| self.contains(*number));
                f.write_str(&numbers.map(|it| it.to_string()).collect::<Vec<_>>().join(","))
            }
        }
    }
}

impl FromStr for ShardedDatabases {
    type Err = ParseDatabasesError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "all" => Ok(Self::ALL),
            "none" => Ok(Self::NONE),
            _ => text.split(',').try_fold(Self::NONE, |set, word| match word.trim().parse() {
                Ok(number @ ..DATABASES) => Ok(set.with(number, true)),
                Ok(_) | Err(_) => Err(ParseDatabasesError),
            }),
        }
    }
}

impl From<ShardedDatabases> for String {
    fn from(databases: ShardedDatabases) -> Self {
        databases.to_string()
    }
}

impl TryFrom<String> for ShardedDatabases {
    type Error = ParseDatabasesError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_set_of_databases_is_read_as_it_is_written() {
        for set in (0..=u16::MAX).step_by(257).map(ShardedDatabases::from_bits) {
            assert_eq!(set.to_string().parse(), Ok(set));
        }
        assert_eq!("15, 0".parse(), Ok(ShardedDatabases::default().with(15, true)));
        for wrong in ["", "16", "0,", "-1", "0-3", "all,1"] {
            assert_eq!(wrong.parse::<ShardedDatabases>(), Err(ParseDatabasesError), "{wrong}");
        }
    }
}
