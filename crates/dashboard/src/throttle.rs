//! Limits how many wrong passwords each client address may try.

use std::collections::BTreeMap;

use annulet_net::http::ClientNetwork;

/// The number of wrong passwords that an address may try at once.
pub(crate) const BURST_MAX: u64 = 10;
/// The time in which an address earns one more attempt.
pub(crate) const REFILL_MS: u64 = 5000;
/// The largest number of addresses that have a limit of their own. All further addresses share one limit.
pub(crate) const ADDRESSES_MAX: usize = 1024;

/// A token bucket for each address that has sent a wrong password recently.
#[derive(Default)]
pub(crate) struct PasswordThrottle {
    /// The boot time at which each bucket is full again. `None` is the shared bucket.
    full_at_ms: BTreeMap<Option<ClientNetwork>, u64>,
}

impl PasswordThrottle {
    /// Counts an attempt, and returns whether the client may learn its result.
    ///
    /// A throttled client is refused with the right password too. Otherwise each refusal would tell it that a guess was wrong.
    pub(crate) fn admit(
        &mut self,
        client: Option<ClientNetwork>,
        is_right: bool,
        now_ms: u64,
    ) -> bool {
        self.full_at_ms.retain(|_, at_ms| *at_ms > now_ms);
        let has_room = self.full_at_ms.len() < ADDRESSES_MAX;
        let bucket = client.filter(|_| has_room || self.full_at_ms.contains_key(&client));
        let full_at_ms = self.full_at_ms.get(&bucket).unwrap_or(&now_ms) + REFILL_MS;
        let is_admitted = full_at_ms <= now_ms + BURST_MAX * REFILL_MS;
        if is_admitted && !is_right {
            self.full_at_ms.insert(bucket, full_at_ms);
        }
        is_admitted
    }
}
