//! Key groups: the keys of a sharded database that lie together in the database's own slot (R43, docs/internals/databases.md#key-groups).
//!
//! The patterns of all groups are one setting of the cluster. A [switch](crate::sharding) changes them, and copies only the keys whose
//! slot changes. An operator asks for such a change, or the NameNode learns it from [samples](GroupSamples).

pub(crate) mod learning;
mod samples;

use std::collections::BTreeMap;
use std::fmt;

use annulet_ring::{DATABASES, GROUP_PATTERNS_MAX, KeyPattern, NodeId};
use serde::{Deserialize, Serialize};

pub use self::samples::{CallSample, GroupSamples, Sampled, StepSample, sampled_name};
use crate::settings::{KEY_GROUPS, Settings};

/// A group is spread again before it takes more than this part of its node's memory.
const SPREAD_SHARE: u64 = 2;
/// A group with at most this part of its node's memory stays although the node is full, because it is not the cause.
const SMALL_SHARE: u64 = 64;
/// The NameNode adds a pattern only if the group could then grow by this factor.
const HEADROOM_FACTOR: u64 = 4;

/// The groups of all databases that have ever had one, by number.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyGroups(pub BTreeMap<u8, Group>);

/// The group of one database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Group {
    /// The number of committed changes.
    pub changes: u64,
    /// The patterns, each with its origin.
    pub members: BTreeMap<KeyPattern, PatternOrigin>,
    /// The patterns after the switch that is under way, if that changes this group.
    pub next: Option<Vec<KeyPattern>>,
    /// The latest patterns that an operator has removed. The NameNode learns none that overlaps them.
    pub barred: Vec<KeyPattern>,
}

/// Why and when a pattern was added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PatternOrigin {
    /// If the NameNode has learned the pattern, the transactions per second that used it across slots.
    pub learned_at_rate: Option<u64>,
    /// The Unix time in seconds.
    pub since_s: u64,
}

/// A request to change the patterns of one database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct GroupChange {
    /// The number of the database, below [`DATABASES`].
    pub db: u8,
    /// The new patterns, each with its [rate](PatternOrigin::learned_at_rate) if it was learned.
    pub added: BTreeMap<KeyPattern, Option<u64>>,
    /// The patterns that end.
    pub removed: Vec<KeyPattern>,
}

/// Why a group cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, Hash, thiserror::Error)]
pub enum GroupError {
    /// The database is unsharded.
    #[error(
        "database {0} is unsharded, so all its keys are together; \"annulet shard {0}\" spreads them"
    )]
    Unsharded(u8),
    /// The group lacks a pattern that should be removed.
    #[error("the group has no pattern {0}; \"annulet group list\" shows its patterns")]
    NoSuchPattern(KeyPattern),
    /// The group would have too many patterns.
    #[error(
        "a group has at most {GROUP_PATTERNS_MAX} patterns; use shorter prefixes, or remove some"
    )]
    TooManyPatterns,
    /// This learned pattern would take too much memory.
    #[error("with {0}, the group would take too much of one node's memory")]
    TooLarge(KeyPattern),
}

impl KeyGroups {
    /// Reads the groups from the settings of a cluster.
    pub fn of(settings: &Settings) -> Self {
        let stored = settings.get(KEY_GROUPS).and_then(|text| serde_json::from_str(text).ok());
        let is_valid = |(db, group): (&u8, &Group)| {
            *db < DATABASES
                && group.members.len().max(group.next.as_ref().map_or(0, Vec::len))
                    <= GROUP_PATTERNS_MAX
        };
        stored.filter(|it: &Self| it.0.iter().all(is_valid)).unwrap_or_default()
    }

    /// Returns the number of committed changes of all groups.
    pub fn changes(&self) -> u64 {
        self.0.values().map(|it| it.changes).sum()
    }
}

/// Formats the groups as the value of the setting [`KEY_GROUPS`].
impl fmt::Display for KeyGroups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}

impl Group {
    /// Returns the patterns in ascending order.
    pub fn patterns(&self) -> Vec<KeyPattern> {
        self.members.keys().cloned().collect()
    }

    /// Returns the group after a change. A learned pattern ends when a new one covers it.
    pub(crate) fn after(
        &self,
        change: &GroupChange,
        is_by_operator: bool,
        now_s: u64,
    ) -> Result<Self, GroupError> {
        let mut next = Self { changes: self.changes + 1, next: None, ..self.clone() };
        for pattern in &change.removed {
            next.members
                .remove(pattern)
                .ok_or_else(|| GroupError::NoSuchPattern(pattern.clone()))?;
            next.barred.extend(is_by_operator.then(|| pattern.clone()));
        }
        for (pattern, &learned_at_rate) in &change.added {
            next.members
                .retain(|it, origin| origin.learned_at_rate.is_none() || !pattern.covers(it));
            next.members
                .entry(pattern.clone())
                .or_insert(PatternOrigin { learned_at_rate, since_s: now_s });
            next.barred.retain(|it| it != pattern);
        }
        next.barred.drain(..next.barred.len().saturating_sub(GROUP_PATTERNS_MAX));
        if next.members.len() > GROUP_PATTERNS_MAX {
            Err(GroupError::TooManyPatterns)
        } else {
            Ok(next)
        }
    }
}

/// The size of a group on a node that has its slot, as an owner or a replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupLoad {
    /// The number of the database.
    pub db: u8,
    /// The [changes](Group::changes) of the group that was measured.
    pub changes: u64,
    /// The size of each pattern, in the order of [`Group::patterns`]. A key counts for its first pattern.
    pub patterns: Vec<PatternSize>,
    /// The bytes that the node's keys may take.
    pub limit_bytes: u64,
    /// The bytes of all keys that the node cannot evict.
    pub unevictable_bytes: u64,
}

/// The keys of one pattern.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PatternSize {
    /// Their number.
    pub keys: u64,
    /// Their memory in bytes, including spilled values.
    pub bytes: u64,
}

impl GroupLoad {
    /// Returns the memory of the group in bytes.
    pub fn bytes(&self) -> u64 {
        self.patterns.iter().map(|it| it.bytes).fold(0, u64::saturating_add)
    }

    /// Returns the size at which the group is spread again.
    pub(crate) fn bytes_max(&self) -> u64 {
        group_bytes_max(self.limit_bytes, self.unevictable_bytes)
    }
}

/// Returns the size at which a group is spread again. It has then taken half of the memory that it could take on its node, and the other
/// half lasts for the time of the copy.
fn group_bytes_max(limit_bytes: u64, unevictable_bytes: u64) -> u64 {
    limit_bytes
        .saturating_sub(unevictable_bytes)
        .clamp(limit_bytes / SMALL_SHARE, limit_bytes / SPREAD_SHARE)
}

/// Returns the size up to which the NameNode adds patterns to a group on a node with this memory.
pub(crate) fn learned_bytes_max(limit_bytes: u64, unevictable_bytes: u64) -> u64 {
    group_bytes_max(limit_bytes, unevictable_bytes) / HEADROOM_FACTOR
}

/// One pattern as `STATUS` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GroupRow {
    /// The number of the database.
    pub db: u8,
    /// The pattern.
    pub pattern: KeyPattern,
    /// If the NameNode has learned the pattern, the transactions per second that used it across slots.
    pub learned_at_rate: Option<u64>,
    /// The seconds since the pattern was added.
    pub age_s: u64,
    /// The owner of the group's slot.
    pub node: Option<NodeId>,
    /// The size of the pattern, once that owner has measured it.
    pub size: Option<PatternSize>,
    /// An estimate of the recent commands per second on its keys.
    pub commands_per_second: u64,
}

/// A pattern that the NameNode does not add by itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RefusedPattern {
    /// The number of the database.
    pub db: u8,
    /// The pattern.
    pub pattern: KeyPattern,
    /// The reason, as a clause.
    pub reason: String,
}

/// Returns patterns as a list for a sentence.
pub(crate) fn list<'a>(patterns: impl IntoIterator<Item = &'a KeyPattern>) -> String {
    Vec::from_iter(patterns.into_iter().map(KeyPattern::to_string)).join(", ")
}
