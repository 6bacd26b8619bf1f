//! Registration of nodes: new ones, ones that reconnect, and new processes that replace an old one.

use std::net::IpAddr;

use annulet_ring::{NodeId, NodeRef};

use super::empty_store::SURVIVOR_WAIT_REASON;
use super::failure_detector::ProbePurpose;
use super::plan::BootstrapState;
use super::{
    Coordinator, DepartedNode, Effect, HealthCheck, LinkId, MEMBERS_MAX, Member, ProbeOutcome,
    StoreState, StoredMember, WEIGHT_MAX,
};
use crate::message::{MemberInfo, MemberState, Refusal, Registration, ToNode};

/// Higher epochs in a registration are not valid: there would be too few left above them.
const EPOCH_REPORTED_MAX: u64 = 1 << 62;

/// A new process of a member, which waits until it is known whether the old one is running.
#[derive(Debug, Clone, Hash)]
pub(super) struct IdTakeover {
    pub(super) link: LinkId,
    pub(super) registration: Registration,
    /// The incarnation that the new process would replace.
    old: NodeRef,
    pub(super) health_check: HealthCheck,
}

impl IdTakeover {
    /// Whether the old process is gone. Another process at its address proves that.
    pub(super) fn is_predecessor_dead(&self) -> bool {
        self.health_check.is_over() || self.health_check.found_another()
    }
}

impl Coordinator {
    pub(super) fn register(&mut self, now_ms: u64, link: LinkId, registration: Registration) {
        self.adopt_cluster(now_ms, &registration);
        if self.lacks_topology(&registration) {
            let reason = "the node's data directory has no topology, so it waits for another node of its cluster; if there is none, start the node with another --data-dir";
            return self.refuse(link, &registration.node, Refusal::TryAgain, reason.to_owned());
        }
        self.detect_second_cluster(&registration);
        if let Some(theirs) = self.other_cluster(&registration) {
            return self.refuse_other_cluster(link, &registration, theirs);
        }
        if self.is_superseded_by(now_ms, &registration) {
            let otherwise = self.divergence_reason(&registration).unwrap_or_else(|| {
                format!("the store is stale: keep the node running, copy the keys that you need from it, and then {}", self.options.store_deletion_step)
            });
            let reason = format!(
                "the node has followed generation {} of another NameNode and this one is {}. If two NameNodes run, stop the wrong one. Otherwise {otherwise}",
                registration.generation_max, self.identity.generation
            );
            return self.refuse_with_warning(link, &registration.node, Refusal::Invalid, reason);
        }
        if let Some(reason) = self.rejection_reason(&registration) {
            return self.refuse(link, &registration.node, Refusal::Invalid, reason);
        }
        if registration.cluster_id.is_none() && self.awaits_survivors(now_ms) {
            return self.send_refusal(link, Refusal::TryAgain, SURVIVOR_WAIT_REASON.to_owned());
        }
        if self.halt_refusal().is_none()
            && let Some(reason) = self.divergence_reason(&registration)
        {
            return self.refuse_with_warning(link, &registration.node, Refusal::DataLoss, reason);
        }
        self.detect_stale_store(&registration);
        if let Some((refusal, reason)) = self.halt_refusal() {
            return self.send_refusal(link, refusal, reason);
        }
        if self.is_rebuilding() && !self.take_report(now_ms, &registration) {
            // It registers again later, when it may be known which process has the id.
            return self.send_refusal(link, Refusal::TryAgain, self.rebuild_reason());
        }
        let node = &registration.node;
        let left = self.departed.iter().find(|departed| departed.node == *node);
        match (self.members.get(&node.id), left) {
            (_, Some(departed)) if departed.dead => {
                if let Some(reason) = self.last_copy_reason(now_ms, &registration) {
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

    /// Refuses a node of the cluster `theirs`.
    fn refuse_other_cluster(&mut self, link: LinkId, registration: &Registration, theirs: &str) {
        if matches!(&self.store_state, StoreState::SecondCluster { cluster_id, .. } if cluster_id == theirs)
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
            self.identity.cluster_id
        );
        self.refuse_with_warning(link, &registration.node, Refusal::OtherCluster, reason);
    }

    /// Returns why the registration is not valid, whichever node sends it.
    fn rejection_reason(&self, registration: &Registration) -> Option<String> {
        let Registration { addresses, weight, .. } = registration;
        let invalid = if let Some(address) =
            [&addresses.cluster, &addresses.drain, &addresses.sentinel]
                .into_iter()
                .filter(|optional| !optional.is_empty())
                .chain([&addresses.client, &addresses.peer])
                .find(|address| !is_host_and_port(address))
        {
            format!("{address:?} is not an address that other nodes can use; announce host:port")
        } else if let Some(elsewhere) = self.member_beyond_loopback(&addresses.peer) {
            format!(
                "it announces {}, which only its own machine can reach, and {elsewhere} is a member; use --listen or --announce with an address that the other nodes can reach",
                addresses.peer
            )
        } else if !(1..=WEIGHT_MAX).contains(weight) {
            format!("a weight of {weight} is out of range; choose 1 to {WEIGHT_MAX}, 100 is usual")
        } else if let Some(epoch) = registration.epochs().find(|epoch| epoch.0 > EPOCH_REPORTED_MAX)
        {
            format!(
                "epoch {epoch} was never issued; check that the node runs an unmodified release"
            )
        } else if self.members.len() >= MEMBERS_MAX
            && !self.members.contains_key(&registration.node.id)
        {
            format!("the cluster has {MEMBERS_MAX} members, which is the limit; drain one first")
        } else {
            return None;
        };
        Some(invalid)
    }

    /// Returns the address of a member that does not use loopback, if `peer` is a loopback address.
    fn member_beyond_loopback(&self, peer: &str) -> Option<&str> {
        let addresses = self.members.values().map(|member| member.info.addresses.peer.as_str());
        let mut beyond = addresses.filter(|address| is_loopback(address) == Some(false));
        beyond.next().filter(|_| is_loopback(peer) == Some(true))
    }

    /// Repeats DRAINED to a node that has left and may not have received it.
    fn resend_drained(&mut self, link: LinkId) {
        self.welcome(link);
        self.send(link, ToNode::Drained);
    }

    fn admit(&mut self, now_ms: u64, link: LinkId, registration: &Registration) {
        let info = member_info(registration);
        self.put_member(&info, false);
        self.inherit_absence(&info.node.id);
        self.log_info(format!("{}: joins at {}", info.node, info.addresses.client));
        let member = Member::new(StoredMember { info, stay: false, synced_position: 0 }, now_ms);
        self.members.insert(registration.node.id.clone(), member);
        self.attach(now_ms, link, registration);
        self.demote_if_flapping(now_ms, &registration.node);
        self.replan();
    }

    /// Accepts a known process on a new link. Messages about its migrations may have been lost with the old link: they
    /// are aborted, which the raised epochs in its WELCOME show.
    fn readmit(&mut self, now_ms: u64, link: LinkId, registration: &Registration) {
        let node = &registration.node;
        let Some(member) = self.members.get_mut(&node.id) else { return };
        // The weight may have changed since the process started.
        let MemberInfo { state, weight, is_out_of_service, is_restarting, .. } = member.info;
        let fresh = MemberInfo {
            state,
            weight,
            is_out_of_service,
            is_restarting,
            ..member_info(registration)
        };
        if member.info != fresh {
            member.info = fresh.clone();
            let stay = member.stay;
            self.put_member(&fresh, stay);
        }
        self.abort_where(|batch| batch.source == *node);
        self.attach(now_ms, link, registration);
        // The registration may have been on its way while an owner attached a copy and failed.
        self.request_restored_copies(|it| it == node);
        self.log_info(format!("{node}: reconnected"));
        let Some(member) = self.members.get(&node.id) else { return };
        let stay = member.stay;
        match member.info.state {
            MemberState::Joining | MemberState::Active => {}
            MemberState::Draining => {
                let evicts_bytes = self.evicted_by_drain(&node.id);
                self.send(link, ToNode::Leaving { refused: None, stay, evicts_bytes });
            }
            MemberState::Drained => self.send(link, ToNode::Drained),
        }
        self.replan();
    }

    /// Makes `link` the link of a member and welcomes the node on it. The caller makes a new plan.
    fn attach(&mut self, now_ms: u64, link: LinkId, registration: &Registration) {
        let node = &registration.node;
        if self.bootstrap == BootstrapState::Empty {
            self.led_since_ms = now_ms;
            self.store_initial_modes();
        }
        self.refusals.remove(&node.id);
        self.database_sizes.add_unknown(&registration.large_slots);
        self.bootstrap.start(now_ms + self.options.bootstrap_ms);
        self.startup.obeyed |= !self.is_rebuilding();
        let Some(member) = self.members.get_mut(&node.id) else { return };
        member.heard_ms = Some(now_ms);
        member.clock.record(now_ms, registration.unix_ms);
        member.release.clone_from(&registration.release);
        member.namenodes.clone_from(&registration.namenodes);
        member.local_ip.clone_from(&registration.local_ip);
        member.acknowledged = 0;
        member.health_check = None;
        member.absence_noted = false;
        member.failure_checked_ms = None;
        member.pending_reports = 0;
        if let Some(disk) = &registration.disk {
            (member.restored, member.restored_ms) = (disk.copies.clone(), now_ms);
            self.restored_check_ms = 0;
        }
        let replaced = member.link.replace(link).filter(|&old| old != link);
        // If the connection had registered as another node, it is not that one's link any more.
        if let Some(other) =
            self.links.insert(link, node.id.clone()).filter(|other| *other != node.id)
            && let Some(other) = self.members.get_mut(&other)
        {
            other.link = None;
        }
        if let Some(old) = replaced {
            self.links.remove(&old);
            self.then(Effect::CloseLink(old));
        }
        self.check_clocks();
        self.welcome(link);
    }

    fn begin_takeover(&mut self, now_ms: u64, takeover: IdTakeover) {
        let id = takeover.registration.node.id.clone();
        self.log_info(format!(
            "{}: claims the id of {}; checking whether that process still runs",
            takeover.registration.node, takeover.old
        ));
        let link = takeover.link;
        if let Some(earlier) =
            self.takeovers.insert(id, takeover).filter(|earlier| earlier.link != link)
        {
            self.then(Effect::CloseLink(earlier.link));
        }
        self.probe_takeovers(now_ms);
    }

    /// Sends the probes that are due to old processes of members with a new one.
    pub(super) fn probe_takeovers(&mut self, now_ms: u64) {
        let due: Vec<NodeRef> = self
            .takeovers
            .values_mut()
            .filter_map(|takeover| {
                takeover.health_check.take_probe(now_ms).then(|| takeover.old.clone())
            })
            .collect();
        for old in due {
            if let Some(address) =
                self.members.get(&old.id).map(|member| member.info.addresses.peer.clone())
            {
                self.probe(ProbePurpose::IdTakeover, address, old);
            }
        }
    }

    /// Handles the outcome of a probe of the old process.
    pub(super) fn takeover_probed(&mut self, old: &NodeRef, lives: bool, outcome: ProbeOutcome) {
        let Some(takeover) =
            self.takeovers.get_mut(&old.id).filter(|takeover| takeover.old == *old)
        else {
            return;
        };
        if !lives {
            return takeover.health_check.fail(outcome);
        }
        let Some(IdTakeover { link, registration, .. }) = self.takeovers.remove(&old.id) else {
            return;
        };
        let reason = format!(
            "a running process at {} holds the id {}; choose another one with --id, or stop that process",
            self.members
                .get(&old.id)
                .map_or("another address", |member| &member.info.addresses.client),
            old.id
        );
        self.refuse(link, &registration.node, Refusal::IdTaken, reason);
    }

    /// Accepts new processes whose predecessors are gone.
    pub(super) fn conclude_takeovers(&mut self, now_ms: u64) {
        let concluded: Vec<NodeId> = self
            .takeovers
            .iter()
            .filter(|(_, takeover)| takeover.is_predecessor_dead())
            .map(|(id, _)| id.clone())
            .collect();
        for id in concluded {
            let Some(IdTakeover { link, mut registration, old, health_check }) =
                self.takeovers.remove(&id)
            else {
                continue;
            };
            // The node's clock has gone on while its registration waited.
            let waited_ms = now_ms - health_check.began_ms;
            registration.unix_ms = registration.unix_ms.map(|it| it.saturating_add(waited_ms));
            if self.members.get(&id).is_none_or(|member| *member.node() != old) {
                self.register(now_ms, link, registration);
            } else if let Some(reason) = self.data_loss_reason(&registration) {
                self.refuse(link, &registration.node, Refusal::DataLoss, reason);
            } else {
                self.replace(now_ms, link, &registration);
            }
        }
    }

    /// Replaces a dead process by the new one (R9). The new one inherits the copies on its disk, and replicas take over the old
    /// one's slots. The new process gets the slots without a copy, empty, under higher epochs.
    fn replace(&mut self, now_ms: u64, link: LinkId, registration: &Registration) {
        self.begin_absence(&registration.node.id);
        let Some(member) = self.members.remove(&registration.node.id) else { return };
        let old = member.node().clone();
        if let Some(old_link) = member.link {
            self.links.remove(&old_link);
            self.then(Effect::CloseLink(old_link));
        }
        self.remove_member(&DepartedNode::dead(&member.info));
        self.abort_migrations_of(&old);
        let inherited = self.inherit_copies(&member, registration);
        let mut slots = self.release_copies(&old);
        let last_copies = slots.len();
        if registration.accepts_loss_of(&old) {
            self.promote_stale_copies(&mut slots, Some(registration));
        }
        let text = format!("{old}: dead, replaced by a new process");
        match inherited > 0 && last_copies == 0 {
            true => self.log_info(format!("{old}: restarted, with {inherited} slots on its disk")),
            false => self.record_death(text, &member, &slots, last_copies - slots.len()),
        }
        for slot in slots.iter() {
            self.assign_empty(slot, Some(registration.node.clone()));
        }
        self.admit(now_ms, link, registration);
    }

    /// Drops the registration that waits on a link, since the link is closed.
    pub(super) fn forget_takeover(&mut self, link: LinkId) {
        self.takeovers.retain(|_, takeover| takeover.link != link);
    }
}

pub(super) fn member_info(registration: &Registration) -> MemberInfo {
    MemberInfo {
        node: registration.node.clone(),
        addresses: registration.addresses.clone(),
        state: MemberState::Joining,
        weight: registration.weight,
        domain: registration.domain.clone(),
        pid: registration.pid,
        is_persistent: registration.disk.is_some(),
        is_out_of_service: false,
        is_restarting: false,
    }
}

/// Whether `host:port` is a loopback address; `None` for a name that would have to be resolved.
fn is_loopback(address: &str) -> Option<bool> {
    let (host, _) = address.rsplit_once(':')?;
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    if host == "localhost" { Some(true) } else { Some(ip.ok()?.to_canonical().is_loopback()) }
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else { return false };
    let host_is_usable =
        !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control());
    host_is_usable && port.parse::<u16>().is_ok_and(|port| port != 0)
}
