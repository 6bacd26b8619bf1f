//! Moves slots from one node to another: an export of each slot and all changes to it meanwhile, as one stream.
//!
//! These steps also give a slot a new replica (a *full sync*), and make a replica its owner (a *switchover*, which sends no entries).
//! They differ in what the NameNode commits.
//!
//! A target that has restarted may still have an earlier copy of a slot. If the source has a backlog of the changes since, it sends only
//! those (a *partial sync*). Otherwise it has the copy removed, and sends all entries.
//!
//! A connection carries one batch at a time and is reused for the next.
//!
//! | frame | from | meaning |
//! |---|---|---|
//! | `SCRIPT script` | source | a script that clients may name by its SHA1 |
//! | `LEARN attempt kind room evictable (epoch:slots sizes)...` | source | an export of these slots begins |
//! | `LEARNING (slot term sequence)...` or `REFUSED cause reason` | target | the target is ready for the import and has these copies from its disk, or refuses it |
//! | `DATA (slot effects)...` | source | what the slots hold and what has changed, in order; a slot without keys has none |
//! | `MARK number` | source | asks the target to confirm everything up to here |
//! | `MARKED number` | target | everything before that mark is applied |
//! | `WATCHED slot watchers` | source | the keys of the slot that transactions watch; it precedes FIN |
//! | `FIN slot keys sequence digest` | source | the slot is complete and frozen |
//! | `READY attempt id inc digest` or `REFUSED cause reason` | target | every slot of the batch agrees with its FIN, or one does not |
//! | `CANCEL` | source | forget the batch |
//!
//! A source sends each script to each target once, before LEARN. A target refuses a slot that it owns, knows at a higher epoch, or
//! receives under a later attempt. REFUSED may come at any time, and the target then ignores the rest of the batch. A connection that
//! closes before READY cancels the batch. After READY, the imported slots wait for a configuration.
//!
//! The source freezes its slots only when little is left that the target has not marked. A switchover has no DATA, and its FINs follow
//! the last acknowledgement of the replication stream.

mod backpressure;
mod error;
mod export;
mod frames;
mod freeze_permit;
mod reservation;
pub(crate) mod source;
pub(crate) mod target;

pub(crate) use self::error::ImportError;

#[cfg(test)]
mod tests;
