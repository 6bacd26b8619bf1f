//! Deliberately wrong variants of the protocol, to check that the model check and the simulator find them. The product
//! has none: there [`is`] is constantly false.
//!
//! The numbers are those of the protocol's design; M8, a lease without fencing, is M14.

/// A rule that is violated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// The target serves when it is ready, before the commit.
    M1,
    /// A source in doubt that gets no answer serves its slots again.
    M2,
    /// The NameNode promotes a node that is not an in-sync replica.
    M3,
    /// A promoted replica serves before the leases that it has granted have ended.
    M4,
    /// A migration is aborted without a new epoch.
    M5,
    /// An owner stops waiting for a replica when it requests the removal, before that is published. In the model only.
    M6,
    /// The source of a migration drops its copy at the commit, although it stays as a replica.
    M7,
    /// Reads do not wait for writes that the replicas have not acknowledged. In the model only.
    M9,
    /// The NameNode publishes decisions before they are durable.
    M10,
    /// A process that returns empty has its previous incarnation.
    M11,
    /// The NameNode does not compare incarnations of the target: a commit counts for any process with its id.
    M12,
    /// A source in doubt answers reads before it knows who owns the slot.
    M13,
    /// A promoted replica goes on acknowledging the frames of the former owner.
    M14,
    /// Versions of a slot are compared without their terms.
    M15,
    /// The source of a full sync serves on while the commit adds a replica that it does not wait for. In the model only.
    M16,
    /// With `fsync always`, replies do not wait for the sync of the log.
    M17,
    /// The target of a migration answers READY before its copy is durable.
    M18,
    /// A NameNode writes to etcd without the fence, so also after another one has taken over.
    M19,
    /// The reply gate does not fail the replies of a slot that the node has lost. In the model only.
    M20,
    /// A read without a lease is answered without a round trip to the replicas. In the model only.
    M21,
    /// The reply gate releases the replies that waited for a removed replica before the log has the removal. In the model only.
    M22,
    /// Merging two tickets forgets that the earlier one was revoked. In the model only.
    M23,
    /// The reply gate does not wait for the log. In the model only.
    M24,
    /// The reply gate waits for ever for an unresponsive replica. In the model only.
    M25,
    /// The reply gate waits for ever for a disk that has failed. In the model only.
    M26,
    /// A receiver runs forwarded requests that arrive late: it has no fence, lets no frame expire, and keeps its links when it is deposed.
    M30,
    /// The NameNode demotes no node.
    M31,
    /// A write recalls the read leases on its keys, but does not wait for them.
    M32,
    /// An owner runs commands whatever the mode of their database is, and also while that database is closed.
    M33,
    /// A member reports the keys of a closed database without waiting for running commands. In the model only.
    M34,
    /// Owners delete the keys of a database when it is closed, before the commit. In the model only.
    M35,
    /// A switch of a database's mode goes on after a failover. In the model only.
    M36,
    /// The NameNode switches a database back before the keys from the previous switch are deleted. In the model only.
    M38,
    /// A policy for keys with a time to live evicts the other keys too.
    M39,
    /// A replica converts deadlines by the offset that its clock once had, also after the clock was corrected.
    M40,
    /// A member reports a closed database before it has sent the last changes to the copy.
    M41,
    /// A member accepts the copy of a switch before it has deleted the hidden keys of earlier switches. In the model only.
    M42,
    /// A member accepts changes for the copy of an earlier attempt to switch a database. In the model only.
    M43,
    /// The NameNode gives up the protected slots of a silent member too.
    M44,
    /// A node serves its slots without a node lease.
    M45,
    /// A write does not wait until its slot is known to be protected. In a scenario only.
    M46,
    /// An owner does not fence off the earlier attempts of a request that is retried. In a scenario only.
    M90,
    /// An owner does not store the replies to forwarded writes, so only its replicas recognize a retry.
    M91,
    /// A forwarded write whose answer was lost is not retried.
    M92,
    /// A command does not wait for the keys that an intent has locked.
    M100,
    /// DECIDE runs although ASK has found no decision, or the anchor has had another owner. In a scenario only.
    M101,
    /// A coordinator takes a lost answer to DECIDE for an abort.
    M102,
    /// A read on several nodes does not check the write stamps.
    M103,
    /// An interactive transaction goes on, and commits, although it has lost a workspace.
    M104,
    /// An element that was reported to a blocked client is never offered to the clients behind it.
    M105,
}

impl Mutant {
    /// The mutants that the simulator runs.
    pub const ALL: [Self; 28] = [
        Self::M1,
        Self::M2,
        Self::M3,
        Self::M4,
        Self::M5,
        Self::M7,
        Self::M10,
        Self::M11,
        Self::M12,
        Self::M13,
        Self::M14,
        Self::M17,
        Self::M18,
        Self::M19,
        Self::M30,
        Self::M31,
        Self::M32,
        Self::M33,
        Self::M39,
        Self::M40,
        Self::M41,
        Self::M44,
        Self::M45,
        Self::M91,
        Self::M92,
        Self::M100,
        Self::M102,
        Self::M103,
    ];

    /// Whether the mutant matters only to nodes with a data directory.
    pub fn needs_data_dir(self) -> bool {
        matches!(self, Self::M17 | Self::M18)
    }

    /// Whether the mutant matters only to NameNodes on etcd.
    pub fn needs_etcd(self) -> bool {
        self == Self::M19
    }
}

#[cfg(any(test, annulet_sim))]
mod switch {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static CHOSEN: Cell<Option<Mutant>> = const { Cell::new(None) };
    }

    /// Selects the mutant of this thread, or none.
    pub fn choose(mutant: Option<Mutant>) {
        CHOSEN.set(mutant);
    }

    /// Whether this thread runs the mutant.
    pub fn is(mutant: Mutant) -> bool {
        CHOSEN.get() == Some(mutant)
    }

    /// Whether this thread runs any mutant.
    pub fn is_any() -> bool {
        CHOSEN.get().is_some()
    }
}

#[cfg(any(test, annulet_sim))]
pub use switch::{choose, is, is_any};

/// Returns false: the product runs no mutant.
#[cfg(not(any(test, annulet_sim)))]
pub const fn is_any() -> bool {
    false
}

/// Returns false: the product runs no mutant.
#[cfg(not(any(test, annulet_sim)))]
pub const fn is(_: Mutant) -> bool {
    false
}
