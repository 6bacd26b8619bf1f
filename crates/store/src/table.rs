//! The hash tables of one slot.
//!
//! A lookup goes from [`tables`] to the slot's only table, or through the [`directory`] to one of many small tables, and
//! returns the index of a [`bucket`]. This layer neither counts, expires nor logs; the layer `slot` does.
//!
//! Threads: the caller has exclusive access. Only [`TableAddress`](prefetch::TableAddress) is read without it.
//!
//! Invariants
//! - No insertion or removal rehashes more than one table of bounded size.
//! - A bucket index is valid until the slot's generation changes. A [`scan_position`] is valid for ever, on every node.

pub(crate) mod bucket;
pub(crate) mod detached;
pub(crate) mod directory;
pub(crate) mod prefetch;
pub(crate) mod scan_position;
pub(crate) mod tables;

pub use detached::DetachedEntries;
