//! Waits for a condition, with a deadline; never for a fixed time.

use std::time::{Duration, Instant};

/// Pause between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The shortest deadline with [long timeouts](has_long_timeouts).
const LONG_DEADLINE: Duration = Duration::from_secs(120);

/// Returns whether the tests must pass on a machine of any speed. `scripts/test` asks for that for its selection of tests.
///
/// Deadlines then only end a test that hangs, and annulet takes no slow process for a failed one. A test that pauses a
/// process, or that measures time, does not work with long timeouts.
pub(crate) fn has_long_timeouts() -> bool {
    std::env::var_os("ANNULET_TEST_LONG_TIMEOUTS").is_some()
}

/// Repeats `look` until it returns a value, and returns that.
///
/// # Panics
/// When there is no value within `within`; the message is `what`.
pub(crate) fn until_some<T>(
    what: &str,
    within: Duration,
    mut look: impl FnMut() -> Option<T>,
) -> T {
    let within = if has_long_timeouts() { within.max(LONG_DEADLINE) } else { within };
    let deadline = Instant::now() + within;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "not within {within:?}: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Repeats `look` until it returns true.
///
/// # Panics
/// When that does not happen within `within`; the message is `what`.
pub(crate) fn until(what: &str, within: Duration, mut look: impl FnMut() -> bool) {
    until_some(what, within, || look().then_some(()));
}
