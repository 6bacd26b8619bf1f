//! Drains: a member's slots move away, and it leaves when every other member knows where they are.

use annulet_ring::NodeId;

use super::{AdminError, AdminReply, Coordinator, DepartedNode, Effect, LinkId, Member, RequestId};
use crate::message::{MemberState, ToNode};

impl Coordinator {
    /// Handles an administrator's request. A drain that is in progress or finished is not an error.
    pub(super) fn drain_requested(&mut self, request: RequestId, id: &NodeId, stay: bool) {
        let started = self.drain(id, stay);
        let link = self.members.get(id).and_then(|member| member.link);
        if let (Ok(true), Some(link)) = (&started, link) {
            let evicts_bytes = self.evicted_by_drain(id);
            self.send(link, ToNode::Leaving { refused: None, stay, evicts_bytes });
        }
        let answer = started.map(drop);
        self.then(Effect::AdminReply { request, answer: AdminReply::Drain(answer) });
    }

    /// Handles a node's own request, which may be repeated.
    pub(super) fn leave(&mut self, link: LinkId, id: &NodeId, stay: bool) {
        let refused = self.drain(id, stay).err().map(|error| error.to_string());
        let finished =
            self.members.get(id).is_some_and(|member| member.info.state == MemberState::Drained);
        let evicts_bytes = if refused.is_none() { self.evicted_by_drain(id) } else { 0 };
        self.send(link, ToNode::Leaving { refused, stay, evicts_bytes });
        if finished {
            self.send(link, ToNode::Drained);
        }
    }

    /// Starts a drain; `false` when it is in progress or finished already.
    fn drain(&mut self, id: &NodeId, stay: bool) -> Result<bool, AdminError> {
        if let Some(reason) = self.pause_reason() {
            return Err(AdminError::DecisionsPaused(reason));
        }
        self.end_demotion_for_drain(id);
        let others = self.members.iter().any(|(other, member)| other != id && member.has_share());
        let Some(member) = self.members.get_mut(id) else {
            return Err(AdminError::UnknownNode(id.clone()));
        };
        match member.info.state {
            MemberState::Draining | MemberState::Drained if member.stay == stay => {
                return Ok(false);
            }
            MemberState::Joining | MemberState::Active if !others => {
                return Err(AdminError::LastNode(id.clone()));
            }
            MemberState::Joining
            | MemberState::Active
            | MemberState::Draining
            | MemberState::Drained => {}
        }
        member.info.state = MemberState::Draining;
        member.stay = stay;
        member.empty_at_version = None;
        let info = member.info.clone();
        self.put_member(&info, stay);
        let node = &info.node;
        let slots = self.slots.owned(id);
        self.log_info(match self.evicted_by_drain(id) {
            0 => format!("{node}: draining; {slots} slots to migrate"),
            bytes => format!(
                "{node}: draining; {slots} slots to migrate, and about {} MB of keys will be evicted: the other nodes are full",
                bytes.div_ceil(1_000_000)
            ),
        });
        // Pauses after earlier failures may be longer than the time for the drain.
        self.plan.reset_backoffs();
        self.replan();
        Ok(true)
    }

    /// Returns the members that should get the slots of draining ones: if possible, none that cannot store them.
    pub(super) fn drain_targets(&self) -> impl Iterator<Item = (&NodeId, &Member)> + Clone {
        let sharing = self.members.iter().filter(|(_, member)| member.has_share());
        let are_all_poor = sharing.clone().all(|(_, member)| member.is_poor_target());
        sharing.filter(move |(_, member)| are_all_poor || !member.is_poor_target())
    }

    /// Returns approximately how many bytes of keys will be evicted when the slots of a member move to the others in
    /// equal shares.
    pub(super) fn evicted_by_drain(&self, id: &NodeId) -> u64 {
        let Some(leaving) = self.members.get(id) else { return 0 };
        let others = self.drain_targets().filter(|(other, _)| *other != id);
        let share = leaving.load.used_bytes / others.clone().count().max(1) as u64;
        let missing = |free: Option<u64>| free.map_or(0, |free| share.saturating_sub(free));
        others.map(|(_, member)| missing(member.load.free_bytes)).sum()
    }

    /// Lets members leave that hold no slots any more, as soon as every other connected member has applied the
    /// configuration that says so: after that no one asks them for a key. One with a data directory also waits until another such member, if there is one, has synced it.
    pub(super) fn finish_drains(&mut self) {
        let version = self.version + u64::from(self.output.is_topology_change());
        let mut emptied = Vec::new();
        for (id, member) in &mut self.members {
            // This runs for every heartbeat, so the members that stay must cost little.
            if member.info.state != MemberState::Draining && !member.info.is_restarting {
                continue;
            }
            // A stale copy from disk may be all that is left of a slot.
            let copies = self.slots.owned(id) + self.slots.replicated(id) + member.restored.len();
            if copies == 0 && !self.plan.touches(id) {
                emptied.push((id.clone(), *member.empty_at_version.get_or_insert(version)));
            }
        }
        for (id, version) in emptied {
            let others = || self.members.values().filter(|it| it.node().id != id);
            let connected = || others().filter(|it| it.link.is_some() && !it.health.has_outage());
            // Else a NameNode that loses its store would wait for the data directory of a node that has left (R10).
            let is_durable = !self.members[&id].info.is_persistent
                || others().all(|it| !it.info.is_persistent)
                || connected().any(|it| it.info.is_persistent && !it.load.has_unsynced_topology);
            if is_durable && connected().all(|it| it.acknowledged >= version) {
                self.finish_drain(&id);
            }
        }
    }

    fn finish_drain(&mut self, id: &NodeId) {
        let Some(member) = self.members.get_mut(id) else { return };
        // Without a link it gets no message; it returns, or is declared dead.
        let Some(link) = member.link else { return };
        if !member.stay && member.load.serves_clients && !member.health.has_outage() {
            // It needs the topology to answer their last commands, unless it cannot answer them anyway.
            return;
        }
        let node = member.node().clone();
        if member.stay && !member.info.is_restarting {
            member.info.state = MemberState::Drained;
            let info = member.info.clone();
            self.put_member(&info, true);
            self.log_info(format!("{node}: drained; it stays without slots"));
        } else {
            let info = member.info.clone();
            self.members.remove(id);
            self.links.remove(&link);
            self.remove_member(&DepartedNode::drained(&info));
            self.log_info(match info.is_restarting {
                true => format!("{node}: has handed over its slots, and stops"),
                false => format!("{node}: drained; it has left the cluster"),
            });
        }
        self.send(link, ToNode::Drained);
    }
}
