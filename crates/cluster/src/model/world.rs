//! The whole world of the model: processes, messages between them, and the invariants.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::{
    Epoch, FailureDomain, Generation, Incarnation, NodeId, NodeRef, Ring, SLOT_COUNT, Slot,
};

use super::action::FaultBudget;
use super::control_link::{ActionLog, ControlLink, HashedRc, SlotContent};
use super::data_node::ModelDataNode;
use super::migration_stream::MigrationStream;
use crate::coordinator::{Coordinator, DurableState, LinkId, ProbeId, SlotRecord, StoredMember};
use crate::message::{
    Addresses, AttemptId, ClusterId, MemberInfo, MemberState, MigrationOrder, PROTOCOL_VERSION,
    Registration, ToNameNode,
};
use crate::mutant::{self, Mutant};
use crate::slot::Access;

/// The history of the slot, as seen by an observer of all processes.
#[derive(Debug, Clone, Default, Hash)]
pub(super) struct SlotHistory {
    /// All acknowledged writes since the slot was last empty.
    pub(super) truth: SlotContent,
    /// The content that was lost with its owner, until a node serves the slot again.
    pub(super) lost: Option<SlotContent>,
    pub(super) writes: u8,
    /// The process that has served the slot at each epoch (I1).
    served: BTreeMap<Epoch, u8>,
    /// The decisions about the slot.
    pub(super) issued: BTreeMap<Epoch, SlotRecord>,
    /// The decisions that nodes have received, and by which processes (I3).
    pub(super) heard: BTreeMap<Epoch, (SlotRecord, BTreeSet<u8>)>,
    /// The receipts of targets (I4).
    pub(super) receipts: BTreeSet<(AttemptId, NodeRef)>,
    /// Incarnations that were declared dead; their writes may be lost (R15).
    pub(super) dead: BTreeSet<NodeRef>,
    /// A NameNode with a stale store has decided although a running node was missing: the content of the slot is not
    /// guaranteed.
    pub(super) excused: bool,
    pub(super) fault: Option<String>,
}

impl SlotHistory {
    pub(super) fn record_violation(&mut self, text: impl Into<String>) {
        self.fault.get_or_insert_with(|| text.into());
    }

    pub(super) fn latest_owner(&self) -> Option<NodeRef> {
        self.issued.last_key_value().and_then(|(_, latest)| latest.owner.clone())
    }

    /// Notes that the store is lost. Decisions that no running process knows are lost with it.
    pub(super) fn forget(&mut self, stored: Epoch, living: &[u8]) {
        let lives = |hearers: &BTreeSet<u8>| living.iter().any(|boot| hearers.contains(boot));
        self.heard.retain(|&epoch, (_, hearers)| epoch <= stored || lives(hearers));
        self.issued.retain(|epoch, _| *epoch <= stored || self.heard.contains_key(epoch));
    }
}

#[derive(Debug, Clone, Hash)]
pub(super) struct ModelCluster {
    pub(super) now_ms: u64,
    /// The slot that moves.
    pub(super) slot: Slot,
    pub(super) budget: FaultBudget,
    pub(super) nodes: Vec<ModelDataNode>,
    pub(super) links: Vec<ControlLink>,
    pub(super) links_made: u64,
    pub(super) streams: Vec<MigrationStream>,
    pub(super) streams_made: u32,
    pub(super) incarnations: u8,
    pub(super) name_node: Option<HashedRc<Coordinator>>,
    /// A former leader that does not know yet that `name_node` has taken over.
    pub(super) deposed: Option<HashedRc<Coordinator>>,
    pub(super) stored: HashedRc<DurableState>,
    /// A backup of the store from before the first migration.
    pub(super) copy: HashedRc<DurableState>,
    /// Whether the NameNode was started with that backup.
    pub(super) restored: bool,
    pub(super) name_nodes: u8,
    pub(super) probes: Vec<(ProbeId, NodeRef)>,
    pub(super) history: SlotHistory,
    pub(super) action_log: ActionLog,
}

/// The source and the target of the migration.
const NAMES: [&str; 2] = ["a", "b"];

impl ModelCluster {
    /// Creates a settled cluster in which the first node has one slot too many and has just been asked to move it.
    pub(super) fn new(budget: FaultBudget) -> Self {
        super::name_node::forget();
        let node = |n: usize| NodeRef { id: id(NAMES[n]), inc: Incarnation(n as u128 + 1) };
        let owner = |slot: Slot| usize::from(slot.index() > SLOT_COUNT / 2);
        let began = Epoch(1);
        let record = |slot| SlotRecord {
            epoch: began,
            owner: Some(node(owner(slot))),
            began,
            ..SlotRecord::default()
        };
        let members = (0..NAMES.len()).map(|n| {
            let info = MemberInfo {
                is_persistent: false,
                is_out_of_service: false,
                is_restarting: false,
                node: node(n),
                addresses: addresses(&node(n)),
                state: MemberState::Active,
                weight: 100,
                has_fixed_weight: false,
                maxmemory: 0,
                domain: FailureDomain::default(),
                pid: 1,
            };
            (node(n).id, StoredMember::new(info))
        });
        let mut stored = DurableState {
            cluster_id: Self::cluster_id(),
            version: 1,
            generation: Generation(1),
            ring: Ring::of_owners(|slot| Some(node(owner(slot)).id)),
            members: members.collect(),
            ..DurableState::default()
        };
        Slot::all().for_each(|slot| stored.slots[slot] = record(slot));
        let now_ms = 1_000_000;
        let coordinator = Coordinator::new(stored.clone(), super::name_node::options(), 1, now_ms);
        let mut world = Self {
            now_ms,
            slot: Slot::FIRST,
            budget,
            nodes: (0..NAMES.len()).map(|n| ModelDataNode::new(n as u8, node(n))).collect(),
            links: Vec::new(),
            links_made: 0,
            streams: Vec::new(),
            streams_made: 0,
            incarnations: NAMES.len() as u8,
            name_node: Some(HashedRc::new(coordinator)),
            copy: HashedRc::new(stored.clone()),
            restored: false,
            deposed: None,
            stored: HashedRc::new(stored),
            name_nodes: 1,
            probes: Vec::new(),
            history: SlotHistory::default(),
            action_log: ActionLog::default(),
        };
        for n in (0..NAMES.len()).rev() {
            world.connect_link(n);
        }
        while let Some(id) = world.links.iter().find(|link| !link.up.is_empty()).map(|link| link.id)
        {
            world.take_up(id);
        }
        world.slot = world.asked_to_move();
        let record = world.stored.slots[world.slot].clone();
        world.history.issued.insert(record.epoch, record.clone());
        world.history.heard.insert(record.epoch, (record, BTreeSet::new()));
        world
    }

    /// Returns the slot that the NameNode wants moved.
    fn asked_to_move(&self) -> Slot {
        use crate::message::ToNode;
        let asked =
            self.links.iter().flat_map(|link| &link.down).find_map(|message| match &**message {
                ToNode::Migrate(MigrationOrder { slots, .. }) => Some(slots.clone()),
                _ => None,
            });
        let asked = asked.expect("the shares differ by two");
        assert_eq!(asked.len(), 1, "exactly one slot is too many: {asked}");
        asked.iter().next().expect("it has one")
    }

    pub(super) fn cluster_id() -> ClusterId {
        "c".repeat(32)
    }

    pub(super) fn registration(node: &NodeRef) -> Registration {
        Registration {
            disk: None,
            large_slots: Vec::new(),
            unix_ms: None,
            protocol: PROTOCOL_VERSION,
            is_reconnect: false,
            is_suspended: false,
            cluster_id: None,
            node: node.clone(),
            addresses: addresses(node),
            weight: None,
            maxmemory: 0,
            domain: FailureDomain::default(),
            pid: 1,
            release: String::new(),
            namenodes: String::new(),
            local_ip: String::new(),
            proxied_address: None,
            hash_seed: None,
            epoch_max: Epoch::default(),
            generation_max: Generation::default(),
            instance: 0,
            timelines: Default::default(),
            version: 0,
            known: Vec::new(),
            members: Vec::new(),
            settings: crate::settings::Settings::default(),
        }
    }

    pub(super) fn connect_link(&mut self, n: usize) {
        self.links_made += 1;
        let mut link = ControlLink::new(LinkId(self.links_made), n);
        let registration = self.nodes[n].registration();
        link.up.push_back(HashedRc::new(ToNameNode::Register(registration)));
        self.nodes[n].link = Some(link.id);
        self.links.push(link);
    }

    pub(super) fn write(&mut self, n: usize) {
        self.history.writes += 1;
        let write = self.history.writes;
        self.nodes[n].write(write);
        if !self.was_declared_dead(n) {
            self.history.truth.push(write);
        }
    }

    /// Whether a node was declared dead: it may serve until it knows that, and its writes are lost (R15).
    pub(super) fn was_declared_dead(&self, n: usize) -> bool {
        self.history.dead.contains(&self.nodes[n].me)
    }

    pub(super) fn crash(&mut self, n: usize) {
        self.leave_link(n);
        for stream in &mut self.streams {
            if stream.source == n {
                stream.close_source();
            }
            if stream.target == n {
                stream.close_target();
            }
        }
        self.streams.retain(|stream| stream.source_open || stream.target_open);
        let node = &mut self.nodes[n];
        *node = ModelDataNode { running: false, ..ModelDataNode::new(node.boot, node.me.clone()) };
        if self.restored {
            self.forget();
        }
    }

    /// Notes that the store was rolled back: see [`SlotHistory::forget`].
    pub(super) fn forget(&mut self) {
        let living: Vec<u8> =
            self.nodes.iter().filter(|node| node.running).map(|node| node.boot).collect();
        let owner = self.history.latest_owner();
        self.history.forget(self.stored.slots[self.slot].epoch, &living);
        // The owner has crashed, and nothing that is left knows of its commit: its writes are lost without a decision (I7).
        if owner != self.history.latest_owner() && owner.is_some_and(|it| !self.is_running(&it)) {
            self.history.lost.get_or_insert(self.history.truth);
        }
    }

    pub(super) fn restart(&mut self, n: usize) {
        self.incarnations += 1;
        let inc = match mutant::is(Mutant::M11) {
            true => self.nodes[n].me.inc,
            false => Incarnation(self.incarnations.into()),
        };
        let me = NodeRef { id: id(NAMES[n]), inc };
        self.nodes[n] = ModelDataNode::new(self.incarnations, me);
    }

    /// Checks what every node would do with a command now.
    pub(super) fn observe(&mut self) {
        let mut writers = 0;
        for (n, name) in NAMES.iter().enumerate() {
            let node = &self.nodes[n];
            let (reads, writes) = match node.running {
                true => [false, true].map(|write| node.slot.access(write) == Access::Run).into(),
                false => (false, false),
            };
            if !reads && !writes {
                continue;
            }
            let boot = node.boot;
            let epoch = node.slot.epoch();
            let content = node.content;
            let first = *self.history.served.entry(epoch).or_insert(boot);
            if first != boot {
                self.history.record_violation(format!("I1: two processes served at epoch {epoch}"));
            }
            if self.was_declared_dead(n) || self.history.excused {
                continue;
            }
            writers += usize::from(writes);
            if let Some(lost) = self.history.lost.take() {
                // I7: the content is empty, or an earlier state of the lost one. It is never anything else.
                match content.is_prefix_of(lost) {
                    true => self.history.truth = content,
                    false => self
                        .history
                        .record_violation("I7: a death lost more than the latest writes"),
                }
            }
            if content != self.history.truth {
                let what = if writes {
                    "I5: an acknowledged write is lost or doubled"
                } else {
                    "I8: a read is stale"
                };
                self.history.record_violation(format!("{what} on {name}"));
            }
        }
        if writers > 1 {
            self.history.record_violation("I2: two nodes write at the same time");
        }
    }

    /// Closes the DataNode's end of a link.
    pub(super) fn notice(&mut self, id: LinkId) {
        let link = self.links.iter().find(|link| link.id == id);
        if let Some(n) = link.map(|link| link.node) {
            self.leave_link(n);
        }
    }

    /// Delivers one of the waiting messages.
    pub(super) fn take_down(&mut self, id: LinkId) {
        let Some(link) = self.links.iter_mut().find(|link| link.id == id) else { return };
        let n = link.node;
        if let Some(message) = link.down.pop_front() {
            self.handle_message(n, &message);
        }
    }
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).expect("a valid id")
}

fn addresses(node: &NodeRef) -> Addresses {
    let address = |port: u16| format!("{}:{port}", node.id);
    Addresses {
        client: address(7001),
        cluster: address(7101),
        peer: address(7201),
        drain: address(7301),
        sentinel: String::new(),
    }
}
