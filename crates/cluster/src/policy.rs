//! The settings that the NameNode's file defines for the whole cluster, and that CONFIG SET on any DataNode overrides.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::settings::DEFAULT;

/// The largest number of replicas of a slot.
pub const REPLICAS_MAX: usize = 8;
/// The values of `cluster-node-timeout`, in milliseconds.
pub const NODE_TIMEOUTS_MS: RangeInclusive<u64> = 1000..=3_600_000;
/// The values of `replica-rebuild-delay`, in milliseconds.
pub const REBUILD_DELAYS_MS: RangeInclusive<u64> = 0..=86_400_000;
/// The values of `load-rebalance-interval`, in milliseconds.
pub const LOAD_REBALANCE_INTERVALS_MS: RangeInclusive<u64> = 0..=3_600_000;

/// The setting of a [`ClusterPolicy`] that was given an invalid value. The messages are worded as in Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum PolicyError {
    /// The value of `replicas` is invalid.
    #[error("argument must be between 0 and {REPLICAS_MAX} inclusive")]
    Replicas,
    /// The value of `replication` is invalid.
    #[error("argument(s) must be one of the following: sync, async")]
    Mode,
    /// The value of `cluster-node-timeout` is invalid.
    #[error("argument must be between {} and {} inclusive", NODE_TIMEOUTS_MS.start(), NODE_TIMEOUTS_MS.end())]
    NodeTimeout,
    /// The value of `replica-rebuild-delay` is invalid.
    #[error("argument must be between 0 and {} inclusive", REBUILD_DELAYS_MS.end())]
    RebuildDelay,
    /// The value of `load-rebalance-interval` is invalid.
    #[error("argument must be between 0 and {} inclusive", LOAD_REBALANCE_INTERVALS_MS.end())]
    LoadRebalanceInterval,
    /// The value of `automatic-groups` is invalid.
    #[error("argument must be 'yes' or 'no'")]
    AutomaticGroups,
}

/// When a write is acknowledged to its client.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicationMode {
    /// When all in-sync replicas have it.
    #[default]
    Sync,
    /// At once: a failover may lose the latest writes.
    Async,
}

impl FromStr for ReplicationMode {
    type Err = PolicyError;

    fn from_str(text: &str) -> Result<Self, PolicyError> {
        [Self::Sync, Self::Async]
            .into_iter()
            .find(|mode| text.eq_ignore_ascii_case(&mode.to_string()))
            .ok_or(PolicyError::Mode)
    }
}

impl fmt::Display for ReplicationMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sync => "sync",
            Self::Async => "async",
        })
    }
}

/// The settings by which the NameNode decides about replicas, failures and placement. [`Self::SETTINGS`] has their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterPolicy {
    /// The number of replicas that each slot should have besides its owner.
    pub replicas: usize,
    /// When writes are acknowledged.
    pub mode: ReplicationMode,
    /// How long a node may be silent before it is declared dead, in milliseconds.
    pub node_timeout_ms: u64,
    /// How long the cluster waits for an absent node before it evicts keys to replace that node's copies, in milliseconds.
    pub rebuild_delay_ms: u64,
    /// How often the load of the nodes is compared, in milliseconds. With 0, no slot moves by itself because of its load.
    pub load_rebalance_interval_ms: u64,
    /// Whether the NameNode learns [key groups](crate::key_groups).
    pub automatic_groups: bool,
}

impl Default for ClusterPolicy {
    fn default() -> Self {
        Self {
            replicas: 0,
            mode: ReplicationMode::default(),
            node_timeout_ms: 1500,
            rebuild_delay_ms: 300_000,
            load_rebalance_interval_ms: 60_000,
            automatic_groups: true,
        }
    }
}

impl ClusterPolicy {
    /// The names of the settings. They hold for the whole cluster, never for one node.
    pub const SETTINGS: [&str; 6] = [
        "replicas",
        "replication",
        "cluster-node-timeout",
        "replica-rebuild-delay",
        "load-rebalance-interval",
        "automatic-groups",
    ];

    /// Returns the policy with a new value of a setting. Other names than [`Self::SETTINGS`], and [`DEFAULT`], change nothing.
    ///
    /// # Errors
    /// When the value is not valid.
    pub fn with(self, name: &str, value: &str) -> Result<Self, PolicyError> {
        Ok(match name {
            _ if value.eq_ignore_ascii_case(DEFAULT) => self,
            "replicas" => {
                let replicas = value.parse().ok().filter(|count| *count <= REPLICAS_MAX);
                Self { replicas: replicas.ok_or(PolicyError::Replicas)?, ..self }
            }
            "replication" => Self { mode: value.parse()?, ..self },
            "cluster-node-timeout" => {
                let timeout_ms = value.parse().ok().filter(|ms| NODE_TIMEOUTS_MS.contains(ms));
                Self { node_timeout_ms: timeout_ms.ok_or(PolicyError::NodeTimeout)?, ..self }
            }
            "replica-rebuild-delay" => {
                let delay_ms = value.parse().ok().filter(|ms| REBUILD_DELAYS_MS.contains(ms));
                Self { rebuild_delay_ms: delay_ms.ok_or(PolicyError::RebuildDelay)?, ..self }
            }
            "load-rebalance-interval" => {
                let interval_ms =
                    value.parse().ok().filter(|ms| LOAD_REBALANCE_INTERVALS_MS.contains(ms));
                Self {
                    load_rebalance_interval_ms: interval_ms
                        .ok_or(PolicyError::LoadRebalanceInterval)?,
                    ..self
                }
            }
            "automatic-groups" => match value.to_ascii_lowercase().as_str() {
                "yes" => Self { automatic_groups: true, ..self },
                "no" => Self { automatic_groups: false, ..self },
                _ => return Err(PolicyError::AutomaticGroups),
            },
            _ => self,
        })
    }

    /// Returns names and values of the settings.
    pub fn values(self) -> impl Iterator<Item = (&'static str, String)> {
        let values = [
            self.replicas.to_string(),
            self.mode.to_string(),
            self.node_timeout_ms.to_string(),
            self.rebuild_delay_ms.to_string(),
            self.load_rebalance_interval_ms.to_string(),
            if self.automatic_groups { "yes" } else { "no" }.to_owned(),
        ];
        Self::SETTINGS.into_iter().zip(values)
    }

    /// Returns whether slots should have replicas, and replies wait for them.
    pub fn is_sync(self) -> bool {
        self.replicas > 0 && self.mode == ReplicationMode::Sync
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_takes_valid_values_only() {
        let policy = ClusterPolicy::default().with("replicas", "2").unwrap();
        assert!(policy.is_sync() && !policy.with("replication", "ASYNC").unwrap().is_sync());
        assert_eq!(policy.with("replicas", "default"), Ok(policy));
        for (name, value) in [
            ("replicas", "9"),
            ("replicas", "-1"),
            ("replication", "semi"),
            ("cluster-node-timeout", "999"),
        ] {
            assert!(policy.with(name, value).is_err(), "{name} {value}");
        }
    }
}
