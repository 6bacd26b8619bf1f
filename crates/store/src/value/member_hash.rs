//! The hash of a member of a set, or of a field of a hash.

use std::hash::Hasher;
use std::sync::OnceLock;

use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;

const DEFAULT_SEED: u64 = 0x616e_6e75_6c65_7421;

struct HashSeed {
    seed: u64,
    shared: SharedSeed,
}

static SEED: OnceLock<HashSeed> = OnceLock::new();

fn seeded(seed: u64) -> HashSeed {
    // Both halves of foldhash's state must depend on the seed: with a constant in one of them, collisions are easy to
    // find.
    HashSeed { seed, shared: SharedSeed::from_u64(seed.rotate_left(32)) }
}

/// Sets the seed for hashing members and fields in this process. Returns false when a seed is already in use.
///
/// All nodes of a cluster need the same seed, because SSCAN and HSCAN positions depend on the hash. It must be secret:
/// clients that know it can choose colliding members. Call this before the first large set or hash is made; without a
/// call the seed is a constant.
pub fn set_member_seed(seed: u64) -> bool {
    SEED.set(seeded(seed)).is_ok()
}

/// Returns the hash of a member or field.
#[inline]
pub(in crate::value) fn member_hash(member: &[u8]) -> u64 {
    let seed = SEED.get_or_init(|| seeded(DEFAULT_SEED));
    let mut hasher = FoldHasher::with_seed(seed.seed, &seed.shared);
    hasher.write(member);
    hasher.finish()
}
