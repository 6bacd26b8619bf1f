//! Reports the keys of a command to the [`KeySampler`](annulet_store::KeySampler).

use annulet_catalogue::Flags;
use annulet_resp::Args;
use annulet_store::{Entries, KeyUse};

use super::Context;
use crate::api::spec::Spec;

impl<'c> Context<'c> {
    /// Reports the sampled keys of a command that has just run. A script or a transaction reports each of its commands instead.
    #[inline(always)]
    pub fn report_sampled_keys(&self, spec: &Spec, args: Args<'_>) {
        // The common case has one slot, and needs no loop.
        if !matches!(&self.locked[..], [only] if !only.has_sampled_key()) {
            self.report_keys(spec, args);
        }
    }

    #[cold]
    #[inline(never)]
    fn report_keys(&self, spec: &Spec, args: Args<'_>) {
        // A command of a transaction uses only one of its slots, of which there may be thousands.
        let scope =
            self.scope.and_then(|slot| self.locked.binary_search_by_key(&slot, Entries::slot).ok());
        let used = scope.map_or(&self.locked[..], |index| &self.locked[index..=index]);
        if spec.runs_other_commands() || !used.iter().any(Entries::has_sampled_key) {
            return;
        }
        let usage = match spec.is_write() {
            true if spec.flags.contains(Flags::DELETE) => KeyUse::Removal,
            true => KeyUse::Write,
            false => KeyUse::Read,
        };
        for key in spec.keys.positions(args).map(|position| args.at(position)) {
            if let Some(entries) = self.entries_of(key).filter(|it| it.has_sampled_key()) {
                entries.report_sampled(self.now, self.db, key, usage);
            }
        }
        used.iter().for_each(Entries::clear_sampled_key);
    }

    /// Returns whether one of the command's keys exists. This does not count as an access.
    pub fn has_key(&self, key: &[u8]) -> bool {
        self.entries_of(key).is_some_and(|it| it.contains(self.now, self.db, key))
    }

    fn entries_of(&self, key: &[u8]) -> Option<&Entries<'c>> {
        match &self.locked[..] {
            [only] => Some(only),
            many => many.get(many.binary_search_by_key(&self.db.slot_of(key), Entries::slot).ok()?),
        }
    }
}
