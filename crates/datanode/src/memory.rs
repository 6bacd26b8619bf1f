//! The memory limit of a node: what counts, what is evicted to keep it, and when a write is refused.
//!
//! Entries, their tables and the buffers of clients count; the memory of an empty node does not. A background thread
//! keeps some memory free, so that writes do not wait. A write that finds none free evicts keys itself.

pub(crate) mod capacity;
mod headroom;
mod policy;
mod resident;

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use annulet_cluster::slot::Slot as SlotRole;
use annulet_commands::Mode;
use annulet_net::{clock, process, random};
use annulet_store::{EvictionRule, Evictor, UnixMillis, Wanted};
use parking_lot::Mutex;

use self::headroom::Headroom;
pub(crate) use self::policy::Policy;
use self::resident::Resident;
use crate::clients::Clients;
use crate::config::Config;
use crate::garbage::free_here;
use crate::node::Node;
use crate::settings::size::memory_or_percent;
use crate::stats;

/// The value of `maxmemory` by which a node works out its limit itself.
pub(crate) const AUTO: &str = "auto";
/// Percentage of the machine's memory that its DataNodes take together by default.
const AUTO_PERCENT: u64 = 70;
/// How often the background thread checks for free memory, if nothing wakes it before.
const INTERVAL: Duration = Duration::from_millis(10);
/// How long the background thread evicts before its other tasks run, in milliseconds.
const TURN_MS: u64 = 5;
/// With how many random entries an evicted one is compared, in effect: `maxmemory-samples` of Redis.
pub(crate) const SAMPLES: u32 = 16;
/// A write that has evicted for this long runs even if no memory is free, in milliseconds.
const EVICTING_WRITE_MS: u64 = 250;
/// The most that one round of eviction frees, in bytes.
const ROUND_BYTES_MAX: u64 = 1024 * 1024;

/// The memory limit of a node and its counters.
#[derive(Debug)]
pub(crate) struct MemoryLimit {
    /// The limit in bytes; 0: none.
    max: AtomicU64,
    policy: AtomicU8,
    samples: AtomicU32,
    evictor: Mutex<Evictor>,
    /// Writes look for no key to evict until this boot time in milliseconds, since there was none just before.
    in_vain_until_ms: AtomicU64,
    /// Number of evicted keys.
    pub(crate) evicted: AtomicU64,
    /// Bytes of the evicted keys.
    evicted_bytes: AtomicU64,
    /// Resident memory of the process compared with the bytes in use.
    pub(crate) resident: Resident,
}

impl MemoryLimit {
    /// Creates the limit that the settings name. "auto" means none until [`share`] has worked it out.
    pub(crate) fn of(config: &Config) -> Self {
        let max = memory_or_percent(&config.maxmemory, process::memory_limit_bytes());
        let policy = Policy::parse(&config.maxmemory_policy).unwrap_or_default();
        Self {
            max: AtomicU64::new(max.unwrap_or(0)),
            policy: AtomicU8::new(policy as u8),
            evictor: Mutex::new(Evictor::new(random::u64())),
            in_vain_until_ms: AtomicU64::new(0),
            samples: AtomicU32::new(SAMPLES),
            evicted: AtomicU64::new(0),
            evicted_bytes: AtomicU64::new(0),
            resident: Resident::default(),
        }
    }

    /// Returns the limit in bytes; 0: none.
    pub(crate) fn max(&self) -> u64 {
        self.max.load(Relaxed)
    }

    /// Sets the limit, and from it the limit for the buffers of `clients`.
    pub(crate) fn set_max(&self, bytes: u64, clients: &Clients) {
        self.max.store(bytes, Relaxed);
        clients.follow_memory_limit(bytes);
    }

    pub(crate) fn policy(&self) -> Policy {
        Policy::of(u64::from(self.policy.load(Relaxed)))
    }

    /// Returns the eviction policy for the databases of a port. Unsharded databases are never evicted: queue libraries
    /// check for `noeviction`.
    pub(crate) fn policy_of(&self, mode: Mode) -> Policy {
        match mode {
            Mode::Standalone | Mode::Cluster => self.policy(),
            Mode::Unsharded => Policy::NoEviction,
        }
    }

    pub(crate) fn set_policy(&self, policy: Policy) {
        self.policy.store(policy as u8, Relaxed);
    }

    /// Returns with how many random entries an evicted one is compared, in effect.
    pub(crate) fn samples(&self) -> u32 {
        self.samples.load(Relaxed)
    }

    pub(crate) fn set_samples(&self, samples: u32) {
        self.samples.store(samples, Relaxed);
    }
}

/// Sets the limit of a node whose `maxmemory` is "auto", once it knows the other members. A cluster setting overrides the
/// node's own. The limit stays when others start later.
pub(crate) fn share(node: &Node) {
    let overrides = node.view().settings().overrides();
    match overrides.get("maxmemory").unwrap_or(&node.config.maxmemory).eq_ignore_ascii_case(AUTO) {
        true => node.memory.set_max(auto_max(node), &node.clients),
        false => node.clients.follow_memory_limit(node.memory.max()),
    }
}

/// Returns the limit in bytes that "auto" means: the node's share of the memory for all DataNodes that run on this machine
/// now. 0 if the memory of the machine is unknown.
pub(crate) fn auto_max(node: &Node) -> u64 {
    let limit = process::memory_limit_bytes();
    if limit == u64::MAX {
        return 0;
    }
    let host = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
    let here = host(&node.resolved.announce.client);
    let view = node.view();
    let neighbours = view.members().iter().filter(|member| host(&member.addresses.client) == here);
    limit / 100 * AUTO_PERCENT / neighbours.count().max(1) as u64
}

/// Returns how many more bytes fit before keys are evicted; `None`: there is no limit, or the policy evicts nothing.
pub(crate) fn free_bytes(node: &Node) -> Option<u64> {
    let max = node.memory.max();
    let evicts = max > 0 && node.memory.policy().rule().is_some();
    (evicts && node.cluster_id().is_some()).then(|| max.saturating_sub(used_bytes(node)))
}

/// Returns the bytes that count towards the limit.
pub(crate) fn used_bytes(node: &Node) -> u64 {
    node.keyspace().used_bytes() + node.clients.buffer_bytes() + scripts_bytes(node)
}

/// Returns the bytes that scripts and Lua take between the runs of scripts. A process with several nodes has them once, and they
/// count for none of its nodes.
fn scripts_bytes(node: &Node) -> u64 {
    match node.config.shares_process {
        true => 0,
        false => (annulet_commands::lua_bytes() + node.scripts.memory_bytes()) as u64,
    }
}

/// Returns the bytes that must not exceed the limit: those in use, and those that removed keys have left unused in pages
/// which the system cannot get back yet.
#[inline]
fn taken_bytes(node: &Node) -> u64 {
    used_bytes(node) + node.memory.resident.wasted()
}

/// Returns whether a command that needs memory may run without evicting.
#[inline]
pub(crate) fn has_room(node: &Node) -> bool {
    let max = node.memory.max();
    max == 0 || taken_bytes(node) <= max
}

/// Evicts until a command that needs memory may run; false if no key can be evicted. Must not be called with a locked
/// slot.
#[cold]
pub(crate) fn make_room(node: &Node) -> bool {
    let max = node.memory.max();
    if max == 0 {
        // The limit was removed after the command had checked it.
        return true;
    }
    let Some(rule) = node.memory.policy().rule() else {
        // Memory that is resident but unused does not count: no client could free it.
        return used_bytes(node) <= max;
    };
    let started_ms = clock::boot_millis();
    if started_ms < node.memory.in_vain_until_ms.load(Relaxed) {
        return used_bytes(node) <= max;
    }
    while taken_bytes(node) > max && clock::boot_millis() < started_ms + EVICTING_WRITE_MS {
        if !evict(node, rule, max) {
            return used_bytes(node) <= max;
        }
    }
    true
}

/// Evicts some entries, until at most `target` bytes are in use. False: no key can be evicted.
fn evict(node: &Node, rule: EvictionRule, target: u64) -> bool {
    let now = UnixMillis(clock::unix_millis());
    let may_change = |role: &SlotRole| role.may_write();
    let bytes = taken_bytes(node).saturating_sub(target).min(ROUND_BYTES_MAX);
    let wanted = Wanted { bytes, samples: node.memory.samples() };
    let round = node.memory.evictor.lock().round(node.keyspace(), (rule, now), may_change, wanted);
    // To find nothing takes long: all slots are examined.
    let rest_ms = if round.is_all { INTERVAL.as_millis() as u64 } else { 0 };
    node.memory.in_vain_until_ms.store(clock::boot_millis() + rest_ms, Relaxed);
    stats::add(&node.memory.evicted, round.garbage.len() as u64);
    stats::add(&node.memory.evicted_bytes, round.bytes);
    node.key_events.queue_evicted(round.garbage.evicted());
    free_here(vec![round.garbage]);
    !round.is_all
}

/// Keeps memory free for writes, until the node stops.
pub(crate) async fn keep_free(node: Arc<Node>) {
    if !node.joined().await {
        return;
    }
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut stop = node.stop.subscribe();
    let mut headroom = Headroom::default();
    node.memory.resident.note_empty(process::resident_bytes());
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = node.clients.large_request() => {}
            _ = stop.wait_for(|stop| *stop) => return,
        }
        let max = node.memory.max();
        if max == 0 {
            node.memory.resident.measure_waste(0, 0, max);
            continue;
        }
        // Before waste is measured: no key is evicted for pages that are merely free.
        release_free_pages(&node, max);
        measure_waste(&node, max);
        let Some(rule) = node.memory.policy().rule() else { continue };
        let written = used_bytes(&node) + stats::get(&node.memory.evicted_bytes);
        let target = max - headroom.bytes(written, max);
        let started_ms = clock::boot_millis();
        while taken_bytes(&node) > target && evict(&node, rule, target) {
            if clock::boot_millis() >= started_ms + TURN_MS {
                tokio::task::yield_now().await;
                break;
            }
        }
    }
}

/// Measures the resident memory that nothing uses. It is known only for a node that has a process to itself.
fn measure_waste(node: &Node, max: u64) {
    let used = used_bytes(node);
    let may_waste = !node.config.shares_process && used >= max / 4;
    let resident = if may_waste { process::resident_bytes() } else { 0 };
    node.memory.resident.measure_waste(resident, used, max);
}

/// Gives free pages back to the system if they are many and the process takes nearly as much memory as it may.
fn release_free_pages(node: &Node, max: u64) {
    let (now, used) = (process::resident_bytes(), used_bytes(node));
    let own = if node.config.shares_process { used } else { now };
    let resident = &node.memory.resident;
    if own >= max / 4 * 3 && resident.is_release_due(now, used, max) {
        process::release_free_memory();
        resident.released(process::resident_bytes());
    }
}

/// Returns whether entries should be packed because evictions have left room in many pages. To be called about once a
/// second.
pub(crate) fn is_packing_due(node: &Node) -> bool {
    let max = node.memory.max();
    let now = process::resident_bytes();
    let knows = max > 0 && !node.config.shares_process;
    knows && node.memory.resident.is_packing_due(now, used_bytes(node), max, clock::boot_millis())
}
