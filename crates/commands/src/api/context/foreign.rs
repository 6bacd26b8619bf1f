//! Lets a command read keys of slots that are not locked, from copies of their values.

use std::collections::BTreeMap;

use annulet_resp::Error;
use annulet_store::{ColdBox, Entries, OwnedEntries};

use super::{Context, OwnedValue};
use crate::api::expiry::Expiry;

/// The copy of a key of a slot that is not locked.
pub(crate) struct ForeignValue<'k> {
    pub(crate) key: &'k [u8],
    pub(crate) value: OwnedValue,
    pub(crate) expiry: Expiry,
    /// The number of members that the key has and `value` lacks.
    pub(crate) omitted_members: usize,
}

impl Context<'_> {
    /// Calls `run` with a context that has the slots of all `keys`. Each slot that is not locked is a temporary one, which contains only
    /// its part of `values`. Changes to a temporary slot are lost.
    ///
    /// `values` must have no key of a locked slot.
    pub(crate) fn with_foreign_values<'k, T>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        values: Vec<ForeignValue<'k>>,
        run: impl FnOnce(&mut Context<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut temporary = BTreeMap::new();
        for key in keys.chain(values.iter().map(|it| it.key)).filter(|key| !self.holds(key)) {
            let slot = self.db.slot_of(key);
            temporary.entry(slot).or_insert_with(|| self.locked[0].temporary(slot));
        }
        let partial = values.iter().filter(|it| it.omitted_members > 0);
        let omitted_members = partial.map(|it| (it.key, it.omitted_members)).collect();
        let locked = self.locked.iter_mut().map(Entries::reborrow);
        let mut all = Context {
            locked: locked.chain(temporary.values_mut().map(OwnedEntries::entries)).collect(),
            events: self.events.take().into(),
            load_state: self.load_state.take().into(),
            nested: ColdBox::default(),
            omitted_members: Some(&omitted_members),
            ..*self
        };
        all.locked.sort_unstable_by_key(Entries::slot);
        for ForeignValue { key, value, expiry, .. } in values {
            all.put_cloned(key, value, expiry);
        }
        let outcome = run(&mut all);
        (self.events, self.load_state) = (all.events, all.load_state);
        (self.hits, self.misses) = (all.hits, all.misses);
        outcome
    }

    /// Returns how many members the key has besides those that the command sees. This is 0 unless the key is a partial copy from
    /// another slot. A command adds it when it orders sets by their size, so that a partial copy does not change that order.
    pub(crate) fn omitted_members(&self, key: &[u8]) -> usize {
        self.omitted_members.and_then(|it| it.get(key)).copied().unwrap_or(0)
    }

    /// Checks the size of a result that is being built from or for another slot. Such a result needs memory for buffers. A command whose
    /// keys are all in locked slots has a [higher limit](Self::check_result).
    ///
    /// # Errors
    /// Fails if `bytes` exceeds the temporary memory of one command.
    pub(crate) fn check_foreign_result(&self, bytes: u64) -> Result<(), Error> {
        if self.omitted_members.is_none() || bytes <= self.temporary_bytes_max() {
            return self.check_result(bytes);
        }
        let text = "ERR the result is too large to be copied to another slot, and the command did not run. Give the keys one {hash tag}, or give the node more memory for buffers";
        Err(Error::other(text))
    }
}
