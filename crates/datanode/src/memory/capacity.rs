//! The capacity of a node for slots of other nodes. Only unevictable keys count: the others make room when slots arrive.
//! Spilled values count like those in memory, and the spill file adds to the limit.

use annulet_cluster::message::{SlotSize, UnevictableMemory};
use annulet_net::process;
use annulet_ring::Slot;
use annulet_store::{Db, DbKind, EvictableKeys, EvictionRule};

use super::policy::{self, Level};
use super::{EvictionPolicy, Memory, spill};
use crate::state::slots::slot_stats::SlotStats;

/// The NameNode is told the size of a slot that has this many bytes, if it holds an unsharded database or
/// 1/[`LARGE_SLOT_SHARE`] of the node's unevictable keys.
const LARGE_SLOT_BYTES_MIN: u64 = 256 * 1024;
const LARGE_SLOT_SHARE: u64 = 64;

/// The memory limit and the eviction rules of a node at one moment.
pub(crate) struct ImportCapacity<'a> {
    memory: &'a Memory,
    limit_bytes: u64,
    /// Bytes of values that fit on disk, besides `limit_bytes`.
    spill_bytes: u64,
    /// What is evicted from the sharded databases; `None`: nothing.
    sharded: Option<EvictionRule>,
    /// What is evicted from unsharded databases; `None`: nothing.
    unsharded: Option<EvictionRule>,
}

impl<'a> ImportCapacity<'a> {
    /// Reads the settings of a node.
    pub(crate) fn of(memory: &'a Memory) -> Self {
        Self::under(memory, memory.max(), |kind| memory.policy(kind))
    }

    /// Returns the capacity that a node has under the limit `max` and these policies.
    pub(super) fn under(
        memory: &'a Memory,
        max: u64,
        policy: impl Fn(DbKind) -> EvictionPolicy,
    ) -> Self {
        // Else the system runs out of memory before anything is evicted.
        let is_effective = max > 0 && max <= system_bytes(policy::SYSTEM_LIMIT);
        let rule = |kind| policy(kind).rule().filter(|_| is_effective);
        Self {
            memory,
            limit_bytes: if is_effective { max } else { system_bytes(policy::AMPLE) },
            spill_bytes: if is_effective {
                spill::capacity_bytes(memory)
            } else {
                spill::spilled_bytes(memory)
            },
            sharded: rule(DbKind::Sharded),
            unsharded: rule(DbKind::Unsharded),
        }
    }

    /// Returns the capacity for an import that must fit into the free memory. All keys count as unevictable.
    pub(crate) fn without_eviction(self) -> Self {
        Self { sharded: None, unsharded: None, ..self }
    }

    /// Returns which keys of a kind of database may be evicted.
    pub(super) fn evictable_keys(&self, kind: DbKind) -> EvictableKeys {
        EvictableKeys::of(if kind == DbKind::Sharded { self.sharded } else { self.unsharded })
    }

    /// Returns the bytes that keys may take in memory.
    pub(super) fn memory_limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Returns whether the process is about to run out of memory.
    pub(crate) fn is_system_exhausted(memory: &Memory) -> bool {
        // The allocator counts everything, but its figure may be a second old.
        let allocated = process::allocator().map_or(0, |stats| stats.allocated_bytes);
        allocated.max(memory.used_bytes()) > system_bytes(policy::SYSTEM_EXHAUSTED)
    }

    /// Returns the bytes that unevictable keys may take. Must not be called with a locked slot.
    pub(crate) fn limit_bytes(&self) -> u64 {
        self.limit_bytes_with(false, 0)
    }

    /// Returns the bytes that unevictable keys may take, with as many `extra_bytes` as the system has memory for. An urgent import may
    /// double the limit, as far as a default node would safely use the machine. Must not be called with a locked slot.
    pub(crate) fn limit_bytes_with(&self, is_urgent: bool, extra_bytes: u64) -> u64 {
        let safe_bytes = policy::AMPLE.of(self.memory.machine_bytes()).max(self.limit_bytes);
        let urgent_bytes = policy::OVERDRAFT.of(safe_bytes).min(self.limit_bytes.saturating_mul(2));
        let memory = if is_urgent { urgent_bytes } else { self.limit_bytes };
        let memory = memory.saturating_add(extra_bytes).min(system_bytes(policy::SYSTEM_LIMIT));
        memory.saturating_add(self.disk_limit_bytes())
    }

    /// Returns approximately the bytes that unevictable keys may take on disk. Must not be called with a locked slot.
    fn disk_limit_bytes(&self) -> u64 {
        if !spill::is_unwritable(self.memory) {
            return self.spill_bytes;
        }
        // Unevictable values cannot replace evictable ones in the file, so only what they have there counts.
        let spilled_bytes = |slot| {
            let mut on_disk = self.memory.slots.stats(slot);
            on_disk.content_bytes -= on_disk.bytes;
            on_disk.saved_bytes = 0;
            self.slot_bytes(slot, &on_disk)
        };
        Slot::all().filter(|slot| self.may_keep(*slot)).map(spilled_bytes).sum()
    }

    /// Returns whether a slot may have unevictable keys.
    pub(crate) fn may_keep(&self, slot: Slot) -> bool {
        let keeps = |rule: Option<EvictionRule>| rule.is_none_or(|rule| rule.volatile_only);
        keeps(self.sharded) || Db::is_unsharded_slot(slot) && keeps(self.unsharded)
    }

    /// Returns approximately the bytes of unevictable keys, including those of slots that are arriving. Must not be
    /// called with a locked slot.
    pub(crate) fn used_bytes(&self) -> u64 {
        let figures = |slot| self.memory.slots.stats(slot);
        let databases = Db::all().filter_map(Db::slot);
        let bytes = |slot| self.slot_bytes(slot, &figures(slot));
        match self.sharded {
            None => {
                let evictable = databases.map(|slot| self.slot_size(slot, &figures(slot)));
                let evictable = evictable.map(|size| size.evictable_bytes).sum();
                self.memory.content_bytes().saturating_sub(evictable)
            }
            Some(rule) if rule.volatile_only => Slot::all().map(bytes).sum(),
            Some(_) => databases.map(bytes).sum(),
        }
    }

    /// Returns approximately the size of a slot, for its placement.
    pub(crate) fn slot_size(&self, slot: Slot, figures: &SlotStats) -> SlotSize {
        let bytes = self.slot_bytes(slot, figures);
        let is_database = figures.keys > 0 && Db::is_unsharded_slot(slot);
        let evictable_bytes =
            if is_database { figures.content_bytes.saturating_sub(bytes) } else { 0 };
        SlotSize { slot, bytes, evictable_bytes }
    }

    /// Returns approximately the bytes of a slot's unevictable keys.
    fn slot_bytes(&self, slot: Slot, figures: &SlotStats) -> u64 {
        let bytes = self.unevictable_plain_bytes(slot, figures);
        // Another node would store these values plain.
        if self.memory.compression.has_unevictable_values() {
            bytes
        } else {
            bytes.min(figures.content_bytes)
        }
    }

    /// Returns approximately the bytes that a slot's unevictable keys take if no value is compressed.
    pub(super) fn unevictable_plain_bytes(&self, slot: Slot, figures: &SlotStats) -> u64 {
        if figures.keys == 0 || !self.may_keep(slot) {
            return 0;
        }
        // The slot of a database has either all keys of that database, or its key group.
        let has_unsharded = DbKind::Unsharded.databases().any(|db| figures.database(db).keys > 0);
        let kind = if has_unsharded { DbKind::Unsharded } else { DbKind::Sharded };
        match self.evictable_keys(kind) {
            EvictableKeys::None => return figures.plain_bytes(),
            EvictableKeys::All => return 0,
            EvictableKeys::Volatile => {}
        }
        // As if all keys of the slot were of the same size.
        let volatile = kind.databases().map(|db| figures.database(db).expires).sum();
        figures.plain_bytes() / figures.keys * figures.keys.saturating_sub(volatile)
    }

    /// Returns the summary for the NameNode. The node serves `served` slots, of which `slots` have a size. Must not be
    /// called with a locked slot.
    pub(crate) fn summary(&self, slots: &[SlotSize], served: u64) -> UnevictableMemory {
        let total: u64 = slots.iter().map(|slot| slot.bytes).sum();
        let mut large_slots = Vec::new();
        let mut other_bytes = 0;
        for slot in slots {
            let is_database = Db::is_unsharded_slot(slot.slot);
            let stands_out = is_database || slot.bytes >= total / LARGE_SLOT_SHARE;
            if stands_out && slot.total_bytes() >= LARGE_SLOT_BYTES_MIN {
                large_slots.push(*slot);
            } else if !is_database {
                other_bytes += slot.bytes;
            }
        }
        let slot_bytes = other_bytes / (served - large_slots.len() as u64).max(1);
        UnevictableMemory {
            limit_bytes: self.limit_bytes.saturating_add(self.disk_limit_bytes()),
            slot_bytes,
            large_slots,
        }
    }
}

/// Returns a level of the memory that the machine or container gives to the process, in bytes.
fn system_bytes(level: Level) -> u64 {
    level.of(process::memory_limit_bytes())
}
