//! The memory limit of a node: what counts, what is evicted to keep it, and when a write is refused.
//!
//! Entries and their tables count. Requests, replies and scripts are limited by the [`BufferBudget`], and no key is evicted for them.
//! A background thread keeps some memory free, so that writes do not wait. A write that finds none free evicts keys itself.
//!
//! [Expired keys](expiry) go first: before a key is evicted or a write is refused, the slots that have any are scanned.
//!
//! Cold strings are [compressed](compression) before keys are evicted. A node that [spills](spill) evicts only when that frees no memory.
//!
//! The sharded and the unsharded databases share the limit. Each kind has its own policy, and a reserve that the other cannot
//! take (decision 0045).

pub(crate) mod access_reports;
pub(crate) mod analysis;
mod background;
pub(crate) mod capacity;
pub(crate) mod compression;
pub(crate) mod database_sizes;
mod eviction;
mod expiry;
mod headroom;
pub(crate) mod largest_keys;
mod mode_switch;
mod protection;
pub(crate) mod replicas;
mod resident;
pub(crate) mod spill;
pub(crate) mod totals;
mod usage;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64};
use std::time::Duration;

use annulet_cluster::message::UnevictableMemory;
use annulet_cluster::view::View;
use annulet_commands::CommandLimits;
use annulet_net::{clock, process, random};
use annulet_resp::{Args, REPLY_BYTES_MAX};
use annulet_store::{Db, DbKind, DetachedEntries, Evictor};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::analysis::CacheAnalysis;
use self::compression::Compression;
use self::expiry::ExpiredSearch;
use self::resident::ResidentMemory;
use self::spill::Spill;
use self::usage::MemoryUsage;
use crate::config::Config;
pub(crate) use crate::config::eviction_policy::EvictionPolicy;
use crate::durability::Durability;
use crate::pubsub::PubSub;
use crate::state::buffer_budget::{BudgetInputs, BufferBudget, BufferClass};
use crate::state::clients::Clients;
use crate::state::memory_levels::{self as levels, MemoryLevel};
use crate::state::settings::NodeSettings;
use crate::state::slots::LocalSlots;
use crate::state::stats::Stats;
use crate::state::topology::LocalTopology;
use crate::util::lazy_free::LazyFree;

/// How often the background thread checks for free memory, if nothing wakes it before.
const INTERVAL: Duration = Duration::from_millis(10);
/// How often the background thread checks while the memory of the keys does not change.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// How long the background thread evicts before its other tasks run, in milliseconds. That includes its pauses for the workers.
const TIME_SLICE_MS: u64 = 7;
/// The reply to a read may take this many bytes, however low the limit is.
const READ_REPLY_BYTES_MIN: usize = 64 * 1024 * 1024;
/// Under a lower limit even an empty node is full, as a Redis is. Tools set such a limit to provoke `-OOM`.
const USABLE_BYTES_MIN: u64 = 1024 * 1024;

/// The memory of a node's keys: its limit, compression, spilling and eviction.
pub(crate) struct Memory {
    /// The limit in bytes; 0: none.
    max: AtomicU64,
    /// The most bytes by which the copy of a database may raise the limit: see [`mode_switch`].
    copy_allowance_max: AtomicU64,
    /// The limit in bytes while it [falls gradually](Self::lower_limit_gradually) to a lower `maxmemory`; 0: none.
    falling_max: AtomicU64,
    /// See [`Self::nominal_max`].
    nominal_max: AtomicU64,
    /// The bytes in use below which every write fits.
    ample_below: AtomicU64,
    /// The limits for buffers, which follow from the memory that the keys leave.
    pub(crate) budget: Arc<BufferBudget>,
    /// Locked while the limits are computed and passed on, so that the last change wins in all of them.
    budget_inputs: Mutex<BudgetInputs>,
    pub(crate) lazy_free: LazyFree,
    /// Held while a cluster-wide KEYS collects names on this node, because the budget has room for only one such list.
    pub(crate) keys_turn: tokio::sync::Mutex<()>,
    /// The limits that commands read.
    pub(crate) commands: CommandLimits,
    /// The eviction of each kind of database, by its [`DbKind`].
    evictions: [EvictionState; 2],
    samples: AtomicU32,
    expired_search: Mutex<ExpiredSearch>,
    /// Whether the background thread [evicts nothing yet](expiry::ExpiryGrace), and the owners of replicas should remove only expired keys.
    awaits_expiry: AtomicBool,
    /// The [reports of accesses](access_reports) have covered the time before this one, in Unix milliseconds.
    accesses_reported_until: AtomicU64,
    /// Wakes the idle background thread when a write has found no free memory.
    shortage: Notify,
    /// Whether a migration has brought entries since the background thread last measured the growth.
    has_imported: AtomicBool,
    /// Set when keys are evicted, or a write finds no free memory. Housekeeping resets it.
    pub(crate) has_run_short: AtomicBool,
    /// Number of evicted keys.
    pub(crate) evicted: AtomicU64,
    /// Bytes of the evicted keys.
    evicted_bytes: AtomicU64,
    /// Resident memory of the process compared with the bytes in use.
    pub(crate) resident: ResidentMemory,
    pub(crate) compression: Compression,
    /// Whether a command may meet a spilled value, or the node runs in a test mode that acts after each command.
    pub(crate) has_command_hooks: bool,
    /// The values on disk, if there is a `spill_dir`.
    pub(crate) spill: Option<Box<Spill>>,
    /// The last measurement of unevictable keys, for heartbeats.
    pub(crate) unevictable: Mutex<UnevictableMemory>,
    pub(crate) analysis: CacheAnalysis,
    settings: Arc<NodeSettings>,
    topology: Arc<LocalTopology>,
    slots: Arc<LocalSlots>,
    clients: Arc<Clients>,
    stats: Arc<Stats>,
    durability: Arc<Durability>,
    pubsub: Arc<PubSub>,
}

/// The other parts of a node that [`Memory`] works with.
pub(crate) struct MemoryDependencies {
    pub(crate) budget: Arc<BufferBudget>,
    pub(crate) settings: Arc<NodeSettings>,
    pub(crate) topology: Arc<LocalTopology>,
    pub(crate) slots: Arc<LocalSlots>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) durability: Arc<Durability>,
    pub(crate) pubsub: Arc<PubSub>,
}

/// The eviction policy of one kind of database, and the progress of its eviction.
#[derive(Debug)]
struct EvictionState {
    policy: AtomicU8,
    evictor: Mutex<Evictor>,
    /// No key to evict is looked for until this boot time in milliseconds, since there was none just before.
    backoff_until_ms: AtomicU64,
    /// The policy to which the back-off applies. A round under the former policy may end after a change.
    backoff_policy: AtomicU8,
    /// Whether the latest round that found no key has skipped a busy or migrating slot.
    has_skipped: AtomicBool,
    /// If that round has met only keys with read leases, this is the boot time in milliseconds by which those leases end.
    leased_until_ms: AtomicU64,
}

impl EvictionState {
    fn new(kind: DbKind, policy: EvictionPolicy) -> Self {
        Self {
            policy: AtomicU8::new(policy as u8),
            evictor: Mutex::new(Evictor::new(kind, random::u64())),
            backoff_until_ms: AtomicU64::new(0),
            backoff_policy: AtomicU8::new(policy as u8),
            has_skipped: AtomicBool::new(false),
            leased_until_ms: AtomicU64::new(0),
        }
    }
}

impl Memory {
    /// Creates the limit that the settings name. "auto" means none until [`Self::set_limit`] has worked it out.
    pub(crate) fn new(
        dependencies: MemoryDependencies,
        workers: usize,
        spill: Option<Spill>,
    ) -> Self {
        let MemoryDependencies {
            budget,
            settings,
            topology,
            slots,
            clients,
            stats,
            durability,
            pubsub,
        } = dependencies;
        let config = &settings.initial;
        resident::check_room_for_huge_pages(config);
        let max = config.maxmemory_bytes().unwrap_or(0);
        let budget_inputs = Mutex::new(BudgetInputs {
            node_bytes: process::memory_limit_bytes(),
            maxmemory: max,
            maxmemory_clients: config.maxmemory_clients,
            workers: workers as u64,
            ..BudgetInputs::default()
        });
        let memory = Self {
            budget,
            budget_inputs,
            lazy_free: LazyFree::default(),
            keys_turn: tokio::sync::Mutex::default(),
            max: AtomicU64::new(max),
            copy_allowance_max: AtomicU64::new(0),
            nominal_max: AtomicU64::new(nominal_max(config)),
            ample_below: AtomicU64::new(ample_below(max)),
            commands: CommandLimits::new(usable(max)),
            evictions: DbKind::ALL
                .map(|kind| EvictionState::new(kind, config.eviction_policy(kind))),
            shortage: Notify::new(),
            samples: AtomicU32::new(config.maxmemory_samples),
            expired_search: Mutex::default(),
            awaits_expiry: AtomicBool::new(false),
            accesses_reported_until: AtomicU64::new(clock::unix_millis()),
            has_imported: AtomicBool::new(false),
            falling_max: AtomicU64::new(0),
            has_run_short: AtomicBool::new(false),
            evicted: AtomicU64::new(0),
            evicted_bytes: AtomicU64::new(0),
            resident: ResidentMemory::default(),
            compression: Compression::new(),
            has_command_hooks: spill.is_some() || config.compress_eagerly,
            spill: spill.map(Box::new),
            unevictable: Mutex::default(),
            analysis: CacheAnalysis::default(),
            settings,
            topology,
            slots,
            clients,
            stats,
            durability,
            pubsub,
        };
        memory.update_budget(|_| {});
        memory
    }

    /// Returns the limit that is in effect, in bytes; 0: none. It is higher than `maxmemory` while a database is being copied, and
    /// while the node [adapts](Self::adapt_to_limit) to a lower `maxmemory`.
    pub(crate) fn max(&self) -> u64 {
        match self.with_copy_allowance(self.configured_max()) {
            0 => 0,
            max => max
                .max(self.compression.interim_max.load(Relaxed))
                .max(self.falling_max.load(Relaxed)),
        }
    }

    /// Keeps a higher limit for a while if the keys exceed `maxmemory`, so that no more of them are evicted than necessary. To be called
    /// after `maxmemory` or a policy has changed, before the settings are unlocked: eviction reads the limit under that lock.
    pub(crate) fn adapt_to_limit(&self) {
        self.compress_before_evicting();
        self.lower_limit_gradually();
    }

    /// Returns `maxmemory` in bytes; 0: none.
    pub(crate) fn configured_max(&self) -> u64 {
        self.max.load(Relaxed)
    }

    /// Returns the limit from which the node's weight follows, in bytes; 0: none. With "auto" it is not divided among the nodes of this
    /// machine, because their weights would then depend on the order in which they have started.
    pub(crate) fn nominal_max(&self) -> u64 {
        self.nominal_max.load(Relaxed)
    }

    /// Returns the largest reply to a read in bytes: twice the limit, if the buffer budget allows that.
    pub(crate) fn read_reply_bytes_max(&self) -> usize {
        let bytes = match self.max() as usize {
            0 => REPLY_BYTES_MAX,
            max => max.saturating_mul(2).clamp(READ_REPLY_BYTES_MIN, REPLY_BYTES_MAX),
        };
        bytes.min(self.budget.command_bytes_max() as usize)
    }

    /// Frees what a command has removed, in the background if it is large. Must be called inside a runtime, with no slot locked.
    #[cold]
    pub(crate) fn free_large(&self, garbage: Vec<DetachedEntries>) {
        self.lazy_free.free_large(garbage, self.budget.limit(BufferClass::LazyFree));
    }

    /// Wakes the background eviction, if it is idle.
    pub(crate) fn note_shortage(&self) {
        self.shortage.notify_one();
    }

    /// Notes that a migration has brought entries.
    pub(crate) fn note_import(&self) {
        self.has_imported.store(true, Relaxed);
    }

    /// Sets the limit in bytes; 0: none.
    pub(crate) fn set_max(&self, bytes: u64) {
        self.max.store(bytes, Relaxed);
        self.ample_below.store(ample_below(bytes), Relaxed);
        self.commands.maxmemory.store(usable(bytes), Relaxed);
        self.clients.set_maxmemory(usable(bytes));
        self.update_budget(|inputs| inputs.maxmemory = bytes);
        self.update_evictable_keys();
    }

    /// Returns the eviction policy of a kind of database.
    pub(crate) fn policy(&self, kind: DbKind) -> EvictionPolicy {
        EvictionPolicy::from_repr(self.evictions[kind as usize].policy.load(Relaxed))
    }

    /// Returns with how many random entries an evicted one is compared, in effect.
    pub(crate) fn samples(&self) -> u32 {
        self.samples.load(Relaxed)
    }

    pub(crate) fn set_samples(&self, samples: u32) {
        self.samples.store(samples, Relaxed);
    }

    /// Sets the eviction policy of one kind of database. The node must have joined a cluster.
    pub(crate) fn set_policy(&self, kind: DbKind, name: &str) {
        let policy = EvictionPolicy::parse(name).unwrap_or_default();
        self.evictions[kind as usize].policy.store(policy as u8, Relaxed);
        for stream in self.durability.replication.streams().iter() {
            stream.memory.set_can_evict(kind, true);
        }
        self.slots.keyspace().track_frequency(kind, policy.is_lfu());
        self.update_evictable_keys();
    }

    /// Sets the limit to `maxmemory`.
    ///
    /// With "auto" the DataNodes on this machine share its memory. That depends on the members that the node knows now, and stays
    /// when others start later.
    pub(crate) fn set_limit(&self, config: &Config) {
        let nodes = self.nodes_sharing_memory(config);
        self.nominal_max.store(nominal_max(config), Relaxed);
        self.set_max(self.nominal_max() / nodes);
        self.update_budget(|inputs| inputs.node_bytes = process::memory_limit_bytes() / nodes);
        resident::check_room_for_huge_pages(config);
        // Writes that wait for memory may fit under the new limit.
        self.slots.changed();
    }

    /// Returns the limit in bytes that [`set_limit`](Self::set_limit) would set.
    fn limit_under(&self, config: &Config) -> u64 {
        nominal_max(config) / self.nodes_sharing_memory(config)
    }

    fn nodes_sharing_memory(&self, config: &Config) -> u64 {
        let is_shared =
            config.maxmemory_bytes().is_none() && process::memory_limit_bytes() != u64::MAX;
        if is_shared { self.nodes_on_this_machine() } else { 1 }
    }

    /// Changes the inputs of the buffer budget, and passes the new limits on to commands.
    pub(crate) fn update_budget(&self, change: impl FnOnce(&mut BudgetInputs)) {
        let mut inputs = self.budget_inputs.lock();
        change(&mut inputs);
        let has_risen = self.budget.set(*inputs);
        self.commands.string_bytes_max.store(self.budget.request_bytes_max(), Relaxed);
        self.commands.temporary_bytes_max.store(self.budget.command_bytes_max(), Relaxed);
        drop(inputs);
        if has_risen {
            // Commands that wait at a limit may fit under the new one.
            self.slots.changed();
        }
    }

    /// Returns the number of nodes on this machine, which is at least 1. Until the node has a topology, the number comes from its data
    /// directory.
    fn nodes_on_this_machine(&self) -> u64 {
        match (self.topology.view(), &self.durability.persistence) {
            (view, Some(persistence)) if view.version() == 0 => {
                persistence.loaded_nodes_on_machine.load(Relaxed).max(1)
            }
            (view, _) => self.members_on_this_machine(&view),
        }
    }

    /// Returns the number of members of `view` on this machine, which is at least 1.
    pub(crate) fn members_on_this_machine(&self, view: &View) -> u64 {
        let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
        let here = host(&self.settings.resolved.announce.client);
        let neighbours =
            view.members().iter().filter(|member| host(&member.addresses.client) == here);
        neighbours.count().max(1) as u64
    }

    /// Returns how many more bytes fit before keys are evicted; `None`: there is no limit, or the policies evict nothing.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let max = self.max();
        let evicts = max > 0 && DbKind::ALL.iter().any(|kind| self.policy(*kind).rule().is_some());
        (evicts && self.slots.has_keyspace()).then(|| {
            max.saturating_add(spill::capacity_bytes(self)).saturating_sub(self.content_bytes())
        })
    }

    /// Returns the bytes that the keys would take if no value were spilled.
    pub(crate) fn content_bytes(&self) -> u64 {
        self.slots.keyspace().used_bytes() + spill::spilled_bytes(self)
    }

    /// Returns the bytes that the keys would take if no value were spilled or compressed.
    pub(crate) fn plain_bytes(&self) -> u64 {
        self.content_bytes() + self.compression.state.saved_bytes()
    }

    /// Waits while compression or the spiller is making room for `bytes` of keys that another node has sent.
    pub(crate) async fn until_room_for_import(&self, bytes: usize) {
        compression::until_room_for_import(self, bytes as u64).await;
        spill::until_room_for_import(self).await;
    }

    /// Returns the bytes of the keys and of the buffers of clients: `used_memory` of INFO.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.slots.keyspace().used_bytes() + self.clients.buffer_bytes()
    }

    /// Returns the bytes that must not exceed the limit: those of the keys, and those that removed keys have left unused in
    /// pages which the system cannot get back yet.
    #[inline]
    fn counted_bytes(&self) -> u64 {
        self.slots.keyspace().used_bytes() + self.resident.wasted()
    }

    /// Returns whether the keys alone are above a level of the limit.
    fn is_above(&self, level: MemoryLevel) -> bool {
        let max = self.max();
        max > 0 && self.slots.keyspace().used_bytes() > level.of(max)
    }

    /// Returns the limit in bytes up to which a request is admitted.
    ///
    /// Without eviction the request itself counts twice, as its buffer and its arguments do in Redis. So the producers of a queue
    /// are refused while the smaller writes of its workers still fit, which they need to finish jobs.
    fn limit_for(&self, db: Db, request: Option<Args<'_>>, usage: MemoryUsage) -> u64 {
        let max = request.map_or(usage.max, |it| spill::admission_limit(self, it, usage.max));
        if usage.evicts(db.kind()) {
            return max;
        }
        max - (2 * request.map_or(0, request_bytes) as u64)
            .min(levels::LARGE_WRITE_REFUSAL.margin(max))
    }

    /// Returns whether a command that needs memory in `db` may run without evicting.
    #[inline(always)]
    pub(crate) fn is_below_limit(&self, db: Db, request: Option<Args<'_>>) -> bool {
        self.configured_max() == 0
            || self.counted_bytes() < self.ample_below.load(Relaxed)
            || self.fits_near_limit(db, request)
    }

    #[inline(never)]
    fn fits_near_limit(&self, db: Db, request: Option<Args<'_>>) -> bool {
        let usage = MemoryUsage::of(self);
        !is_always_full(usage.max)
            && usage.excess_bytes(db.kind(), self.limit_for(db, request, usage)) == 0
    }
}

/// Returns `maxmemory` in bytes for a node that is alone on its machine; 0: no limit.
fn nominal_max(config: &Config) -> u64 {
    config.maxmemory_bytes().unwrap_or_else(|| match process::memory_limit_bytes() {
        // The memory of the machine is unknown.
        u64::MAX => 0,
        bytes => levels::AUTO_MAXMEMORY.of(bytes),
    })
}

/// Returns whether no write fits under the limit `max`.
fn is_always_full(max: u64) -> bool {
    (1..USABLE_BYTES_MIN).contains(&max)
}

/// Returns the limit from which those of buffers and values follow, so that a client can still read, and raise `max`.
fn usable(max: u64) -> u64 {
    if is_always_full(max) { USABLE_BYTES_MIN } else { max }
}

/// Returns the bytes in use below which every write fits under the limit `max`.
fn ample_below(max: u64) -> u64 {
    if is_always_full(max) {
        0
    } else {
        levels::LARGE_WRITE_REFUSAL.of(max) - levels::RESERVE.of(max)
    }
}

fn request_bytes(request: Args<'_>) -> usize {
    request.iter().map(<[u8]>::len).sum()
}
