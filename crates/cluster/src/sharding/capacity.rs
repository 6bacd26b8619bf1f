//! Decides whether a database fits into the cluster in its other mode, and what the administrator has to confirm.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::{ModeSwitch, SwitchSummary};

/// What one member has measured before a switch. The figures about the database cover the slots that the member owns.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Measurement {
    /// The number of keys in the database.
    pub keys: u64,
    /// The memory of those keys in bytes, including their spilled values.
    pub bytes: u64,
    /// How many of those bytes each node holds in the old mode, as an owner or a replica.
    pub old_bytes: BTreeMap<NodeId, u64>,
    /// How many of those bytes each node would hold in the new mode, as an owner or a replica.
    pub new_bytes: BTreeMap<NodeId, u64>,
    /// Whether the database has hidden keys that no switch may delete.
    pub has_hidden_keys: bool,
    /// The member's eviction policy for the new mode, if it evicts keys that the policy for the old mode keeps.
    pub evicting_policy: Option<String>,
    /// A recent command of the member's clients that a sharded database would refuse, or would not run atomically.
    pub cross_slot_command: Option<String>,
    /// Whether the member's clients have recently run scripts in the database, if it is unsharded.
    pub has_run_scripts: bool,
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
    /// What the machine has free for a copy, which may exceed `limit_bytes`.
    pub room_bytes: u64,
}

/// Why a database does not fit into its other mode.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum CapacityError {
    /// A node could not hold its part of the database after the switch.
    #[error(
        "{} would hold {} MB of the database, and lacks {} MB for that; raise its maxmemory",
        .0.node, .0.needed_mb, .0.missing_mb
    )]
    Maxmemory(Shortage),
    /// A node could not hold the database in both modes during the switch.
    #[error(
        "{} needs {} MB for its copy of the database during the switch, and its machine lacks {} MB of that; give it more memory, delete some keys, or use --flush to delete all keys of the database",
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
    if let Some(command) = members.values().find_map(|it| it.cross_slot_command.as_ref()) {
        warnings.push(format!(
            "A client has recently sent {command} with keys of several slots. A sharded database refuses such a request, usually with CROSSSLOT, or does not run it atomically."
        ));
    } else if members.values().any(|it| it.has_run_scripts) {
        warnings.push(
            "Clients have recently run scripts. In a sharded database, a script fails with CROSSSLOT if it uses a key outside the slot of its KEYS."
                .to_owned(),
        );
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
        let needed = capacity.unevictable_bytes.saturating_sub(own_part).saturating_add(new);
        // A node that gains nothing is no fuller than before.
        let gain = new.saturating_sub(old);
        if gain > 0 && needed > capacity.limit_bytes {
            let missing = needed - capacity.limit_bytes;
            return Err(CapacityError::Maxmemory(shortage(missing)));
        }
        if new > capacity.room_bytes {
            return Err(CapacityError::Machine(shortage(new - capacity.room_bytes)));
        }
        // A node begins to evict a little below its limit.
        let full = capacity.limit_bytes / 32 * 31;
        let evicted = gain.saturating_sub(full.saturating_sub(capacity.used_bytes));
        if new > 0 && needed > full && !is_sharded {
            warnings.push(format!(
                "Database {db} would fill {id}. Writes would then fail with OOM, unless unsharded-maxmemory-policy evicts keys."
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

    /// Checks the sharding of 90 MB from node `a`, which is full, onto `a` and `b`.
    fn shard(room_of_a: u64, b: NodeCapacity) -> Result<Vec<String>, String> {
        let [id_a, id_b] = ["a", "b"].map(|it| NodeId::new(it).unwrap());
        let a = Measurement {
            old_bytes: [(id_a.clone(), 90 * MB)].into(),
            new_bytes: [(id_a.clone(), 45 * MB), (id_b.clone(), 45 * MB)].into(),
            capacity: NodeCapacity {
                used_bytes: 100 * MB,
                limit_bytes: 100 * MB,
                unevictable_bytes: 100 * MB,
                is_database_unevictable: true,
                room_bytes: room_of_a,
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
        let empty =
            NodeCapacity { limit_bytes: 100 * MB, room_bytes: 100 * MB, ..Default::default() };
        assert_eq!(shard(45 * MB, empty), Ok(Vec::new()));
        assert!(shard(40 * MB, empty).unwrap_err().contains("its machine lacks 5 MB"));
        let cache = NodeCapacity { used_bytes: 70 * MB, ..empty };
        assert!(shard(45 * MB, cache).unwrap()[0].starts_with("b would evict about 19 MB"));
        let queue = NodeCapacity { unevictable_bytes: 70 * MB, ..cache };
        assert!(shard(45 * MB, queue).unwrap_err().contains("lacks 15 MB for that"));
    }
}
