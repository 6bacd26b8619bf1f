//! Statistics of each command on this node: number of calls, duration, refusals and failures.
//!
//! Reading the clock twice takes as long as a short command. So the first calls of a command are all measured, and
//! after that one in [`INTERVAL_MEAN`] on average, whose duration counts for the ones before it.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, OnceLock, PoisonError};

use annulet_commands::TABLE;
use annulet_net::clock;

use crate::util::histogram::Histogram;

/// The first calls of each command on each worker are all measured: this many.
const MEASURED_FIRST: u64 = 16;
/// Average number of calls from one measured call to the next.
const INTERVAL_MEAN: u64 = 64;

thread_local! {
    /// The index of this thread's worker.
    static WORKER: Cell<u32> = const { Cell::new(u32::MAX) };
}

/// Sets the index of this thread's worker. Commands on other threads are not counted.
pub(crate) fn set_worker(index: usize) {
    WORKER.set(index as u32);
}

/// The calls of every command, by its [number](annulet_commands::number).
#[derive(Debug, Default)]
pub(crate) struct Calls {
    /// The counters of each worker for each command.
    lines: Box<[CacheLine]>,
    commands: Box<[Command]>,
    measures_all: AtomicBool,
    /// The number of calls of each command at the last CONFIG RESETSTAT.
    forgotten: Mutex<Box<[u64]>>,
}

/// The calls of one command by one worker, which is the only writer.
#[derive(Debug, Default)]
struct CacheLine {
    count: AtomicU64,
    /// An encoded [`Interval`]. Another thread may set it to 0, so that the next call is measured.
    interval: AtomicU64,
}

/// The distance from one measured call to the next, encoded in 64 bits.
#[derive(Debug, Default, Clone, Copy)]
struct Interval {
    /// Number of calls until the next measured one. In the lowest 32 bits.
    left: u64,
    /// The initial value of `left`.
    length: u64,
    /// Number of measured calls, up to [`MEASURED_FIRST`].
    measured: u64,
}

/// Counters of one command for all workers, which change rarely.
#[derive(Debug, Default)]
struct Command {
    rejected: AtomicU64,
    failed: AtomicU64,
    /// Total duration of all calls in nanoseconds, extrapolated from the measured ones.
    nanos: AtomicU64,
    /// Durations in nanoseconds.
    latencies: OnceLock<Histogram>,
}

/// Statistics of one command.
#[derive(Debug)]
pub(crate) struct CommandFigures<'a> {
    pub(crate) name: &'static str,
    pub(crate) calls: u64,
    pub(crate) micros: u64,
    /// Calls that were refused before they ran.
    pub(crate) rejected: u64,
    /// Calls that ended in an error.
    pub(crate) failed: u64,
    /// Durations in nanoseconds; `None` when no call was measured.
    pub(crate) latencies: Option<&'a Histogram>,
}

impl Calls {
    /// Creates counters for this many workers.
    pub(super) fn new(workers: usize) -> Self {
        Self {
            lines: (0..workers * TABLE.len()).map(|_| CacheLine::default()).collect(),
            commands: TABLE.iter().map(|_| Command::default()).collect(),
            measures_all: AtomicBool::new(false),
            forgotten: Mutex::new(TABLE.iter().map(|_| 0).collect()),
        }
    }

    /// Counts a call that begins. Returns the present time in nanoseconds if the call has to be measured, which is
    /// always so with `may_be_long`; else 0.
    #[inline]
    pub(crate) fn begin(&self, number: usize, may_be_long: bool) -> u64 {
        let Some(line) = self.line(number) else { return 0 };
        line.count.store(line.count.load(Relaxed) + 1, Relaxed);
        if may_be_long {
            return clock::monotonic_nanos();
        }
        let interval = line.interval.load(Relaxed);
        if interval as u32 == 0 {
            return clock::monotonic_nanos();
        }
        line.interval.store(interval - 1, Relaxed);
        0
    }

    /// Notes the end of a measured call. Returns its duration in microseconds.
    #[cold]
    pub(crate) fn end(&self, number: usize, may_be_long: bool, began_nanos: u64) -> u64 {
        let now_nanos = clock::monotonic_nanos();
        let nanos = now_nanos.saturating_sub(began_nanos);
        let (Some(line), Some(command)) = (self.line(number), self.commands.get(number)) else {
            return 0;
        };
        let mut stands_for = 1;
        if !may_be_long {
            let interval = Interval::from_bits(line.interval.load(Relaxed));
            stands_for += interval.length;
            // The last digits of the clock serve as a random number.
            let next = interval.next(self.measures_all.load(Relaxed), now_nanos);
            line.interval.store(next.to_bits(), Relaxed);
        }
        command.nanos.fetch_add(nanos * stands_for, Relaxed);
        command.latencies.get_or_init(Histogram::default).record_many(nanos, stands_for);
        nanos / 1000
    }

    /// Undoes [`begin`](Self::begin) for a call that has not run.
    #[cold]
    pub(crate) fn take_back(&self, number: usize) {
        if let Some(line) = self.line(number) {
            line.count.store(line.count.load(Relaxed).saturating_sub(1), Relaxed);
        }
    }

    /// Counts calls that were not measured.
    pub(crate) fn count(&self, number: usize, calls: u64) {
        if let Some(line) = self.line(number) {
            line.count.store(line.count.load(Relaxed) + calls, Relaxed);
        }
    }

    /// Counts calls that ended in an error.
    #[cold]
    pub(crate) fn fail(&self, number: usize, calls: u64) {
        if let Some(command) = self.commands.get(number) {
            command.failed.fetch_add(calls, Relaxed);
        }
    }

    /// Counts a call that was refused before it ran.
    #[cold]
    pub(crate) fn reject(&self, number: usize) {
        if let Some(command) = self.commands.get(number) {
            command.rejected.fetch_add(1, Relaxed);
        }
    }

    /// Counts a call that ran as a task of its own, with its duration.
    pub(crate) fn ran(&self, number: usize, nanos: u64, failed: bool) {
        self.count(number, 1);
        if let Some(command) = self.commands.get(number) {
            command.nanos.fetch_add(nanos, Relaxed);
            command.latencies.get_or_init(Histogram::default).record_many(nanos, 1);
            command.failed.fetch_add(u64::from(failed), Relaxed);
        }
    }

    /// Sets whether every call is measured, as the slow log and the latency monitor need it.
    pub(super) fn measure_all(&self, all: bool) {
        self.measures_all.store(all, Relaxed);
        self.measure_next();
    }

    /// Returns the commands that were called or refused since the last reset.
    pub(crate) fn figures(&self) -> Vec<CommandFigures<'_>> {
        let forgotten = self.forgotten.lock().unwrap_or_else(PoisonError::into_inner);
        let counts = self.counts().zip(forgotten.iter());
        let commands = self.commands.iter().zip(TABLE).zip(counts);
        let figures = commands.map(|((command, spec), (count, forgotten))| CommandFigures {
            name: spec.name,
            calls: count - forgotten,
            micros: command.nanos.load(Relaxed) / 1000,
            rejected: command.rejected.load(Relaxed),
            failed: command.failed.load(Relaxed),
            latencies: command.latencies.get().filter(|latencies| latencies.count() > 0),
        });
        figures.filter(|it| it.calls + it.rejected + it.failed > 0).collect()
    }

    /// Resets all statistics.
    pub(super) fn reset(&self) {
        let mut forgotten = self.forgotten.lock().unwrap_or_else(PoisonError::into_inner);
        *forgotten = self.counts().collect();
        for Command { rejected, failed, nanos, latencies } in &self.commands {
            [rejected, failed, nanos].iter().for_each(|counter| counter.store(0, Relaxed));
            latencies.get().inspect(|latencies| latencies.clear());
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
    fn line(&self, number: usize) -> Option<&CacheLine> {
        self.lines.get(WORKER.get() as usize * TABLE.len() + number)
    }
}

impl Interval {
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
    fn call(calls: &Calls, number: usize, times: u64) -> u64 {
        let is_measured = |_: &u64| {
            let began = calls.begin(number, false);
            if began > 0 {
                calls.end(number, false, began);
            }
            began > 0
        };
        (0..times).filter(is_measured).count() as u64
    }

    #[test]
    fn all_calls_are_counted_and_those_that_are_measured_stand_for_the_others() {
        set_worker(1);
        let calls = Calls::new(2);
        assert_eq!(call(&calls, 3, MEASURED_FIRST), MEASURED_FIRST);
        let measured = call(&calls, 3, 100_000);
        assert!((1_000..3_100).contains(&measured), "{measured}");
        let figures = calls.figures();
        let [command] = &figures[..] else { panic!("one command was called") };
        assert_eq!((command.name, command.calls), (TABLE[3].name, 100_000 + MEASURED_FIRST));
        let counted = command.latencies.expect("some").count();
        assert!(command.calls - counted < 2 * INTERVAL_MEAN, "{counted} of {}", command.calls);
    }

    #[test]
    fn after_a_reset_the_next_calls_are_measured_again() {
        set_worker(0);
        let calls = Calls::new(1);
        call(&calls, 0, 1_000);
        calls.fail(0, 1);
        calls.reset();
        assert!(calls.figures().is_empty());
        assert_eq!(call(&calls, 0, 3), 3);
        calls.reject(1);
        let counts: Vec<_> =
            calls.figures().iter().map(|it| (it.calls, it.rejected, it.failed)).collect();
        assert_eq!(counts, [(3, 0, 0), (0, 1, 0)]);
    }

    #[test]
    fn every_call_is_measured_where_that_is_wanted() {
        set_worker(0);
        let calls = Calls::new(1);
        call(&calls, 0, 1_000);
        calls.measure_all(true);
        assert_eq!(call(&calls, 0, 1_000), 1_000);
        calls.measure_all(false);
        assert!(call(&calls, 0, 1_000) < 100);
    }
}
