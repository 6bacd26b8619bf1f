//! What a node measures of its own health, and what the NameNode concludes.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::policy::ClusterPolicy;

/// The stalls that a node's watchdog has measured. All times are in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthReport {
    /// How long the present operation on the log or the spill file has taken, beyond what its size explains.
    pub disk_stall_ms: u64,
    /// How long the disk has been refusing writes or failing reads, for example because it is full. Failures that follow each other
    /// closely add up.
    pub disk_failure_ms: u64,
    /// How long the slowest worker thread has not taken a task.
    pub worker_stall_ms: u64,
    /// The sum of the times for which the whole process has stood still since its start.
    pub paused_ms: u64,
}

/// Why a node that sends heartbeats is not healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealthProblem {
    /// An operation on the node's disk does not end.
    DiskHung,
    /// The node's disk is full or returns errors. Keys in memory can still be read.
    DiskFailed,
    /// A worker thread of the node takes no tasks.
    WorkerStuck,
    /// Data does not get through between the node and several other DataNodes.
    Partitioned,
    /// The node stalls again and again, and serves between the stalls.
    Stalling,
    /// The node was declared dead and has rejoined, more than once.
    Flapping,
}

impl HealthReport {
    /// Returns the time after which a stall is a problem: twice the node timeout.
    pub fn stall_ms_max(policy: ClusterPolicy) -> u64 {
        policy.node_timeout_ms.saturating_mul(2)
    }

    /// Returns the problem that has lasted for `limit_ms`, if there is one.
    pub fn problem(&self, limit_ms: u64) -> Option<HealthProblem> {
        // A worker may wait for the disk, so the disk comes first.
        if self.disk_stall_ms >= limit_ms
            || self.worker_stall_ms >= limit_ms && self.disk_stall_ms >= limit_ms / 2
        {
            Some(HealthProblem::DiskHung)
        } else if self.worker_stall_ms >= limit_ms {
            Some(HealthProblem::WorkerStuck)
        } else {
            (self.disk_failure_ms >= limit_ms).then_some(HealthProblem::DiskFailed)
        }
    }
}

impl HealthProblem {
    /// Returns whether the node serves neither reads nor writes reliably.
    pub fn is_outage(self) -> bool {
        match self {
            Self::DiskHung | Self::WorkerStuck | Self::Partitioned => true,
            Self::DiskFailed | Self::Stalling | Self::Flapping => false,
        }
    }

    /// Returns whether requests for the node's slots fail for as long as the problem lasts.
    pub fn fails_requests(self) -> bool {
        self.is_outage() || self == Self::DiskFailed
    }

    /// Returns what an operator should do about the problem.
    pub fn advice(self) -> &'static str {
        match self {
            Self::DiskHung => "check its disk",
            Self::DiskFailed => "check its disk and the free space there",
            Self::WorkerStuck => "restart it",
            Self::Partitioned => "check the network, its MTU, and the firewall of the peer port",
            Self::Stalling | Self::Flapping => {
                "check its machine for CPU limits, swapping and packet loss"
            }
        }
    }
}

impl fmt::Display for HealthProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DiskHung => "its disk hangs",
            Self::DiskFailed => "its disk is full or has failed",
            Self::WorkerStuck => "a worker thread is stuck",
            Self::Partitioned => "its connections with several other DataNodes are broken",
            Self::Stalling => "it stalls again and again",
            Self::Flapping => "it has fallen silent and rejoined several times",
        })
    }
}
