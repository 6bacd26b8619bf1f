//! The option `--db`: which databases are copied, and which numbers they get in annulet.

use std::collections::BTreeMap;
use std::str::FromStr;

use annulet_commands::{Flags, find};
use annulet_store::DATABASES;

/// Why a database above 15 is not copied.
pub(crate) const NO_SUCH_DATABASE: &str =
    "annulet has databases 0 to 15 (--db can renumber others)";

/// The databases that are copied. The default is all databases, with their own numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DatabaseMap {
    /// The number in annulet by the number at the source. No two databases get the same number.
    chosen: Option<BTreeMap<u64, u8>>,
}

/// What an import does with a write of its source.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum WriteAction {
    /// Runs the write in this database of annulet.
    Run(u8),
    /// Ignores the write, which changes no chosen database.
    Ignore,
    /// Reports that the write is for a database above 15.
    Unsupported,
}

impl DatabaseMap {
    /// Chooses databases, which keep their numbers. Leaves out numbers above 15.
    pub(crate) fn of(numbers: impl IntoIterator<Item = u64>) -> Self {
        let pairs = numbers.into_iter().filter_map(|number| Some((number, valid(number)?)));
        Self { chosen: Some(pairs.collect()) }
    }

    /// Reads a list such as `0,3`, which must not renumber.
    pub(crate) fn parse_numbers(text: &str) -> Result<Self, String> {
        match text.contains(':') {
            true => Err("a backup keeps the numbers; renumber with `annulet restore`".to_owned()),
            false => text.parse(),
        }
    }

    /// Returns whether all databases are copied, because none were chosen.
    pub(crate) fn is_all(&self) -> bool {
        self.chosen.is_none()
    }

    /// Returns the number at the source and the number in annulet of each database that is copied.
    pub(crate) fn pairs(&self) -> Vec<(u64, u8)> {
        match &self.chosen {
            Some(chosen) => chosen.iter().map(|(source, target)| (*source, *target)).collect(),
            None => (0..DATABASES).map(|db| (db.into(), db)).collect(),
        }
    }

    /// Returns the pairs of an export, whose source is annulet.
    pub(crate) fn annulet_pairs(&self) -> Result<Vec<(u8, u8)>, &'static str> {
        let pairs = self.pairs().into_iter().map(|(source, target)| Some((valid(source)?, target)));
        pairs.collect::<Option<_>>().ok_or("annulet has databases 0 to 15")
    }

    /// Returns the numbers in annulet of the databases that are copied.
    pub(crate) fn targets(&self) -> Vec<u8> {
        self.pairs().into_iter().map(|(_, target)| target).collect()
    }

    /// Returns the number in annulet for a database of the source, if that database is copied.
    pub(crate) fn target(&self, source: u64) -> Option<u8> {
        self.chosen.as_ref().map_or(valid(source), |chosen| chosen.get(&source).copied())
    }

    /// Returns whether the user has left out a database of the source.
    pub(crate) fn excludes(&self, source: u64) -> bool {
        !self.is_all() && self.target(source).is_none()
    }

    /// Decides what to do with a write that has succeeded in the source's database `selected`, and renumbers the databases in its
    /// arguments. The caller handles FLUSHALL and FUNCTION, which belong to no database.
    ///
    /// # Errors
    /// The reason, if the effect on the chosen databases cannot be reproduced.
    pub(crate) fn translate(
        &self,
        selected: u64,
        words: &mut Vec<Vec<u8>>,
    ) -> Result<WriteAction, String> {
        let action = match self.target(selected) {
            Some(db) => WriteAction::Run(db),
            None if self.is_all() => WriteAction::Unsupported,
            None => WriteAction::Ignore,
        };
        let name = words.first().map(|name| name.to_ascii_uppercase()).unwrap_or_default();
        let has = |flags| find(&name).is_some_and(|spec| spec.flags.contains(flags));
        let is_move = has(Flags::MOVES_TO_DATABASE);
        let positions = match &*name {
            b"SWAPDB" => {
                let both = [number_at(words, 1)?, number_at(words, 2)?];
                return match both.iter().all(|db| self.target(*db).is_none()) {
                    true => Ok(WriteAction::Ignore),
                    false => Err("annulet has no SWAPDB; change the application first".to_owned()),
                };
            }
            b"EVAL" | b"EVALSHA" if !self.is_all() => {
                return Err("the source replicates whole scripts, which may select any database; import without --db".to_owned());
            }
            _ if is_move => vec![2],
            _ if has(Flags::COPIES_TO_DATABASE) => {
                (4..words.len()).filter(|at| words[at - 1].eq_ignore_ascii_case(b"DB")).collect()
            }
            _ => Vec::new(),
        };
        // If COPY has several DB options, the last one counts.
        let Some(last) = positions.last() else { return Ok(action) };
        let destination = number_at(words, *last)?;
        match (self.target(selected), self.target(destination)) {
            (Some(_), Some(db)) => {
                positions.into_iter().for_each(|at| words[at] = db.to_string().into_bytes());
            }
            (Some(_), None) if self.is_all() => return Err(NO_SUCH_DATABASE.to_owned()),
            (Some(_), None) if is_move => *words = vec![b"DEL".to_vec(), words.swap_remove(1)],
            (Some(_), None) => return Ok(WriteAction::Ignore),
            (None, Some(_)) => {
                return Err(format!(
                    "it brings a key to database {destination} from database {selected}, which is not imported; name both in --db"
                ));
            }
            (None, None) => {}
        }
        Ok(action)
    }
}

impl FromStr for DatabaseMap {
    type Err = String;

    /// Reads a list such as `0:1,3`.
    fn from_str(text: &str) -> Result<Self, String> {
        let number = |word: &str| {
            word.trim().parse::<u64>().map_err(|_| "expected numbers with commas, as in 0,3")
        };
        let mut chosen = BTreeMap::new();
        for item in text.split(',') {
            let (source, target) = item.split_once(':').unwrap_or((item, item));
            let source = number(source)?;
            let target = valid(number(target)?).ok_or("annulet has databases 0 to 15")?;
            if chosen.contains_key(&source) {
                return Err(format!("database {source} is named twice"));
            }
            if let Some((other, _)) = chosen.iter().find(|(_, taken)| **taken == target) {
                return Err(format!(
                    "databases {other} and {source} would both become database {target}; give each its own number"
                ));
            }
            chosen.insert(source, target);
        }
        Ok(Self { chosen: Some(chosen) })
    }
}

fn valid(number: u64) -> Option<u8> {
    u8::try_from(number).ok().filter(|db| *db < DATABASES)
}

/// Returns the argument of a command that is the number of a database.
pub(crate) fn number_at(words: &[Vec<u8>], position: usize) -> Result<u64, &'static str> {
    let number = words.get(position).and_then(|word| str::from_utf8(word).ok()?.parse().ok());
    number.ok_or("its database is not a number")
}

/// Returns numbers of databases in the form that `--db` takes, such as `0,3`.
pub(crate) fn list(numbers: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(numbers.into_iter().map(|number| number.to_string())).join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(map: &DatabaseMap, selected: u64, line: &str) -> String {
        let mut words = Vec::from_iter(line.split(' ').map(|word| word.as_bytes().to_vec()));
        match map.translate(selected, &mut words) {
            Ok(WriteAction::Run(db)) => format!("{db}: {}", words.join(&b' ').escape_ascii()),
            Ok(action) => format!("{action:?}"),
            Err(_) => "refused".to_owned(),
        }
    }

    #[test]
    fn each_database_gets_its_own_valid_number() {
        let map: DatabaseMap = "0:1,1:0,3,17:2".parse().unwrap();
        assert_eq!(map.pairs(), [(0, 1), (1, 0), (3, 3), (17, 2)]);
        for wrong in ["", "16", "0:16", "0,", "0:1,1", "0:1,0:2", "0:1:2", "-1"] {
            assert!(wrong.parse::<DatabaseMap>().is_err(), "{wrong}");
        }
        assert!(DatabaseMap::parse_numbers("0:1").is_err());
    }

    #[test]
    fn writes_change_only_the_chosen_databases() {
        let map = "0:1,17:0".parse().unwrap();
        for (selected, line, expected) in [
            (0, "SET k 17", "1: SET k 17"),
            (1, "FLUSHDB", "Ignore"),
            (0, "move k 17", "1: move k 0"),
            (0, "MOVE k 1", "1: DEL k"),
            (1, "MOVE k 0", "refused"),
            (1, "MOVE k 2", "Ignore"),
            (0, "COPY db db db 20 REPLACE DB 17", "1: COPY db db db 0 REPLACE DB 0"),
            (0, "COPY k db REPLACE", "1: COPY k db REPLACE"),
            (0, "COPY a b DB 1", "Ignore"),
            (1, "COPY a b DB 0", "refused"),
            (0, "SWAPDB 1 2", "Ignore"),
            (1, "SWAPDB 2 17", "refused"),
            (1, "EVAL script 0", "refused"),
            (0, "MOVE", "refused"),
        ] {
            assert_eq!(translated(&map, selected, line), expected, "{line}");
        }
    }

    #[test]
    fn no_key_moves_unnoticed_from_or_to_a_database_above_15() {
        let all = DatabaseMap::default();
        assert_eq!(translated(&all, 16, "SET k v"), "Unsupported");
        assert_eq!(translated(&all, 16, "MOVE k 0"), "refused");
        assert_eq!(translated(&all, 0, "MOVE k 16"), "refused");
    }
}
