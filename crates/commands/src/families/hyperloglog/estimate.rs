//! Estimates how many different elements were added, from the values of the registers.
//!
//! The method is that of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017), algorithm 6. It
//! needs no tables of corrections, and Redis has it, too.

use super::sketch::{REGISTERS, RegisterCounts};

/// The highest value of a register.
const VALUE_MAX: usize = 51;

/// Returns the estimate.
pub(super) fn estimate(counts: &RegisterCounts) -> u64 {
    let all = REGISTERS as f64;
    let share = |value: usize| f64::from(counts[value]) / all;
    let mut sum = all * highest_term(1.0 - share(VALUE_MAX));
    for count in counts[1..VALUE_MAX].iter().rev() {
        sum = (sum + f64::from(*count)) * 0.5;
    }
    sum += all * zero_term(share(0));
    (0.5 / std::f64::consts::LN_2 * all * all / sum).round() as u64
}

/// The part of registers that are still 0, of which this is the share.
fn zero_term(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let mut power = share;
    let mut factor = 1.0;
    let mut sum = share;
    loop {
        power *= power;
        let before = sum;
        sum += power * factor;
        factor *= 2.0;
        if sum == before {
            return sum;
        }
    }
}

/// The part of registers that have reached the highest value; `share` are the others.
fn highest_term(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }
    let mut root = share;
    let mut factor = 1.0;
    let mut sum = 1.0 - share;
    loop {
        root = root.sqrt();
        let before = sum;
        factor *= 0.5;
        sum -= (1.0 - root).powi(2) * factor;
        if sum == before {
            return sum / 3.0;
        }
    }
}
