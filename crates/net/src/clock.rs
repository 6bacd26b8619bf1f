//! The clocks: wall time for expiry, boot time for timeouts.

use std::time::Duration;
#[cfg(not(annulet_sim))]
use std::time::{Instant, SystemTime, UNIX_EPOCH};

#[cfg(annulet_sim)]
use crate::sim;

/// Returns the wall time in milliseconds since 1970.
pub fn unix_millis() -> u64 {
    unix_micros() / 1000
}

/// Returns the wall time in microseconds since 1970; 0 when the clock is set to an earlier time.
pub fn unix_micros() -> u64 {
    #[cfg(annulet_sim)]
    return sim::unix_micros();
    #[cfg(not(annulet_sim))]
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// Returns the time since an unspecified moment, to measure durations on any operating system.
pub fn elapsed() -> Duration {
    #[cfg(annulet_sim)]
    return sim::uptime();
    #[cfg(not(annulet_sim))]
    {
        static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
        START.elapsed()
    }
}

/// Returns the milliseconds since the machine booted, including suspended time (CLOCK_BOOTTIME).
///
/// Timeouts between machines use it: CLOCK_MONOTONIC stops while a machine sleeps, so that a node could keep a lease
/// that has expired long ago.
#[cfg(feature = "server")]
pub fn boot_millis() -> u64 {
    boot_nanos() / 1_000_000
}

/// Returns the clock of [`boot_millis`] in nanoseconds. A crash of a simulated host's software does not reset it.
#[cfg(feature = "server")]
pub fn boot_nanos() -> u64 {
    #[cfg(annulet_sim)]
    return sim::uptime().as_nanos() as u64;
    #[cfg(not(annulet_sim))]
    nanos(crate::os::BOOT_CLOCK)
}

/// Returns nanoseconds since an unspecified time, never 0, to measure durations (CLOCK_MONOTONIC).
#[cfg(feature = "server")]
pub fn monotonic_nanos() -> u64 {
    #[cfg(annulet_sim)]
    return boot_nanos().max(1);
    #[cfg(not(annulet_sim))]
    nanos(rustix::time::ClockId::Monotonic).max(1)
}

/// Returns the CPU time of this thread in microseconds. Waiting does not count. In the simulation it is 0.
#[cfg(feature = "server")]
pub fn thread_cpu_micros() -> u64 {
    #[cfg(annulet_sim)]
    return 0;
    #[cfg(not(annulet_sim))]
    return nanos(rustix::time::ClockId::ThreadCPUTime) / 1000;
}

/// Returns the CPU time of all threads of this process in nanoseconds.
#[cfg(all(feature = "server", not(annulet_sim)))]
pub(crate) fn process_cpu_nanos() -> u64 {
    nanos(rustix::time::ClockId::ProcessCPUTime)
}

#[cfg(all(feature = "server", not(annulet_sim)))]
#[inline]
fn nanos(clock: rustix::time::ClockId) -> u64 {
    let time = rustix::time::clock_gettime(clock);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wall_clock_counts_from_1970_and_boot_clock_never_goes_back() {
        assert!(unix_millis() > 1_700_000_000_000);
        let earlier = boot_millis();
        assert!(boot_millis() >= earlier);
    }
}
