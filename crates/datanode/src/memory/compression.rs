//! Compression: near the memory limit, cold strings are compressed before any value is spilled or evicted
//! (docs/internals/memory.md#compression).
//!
//! Compression is local to a node. Replicas, migrations and the data directory get plain values, and each node compresses its own.
//! One thread runs the *passes* of the store's [`Compressor`]. Clients and replication streams never wait for it: if it is too slow,
//! keys are evicted. Other work brings keys faster than any client, and must not cost keys:
//!
//! - A migration or the copy of a database [waits](until_room_for_import) for the thread.
//! - A node that loads its data directory [compresses](make_room_blocking) as it goes.
//! - If the limit falls below the memory in use, the node keeps a higher limit until an [urgent](Memory::compress_urgently) pass has ended.
//!
//! Only the values of evictable keys are compressed. A new policy is [refused](check_settings) if the others would not fit.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use annulet_cluster::message::CompressionStats;
use annulet_commands::Flags;
use annulet_net::{clock, task};
use annulet_ring::Slot;
use annulet_store::{
    CompressionGoal, CompressionState, Compressor, DbKind, EvictableKeys, UnixMillis,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::capacity::ImportCapacity;
use super::{Memory, policy};
use crate::config::Config;
use crate::state::lifecycle::Lifecycle;
use crate::state::stats;

/// Compression saves at most this many times `maxmemory`. Snapshots and migrations carry plain values, and must stay affordable.
const SAVED_FACTOR_MAX: u64 = 3;
/// A pass is due when plain values of 1/16 of the memory in use have been written since the previous pass began.
const PASS_INTERVAL_SHARE: u64 = 16;
/// A node that is not evicting starts a pass when 1/64 of its memory is left before eviction. Passes are at least that far apart.
const EARLY_PASS_SHARE: u64 = 64;
/// Reading 32 bytes of compressed values counts like writing one byte. Reads need a pass only to make room for values that became hot.
const READ_BYTES_PER_WRITTEN: u64 = 32;
/// A pass is futile if it saves less than 1/32 of the written bytes that it was due for. Each further futile pass doubles the interval.
const FUTILE_SHARE: u64 = 32;
/// The interval doubles at most this often, to twice the memory in use.
const DOUBLINGS_MAX: u32 = 5;
/// An import waits for at most this many rounds for one part of its data, because a pass may find nothing to compress for a long time.
const IMPORT_WAIT_ROUNDS_MAX: u64 = 64;
/// It also waits for at most this many milliseconds. That is enough to train a dictionary on a busy machine.
const IMPORT_WAIT_MS_MAX: u64 = 2_000;
/// The pause between two passes that look for unevictable keys with compressed values, in milliseconds.
const DECOMPRESSION_RETRY_MS: u64 = 1000;
/// Reads may let the keys grow by 1/256 of `maxmemory` between two rounds of the reclaimer.
const PROMOTION_SHARE: u64 = 256;
/// Reads leave at least this many bytes free, because the memory in use is not counted exactly.
const PROMOTION_MARGIN_BYTES_MIN: u64 = 64 * 1024;

/// The compressed values of a node, and the state of the thread that compresses.
pub(crate) struct Compression {
    pub(crate) state: Arc<CompressionState>,
    work: Mutex<CompressionWork>,
    /// The next pass is due when the [activity](activity_bytes) reaches this many bytes; 0 during a pass.
    due_at_bytes: AtomicU64,
    /// The activity between the beginnings of two passes, in bytes.
    interval_bytes: AtomicU64,
    /// How often urgent compression was asked for, and the number of the latest such demand that has been met.
    demands: AtomicU64,
    met_demand: AtomicU64,
    /// Whether the policy has changed since the latest pass began, so that unevictable keys may have compressed values.
    has_policy_changed: AtomicBool,
    /// Whether the latest pass may have left an unevictable key with a compressed value.
    has_unevictable_values: AtomicBool,
    /// The memory that all passes have freed, in bytes.
    pub(crate) freed_bytes: AtomicU64,
    /// The value of `freed_bytes` at which all imports that wait now have their room.
    claimed_bytes: AtomicU64,
    /// The number of rounds in all passes.
    rounds: AtomicU64,
    /// The CPU time of all passes in microseconds.
    pub(crate) cpu_micros: AtomicU64,
    wake: Notify,
}

#[derive(Default)]
struct CompressionWork {
    compressor: Compressor,
    pass: Option<PassProgress>,
    /// The [written bytes](Memory::written_bytes) at the beginning of the previous pass.
    previous_written_bytes: u64,
    /// The [displaced bytes](Memory::displaced_bytes) at the end of the previous pass.
    previous_displaced_bytes: u64,
    /// The number of futile passes in a row.
    futile_passes: u32,
    /// Whether a value was compressed with the compressor's present dictionaries.
    has_compressed: bool,
    /// Whether the log says that the values of unevictable keys do not fit.
    has_warned: bool,
    /// No pass begins before this boot time in milliseconds only to decompress values.
    retry_at_ms: u64,
}

struct PassProgress {
    /// The [activity](activity_bytes) at the beginning.
    began_at_bytes: u64,
    /// The [written bytes](Memory::written_bytes) at the beginning.
    written_bytes: u64,
    saved_bytes: u64,
    /// Whether the pass decompresses the values of unevictable keys.
    decompresses: bool,
    /// The open demand for urgent compression when the pass began. Only such a pass shows that nothing more can be saved.
    demand: Option<u64>,
    has_skipped: bool,
}

impl Compression {
    pub(super) fn new() -> Self {
        Self {
            state: Arc::new(CompressionState::new(clock::monotonic_nanos)),
            work: Mutex::default(),
            due_at_bytes: AtomicU64::new(0),
            interval_bytes: AtomicU64::new(0),
            demands: AtomicU64::new(0),
            met_demand: AtomicU64::new(0),
            has_policy_changed: AtomicBool::new(false),
            has_unevictable_values: AtomicBool::new(false),
            freed_bytes: AtomicU64::new(0),
            claimed_bytes: AtomicU64::new(0),
            rounds: AtomicU64::new(0),
            cpu_micros: AtomicU64::new(0),
            wake: Notify::new(),
        }
    }

    /// Returns whether the node is compressing its way down to a lower `maxmemory`.
    pub(super) fn is_urgent(&self) -> bool {
        self.open_demand().is_some()
    }

    fn open_demand(&self) -> Option<u64> {
        Some(self.demands.load(SeqCst)).filter(|it| *it > self.met_demand.load(SeqCst))
    }

    /// Returns whether keys that a new policy has made unevictable may still have compressed values.
    pub(crate) fn has_unevictable_values(&self) -> bool {
        self.has_unevictable_values.load(Relaxed)
    }

    /// Returns the flags of the commands that a full node refuses. Commands such as RENAME, which may decompress a value, are refused only
    /// while unevictable keys have compressed values.
    pub(crate) fn refused_when_full(&self) -> Flags {
        match self.has_unevictable_values() {
            true => Flags::DENY_OOM.and(Flags::MAY_DECOMPRESS),
            false => Flags::DENY_OOM,
        }
    }

    /// Returns the figures for the heartbeat; `None` if the node has never compressed a value.
    pub(crate) fn heartbeat_stats(&self) -> Option<Box<CompressionStats>> {
        (stats::get(&self.freed_bytes) > 0).then(|| {
            Box::new(CompressionStats {
                values: self.state.values(),
                saved_bytes: self.state.saved_bytes(),
                cpu_ms: (stats::get(&self.cpu_micros) + self.state.decompression_micros()) / 1000,
            })
        })
    }
}

impl Memory {
    /// Tells the store which keys may be evicted. To be called after a change of the limit or of a policy.
    pub(super) fn update_evictable_keys(&self) {
        let Compression { state, has_policy_changed, .. } = &self.compression;
        let capacity = ImportCapacity::under(self, self.configured_max(), |kind| self.policy(kind));
        for kind in DbKind::ALL {
            // The test mode covers the databases without eviction too.
            let keys = match self.settings.initial.compress_eagerly {
                true => EvictableKeys::All,
                false => capacity.evictable_keys(kind),
            };
            let before = state.evictable(kind);
            state.set_evictable(kind, keys);
            if keys > before && self.compression.is_urgent() {
                // More keys may be compressed now, so the running pass has to restart.
                self.compression.demands.fetch_add(1, SeqCst);
            } else if keys < before {
                // After the store's state, so that the pass which takes this flag sees the new policy.
                has_policy_changed.store(true, SeqCst);
            }
        }
    }

    /// Asks for a whole pass at once, if that can save memory. The limit falls only with the saved bytes until that pass has ended.
    pub(super) fn compress_urgently(&self) {
        // The eager test mode runs no passes, so nothing would meet the demand. A second demand would restart the running pass.
        if !self.settings.initial.compress_eagerly
            && !self.compression.is_urgent()
            && may_compress(self)
            && self.slots.keyspace().has_compressible_values()
        {
            self.compression.demands.fetch_add(1, SeqCst);
            self.compression.wake.notify_one();
        }
    }

    /// Wakes the thread that compresses, if a pass is due.
    pub(crate) fn wake_compression(&self) {
        if is_due(self) {
            self.compression.wake.notify_one();
        }
    }

    /// Wakes the thread that compresses if it has to clean up, and lets reads use the room below `target`, at which keys would be
    /// spilled or evicted. To be called regularly.
    pub(crate) fn check_compression(&self, target: u64) {
        let Compression { state, .. } = &self.compression;
        let has_cleanup = match state.values() {
            0 => state.dictionaries() > 0,
            _ => {
                self.compression.has_policy_changed.load(Relaxed)
                    || self.compression.has_unevictable_values()
            }
        };
        if has_cleanup || self.compression.is_urgent() || self.settings.initial.compress_eagerly {
            self.compression.wake.notify_one();
        }
        let max = self.configured_max();
        let counted_bytes = self.counted_bytes();
        let is_ample = counted_bytes < policy::AMPLE.of(max);
        // Deletions lower the activity, and must not put off the next pass.
        let latest_bytes = activity_bytes(self) + stats::get(&self.compression.interval_bytes);
        self.compression.due_at_bytes.fetch_min(if is_ample { 0 } else { latest_bytes }, Relaxed);
        let step_bytes = max / PROMOTION_SHARE;
        let room_bytes =
            target.saturating_sub(counted_bytes + step_bytes.max(PROMOTION_MARGIN_BYTES_MIN));
        state.set_promotion_credit(room_bytes.min(step_bytes), is_ample);
    }
}

/// Returns a number that grows with the plain bytes that are written to the node, or read from compressed values.
fn activity_bytes(memory: &Memory) -> u64 {
    memory.written_bytes() + memory.compression.state.decompressed_bytes() / READ_BYTES_PER_WRITTEN
}

/// Returns whether memory is short, and further values may be compressed.
fn may_compress(memory: &Memory) -> bool {
    let max = memory.configured_max();
    max > 0
        && memory.counted_bytes() > policy::RECLAIM.of(max)
        && memory.compression.state.saved_bytes() < saved_bytes_max(memory)
}

/// Returns whether the thread should be compressing now.
pub(crate) fn is_due(memory: &Memory) -> bool {
    may_compress(memory)
        && (memory.compression.is_urgent()
            || activity_bytes(memory) >= memory.compression.due_at_bytes.load(Relaxed))
}

/// Returns the most bytes that compression may save; 0 if the settings allow none. The plain values must fit twice into the disk of a
/// data directory, as a snapshot and as the log after it. A full disk would stop all writes.
pub(crate) fn saved_bytes_max(memory: &Memory) -> u64 {
    let state = &memory.compression.state;
    let max = memory.configured_max();
    let evicts = DbKind::ALL.iter().any(|kind| state.evictable(*kind) != EvictableKeys::None);
    if max == 0 || policy::is_always_full(max) || !state.is_enabled() || !evicts {
        return 0;
    }
    let usage = memory.durability.persistence.as_ref().map(|it| it.snapshots.lock().usage);
    let disk_bytes =
        usage.map_or(0, |it| it.available_bytes.saturating_add(it.log_bytes + it.snapshot_bytes));
    // The disk is not measured before the directory is loaded.
    let for_disk = if disk_bytes == 0 {
        u64::MAX
    } else {
        (disk_bytes / 2).saturating_sub(memory.content_bytes())
    };
    memory.with_copy_allowance(max).saturating_mul(SAVED_FACTOR_MAX).min(for_disk)
}

/// Returns whether neither eviction nor spilling can make room. May lock all slots, one after another.
fn is_full_of_unevictable_keys(memory: &Memory) -> bool {
    let capacity = ImportCapacity::of(memory);
    capacity.used_bytes() >= capacity.limit_bytes()
}

impl CompressionWork {
    /// Runs one round of a pass, if there is work. Returns false if there is none.
    fn step(&mut self, memory: &Memory, pause: impl Fn()) -> bool {
        let compression = &memory.compression;
        let keyspace = memory.slots.keyspace();
        // This is read first, so that a demand which is made meanwhile does not count as met below.
        let demand = compression.open_demand();
        let compresses = is_due(memory);
        if compression.state.values() == 0 {
            compression.has_unevictable_values.store(false, Relaxed);
            // The dictionary holds fragments of values that no longer exist, as after a FLUSHALL.
            if self.has_compressed || !may_compress(memory) {
                *self = Self::default();
            }
        }
        if compression.has_policy_changed.swap(false, SeqCst) && compression.state.values() > 0 {
            compression.has_unevictable_values.store(true, Relaxed);
            self.pass = None;
            self.retry_at_ms = 0;
        }
        let decompresses = match &self.pass {
            Some(pass) if pass.decompresses => true,
            _ => compression.has_unevictable_values() && clock::boot_millis() >= self.retry_at_ms,
        };
        let room_bytes = match decompresses {
            true => ImportCapacity::of(memory)
                .memory_limit_bytes()
                .saturating_sub(memory.counted_bytes()),
            false => 0,
        };
        if decompresses
            && room_bytes == 0
            && !self.has_warned
            && is_full_of_unevictable_keys(memory)
        {
            self.has_warned = true;
            tracing::warn!(
                "keys that cannot be evicted stay compressed, because their plain values do not fit into maxmemory; raise maxmemory or delete keys before you restart or drain this node"
            );
        }
        if let Some(demand) = demand.filter(|_| !compresses) {
            compression.met_demand.store(demand, SeqCst);
        }
        // A pass begins anew when its purpose changes, because it must visit all slots for the new purpose.
        let is_outdated =
            |pass: &mut PassProgress| (pass.decompresses, pass.demand) != (decompresses, demand);
        self.pass.take_if(is_outdated);
        if !compresses && room_bytes == 0 {
            return false;
        }
        let pass = self.pass.get_or_insert_with(|| {
            self.compressor.restart();
            compression.due_at_bytes.store(0, Relaxed);
            PassProgress {
                began_at_bytes: activity_bytes(memory),
                written_bytes: memory.written_bytes(),
                saved_bytes: 0,
                decompresses,
                demand,
                has_skipped: false,
            }
        });
        let began_micros = clock::thread_cpu_micros();
        let now = UnixMillis(clock::unix_millis());
        let goal = CompressionGoal { compresses, room_bytes };
        let round =
            self.compressor.round(keyspace, now, |slot| memory.slots.lock(slot), pause, goal);
        stats::add(&compression.cpu_micros, clock::thread_cpu_micros() - began_micros);
        stats::add(&compression.freed_bytes, round.saved_bytes);
        stats::add(&compression.rounds, 1);
        self.has_compressed |= round.saved_bytes > 0;
        pass.saved_bytes += round.saved_bytes;
        pass.has_skipped |= round.has_skipped;
        if round.has_ended {
            self.end_pass(memory);
        }
        true
    }

    /// Decides when the next pass is due.
    fn end_pass(&mut self, memory: &Memory) {
        let Some(pass) = self.pass.take() else { return };
        let compression = &memory.compression;
        if pass.decompresses {
            compression.has_unevictable_values.store(pass.has_skipped, Relaxed);
            self.retry_at_ms = clock::boot_millis() + DECOMPRESSION_RETRY_MS;
        }
        let used_bytes = memory.slots.keyspace().used_bytes();
        let previous_bytes =
            std::mem::replace(&mut self.previous_written_bytes, pass.written_bytes);
        let new_bytes = pass.written_bytes.saturating_sub(previous_bytes).min(used_bytes);
        // A pass that was due mostly for reads says nothing about the next writes.
        let is_for_writes =
            new_bytes >= stats::get(&compression.interval_bytes).min(used_bytes) / 2;
        let is_futile = is_for_writes && pass.saved_bytes < new_bytes / FUTILE_SHARE;
        self.futile_passes = if is_futile { self.futile_passes.saturating_add(1) } else { 0 };
        let doublings = self.futile_passes.saturating_sub(1).min(DOUBLINGS_MAX);
        let displaced_bytes = memory.displaced_bytes();
        let is_evicting = std::mem::replace(&mut self.previous_displaced_bytes, displaced_bytes)
            != displaced_bytes;
        let early_bytes = used_bytes / EARLY_PASS_SHARE;
        let room_bytes = policy::SPILL.of(memory.max()).saturating_sub(used_bytes + early_bytes);
        let interval_max = if is_evicting { u64::MAX } else { room_bytes.max(early_bytes) };
        let interval_bytes = (used_bytes / PASS_INTERVAL_SHARE).min(interval_max) << doublings;
        compression.interval_bytes.store(interval_bytes, Relaxed);
        // After a large saving, the next pass starts at once. The hottest eighth of the memory stays plain, and that eighth is now smaller.
        let due_at_bytes = if pass.saved_bytes > interval_bytes {
            0
        } else {
            pass.began_at_bytes + interval_bytes
        };
        compression.due_at_bytes.store(due_at_bytes, Relaxed);
        if let Some(demand) = pass.demand.filter(|_| due_at_bytes > 0) {
            compression.met_demand.store(demand, SeqCst);
        }
    }
}

/// Compresses whenever that is due, until the node stops.
pub(crate) async fn run(memory: &Memory, lifecycle: &Lifecycle) {
    loop {
        tokio::select! {
            biased;
            () = lifecycle.stopped() => return,
            () = memory.compression.wake.notified() => {}
        }
        // Until its first configuration, a node does not know which policy CONFIG SET has chosen.
        if memory.settings.start_version.get().is_none() {
            continue;
        }
        if memory.settings.initial.compress_eagerly {
            Slot::all()
                .filter_map(|slot| memory.slots.lock(slot))
                .for_each(|mut guard| guard.entries().compress_all());
            continue;
        }
        while !lifecycle.is_stopped() && memory.compression.work.lock().step(memory, task::pace) {
            tokio::task::yield_now().await;
        }
    }
}

/// Compresses on the calling thread for as long as that is due. No slot may be locked.
pub(crate) fn make_room_blocking(memory: &Memory) {
    while is_due(memory) && memory.compression.work.lock().step(memory, || {}) {}
}

/// Waits while compression is behind, until it has made room for `bytes` that have arrived from another node.
pub(super) async fn until_room_for_import(memory: &Memory, bytes: u64) {
    if !is_due(memory) {
        return;
    }
    let freed_bytes = || stats::get(&memory.compression.freed_bytes);
    // Clients may take the room first, and the import must still go on. So imports queue for the freed bytes, and each waits for twice
    // its own: keys take more memory than their effects.
    let claimed = &memory.compression.claimed_bytes;
    claimed.fetch_max(freed_bytes(), Relaxed);
    let enough_bytes = claimed.fetch_add(2 * bytes, Relaxed) + 2 * bytes;
    let deadline_ms = clock::boot_millis() + IMPORT_WAIT_MS_MAX;
    let rounds = || stats::get(&memory.compression.rounds);
    let last_round = rounds() + IMPORT_WAIT_ROUNDS_MAX;
    while is_due(memory)
        && freed_bytes() < enough_bytes
        && rounds() < last_round
        && clock::boot_millis() < deadline_ms
    {
        memory.compression.wake.notify_one();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    // A claim that was not needed or not met must not delay later imports.
    claimed.fetch_sub(enough_bytes.saturating_sub(freed_bytes()).min(2 * bytes), Relaxed);
}

/// The keys that new settings make unevictable do not fit into a node once their values are decompressed.
#[derive(Debug, thiserror::Error)]
#[error(
    "with this setting, compressed values must be decompressed, and the keys would take {needed_mb} MB on {node}, which has room for {limit_mb} MB; delete keys first, or raise maxmemory"
)]
pub(crate) struct DecompressionTooLarge {
    node: String,
    needed_mb: u64,
    limit_mb: u64,
}

/// Checks whether the node has room for the values that it would have to decompress under new settings. Locks all slots, one after
/// another, if there are such values.
///
/// # Errors
/// When the unevictable keys would not fit.
pub(crate) fn check_settings(memory: &Memory, new: &Config) -> Result<(), DecompressionTooLarge> {
    let state = &memory.compression.state;
    let capacity =
        ImportCapacity::under(memory, memory.limit_under(new), |kind| new.eviction_policy(kind));
    let is_narrower =
        DbKind::ALL.iter().any(|kind| capacity.evictable_keys(*kind) < state.evictable(*kind));
    if !is_narrower || state.saved_bytes() == 0 {
        return Ok(());
    }
    let mut needed_bytes = 0;
    let mut grows = false;
    for slot in Slot::all() {
        let figures = memory.slots.stats(slot);
        let bytes = capacity.unevictable_plain_bytes(slot, &figures);
        needed_bytes += bytes;
        grows |= bytes > 0 && figures.saved_bytes > 0;
    }
    let limit_bytes = capacity.limit_bytes();
    if !grows || needed_bytes <= limit_bytes {
        return Ok(());
    }
    Err(DecompressionTooLarge {
        node: memory.topology.me().id.to_string(),
        needed_mb: needed_bytes.div_ceil(1_000_000),
        limit_mb: limit_bytes / 1_000_000,
    })
}
