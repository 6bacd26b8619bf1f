//! Measures how long a closure takes; shared by the benchmarks of all crates.

use std::time::{Duration, Instant};

/// Length of one measurement: long enough for the resolution of the clock, short enough to fall between interruptions.
const SAMPLE: Duration = Duration::from_millis(5);
const SAMPLES: usize = 200;

/// Prints the time of one call of `work` in nanoseconds, divided by the `parts` that a call handles: the median, and
/// the fastest of all samples.
pub(crate) fn measure(name: &str, parts: usize, mut work: impl FnMut()) {
    let mut timed = |calls: u32| {
        let started = Instant::now();
        (0..calls).for_each(|_| work());
        started.elapsed()
    };
    let mut calls = 1;
    while timed(calls) < SAMPLE {
        calls *= 2;
    }
    let mut samples: Vec<Duration> = (0..SAMPLES).map(|_| timed(calls)).collect();
    samples.sort_unstable();
    let nanos = |time: Duration| time.as_nanos() as f64 / f64::from(calls) / parts as f64;
    println!(
        "{name:<44} {:>9.1} ns, fastest {:.1} ns",
        nanos(samples[SAMPLES / 2]),
        nanos(samples[0])
    );
}
