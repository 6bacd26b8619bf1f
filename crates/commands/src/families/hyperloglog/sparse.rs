//! The sparse encoding: runs of registers with the same value, of one or two bytes each.
//!
//! | bytes | run |
//! |---|---|
//! | `00llllll` | 1 to 64 zeros |
//! | `01llllll llllllll` | 1 to 16384 zeros |
//! | `1vvvvvll` | 1 to 4 times a value from 1 to 32 |
//!
//! Lengths and values are stored less one.

use super::sketch::HEADER_BYTES;

/// A HyperLogLog that would be longer becomes dense, in bytes: `hll-sparse-max-bytes` of Redis.
const SPARSE_BYTES_MAX: usize = 3000;
/// The largest value that a run can have.
const VALUE_MAX: u8 = 32;
const SHORT_ZEROS_MAX: usize = 64;
const VALUES_MAX: usize = 4;
/// After a change, that many runs from the one before it on are merged with their neighbours if they can be.
const MERGED_RUNS: usize = 5;

/// Several registers, one after the other, that have the same value.
#[derive(Clone, Copy)]
pub(super) struct RegisterRun {
    pub(super) value: u8,
    pub(super) length: usize,
    /// Length of its encoding.
    bytes: usize,
}

impl RegisterRun {
    /// Reads the run that begins at this byte.
    fn read(sketch: &[u8], at: usize) -> Option<Self> {
        let first = *sketch.get(at)?;
        let low = usize::from(first & 0x3f);
        Some(match first >> 6 {
            0 => Self { value: 0, length: low + 1, bytes: 1 },
            1 => {
                let length = (low << 8 | usize::from(*sketch.get(at + 1)?)) + 1;
                Self { value: 0, length, bytes: 2 }
            }
            _ => Self { value: (first >> 2 & 0x1f) + 1, length: low % VALUES_MAX + 1, bytes: 1 },
        })
    }

    /// Appends the encoding of a run. One without registers is left out.
    fn write(value: u8, length: usize, to: &mut Vec<u8>) {
        let Some(stored) = length.checked_sub(1) else { return };
        match value {
            0 if length <= SHORT_ZEROS_MAX => to.push(stored as u8),
            0 => to.extend([0x40 | (stored >> 8) as u8, stored as u8]),
            _ => to.push(0x80 | (value - 1) << 2 | stored as u8),
        }
    }
}

/// Returns all runs of a sparse HyperLogLog, as far as they can be read.
pub(super) fn runs(sketch: &[u8]) -> impl Iterator<Item = RegisterRun> {
    let mut at = HEADER_BYTES;
    std::iter::from_fn(move || {
        let run = RegisterRun::read(sketch, at)?;
        at += run.bytes;
        Some(run)
    })
}

/// The result of raising a register to a value.
#[derive(PartialEq, Eq)]
pub(super) enum SparseUpdate {
    /// Nothing has changed: the register had this value or a higher one.
    No,
    Yes,
    /// Nothing has changed: the sparse encoding cannot hold the value, or would be too long.
    NeedsDense,
}

/// Raises a register to at least this value. Returns `None` if the runs end before it.
pub(super) fn raise(sketch: &mut Vec<u8>, register: usize, value: u8) -> Option<SparseUpdate> {
    if value > VALUE_MAX {
        return Some(SparseUpdate::NeedsDense);
    }
    let mut at = HEADER_BYTES;
    let mut first = 0;
    let mut before = HEADER_BYTES;
    let run = loop {
        let run = RegisterRun::read(sketch, at)?;
        if register < first + run.length {
            break run;
        }
        (before, at, first) = (at, at + run.bytes, first + run.length);
    };
    if run.value >= value {
        return Some(SparseUpdate::No);
    }
    let mut parts = Vec::with_capacity(5);
    RegisterRun::write(run.value, register - first, &mut parts);
    RegisterRun::write(value, 1, &mut parts);
    RegisterRun::write(run.value, first + run.length - 1 - register, &mut parts);
    if parts.len() > run.bytes && sketch.len() + parts.len() - run.bytes > SPARSE_BYTES_MAX {
        return Some(SparseUpdate::NeedsDense);
    }
    sketch.splice(at..at + run.bytes, parts);
    merge(sketch, before);
    Some(SparseUpdate::Yes)
}

/// Merges runs that have the same value, if one run can hold them.
fn merge(sketch: &mut Vec<u8>, mut at: usize) {
    for _ in 0..MERGED_RUNS {
        let Some(run) = RegisterRun::read(sketch, at) else { return };
        match RegisterRun::read(sketch, at + run.bytes) {
            Some(next)
                if run.value > 0
                    && next.value == run.value
                    && run.length + next.length <= VALUES_MAX =>
            {
                let mut merged = Vec::with_capacity(1);
                RegisterRun::write(run.value, run.length + next.length, &mut merged);
                sketch.splice(at..at + 2, merged);
            }
            _ => at += run.bytes,
        }
    }
}
