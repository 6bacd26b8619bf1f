//! Replica placement: which nodes should hold the replicas of each slot.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use crate::name::escape_name;
use crate::{Member, NodeId, Ring, SLOT_COUNT, Slot, SlotMap, SlotSet};

/// The most neighbouring slots that are placed together, so that they are synchronized and published as ranges.
const RUN_SLOTS_MAX: usize = SLOT_COUNT.div_ceil(512);
/// An owner spreads its replicas over about this many nodes. One would take its whole load after a failover; many would make the
/// batches of each replication stream small.
const PARTNERS: usize = 4;
/// A node keeps its replicas until it is 1/32 above its share.
const TOLERANCE_SHARE: usize = 32;

/// What fails together with a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct FailureDomain {
    /// The availability zone or rack; empty if none was given.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// The machine.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub host: String,
}

/// How independently two nodes fail, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Isolation {
    /// Two processes on one machine.
    Process,
    /// Two machines in one zone.
    Host,
    /// Two zones.
    Zone,
}

impl FailureDomain {
    /// Reads a domain whose names may be unchecked, such as one in an older store, and escapes what a [name](crate::is_name) must not have.
    pub fn deserialize_escaped<'de, D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let Self { zone, host } = Self::deserialize(input)?;
        Ok(Self { zone: escape_name(&zone), host: escape_name(&host) })
    }

    /// Returns how independently nodes in the two domains fail.
    pub fn isolation_from(&self, other: &FailureDomain) -> Isolation {
        if self.zone != other.zone {
            Isolation::Zone
        } else if self.host != other.host {
            Isolation::Host
        } else {
            Isolation::Process
        }
    }
}

/// A node that may hold replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaCandidate {
    /// The node and its weight.
    pub member: Member,
    /// Where the node runs.
    pub domain: FailureDomain,
}

/// Neighbouring slots with the same owner and the same present copies. Nodes are indices of candidates.
struct SlotRun {
    slots: Vec<Slot>,
    /// The number of unsharded databases in them.
    databases: usize,
    /// Whether the run is a single slot whose copies do not move to even out the shares.
    is_pinned: bool,
    holders: Vec<usize>,
    /// The owner, then the replicas that are placed so far.
    placed: Vec<usize>,
}

/// The numbers of replicas that are placed so far.
struct Shares<'a> {
    candidates: &'a [ReplicaCandidate],
    /// By candidate: the most replicas that it should hold.
    limits: Vec<usize>,
    /// By candidate: its replicas.
    totals: Vec<usize>,
    /// By candidate: the unsharded databases that it owns or replicates. Each may take far more memory than another slot.
    databases: Vec<usize>,
    /// By owner: the replicas of its slots on each of its partners.
    partners: Vec<BTreeMap<usize, usize>>,
}

/// Returns the nodes that should hold the replicas of each slot: `replicas` of them, or all but the owner if there are too few.
/// `ring` names the owners, and `holders` the nodes that have a copy of a slot now, as its owner or as a replica.
///
/// In order of priority: a replica is as isolated as possible from the slot's other copies; shares follow the weights; copies stay
/// where they are. A result that is passed back as `holders` is returned again, in any order.
///
/// The copies of `pinned` slots stay whatever the shares are. If such a slot has too many, the first of its `holders` keep theirs.
pub fn place_replicas<'a, H: Iterator<Item = &'a NodeId>>(
    ring: &Ring,
    candidates: &[ReplicaCandidate],
    replicas: usize,
    pinned: &SlotSet,
    holders: impl Fn(Slot) -> H,
) -> SlotMap<Vec<NodeId>> {
    let indices: BTreeMap<&NodeId, usize> =
        candidates.iter().enumerate().map(|(index, it)| (&it.member.id, index)).collect();
    let mut runs: Vec<SlotRun> = Vec::new();
    for (slot, owner) in ring.owners() {
        let Some(&owner) = indices.get(owner) else { continue };
        let holders: Vec<usize> = holders(slot).filter_map(|id| indices.get(id).copied()).collect();
        let is_pinned = pinned.contains(slot);
        match runs.last_mut() {
            Some(run)
                if run.placed == [owner]
                    && run.holders == holders
                    && !is_pinned
                    && !run.is_pinned
                    && !slot.index().is_multiple_of(RUN_SLOTS_MAX) =>
            {
                run.slots.push(slot)
            }
            Some(_) | None => runs.push(SlotRun {
                slots: vec![slot],
                databases: 0,
                is_pinned,
                holders,
                placed: vec![owner],
            }),
        }
    }

    let replicas = replicas.min(candidates.len().saturating_sub(1));
    let mut shares = Shares::new(candidates, replicas);
    let databases: SlotSet = (0..).map_while(Slot::of_database).collect();
    for run in &mut runs {
        run.databases = run.slots.iter().filter(|&&slot| databases.contains(slot)).count();
        shares.databases[run.placed[0]] += run.databases;
    }
    for copies in 1..=replicas {
        // Present copies come first, so that new ones do not use up their nodes' shares.
        for run in &mut runs {
            let kept = shares.most_isolated(run).filter(|node| run.holders.contains(node));
            let kept = match run.is_pinned {
                true => kept.min_by_key(|node| run.holders.iter().position(|it| it == node)),
                false => kept.min_by_key(|&node| shares.weighted(node, shares.totals[node])),
            };
            if let Some(node) = kept {
                shares.place(node, run);
            }
        }
        for run in runs.iter_mut().filter(|run| run.placed.len() == copies) {
            if let Some(node) = shares.most_isolated(run).min_by_key(|&node| shares.cost(node, run))
            {
                shares.place(node, run);
            }
        }
    }

    // Nodes that have a copy already take the excess first: that costs no full sync.
    shares.shed_excess(&mut runs, |run, node| run.holders.contains(&node));
    while shares.shed_excess(&mut runs, |_, _| true) {}

    let mut placement = SlotMap::filled(Vec::new());
    for run in runs {
        let ids: Vec<NodeId> =
            run.placed[1..].iter().map(|&node| candidates[node].member.id.clone()).collect();
        run.slots.into_iter().for_each(|slot| placement[slot] = ids.clone());
    }
    placement
}

impl<'a> Shares<'a> {
    fn new(candidates: &'a [ReplicaCandidate], replicas: usize) -> Self {
        let weight = |it: &ReplicaCandidate| u64::from(it.member.weight.max(1));
        let total: u64 = candidates.iter().map(weight).sum();
        let limit = |it| {
            let share = ((replicas * SLOT_COUNT) as u64 * weight(it) / total) as usize;
            share + share / TOLERANCE_SHARE + RUN_SLOTS_MAX
        };
        Self {
            candidates,
            limits: candidates.iter().map(limit).collect(),
            totals: vec![0; candidates.len()],
            databases: vec![0; candidates.len()],
            partners: vec![BTreeMap::new(); candidates.len()],
        }
    }

    /// Returns the nodes without a place in the run whose worst isolation from those with one is the best.
    fn most_isolated(&self, run: &SlotRun) -> impl Iterator<Item = usize> {
        let isolation = |node: usize| {
            let domain = &self.candidates[node].domain;
            run.placed.iter().map(|&it| domain.isolation_from(&self.candidates[it].domain)).min()
        };
        let free = (0..self.candidates.len()).filter(|node| !run.placed.contains(node));
        let best = free.clone().map(isolation).max().flatten();
        free.filter(move |&node| isolation(node) == best)
    }

    fn has_room(&self, node: usize, run: &SlotRun) -> bool {
        self.totals[node] + run.slots.len() <= self.limits[node]
    }

    /// Returns a number of slots relative to the weight of a node.
    fn weighted(&self, node: usize, slots: usize) -> u64 {
        ((slots as u64) << 32) / u64::from(self.candidates[node].member.weight.max(1))
    }

    /// Ranks a node for a new replica; the lowest wins.
    fn cost(&self, node: usize, run: &SlotRun) -> impl Ord + use<> {
        let partners = &self.partners[run.placed[0]];
        let is_full = !self.has_room(node, run);
        let is_extra_partner = partners.len() >= PARTNERS && !partners.contains_key(&node);
        let shared = if is_full { 0 } else { partners.get(&node).copied().unwrap_or(0) };
        let loads = [shared, self.totals[node]].map(|slots| self.weighted(node, slots));
        let databases = self.weighted(node, run.databases * self.databases[node]);
        (is_full, databases, is_extra_partner && !is_full, loads)
    }

    fn place(&mut self, node: usize, run: &mut SlotRun) {
        self.totals[node] += run.slots.len();
        self.databases[node] += run.databases;
        *self.partners[run.placed[0]].entry(node).or_default() += run.slots.len();
        run.placed.push(node);
    }

    /// Takes a replica out of a run.
    fn displace(&mut self, node: usize, run: &mut SlotRun) {
        self.totals[node] -= run.slots.len();
        self.databases[node] -= run.databases;
        let partners = &mut self.partners[run.placed[0]];
        partners.entry(node).and_modify(|slots| *slots -= run.slots.len());
        partners.retain(|_, slots| *slots > 0);
        run.placed.retain(|it| *it != node);
    }

    /// Moves replicas from nodes above their limits to eligible nodes that have room and are as isolated. Returns whether any moved.
    fn shed_excess(
        &mut self,
        runs: &mut [SlotRun],
        is_eligible: impl Fn(&SlotRun, usize) -> bool,
    ) -> bool {
        let mut has_moved = false;
        for run in runs.iter_mut().filter(|run| !run.is_pinned) {
            for node in run.placed.clone().into_iter().skip(1) {
                if self.totals[node] <= self.limits[node] {
                    continue;
                }
                self.displace(node, run);
                let fits = |it: &usize| self.has_room(*it, run) && is_eligible(run, *it);
                let other =
                    self.most_isolated(run).filter(fits).min_by_key(|&it| self.cost(it, run));
                has_moved |= other.is_some();
                self.place(other.unwrap_or(node), run);
            }
        }
        has_moved
    }
}

#[cfg(test)]
mod tests;
