//! A node's knowledge of the whole cluster: owners and epochs of slots, and the addresses of members.
//!
//! A view is immutable: applying a configuration creates a new one, so that readers have a consistent state without a
//! lock. Its epochs never fall (I3).

use std::collections::BTreeMap;
use std::sync::Arc;

use annulet_ring::{Epoch, Generation, NodeId, NodeRef, SLOT_COUNT, Slot, SlotMap, SlotSet};

use crate::message::{AttemptId, Config, MemberInfo, MemberUpdate, SlotsConfig};
use crate::policy::ClusterPolicy;
use crate::settings::Settings;
use crate::timeline::TimelineHistory;

/// The NameNode's latest decision about a slot, without the owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct SlotDecision {
    epoch: Epoch,
    attempt: Option<AttemptId>,
    began: Epoch,
    failover: Epoch,
    waiting_since: Option<Epoch>,
    /// `None` instead of an empty list, so that a view without replicas is cheap to clone.
    replicas: Option<Arc<[NodeRef]>>,
}

/// The cluster as of one topology version.
#[derive(Debug, Clone, Hash)]
pub struct View {
    generation: Generation,
    instance: u64,
    version: u64,
    /// Sorted by id.
    members: Arc<[MemberInfo]>,
    /// Nodes that are owners; a crashed one may be here without being a member any more.
    owners: Vec<NodeRef>,
    /// Indices into `owners`. Apart from `slots`, so that the lookup for each forwarded request stays in the processor's cache.
    owner_indices: SlotMap<Option<u16>>,
    slots: SlotMap<SlotDecision>,
    unowned: usize,
    /// The number of slots without an owner that wait for a replica.
    awaiting_replica: usize,
    settings: Settings,
    replication: ClusterPolicy,
    timelines: TimelineHistory,
}

/// A configuration that cannot be applied to a view.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ViewUpdateError {
    /// The configuration follows a version that this view has not reached; a complete configuration is needed.
    #[error("it continues version {needs}, and this node is at {have}")]
    Gap {
        /// The version of this view.
        have: u64,
        /// The version that the configuration follows.
        needs: u64,
    },
    /// The NameNode that sent the configuration started before the one that this view follows (restored from a stale
    /// store, or a twin).
    #[error(
        "it comes from NameNode generation {got}, and this node follows {have}; was the NameNode's store restored from a backup?"
    )]
    OldGeneration {
        /// The generation this view follows.
        have: Generation,
        /// The generation from which the configuration comes.
        got: Generation,
    },
    /// Another NameNode of the same generation sent it: one of the two started from a copy of the other's store.
    #[error(
        "it comes from another NameNode of generation {generation} than the one this node follows; do two run on copies of one store?"
    )]
    DuplicateGeneration {
        /// The generation of both.
        generation: Generation,
    },
}

impl Default for View {
    fn default() -> Self {
        Self {
            generation: Generation::default(),
            instance: 0,
            version: 0,
            members: Arc::from([]),
            owners: Vec::new(),
            owner_indices: SlotMap::filled(None),
            slots: SlotMap::filled(SlotDecision::default()),
            unowned: SLOT_COUNT,
            awaiting_replica: 0,
            settings: Settings::default(),
            replication: ClusterPolicy::default(),
            timelines: TimelineHistory::default(),
        }
    }
}

impl View {
    /// Returns the view after `config`. Slots whose epoch is not above the known one stay unchanged.
    ///
    /// # Errors
    /// When there is a gap before the configuration, or its NameNode is an outdated one.
    pub fn apply(&self, config: &Config) -> Result<Self, ViewUpdateError> {
        if config.generation < self.generation {
            return Err(ViewUpdateError::OldGeneration {
                have: self.generation,
                got: config.generation,
            });
        }
        if config.generation == self.generation && config.instance != self.instance {
            return Err(ViewUpdateError::DuplicateGeneration { generation: self.generation });
        }
        if let Some(needs) = config.from_version.filter(|&needs| needs > self.version) {
            return Err(ViewUpdateError::Gap { have: self.version, needs });
        }
        let mut next = self.clone();
        (next.generation, next.instance) = (config.generation, config.instance);
        next.version = next.version.max(config.version);
        next.members = config.members.apply(&self.members);
        next.settings.learn(&config.settings);
        next.replication = config.replication;
        if config.from_version.is_none() || !config.timelines.is_empty() {
            next.timelines.clone_from(&config.timelines);
        }
        for change in &config.slots {
            let SlotsConfig { epoch, attempt, began, failover, waiting_since, .. } = *change;
            let replicas = (!change.replicas.is_empty()).then(|| change.replicas.as_slice().into());
            let decision =
                SlotDecision { epoch, attempt, began, failover, waiting_since, replicas };
            let owner = change.owner.as_ref().map(|node| next.intern(node));
            for slot in change.slots.iter() {
                if change.epoch > next.slots[slot].epoch {
                    let before = std::mem::replace(&mut next.owner_indices[slot], owner);
                    next.unowned += usize::from(owner.is_none());
                    next.unowned -= usize::from(before.is_none());
                    let replaced = std::mem::replace(&mut next.slots[slot], decision.clone());
                    next.awaiting_replica +=
                        usize::from(owner.is_none() && decision.replicas.is_some());
                    next.awaiting_replica -=
                        usize::from(before.is_none() && replaced.replicas.is_some());
                }
            }
        }
        Ok(next)
    }

    fn intern(&mut self, node: &NodeRef) -> u16 {
        let known = self.owners.iter().position(|owner| owner == node);
        let index = known.unwrap_or_else(|| {
            self.owners.push(node.clone());
            self.owners.len() - 1
        });
        u16::try_from(index).unwrap_or_else(|_| self.compact(index))
    }

    /// Removes owners that own nothing any more; at most as many are left as there are slots.
    fn compact(&mut self, newest: usize) -> u16 {
        let mut kept = Vec::new();
        let mut place = vec![None; self.owners.len()];
        for owner in self.owner_indices.iter_mut().flatten() {
            let old = usize::from(*owner);
            *owner = *place[old].get_or_insert_with(|| {
                kept.push(self.owners[old].clone());
                (kept.len() - 1) as u16
            });
        }
        kept.push(self.owners[newest].clone());
        self.owners = kept;
        (self.owners.len() - 1) as u16
    }

    /// Returns the generation of the NameNode that it follows.
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// Returns the instance number of that NameNode; 0 before there was one.
    pub fn instance(&self) -> u64 {
        self.instance
    }

    /// Returns the topology version.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns all members, sorted by id.
    pub fn members(&self) -> &[MemberInfo] {
        &self.members
    }

    /// Returns the settings of the whole cluster.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the timeline history.
    pub fn timelines(&self) -> &TimelineHistory {
        &self.timelines
    }

    /// Returns the member with this id, whatever its incarnation.
    pub fn member(&self, id: &NodeId) -> Option<&MemberInfo> {
        let index = self.members.binary_search_by(|member| member.node.id.cmp(id)).ok()?;
        Some(&self.members[index])
    }

    /// Returns the member with this id and incarnation.
    fn incarnation(&self, node: &NodeRef) -> Option<&MemberInfo> {
        self.member(&node.id).filter(|member| member.node.inc == node.inc)
    }

    /// Whether this incarnation is a member.
    pub fn knows(&self, node: &NodeRef) -> bool {
        self.incarnation(node).is_some()
    }

    /// Returns the members that take part in messages and in commands on all nodes.
    pub fn members_in_service(&self) -> impl Iterator<Item = &MemberInfo> {
        self.members.iter().filter(|member| !member.is_out_of_service)
    }

    /// Whether this incarnation is a member, and not [out of service](MemberInfo::is_out_of_service).
    pub fn is_in_service(&self, node: &NodeRef) -> bool {
        self.incarnation(node).is_some_and(|member| !member.is_out_of_service)
    }

    /// Returns the owner of a slot.
    pub fn owner(&self, slot: Slot) -> Option<&NodeRef> {
        self.owner_indices[slot].map(|index| &self.owners[usize::from(index)])
    }

    /// Returns the slots that a node owns.
    pub fn slots_of(&self, node: &NodeRef) -> SlotSet {
        Slot::all().filter(|&slot| self.owner(slot) == Some(node)).collect()
    }

    /// Returns a small number that identifies the owner of a slot within this view, or `None` if the slot has no owner. The result is a
    /// reference, so that a caller can prefetch it.
    #[inline]
    pub fn owner_index(&self, slot: Slot) -> &Option<u16> {
        &self.owner_indices[slot]
    }

    /// Returns the owner of a slot with its addresses, if it is a member.
    pub fn owner_member(&self, slot: Slot) -> Option<&MemberInfo> {
        self.incarnation(self.owner(slot)?)
    }

    /// Returns the epoch of a slot.
    pub fn epoch(&self, slot: Slot) -> Epoch {
        self.slots[slot].epoch
    }

    /// Returns the epoch at which a slot last became empty.
    pub fn began(&self, slot: Slot) -> Epoch {
        self.slots[slot].began
    }

    /// Returns whether a slot has had a failover, or has become empty, in an epoch after `epoch`.
    pub fn has_failed_since(&self, slot: Slot, epoch: Epoch) -> bool {
        self.slots[slot].failover.max(self.slots[slot].began) > epoch
    }

    /// Returns the in-sync replicas of a slot.
    pub fn replicas(&self, slot: Slot) -> &[NodeRef] {
        self.slots[slot].replicas.as_deref().unwrap_or_default()
    }

    /// Returns the cluster's policy, such as the number of replicas and their mode.
    pub fn policy(&self) -> ClusterPolicy {
        self.replication
    }

    /// Returns all slots with an epoch, grouped by their properties.
    pub fn decisions(&self) -> Vec<SlotsConfig> {
        let mut groups: BTreeMap<_, SlotSet> = BTreeMap::new();
        for slot in Slot::all().filter(|&slot| self.slots[slot].epoch > Epoch::default()) {
            groups.entry((&self.slots[slot], self.owner_indices[slot])).or_default().insert(slot);
        }
        let config = |((decision, owner), slots): ((&SlotDecision, Option<u16>), _)| {
            let SlotDecision { epoch, attempt, began, failover, waiting_since, .. } = *decision;
            let replicas = decision.replicas.as_deref().unwrap_or_default().to_vec();
            let owner = owner.map(|index| self.owners[usize::from(index)].clone());
            SlotsConfig { slots, epoch, owner, attempt, began, replicas, failover, waiting_since }
        };
        groups.into_iter().map(config).collect()
    }

    /// Returns the complete configuration from which this view follows.
    pub fn to_config(&self) -> Config {
        Config {
            generation: self.generation,
            instance: self.instance,
            from_version: None,
            version: self.version,
            slots: self.decisions(),
            members: MemberUpdate::All(self.members.to_vec()),
            settings: self.settings.clone(),
            replication: self.replication,
            timelines: self.timelines.clone(),
        }
    }

    /// Returns the highest epoch of all slots.
    pub fn epoch_max(&self) -> Epoch {
        self.slots.iter().map(|entry| entry.epoch).max().unwrap_or_default()
    }

    /// Whether every slot has an owner.
    pub fn is_complete(&self) -> bool {
        self.unowned == 0
    }

    /// Whether every slot has an owner, or a replica that it waits for: the cluster has formed.
    pub fn is_assigned(&self) -> bool {
        self.unowned == self.awaiting_replica
    }

    /// Returns the number of slots without an owner.
    pub fn unowned(&self) -> usize {
        self.unowned
    }
}

#[cfg(test)]
mod tests {
    use annulet_ring::Incarnation;

    use super::*;
    use crate::message::SlotsConfig;

    fn node(name: &str) -> NodeRef {
        NodeRef { id: NodeId::new(name).expect("a valid id"), inc: Incarnation(1) }
    }

    fn config(
        from: Option<u64>,
        version: u64,
        slots: &str,
        epoch: u64,
        owner: Option<&str>,
    ) -> Config {
        let slots: SlotSet = slots.parse().expect("valid slots");
        let epoch = Epoch(epoch);
        let owner = owner.map(node);
        let began = Epoch(1);
        let slots = vec![SlotsConfig { slots, epoch, owner, began, ..SlotsConfig::default() }];
        Config {
            generation: Generation(1),
            instance: 7,
            from_version: from,
            version,
            slots,
            members: MemberUpdate::UNCHANGED,
            settings: Settings::default(),
            replication: ClusterPolicy::default(),
            timelines: TimelineHistory::default(),
        }
    }

    fn slot(n: u16) -> Slot {
        Slot::new(n).expect("a slot")
    }

    #[test]
    fn a_change_replaces_only_its_slots_and_never_lowers_an_epoch() {
        let whole =
            View::default().apply(&config(None, 1, "0-16383", 5, Some("a"))).expect("whole");
        assert!(whole.is_complete());
        let moved = whole.apply(&config(Some(1), 2, "7", 6, Some("b"))).expect("continues");
        assert_eq!(moved.owner(slot(7)), Some(&node("b")));
        assert_eq!(moved.owner(slot(8)), Some(&node("a")));
        let stale = moved.apply(&config(None, 1, "7", 5, Some("a"))).expect("harmless");
        assert_eq!(stale.owner(slot(7)), Some(&node("b")));
        assert_eq!(stale.version(), 2);
    }

    #[test]
    fn all_that_was_decided_can_be_told_to_another_view() {
        let mut first = config(None, 1, "0-99", 5, Some("a"));
        first.slots[0].attempt = Some(AttemptId { generation: Generation(1), number: 3 });
        let view = View::default().apply(&first).expect("whole");
        let view = view.apply(&config(Some(1), 2, "7", 6, None)).expect("continues");
        let whole = Config { slots: view.decisions(), ..config(None, 2, "", 0, None) };
        assert_eq!(whole.slots.len(), 2, "what nobody decided about is left out");
        let told = View::default().apply(&whole).expect("whole");
        assert_eq!(told.decisions(), view.decisions());
        assert_eq!((told.owner(slot(7)), told.owner(slot(8))), (None, Some(&node("a"))));
    }

    #[test]
    fn a_gap_and_an_outdated_namenode_are_refused() {
        let view = View::default().apply(&config(None, 4, "0-16383", 5, Some("a"))).expect("whole");
        assert!(matches!(
            view.apply(&config(Some(6), 7, "7", 6, None)),
            Err(ViewUpdateError::Gap { have: 4, needs: 6 })
        ));
        let mut old = config(None, 9, "7", 9, None);
        old.generation = Generation(0);
        assert!(matches!(view.apply(&old), Err(ViewUpdateError::OldGeneration { .. })));
        let mut twin = config(None, 9, "7", 9, None);
        twin.instance = 8;
        assert_eq!(
            view.apply(&twin).expect_err("which of the two is right cannot be known"),
            ViewUpdateError::DuplicateGeneration { generation: Generation(1) }
        );
        twin.generation = Generation(2);
        assert!(view.apply(&twin).is_ok(), "a later one is obeyed, whichever it is");
    }

    #[test]
    fn owners_beyond_the_index_range_are_compacted_and_not_mixed_up() {
        let mut view =
            View::default().apply(&config(None, 1, "0-16383", 1, Some("first"))).expect("whole");
        // Pretends that this many nodes have owned a slot since the node started.
        view.owners.extend((0..65_500).map(|n| node(&format!("earlier{n}"))));
        for n in 0..100_u64 {
            let next = node(&format!("n{n}"));
            let index = view.intern(&next);
            view.slots[slot(7)].epoch = Epoch(n);
            view.owner_indices[slot(7)] = Some(index);
            assert_eq!(view.owner(slot(7)), Some(&next));
        }
        assert_eq!(view.owner(slot(8)), Some(&node("first")));
    }
}
