//! Decides whether a database fits into the cluster in its other mode, and what the administrator has to confirm.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{KeyPattern, NodeId};
use serde::{Deserialize, Serialize};

use super::{ModeSwitch, SwitchSummary};

/// What one member has measured before a switch. The figures about the database cover the keys that move, in the slots that the member owns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Measurement {
    /// The number of keys in the database.
    pub keys: u64,
    /// The memory of those keys in bytes, including their spilled values.
    pub bytes: u64,
    /// How many of those bytes each node holds in the old mode, as an owner or a replica.
    pub old_bytes: BTreeMap<NodeId, u64>,
    /// The part of `old_bytes` that is in memory, and can be spilled.
    pub spillable_bytes: BTreeMap<NodeId, u64>,
    /// How many of the keys' bytes each node would hold in the new mode, as an owner or a replica.
    pub new_bytes: BTreeMap<NodeId, u64>,
    /// The part of `new_bytes` that cannot be spilled.
    pub unspillable_bytes: BTreeMap<NodeId, u64>,
    /// The part of `bytes` that each pattern takes into its group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pattern_bytes: BTreeMap<KeyPattern, u64>,
    /// Whether the database has hidden keys that no switch may delete.
    pub has_hidden_keys: bool,
    /// The member's eviction policy for the new mode, if it evicts keys that the policy for the old mode keeps.
    pub evicting_policy: Option<String>,
    /// The member's eviction policy for the new mode, if the database is a cache and that policy keeps keys that are evictable now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeping_policy: Option<String>,
    /// The memory of the member.
    pub capacity: NodeCapacity,
}

/// The memory of one node, in bytes. Spilled values count like those in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeCapacity {
    /// What the keys of all databases take.
    pub used_bytes: u64,
    /// What the keys may take in the new mode.
    pub limit_bytes: u64,
    /// The part of `used_bytes` that the node cannot evict.
    pub unevictable_bytes: u64,
    /// Whether the whole database that is switched counts towards `unevictable_bytes`.
    pub is_database_unevictable: bool,
    /// The memory that the machine has free for a copy, which may exceed `limit_bytes`. It is negative if the node takes too much already.
    pub memory_room_bytes: i64,
    /// The free space in the spill file.
    pub disk_room_bytes: u64,
}

impl NodeCapacity {
    /// Returns the size of the largest copy that can fit.
    pub fn room_bytes(self) -> u64 {
        self.disk_room_bytes.saturating_add_signed(self.memory_room_bytes.max(0))
    }
}

/// Why a database does not fit into its other mode.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum CapacityError {
    /// A node could not hold its part of the database after the switch.
    #[error(
        "{} would hold {} MB of the keys that move, and lacks {} MB for that; raise its maxmemory",
        .0.node, .0.needed_mb, .0.missing_mb
    )]
    Maxmemory(Shortage),
    /// A node could not hold the database in both modes during the switch.
    #[error(
        "{} needs {} MB for its copy of the keys during the switch; counting the memory that must stay free, its machine lacks {} MB; free memory there, restart the node with more, or delete some keys. With --flush, shard and unshard delete all keys of the database",
        .0.node, .0.needed_mb, .0.missing_mb
    )]
    Machine(Shortage),
}

/// The memory that a node lacks for a switch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Shortage {
    node: NodeId,
    needed_mb: u64,
    missing_mb: u64,
}

/// Checks a switch against the measurements of all members, and summarises it.
///
/// # Errors
/// When the keys or their copy do not fit on some node.
pub(crate) fn check_capacity(
    ModeSwitch { db, is_sharded, .. }: ModeSwitch,
    members: &BTreeMap<&NodeId, &Measurement>,
) -> Result<SwitchSummary, CapacityError> {
    let sum = |figure: &dyn Fn(&Measurement) -> u64| {
        members.values().map(|it| figure(it)).fold(0, u64::saturating_add)
    };
    let mut warnings = Vec::new();
    let policies = members.values().filter_map(|it| it.evicting_policy.as_deref());
    for policy in BTreeSet::from_iter(policies) {
        warnings.push(format!(
            "The keys of database {db} become evictable: a full node would delete some of them by the policy {policy}."
        ));
    }
    let policies = members.values().filter_map(|it| it.keeping_policy.as_deref());
    for policy in BTreeSet::from_iter(policies) {
        let setting = if is_sharded { "maxmemory-policy" } else { "unsharded-maxmemory-policy" };
        warnings.push(format!(
            "Database {db} stops evicting keys that it may evict now, because {setting} is {policy}. A full node would refuse writes with OOM instead."
        ));
    }
    for (id, Measurement { capacity, .. }) in members {
        let old = sum(&|it| it.old_bytes.get(*id).copied().unwrap_or(0));
        let new = sum(&|it| it.new_bytes.get(*id).copied().unwrap_or(0));
        let shortage = |missing| Shortage {
            node: (*id).clone(),
            needed_mb: megabytes(new),
            missing_mb: megabytes(missing),
        };
        let own_part = if capacity.is_database_unevictable { old } else { 0 };
        // A node that gains nothing is no fuller than before.
        let gain = new.saturating_sub(old);
        let needed = capacity.unevictable_bytes.saturating_sub(own_part).saturating_add(new);
        // `old` and `new` overestimate small keys equally, so `gain` is more exact.
        let needed = needed.min(capacity.used_bytes.saturating_add(gain));
        if gain > 0 && needed > capacity.limit_bytes {
            let missing = needed - capacity.limit_bytes;
            return Err(CapacityError::Maxmemory(shortage(missing)));
        }
        let unspillable = sum(&|it| it.unspillable_bytes.get(*id).copied().unwrap_or(0));
        let spillable = sum(&|it| it.spillable_bytes.get(*id).copied().unwrap_or(0));
        // A node that spills makes room for the copy by spilling more of the old values.
        let in_memory =
            new.saturating_sub(capacity.disk_room_bytes).max(unspillable.saturating_sub(spillable));
        let missing = in_memory.saturating_sub_signed(capacity.memory_room_bytes);
        if in_memory > 0 && missing > 0 {
            // A node leaves a tenth of its memory alone, and half of the rest if it spills.
            let missing =
                missing.saturating_mul(if capacity.disk_room_bytes > 0 { 20 } else { 10 }) / 9;
            return Err(CapacityError::Machine(shortage(missing)));
        }
        // A node begins to evict a little below its limit.
        let full = capacity.limit_bytes / 32 * 31;
        let evicted = gain.saturating_sub(full.saturating_sub(capacity.used_bytes));
        if new > 0 && needed > full && !is_sharded {
            warnings.push(format!(
                "Database {db} would fill {id}. That node would then evict keys or refuse writes with OOM, depending on unsharded-maxmemory-policy."
            ));
        } else if evicted > 0 {
            warnings.push(format!(
                "{id} would evict about {} MB of keys to make room for database {db}.",
                megabytes(evicted)
            ));
        }
    }
    Ok(SwitchSummary { keys: sum(&|it| it.keys), bytes: sum(&|it| it.bytes), warnings })
}

fn megabytes(bytes: u64) -> u64 {
    bytes.div_ceil(1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sharding::SwitchKind;

    const MB: u64 = 1_000_000;

    /// Checks the sharding of 90 MB from node `a`, which is full, onto `a` and `b`. The copy on `a` needs 20 MB of memory besides its disk, and has `room_of_a` MB.
    fn shard(room_of_a: i64, b: NodeCapacity) -> Result<Vec<String>, String> {
        let [id_a, id_b] = ["a", "b"].map(|it| NodeId::new(it).unwrap());
        let a = Measurement {
            old_bytes: [(id_a.clone(), 90 * MB)].into(),
            new_bytes: [(id_a.clone(), 45 * MB), (id_b.clone(), 45 * MB)].into(),
            spillable_bytes: [(id_a.clone(), 5 * MB)].into(),
            unspillable_bytes: [(id_a.clone(), 25 * MB)].into(),
            capacity: NodeCapacity {
                used_bytes: 100 * MB,
                limit_bytes: 100 * MB,
                unevictable_bytes: 100 * MB,
                is_database_unevictable: true,
                memory_room_bytes: room_of_a * MB as i64,
                disk_room_bytes: 30 * MB,
            },
            ..Measurement::default()
        };
        let b = Measurement { capacity: b, ..Measurement::default() };
        let switch = ModeSwitch { db: 1, is_sharded: true, kind: SwitchKind::Copy };
        let checked = check_capacity(switch, &[(&id_a, &a), (&id_b, &b)].into());
        checked.map(|it| it.warnings).map_err(|it| it.to_string())
    }

    #[test]
    fn a_refusal_or_a_warning_says_how_much_memory_is_missing() {
        let empty = NodeCapacity {
            limit_bytes: 100 * MB,
            memory_room_bytes: 100_000_000,
            ..Default::default()
        };
        assert_eq!(shard(20, empty), Ok(Vec::new()));
        assert!(shard(11, empty).unwrap_err().contains("its machine lacks 20 MB"));
        assert!(shard(-7, empty).unwrap_err().contains("its machine lacks 60 MB"));
        let small_machine = NodeCapacity { memory_room_bytes: 36_000_000, ..empty };
        assert!(shard(20, small_machine).unwrap_err().contains("its machine lacks 10 MB"));
        let cache = NodeCapacity { used_bytes: 70 * MB, ..empty };
        assert!(shard(20, cache).unwrap()[0].starts_with("b would evict about 19 MB"));
        let queue = NodeCapacity { unevictable_bytes: 70 * MB, ..cache };
        assert!(shard(20, queue).unwrap_err().contains("lacks 15 MB for that"));
    }
}
