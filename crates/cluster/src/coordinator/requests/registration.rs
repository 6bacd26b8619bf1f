//! Registration of nodes: new ones, ones that reconnect, and new processes that replace an old one.

use annulet_ring::{NodeId, NodeRef, is_name, parse_name};

use super::refusals::RecentRefusals;
use crate::coordinator::api::{
    Effect, LinkId, MEMBERS_MAX, ProbeOutcome, SlotRecord, StoredMember, WEIGHT_MAX,
};
use crate::coordinator::leading::absence::inherit_absence;
use crate::coordinator::leading::demotion::demote_if_flapping;
use crate::coordinator::leading::failover::remove_predecessor;
use crate::coordinator::leading::sharding::store_initial_modes;
use crate::coordinator::members::clocks::check_clocks;
use crate::coordinator::members::failure_detector::{FailureDetector, probe_takeovers};
use crate::coordinator::recovery::data_loss::{data_loss_reason, last_copy_reason};
use crate::coordinator::recovery::divergence::divergence_reason;
use crate::coordinator::recovery::empty_store::{
    SURVIVOR_WAIT_REASON, adopt_cluster, awaits_survivors, lacks_topology, rebuild_reason,
};
use crate::coordinator::recovery::node_reports::{member_info, take_report};
use crate::coordinator::recovery::second_cluster::{detect_second_cluster, other_cluster};
use crate::coordinator::recovery::stale_store::{is_superseded_by, stale_store_evidence};
use crate::coordinator::recovery::{Recovery, halt_refusal, pause_reason};
use crate::coordinator::state::{
    BootstrapState, Cluster, HaltCause, HealthCheck, IdTakeover, Member, Phase,
};
use crate::message::{MemberInfo, MemberState, Refusal, Registration, ToNode, is_loopback};

/// Higher epochs in a registration are not valid: there would be too few left above them.
const EPOCH_REPORTED_MAX: u64 = 1 << 62;

/// The parts of the coordinator that a registration may change.
pub(crate) struct Registrar<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) phase: &'a mut Phase,
    pub(crate) recovery: &'a mut Recovery,
    pub(crate) detector: &'a mut FailureDetector,
    pub(crate) refusals: &'a mut RecentRefusals,
}

impl Registrar<'_> {
    /// Accepts or refuses a node. Its registration may also show that the NameNode has to rebuild its store, or to halt.
    pub(crate) fn register(&mut self, now_ms: u64, link: LinkId, registration: Registration) {
        if let Some(reason) = invalid_name_reason(&registration) {
            return self.refuse(link, &registration.node, Refusal::Invalid, reason);
        }
        adopt_cluster(self.cluster, self.phase, self.recovery, now_ms, &registration);
        if lacks_topology(self.cluster, &registration) {
            let reason = "the node's data directory has no topology, so it waits for another node of its cluster; if there is none, start the node with another data directory";
            return self.refuse(link, &registration.node, Refusal::TryAgain, reason.to_owned());
        }
        if let Some(theirs) = other_cluster(self.cluster, &registration) {
            if detect_second_cluster(self.cluster, self.phase, self.recovery, &registration) {
                let survivor = registration.node.id.clone();
                let evidence =
                    format!("{} has survived from an earlier cluster", registration.node);
                self.halt(
                    HaltCause::SecondCluster { cluster_id: theirs.clone(), survivor },
                    &evidence,
                );
            }
            return self.refuse_other_cluster(link, &registration, theirs);
        }
        if is_superseded_by(self.cluster, self.phase, self.recovery, now_ms, &registration) {
            let divergence =
                divergence_reason(self.cluster, self.phase, self.recovery, &registration);
            let otherwise = divergence.unwrap_or_else(|| {
                format!("the store is stale: keep the node running, copy the keys that you need from it, and then {}", self.cluster.options.store_deletion_step)
            });
            let reason = format!(
                "the node has followed generation {} of another NameNode and this one is {}. If two NameNodes run, stop the wrong one. Otherwise {otherwise}",
                registration.generation_max, self.cluster.identity.generation
            );
            return self.refuse_with_warning(link, &registration.node, Refusal::Invalid, reason);
        }
        if let Some(reason) = rejection_reason(self.cluster, &registration) {
            return self.refuse(link, &registration.node, Refusal::Invalid, reason);
        }
        if registration.cluster_id.is_none() && awaits_survivors(self.recovery, now_ms) {
            return self.send_refusal(link, Refusal::TryAgain, SURVIVOR_WAIT_REASON.to_owned());
        }
        if let Some(reason) =
            divergence_reason(self.cluster, self.phase, self.recovery, &registration)
        {
            return self.refuse_with_warning(link, &registration.node, Refusal::DataLoss, reason);
        }
        if matches!(self.phase, Phase::Starting | Phase::Leading(_))
            && let Some(evidence) = stale_store_evidence(self.cluster, self.recovery, &registration)
        {
            let evidence = format!("{} {evidence}, which the store lacks", registration.node);
            self.halt(HaltCause::StaleStore, &evidence);
        }
        if let Some((refusal, reason)) = halt_refusal(self.cluster, self.phase) {
            return self.send_refusal(link, refusal, reason);
        }
        if let Phase::Rebuilding(rebuild) = self.phase
            && !take_report(self.cluster, rebuild, self.recovery, now_ms, &registration)
        {
            // It registers again later, when it may be known which process has the id.
            let reason = rebuild_reason(self.cluster, rebuild);
            return self.send_refusal(link, Refusal::TryAgain, reason);
        }
        let node = &registration.node;
        let left = self.cluster.departed.iter().find(|departed| departed.node == *node);
        match (self.cluster.members.get(&node.id), left) {
            (_, Some(departed)) if departed.dead => {
                if let Some(reason) = last_copy_reason(self.cluster, now_ms, &registration) {
                    return self.refuse_with_warning(link, node, Refusal::Suspended, reason);
                }
                let reason = format!(
                    "{node} was declared dead and its slots were given away; it joins again as a new node"
                );
                self.refuse(link, &registration.node, Refusal::DeclaredDead, reason);
            }
            (_, Some(_)) => self.resend_drained(link),
            (Some(member), None) if member.node() == node => {
                self.readmit(now_ms, link, &registration)
            }
            (Some(member), None) => {
                let takeover = IdTakeover {
                    link,
                    old: member.node().clone(),
                    registration,
                    health_check: HealthCheck::new(now_ms),
                };
                self.begin_takeover(now_ms, takeover);
            }
            (None, None) => self.admit(now_ms, link, &registration),
        }
    }

    /// Enters the phase that only the operator ends, and refuses all connected nodes.
    fn halt(&mut self, cause: HaltCause, evidence: &str) {
        self.phase.enter(self.cluster, Phase::Halted(cause));
        let Some((refusal, reason)) = halt_refusal(self.cluster, self.phase) else { return };
        self.cluster.log_warning(format!(
            "{evidence}; {}",
            pause_reason(self.cluster, self.phase).unwrap_or_default()
        ));
        self.cluster.members.values_mut().for_each(|member| member.link = None);
        let takeovers = std::mem::take(&mut self.cluster.takeovers).into_values().map(|it| it.link);
        for link in std::mem::take(&mut self.cluster.links).into_keys().chain(takeovers) {
            self.send_refusal(link, refusal, reason.clone());
        }
    }

    /// Refuses a node of the cluster `theirs`.
    fn refuse_other_cluster(&mut self, link: LinkId, registration: &Registration, theirs: &str) {
        if matches!(self.phase, Phase::Halted(HaltCause::SecondCluster { cluster_id, .. }) if cluster_id == theirs)
        {
            let reason = "the NameNode has lost its store and begun a second cluster; this node keeps its data, and \"annulet status\" says what to do";
            return self.send_refusal(link, Refusal::TryAgain, reason.to_owned());
        }
        let (subject, advice) = match registration.disk {
            Some(_) => (
                "the node's data directory",
                "keep that directory: it may have the last copy of its keys",
            ),
            None => ("the node", "keep the node running: it may have the last copy of its keys"),
        };
        let reason = format!(
            "{subject} belongs to cluster {theirs} and this NameNode serves cluster {}; check the NameNode's address and store, and {advice}",
            self.cluster.identity.cluster_id
        );
        self.refuse_with_warning(link, &registration.node, Refusal::OtherCluster, reason);
    }

    /// Repeats DRAINED to a node that has left and may not have received it.
    fn resend_drained(&mut self, link: LinkId) {
        self.cluster.welcome(link);
        self.cluster.send(link, ToNode::Drained);
    }

    fn admit(&mut self, now_ms: u64, link: LinkId, registration: &Registration) {
        let info = member_info(registration);
        self.cluster.put_member(&info, false);
        inherit_absence(self.cluster, &info.node.id);
        self.cluster.log_info(format!("{}: joins at {}", info.node, info.addresses.client));
        let member = Member { joined_ms: now_ms, ..Member::new(StoredMember::new(info), now_ms) };
        self.cluster.members.insert(registration.node.id.clone(), member);
        self.attach(now_ms, link, registration);
        if let Some(leader) = &mut self.phase.leader(self.cluster) {
            demote_if_flapping(leader, now_ms, &registration.node);
        }
    }

    /// Accepts a known process on a new link. Messages about its migrations may have been lost with the old link: they
    /// are aborted, which the raised epochs in its WELCOME show.
    fn readmit(&mut self, now_ms: u64, link: LinkId, registration: &Registration) {
        let node = &registration.node;
        // The state and the weight may have changed since the process started, so the registration must not reset them.
        self.cluster.update_member(&node.id, |info| {
            *info = MemberInfo {
                state: info.state,
                weight: info.weight,
                has_fixed_weight: info.has_fixed_weight,
                maxmemory: info.maxmemory,
                is_out_of_service: info.is_out_of_service,
                is_restarting: info.is_restarting,
                ..member_info(registration)
            }
        });
        if let Some(leader) = &mut self.phase.leader(self.cluster) {
            leader.abort_where(|batch| batch.source == *node);
        }
        self.attach(now_ms, link, registration);
        // The registration may have been on its way while an owner attached a copy and failed.
        self.cluster.request_restored_copies(|it| it == node);
        self.cluster.log_info(format!("{node}: reconnected"));
        let Some(member) = self.cluster.members.get(&node.id) else { return };
        let stay = member.stay;
        match member.info.state {
            MemberState::Joining | MemberState::Active => {}
            MemberState::Draining => {
                let evicts_bytes = self.cluster.evicted_by_drain(&node.id);
                self.cluster.send(link, ToNode::Leaving { refused: None, stay, evicts_bytes });
            }
            MemberState::Drained => self.cluster.send(link, ToNode::Drained),
        }
    }

    /// Makes `link` the link of a member and welcomes the node on it.
    fn attach(&mut self, now_ms: u64, link: LinkId, registration: &Registration) {
        let node = &registration.node;
        if self.cluster.bootstrap == BootstrapState::Empty {
            self.recovery.led_since_ms = now_ms;
            store_initial_modes(self.cluster);
        }
        self.refusals.remove(&node.id);
        let has_new_sizes =
            self.cluster.observed.database_sizes.add_unknown(&registration.large_slots);
        if let Some(leader) = &mut self.phase.leader(self.cluster) {
            leader.timers.restored_check_ms = 0;
            if has_new_sizes {
                leader.invalidate_plan();
            }
        }
        self.cluster.bootstrap.start(now_ms + self.cluster.options.bootstrap_ms);
        self.recovery.obeyed |= !self.phase.is_rebuilding();
        let known_members = self.cluster.members.len();
        let Some(member) = self.cluster.members.get_mut(&node.id) else { return };
        member.heard_ms = Some(now_ms);
        (member.known_members, member.known_members_ms) = (known_members, now_ms);
        member.clock.record(now_ms, registration.unix_ms);
        member.release.clone_from(&registration.release);
        member.namenodes.clone_from(&registration.namenodes);
        member.local_ip.clone_from(&registration.local_ip);
        member.is_proxied = registration.proxied_address.is_some();
        member.acknowledged = 0;
        // Until its first heartbeat, the node may close the link without a word.
        member.load.is_reconnecting = true;
        member.health_check = None;
        member.answers_only_probes = false;
        member.failure_checked_ms = None;
        member.pending_reports = 0;
        if let Some(disk) = &registration.disk {
            (member.restored, member.restored_ms) = (disk.copies.clone(), now_ms);
        }
        let replaced = member.link.replace(link).filter(|&old| old != link);
        // If the connection had registered as another node, it is not that one's link any more.
        if let Some(other) =
            self.cluster.links.insert(link, node.id.clone()).filter(|other| *other != node.id)
            && let Some(other) = self.cluster.members.get_mut(&other)
        {
            other.link = None;
        }
        if let Some(old) = replaced {
            self.cluster.links.remove(&old);
            self.cluster.then(Effect::CloseLink(old));
        }
        check_clocks(self.cluster);
        self.cluster.welcome(link);
    }

    fn begin_takeover(&mut self, now_ms: u64, takeover: IdTakeover) {
        let id = takeover.registration.node.id.clone();
        self.cluster.log_info(format!(
            "{}: claims the id of {}; checking whether that process still runs",
            takeover.registration.node, takeover.old
        ));
        let link = takeover.link;
        if let Some(earlier) =
            self.cluster.takeovers.insert(id, takeover).filter(|earlier| earlier.link != link)
        {
            self.cluster.then(Effect::CloseLink(earlier.link));
        }
        probe_takeovers(self.cluster, self.detector, now_ms);
    }

    /// Accepts new processes whose predecessors are gone. The NameNode must be leading.
    pub(crate) fn conclude_takeovers(&mut self, now_ms: u64) {
        let concluded: Vec<NodeId> = self
            .cluster
            .takeovers
            .iter()
            .filter(|(_, takeover)| takeover.is_predecessor_dead())
            .map(|(id, _)| id.clone())
            .collect();
        for id in concluded {
            let Some(IdTakeover { link, mut registration, old, health_check }) =
                self.cluster.takeovers.remove(&id)
            else {
                continue;
            };
            // The node's clock has gone on while its registration waited.
            let waited_ms = now_ms - health_check.began_ms;
            registration.unix_ms = registration.unix_ms.map(|it| it.saturating_add(waited_ms));
            if self.cluster.members.get(&id).is_none_or(|member| *member.node() != old) {
                self.register(now_ms, link, registration);
            } else if let Some(reason) = data_loss_reason(self.cluster, self.phase, &registration) {
                self.refuse(link, &registration.node, Refusal::DataLoss, reason);
            } else if self.awaits_former_owner(now_ms, &old, &registration) {
                // Meanwhile the failure detector lets the other slots of the old process fail over.
                let reason = format!("slots have just failed over to {old}; waiting a moment");
                self.refuse(link, &registration.node, Refusal::TryAgain, reason);
            } else if let Some(leader) = &mut self.phase.leader(self.cluster) {
                remove_predecessor(leader, &registration);
                self.admit(now_ms, link, &registration);
            }
        }
    }

    /// Returns whether a new process has to wait, because it would empty a slot whose former owner may still have its node lease (R15).
    ///
    /// A failover need not wait for that lease, because the promoted replica waits for the leases that it has granted (R16). A process
    /// that restarts without the replica's data knows nothing of them.
    fn awaits_former_owner(&self, now_ms: u64, old: &NodeRef, new: &Registration) -> bool {
        // An earlier NameNode may have decided a failover just before this one took over.
        let failover_ms = self.cluster.observed.failover_ms.max(self.recovery.led_since_ms);
        let has_disk = self.cluster.member(old).is_some_and(|it| it.info.is_persistent);
        let is_last_copy = |it: &SlotRecord| it.failover > it.began && it.holders().eq([old]);
        now_ms < failover_ms + self.cluster.policy().node_timeout_ms
            && (!has_disk || new.accepts_loss_of(old))
            && !self.cluster.slots.slots_where(is_last_copy).is_empty()
    }

    /// Handles the outcome of a probe of the old process.
    pub(crate) fn takeover_probed(&mut self, old: &NodeRef, lives: bool, outcome: ProbeOutcome) {
        let Some(takeover) =
            self.cluster.takeovers.get_mut(&old.id).filter(|takeover| takeover.old == *old)
        else {
            return;
        };
        if !lives {
            return takeover.health_check.fail(outcome);
        }
        let Some(IdTakeover { link, registration, .. }) = self.cluster.takeovers.remove(&old.id)
        else {
            return;
        };
        let advice = match self.cluster.options.is_supervised {
            true => "if this machine is a copy, move its data directory away",
            false => "choose another one with --id",
        };
        let reason = format!(
            "a running process at {} holds the id {}; {advice}, or stop that process",
            self.cluster
                .members
                .get(&old.id)
                .map_or("another address", |member| &member.info.addresses.client),
            old.id
        );
        self.refuse(link, &registration.node, Refusal::IdTaken, reason);
    }

    /// Refuses a node, logs that, and closes its link.
    fn refuse(&mut self, link: LinkId, node: &NodeRef, refusal: Refusal, reason: String) {
        self.cluster.log_info(format!("{node}: refused: {reason}"));
        self.send_refusal(link, refusal, reason);
    }

    /// Refuses a node that may have data which the cluster lacks. The status shows a warning for as long as the node keeps trying.
    fn refuse_with_warning(
        &mut self,
        link: LinkId,
        node: &NodeRef,
        refusal: Refusal,
        reason: String,
    ) {
        if self.refusals.record(self.cluster.last_tick_ms, &node.id, refusal, &reason) {
            self.cluster.log_warning(format!("{node}: refused: {reason}"));
        }
        self.send_refusal(link, refusal, reason);
    }

    /// Refuses a node without a line in the log, and closes its link.
    fn send_refusal(&mut self, link: LinkId, refusal: Refusal, reason: String) {
        self.cluster.send(link, ToNode::Refused { refusal, reason });
        self.cluster.then(Effect::CloseLink(link));
    }
}

/// Returns why the registration is not valid, whichever node sends it.
fn rejection_reason(cluster: &Cluster, registration: &Registration) -> Option<String> {
    let Registration { addresses, weight, .. } = registration;
    let invalid = if let Some(address) = [&addresses.cluster, &addresses.drain, &addresses.sentinel]
        .into_iter()
        .filter(|optional| !optional.is_empty())
        .chain([&addresses.client, &addresses.peer])
        .find(|address| !is_host_and_port(address))
    {
        format!("{address:?} is not an address that other nodes can use; announce host:port")
    } else if let Some(elsewhere) = member_beyond_loopback(cluster, &addresses.peer) {
        format!(
            "it announces {}, which only its own machine can reach, and {elsewhere} is a member; use --listen or --announce with an address that the other nodes can reach",
            addresses.peer
        )
    } else if let Some(weight) = weight.filter(|it| !(1..=WEIGHT_MAX).contains(it)) {
        format!("a weight of {weight} is out of range; choose 1 to {WEIGHT_MAX}, 100 is usual")
    } else if let Some(epoch) = registration.epochs().find(|epoch| epoch.0 > EPOCH_REPORTED_MAX) {
        format!("epoch {epoch} was never issued; check that the node runs an unmodified release")
    } else if cluster.members.len() >= MEMBERS_MAX
        && !cluster.members.contains_key(&registration.node.id)
    {
        format!("the cluster has {MEMBERS_MAX} members, which is the limit; drain one first")
    } else {
        return None;
    };
    Some(invalid)
}

/// Returns why a text in a registration must not reach the store, the log or the status, if there is such a text.
fn invalid_name_reason(registration: &Registration) -> Option<String> {
    let Registration { domain, local_ip, cluster_id, release, namenodes, .. } = registration;
    let names = [("zone", &domain.zone), ("host", &domain.host), ("IP address", local_ip)];
    let invalid =
        |(what, name): (&str, &String)| Some(format!("its {what} {}", parse_name(name).err()?));
    names.into_iter().find_map(invalid).or_else(|| {
        let is_printable = |text: &str| text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let text = cluster_id.iter().chain([release, namenodes]).find(|it| !is_printable(it))?;
        Some(format!(
            "{text:?} is not printable ASCII; check that the node runs an unmodified release"
        ))
    })
}

/// Returns the address of a member that does not use loopback, if `peer` is a loopback address.
fn member_beyond_loopback<'a>(cluster: &'a Cluster, peer: &str) -> Option<&'a str> {
    let addresses = cluster.members.values().map(|member| member.info.addresses.peer.as_str());
    let mut beyond = addresses.filter(|address| is_loopback(address) == Some(false));
    beyond.next().filter(|_| is_loopback(peer) == Some(true))
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    !host.is_empty() && is_name(host) && port.parse::<u16>().is_ok_and(|port| port != 0)
}
