//! Measures how long slots are locked, which is the longest time that a command waits for one.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::clock;

use super::stats::Stats;

/// For how long the CPU time of a thread counts as recent, in nanoseconds: to read it takes a system call.
const READ_INTERVAL_NANOS: u64 = 100_000;

thread_local! {
    /// When the CPU time of this thread was read the last time, in monotonic nanoseconds, and its value in microseconds.
    static LATEST: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// Returns the CPU time of this thread in microseconds, as it was at most a tenth of a millisecond ago.
pub(crate) fn recent_cpu_micros() -> u64 {
    recent_at(clock::monotonic_nanos())
}

fn recent_at(now: u64) -> u64 {
    let (read_at, cpu_micros) = LATEST.get();
    if now < read_at + READ_INTERVAL_NANOS {
        return cpu_micros;
    }
    let cpu_micros = clock::thread_cpu_micros();
    LATEST.set((now, cpu_micros));
    cpu_micros
}

/// Runs `work`, which holds slot locks, and notes its duration if it is the longest so far. Time in which the thread was
/// suspended does not count, beyond the interval in which the CPU time is read.
pub(crate) fn measured<T>(stats: &Stats, work: impl FnOnce() -> T) -> T {
    let began = clock::monotonic_nanos();
    let cpu_micros = recent_at(began);
    let result = work();
    let micros = clock::monotonic_nanos().saturating_sub(began) / 1000;
    if micros > stats.lock_micros_max.load(Relaxed) {
        let micros = micros.min(clock::thread_cpu_micros().saturating_sub(cpu_micros));
        stats.lock_micros_max.fetch_max(micros, Relaxed);
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::stats::get;

    #[test]
    fn the_longest_lock_is_remembered_until_the_figures_are_reset() {
        let stats = Stats::new(1);
        let work = |micros: u64| {
            let start = clock::thread_cpu_micros();
            while clock::thread_cpu_micros() < start + micros {}
        };
        measured(&stats, || work(2000));
        let longest = get(&stats.lock_micros_max);
        assert!(longest >= 2000);
        measured(&stats, || work(10));
        assert_eq!(get(&stats.lock_micros_max), longest);
        stats.reset(Default::default());
        assert_eq!(get(&stats.lock_micros_max), 0);
    }
}
