//! Describes the cluster for the status, the dashboard and the metrics. Nothing here changes any state.

pub(super) mod fault_tolerance;
mod groups;
pub(super) mod sharding_advice;
pub(super) mod status;
pub(super) mod unsettled;
mod warnings;

use crate::coordinator::api::NameNodeLocation;
use crate::coordinator::leading::grouping::GroupLearner;
use crate::coordinator::leading::sharding::PendingSwitch;
use crate::coordinator::members::failure_detector::FailureDetector;
use crate::coordinator::recovery::Recovery;
use crate::coordinator::requests::refusals::RecentRefusals;
use crate::coordinator::state::{Cluster, Phase};

/// Read access to the parts of the coordinator that the reports describe.
pub(super) struct Snapshot<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) phase: &'a Phase,
    pub(super) recovery: &'a Recovery,
    pub(super) detector: &'a FailureDetector,
    pub(super) refusals: &'a RecentRefusals,
    pub(super) switch: &'a Option<PendingSwitch>,
    pub(super) learner: &'a GroupLearner,
    pub(super) namenodes: &'a [NameNodeLocation],
}
