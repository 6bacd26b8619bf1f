//! The state of CLIENT PAUSE on a node, and as a cluster setting (docs/internals/client-features.md).

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use annulet_commands::ClientPause;
use annulet_net::clock;
use tokio::sync::watch;

use super::Clients;

/// The pause of the cluster, as the NameNode stores it.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct StoredPause {
    /// The number of CLIENT UNPAUSE so far. Pauses with the same number add up, also if one has overwritten the other.
    pub(crate) unpauses: u64,
    pub(crate) pause: ClientPause,
}

impl StoredPause {
    /// Parses the value of the setting. An invalid one is no pause. The pause lasts no longer than it was meant to, even if the clock of
    /// the node that has stored it was ahead. If the value `is_fresh`, the pause lasts no shorter either, even if this node's clock is ahead.
    pub(crate) fn decode(text: &str, is_fresh: bool) -> Self {
        let mut numbers = text.split(' ').map(|word| word.parse().unwrap_or(0));
        let [unpauses, until_ms, reads, duration_ms] =
            std::array::from_fn(|_| numbers.next().unwrap_or(0));
        let from_now_ms = clock::unix_millis().saturating_add(duration_ms);
        let until_ms = if is_fresh { from_now_ms } else { until_ms.min(from_now_ms) };
        Self { unpauses, pause: ClientPause { until_ms, includes_reads: reads > 0 } }
    }

    /// Returns the value of the setting.
    pub(crate) fn encode(self) -> String {
        let ClientPause { until_ms, includes_reads } = self.pause;
        let duration_ms = until_ms.saturating_sub(clock::unix_millis());
        format!("{} {until_ms} {} {duration_ms}", self.unpauses, u8::from(includes_reads))
    }
}

/// Returns the later end and the stricter mode of two pauses, or `new` if `old` has ended.
pub(crate) fn extended(old: ClientPause, new: ClientPause) -> ClientPause {
    if old.until_ms <= clock::unix_millis() {
        return new;
    }
    ClientPause {
        until_ms: old.until_ms.max(new.until_ms),
        includes_reads: old.includes_reads || new.includes_reads,
    }
}

/// The pause that holds for the clients of one node.
#[derive(Debug, Default)]
pub(crate) struct PauseState {
    pub(crate) current: watch::Sender<ClientPause>,
    /// A copy of the end in `current`, which is read without a lock.
    until_ms: AtomicU64,
    /// The end in `current` on the boot clock, which is never set back.
    until_boot_ms: AtomicU64,
    /// Rises after each change, and when a database is paused for a switch of its mode.
    generation: AtomicU32,
    /// The last [`StoredPause::unpauses`] that was applied.
    unpauses: AtomicU64,
}

impl PauseState {
    /// Returns whether there is a pause at `now_ms`, in milliseconds since the epoch.
    #[inline]
    pub(crate) fn is_on(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms.load(SeqCst)
    }

    /// Returns the number of changes.
    #[inline]
    pub(crate) fn generation(&self) -> u32 {
        self.generation.load(SeqCst)
    }

    /// Returns whether the writes that began before the pause have ended, or there is no pause.
    pub(crate) fn is_confirmed(&self, clients: &Clients) -> bool {
        !self.is_on(clock::unix_millis()) || clients.find_unconfirmed(self.generation()).is_none()
    }

    /// Applies a new value of the cluster setting. The value `is_fresh` if it was stored a moment ago.
    pub(crate) fn apply_stored(&self, text: &str, is_fresh: bool, clients: &Clients) {
        let StoredPause { unpauses, pause } = StoredPause::decode(text, is_fresh);
        let has_ended = self.unpauses.swap(unpauses, SeqCst) != unpauses;
        self.change(clients, |old| if has_ended { pause } else { extended(old, pause) });
    }

    /// Ends a pause that has had its time, and goes on only because the wall clock was set back.
    pub(crate) fn end_if_overdue(&self, clients: &Clients) {
        let is_overdue = || clock::boot_millis() > self.until_boot_ms.load(SeqCst);
        if self.is_on(clock::unix_millis()) && is_overdue() {
            // Checked again under the lock of `current`, since a new pause may have begun.
            self.change(clients, |old| if is_overdue() { ClientPause::default() } else { old });
        }
    }

    /// Changes the pause, and wakes the connections so that they confirm it.
    pub(crate) fn change(
        &self,
        clients: &Clients,
        change: impl FnOnce(ClientPause) -> ClientPause,
    ) {
        self.current.send_modify(|pause| {
            *pause = change(*pause);
            self.until_ms.store(pause.until_ms, SeqCst);
            let left_ms = pause.until_ms.saturating_sub(clock::unix_millis());
            self.until_boot_ms.store(clock::boot_millis().saturating_add(left_ms), SeqCst);
        });
        self.request_confirmations(clients);
    }

    /// Wakes the connections, so that they confirm a new generation. Returns that generation.
    pub(crate) fn request_confirmations(&self, clients: &Clients) -> u32 {
        let generation = self.generation.fetch_add(1, SeqCst) + 1;
        clients.wake_all();
        generation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_of_the_first_release_is_read_and_written() {
        let stored = StoredPause::decode("2 1000 1 0", false);
        assert_eq!(
            (stored.unpauses, stored.pause.until_ms, stored.pause.includes_reads),
            (2, 1000, true)
        );
        assert_eq!(stored.encode(), "2 1000 1 0");
    }
}
