//! The topology: members, and the owners of slots, at one version.

mod change;
mod document;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use annulet_ring::{SLOT_COUNT, ShardedDatabases, Slot, SlotSet};
use serde::Deserialize;

use crate::router::Port;

pub use change::{Change, MigratedSlots};
pub(crate) use document::{ApplyResult, Message};

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The node's name in the cluster.
    pub id: String,
    /// A random number of each start of its process; if it differs, the process has started again, empty.
    #[serde(default)]
    pub incarnation: String,
    /// The node's client port ("host:port"), which accepts every key; empty when only its cluster port is known.
    #[serde(default)]
    pub client: String,
    /// The node's cluster port ("host:port"), which accepts its own keys.
    pub cluster: String,
    /// The node's state.
    #[serde(default)]
    pub state: MemberState,
    /// The node's share of the slots relative to other members, 100 by default.
    #[serde(default)]
    pub weight: u32,
    /// Whether the node is cut off from the other nodes or stuck. It has no slots, and serves no client.
    #[serde(default)]
    pub is_out_of_service: bool,
}

impl Member {
    /// Returns the address of one of the node's ports; empty when it is not known.
    pub(crate) fn address(&self, port: Port) -> &str {
        match port {
            Port::Client => &self.client,
            Port::Cluster => &self.cluster,
        }
    }

    /// Returns whether new requests should avoid the node: it drains, has drained, or is out of service.
    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.state, MemberState::Draining | MemberState::Drained) || self.is_out_of_service
    }
}

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MemberState {
    /// The node's share has not arrived yet.
    Joining,
    /// The node serves its share.
    Active,
    /// The node's slots move away.
    Draining,
    /// The node stays without slots.
    Drained,
    /// A state that this version does not know, or no NameNode could be asked.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The members and owners of slots at one version. Immutable, and cheap to share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    pub(crate) cluster_id: String,
    pub(crate) generation: u64,
    pub(crate) version: u64,
    pub(crate) sharded_databases: ShardedDatabases,
    pub(crate) members: Arc<[Member]>,
    pub(crate) slots: Vec<Ownership>,
}

/// The owner of one slot, and the epoch of that decision. `owner` is an index into the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Ownership {
    pub(crate) epoch: u64,
    pub(crate) owner: Option<u16>,
}

impl Topology {
    /// Creates a topology without members.
    pub(crate) fn unknown() -> Self {
        Self {
            cluster_id: String::new(),
            generation: 0,
            version: 0,
            sharded_databases: ShardedDatabases::default(),
            members: Arc::new([]),
            slots: vec![Ownership::default(); SLOT_COUNT],
        }
    }

    /// Parses a NameNode's answer to `TOPOLOGY` (docs/internals/protocol.md, section 2); `None` when it is not valid.
    pub fn from_json(document: &[u8]) -> Option<Self> {
        match Message::parse(document)?.receive(&Self::unknown()) {
            ApplyResult::New(topology) => Some(topology),
            ApplyResult::Old | ApplyResult::Gap => None,
        }
    }

    /// Returns the cluster's id; empty when no NameNode could be asked.
    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Returns the generation, which rises with each start of the NameNode; 0 when none could be asked.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the version, which rises with each change. Without a NameNode it counts the changes that this client has
    /// seen.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns whether the database with this number is sharded. An unsharded database lies in [one slot](Slot::of_database).
    pub fn is_sharded(&self, database: u8) -> bool {
        self.sharded_databases.contains(database)
    }

    /// Returns the members, in the order of the NameNode.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Returns whether `client_port` ("host:port") belongs to a member that is not out of service.
    pub(crate) fn is_in_service(&self, client_port: &str) -> bool {
        self.members.iter().any(|it| it.client == client_port && !it.is_out_of_service)
    }

    /// Returns the owner of a slot; `None` while it has none.
    pub fn owner(&self, slot: Slot) -> Option<&Member> {
        self.members.get(usize::from(self.slots[slot.index()].owner?))
    }

    /// Returns the owner of a key in a sharded database.
    pub fn owner_of_key(&self, key: impl AsRef<[u8]>) -> Option<&Member> {
        self.owner(Slot::of_key(key.as_ref()))
    }

    /// Returns the slots that the member with this id owns.
    pub fn slots_of(&self, id: &str) -> SlotSet {
        Slot::all().filter(|slot| self.owner(*slot).is_some_and(|owner| owner.id == id)).collect()
    }

    /// Whether this topology is later than `other`, by the NameNode's count.
    pub(crate) fn is_after(&self, other: &Self) -> bool {
        self.cluster_id != other.cluster_id
            || (self.generation, self.version) > (other.generation, other.version)
    }
}
