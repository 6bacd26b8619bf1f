//! Points in time.

/// Milliseconds since the Unix epoch. A time is copied unchanged to other nodes and to the disk (I11).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub u64);
