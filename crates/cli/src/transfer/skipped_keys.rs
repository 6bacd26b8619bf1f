//! The keys that an import or a restore has left out although annulet has their type. A later write would create them with a part of their value.

use std::collections::HashMap;

use crate::error::{CliError, CliResult};

/// The most memory for the names, in bytes.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// The memory of one name besides its bytes.
const NAME_BYTES: usize = 96;

/// A bounded set of keys.
#[derive(Clone, Default)]
pub(crate) struct SkippedKeys {
    /// For each name, one bit per database.
    databases: HashMap<Vec<u8>, u16>,
    bytes: usize,
}

impl SkippedKeys {
    /// Adds a key, unless the set is full.
    pub(crate) fn insert(&mut self, db: u8, key: Vec<u8>) {
        self.bytes = self.bytes.saturating_add(NAME_BYTES + key.len());
        if self.is_complete() {
            *self.databases.entry(key).or_default() |= 1 << db;
        }
    }

    /// Returns whether all inserted keys have fitted.
    fn is_complete(&self) -> bool {
        self.bytes <= BYTES_MAX
    }

    /// Fails if some inserted keys have not fitted.
    pub(crate) fn check_complete(&self) -> CliResult {
        let text = "too many keys are skipped to recognize later writes to them, so nothing was changed; delete them at the source";
        if self.is_complete() { Ok(()) } else { Err(CliError::Failed(text.to_owned())) }
    }

    /// Returns whether any database has a skipped key of this name.
    pub(crate) fn has_name(&self, key: &[u8]) -> bool {
        self.databases.get(key).is_some_and(|bits| *bits != 0)
    }

    pub(crate) fn contains(&self, db: u8, key: &[u8]) -> bool {
        self.databases.get(key).is_some_and(|bits| bits & (1 << db) != 0)
    }

    pub(crate) fn remove(&mut self, db: u8, key: &[u8]) {
        if let Some(bits) = self.databases.get_mut(key) {
            *bits &= !(1 << db);
        }
    }

    /// Removes the keys of one database, or of all.
    pub(crate) fn flush(&mut self, db: Option<u8>) {
        self.databases.values_mut().for_each(|bits| *bits &= db.map_or(0, |db| !(1 << db)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_set_keeps_no_more_names_and_says_so() {
        let mut keys = SkippedKeys::default();
        keys.insert(15, b"a".to_vec());
        assert!(keys.is_complete() && keys.contains(15, b"a") && !keys.contains(0, b"a"));
        keys.insert(0, vec![0; BYTES_MAX]);
        assert!(!keys.is_complete() && keys.databases.len() == 1);
    }
}
