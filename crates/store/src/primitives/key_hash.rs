//! The hash of a key: seeded, with the slot number in the bits by which DashMap chooses a shard.

use std::hash::{BuildHasher, Hasher};

use annulet_ring::{SLOT_COUNT, Slot};
use foldhash::SharedSeed;
use foldhash::quality::FoldHasher;

use crate::primitives::Db;

/// DashMap leaves the top 7 bits to hashbrown's tags and selects the shard by the bits below them.
const TAG_BITS: u32 = 7;
const SLOT_SHIFT: u32 = u64::BITS - TAG_BITS - SLOT_COUNT.ilog2();
const SLOT_MASK: u64 = (SLOT_COUNT as u64 - 1) << SLOT_SHIFT;

/// Hashes keys so that the shard is the slot. The other bits depend on the cluster's secret seed, so that clients
/// cannot choose keys that collide.
#[derive(Clone)]
pub(crate) struct KeyHasher {
    seed: u64,
    shared: SharedSeed,
}

impl KeyHasher {
    pub(crate) fn new(seed: u64) -> KeyHasher {
        // Both halves of foldhash's state must depend on the seed: with a constant in one of them, collisions are easy
        // to find.
        KeyHasher { seed, shared: SharedSeed::from_u64(seed.rotate_left(32)) }
    }

    /// Returns the hash of `key` in `db`. `slot` must be the slot of `key`.
    #[inline]
    pub(crate) fn of(&self, slot: Slot, db: Db, key: &[u8]) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.seed, &self.shared);
        hasher.write_u8(db.code());
        hasher.write(key);
        (hasher.finish() & !SLOT_MASK) | (u64::from(slot.get()) << SLOT_SHIFT)
    }
}

/// Used by DashMap's own methods, which hash an `Entry` without knowing the slot.
impl BuildHasher for KeyHasher {
    type Hasher = EntryHasher;

    fn build_hasher(&self) -> EntryHasher {
        EntryHasher { hash: self.clone(), db: Db::default(), finished: 0 }
    }
}

/// Hashes an `Entry`: expects one `write_u8` with the database, then one `write` with the key.
pub(crate) struct EntryHasher {
    hash: KeyHasher,
    db: Db,
    finished: u64,
}

impl Hasher for EntryHasher {
    fn write_u8(&mut self, db: u8) {
        self.db = Db::of_code(db).unwrap_or_default();
    }

    fn write(&mut self, key: &[u8]) {
        self.finished = self.hash.of(self.db.slot_of(key), self.db, key);
    }

    fn finish(&self) -> u64 {
        self.finished
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_and_the_database_change_every_bit_but_the_slots() {
        let slot = Slot::of_key(b"key");
        let key = b"key".as_slice();
        let one = KeyHasher::new(1);
        let base = one.of(slot, Db::default(), key);
        let other_seed = KeyHasher::new(2).of(slot, Db::default(), key);
        let other_db = one.of(slot, Db::new(1).unwrap(), key);
        for other in [other_seed, other_db] {
            assert_eq!(base & SLOT_MASK, other & SLOT_MASK);
            assert!((base ^ other).count_ones() > 10, "{base:x} {other:x}");
        }
    }
}
