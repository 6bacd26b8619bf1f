//! The keyspace of one node, slot by slot. Synchronous, without I/O of its own: time and seeds are arguments.
//!
//! - [`Keyspace`]: a concurrent map with 16384 shards, one per slot; [`Keyspace::lock`] returns a [`SlotGuard`].
//! - [`Entries`]: reads and writes of the entries of one locked slot.
//! - [`Effect`]: the binary encoding of writes, for migrating and replicating slots.
//! - [`Compressor`]: compresses cold strings, which reads decompress.
//! - [`SpillArea`]: values on disk, in a [`ValueStore`] that the caller provides.
//!
//! Layers, each of which imports only from later ones: `keyspace`, `slot`, `log`, `table`, `entry`, `value`, `primitives`.
//!
//! Rules
//! - A guard is never held across an `await`, and several guards are taken in ascending slot order.
//! - Only this crate uses DashMap and `unsafe`: in `allocation` (an owned buffer behind a thin pointer), `bucket` (buckets
//!   by index), `guard` (data beside a slot's shard), `edit`, `row_page`, `prefetch`, `cpu_cache` and
//!   `heap` (the allocator).
//!
//! # Where to find things
//!
//! | subject | files |
//! |---|---|
//! | the layout of an entry | `entry.rs`; the collections are in `value/` |
//! | the slot of a key in each kind of database | `primitives/db.rs` |
//! | which key is evicted | `primitives/eviction_scorer.rs` compares two entries, and `keyspace/evict.rs` looks for them |
//! | when expired keys are removed | `slot/expiry.rs` |
//! | compression | `keyspace/compress.rs` selects the strings, and `entry/compressed.rs` stores them |
//! | spilled values | `entry/spilled.rs`, `slot/spill.rs` |
//! | change records for the replicas and the log | `slot/replicate.rs`, `log/change_record.rs` |
//! | WATCH, and the rollback of a script | `slot/watch.rs`, `slot/undo.rs` |
//! | the counts behind DBSIZE and INFO | `slot/key_counters.rs` |
//! | the dump of a slot for a backup | `slot/dump.rs` |

mod entry;
mod keyspace;
mod log;
mod primitives;
mod slot;
mod table;
pub mod value;

pub use entry::{CompressedString, CompressionState, EntryRef, EvictableKeys, Value};
pub use entry::{
    MemoryValueStore, SPILLED_VALUE_BYTES_MAX, SpillArea, SpilledValue, StoredValue,
    UnreadableValue, ValuePin, ValueStore,
};
pub use keyspace::{
    CompressionGoal, CompressionResult, Compressor, EvictionGoal, EvictionOrder, EvictionResult,
    EvictionRule, Evictor, KeyHash, Keyspace, ResidentKeys, looks_compressible,
};
pub use log::{
    ChangeRecord, ChangeSink, CorruptEffects, Digest, Effect, EffectDecoder, LogLimits, LogOverflow,
};
pub use log::{CommitAttempt, KeyLock, KeyLocks, LedgerRecord, TransactionId};
pub use primitives::cpu_cache::prefetch_value;
pub use primitives::{
    AtomicDb, ColdBox, DATABASES, Db, DbKind, Placement, Relocation, SwitchRestriction, UnixMillis,
    heap, varint,
};
pub use slot::{
    AccessSweep, ChangeKind, CollectionEditor, EffectInputs, Entries, ExpiryProgress,
    ExportProgress, KeyChange, OwnedEntries, ScanRun, ScanStep, ServedCounts, SlotGuard,
    SlotOwnership, SpilledEntries, WatchToken, Workspace, WriteStamps, WrongType,
};
pub use slot::{DatabaseFlushed, KeySize, split_effects, translate_effects};
pub use slot::{DefragCursor, DefragStep, DumpDecoder, DumpError, DumpedEntry};
pub use slot::{KeyEvent, KeySampler, KeyState, KeyUse, SAMPLED_KEY_BYTES_MAX};
pub use table::DetachedEntries;
