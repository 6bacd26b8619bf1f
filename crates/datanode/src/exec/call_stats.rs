//! What commands have found, for the statistics.

use std::ops::AddAssign;

use crate::state::stats::Stats;

/// Hits and misses of commands, and their time if it is worth logging.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CallStats {
    pub(crate) hits: u32,
    pub(crate) misses: u32,
    /// Duration of the last command in microseconds, if it belongs in the slow log; else 0.
    pub(crate) slow_micros: u32,
    /// Whether the command takes long, and has not run.
    pub(crate) is_put_off: bool,
    /// Number of the last message that a script or transaction has published for other nodes; 0 if none.
    pub(crate) published: u64,
}

impl CallStats {
    pub(super) fn note_time(
        &mut self,
        stats: &Stats,
        number: usize,
        may_be_long: bool,
        began_nanos: u64,
    ) {
        match self.is_put_off {
            true => stats.calls.take_back(number),
            false => {
                let micros = stats.took(number, may_be_long, began_nanos);
                self.slow_micros = u32::try_from(micros).unwrap_or(u32::MAX);
            }
        }
    }
}

impl AddAssign for CallStats {
    fn add_assign(&mut self, more: Self) {
        self.hits += more.hits;
        self.misses += more.misses;
        self.published = self.published.max(more.published);
    }
}
