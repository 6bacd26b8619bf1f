//! Lets a command read keys of slots that are not locked, from copies of their values.

use std::collections::BTreeMap;

use annulet_store::{ColdBox, Entries, OwnedEntries};

use super::{Context, OwnedValue};
use crate::api::expiry::Expiry;
use crate::api::spec::Outcome;

impl Context<'_> {
    /// Calls `run` with a context that has the slots of all `keys`. Each slot that is not locked is a temporary one, which contains only
    /// its part of `values`. Changes to a temporary slot are lost.
    ///
    /// `values` must have no key of a locked slot.
    pub(crate) fn with_foreign_values<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
        values: Vec<(&'k [u8], OwnedValue, Expiry)>,
        run: impl FnOnce(&mut Context<'_>) -> Outcome,
    ) -> Outcome {
        let mut temporary = BTreeMap::new();
        for key in keys.chain(values.iter().map(|(key, ..)| *key)).filter(|key| !self.holds(key)) {
            let slot = self.db.slot_of(key);
            temporary.entry(slot).or_insert_with(|| self.locked[0].temporary(slot));
        }
        let locked = self.locked.iter_mut().map(Entries::reborrow);
        let mut all = Context {
            locked: locked.chain(temporary.values_mut().map(OwnedEntries::entries)).collect(),
            events: self.events.take().into(),
            load_state: self.load_state.take().into(),
            nested: ColdBox::default(),
            ..*self
        };
        all.locked.sort_unstable_by_key(Entries::slot);
        for (key, value, expiry) in values {
            all.put_cloned(key, value, expiry);
        }
        let outcome = run(&mut all);
        (self.events, self.load_state) = (all.events, all.load_state);
        (self.hits, self.misses) = (all.hits, all.misses);
        outcome
    }

    /// Says that the lookups of the running command so far are neither hits nor misses, and cause no events.
    pub(crate) fn discard_lookups(&mut self) {
        (self.hits, self.misses) = (0, 0);
        self.discard_miss_events();
    }
}
