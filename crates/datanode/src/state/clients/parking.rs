//! Finds the connections that have been idle for a while, and asks them to park. A parked connection has freed most of its memory.

use std::sync::atomic::Ordering::Relaxed;

use super::{Client, Clients};

/// A connection is asked to park when its last request is this many microseconds old.
const IDLE_MICROS: u64 = 1_000_000;
/// A new connection parks at each of its first waits, up to this number. That covers the requests with which a client library
/// sets a connection up, such as HELLO, CLIENT SETINFO and SELECT.
pub(super) const FIRST_PARKS: u8 = 8;

impl Client {
    /// Returns whether the connection should park as soon as it has nothing to do. A wrong answer costs only time or memory.
    #[inline]
    pub(crate) fn may_park(&self) -> bool {
        self.parks_left.load(Relaxed) > 0
    }

    /// Records that the connection is no longer parked.
    pub(crate) fn note_resumed(&self) {
        self.parks_left.store(self.parks_left.load(Relaxed).saturating_sub(1), Relaxed);
    }
}

impl Clients {
    /// Asks each idle connection to park. A connection is asked only once until it has parked, so one that cannot park is not woken again
    /// and again. `now_micros` is the time since the Unix epoch.
    pub(crate) fn park_idle(&self, now_micros: u64) {
        for client in self.open.lock().clients.values() {
            if !client.may_park()
                && now_micros.abs_diff(client.session().active_at_micros) >= IDLE_MICROS
            {
                client.parks_left.store(1, Relaxed);
                client.wake();
            }
        }
    }
}
