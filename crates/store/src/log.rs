//! The change stream: writes as bytes, for migration targets and replicas.
//!
//! On the migration source a write becomes an [`Effect`] and waits in the slot's [`backlog`]. The target decodes and
//! applies it. Both compute a [`Digest`] of the stream. In a replicated slot the same effects form a [`ChangeRecord`].
//!
//! Threads: a backlog belongs to its slot. The budget of all backlogs is an atomic counter.
//!
//! Invariants
//! - Equal effects on equal entries give equal entries, at any time.
//! - A full backlog aborts the migration; it never refuses a write.

pub(crate) mod backlog;
mod change_record;
mod digest;
mod effect;
mod ledger_record;

pub use backlog::{LogLimits, LogOverflow};
pub use change_record::{ChangeRecord, ChangeSink};
pub use digest::Digest;
pub use effect::{CorruptEffects, Effect, EffectDecoder};

pub use ledger_record::{CommitAttempt, KeyLock, KeyLocks, LedgerRecord, TransactionId};
