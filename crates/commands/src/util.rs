//! Formats and algorithms that have to match Redis's: floats, glob patterns, DUMP payloads, random samples.
//!
//! They are functions of their arguments, know no command or context, and may run on any thread. Their input comes from clients,
//! so malformed input is an error and never a panic.

pub(crate) mod c_string;
pub(crate) mod double;
pub(crate) mod glob;
pub(crate) mod listpack_scores;
pub(crate) mod long_double;
pub(crate) mod random;
pub(crate) mod rdb;
pub(crate) mod sorted_set_builder;
