//! The operations on one slot.
//!
//! A [`SlotGuard`] lends [`Entries`], which has all reads and writes. A write takes these steps:
//! 1. It removes the key if that has expired ([`expiry`]).
//! 2. It takes a sequence number and tells the slot's observers: WATCH and keyspace notifications ([`watch`]), a running
//!    [`export`] or [`dump`], [replication](replicate) and the [`undo`] log. Without observers this is one test.
//!    It also [stamps](stamps) its key.
//! 3. It changes the table and the counters ([`metadata`]).
//!
//! When the guard is dropped, it seals the change record, adds the change of memory to the node's total ([`shared`]), publishes the
//! numbers of keys ([`key_counters`]), unlocks, and then frees large values.
//! Migration targets and replicas write through [`import`], which skips steps 1 and 2.
//!
//! Threads: one thread at a time has the entries of a slot, under its lock or through a [`checkout`]. The time of its next
//! expiry scan and the address of its table are hints that any thread reads.
//!
//! Invariants
//! - The counters equal the sums over the entries.
//! - An expired entry is never returned.
//! - The target of an export that is up to date has the same entries.

mod access_report;
mod checkout;
mod compression;
mod database_copy;
mod defrag;
mod dump;
mod edit;
mod entries;
pub(crate) mod expiry;
mod export;
mod flush;
pub(crate) mod guard;
mod import;
pub(crate) mod key_counters;
mod ledger;
pub(crate) mod metadata;
mod partial_export;
mod replicate;
pub(crate) mod sampling;
mod scan;
pub(crate) mod shared;
mod snapshot;
mod spill;
mod stamps;
mod undo;
mod watch;
mod workspace;

pub use access_report::AccessSweep;
pub use checkout::OwnedEntries;
pub use database_copy::{DatabaseFlushed, KeySize, split_effects, translate_effects};
pub use defrag::{DefragCursor, DefragStep};
pub use dump::{DumpDecoder, DumpError, DumpedEntry};
pub use edit::{CollectionEditor, WrongType};
pub use entries::Entries;
pub use expiry::ExpiryProgress;
pub use export::ExportProgress;
pub use guard::SlotGuard;
pub use key_counters::{ServedCounts, SlotOwnership};
pub use sampling::{KeyEvent, KeySampler, KeyState, KeyUse, SAMPLED_KEY_BYTES_MAX};
pub use scan::{ScanRun, ScanStep};
pub use spill::{EffectInputs, SpilledEntries};
pub use stamps::WriteStamps;
pub use watch::{ChangeKind, KeyChange, WatchToken};
pub use workspace::Workspace;
