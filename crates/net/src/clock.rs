//! The clocks: wall time for expiry, boot time for timeouts.

#[cfg(not(annulet_sim))]
use std::time::{SystemTime, UNIX_EPOCH};

#[cfg(annulet_sim)]
use crate::sim;

/// Returns the wall time in milliseconds since 1970.
pub fn unix_millis() -> u64 {
    unix_micros() / 1000
}

/// Returns the wall time in microseconds since 1970; 0 when the clock is set to an earlier time.
#[cfg(not(annulet_sim))]
pub fn unix_micros() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

/// Returns the milliseconds since the machine booted, including suspended time (CLOCK_BOOTTIME).
///
/// Timeouts between machines use it: CLOCK_MONOTONIC stops while a machine sleeps, so that a node could keep a lease
/// that has expired long ago.
#[cfg(not(annulet_sim))]
pub fn boot_millis() -> u64 {
    let time = rustix::time::clock_gettime(crate::os::BOOT_CLOCK);
    time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
}

/// Returns the clock of [`boot_millis`] in nanoseconds.
#[cfg(not(annulet_sim))]
pub fn boot_nanos() -> u64 {
    let time = rustix::time::clock_gettime(crate::os::BOOT_CLOCK);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Returns the clock of [`boot_millis`] in nanoseconds.
#[cfg(annulet_sim)]
pub fn boot_nanos() -> u64 {
    sim::uptime().as_nanos() as u64
}

/// Returns nanoseconds since an unspecified time, never 0, to measure durations (CLOCK_MONOTONIC).
#[cfg(not(annulet_sim))]
pub fn monotonic_nanos() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    (time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64).max(1)
}

/// Returns the nanoseconds of virtual time, never 0.
#[cfg(annulet_sim)]
pub fn monotonic_nanos() -> u64 {
    (sim::uptime().as_nanos() as u64).max(1)
}

/// Returns the CPU time of this thread in microseconds. Waiting does not count.
#[cfg(not(annulet_sim))]
pub fn thread_cpu_micros() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1000
}

/// Returns 0: CPU time is not simulated.
#[cfg(annulet_sim)]
pub fn thread_cpu_micros() -> u64 {
    0
}

/// Returns the wall time of the simulated host in microseconds since 1970.
#[cfg(annulet_sim)]
pub fn unix_micros() -> u64 {
    sim::unix_micros()
}

/// Returns the milliseconds since the simulated host booted; a crash of its software does not reset them.
#[cfg(annulet_sim)]
pub fn boot_millis() -> u64 {
    sim::uptime().as_millis() as u64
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
