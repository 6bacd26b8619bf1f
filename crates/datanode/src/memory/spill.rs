//! Spilling: near the memory limit, cold values go to disk instead of being evicted (docs/internals/memory.md#spilling).
//!
//! One thread selects values and writes them, and keeps 1/16 of the limit free. Work that needs memory meanwhile waits for it. Only when
//! spilling is [exhausted](SpillRoom::Exhausted) does the eviction policy apply. Spilling is local to a node: owners, replicas and the
//! targets of migrations each do their own.
//!
//! While the spiller is behind, those that need much memory wait first, so that small writes go on:
//!
//! | above this part of the limit | |
//! |---|---|
//! | 30/32, the low watermark | values are spilled |
//! | 31/32, the high watermark | large writes, migrations, loads and the records of replicas wait, and reads leave their values on disk |
//! | 32/32 | all writes that need memory wait |
//! | 33/32 | a spilled batch no longer admits waiting work |
//! | 36/32 | [readmitted](may_readmit) writes wait |
//!
//! To prevent starvation, each batch that ends below 33/32 admits the loads, replicas and migrations that wait, and grants writes a
//! [credit](WriteCredit).

mod measured_store;
mod search_window;
pub(crate) mod spiller;
mod write_credit;

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulet_cluster::message::SpillStats;
use annulet_commands::{PromotionBudget, Spec};
use annulet_net::{LogRateLimiter, clock, random, task};
use annulet_resp::Args;
use annulet_ring::Slot;
use annulet_store::ResidentKeys;
use annulet_store::{
    EvictionGoal, EvictionOrder, EvictionRule, Evictor, SpillArea, SpilledValue, UnixMillis,
    ValuePin, ValueStore,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

pub(crate) use self::measured_store::{MeasuredStore, SpillCounters};
use self::search_window::{SearchWindow, UnspillableMemory};
use self::write_credit::WriteCredit;
use super::{INTERVAL, Memory, policy, request_bytes};
use crate::state::buffer_budget::BufferClass;
use crate::state::stats;

/// A request with this many bytes is a large write.
const LARGE_REQUEST_BYTES_MIN: usize = 512;
/// After a search has found too little to spill, memory may grow by 1/32 of the limit before writes wait for another search.
const UNSEARCHED_SHARE: u64 = 32;
/// Values are written in batches of about this many bytes. The write buffer holds one batch.
const BATCH_BYTES: u64 = 1024 * 1024;
/// How long a full or failed store is left alone unless space is freed in it, in milliseconds.
const WRITE_RETRY_MS: u64 = 1000;
/// How long a failed write is reported, in milliseconds.
const WRITE_ERROR_MS: u64 = 10_000;
/// After a search that has found too little, the spiller rests this many times as long as the search took.
const BACKOFF_FACTOR: u64 = 9;
/// Reads from the store at a time.
const READER_THREADS_MAX: usize = 16;
/// The permits for pinned values. Together they stand for the limit of that buffer class, whatever it is at the time.
pub(crate) const PIN_PERMITS: u32 = BufferClass::PinnedValues.ceiling_bytes() as u32;
/// With a full disk, values are loaded for writes up to 1/8 above the limit, or this many bytes: workers have to empty a full queue.
const LOAD_OVERDRAFT_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// The most bytes of spilled values that the effects of a migration or of the log load at a time.
const EFFECT_INPUT_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The spilled values of a node, and the state of its spiller.
pub(crate) struct Spill {
    pub(crate) area: Arc<SpillArea>,
    pub(crate) store: Arc<MeasuredStore>,
    /// One permit for each byte that commands may pin.
    pub(crate) pin_budget: Semaphore,
    /// One permit for each read from the store.
    pub(crate) readers: Arc<Semaphore>,
    search: Mutex<CandidateSearch>,
    /// Held during a flush, so that its outcome is that of the whole write buffer.
    flushing: Mutex<()>,
    /// Spilling cannot make room while the memory in use is below this many bytes: a search has found it full of keys, stubs and
    /// values that cannot be spilled. Memory above it may be that of new or loaded values. 0 if spilling can make room.
    lacks_candidates_below_bytes: AtomicU64,
    /// Whether the latest search has skipped busy slots whose values would have made room.
    has_skipped_candidates: AtomicBool,
    /// The number of batches that were selected.
    batches: AtomicU64,
    write_credit: Mutex<WriteCredit>,
    /// The [bytes](SpillArea::bytes) that the store held when the latest write failed; `u64::MAX` if it has succeeded.
    bytes_at_write_failure: AtomicU64,
    /// The latest error of a write, and its boot time in milliseconds.
    write_error: Mutex<Option<(String, u64)>>,
    /// Whether work has begun to wait for room since the latest batch.
    pub(crate) has_waiters: AtomicBool,
    wake: Notify,
}

struct CandidateSearch {
    spiller: Evictor,
    window: SearchWindow,
    /// No search begins before this boot time in milliseconds.
    backoff_until_ms: u64,
}

struct SearchResult {
    /// The bytes that were moved to the write buffer.
    bytes: u64,
    /// Set if the search has ended because its candidates are used up, or cannot make room.
    unspillable: Option<UnspillableMemory>,
}

impl CandidateSearch {
    /// Moves cold values to the write buffer until they make a batch.
    fn fill_batch(&mut self, memory: &Memory) -> SearchResult {
        let max = memory.max();
        let rule = EvictionRule {
            volatile_only: false,
            skips_spilled: false,
            first: EvictionOrder::Coldest,
        };
        let batch_bytes = BATCH_BYTES.min(policy::SPILL.margin(max) / 2).max(1);
        let mut bytes = 0;
        let mut unspillable = None;
        let busy_slots = RefCell::new(Vec::new());
        let lock = |slot| {
            let guard = memory.slots.lock(slot);
            busy_slots.borrow_mut().extend(guard.is_none().then_some(slot));
            guard
        };
        while bytes < batch_bytes && unspillable.is_none() {
            let goal = EvictionGoal { bytes: batch_bytes - bytes, samples: memory.samples() };
            let now = UnixMillis(clock::unix_millis());
            let memory_bytes = memory.counted_bytes();
            let round = self.spiller.round(memory.slots.keyspace(), rule, now, lock, goal);
            bytes += round.bytes;
            // A search that finds candidates ends too if they cannot make room: clients may load them as fast as they are spilled.
            unspillable = (self.window.add(memory_bytes, &round, busy_slots.take()))
                .filter(|it| round.is_exhausted || it.bytes > high_watermark(max));
            task::preemption_point();
        }
        SearchResult { bytes, unspillable }
    }
}

/// Whether spilling provides the memory for new data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SpillRoom {
    /// There is room now.
    Available,
    /// There will be room after a [change](crate::state::slots::LocalSlots::changes).
    Pending,
    /// The node does not spill, its disk is full or unwritable, or no value is left to spill: the eviction policy applies.
    Exhausted,
}

impl Spill {
    /// Creates the state for values of at least `value_bytes_min`. The values of `resident_keys` are never spilled.
    pub(crate) fn new(
        store: Box<dyn ValueStore>,
        value_bytes_min: u64,
        resident_keys: Arc<dyn ResidentKeys>,
    ) -> Self {
        let store = Arc::new(MeasuredStore::new(store));
        let search = CandidateSearch {
            spiller: Evictor::spiller(random::u64(), resident_keys),
            window: SearchWindow::default(),
            backoff_until_ms: 0,
        };
        Self {
            area: SpillArea::new(store.clone(), value_bytes_min),
            store,
            pin_budget: Semaphore::new(PIN_PERMITS as usize),
            readers: Arc::new(Semaphore::new(READER_THREADS_MAX)),
            search: Mutex::new(search),
            flushing: Mutex::default(),
            lacks_candidates_below_bytes: AtomicU64::new(0),
            has_skipped_candidates: AtomicBool::new(false),
            batches: AtomicU64::new(0),
            write_credit: Mutex::default(),
            bytes_at_write_failure: AtomicU64::new(u64::MAX),
            write_error: Mutex::default(),
            has_waiters: AtomicBool::new(false),
            wake: Notify::new(),
        }
    }

    /// Returns whether the memory is full of what cannot be spilled.
    fn lacks_candidates(&self, memory: &Memory) -> bool {
        memory.counted_bytes() < self.lacks_candidates_below_bytes.load(SeqCst)
    }

    /// Returns whether a write has failed, and too little has been freed in the store since.
    fn has_write_failed(&self) -> bool {
        self.area.bytes() >= self.bytes_at_write_failure.load(Relaxed)
    }

    /// Returns why a recent write has failed.
    pub(crate) fn write_error(&self) -> Option<String> {
        let latest = self.write_error.lock().clone();
        let is_recent =
            |at_ms| self.has_write_failed() || clock::boot_millis() < at_ms + WRITE_ERROR_MS;
        latest.filter(|(_, at_ms)| is_recent(*at_ms)).map(|(error, _)| error)
    }

    /// Moves up to one batch of cold values to the write buffer, if that is empty and memory is short. Returns their bytes.
    pub(crate) fn select_batch(&self, memory: &Memory) -> u64 {
        let mut search = self.search.lock();
        let started_ms = clock::boot_millis();
        if !memory.is_above(policy::SPILL) {
            search.window = SearchWindow::default();
            *self.write_credit.lock() = WriteCredit::default();
            // If only eviction has freed some memory, a search would again find nothing.
            let max = memory.max();
            if started_ms >= search.backoff_until_ms
                || !exceeds(memory, max - 2 * policy::SPILL.margin(max))
            {
                search.backoff_until_ms = 0;
                self.lacks_candidates_below_bytes.store(0, SeqCst);
            }
            return 0;
        }
        let lacked_candidates = self.lacks_candidates(memory);
        let is_awaited = self.has_waiters.load(SeqCst) && !lacked_candidates;
        if self.area.buffered_bytes() > 0 || started_ms < search.backoff_until_ms && !is_awaited {
            return 0;
        }
        let memory_before = memory.counted_bytes();
        let SearchResult { bytes, unspillable } = search.fill_batch(memory);
        self.batches.fetch_add((bytes > 0).into(), Relaxed);
        let credited_bytes = if memory.is_above(policy::OVERFULL) { 0 } else { bytes };
        self.write_credit.lock().grant(memory_before, credited_bytes);
        match unspillable {
            None => self.lacks_candidates_below_bytes.store(0, SeqCst),
            Some(unspillable) => {
                let now_ms = clock::boot_millis();
                let backoff_ms = BACKOFF_FACTOR * (now_ms - started_ms);
                search.backoff_until_ms = now_ms + backoff_ms.max(INTERVAL.as_millis() as u64);
                self.record_unspillable(memory, &unspillable, lacked_candidates);
            }
        }
        bytes
    }

    /// Decides from a search whether the eviction policy applies. `lacked_candidates` is the outcome of the search before it.
    fn record_unspillable(
        &self,
        memory: &Memory,
        unspillable: &UnspillableMemory,
        lacked_candidates: bool,
    ) {
        let max = memory.max();
        let busy_bytes: u64 =
            unspillable.busy_slots.iter().map(|it| memory.slots.stats(it).bytes).sum();
        // Slots in which an earlier search has found nothing are not waited for.
        let was_exhausted = lacked_candidates && !self.has_skipped_candidates.load(Relaxed);
        let has_skipped_candidates = busy_bytes > 0
            && unspillable.bytes.saturating_sub(busy_bytes) <= high_watermark(max)
            && !was_exhausted;
        self.has_skipped_candidates.store(has_skipped_candidates, Relaxed);
        // A value in constant use is back in memory at once, which must not look like a new candidate.
        let growth_bytes = max / UNSEARCHED_SHARE + unspillable.round_bytes_max;
        let below_bytes = match unspillable.bytes > high_watermark(max) {
            true => unspillable.bytes.max(max).saturating_add(growth_bytes),
            false => 0,
        };
        // Last, so that no write evicts by the figures of an earlier search.
        self.lacks_candidates_below_bytes.store(below_bytes, SeqCst);
    }

    /// Returns whether a flush has work to do, and need not wait after a failure.
    fn is_flush_due(&self) -> bool {
        let may_retry = || {
            self.write_error
                .lock()
                .as_ref()
                .is_none_or(|(_, at_ms)| clock::boot_millis() >= at_ms + WRITE_RETRY_MS)
        };
        (self.area.buffered_bytes() > 0
            || self.area.has_pending_removals()
            || self.area.is_unwritable())
            && (!self.has_write_failed() || may_retry())
    }

    /// Writes the write buffer. Waits for the disk.
    pub(crate) fn flush(&self) {
        static LOG: LogRateLimiter = LogRateLimiter::new();
        let _flushing = self.flushing.lock();
        match self.area.flush() {
            Ok(()) => self.bytes_at_write_failure.store(u64::MAX, Relaxed),
            Err(error) => {
                self.bytes_at_write_failure
                    .store(self.area.bytes().saturating_sub(self.area.buffered_bytes()), Relaxed);
                LOG.log(|others| tracing::warn!(%error, others, "values cannot be spilled, so the eviction policy applies"));
                *self.write_error.lock() = Some((error.to_string(), clock::boot_millis()));
            }
        }
    }
}

/// Returns the memory above which the spiller counts as behind, and large writes wait.
fn high_watermark(max: u64) -> u64 {
    policy::EVICTION.of(max)
}

/// Returns the limit up to which a request is admitted, if that of the node is `max`.
#[inline]
pub(super) fn admission_limit(memory: &Memory, request: Args<'_>, max: u64) -> u64 {
    let is_large = || request_bytes(request) >= LARGE_REQUEST_BYTES_MIN;
    if is_active(memory) && is_large() { high_watermark(max) } else { max }
}

fn exceeds(memory: &Memory, bytes: u64) -> bool {
    memory.max() > 0 && memory.counted_bytes() > bytes
}

/// Returns whether the node relies on spilling now, and so evicts nothing.
#[inline]
pub(crate) fn is_active(memory: &Memory) -> bool {
    memory.spill.as_ref().is_some_and(|spill| {
        !spill.has_write_failed()
            && (!spill.lacks_candidates(memory) || spill.has_skipped_candidates.load(Relaxed))
    })
}

/// Returns whether the spill file is [unwritable](SpillArea::is_unwritable).
pub(crate) fn is_unwritable(memory: &Memory) -> bool {
    memory.spill.as_ref().is_some_and(|spill| spill.area.is_unwritable())
}

/// Returns whether the disk is full or unwritable, and memory so far above the limit that no value may be loaded to be changed.
#[inline]
pub(crate) fn is_overdrawn(memory: &Memory) -> bool {
    let max = memory.max();
    let overdraft = policy::OVERDRAFT.margin(max).max(LOAD_OVERDRAFT_BYTES_MIN);
    memory.spill.as_ref().is_some_and(|spill| spill.has_write_failed())
        && exceeds(memory, max.saturating_add(overdraft))
}

/// Returns which of the values that a command has only read may stay in memory.
pub(crate) fn promotion_budget(memory: &Memory, spec: &Spec) -> PromotionBudget {
    // While this node or a replica cannot write its spill file, a value that stayed in memory could be evicted.
    let has_unwritable_replica =
        memory.durability.replication.streams().iter().any(|it| it.memory.is_spill_unwritable());
    if is_unwritable(memory) || has_unwritable_replica || memory.settings.initial.spill_eagerly {
        return PromotionBudget { bytes: 0, only_warm: false };
    }
    // A script keeps its values, since it starts over for each undeclared key that it finds on disk.
    let (Some(spill), max @ 1.., false) = (&memory.spill, memory.max(), spec.runs_other_commands())
    else {
        return PromotionBudget { bytes: u64::MAX, only_warm: false };
    };
    // A read must not cause evictions: another value has to be able to take its place on disk.
    let has_room = if spill.lacks_candidates(memory) {
        false
    } else if spill.has_write_failed() {
        !memory.is_above(policy::OVERFULL)
    } else {
        !exceeds(memory, high_watermark(max))
    };
    let headroom = policy::SPILL.margin(max);
    PromotionBudget {
        bytes: if has_room { headroom } else { 0 },
        only_warm: exceeds(memory, max - 2 * headroom),
    }
}

/// Returns whether spilling has made room for a write that is above its [limit](admission_limit). The caller must have subscribed to the
/// node's changes.
pub(crate) fn room_for_write(memory: &Memory) -> SpillRoom {
    if policy::is_always_full(memory.max()) {
        return SpillRoom::Exhausted;
    }
    // A large request counts against its own limit, and must still be admitted when the spiller has reached its target.
    room(memory)
}

/// Returns whether the [credit](WriteCredit) admits a write that has no room, and charges it.
pub(crate) fn take_write_credit(memory: &Memory, request: Args<'_>) -> bool {
    let bytes = request_bytes(request).max(LARGE_REQUEST_BYTES_MIN) as u64;
    memory
        .spill
        .as_ref()
        .is_some_and(|it| it.write_credit.lock().take(bytes, memory.counted_bytes()))
}

/// Returns the bytes that all commands together have pinned, or are about to.
pub(crate) fn pinned_bytes(memory: &Memory) -> u64 {
    let Some(spill) = &memory.spill else { return 0 };
    let permits = u64::from(PIN_PERMITS) - spill.pin_budget.available_permits() as u64;
    permits * memory.budget.limit(BufferClass::PinnedValues) / u64::from(PIN_PERMITS)
}

/// Returns the permits that a command needs to pin `bytes`. A command that exceeds the limit gets 3/4 of all permits. So such
/// commands run one at a time, and leave permits for small ones.
pub(crate) fn pin_permits(memory: &Memory, bytes: u64) -> u32 {
    let limit = memory.budget.limit(BufferClass::PinnedValues);
    (bytes.min(limit / 4 * 3) * u64::from(PIN_PERMITS) / limit) as u32
}

/// Returns whether a write that was admitted, and then had to be offloaded, may go on without room. Otherwise it would pay for credit
/// and read its values again and again.
pub(crate) fn may_readmit(memory: &Memory) -> bool {
    !memory.is_above(policy::OVERDRAFT)
}

fn room(memory: &Memory) -> SpillRoom {
    let Some(spill) = memory.spill.as_ref().filter(|_| is_active(memory)) else {
        return SpillRoom::Exhausted;
    };
    // Other slots go on while the values to spill are in a busy one.
    let is_spiller_blocked = is_blocked_by_busy_slots(memory);
    if !exceeds(memory, high_watermark(memory.max()))
        || is_spiller_blocked && !memory.is_above(policy::OVERDRAFT)
    {
        return SpillRoom::Available;
    }
    // The spiller clears the flag before it announces a change, and checks it again after the notification or an interval: no waiter is
    // missed.
    spill.has_waiters.store(true, SeqCst);
    if !is_spiller_blocked {
        spill.wake.notify_one();
    }
    SpillRoom::Pending
}

/// Returns whether the spiller cannot make room because the values to spill are in busy slots.
pub(crate) fn is_blocked_by_busy_slots(memory: &Memory) -> bool {
    memory.spill.as_ref().is_some_and(|spill| {
        spill.lacks_candidates(memory) && spill.has_skipped_candidates.load(Relaxed)
    })
}

/// Wakes the spiller, if there is one.
pub(crate) fn wake(memory: &Memory) {
    memory.spill.iter().for_each(|spill| spill.wake.notify_one());
}

/// Waits while the spiller is making room for values from the disk, for migrating slots or for the records of a replica.
pub(crate) async fn until_room(memory: &Memory) {
    let Some(spill) = &memory.spill else { return };
    let mut changes = memory.slots.changes();
    let batches = spill.batches.load(Relaxed);
    // Clients that write faster than the disk may take the room of every batch first.
    let has_turn = || spill.batches.load(Relaxed) > batches && !memory.is_above(policy::OVERFULL);
    while room(memory) == SpillRoom::Pending && !has_turn() && changes.changed().await.is_ok() {}
}

/// Reads values on another thread. A pin holds the error of a read that has failed.
pub(crate) async fn pin(memory: &Memory, values: Vec<SpilledValue>) -> Vec<ValuePin> {
    let Some(spill) = &memory.spill else { return Vec::new() };
    let permit = Arc::clone(&spill.readers).acquire_owned().await;
    let reading = task::spawn_on_disk(move || {
        let _permit = permit;
        values.iter().map(SpilledValue::pin).collect()
    });
    // Fails only when the process ends.
    reading.await.unwrap_or_default()
}

/// Spills on the calling thread until there is room, or spilling is exhausted.
pub(crate) fn make_room_blocking(memory: &Memory) {
    let Some(spill) = &memory.spill else { return };
    while memory.is_above(policy::SPILL) {
        if spill.select_batch(memory) == 0 && !spill.is_flush_due() {
            return;
        }
        spill.flush();
    }
}

/// Calls `apply` with consecutive parts of some effects, each with its spilled values pinned, and makes room between them. Waits for
/// the disk. No slot may be locked.
pub(crate) fn apply_in_parts<E>(
    memory: &Memory,
    slot: Slot,
    mut effects: &[u8],
    mut apply: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    loop {
        let Some(mut guard) = memory.spill.as_ref().and_then(|_| memory.slots.lock(slot)) else {
            return apply(effects);
        };
        let inputs = guard.entries().spilled_for_effects(effects, EFFECT_INPUT_BYTES_MAX);
        drop(guard);
        let pins: Vec<_> = inputs.values.iter().map(SpilledValue::pin).collect();
        let (part, rest) = effects.split_at(inputs.effect_bytes);
        apply(part)?;
        if rest.is_empty() {
            return Ok(());
        }
        drop((pins, inputs));
        make_room_blocking(memory);
        effects = rest;
    }
}

/// Returns the bytes that spilled values would take in memory.
pub(crate) fn spilled_bytes(memory: &Memory) -> u64 {
    memory.spill.as_ref().map_or(0, |spill| spill.area.bytes())
}

/// Returns the bytes that have been written to the spill file since the start.
pub(super) fn written_bytes(memory: &Memory) -> u64 {
    memory.spill.as_ref().map_or(0, |spill| stats::get(&spill.store.counters.written_bytes))
}

/// Returns roughly how many bytes of values the node can hold on disk, including those that it has.
pub(crate) fn capacity_bytes(memory: &Memory) -> u64 {
    // A file that is written for the first time takes up to an eighth more than its values.
    spilled_bytes(memory).max(if is_active(memory) {
        memory.settings.initial.spill_max / 9 * 8
    } else {
        0
    })
}

/// Returns the figures for the heartbeat.
pub(crate) fn heartbeat_stats(memory: &Memory) -> Option<Box<SpillStats>> {
    let spill = memory.spill.as_ref()?;
    let counters = &spill.store.counters;
    Some(Box::new(SpillStats {
        values: spill.area.values(),
        value_bytes: spill.area.bytes(),
        free_bytes: capacity_bytes(memory).saturating_sub(spill.area.bytes()),
        disk_bytes: spill.store.size_bytes(),
        disk_bytes_max: memory.settings.initial.spill_max,
        reads: stats::get(&counters.reads),
        read_p99_micros: counters.read_latency.percentile(99.0),
        read_errors: stats::get(&counters.read_errors),
        is_unwritable: spill.area.is_unwritable(),
        write_error: spill.write_error(),
    }))
}
