//! The keyspace of one node, slot by slot. Synchronous, without I/O: time and seeds are arguments.
//!
//! - [`Keyspace`]: a concurrent map with 16384 shards, one per slot; [`Keyspace::lock`] returns a [`SlotGuard`].
//! - [`Entries`]: reads and writes of the entries of one locked slot.
//! - [`effect`]: the binary encoding of writes, for logs and for moving slots between nodes.
//!
//! Rules
//! - A guard is never held across an `await`, and several guards are taken in ascending slot order.
//! - Only this crate uses DashMap and `unsafe`. The modules with `unsafe` are `block` (an owned buffer behind a thin
//!   pointer), `bucket` (buckets by index), `guard` (data beside a slot's shard), `prefetch` and `heap` (the
//!   allocator).

mod access;
mod block;
mod bucket;
mod common;
mod copy;
mod db;
mod detached;
mod digest;
mod directory;
mod edit;
pub mod effect;
mod entries;
mod entry;
mod evict;
mod expiry;
mod guard;
mod hash;
pub mod heap;
mod heat;
mod keyspace;
mod learn;
mod ledger;
mod log;
mod pack;
mod prefetch;
mod snapshot;
mod tables;
mod tail;
mod threshold;
mod time;
pub mod value;
mod walk;
mod watch;

pub use copy::CopyProgress;
pub use db::{DATABASES, Db, DbKind};
pub use detached::Detached;
pub use digest::Digest;
pub use edit::{Editing, OtherType};
pub use effect::{CorruptEffects, Effect};
pub use entries::Entries;
pub use entry::{EntryRef, Value};
pub use evict::{EvictFirst, Evicted, EvictionRule, Evictor, Wanted};
pub use guard::SlotGuard;
pub use keyspace::Keyspace;
pub use log::{LogLimits, Overrun};
pub use prefetch::KeyHash;
pub use snapshot::Snapshot;
pub use time::{ClockShift, UnixMillis};
pub use walk::WalkStep;
pub use watch::{ChangeKind, KeyChange, Watcher};
