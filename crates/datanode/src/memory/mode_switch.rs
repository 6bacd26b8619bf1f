//! The memory of a node while [a database is switched](annulet_cluster::sharding).
//!
//! The node holds its part of the moving keys twice then. The limit rises by the size of the copy, so the copy neither evicts a key
//! nor makes a write fail. After a restart, and after it has deleted hidden keys, a node keeps the limit raised by the size of those that are left.

use std::sync::atomic::Ordering::Relaxed;

use annulet_cluster::key_groups::KeyGroups;
use annulet_cluster::settings::Settings;
use annulet_cluster::sharding::{NodeCapacity, Sharding, SwitchPhase};
use annulet_net::process;
use annulet_ring::{DATABASES, Slot};
use annulet_store::{Db, EvictableKeys, Placement, Relocation, SwitchRestriction};

use super::capacity::ImportCapacity;
use super::{Memory, policy, spill};

/// Returns where the keys of all databases belong.
pub(crate) fn placement(sharding: Sharding, groups: &KeyGroups) -> Placement {
    let mut placement = Placement::new(sharding.sharded);
    for (number, group) in &groups.0 {
        let db = &mut placement.groups[usize::from(*number)];
        *db = db.with_group(group.changes, &group.patterns());
    }
    placement.switch = sharding.switch.map(|switch| {
        let sharded = placement.groups[usize::from(switch.db)];
        let from = placement.select(sharded);
        let next =
            groups.0.get(&switch.db).and_then(|it| Some((it.changes + 1, it.next.as_ref()?)));
        let to = match next.filter(|_| switch.regroups) {
            Some((changes, patterns)) => sharded.with_group(changes, patterns),
            None if from.is_unsharded() => sharded,
            None => sharded.in_other_mode(),
        };
        let restriction = match switch.phase {
            SwitchPhase::Measuring | SwitchPhase::Copying => SwitchRestriction::None,
            SwitchPhase::Pausing => SwitchRestriction::Paused,
            SwitchPhase::Closed => SwitchRestriction::Closed,
        };
        (Relocation { from, to }, restriction)
    });
    placement
}

impl Memory {
    /// Puts the modes and the groups of a configuration into effect. Each slot follows them from its next lock on.
    pub(crate) fn set_placement(&self, placement: Placement) {
        self.slots.keyspace().set_placement(&placement);
        self.commands.databases.set(placement);
    }

    /// Returns the limit `max`, raised for the copy.
    #[inline]
    pub(super) fn with_copy_allowance(&self, max: u64) -> u64 {
        let allowed = self.copy_allowance_max.load(Relaxed);
        if allowed == 0 || max == 0 {
            return max;
        }
        // A node begins to spill at 15/16 of its limit. The copy must not bring it closer to that level.
        let copy_bytes = self.slots.keyspace().copy_bytes().min(allowed);
        let system_limit = policy::SYSTEM_LIMIT.of(process::memory_limit_bytes());
        max.saturating_add(copy_bytes + copy_bytes / 15).min(system_limit.max(max))
    }

    /// Returns the memory of the node's hidden keys in bytes, without their spilled values. Locks all slots, one after another.
    pub(crate) fn hidden_bytes(&self, sharding: Sharding) -> u64 {
        let visible = (0..DATABASES).filter_map(|db| Db::select(db, sharding.sharded));
        let hidden: Vec<Db> = visible.map(Db::in_other_mode).collect();
        let mut bytes = 0;
        for slot in Slot::all() {
            let stats = self.slots.stats(slot);
            for &db in hidden.iter().filter(|db| stats.database(**db).keys > 0) {
                let mut next = Some(0);
                while let Some(position) = next {
                    let Some(mut guard) = self.slots.lock(slot) else {
                        // A busy slot counts as a whole, because too low a limit would evict keys.
                        bytes += stats.bytes;
                        break;
                    };
                    next = guard.entries().measure(
                        Relocation { from: db, to: db },
                        position,
                        |_| true,
                        |_, it| bytes += it.spillable_bytes + it.unspillable_bytes,
                    );
                }
            }
        }
        bytes
    }

    /// Raises the limit for the hidden keys among those that were loaded from the disk, until they are deleted.
    pub(crate) fn allow_for_loaded_keys(&self, settings: &Settings) {
        let max = self.configured_max();
        // Only a walk over all keys could measure those that a group hides. So a node above its limit keeps all keys until its sweep.
        let may_have_hidden =
            (1..self.counted_bytes()).contains(&max) && !KeyGroups::of(settings).0.is_empty();
        let excess = self.counted_bytes().saturating_sub(policy::SPILL.of(max));
        let hidden = self.hidden_bytes(Sharding::of(settings));
        self.allow_for_hidden_keys(if may_have_hidden { hidden.max(excess) } else { hidden });
    }

    /// Raises the limit for hidden keys of this many `bytes`, and for nothing else. With 0, the limit returns to `maxmemory`.
    pub(crate) fn allow_for_hidden_keys(&self, bytes: u64) {
        // Eviction reads the limit under this lock.
        let settings = self.settings.current.lock();
        self.slots.keyspace().set_copy_bytes(bytes);
        if self.copy_allowance_max.swap(bytes, Relaxed) != bytes {
            self.adapt_to_limit();
            drop(settings);
            self.update_budget_for_copy();
        }
    }

    /// Lets the copy of a switch raise the limit, as far as the machine has room. Returns the node's capacity before the copy.
    /// Must not be called with a locked slot.
    pub(crate) fn begin_copy(&self, Relocation { from: old, to: new }: Relocation) -> NodeCapacity {
        let capacity = ImportCapacity::of(self);
        let used_bytes = self.content_bytes();
        // The unsharded databases cannot use the reserve of the sharded ones.
        let reserve = if new.is_unsharded() { policy::RESERVE.of(self.max()) } else { 0 };
        let limit_bytes = capacity.limit_bytes().saturating_sub(reserve);
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let process_room = signed(policy::SYSTEM_LIMIT.of(process::memory_limit_bytes()))
            - signed(process::resident_bytes());
        let machine_room = process::available_memory_bytes().map_or(u64::MAX, |bytes| {
            policy::SYSTEM_LIMIT.of(bytes) / self.nodes_on_this_machine()
        });
        let mut room = process_room.min(signed(machine_room));
        if spill::is_active(self) {
            // The other half is for the holes that spilled values leave in memory.
            room = room.min(room / 2);
        }
        let keyspace = self.slots.keyspace();
        let allowance = keyspace.copy_bytes().saturating_add(room.max(0).unsigned_abs());
        self.copy_allowance_max.store(allowance, Relaxed);
        keyspace.count_copy_into(Some(new));
        // The node may use its `maxmemory` in any case.
        let disk_bytes = spill::capacity_bytes(self);
        let free_bytes = limit_bytes.saturating_sub(disk_bytes + keyspace.used_bytes());
        let has_free = self.max() > 0 && free_bytes > 0;
        NodeCapacity {
            used_bytes,
            limit_bytes,
            unevictable_bytes: capacity.used_bytes(),
            is_database_unevictable: self.max() == 0
                || self.evictable_keys(old) == EvictableKeys::None,
            memory_room_bytes: if has_free { room.max(signed(free_bytes)) } else { room },
            disk_room_bytes: disk_bytes.saturating_sub(spill::spilled_bytes(self)),
        }
    }

    /// Returns whether a copy has brought the process so close to the limit of its container or machine that the system may kill it.
    pub(crate) fn has_copy_exhausted_system(&self) -> bool {
        self.slots.keyspace().copy_bytes() > 0
            && process::anonymous_bytes()
                > policy::SYSTEM_EXHAUSTED.of(process::memory_limit_bytes())
    }

    /// Raises the limit for at least this many `bytes` of hidden keys, as far as the machine had room when the copy began.
    pub(crate) fn allow_at_least(&self, bytes: u64) {
        if bytes > self.slots.keyspace().copy_bytes() {
            self.slots.keyspace().set_copy_bytes(bytes);
            self.update_budget_for_copy();
        }
    }

    /// Takes the memory of the copy from the budget for buffers. To be called regularly while the copy grows.
    pub(crate) fn update_budget_for_copy(&self) {
        self.update_budget(|inputs| {
            inputs.maxmemory = self.with_copy_allowance(self.configured_max())
        });
    }

    /// Returns the name of the eviction policy for the other mode of `old`, if it evicts keys that the present policy keeps.
    pub(crate) fn more_evicting_policy(&self, old: Db) -> Option<&'static str> {
        let new = old.in_other_mode();
        (self.max() > 0 && self.evictable_keys(new) > self.evictable_keys(old))
            .then(|| self.policy(new.kind()).name())
    }

    /// Returns the name of the eviction policy for the other mode of `old`, if it keeps keys that the present policy evicts.
    /// A database without keys that expire is no cache, unless its policy evicts all keys.
    pub(crate) fn less_evicting_policy(
        &self,
        old: Db,
        has_volatile_keys: bool,
    ) -> Option<&'static str> {
        let new = old.in_other_mode();
        let is_cache = has_volatile_keys || self.evictable_keys(old) == EvictableKeys::All;
        (self.max() > 0 && is_cache && self.evictable_keys(new) < self.evictable_keys(old))
            .then(|| self.policy(new.kind()).name())
    }

    fn evictable_keys(&self, db: Db) -> EvictableKeys {
        EvictableKeys::of(self.policy(db.kind()).rule())
    }
}
