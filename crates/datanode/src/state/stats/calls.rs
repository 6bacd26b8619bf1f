//! Statistics of each command on this node: number of calls, execution time, latency, refusals and failures.
//!
//! Reading the clock twice takes as long as a short command. So the execution of the first calls of a command is always timed, and
//! after that one in [`INTERVAL_MEAN`] on average, whose time counts for the ones before it. Latencies are not sampled.

use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_commands::{Spec, TABLE};
use annulet_net::clock;
use annulet_resp::Args;
use parking_lot::Mutex;

use super::{CallCount, Timing};
use crate::util::histogram::Histogram;

/// The first calls of each command on each worker are all measured: this many.
const MEASURED_FIRST: u64 = 16;
/// Average number of calls from one measured call to the next.
const INTERVAL_MEAN: u64 = 64;
/// A call with more arguments is always timed.
const SAMPLED_ARGUMENTS_MAX: usize = 32;
/// Each command has up to this many histograms, so that few workers write to the same one.
const HISTOGRAMS_MAX: usize = 8;

thread_local! {
    /// The index of this thread's worker.
    static WORKER: Cell<u32> = const { Cell::new(u32::MAX) };
}

/// Sets the index of this thread's worker. Commands on other threads are not counted.
pub(crate) fn set_worker(index: usize) {
    WORKER.set(index as u32);
}

/// Returns the index of this thread's worker; beyond all workers on other threads.
#[inline]
pub(super) fn worker() -> usize {
    WORKER.get() as usize
}

/// The calls of every command, by its [number](annulet_commands::number).
#[derive(Debug, Default)]
pub(crate) struct CommandCounters {
    /// The counters of each worker for each command.
    lines: Box<[WorkerCalls]>,
    commands: Box<[CommandTotals]>,
    measures_all: AtomicBool,
    /// The number of calls of each command at the last CONFIG RESETSTAT.
    baseline: Mutex<Box<[u64]>>,
}

/// The calls of one command by one worker, which is the only writer.
#[derive(Debug, Default)]
struct WorkerCalls {
    count: AtomicU64,
    /// An encoded [`SampleInterval`]. Another thread may set it to 0, so that the next call is measured.
    interval: AtomicU64,
}

/// The distance from one measured call to the next, encoded in 64 bits.
#[derive(Debug, Default, Clone, Copy)]
struct SampleInterval {
    /// Number of calls until the next measured one. In the lowest 32 bits.
    left: u64,
    /// The initial value of `left`.
    length: u64,
    /// Number of measured calls, up to [`MEASURED_FIRST`].
    measured: u64,
}

/// Counters of one command for all workers, which change rarely.
#[derive(Debug, Default)]
struct CommandTotals {
    rejected: AtomicU64,
    failed: AtomicU64,
    /// Total duration of all calls in nanoseconds, extrapolated from the measured ones.
    nanos: AtomicU64,
    /// The latencies of the requests in nanoseconds.
    latencies: [OnceLock<Box<Histogram>>; HISTOGRAMS_MAX],
}

/// Statistics of one command.
#[derive(Debug)]
pub(crate) struct CommandStats {
    pub(crate) name: &'static str,
    pub(crate) calls: u64,
    pub(crate) micros: u64,
    /// Calls that were refused before they ran.
    pub(crate) rejected: u64,
    /// Calls that ended in an error.
    pub(crate) failed: u64,
}

impl CommandCounters {
    /// Creates counters for this many workers.
    pub(super) fn new(workers: usize) -> Self {
        Self {
            lines: (0..workers * TABLE.len()).map(|_| WorkerCalls::default()).collect(),
            commands: TABLE.iter().map(|_| CommandTotals::default()).collect(),
            measures_all: AtomicBool::new(false),
            baseline: Mutex::new(TABLE.iter().map(|_| 0).collect()),
        }
    }

    /// Returns the present time in nanoseconds if a call that begins has to be timed; else 0.
    #[inline(always)]
    pub(crate) fn start_timer(&self, spec: &Spec, args: Args<'_>) -> u64 {
        if let Some(line) = self.sampled_line(spec, args) {
            let interval = line.interval.load(Relaxed);
            if interval as u32 > 0 {
                line.interval.store(interval - 1, Relaxed);
                return 0;
            }
        }
        clock::monotonic_nanos()
    }

    /// Returns the time of a call for which [`start_timer`](Self::start_timer) has returned `began`.
    #[inline(always)]
    pub(crate) fn stop_timer(&self, spec: &Spec, args: Args<'_>, began: u64) -> Timing {
        if began == 0 {
            Timing::default()
        } else {
            self.measure(self.sampled_line(spec, args), began)
        }
    }

    #[cold]
    fn measure(&self, sampled: Option<&WorkerCalls>, began: u64) -> Timing {
        let now_nanos = clock::monotonic_nanos();
        let mut weight = 1;
        if let Some(line) = sampled {
            let interval = SampleInterval::from_bits(line.interval.load(Relaxed));
            weight += interval.length;
            // The last digits of the clock serve as a random number.
            let next = interval.next(self.measures_all.load(Relaxed), now_nanos);
            line.interval.store(next.to_bits(), Relaxed);
        }
        Timing { nanos: now_nanos.saturating_sub(began) * weight, weight }
    }

    /// Returns this worker's counters for a call that cannot be slow; `None` if the call is always timed.
    #[inline(always)]
    fn sampled_line(&self, spec: &Spec, args: Args<'_>) -> Option<&WorkerCalls> {
        let is_short = spec.is_short() && args.len() <= SAMPLED_ARGUMENTS_MAX && !args.has_shared();
        self.line(annulet_commands::number(spec)).filter(|_| is_short)
    }

    /// Counts successful calls that were not timed.
    #[inline]
    pub(crate) fn count(&self, number: usize, calls: u64) {
        if let Some(line) = self.line(number) {
            line.count.store(line.count.load(Relaxed).saturating_add(calls), Relaxed);
        }
    }

    /// Counts calls with their outcome and time.
    pub(crate) fn add(&self, calls: &CallCount) {
        let Some(number) = calls.number else { return };
        let command = &self.commands[number];
        let timing = calls.timing;
        if calls.is_rejected {
            return super::add(&command.rejected, calls.count);
        }
        self.count(number, calls.count);
        if !calls.error_code.is_empty() {
            super::add(&command.failed, calls.count);
        }
        if timing.weight > 0 {
            super::add(&command.nanos, timing.nanos);
        }
    }

    /// Counts requests whose clients have each waited for `nanos`.
    #[inline]
    pub(crate) fn add_latency(&self, number: usize, nanos: u64, requests: u64) {
        let histogram = &self.commands[number].latencies[worker() % HISTOGRAMS_MAX];
        histogram.get_or_init(Box::default).record_many(nanos, requests);
    }

    /// Sets whether every call is measured, as the slow log and the latency monitor need it.
    pub(super) fn measure_all(&self, all: bool) {
        self.measures_all.store(all, Relaxed);
        self.measure_next();
    }

    /// Returns whether every call is timed.
    pub(crate) fn measures_all(&self) -> bool {
        self.measures_all.load(Relaxed)
    }

    /// Returns the commands that were called or refused since the last reset.
    pub(crate) fn figures(&self) -> Vec<CommandStats> {
        let baseline = self.baseline.lock();
        let counts = self.counts().zip(baseline.iter());
        let commands = self.commands.iter().zip(TABLE).zip(counts);
        let figures = commands.map(|((command, spec), (count, baseline))| CommandStats {
            name: spec.name,
            calls: count - baseline,
            micros: command.nanos.load(Relaxed) / 1000,
            rejected: command.rejected.load(Relaxed),
            failed: command.failed.load(Relaxed),
        });
        figures.filter(|it| it.calls + it.rejected + it.failed > 0).collect()
    }

    /// Returns the name of each selected command that clients have sent since the last reset, with its latencies in nanoseconds. Takes no lock.
    pub(crate) fn latencies(
        &self,
        is_selected: &dyn Fn(&str) -> bool,
    ) -> impl Iterator<Item = (&'static str, Histogram)> {
        self.commands.iter().zip(TABLE).filter_map(|(command, spec)| {
            let mut merged: Option<Histogram> = None;
            let parts = command.latencies.iter().filter_map(OnceLock::get);
            for part in parts.filter(|_| is_selected(spec.name)) {
                merged.get_or_insert_default().merge(part);
            }
            Some((spec.name, merged.filter(|it| it.count() > 0)?))
        })
    }

    /// Returns the latencies of all commands together, in nanoseconds. Takes no lock.
    pub(crate) fn all_latencies(&self) -> Histogram {
        let mut merged = Histogram::default();
        let parts = self.commands.iter().flat_map(|it| &it.latencies).filter_map(OnceLock::get);
        parts.for_each(|part| merged.merge(part));
        merged
    }

    /// Resets all statistics.
    pub(super) fn reset(&self) {
        let mut baseline = self.baseline.lock();
        *baseline = self.counts().collect();
        for CommandTotals { rejected, failed, nanos, latencies } in &self.commands {
            [rejected, failed, nanos].iter().for_each(|counter| counter.store(0, Relaxed));
            latencies.iter().filter_map(OnceLock::get).for_each(|it| it.clear());
        }
        self.measure_next();
    }

    /// Makes the next call of each command a measured one.
    fn measure_next(&self) {
        self.lines.iter().for_each(|line| line.interval.store(0, Relaxed));
    }

    /// Returns the number of calls of each command since the start.
    fn counts(&self) -> impl Iterator<Item = u64> {
        (0..TABLE.len()).map(|number| {
            let lines = self.lines.iter().skip(number).step_by(TABLE.len());
            lines.map(|line| line.count.load(Relaxed)).sum()
        })
    }

    #[inline]
    fn line(&self, number: usize) -> Option<&WorkerCalls> {
        self.lines.get(worker() * TABLE.len() + number)
    }
}

impl SampleInterval {
    const LENGTH_SHIFT: u32 = 32;
    const MEASURED_SHIFT: u32 = 48;

    fn from_bits(bits: u64) -> Self {
        Self {
            left: bits & u64::from(u32::MAX),
            length: (bits >> Self::LENGTH_SHIFT) & u64::from(u16::MAX),
            measured: bits >> Self::MEASURED_SHIFT,
        }
    }

    fn to_bits(self) -> u64 {
        self.left | self.length << Self::LENGTH_SHIFT | self.measured << Self::MEASURED_SHIFT
    }

    /// Returns the interval after a measured call. `random` varies its length, so that it does not coincide with a
    /// pattern of the clients.
    fn next(self, measures_all: bool, random: u64) -> Self {
        let measured = MEASURED_FIRST.min(self.measured + 1);
        let length = match measures_all || measured < MEASURED_FIRST {
            true => 0,
            false => INTERVAL_MEAN / 2 + random % INTERVAL_MEAN,
        };
        Self { left: length, length, measured }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts `times` calls of a command; returns how many were measured.
    fn call(calls: &CommandCounters, times: u64) -> u64 {
        weights(calls, times).len() as u64
    }

    /// Counts `times` calls of a command, and returns the weight of each measured one.
    fn weights(calls: &CommandCounters, times: u64) -> Vec<u64> {
        let weight = |_| {
            let spec = annulet_commands::find(b"get").unwrap();
            let args = annulet_resp::OwnedArgs::default();
            let began = calls.start_timer(spec, args.as_args());
            let timing = calls.stop_timer(spec, args.as_args(), began);
            calls.add(&CallCount::new(spec, Some(timing), b""));
            (began > 0).then_some(timing.weight)
        };
        (0..times).filter_map(weight).collect()
    }

    #[test]
    fn all_calls_are_counted_and_those_that_are_measured_stand_for_the_others() {
        set_worker(1);
        let calls = CommandCounters::new(2);
        assert_eq!(call(&calls, MEASURED_FIRST), MEASURED_FIRST);
        let weights = weights(&calls, 100_000);
        assert!((1_000..3_100).contains(&weights.len()), "{}", weights.len());
        let figures = calls.figures();
        let [command] = &figures[..] else { panic!("one command was called") };
        assert_eq!((command.name, command.calls), ("get", 100_000 + MEASURED_FIRST));
        let counted = MEASURED_FIRST + weights.iter().sum::<u64>();
        assert!(command.calls - counted < 2 * INTERVAL_MEAN, "{counted} of {}", command.calls);
    }

    #[test]
    fn after_a_reset_the_next_calls_are_measured_again() {
        set_worker(0);
        let calls = CommandCounters::new(1);
        call(&calls, 1_000);
        calls.reset();
        assert!(calls.figures().is_empty());
        assert_eq!(call(&calls, 3), 3);
        calls.add(&CallCount::new(TABLE[0], None, b"-OOM"));
        let counts: Vec<_> =
            calls.figures().iter().map(|it| (it.calls, it.rejected, it.failed)).collect();
        assert_eq!(counts, [(0, 1, 0), (3, 0, 0)]);
    }

    #[test]
    fn every_call_is_measured_where_that_is_wanted() {
        set_worker(0);
        let calls = CommandCounters::new(1);
        call(&calls, 1_000);
        calls.measure_all(true);
        assert_eq!(call(&calls, 1_000), 1_000);
        calls.measure_all(false);
        assert!(call(&calls, 1_000) < 100);
    }
}
