//! What the steps of a transaction across slots need of a context.

use annulet_resp::Error;
use annulet_store::{Entries, TransactionId};

use super::{Context, Cost};

impl<'a> Context<'a> {
    /// Returns the locked slots, in ascending order.
    pub fn slots(&mut self) -> &mut [Entries<'a>] {
        &mut self.locked
    }

    /// Applies the intents that an attempt has in the locked slots, and returns those of their payloads that are not empty. The changes
    /// cause no keyspace events, because those were collected [on trial](Self::on_trial).
    ///
    /// # Errors
    /// Only [`Error::NeedsOffload`], before anything has changed.
    pub fn apply_intents(&mut self, id: TransactionId) -> Result<Vec<Vec<u8>>, Error> {
        let mut bytes = 0;
        let mut is_slow = false;
        let mut spilled = Vec::new();
        for entries in &self.locked {
            if let Some(intent) = entries.ledger_record(id) {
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
