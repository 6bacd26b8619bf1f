//! What the [watchdog](crate::tasks::watchdog) has measured, and what the NameNode has said about this node's health.

use annulet_cluster::message::{HealthProblem, HealthReport};
use annulet_cluster::policy::ClusterPolicy;
use parking_lot::Mutex;

/// The health of this node.
#[derive(Debug, Default)]
pub(crate) struct Health {
    /// The watchdog's latest measurements.
    pub(crate) report: Mutex<HealthReport>,
    /// The problem in the NameNode's answer to the latest heartbeat; `None` while there is no link.
    pub(crate) verdict: Mutex<Option<HealthProblem>>,
}

impl Health {
    /// Returns why clients should use another node. The node finds a stall of its own also without a NameNode.
    ///
    /// A node with a failed disk still serves reads, so it stays ready unless the NameNode knows of a healthy node.
    pub(crate) fn problem(&self, policy: ClusterPolicy) -> Option<HealthProblem> {
        let measured = self.report.lock().problem(HealthReport::stall_ms_max(policy));
        measured.filter(|problem| problem.is_outage()).or(*self.verdict.lock())
    }
}
