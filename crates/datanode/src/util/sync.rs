//! The atomics and the mutex of the code that loom checks.
//!
//! Such a file takes these types from `super::sync`, and imports nothing else that threads share. `tests/interleavings.rs` compiles the
//! same file once more, with loom's types under that name. So the check needs no build of its own, and costs the product nothing.

pub(crate) use std::sync::atomic::AtomicU64;

pub(crate) use parking_lot::{Mutex, MutexGuard};
