//! The rules by which a cluster decides who owns each slot, as state machines, and the messages between its processes.
//!
//! This crate opens no socket and reads no clock. A state machine has a method `step`, which takes one event, changes the state, and
//! appends effects to a list. The process around the machine carries out the effects. A machine that needs the time gets it as an
//! argument. So the servers, the simulator and the model check all run the same code.
//!
//! The NameNode runs one [`Coordinator`], which makes all decisions. Each DataNode has one [`Slot`] for every slot, which says what
//! the node may do with the slot's keys. Each DataNode also has a [`View`] of the whole cluster, by which it routes requests.
//!
//! Every decision about a slot gets a higher *epoch* than the one before. So a node can always tell which of two decisions is newer.
//!
//! # One failover, step by step
//!
//! Node A owns a slot. Nodes B and C are its *in-sync replicas*: in sync mode, A acknowledges a write to its client only after both
//! of them have the write. Then a network fault cuts A off from all other processes. The times below are the defaults.
//!
//! 1. **Before the fault.** A sends a [heartbeat] to the NameNode every 200 ms. Each acknowledgement that B sends to A is also a
//!    *lease*: B promises not to serve in A's place for the next 500 ms. B records the promise with [`LeaseGrants::grant`]. While A
//!    has leases from B and C, it answers reads without asking them.
//!
//! 2. **A stops acknowledging.** A does not know about the fault, but its writes no longer reach the replicas, so their replies wait
//!    at A's [`Gate`]. A relies on a lease for only 400 ms ([`LEASE_MS`]), so that it stops before B's promise of 500 ms ends even if
//!    their clocks run at different rates. After that A's reads wait too.
//!
//! 3. **The NameNode suspects A.** After a second without a heartbeat, an [`Event::Tick`] makes `Coordinator::suspect` begin a health
//!    check. If A had crashed, [`Event::LinkLost`] would begin the check at once. The coordinator emits [`Effect::Probe`], and the
//!    NameNode answers with [`Event::ProbeAnswered`]. The health check fails when three probes in a row have failed.
//!
//! 4. **The NameNode checks its own connections.** Silence can also mean that the NameNode is the process that is cut off. So
//!    `declare_failed_members_dead` acts on silence only if at least half of the members have sent a heartbeat or were reached by a
//!    probe during the health check.
//!
//! 5. **The NameNode promotes B.** For each slot of A, `fail_over` looks for an in-sync replica that has sent a heartbeat since the
//!    health check began. An earlier heartbeat does not count, because the replica may have failed together with A. `promote` makes B
//!    the owner under the next epoch. No slot depends on A any more, so `declare_dead` removes A from the members.
//!
//! 6. **The decision is stored, and then published.** [`Coordinator::step`] emits [`Effect::Persist`] before [`Effect::Publish`]. The
//!    NameNode sends the new [`Config`] to the DataNodes only when the decision is durable. So a restart of the NameNode cannot undo
//!    a decision that a node has acted on.
//!
//! 7. **B fences A.** B passes the decision to its [`Slot`] as [`SlotEvent::Config`]. The slot goes from [`SlotState::Replica`] to
//!    [`SlotState::Promoting`], in which commands wait, and emits [`SlotEffect::Fence`]. B calls [`LeaseGrants::fence`]. From now on
//!    B acknowledges nothing to A, so A cannot complete a write or renew its lease, even if the network heals. Meanwhile every node
//!    that gets the decision makes a new view with [`View::apply`], and routes the slot's requests to B.
//!
//! 8. **B serves.** B waits until the last lease that it gave to A has ended ([`LeaseGrants::fenced_until_ms`]). Otherwise A could
//!    answer a read with a value that B has already overwritten. In this example the lease ended long ago. [`SlotEvent::Activate`]
//!    takes the slot to [`SlotState::Owner`], and the waiting commands run.
//!
//! 9. **C follows B.** B begins a new *term*, which is the period in which one owner sends changes to its replicas. B's first record
//!    names the [`SlotVersion`] of its content, and [`Slot::attach`] on C compares that with C's copy. If the copies match, C applies
//!    B's records from there on ([`Slot::check_record`]). If they differ, C acknowledges nothing until the NameNode has removed it
//!    from the in-sync replicas.
//!
//! 10. **The slot gets a second replica again.** `declare_dead` has made a new plan. If the cluster has another node, the plan copies
//!     the slot there by a *full sync*, which is a migration after which the source stays the owner. [`MigrationSource`] drives it
//!     on B. When the coordinator commits the full sync, the target becomes an in-sync replica.
//!
//! 11. **A returns.** A registers again, and is refused with [`Refusal::DeclaredDead`]. It drops its keys and joins as a new node.
//!
//! Step 5 goes differently if a slot has no replica that answers. If the cluster uses replicas, or A has a data directory, the slot
//! waits for a copy to return, and A stays a member. Otherwise the slot is given to another node, empty, unless A may
//! still run and the slot is [protected](protection).
//!
//! # What always holds
//!
//! The numbers are those of the rules and invariants in `docs/internals/protocol.md`.
//!
//! - Only the coordinator issues epochs, and the epoch of a slot only rises (R1, I3).
//! - A decision is durable before any node learns of it (R1).
//! - At most one process serves a slot under one epoch (I1).
//! - Only the coordinator changes the in-sync replicas of a slot (R6). In sync mode, each of them has every write that a client has
//!   seen (I14).
//! - A failover promotes only an in-sync replica (R8). An outdated copy from disk is promoted only with an operator's consent (R19).
//! - A promoted replica serves only after its leases to the former owner have ended (R16).
//! - A process that was declared dead never returns under the same *incarnation* (R9). An incarnation is a random number that a node
//!   draws when it starts, and again when it joins as a new node.
//!
//! # Modules
//!
//! | module | what it does |
//! |---|---|
//! | [`mod@coordinator`] | makes the NameNode's decisions: members, failure detection, failover, drains, and the plan of migrations |
//! | [`mod@slot`] | keeps the state of one slot on one DataNode, and says whether a command may run |
//! | [`mod@gate`] | decides when the reply to a command may be sent |
//! | [`migration`] | decides for the source of a migration when to export, freeze, commit or abort |
//! | [`policy`] | has the settings by which the NameNode decides, such as the number of replicas |
//! | [`replication`] | has the versions of a slot's content, and the leases |
//! | [`mod@view`] | holds what a node knows of owners, replicas and members |
//! | [`message`] | defines the messages between a DataNode and the NameNode |
//! | [`settings`] | holds the settings of the whole cluster, including users and functions |
//! | [`node_lease`] | says when a node that is cut off has to stop serving |
//! | [`protection`] | says which slots hold keys that the cluster must not give up |
//! | [`read_lease`] | keeps the near caches of other nodes consistent |
//! | [`transaction`] | has the rules of a transaction across slots |
//! | [`sharding`] | has the modes of the databases, and the rules of a switch |
//! | [`key_groups`] | has the key groups, and learns their patterns |
//! | [`access`] | tells the NameNode and the dashboard whether the cluster has a password |
//! | [`analysis`] | merges the reports of the nodes for `annulet analyze` |
//! | [`timeline`] | detects that the cluster's history has forked after the NameNode's store was lost or restored |
//! | [`activity`] | defines what a DataNode reports to the dashboard |
//! | [`mutant`] | switches on deliberate bugs, to show that the model check and the simulator find them |
//! | `model` | is a test that tries every order of events and faults in a small cluster |
//!
//! These files of `coordinator/` make the decisions that are most often looked for:
//!
//! | decision | files |
//! |---|---|
//! | why a slot moves, and where it goes | `planner.rs`, `planner/weights.rs`, `planner/bin_packing.rs` |
//! | when a slot moves because of its load | `leading/load_balancing.rs` |
//! | when a node is declared dead, and which replica takes over | `members/failure_detector.rs`, `leading/failover.rs` |
//! | which slots of a silent node start again empty | `leading/sole_copies.rs` |
//! | when a node is unhealthy, and loses its slots | `members/health.rs`, `leading/demotion.rs` |
//! | what happens before a planned restart, and while the node is away | `leading/handover.rs`, `leading/absence.rs` |
//! | whether a copy from disk is promoted | `leading/restored_copies.rs` |
//! | what happens to a node whose clock is wrong | `members/clocks.rs`, `planner/clocks.rs` |
//! | when a database changes its mode or its key group | `leading/sharding.rs`, `leading/grouping.rs` |
//! | which loss of a machine or zone the cluster would not survive | `report/fault_tolerance.rs` |
//!
//! [heartbeat]: message::ToNameNode::Heartbeat
//! [`Config`]: message::Config
//! [`Coordinator`]: coordinator::Coordinator
//! [`Coordinator::step`]: coordinator::Coordinator::step
//! [`Effect::Persist`]: coordinator::Effect::Persist
//! [`Effect::Probe`]: coordinator::Effect::Probe
//! [`Effect::Publish`]: coordinator::Effect::Publish
//! [`Event::LinkLost`]: coordinator::Event::LinkLost
//! [`Event::ProbeAnswered`]: coordinator::Event::ProbeAnswered
//! [`Event::Tick`]: coordinator::Event::Tick
//! [`Gate`]: gate::Gate
//! [`LEASE_MS`]: replication::LEASE_MS
//! [`LeaseGrants::fence`]: replication::LeaseGrants::fence
//! [`LeaseGrants::fenced_until_ms`]: replication::LeaseGrants::fenced_until_ms
//! [`LeaseGrants::grant`]: replication::LeaseGrants::grant
//! [`MigrationSource`]: migration::MigrationSource
//! [`Refusal::DeclaredDead`]: message::Refusal::DeclaredDead
//! [`Slot`]: slot::Slot
//! [`Slot::attach`]: slot::Slot::attach
//! [`Slot::check_record`]: slot::Slot::check_record
//! [`SlotEffect::Fence`]: slot::SlotEffect::Fence
//! [`SlotEvent::Activate`]: slot::SlotEvent::Activate
//! [`SlotEvent::Config`]: slot::SlotEvent::Config
//! [`SlotState::Owner`]: slot::SlotState::Owner
//! [`SlotState::Promoting`]: slot::SlotState::Promoting
//! [`SlotState::Replica`]: slot::SlotState::Replica
//! [`SlotVersion`]: replication::SlotVersion
//! [`View`]: view::View
//! [`View::apply`]: view::View::apply

pub mod access;
pub mod activity;
pub mod analysis;
pub mod coordinator;
pub mod gate;
pub mod key_groups;
pub mod message;
pub mod migration;
#[cfg(test)]
mod model;
pub mod mutant;
pub mod node_lease;
pub mod policy;
pub mod protection;
pub mod read_lease;
#[cfg(test)]
mod recorded_formats;
pub mod replication;
pub mod settings;
pub mod sharding;
pub mod slot;
pub mod timeline;
pub mod transaction;
pub mod view;
