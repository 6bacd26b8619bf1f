//! The lowest layer: time, databases, hashing, access statistics, allocation sizes and varints.
//!
//! Nothing here knows entries or slots' contents, takes a lock or reads a clock. All types are plain values except
//! [`EvictionScorer`](eviction_scorer::EvictionScorer), which all threads share through relaxed atomics: it only guides eviction.
//!
//! Invariant: the hash of a key and every encoding are equal on all nodes of a cluster.

pub(crate) mod access_stats;
mod cold_box;
pub(crate) mod cpu_cache;
pub(crate) mod db;
pub(crate) mod eviction_scorer;
pub mod heap;
pub(crate) mod key_hash;
mod placement;
mod time;
pub mod varint;

pub use cold_box::ColdBox;
pub use db::{AtomicDb, DATABASES, Db, DbKind};
pub use placement::{Placement, Relocation, SwitchRestriction};
pub use time::UnixMillis;

/// Returns the positions of the bits that are set, in ascending order.
#[inline]
pub(crate) fn bits(mut word: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let bit = (word != 0).then(|| word.trailing_zeros() as usize)?;
        word &= word - 1;
        Some(bit)
    })
}
