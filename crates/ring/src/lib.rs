//! Distribution of keys: slots and sets of them, node identities, epochs, the ring, its planner, and the
//! placement of replicas.
//!
//! A key hashes to one of 16384 slots, the ring determines which node should own a slot, and the planner changes the
//! ring when members come and go, with as few moved slots as possible. Everything here is pure: the same arguments give
//! the same result on every machine.

mod database;
mod epoch;
mod key_group;
mod key_name;
mod name;
mod node;
mod plan;
mod replica_placement;
mod ring;
mod slot;
mod slot_map;
mod slot_set;
mod text;

pub use database::{DATABASES, ParseDatabasesError, ShardedDatabases};
pub use epoch::{Epoch, Generation};
pub use key_group::{GROUP_PATTERNS_MAX, InvalidPattern, KeyGroup, KeyPattern, PATTERN_BYTES_MAX};
pub use key_name::{SHOWN_BYTES_MAX, printable};
pub use name::{InvalidName, is_name, parse_name};
pub use node::{Incarnation, InvalidIncarnation, InvalidNodeId, NodeId, NodeRef};
pub use plan::{Member, SlotMigration, balance, balance_except, migrations, without_crashed};
pub use replica_placement::{FailureDomain, Isolation, ReplicaCandidate, place_replicas};
pub use ring::{Ring, RingSegment};
pub use slot::{InvalidSlot, SLOT_COUNT, Slot, has_hash_tag};
pub use slot_map::SlotMap;
pub use slot_set::{InvalidSlotSet, SlotRange, SlotSet};
