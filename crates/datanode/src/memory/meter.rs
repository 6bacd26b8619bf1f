//! Measures the keys and the process for the [rules](super::policy), and adapts the allocator to the room that the machine has.

use std::sync::atomic::Ordering::Relaxed;

use annulet_net::{clock, process};
use annulet_store::{DbKind, EvictionRule};

use super::policy::{self, Facts, Machine, MemoryUsage};
use super::{EvictionPolicy, Memory, nominal_max, spill};
use crate::config::Config;
use crate::state::buffer_budget::BudgetInputs;
use crate::state::stats;

/// A warning advises more memory rather than a `maxmemory` below this many bytes.
const ADVISED_BYTES_MIN: u64 = 16 * 1024 * 1024;
/// The process goes on conserving memory for this many milliseconds, because the next burst of requests would need it again.
const CONSERVING_MS: u64 = 10_000;
/// A process with this many free bytes never conserves memory. A large node would otherwise do so forever after deletions.
const CONSERVING_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// A node uses huge pages only if it has this many bytes beyond `maxmemory`. A partly returned huge page still counts in full towards a
/// container's limit, and the kernel may kill the node before it reclaims that memory.
const HUGE_PAGES_ROOM_BYTES: u64 = 512 * 1024 * 1024;

/// Measures a node's process.
pub(crate) struct Meter {
    /// The resident bytes of the empty node.
    empty_bytes: u64,
    /// Until when the process [conserves memory](process::conserve_memory), in boot milliseconds.
    conserves_until_ms: u64,
}

impl Meter {
    pub(crate) fn new() -> Self {
        Self { empty_bytes: process::anonymous_bytes(), conserves_until_ms: 0 }
    }

    /// Measures the node's part of the machine.
    pub(crate) fn measure(&mut self, memory: &Memory) -> Machine {
        let shares_process = memory.settings.initial.shares_process;
        let nodes = if shares_process { memory.nodes_on_this_machine() } else { 1 };
        let bytes = memory.machine_bytes().min(process::memory_limit_bytes() / nodes);
        let key_bytes = memory.counted_bytes();
        let resident_bytes = process::anonymous_bytes() / nodes;
        // Asking the allocator takes its lock, which is needless while the keys explain the resident memory.
        let is_explained = !cfg!(annulet_sim)
            && resident_bytes
                < self.empty_bytes / nodes + key_bytes + policy::RESERVE.of(key_bytes);
        let fragmentation_bytes =
            if is_explained { 0 } else { process::fragmentation_bytes() / nodes };
        // The nodes of one process would undo each other's decisions.
        if !shares_process {
            self.conserve_near_limit(bytes.saturating_sub(resident_bytes), memory.budget.bytes());
        }
        // A simulated process has no resident memory of its own.
        let simulated_bytes = if cfg!(annulet_sim) { key_bytes + fragmentation_bytes } else { 0 };
        Machine { bytes, resident_bytes: resident_bytes + simulated_bytes, fragmentation_bytes }
    }

    /// The allocator keeps free pages for a second. That is too long near the limit of a container, when large values replace many small
    /// ones: these leave free pages everywhere, but no range that is large enough.
    fn conserve_near_limit(&mut self, free_bytes: u64, budget_bytes: u64) {
        let now_ms = clock::boot_millis();
        if free_bytes < policy::AMPLE.of(budget_bytes).min(CONSERVING_BYTES_MAX) {
            self.conserves_until_ms = now_ms + CONSERVING_MS;
        }
        process::conserve_memory(now_ms < self.conserves_until_ms);
    }
}

impl Memory {
    /// Measures the keys without taking a lock. During a CONFIG SET the limit may be new and a policy still old, so no key may be
    /// evicted because of the result.
    pub(super) fn unsettled_usage(&self) -> MemoryUsage {
        MemoryUsage {
            sharded: self.slots.keyspace().used_bytes_of(DbKind::Sharded),
            unsharded: self.slots.keyspace().used_bytes_of(DbKind::Unsharded),
            max: self.max(),
            policies: DbKind::ALL.map(|kind| self.policy(kind)),
        }
    }

    /// Measures the keys, with a limit and policies that were in effect together.
    ///
    /// `CONFIG SET maxmemory 1gb maxmemory-policy noeviction` must evict nothing, although it stores the limit first. It holds
    /// the lock of the settings until it has stored all values.
    pub(crate) fn usage(&self) -> MemoryUsage {
        let _settings = self.settings.current.lock();
        self.unsettled_usage()
    }

    /// Adds what the node knows of its keys to the reclaimer's own facts. The settings must be locked.
    pub(super) fn facts(&self, own: Facts) -> Facts {
        Facts {
            usage: self.unsettled_usage(),
            goal: self.with_copy_allowance(self.configured_max()),
            are_keys_wanted: self.are_keys_wanted.load(Relaxed),
            is_replicated: self.durability.replication.is_enabled(),
            awaits_expiry: self.awaits_expiry.load(Relaxed),
            is_compressing: self.compression.is_urgent(),
            is_spilling: spill::is_active(self),
            ..own
        }
    }

    /// Returns the bytes that the node may use in all.
    pub(super) fn machine_bytes(&self) -> u64 {
        self.budget_inputs.lock().node_bytes
    }

    /// Returns a number that grows with the plain bytes that are written to the node, and falls with deletions.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.counted_bytes() + stats::get(&self.compression.freed_bytes) + self.displaced_bytes()
    }

    /// Returns the bytes that have been evicted or spilled since the start.
    pub(super) fn displaced_bytes(&self) -> u64 {
        stats::get(&self.evicted_bytes) + spill::written_bytes(self)
    }

    /// Returns the keys that a policy evicts now. Evicting a spilled value frees nothing while its file is unwritable.
    pub(super) fn eviction_rule(&self, policy: EvictionPolicy) -> Option<EvictionRule> {
        Some(EvictionRule { skips_spilled: spill::is_unwritable(self), ..policy.rule()? })
    }

    /// Logs a warning if a full node would have too little memory for buffers.
    pub(crate) fn warn_of_little_room(&self) {
        let inputs = *self.budget_inputs.lock();
        if let Some(warning) = little_room_warning(inputs) {
            tracing::warn!("{warning}");
        }
    }
}

/// Returns the warning for a node that would have too little memory for buffers once it is full.
fn little_room_warning(inputs: BudgetInputs) -> Option<String> {
    let maxmemory_mib = inputs.maxmemory >> 20;
    let node_mib = inputs.node_bytes >> 20;
    let safe_mib = inputs.safe_maxmemory() >> 20;
    if inputs.maxmemory > 0 && inputs.safe_maxmemory() < ADVISED_BYTES_MIN {
        return Some(format!(
            "the node has only {node_mib} MiB in all, so the system may kill it. Give it at least 256 MiB"
        ));
    }
    (inputs.maxmemory > inputs.safe_maxmemory()).then(|| format!(
        "maxmemory is {maxmemory_mib} MiB, and the node has {node_mib} MiB in all. Once it is full, large requests may be refused, and the system may kill the node. Set maxmemory to at most {safe_mib} MiB, or give the node more memory"
    ))
}

/// Turns huge pages off, until the process ends, if `maxmemory` leaves too little room for them.
pub(super) fn check_room_for_huge_pages(config: &Config) {
    if !has_room_for_huge_pages(process::memory_limit_bytes(), nominal_max(config)) {
        process::disable_huge_pages();
    }
}

fn has_room_for_huge_pages(process_bytes: u64, maxmemory: u64) -> bool {
    let key_bytes_max = match maxmemory {
        0 => policy::AMPLE.of(process_bytes),
        bytes => bytes,
    };
    process_bytes.saturating_sub(key_bytes_max) >= HUGE_PAGES_ROOM_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_little_room_advises_a_limit_that_ends_the_warning() {
        let warning = |node_mib: u64, maxmemory_mib: u64| {
            let node_bytes = node_mib << 20;
            let maxmemory = maxmemory_mib << 20;
            little_room_warning(BudgetInputs { node_bytes, maxmemory, ..BudgetInputs::default() })
        };
        assert!(warning(256, 200).is_some_and(|text| text.contains("at most 180 MiB")));
        assert!(warning(64, 10).is_some_and(|text| text.contains("at least 256 MiB")));
        assert_eq!([warning(256, 180), warning(256, 0), warning(512, 358)], [None, None, None]);
    }

    #[test]
    fn huge_pages_need_512_mib_beyond_the_keys() {
        let mib = [(512, 358), (1024, 513), (1024, 0), (1024, 4096), (1024, 512), (2048, 0)];
        let has_room = mib.map(|(process, max)| has_room_for_huge_pages(process << 20, max << 20));
        assert_eq!(has_room, [false, false, false, false, true, true]);
    }
}
