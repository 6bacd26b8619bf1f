//! The cursor of a scan, and its number in requests and replies.

use annulet_ring::Slot;
use annulet_store::{Db, ScanStep};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// The bits of a client's cursor that tell the [order](order_of) of the scan. Scans stop only between blocks of positions, so these
/// bits are free.
const ORDER_BITS: u64 = 2 * Db::GENERATIONS as u64 - 1;

/// Returns a number that changes whenever keys of a database get other slots.
fn order_of(db: Db) -> u64 {
    u64::from(db.generation()) << 1 | u64::from(db.is_unsharded())
}

/// The position of a scan: a slot, and a position in it that the store defines.
///
/// As a number it is below 2^53, which clients that keep numbers as doubles can hold. 0 is the start, and the end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ScanCursor {
    slot: Slot,
    pub(super) position: u64,
}

impl ScanCursor {
    /// The first slot's beginning.
    pub const START: Self = Self { slot: Slot::FIRST, position: 0 };

    /// Returns the slot.
    pub fn slot(self) -> Slot {
        self.slot
    }

    /// Returns the beginning of a slot.
    pub fn at(slot: Slot) -> Self {
        Self { slot, position: 0 }
    }

    /// Returns a position in the same slot.
    pub(super) fn with_position(self, position: u64) -> Self {
        debug_assert!(position > 0 && position >> ScanStep::POSITION_BITS == 0);
        Self { slot: self.slot, position }
    }

    /// Returns where to continue when there is nothing more in this slot. `None` after the last slot.
    pub fn next_slot(self) -> Option<Self> {
        Slot::new(self.slot.get() + 1).map(Self::at)
    }

    /// Returns the cursor that a client of `db` gets for this position.
    pub(super) fn for_client(self, db: Db) -> Self {
        Self { position: self.position | order_of(db), ..self }
    }

    /// Returns where a scan of `db` continues with the cursor that a client has sent. A scan that began before a switch of the
    /// database begins again, because the keys have another order now.
    pub fn resume_in(self, db: Db) -> Self {
        match self.position & ORDER_BITS == order_of(db) {
            true => Self { position: self.position & !ORDER_BITS, ..self },
            false => db.slot().map_or(Self::START, Self::at),
        }
    }

    /// Returns the number that stands for the cursor in replies.
    pub fn encode(self) -> u64 {
        u64::from(self.slot.get()) << ScanStep::POSITION_BITS | self.position
    }

    /// Returns the cursor of a number; `None` for one that no scan has returned.
    pub fn decode(number: u64) -> Option<Self> {
        let slot = u16::try_from(number >> ScanStep::POSITION_BITS).ok().and_then(Slot::new)?;
        Some(Self { slot, position: number & ((1 << ScanStep::POSITION_BITS) - 1) })
    }
}

impl Serialize for ScanCursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.encode().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ScanCursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let cursor = Self::decode(u64::deserialize(deserializer)?);
        cursor.ok_or_else(|| de::Error::custom("the cursor names no slot"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_a_number_that_a_double_holds() {
        const POSITION_MAX: u64 = (1 << ScanStep::POSITION_BITS) - 1;
        assert_eq!(ScanCursor::START.encode(), 0);
        let last = ScanCursor { slot: Slot::LAST, position: POSITION_MAX };
        assert_eq!(last.encode(), (1 << 53) - 1);
        for slot in [0, 1, 8191, 16383] {
            for position in [0, 1, 12345, POSITION_MAX] {
                let cursor = ScanCursor { slot: Slot::new(slot).unwrap(), position };
                assert_eq!(ScanCursor::decode(cursor.encode()), Some(cursor));
            }
        }
        assert_eq!(ScanCursor::decode(1 << 53), None);
        assert_eq!(ScanCursor::decode(u64::MAX), None);
    }

    #[test]
    fn a_scan_goes_through_a_slot_and_then_to_the_next() {
        let cursor = ScanCursor::START;
        let within = cursor.with_position(3);
        assert!(cursor < within && within.slot() == cursor.slot());
        assert_eq!(within.next_slot(), Some(ScanCursor::at(Slot::new(1).unwrap())));
        assert_eq!(ScanCursor::at(Slot::LAST).next_slot(), None);
    }
}
