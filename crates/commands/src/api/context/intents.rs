//! What the steps of a transaction across slots need of a context.

use annulet_resp::Error;
use annulet_store::{Entries, TransactionId, Workspace};

use super::{CallMode, Context, Cost};
use crate::api::events::KeyEvent;
use crate::api::spec::Outcome;

/// Commands that run [on trial](Context::on_trial), and what they have done before they were rolled back.
#[derive(Default)]
pub struct Trial {
    /// The encoded effects in each locked slot, in ascending order of the slots.
    pub effects: Vec<Vec<u8>>,
    /// The keyspace events, in order.
    pub events: Vec<KeyEvent>,
    /// For a step of an interactive transaction, its workspace in each locked slot.
    pub workspaces: Vec<Workspace>,
    /// The keys whose drafts the commands see, without duplicates.
    pub keys: Vec<Vec<u8>>,
    /// How the commands use the workspaces.
    pub mode: CallMode,
    /// Whether there is only one command. It changes nothing if it has to run again.
    pub is_single: bool,
}

impl<'a> Context<'a> {
    /// Returns the locked slots, in ascending order.
    pub fn slots(&mut self) -> &mut [Entries<'a>] {
        &mut self.locked
    }

    /// Confines the next part of a transaction to the slot of `key`, at the time of that slot's workspace if it has one.
    pub(crate) fn enter_part(&mut self, key: &[u8]) -> Outcome {
        self.scope = Some(self.db.slot_of(key));
        if !self.nested()?.workspace_times.is_empty() {
            let index = self.index(key);
            self.now = self.nested()?.workspace_times[index];
        }
        Ok(())
    }

    /// Runs commands that are on trial in the workspaces of their transaction.
    pub(super) fn in_workspaces(
        &mut self,
        Trial { workspaces, keys, mode, is_single, .. }: &mut Trial,
        run: impl FnOnce(&mut Context<'_>) -> Outcome,
    ) -> Outcome {
        let writes = matches!(mode, CallMode::Write { .. });
        self.now = workspaces.iter().map(|it| it.now).fold(self.now, Ord::min);
        self.nested()?.workspace_times = workspaces.iter().map(|it| it.now).collect();
        for key in keys.iter().filter(|_| *mode != CallMode::Committed) {
            let index = self.index(key);
            workspaces[index].install(&mut self.locked[index], self.db, key, writes && *is_single);
        }
        let bytes_before: Vec<_> = self.locked.iter().map(Entries::entry_bytes).collect();
        // The coordinator could not tell a restriction from an error that its script may catch.
        let outcome =
            run(self).and_then(|()| self.nested()?.restriction.take().map_or(Ok(()), Err));
        for ((workspace, entries), before) in
            workspaces.iter_mut().zip(&mut self.locked).zip(bytes_before)
        {
            let grown_bytes = entries.entry_bytes().saturating_sub(before);
            workspace.save(entries, (writes && outcome.is_ok()).then_some(grown_bytes));
        }
        if *mode != CallMode::Read {
            (self.hits, self.misses) = (0, 0);
        }
        outcome
    }

    /// Applies the intents or the workspaces that an attempt has in the locked slots, and returns those of their payloads that are not empty. The changes
    /// cause no keyspace events, because those were collected [on trial](Self::on_trial).
    ///
    /// # Errors
    /// Only [`Error::NeedsOffload`], before anything has changed.
    pub fn apply_intents(&mut self, id: TransactionId) -> Result<Vec<Vec<u8>>, Error> {
        let mut bytes = 0;
        let mut is_slow = false;
        let mut spilled = Vec::new();
        for entries in &self.locked {
            if let Some(intent) = entries.intent(id) {
                bytes += intent.effects.len();
                is_slow |= intent.is_slow;
                spilled.append(&mut entries.spilled_for_effects(&intent.effects, u64::MAX).values);
            }
        }
        self.budget(if is_slow { Cost::Unknown } else { Cost::Bytes(bytes) })?;
        let _pins = self.pin(spilled)?;
        let payloads = self.locked.iter_mut().filter_map(|it| it.apply_intent(id, self.now));
        let payloads = payloads.filter(|payload| !payload.is_empty()).collect();
        self.discard_change_events();
        Ok(payloads)
    }
}
