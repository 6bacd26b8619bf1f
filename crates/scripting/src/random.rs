//! The random numbers of `math.random`, as Redis makes them.

use std::cell::Cell;

use crate::host::with_host;

/// The generator of POSIX `lrand48`, whose numbers have 31 bits. The same seed gives the same numbers on each machine.
#[derive(Default)]
pub(crate) struct Rand48 {
    /// `None` until the running script draws a number or chooses a seed.
    state: Cell<Option<u64>>,
}

const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const STATE_BITS: u32 = 48;

impl Rand48 {
    /// Starts the sequence of `seed`, until the next script.
    pub(crate) fn seed(&self, seed: i32) {
        self.state.set(Some(u64::from(seed.cast_unsigned()) << 16 | 0x330E));
    }

    /// Forgets the sequence, so that the next script gets a seed from its host.
    pub(crate) fn reset(&self) {
        self.state.set(None);
    }

    /// Returns a number from 0 to below 1.
    pub(crate) fn fraction(&self) -> f64 {
        let state = self.state.get().unwrap_or_else(|| with_host(|host| host.random_seed()));
        let next = state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT);
        let next = next & ((1 << STATE_BITS) - 1);
        self.state.set(Some(next));
        let max = i32::MAX as u64;
        ((next >> (STATE_BITS - 31)) % max) as f64 / max as f64
    }
}
