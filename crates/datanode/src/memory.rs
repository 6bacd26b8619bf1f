//! The memory limit of a node: what counts, what is evicted to keep it, and when a write is refused.
//!
//! Entries and their tables count. Requests, replies and scripts are limited by the [`BufferBudget`], and no key is evicted for them.
//! The *reclaimer* (`tasks/reclaimer.rs`) keeps some memory free, so that writes do not wait. It follows the rules of [`policy`], and its
//! steps do not know each other. A write that finds no free memory [makes room itself](write_room).
//!
//! The sharded and the unsharded databases share the limit. Each kind has its own policy, and a reserve that the other cannot
//! take (docs/internals/memory.md#a-full-node).

pub(crate) mod access_reports;
pub(crate) mod analysis;
pub(crate) mod capacity;
pub(crate) mod compression;
pub(crate) mod database_sizes;
pub(crate) mod defrag;
mod eviction;
pub(crate) mod expiry;
pub(crate) mod largest_keys;
pub(crate) mod meter;
pub(crate) mod mode_switch;
pub(crate) mod policy;
mod protection;
pub(crate) mod replicas;
pub(crate) mod spill;
pub(crate) mod totals;
mod write_room;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64};
use std::time::Duration;

use annulet_cluster::message::{MemberInfo, MemberState, UnevictableMemory};
use annulet_cluster::view::View;
use annulet_commands::CommandLimits;
use annulet_net::{clock, process, random};
use annulet_resp::{Args, REPLY_BYTES_MAX};
use annulet_store::{DbKind, DetachedEntries, Evictor};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::analysis::CacheAnalysis;
use self::compression::Compression;
use self::expiry::ExpiredSearch;
use self::policy::{Facts, Level, Machine, USABLE_BYTES_MIN, is_always_full};
use self::spill::Spill;
use crate::config::Config;
pub(crate) use crate::config::eviction_policy::EvictionPolicy;
use crate::durability::Durability;
use crate::pubsub::PubSub;
use crate::state::buffer_budget::{BudgetInputs, BufferBudget, BufferClass};
use crate::state::clients::Clients;
use crate::state::settings::NodeSettings;
use crate::state::slots::LocalSlots;
use crate::state::stats::Stats;
use crate::state::topology::LocalTopology;
use crate::util::lazy_free::LazyFree;

/// How often the reclaimer checks for free memory, if nothing wakes it before.
pub(crate) const INTERVAL: Duration = Duration::from_millis(10);
/// How often the reclaimer checks while the memory of the keys does not change.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// How long the reclaimer works before it measures again, in milliseconds. That includes its pauses for the workers.
pub(crate) const TIME_SLICE_MS: u64 = 7;
/// The reply to a read may take this many bytes, however low the limit is.
const READ_REPLY_BYTES_MIN: usize = 64 * 1024 * 1024;

/// The memory of a node's keys: its limit, compression, spilling and eviction.
pub(crate) struct Memory {
    /// `maxmemory` in bytes; 0: none.
    configured_max: AtomicU64,
    /// The [limit](Self::max) in bytes, without the allowance for a copy. It is changed only while the settings are locked.
    limit: AtomicU64,
    /// The most bytes by which the copy of a database may raise the limit: see [`mode_switch`].
    copy_allowance_max: AtomicU64,
    /// See [`Self::nominal_max`].
    nominal_max: AtomicU64,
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
    /// Whether the reclaimer [evicts nothing yet](expiry::ExpiryGrace), and the owners of replicas should remove only expired keys.
    awaits_expiry: AtomicBool,
    /// The [reports of accesses](access_reports) have covered the time before this one, in Unix milliseconds.
    accesses_reported_until: AtomicU64,
    /// Wakes the idle reclaimer when a write has found no free memory.
    pub(crate) shortage: Notify,
    /// Whether a migration has brought entries since the reclaimer last measured the growth.
    pub(crate) has_imported: AtomicBool,
    /// See [`Facts::are_keys_wanted`].
    pub(crate) are_keys_wanted: AtomicBool,
    /// See [`Facts::is_sparse`].
    pub(crate) is_sparse: AtomicBool,
    /// Whether growing writes wait, because the machine is full and the node is making room. The end is a change of the node.
    pub(crate) holds_writes: AtomicBool,
    /// Number of evicted keys.
    pub(crate) evicted: AtomicU64,
    /// Bytes of the evicted keys.
    evicted_bytes: AtomicU64,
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
    /// After eviction has run out of keys, the bytes that writes have to evict before [keys count as plentiful](Memory::may_evict_ahead) again.
    unproven_bytes: AtomicU64,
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
            unproven_bytes: AtomicU64::new(0),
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
        let settings = dependencies.settings;
        let config = &settings.initial;
        meter::check_room_for_huge_pages(config);
        let max = config.maxmemory_bytes().unwrap_or(0);
        let budget_inputs = Mutex::new(BudgetInputs {
            node_bytes: process::memory_limit_bytes(),
            maxmemory: max,
            maxmemory_clients: config.maxmemory_clients,
            workers: workers as u64,
            ..BudgetInputs::default()
        });
        let memory = Self {
            budget: dependencies.budget,
            budget_inputs,
            lazy_free: LazyFree::default(),
            keys_turn: tokio::sync::Mutex::default(),
            configured_max: AtomicU64::new(max),
            limit: AtomicU64::new(max),
            copy_allowance_max: AtomicU64::new(0),
            nominal_max: AtomicU64::new(nominal_max(config)),
            commands: CommandLimits::new(usable(max)),
            evictions: DbKind::ALL
                .map(|kind| EvictionState::new(kind, config.eviction_policy(kind))),
            shortage: Notify::new(),
            samples: AtomicU32::new(config.maxmemory_samples),
            expired_search: Mutex::default(),
            awaits_expiry: AtomicBool::new(false),
            accesses_reported_until: AtomicU64::new(clock::unix_millis()),
            has_imported: AtomicBool::new(false),
            are_keys_wanted: AtomicBool::new(false),
            is_sparse: AtomicBool::new(false),
            holds_writes: AtomicBool::new(false),
            evicted: AtomicU64::new(0),
            evicted_bytes: AtomicU64::new(0),
            compression: Compression::new(),
            has_command_hooks: spill.is_some() || config.compress_eagerly,
            spill: spill.map(Box::new),
            unevictable: Mutex::default(),
            analysis: CacheAnalysis::default(),
            settings,
            topology: dependencies.topology,
            slots: dependencies.slots,
            clients: dependencies.clients,
            stats: dependencies.stats,
            durability: dependencies.durability,
            pubsub: dependencies.pubsub,
        };
        memory.update_budget(|_| {});
        memory
    }

    /// Returns the limit that is in effect, in bytes; 0: none. It is higher than `maxmemory` while a database is being copied, and
    /// while the node [adapts](Self::adapt_to_limit) to a lower `maxmemory`. It is lower while holes fill the machine.
    pub(crate) fn max(&self) -> u64 {
        self.with_copy_allowance(self.limit.load(Relaxed))
    }

    /// Keeps a higher limit for a while if the keys exceed `maxmemory`, so that no more of them are evicted than necessary. To be called
    /// after `maxmemory` or a policy has changed, before the settings are unlocked: eviction reads the limit under that lock.
    pub(crate) fn adapt_to_limit(&self) {
        let goal = self.with_copy_allowance(self.configured_max());
        if goal == 0 || self.counted_bytes() <= goal {
            return self.limit.store(self.configured_max(), Relaxed);
        }
        self.compress_urgently();
        let machine = Machine { bytes: process::memory_limit_bytes(), ..Machine::default() };
        let mut facts = self.facts(Facts { machine, ..Facts::default() });
        // A limit that is falling already goes on from where it is. Otherwise repeated changes would raise it without end.
        if facts.usage.max <= goal {
            facts.usage.max = u64::MAX;
        }
        self.store_next_limit(&facts);
    }

    /// Moves the limit by one round of the reclaimer. Returns the reclaimer's `own` facts with all others.
    pub(crate) fn update_limit(&self, own: Facts) -> Facts {
        let _settings = self.settings.current.lock();
        let facts = self.facts(own);
        // The allowance for a copy may grow between two of its readings, which must not look like another limit.
        if self.limit.load(Relaxed) != self.configured_max() || facts.has_urgent_defrag_ended {
            self.store_next_limit(&facts);
        }
        self.facts(own)
    }

    fn store_next_limit(&self, facts: &Facts) {
        let allowance = facts.goal - self.configured_max();
        self.limit.store(
            facts.next_limit().saturating_sub(allowance).max(self.configured_max() / 2),
            Relaxed,
        );
    }

    /// Returns `maxmemory` in bytes; 0: none.
    pub(crate) fn configured_max(&self) -> u64 {
        self.configured_max.load(Relaxed)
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

    /// Wakes the reclaimer, if it is idle.
    pub(crate) fn note_shortage(&self) {
        self.shortage.notify_one();
    }

    /// Sets the limit in bytes; 0: none.
    pub(crate) fn set_max(&self, bytes: u64) {
        let limit = self.limit.load(Relaxed);
        let is_falling = limit > self.configured_max.swap(bytes, Relaxed);
        self.limit.store(if is_falling && bytes > 0 { limit.max(bytes) } else { bytes }, Relaxed);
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
    /// With "auto" the DataNodes on this machine share its memory.
    pub(crate) fn set_limit(&self, config: &Config) {
        self.set_limit_among(config, self.nodes_sharing_memory(config));
    }

    /// Lowers an "auto" limit if further nodes use this node's memory. It does not rise when they leave, because they may only be
    /// restarting. A joining node does not count yet: it takes slots first, so that fewer keys are evicted.
    pub(crate) fn share_with_neighbours(&self) {
        let view = self.topology.view();
        let me = self.topology.me();
        let shares = |it: &&MemberInfo| {
            it.node.id != me.id
                && it.state == MemberState::Active
                && process::shares_memory_with(it.pid)
        };
        let nodes = 1 + self.neighbours(&view).filter(shares).count() as u64;
        let config = self.settings.current.lock();
        if self.nodes_sharing_memory(&config) > 1
            && self.configured_max() > self.nominal_max() / nodes
        {
            self.set_limit_among(&config, nodes);
            self.adapt_to_limit();
            drop(config);
            let mebibytes = self.configured_max() >> 20;
            tracing::info!("{nodes} nodes share this machine, so maxmemory is now {mebibytes} MiB");
        }
    }

    fn set_limit_among(&self, config: &Config, nodes: u64) {
        self.nominal_max.store(nominal_max(config), Relaxed);
        self.set_max(self.nominal_max() / nodes);
        self.update_budget(|inputs| inputs.node_bytes = process::memory_limit_bytes() / nodes);
        meter::check_room_for_huge_pages(config);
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
        self.neighbours(view).count().max(1) as u64
    }

    fn neighbours<'v>(&'v self, view: &'v View) -> impl Iterator<Item = &'v MemberInfo> {
        let host = |address: &'v str| address.rsplit_once(':').map(|(host, _)| host);
        let here = host(&self.settings.resolved.announce.client);
        view.members().iter().filter(move |member| host(&member.addresses.client) == here)
    }

    /// Returns the bytes that the node has beside its keys when it is full.
    pub(crate) fn room_bytes(&self) -> u64 {
        self.machine_bytes().saturating_sub(self.configured_max())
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
        spill::until_room(self).await;
    }

    /// Returns the bytes of the keys and of the buffers of clients: `used_memory` of INFO.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.slots.keyspace().used_bytes() + self.clients.buffer_bytes()
    }

    /// Returns the bytes that must not exceed the limit: those of the keys and their tables.
    #[inline]
    pub(crate) fn counted_bytes(&self) -> u64 {
        self.slots.keyspace().used_bytes()
    }

    /// Returns whether the keys are above a level of the limit.
    fn is_above(&self, level: Level) -> bool {
        let max = self.max();
        max > 0 && self.counted_bytes() > level.of(max)
    }
}

/// Returns `maxmemory` in bytes for a node that is alone on its machine; 0: no limit.
fn nominal_max(config: &Config) -> u64 {
    config.maxmemory_bytes().unwrap_or_else(|| match process::memory_limit_bytes() {
        // The memory of the machine is unknown.
        u64::MAX => 0,
        bytes => policy::AMPLE.of(bytes),
    })
}

/// Returns the limit from which those of buffers and values follow, so that a client can still read, and raise `max`.
fn usable(max: u64) -> u64 {
    if is_always_full(max) { USABLE_BYTES_MIN } else { max }
}

fn request_bytes(request: Args<'_>) -> usize {
    request.iter().map(<[u8]>::len).sum()
}
