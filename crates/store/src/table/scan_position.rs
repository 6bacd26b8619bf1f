//! The order in which SCAN and an export visit the entries of a slot.
//!
//! The scan position of an entry depends only on its hash, which is equal on all nodes of a cluster: the bits that
//! select its home bucket, the lowest one first. In a table of any size, the entries of one range of positions have
//! neighbouring home buckets, so a position stays valid when the table is resized.

/// Number of bits of a scan position.
pub(crate) const POSITION_BITS: u32 = 39;
/// Number of scan positions.
pub(crate) const SCAN_POSITIONS: u64 = 1 << POSITION_BITS;
/// Number of home buckets in one step of a scan.
pub(crate) const BLOCK_BUCKETS: usize = 16;

/// Returns the scan position for a hash.
#[inline]
pub(crate) fn position_of(hash: u64) -> u64 {
    (hash >> BLOCK_BUCKETS.ilog2()).reverse_bits() >> (u64::BITS - POSITION_BITS)
}
