//! A member as the NameNode knows it: its published data, and its connection.

use std::collections::BTreeMap;

use annulet_ring::{NodeRef, Slot, SlotSet};

use super::clocks::MemberClock;
use super::demotion::Demotion;
use super::health::MemberHealth;
use super::{LinkId, PROBE_FAILURES_MAX, PROBE_INTERVAL_MS, ProbeOutcome, StoredMember};
use crate::message::{CopyVersion, HealthProblem, Load, MemberInfo, MemberState};

/// A member of the cluster, as the NameNode sees it.
#[derive(Debug, Clone, Hash)]
pub(super) struct Member {
    pub(super) info: MemberInfo,
    /// Whether the node stays a member without slots after a drain.
    pub(super) stay: bool,
    pub(super) link: Option<LinkId>,
    /// The release that the node runs; empty until it has registered with this NameNode.
    pub(super) release: String,
    /// The node's setting `namenode`; empty until it has registered with this NameNode.
    pub(super) namenodes: String,
    /// The node's IP address on its control link; empty if that is unknown, or a loopback address.
    pub(super) local_ip: String,
    /// When the node last registered or sent a heartbeat; `None` if never since this NameNode started.
    pub(super) heard_ms: Option<u64>,
    /// When the node last answered a probe of a health check.
    pub(super) answered_ms: Option<u64>,
    pub(super) load: Load,
    /// The topology version that the node has applied.
    pub(super) acknowledged: u64,
    /// The time until which the node is not suspected although it is not connected.
    pub(super) trusted_until_ms: u64,
    /// The probes that decide whether the node is running, while there is doubt.
    pub(super) health_check: Option<HealthCheck>,
    /// Whether the node can serve, while it sends heartbeats.
    pub(super) health: MemberHealth,
    pub(super) clock: MemberClock,
    /// Set while the node has no share of the slots because it is or was unhealthy.
    pub(super) demotion: Option<Demotion>,
    /// Whether the log already says that the node is running but not connected.
    pub(super) absence_noted: bool,
    /// Set while the node has failed its health check and stays a member because it has the last copy of some slots: when that was
    /// last checked.
    pub(super) failure_checked_ms: Option<u64>,
    /// The number of slots that the node owned at its last heartbeat.
    pub(super) slots_at_last_heartbeat: usize,
    /// The topology version at which a node that drains had no slots any more.
    pub(super) empty_at_version: Option<u64>,
    /// The position up to which the node is known to have synced its log, and the one that is stored.
    pub(super) synced_position: u64,
    pub(super) stored_position: u64,
    /// The copies that the node has loaded from disk, about which nothing is decided yet.
    pub(super) restored: BTreeMap<Slot, CopyVersion>,
    /// When the node reported them.
    pub(super) restored_ms: u64,
    /// The number of `LIST_RESTORED` requests on its link that are not answered yet. Until they are, `restored` may be outdated.
    pub(super) pending_reports: usize,
    /// The slots in which its copy from disk was kept as a replica. The owner may not have attached it yet.
    pub(super) restored_replicas: SlotSet,
    /// Whether the node was left with copies from disk that wait for a partial sync.
    pub(super) has_kept_copies: bool,
    /// When the node reported that it has closed its clients for a restart.
    pub(super) clients_closed_ms: Option<u64>,
}

impl Member {
    pub(super) fn new(stored: StoredMember, trusted_until_ms: u64) -> Self {
        Self {
            info: stored.info,
            stay: stored.stay,
            link: None,
            release: String::new(),
            namenodes: String::new(),
            local_ip: String::new(),
            heard_ms: None,
            answered_ms: None,
            // Treated as busy until its first heartbeat, so that a restart of the NameNode does not disturb its
            // clients.
            load: Load { commands_per_second: u64::MAX, ..Load::default() },
            acknowledged: 0,
            trusted_until_ms,
            health_check: None,
            health: MemberHealth::default(),
            clock: MemberClock::default(),
            demotion: None,
            absence_noted: false,
            failure_checked_ms: None,
            slots_at_last_heartbeat: 0,
            empty_at_version: None,
            synced_position: stored.synced_position,
            stored_position: stored.synced_position,
            restored: BTreeMap::new(),
            restored_ms: 0,
            pending_reports: 0,
            restored_replicas: SlotSet::new(),
            has_kept_copies: false,
            clients_closed_ms: None,
        }
    }

    pub(super) fn node(&self) -> &NodeRef {
        &self.info.node
    }

    /// Returns whether the node has reported that it cannot write its spill file.
    pub(super) fn is_spill_unwritable(&self) -> bool {
        self.load.spill.as_ref().is_some_and(|spill| spill.is_unwritable)
    }

    /// Returns whether the node should take over slots only if no other node can: it is impaired, or its clock is wrong.
    pub(super) fn is_poor_target(&self) -> bool {
        self.is_impaired() || self.clock.is_wrong
    }

    /// Returns whether the node's disk does not work, or the node cannot serve.
    pub(super) fn is_impaired(&self) -> bool {
        self.is_spill_unwritable()
            || self.load.disk_error.is_some()
            || self.health.problem().is_some_and(|it| it != HealthProblem::Stalling)
    }

    /// Whether the node should have a share of the slots.
    pub(super) fn has_share(&self) -> bool {
        match self.info.state {
            MemberState::Joining | MemberState::Active => {
                self.failure_checked_ms.is_none()
                    && self.demotion.is_none()
                    && !self.info.is_restarting
            }
            MemberState::Draining | MemberState::Drained => false,
        }
    }

    /// Whether the node has a link and a heartbeat within the last `silence_ms`.
    pub(super) fn is_connected(&self, now_ms: u64, silence_ms: u64) -> bool {
        self.link.is_some() && self.heard_ms.is_some_and(|heard_ms| now_ms < heard_ms + silence_ms)
    }

    /// Whether the node has been heard since then, or a probe has reached its machine.
    pub(super) fn is_reached_since(&self, since_ms: u64) -> bool {
        let later = |then_ms: Option<u64>| then_ms.is_some_and(|then_ms| then_ms >= since_ms);
        let reached = self.health_check.as_ref().is_some_and(HealthCheck::has_proof);
        later(self.heard_ms) || later(self.answered_ms) || reached
    }

    /// Whether the node answers, and a copy of this slot that it has is not one that it has just loaded from disk.
    pub(super) fn is_live_holder(&self, slot: Slot) -> bool {
        self.can_migrate() && !self.restored.contains_key(&slot)
    }

    /// Whether the node may take part in a new migration.
    pub(super) fn can_migrate(&self) -> bool {
        self.link.is_some() && self.health_check.is_none()
    }
}

/// Consecutive probes that decide whether a process is running; it fails after [`PROBE_FAILURES_MAX`] or more. Until the
/// member is declared dead, probes continue, and a late answer still counts.
#[derive(Debug, Clone, Hash)]
pub(super) struct HealthCheck {
    pub(super) began_ms: u64,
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
    pub(super) fn new(now_ms: u64) -> Self {
        let latest = ProbeOutcome::Silent;
        Self {
            began_ms: now_ms,
            failures: 0,
            silent_failures_max: PROBE_FAILURES_MAX,
            latest,
            waiting: false,
            next_ms: now_ms,
        }
    }

    /// Creates a health check that probes a silent process for about `duration_ms`.
    pub(super) fn lasting(now_ms: u64, duration_ms: u64) -> Self {
        let probes = u32::try_from(duration_ms / PROBE_INTERVAL_MS).unwrap_or(u32::MAX);
        Self { silent_failures_max: probes.max(PROBE_FAILURES_MAX), ..Self::new(now_ms) }
    }

    /// Returns whether to send a probe now, and counts it as sent.
    pub(super) fn take_probe(&mut self, now_ms: u64) -> bool {
        let due = !self.waiting && now_ms >= self.next_ms;
        if due {
            self.waiting = true;
            self.next_ms = now_ms + PROBE_INTERVAL_MS;
        }
        due
    }

    /// Notes that the process did not answer a probe.
    pub(super) fn fail(&mut self, found: ProbeOutcome) {
        self.waiting = false;
        self.failures = self.silent_failures_max.min(self.failures + 1);
        self.latest = found;
    }

    /// Whether enough probes have failed.
    pub(super) fn is_over(&self) -> bool {
        self.failures
            >= if self.has_proof() { PROBE_FAILURES_MAX } else { self.silent_failures_max }
    }

    /// Whether another process has the address.
    pub(super) fn found_another(&self) -> bool {
        matches!(self.latest, ProbeOutcome::Alive(_))
    }

    /// Whether the last probe proved the death, instead of finding only silence.
    pub(super) fn has_proof(&self) -> bool {
        self.latest != ProbeOutcome::Silent
    }

    /// Returns the reason for declaring a death.
    pub(super) fn reason(&self) -> String {
        match &self.latest {
            ProbeOutcome::Alive(other) => format!("{other} answers at its address"),
            ProbeOutcome::Refused => {
                format!("{PROBE_FAILURES_MAX} probes failed, connection refused")
            }
            ProbeOutcome::Silent => format!("{} probes failed", self.failures),
        }
    }
}
