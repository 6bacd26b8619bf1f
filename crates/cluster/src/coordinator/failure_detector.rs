//! Detects dead members by heartbeats and three probes.

use std::collections::BTreeMap;

use annulet_ring::{NodeId, NodeRef};

use super::{
    Coordinator, Effect, GRACE_MS, HealthCheck, LinkId, Member, PROCESS_STALL_MS, ProbeId,
    ProbeOutcome, RECHECK_MS, SILENCE_MS,
};
use crate::message::Load;

/// The part of the node timeout that is left for probes at least, in milliseconds.
const PROBING_MS_MIN: u64 = 500;

/// Probes that are in progress.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct PendingProbes {
    sent: u64,
    under_way: BTreeMap<ProbeId, (ProbePurpose, NodeRef)>,
    /// Whether so few members are heard that none is declared dead.
    pub(super) is_partitioned: bool,
}

/// The reason for a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ProbePurpose {
    /// The member was silent for a while.
    Suspicion,
    /// Another process wants to use the member's id.
    IdTakeover,
    /// An administrator has asked for the status.
    Status,
}

impl Coordinator {
    pub(super) fn heartbeat(
        &mut self,
        link: LinkId,
        node: &NodeRef,
        sequence: u64,
        version: u64,
        load: Load,
    ) {
        if let Some(member) = self.members.get_mut(&node.id) {
            member.acknowledged = version;
            member.synced_position = member.synced_position.max(load.synced_position);
            let disk_faults =
                |it: &Member| (it.is_spill_unwritable(), it.load.disk_error.is_some());
            let disk_faults_before = disk_faults(member);
            self.database_sizes
                .update(&load, |slot| self.slots.get(slot).owner.as_ref() == Some(node));
            member.load = load;
            member.health_check = None;
            member.absence_noted = false;
            member.slots_at_last_heartbeat = self.slots.owned(&node.id);
            if member.failure_checked_ms.take().is_some() {
                self.log_info(format!("{node}: is back"));
                self.replan();
            } else if disk_faults(member) != disk_faults_before {
                self.replan();
            }
        }
        self.send(link, self.grant(&node.id, sequence));
    }

    pub(super) fn lose_link(&mut self, now_ms: u64, link: LinkId) {
        self.forget_takeover(link);
        let Some(id) = self.links.remove(&link) else { return };
        let Some(member) = self.members.get_mut(&id) else { return };
        member.link = None;
        member.trusted_until_ms = member.trusted_until_ms.max(now_ms);
        let node = member.node().clone();
        self.log_info(format!("{node}: control link lost"));
        self.suspect(now_ms);
    }

    /// Returns the time without a heartbeat after which a member is probed, in milliseconds. The probes take the rest of the node timeout.
    pub(super) fn silence_ms(&self) -> u64 {
        let before_probes = self.policy().node_timeout_ms.saturating_sub(PROBING_MS_MIN);
        before_probes.max(2 * self.options.heartbeat_ms).min(SILENCE_MS)
    }

    /// Starts health checks of silent members, and sends the probes that are due.
    pub(super) fn suspect(&mut self, now_ms: u64) {
        self.last_tick_ms = now_ms;
        let silence_ms = self.silence_ms();
        let probing_ms = self.policy().node_timeout_ms.saturating_sub(silence_ms);
        let mut suspects = Vec::new();
        let mut due = Vec::new();
        for (id, member) in &mut self.members {
            if member.is_connected(now_ms, silence_ms) {
                member.health_check = None;
                continue;
            }
            // While another process wants to use its id, that probe decides.
            if self.takeovers.contains_key(id) || now_ms < member.trusted_until_ms {
                continue;
            }
            if member.health_check.is_none() {
                member.health_check = Some(HealthCheck::lasting(now_ms, probing_ms));
                if !member.absence_noted {
                    suspects.push(member.node().clone());
                }
            }
            if member
                .health_check
                .as_mut()
                .is_some_and(|health_check| health_check.take_probe(now_ms))
            {
                due.push((member.info.addresses.peer.clone(), member.node().clone()));
            }
        }
        for node in suspects {
            self.log_info(format!("{node}: no heartbeat; probing it"));
        }
        for (address, node) in due {
            self.probe(ProbePurpose::Suspicion, address, node);
        }
    }

    /// Detects that this NameNode itself was suspended. It heard no member meanwhile, and probes timed out: all health
    /// checks start over, before waiting events are handled.
    pub(super) fn detect_stall(&mut self, now_ms: u64) {
        if now_ms <= self.last_tick_ms + PROCESS_STALL_MS {
            return;
        }
        self.log_info(format!(
            "process stalled for {} ms; failure detector reset",
            now_ms - self.last_tick_ms
        ));
        self.reset_failure_detector(now_ms);
        self.last_tick_ms = now_ms;
    }

    fn reset_failure_detector(&mut self, now_ms: u64) {
        for member in self.members.values_mut() {
            member.heard_ms = member.heard_ms.map(|_| now_ms);
            member.trusted_until_ms = now_ms + GRACE_MS;
            member.health_check = None;
        }
    }

    pub(super) fn probe(
        &mut self,
        purpose: ProbePurpose,
        address: String,
        expected: NodeRef,
    ) -> ProbeId {
        self.probes.sent += 1;
        let probe = ProbeId(self.probes.sent);
        self.probes.under_way.insert(probe, (purpose, expected.clone()));
        self.then(Effect::Probe { probe, address, expected });
        probe
    }

    pub(super) fn probe_answered(&mut self, now_ms: u64, probe: ProbeId, outcome: ProbeOutcome) {
        let Some((purpose, node)) = self.probes.under_way.remove(&probe) else { return };
        let lives = matches!(&outcome, ProbeOutcome::Alive(found) if *found == node);
        match purpose {
            ProbePurpose::Suspicion if lives => self.clear_suspicion(now_ms, &node),
            ProbePurpose::Suspicion => {
                let member = self.members.get_mut(&node.id).filter(|member| *member.node() == node);
                if let Some(health_check) = member.and_then(|member| member.health_check.as_mut()) {
                    health_check.fail(outcome);
                    // After a timeout the next probe is due, and the next tick would delay a failover.
                    self.suspect(now_ms);
                }
            }
            ProbePurpose::IdTakeover => self.takeover_probed(&node, lives, outcome),
            ProbePurpose::Status => self.status_probed(probe, &node, lives),
        }
    }

    fn clear_suspicion(&mut self, now_ms: u64, node: &NodeRef) {
        let member = self.members.get_mut(&node.id).filter(|member| member.node() == node);
        let Some(member) = member else { return };
        if member.health_check.take().is_none() {
            return;
        }
        member.answered_ms = Some(now_ms);
        member.trusted_until_ms = now_ms + RECHECK_MS;
        if !std::mem::replace(&mut member.absence_noted, true) {
            self.log_info(format!("{node}: answers probes, but has no control link"));
        }
    }

    /// Returns the health check of a member if it has failed, whether it may be declared dead or not.
    fn failed_health_check(&self, id: &NodeId) -> Option<&HealthCheck> {
        match self.takeovers.get(id) {
            Some(takeover) => takeover.is_predecessor_dead().then_some(&takeover.health_check),
            None => self
                .members
                .get(id)?
                .health_check
                .as_ref()
                .filter(|health_check| health_check.is_over()),
        }
    }

    /// Whether a member has failed a whole health check.
    pub(super) fn is_lost(&self, id: &NodeId) -> bool {
        self.failed_health_check(id).is_some()
    }

    /// Whether a member is certainly dead: its port is closed, or another process uses it.
    pub(super) fn is_gone(&self, id: &NodeId) -> bool {
        self.failed_health_check(id).is_some_and(HealthCheck::has_proof)
    }

    /// Declares members dead that have failed their health checks, unless this NameNode may be the one that is cut off.
    pub(super) fn declare_failed_members_dead(&mut self, now_ms: u64) {
        let mut condemned = Vec::new();
        let mut silent = Vec::new();
        let mut is_partitioned = false;
        for (id, member) in &self.members {
            let over = member.health_check.as_ref().filter(|health_check| health_check.is_over());
            let Some(health_check) = over.filter(|_| !self.takeovers.contains_key(id)) else {
                continue;
            };
            let sentences = if health_check.has_proof() { &mut condemned } else { &mut silent };
            sentences.push((id.clone(), health_check.reason()));
            is_partitioned |=
                !health_check.has_proof() && !self.reaches_half_since(health_check.began_ms);
        }
        let was_cut_off = std::mem::replace(&mut self.probes.is_partitioned, is_partitioned);
        match (was_cut_off, is_partitioned) {
            (false, false) => condemned.append(&mut silent),
            (false, true) => self.log_info(
                "more than half of the members are unreachable: this NameNode may be partitioned from them, so none of them is declared dead"
                    .to_owned(),
            ),
            (true, false) => {
                self.log_info("at least half of the members are reachable again; failure detector reset".to_owned());
                self.reset_failure_detector(now_ms);
            }
            (true, true) => {}
        }
        for (id, reason) in condemned {
            self.handle_failure(now_ms, &id, &reason);
        }
    }

    /// Whether at least half of the members were heard since a health check began, which is long enough for a heartbeat
    /// of each. Silent members without slots do not count: they may have left since the backup that the store was
    /// restored from.
    fn reaches_half_since(&self, began_ms: u64) -> bool {
        let (reached, silent): (Vec<_>, Vec<_>) =
            self.members.iter().partition(|(_, member)| member.is_reached_since(began_ms));
        let silent_owners = silent.iter().filter(|(id, _)| self.slots.owned(id) > 0).count();
        reached.len() >= silent_owners
    }
}
