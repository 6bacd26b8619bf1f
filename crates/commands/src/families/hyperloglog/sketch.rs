//! A HyperLogLog as a string: a header of 16 bytes, then the registers in one of two encodings.
//!
//! The header has the letters `HYLL`, the encoding (0 dense, 1 sparse), three unused bytes, and room for the last estimate. Its
//! highest bit says that the estimate is out of date. annulet always estimates anew, so PFCOUNT never writes.

use annulet_resp::Error;

use super::dense::{self, DENSE_BYTES};
use super::sparse::{self, SparseUpdate};

/// Number of registers.
pub(super) const REGISTERS: usize = 16384;
pub(super) const HEADER_BYTES: usize = 16;
/// Longest string that can be a HyperLogLog: a byte for each register.
const BYTES_MAX: usize = HEADER_BYTES + REGISTERS;
/// The byte with the bit that says that the estimate is out of date.
const OUTDATED: (usize, u8) = (HEADER_BYTES - 1, 0x80);

/// How the registers are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Encoding {
    Dense,
    Sparse,
}

/// Returns how a string stores its registers. It is an error if the string is no HyperLogLog.
pub(super) fn encoding(value: &[u8]) -> Result<Encoding, Error> {
    match value {
        [b'H', b'Y', b'L', b'L', 0, ..] if value.len() == DENSE_BYTES => Ok(Encoding::Dense),
        [b'H', b'Y', b'L', b'L', 1, ..] if (HEADER_BYTES..=BYTES_MAX).contains(&value.len()) => {
            Ok(Encoding::Sparse)
        }
        _ => {
            let text = "WRONGTYPE Key is not a valid HyperLogLog string value.";
            Err(Error::other(text))
        }
    }
}

/// Returns a HyperLogLog without elements.
pub(super) fn empty() -> Vec<u8> {
    let mut sketch = b"HYLL\x01".to_vec();
    sketch.resize(HEADER_BYTES, 0);
    // One run of zeros.
    sketch.extend([0x7f, 0xff]);
    sketch
}

/// Returns what has to change in the header when a register has; `None` if it is so already.
pub(super) fn outdated(sketch: &[u8]) -> Option<(usize, u8)> {
    let (at, bit) = OUTDATED;
    (sketch[at] & bit == 0).then(|| (at, sketch[at] | bit))
}

/// Raises a register to at least this value; the encoding may become dense. Returns whether it was lower.
pub(super) fn raise(sketch: &mut Vec<u8>, register: usize, value: u8) -> Result<bool, Error> {
    if encoding(sketch)? == Encoding::Sparse {
        match sparse::raise(sketch, register, value).ok_or_else(damaged)? {
            SparseUpdate::NeedsDense => make_dense(sketch)?,
            raised => return Ok(raised == SparseUpdate::Yes),
        }
    }
    let Some((at, bytes)) = dense::raised(sketch, register, value) else { return Ok(false) };
    sketch.iter_mut().skip(at).zip(bytes).for_each(|(old, new)| *old = new);
    Ok(true)
}

/// Changes the encoding to dense.
pub(super) fn make_dense(sketch: &mut Vec<u8>) -> Result<(), Error> {
    let mut registers = Registers::default();
    registers.merge(sketch)?;
    let mut dense = sketch[..HEADER_BYTES].to_vec();
    dense[4] = 0;
    dense.resize(DENSE_BYTES, 0);
    *sketch = dense;
    registers.raise_in(sketch)
}

/// For each value, the number of registers that have it.
pub(super) type RegisterCounts = [u32; 64];

/// Counts the values of the registers of a sparse HyperLogLog, without unpacking them.
pub(super) fn count_sparse(sketch: &[u8]) -> Result<RegisterCounts, Error> {
    let mut counts = [0; 64];
    sparse::runs(sketch).for_each(|run| counts[usize::from(run.value) % 64] += run.length as u32);
    (counts.iter().sum::<u32>() as usize == REGISTERS).then_some(counts).ok_or_else(damaged)
}

/// The values of all registers, a byte each.
pub(super) struct Registers(pub(super) Box<[u8; REGISTERS]>);

impl Default for Registers {
    fn default() -> Self {
        Self(Box::new([0; REGISTERS]))
    }
}

impl Registers {
    /// Raises each register to its value in another HyperLogLog.
    pub(super) fn merge(&mut self, sketch: &[u8]) -> Result<Encoding, Error> {
        let encoding = encoding(sketch)?;
        if encoding == Encoding::Dense {
            dense::merge(sketch, &mut self.0);
            return Ok(encoding);
        }
        let mut rest = &mut self.0[..];
        for run in sparse::runs(sketch) {
            let (these, others) = rest.split_at_mut_checked(run.length).ok_or_else(damaged)?;
            if run.value > 0 {
                these.iter_mut().for_each(|known| *known = run.value.max(*known));
            }
            rest = others;
        }
        match rest {
            [] => Ok(encoding),
            _ => Err(damaged()),
        }
    }

    /// Counts the values of the registers.
    pub(super) fn counts(&self) -> RegisterCounts {
        // Neighbours often have the same value. With separate counters they do not wait for each other's increments.
        let mut lanes = [[0; 64]; 8];
        for values in self.0.as_chunks::<8>().0 {
            lanes.iter_mut().zip(values).for_each(|(lane, it)| lane[usize::from(*it) % 64] += 1);
        }
        std::array::from_fn(|value| lanes.iter().map(|lane| lane[value]).sum())
    }

    /// Raises the registers of a HyperLogLog to these values.
    pub(super) fn raise_in(&self, sketch: &mut Vec<u8>) -> Result<(), Error> {
        // Most registers of a small sketch are zero, and are skipped in blocks.
        let blocks = (0..).step_by(16).zip(self.0.as_chunks::<16>().0);
        for (first, block) in blocks.filter(|(_, block)| **block != [0; 16]) {
            for (register, value) in (first..).zip(block).filter(|(_, value)| **value > 0) {
                raise(sketch, register, *value)?;
            }
        }
        Ok(())
    }
}

fn damaged() -> Error {
    Error::other("INVALIDOBJ Corrupted HLL object detected")
}

#[cfg(test)]
mod tests {
    use super::super::estimate::estimate;
    use super::super::hash::register_of;
    use super::*;

    fn sketch_of(elements: u32) -> Vec<u8> {
        let mut sketch = empty();
        for element in 0..elements {
            let (register, value) = register_of(format!("element {element}").as_bytes());
            raise(&mut sketch, register, value).unwrap();
        }
        sketch
    }

    #[test]
    fn the_estimate_is_within_a_few_percent_in_both_encodings() {
        for (elements, expected) in
            [(0, Encoding::Sparse), (500, Encoding::Sparse), (200_000, Encoding::Dense)]
        {
            let sketch = sketch_of(elements);
            let mut registers = Registers::default();
            assert!(registers.merge(&sketch).unwrap() == expected);
            let estimate = estimate(&registers.counts()) as f64;
            assert!((estimate - f64::from(elements)).abs() <= f64::from(elements) * 0.03);
        }
    }

    #[test]
    fn a_string_that_is_longer_than_any_hyperloglog_is_none() {
        let mut sketch = empty();
        sketch.resize(BYTES_MAX + 1, 0);
        assert!(encoding(&sketch).is_err());
    }

    #[test]
    fn damaged_bytes_are_an_error_or_another_estimate() {
        let whole = sketch_of(300);
        for at in 0..whole.len() {
            for byte in [0, 0x40, 0x7f, 0x80, 0xff] {
                let mut damaged = whole.clone();
                damaged[at] = byte;
                for mut sketch in [damaged, whole[..at].to_vec()] {
                    for (register, value) in [(0, 5), (8000, 33), (REGISTERS - 1, 7)] {
                        let _ = raise(&mut sketch, register, value);
                    }
                    let _ = Registers::default().merge(&sketch);
                }
            }
        }
    }
}
