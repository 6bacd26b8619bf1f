//! Counts and times the calls of a node's value store, whichever part of the node makes them.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::{LogRateLimiter, clock};
use annulet_store::{StoredValue, ValueStore};

use crate::state::stats;
use crate::util::histogram::Histogram;

/// A value store with statistics.
pub(crate) struct MeasuredStore {
    store: Box<dyn ValueStore>,
    pub(crate) counters: SpillCounters,
    /// Reads are counted apart from writes, since the page cache answers them while the disk hangs.
    pub(crate) pending_reads: PendingCalls,
    pub(crate) pending_writes: PendingCalls,
}

/// The calls of a value store that have not returned, for the watchdog.
#[derive(Default)]
pub(crate) struct PendingCalls {
    begun: AtomicU64,
    ended: AtomicU64,
    bytes: AtomicU64,
}

impl PendingCalls {
    /// Makes a call that writes `bytes`.
    fn track<T>(&self, bytes: u64, call: impl FnOnce() -> T) -> T {
        self.begun.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
        let outcome = call();
        self.bytes.fetch_sub(bytes, Relaxed);
        self.ended.fetch_add(1, Relaxed);
        outcome
    }

    /// Returns the number of calls that have ended; `None` if no call is pending.
    pub(crate) fn progress(&self) -> Option<u64> {
        Some(self.ended.load(Relaxed)).filter(|&ended| ended < self.begun.load(Relaxed))
    }

    /// Returns the bytes that the pending calls write.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }
}

/// Statistics of a value store since the node started.
#[derive(Default)]
pub(crate) struct SpillCounters {
    pub(crate) reads: AtomicU64,
    pub(crate) read_bytes: AtomicU64,
    /// The sum of the durations of all reads.
    pub(crate) read_micros: AtomicU64,
    /// The durations of the reads, in microseconds.
    pub(crate) read_latency: Histogram,
    pub(crate) read_errors: AtomicU64,
    /// The number of values written.
    pub(crate) writes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    /// The number of batches that could not be written or removed.
    pub(crate) write_errors: AtomicU64,
}

impl MeasuredStore {
    pub(super) fn new(store: Box<dyn ValueStore>) -> Self {
        Self {
            store,
            counters: SpillCounters::default(),
            pending_reads: PendingCalls::default(),
            pending_writes: PendingCalls::default(),
        }
    }
}

impl ValueStore for MeasuredStore {
    fn write(&self, values: Vec<StoredValue>) -> io::Result<()> {
        let count = values.len() as u64;
        let bytes = values.iter().map(|it| it.bytes.len() as u64).sum();
        let outcome = self.pending_writes.track(bytes, || self.store.write(values));
        outcome.inspect_err(|_| stats::add(&self.counters.write_errors, 1))?;
        stats::add(&self.counters.writes, count);
        stats::add(&self.counters.written_bytes, bytes);
        Ok(())
    }

    fn read(&self, id: u64) -> io::Result<Vec<u8>> {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        let counters = &self.counters;
        let began_nanos = clock::monotonic_nanos();
        let outcome = self.pending_reads.track(0, || self.store.read(id));
        let micros = clock::monotonic_nanos().saturating_sub(began_nanos) / 1000;
        stats::add(&counters.reads, 1);
        stats::add(&counters.read_micros, micros);
        counters.read_latency.record(micros);
        match &outcome {
            Ok(bytes) => stats::add(&counters.read_bytes, bytes.len() as u64),
            Err(error) => {
                stats::add(&counters.read_errors, 1);
                LOG.log(|others| tracing::error!(%error, others, "a spilled value cannot be read; check the disk of spill_dir"));
            }
        }
        outcome
    }

    fn remove(&self, ids: &[u64]) -> io::Result<()> {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        self.pending_writes.track(0, || self.store.remove(ids)).inspect_err(|error| {
            stats::add(&self.counters.write_errors, 1);
            LOG.log(
                |others| tracing::warn!(%error, others, "space in the spill file cannot be freed"),
            );
        })
    }

    fn size_bytes(&self) -> u64 {
        self.store.size_bytes()
    }
}
