//! The dense encoding: 16384 registers of 6 bits each, the first in the lowest bits.

use super::sketch::{HEADER_BYTES, REGISTERS};

const BITS: usize = 6;
const REGISTER_MAX: u16 = (1 << BITS) - 1;
/// Length of the whole string.
pub(super) const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * BITS / 8;

/// Returns where a register begins: its byte, and its lowest bit there.
fn place(register: usize) -> (usize, usize) {
    let bit = register * BITS;
    (HEADER_BYTES + bit / 8, bit % 8)
}

/// Raises each of these registers to its value in a HyperLogLog.
pub(super) fn merge(sketch: &[u8], registers: &mut [u8; REGISTERS]) {
    // Four registers take three bytes.
    let (groups, _) = sketch[HEADER_BYTES..].as_chunks::<3>();
    let (known, _) = registers.as_chunks_mut::<4>();
    for (known, [low, middle, high]) in known.iter_mut().zip(groups) {
        let group = u32::from_le_bytes([*low, *middle, *high, 0]);
        for (register, known) in known.iter_mut().enumerate() {
            let value = group >> (register * BITS) & u32::from(REGISTER_MAX);
            *known = (value as u8).max(*known);
        }
    }
}

/// Raises a register to at least this value. Returns the bytes that change and where they are, or `None` if it is no lower.
pub(super) fn raised(sketch: &[u8], register: usize, value: u8) -> Option<(usize, [u8; 2])> {
    let (at, shift) = place(register);
    let both = pair(sketch, at);
    ((both >> shift & REGISTER_MAX) < value.into()).then(|| {
        let others = both & !(REGISTER_MAX << shift);
        (at, (others | u16::from(value) << shift).to_le_bytes())
    })
}

/// Returns two bytes. The last register needs one only; the second is 0 then.
fn pair(sketch: &[u8], at: usize) -> u16 {
    u16::from_le_bytes([sketch[at], sketch.get(at + 1).copied().unwrap_or_default()])
}
