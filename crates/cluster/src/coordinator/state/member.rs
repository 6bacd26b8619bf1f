//! A member as the NameNode knows it: its published data, and its connection.

use std::collections::BTreeMap;

use annulet_ring::{NodeRef, Slot, SlotSet};

use super::clock::MemberClock;
use super::health::{Demotion, MemberHealth};
use crate::coordinator::api::{
    LinkId, PROBE_FAILURES_MAX, PROBE_INTERVAL_MS, ProbeOutcome, StoredMember,
};
use crate::message::{CopyVersion, HealthProblem, Load, MemberInfo, MemberState, Registration};
use crate::protection::ProtectionReport;

/// An answer to a probe shows for this many milliseconds that a process runs. A member without a control link is probed every second.
const ANSWER_AGE_MS_MAX: u64 = 3_000;

/// Whether a member should have slots, or why it should not. If several causes apply, the first one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Standing {
    /// The node is draining, or has drained.
    Leaving,
    /// The node does not answer. It stays a member because it has the last copy of some slots.
    Failed,
    /// The node is stopping for a planned restart.
    Restarting,
    /// The node is unhealthy, or was so recently.
    Demoted,
    /// The node should have a share of the slots.
    Serving,
}

/// A member of the cluster, as the NameNode sees it.
#[derive(Debug, Clone, Hash)]
pub(crate) struct Member {
    pub(crate) info: MemberInfo,
    /// Whether the node stays a member without slots after a drain.
    pub(crate) stay: bool,
    pub(crate) link: Option<LinkId>,
    /// Whether the node has closed its latest link soon after a heartbeat without announcing that, and has shown no sign of life since.
    pub(crate) has_closed_link: bool,
    /// Whether the node's latest link has passed through a proxy or NAT, which can close it and refuse probes while the node runs.
    pub(crate) is_proxied: bool,
    /// When the node has become a member; 0 if that was before this NameNode started.
    pub(crate) joined_ms: u64,
    /// The number of members at the node's latest heartbeat, or else at the start of this NameNode.
    pub(crate) known_members: usize,
    /// When that number was counted; 0 for the start of this NameNode. Unlike `heard_ms`, no reset of the failure detector changes it.
    pub(crate) known_members_ms: u64,
    /// The node's protected slots, the number of its latest report, and the topology version that a report has to cover to replace them.
    pub(crate) protection: ProtectionReport,
    /// The release that the node runs; empty until it has registered with this NameNode.
    pub(crate) release: String,
    /// The node's setting `namenode`; empty until it has registered with this NameNode.
    pub(crate) namenodes: String,
    /// The node's IP address on its control link; empty if that is unknown, or a loopback address.
    pub(crate) local_ip: String,
    /// When the node last registered or sent a heartbeat; `None` if never since this NameNode started.
    pub(crate) heard_ms: Option<u64>,
    /// When the node last answered a probe of a health check, or another member last reported a renewal of its lease.
    pub(crate) answered_ms: Option<u64>,
    pub(crate) load: Load,
    /// Whether `load` comes from a heartbeat. Until then, the sizes of the node's slots and its room are unknown.
    pub(crate) has_reported_load: bool,
    /// Drains wait for a heartbeat that arrives at this time or later.
    pub(crate) sizes_due_ms: u64,
    /// The topology version that the node has applied.
    pub(crate) acknowledged: u64,
    /// The time until which the node is not suspected although it is not connected.
    pub(crate) trusted_until_ms: u64,
    /// The probes that decide whether the node is running, while there is doubt.
    pub(crate) health_check: Option<HealthCheck>,
    /// Whether the node can serve, while it sends heartbeats.
    pub(crate) health: MemberHealth,
    pub(crate) clock: MemberClock,
    /// Set while the node has no share of the slots because it is or was unhealthy.
    pub(crate) demotion: Option<Demotion>,
    /// Whether the node has answered a probe of a health check since its last registration or heartbeat.
    pub(crate) answers_only_probes: bool,
    /// Set while the node has failed its health check and stays a member because it has the last copy of some slots: when that was
    /// last checked.
    pub(crate) failure_checked_ms: Option<u64>,
    /// The number of slots that the node owned at its last heartbeat.
    pub(crate) slots_at_last_heartbeat: usize,
    /// The topology version at which a node that drains had no slots any more.
    pub(crate) empty_at_version: Option<u64>,
    /// Why the node's latest drain was cancelled, if it was.
    pub(crate) drain_error: Option<String>,
    /// The position up to which the node is known to have synced its log, and the one that is stored.
    pub(crate) synced_position: u64,
    pub(crate) stored_position: u64,
    /// The copies that the node has loaded from disk, about which nothing is decided yet.
    pub(crate) restored: BTreeMap<Slot, CopyVersion>,
    /// When the node reported them.
    pub(crate) restored_ms: u64,
    /// The number of `LIST_RESTORED` requests on its link that are not answered yet. Until they are, `restored` may be outdated.
    pub(crate) pending_reports: usize,
    /// The slots in which its copy from disk was kept as a replica. The owner may not have attached it yet.
    pub(crate) restored_replicas: SlotSet,
    /// Whether the node was left with copies from disk that wait for a partial sync.
    pub(crate) has_kept_copies: bool,
    /// When the node reported that it has closed its clients for a restart.
    pub(crate) clients_closed_ms: Option<u64>,
    /// Whether an administrator has given the node up during a rebuild. It is removed after the rebuild.
    pub(crate) is_forgotten: bool,
}

impl Member {
    pub(crate) fn new(stored: StoredMember, trusted_until_ms: u64) -> Self {
        let maxmemory = stored.info.maxmemory;
        Self {
            info: stored.info,
            stay: stored.stay,
            link: None,
            has_closed_link: false,
            is_proxied: false,
            joined_ms: 0,
            known_members: usize::MAX,
            known_members_ms: 0,
            protection: ProtectionReport { slots: stored.protected, ..ProtectionReport::default() },
            release: String::new(),
            namenodes: String::new(),
            local_ip: String::new(),
            heard_ms: None,
            answered_ms: None,
            // Treated as busy until its first heartbeat, so that a restart of the NameNode does not disturb its
            // clients.
            load: Load { commands_per_second: u64::MAX, maxmemory, ..Load::default() },
            has_reported_load: false,
            sizes_due_ms: 0,
            acknowledged: 0,
            trusted_until_ms,
            health_check: None,
            health: MemberHealth::default(),
            clock: MemberClock::default(),
            demotion: None,
            answers_only_probes: false,
            failure_checked_ms: None,
            slots_at_last_heartbeat: 0,
            empty_at_version: None,
            drain_error: None,
            synced_position: stored.synced_position,
            stored_position: stored.synced_position,
            restored: BTreeMap::new(),
            restored_ms: 0,
            pending_reports: 0,
            restored_replicas: SlotSet::new(),
            has_kept_copies: false,
            clients_closed_ms: None,
            is_forgotten: false,
        }
    }

    /// Returns the durable record of the member.
    pub(crate) fn stored(&self) -> StoredMember {
        StoredMember {
            info: self.info.clone(),
            stay: self.stay,
            synced_position: self.stored_position,
            protected: self.protection.slots,
        }
    }

    pub(crate) fn node(&self) -> &NodeRef {
        &self.info.node
    }

    /// Returns whether the node has reported that it cannot write its spill file.
    pub(crate) fn is_spill_unwritable(&self) -> bool {
        self.load.spill.as_ref().is_some_and(|spill| spill.is_unwritable)
    }

    /// Returns whether the node should take over slots only if no other node can: it is impaired, or its clock is wrong.
    pub(crate) fn is_poor_target(&self) -> bool {
        self.is_impaired() || self.clock.is_wrong
    }

    /// Returns whether the node's disk does not work, or the node cannot serve.
    pub(crate) fn is_impaired(&self) -> bool {
        self.is_spill_unwritable()
            || self.load.disk_error.is_some()
            || self.health.problem().is_some_and(|it| it != HealthProblem::Stalling)
    }

    pub(crate) fn standing(&self) -> Standing {
        match self.info.state {
            MemberState::Draining | MemberState::Drained => Standing::Leaving,
            _ if self.failure_checked_ms.is_some() => Standing::Failed,
            _ if self.info.is_restarting => Standing::Restarting,
            _ if self.demotion.is_some() => Standing::Demoted,
            MemberState::Joining | MemberState::Active => Standing::Serving,
        }
    }

    /// Whether the node should have a share of the slots.
    pub(crate) fn has_share(&self) -> bool {
        self.standing() == Standing::Serving
    }

    /// Returns whether a broken connection with this member says something about its other end.
    pub(crate) fn is_witness(&self) -> bool {
        self.is_reachable() && !self.info.is_out_of_service
    }

    /// Returns whether the node's process is known to run: it is reachable, or at least answers the NameNode's probes.
    pub(crate) fn is_running(&self, now_ms: u64) -> bool {
        let answers = self.answered_ms.is_some_and(|ms| now_ms < ms + ANSWER_AGE_MS_MAX);
        self.is_reachable()
            || answers && self.health_check.as_ref().is_none_or(|it| it.failures == 0)
    }

    /// Returns the problem for which requests for the node's slots fail. A disk that refuses writes counts at once, although a
    /// demotion waits.
    pub(crate) fn request_problem(&self) -> Option<HealthProblem> {
        let refuses_writes = self.is_reachable() && self.load.disk_error.is_some();
        self.health
            .problem()
            .filter(|it| it.fails_requests())
            .or(refuses_writes.then_some(HealthProblem::DiskFailed))
    }

    /// Whether the node has a link and a heartbeat within the last `silence_ms`.
    pub(crate) fn is_connected(&self, now_ms: u64, silence_ms: u64) -> bool {
        self.link.is_some() && self.heard_ms.is_some_and(|heard_ms| now_ms < heard_ms + silence_ms)
    }

    /// Whether the node has been heard since then, or a probe has reached its machine.
    pub(crate) fn is_reached_since(&self, since_ms: u64) -> bool {
        let later = |then_ms: Option<u64>| then_ms.is_some_and(|then_ms| then_ms >= since_ms);
        let reached = self.health_check.as_ref().is_some_and(HealthCheck::has_proof);
        later(self.heard_ms) || later(self.answered_ms) || reached
    }

    /// Whether the node answers, and a copy of this slot that it has is not one that it has just loaded from disk.
    pub(crate) fn is_live_holder(&self, slot: Slot) -> bool {
        self.is_reachable() && !self.restored.contains_key(&slot)
    }

    /// Whether the node has a control link, and the failure detector does not suspect it.
    pub(crate) fn is_reachable(&self) -> bool {
        self.link.is_some() && self.health_check.is_none()
    }
}

/// A new process of a member, which waits until it is known whether the old one is running.
#[derive(Debug, Clone, Hash)]
pub(crate) struct IdTakeover {
    pub(crate) link: LinkId,
    pub(crate) registration: Registration,
    /// The incarnation that the new process would replace.
    pub(crate) old: NodeRef,
    pub(crate) health_check: HealthCheck,
}

impl IdTakeover {
    /// Whether the old process is gone. Another process at its address proves that.
    pub(crate) fn is_predecessor_dead(&self) -> bool {
        self.health_check.is_over() || self.health_check.found_another()
    }
}

/// Consecutive probes that decide whether a process is running; it fails after [`PROBE_FAILURES_MAX`] or more. Until the
/// member is declared dead, probes continue, and a late answer still counts.
#[derive(Debug, Clone, Hash)]
pub(crate) struct HealthCheck {
    pub(crate) began_ms: u64,
    /// Whether the other members are told not to renew the lease of the process.
    pub(crate) is_fencing: bool,
    failures: u32,
    /// The number of failed probes that are needed if the latest one has found only silence.
    silent_failures_max: u32,
    /// The outcome of the latest probe.
    latest: ProbeOutcome,
    waiting: bool,
    next_ms: u64,
}

impl HealthCheck {
    /// Creates a health check whose first probe is due now.
    pub(crate) fn new(now_ms: u64) -> Self {
        let latest = ProbeOutcome::Silent;
        Self {
            began_ms: now_ms,
            is_fencing: false,
            failures: 0,
            silent_failures_max: PROBE_FAILURES_MAX,
            latest,
            waiting: false,
            next_ms: now_ms,
        }
    }

    /// Creates a health check that probes a silent process for about `duration_ms`.
    pub(crate) fn lasting(now_ms: u64, duration_ms: u64) -> Self {
        let probes = u32::try_from(duration_ms / PROBE_INTERVAL_MS).unwrap_or(u32::MAX);
        Self { silent_failures_max: probes.max(PROBE_FAILURES_MAX), ..Self::new(now_ms) }
    }

    /// Returns whether to send a probe now, and counts it as sent.
    pub(crate) fn take_probe(&mut self, now_ms: u64) -> bool {
        let due = !self.waiting && now_ms >= self.next_ms;
        if due {
            self.waiting = true;
            self.next_ms = now_ms + PROBE_INTERVAL_MS;
        }
        due
    }

    /// Notes that the process did not answer a probe.
    pub(crate) fn fail(&mut self, found: ProbeOutcome) {
        self.waiting = false;
        self.failures = self.silent_failures_max.min(self.failures + 1);
        self.latest = found;
    }

    /// Whether enough probes have failed.
    pub(crate) fn is_over(&self) -> bool {
        self.failures
            >= if self.has_proof() { PROBE_FAILURES_MAX } else { self.silent_failures_max }
    }

    /// Whether another process has the address.
    pub(crate) fn found_another(&self) -> bool {
        matches!(self.latest, ProbeOutcome::Alive(_))
    }

    /// Whether the last probe proved the death, instead of finding only silence.
    pub(crate) fn has_proof(&self) -> bool {
        self.latest != ProbeOutcome::Silent
    }

    /// Returns the reason for declaring a death.
    pub(crate) fn reason(&self) -> String {
        match &self.latest {
            ProbeOutcome::Alive(other) => format!("{other} answers at its address"),
            ProbeOutcome::Refused => {
                format!("{PROBE_FAILURES_MAX} probes failed, connection refused")
            }
            ProbeOutcome::Silent => format!("{} probes failed", self.failures),
        }
    }
}
