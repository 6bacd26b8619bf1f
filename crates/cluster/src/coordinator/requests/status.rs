//! Probes every member before a status request is answered.

use std::collections::{BTreeSet, VecDeque};

use annulet_ring::NodeRef;

use crate::coordinator::api::{ProbeId, RequestId};
use crate::coordinator::members::failure_detector::{FailureDetector, ProbePurpose, send_probe};
use crate::coordinator::state::Cluster;

/// The largest number of status requests that may wait for probes.
pub const STATUS_REQUESTS_MAX: usize = 64;
/// The most probes of one status request that are in progress at a time. A probe's timeout includes the time that the NameNode
/// spends on the other connections, so a thousand probes at once would make healthy members look silent.
const STATUS_PROBES_MAX: usize = 64;

/// A status request that waits for its probes.
#[derive(Debug, Clone, Hash)]
struct PendingStatusRequest {
    request: RequestId,
    waiting: BTreeSet<ProbeId>,
    /// The members whose probes have not begun, with their peer addresses.
    queued: VecDeque<(String, NodeRef)>,
    silent: Vec<NodeRef>,
}

/// The status requests that wait for their probes.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct StatusRequests(Vec<PendingStatusRequest>);

/// A status request that can be answered now.
pub(crate) struct ProbedStatus {
    pub(crate) request: RequestId,
    /// Why the probes do not show a settled cluster.
    pub(crate) problem: Option<String>,
}

impl StatusRequests {
    /// Sends the first probes of a request. Returns the request if it waits for none.
    pub(crate) fn begin(
        &mut self,
        cluster: &mut Cluster,
        detector: &mut FailureDetector,
        request: RequestId,
    ) -> Option<ProbedStatus> {
        if self.0.len() >= STATUS_REQUESTS_MAX {
            let problem = format!("{STATUS_REQUESTS_MAX} status requests are pending; try again");
            return Some(ProbedStatus { request, problem: Some(problem) });
        }
        let members = cluster.members.values();
        let queued =
            members.map(|it| (it.info.addresses.peer.clone(), it.node().clone())).collect();
        self.0.push(PendingStatusRequest {
            request,
            waiting: BTreeSet::new(),
            queued,
            silent: Vec::new(),
        });
        self.advance(cluster, detector, self.0.len() - 1)
    }

    /// Records the end of a probe, with the member if that has not answered. Returns the request whose last probe it was.
    pub(crate) fn probed(
        &mut self,
        cluster: &mut Cluster,
        detector: &mut FailureDetector,
        probe: ProbeId,
        silent: Option<NodeRef>,
    ) -> Option<ProbedStatus> {
        let index = self.0.iter_mut().position(|it| it.waiting.remove(&probe))?;
        self.0[index].silent.extend(silent);
        self.advance(cluster, detector, index)
    }

    /// Sends further probes of a request, or ends the request if all are answered.
    fn advance(
        &mut self,
        cluster: &mut Cluster,
        detector: &mut FailureDetector,
        index: usize,
    ) -> Option<ProbedStatus> {
        let PendingStatusRequest { waiting, queued, .. } = &mut self.0[index];
        while waiting.len() < STATUS_PROBES_MAX
            && let Some((address, node)) = queued.pop_front()
        {
            waiting.insert(send_probe(cluster, detector, ProbePurpose::Status, address, node));
        }
        if !waiting.is_empty() {
            return None;
        }
        let PendingStatusRequest { request, silent, .. } = self.0.swap_remove(index);
        // Members that were declared dead or have left meanwhile do not count.
        let is_member = |node: &&NodeRef| cluster.member(node).is_some();
        let silent: Vec<&str> = silent.iter().filter(is_member).map(|it| it.id.as_str()).collect();
        let problem = (!silent.is_empty()).then(|| {
            let members = cluster.members.len();
            let answer = members - silent.len();
            let verb = if silent.len() == 1 { "does" } else { "do" };
            format!("{answer} of {members} members answer; {} {verb} not", silent.join(", "))
        });
        Some(ProbedStatus { request, problem })
    }
}
