//! The slots in which the unsharded databases lie.

use crate::{SLOT_COUNT, Slot};

/// How many logical databases of each kind there are. `SELECT` takes `0..DATABASES`.
pub const DATABASES: u8 = 16;

/// The slots of the unsharded databases, by number, out of 16384. They were found by a search, so that the planner
/// gives neighbouring numbers to different nodes in a new cluster; a test in `store/src/primitives/db.rs` checks that.
const UNSHARDED_SLOTS: [u16; DATABASES as usize] = [
    512, 13728, 8160, 11936, 1952, 15904, 7008, 11680, 1632, 15200, 4640, 10272, 5344, 13984, 3232,
    8992,
];

impl Slot {
    /// Returns the slot of the unsharded database with this number, if there is one.
    #[inline]
    pub fn of_database(number: u8) -> Option<Self> {
        // Above 1 only in simulations with fewer slots.
        const SCALE: u16 = (16384 / SLOT_COUNT) as u16;
        Self::new(UNSHARDED_SLOTS.get(usize::from(number))? / SCALE)
    }
}
