//! Commands on HyperLogLogs: strings of at most 12 KiB that estimate how many different elements were added, with an error of
//! about 0.8 %. Their bytes are those of Redis, so that they can be copied from one to the other.

mod dense;
mod estimate;
mod hash;
pub(crate) mod pfadd;
pub(crate) mod pfcount;
pub(crate) mod pfmerge;
mod sketch;
mod sparse;

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[&pfadd::SPEC, &pfcount::SPEC, &pfmerge::SPEC];
