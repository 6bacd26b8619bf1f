//! Background work of a node. Every task ends when the node stops.
//!
//! | task | thread | work |
//! |---|---|---|
//! | [`control`] | control | heartbeats and commits to the NameNode; applies its configurations on a job thread |
//! | [`node_lease`] | control | renews the lease with other members while no NameNode answers; turns clients away without a lease |
//! | [`credentials`] | control | loads an edited `aclfile` or `requirepass` for the whole cluster |
//! | [`migration`] | migration threads, low priority | exports and imports slots, as the NameNode asks |
//! | [`replication`] | workers | sends changes to replicas, and applies those of owners |
//! | [`near_cache`] | one worker | acquires, renews and recalls read leases |
//! | [`resolver`] | one worker | finishes the transactions whose coordinators have failed |
//! | [`persistence`] | two of its own | loads the data directory; writes the log and the snapshots |
//! | [`drain`] | control | asks for all slots to be migrated away, closes the clients, leaves the cluster |
//! | [`handover`] | control | hands the slots to their replicas before a planned restart |
//! | [`watchdog`] | control | measures stalls of the disk, the workers and the process |
//! | [`housekeeping`] | its own | active expiry, reports of accesses, measurements |
//! | [`reclaimer`] | its own | keeps memory free for writes: expires, evicts, and starts compression, spilling and defragmentation |
//! | [`mode_switch`] | that of the housekeeping | copies the keys that a switch of a mode or a key group moves, and deletes the hidden keys afterwards |
//! | [`group_sizes`] | that of the housekeeping | measures the key groups |
//!
//! Tasks use the entries of a slot through `LocalSlots::lock`, for a short step at a time. They skip a busy slot and return later.

pub(crate) mod control;
pub(crate) mod credentials;
pub(crate) mod drain;
pub(crate) mod group_sizes;
pub(crate) mod handover;
pub(crate) mod housekeeping;
pub(crate) mod migration;
pub(crate) mod mode_switch;
pub(crate) mod near_cache;
pub(crate) mod node_lease;
pub(crate) mod persistence;
pub(crate) mod reclaimer;
pub(crate) mod replication;
pub(crate) mod resolver;
pub(crate) mod watchdog;
