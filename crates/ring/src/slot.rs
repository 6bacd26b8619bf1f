//! Slots, into which keys are hashed, and the hash function.

use serde::{Deserialize, Serialize};
use std::fmt;

/// The number of slots, as the Redis Cluster specification defines it; fewer for simulations that would take too long.
pub const SLOT_COUNT: usize = if cfg!(annulet_few_slots) { 256 } else { 16384 };

/// A slot number, always below [`SLOT_COUNT`]; the unit of locking, ownership and migration.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "u16", try_from = "u16")]
pub struct Slot(u16);

impl Slot {
    /// The lowest slot.
    pub const FIRST: Slot = Slot(0);
    /// The highest slot.
    pub const LAST: Slot = Slot(SLOT_COUNT as u16 - 1);

    /// Creates a slot from its number, or returns `None` when there is no such slot.
    pub const fn new(number: u16) -> Option<Slot> {
        if (number as usize) < SLOT_COUNT { Some(Slot(number)) } else { None }
    }

    /// Returns the number of the slot.
    pub const fn get(self) -> u16 {
        self.0
    }

    /// Returns the number of the slot as an index into a table of [`SLOT_COUNT`] entries.
    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// Returns the slot of a key: CRC16 of the key, or of its hash tag when it has one.
    #[inline]
    pub fn of_key(key: &[u8]) -> Slot {
        let tag = if may_have_brace(key) { hash_tag(key) } else { None };
        Slot::wrapping(crc16(tag.unwrap_or(key)) as usize)
    }

    /// Returns all slots in ascending order.
    pub fn all() -> impl Iterator<Item = Slot> {
        (0..SLOT_COUNT as u16).map(Slot)
    }

    /// Returns the slot at `position` on the circle of slots, where 0 follows 16383.
    pub(crate) const fn wrapping(position: usize) -> Slot {
        Slot((position % SLOT_COUNT) as u16)
    }
}

/// Returns whether a key has a hash tag.
#[inline]
pub fn has_hash_tag(key: &[u8]) -> bool {
    may_have_brace(key) && hash_tag(key).is_some()
}

/// Returns false only if the key has no `{`. Tests eight bytes at a time.
#[inline]
fn may_have_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::MAX / 0xff;
    let has_brace = |bytes: &[u8; 8]| {
        // A brace becomes a zero byte, and only those borrow in the subtraction.
        let word = u64::from_le_bytes(*bytes) ^ (ONES * u64::from(b'{'));
        word.wrapping_sub(ONES) & !word & (ONES << 7) != 0
    };
    key.last_chunk().is_none_or(has_brace) || key.as_chunks().0.iter().any(has_brace)
}

/// Returns the hash tag of a key: the bytes between the first `{` and the first `}` after it, unless there are none.
fn hash_tag(key: &[u8]) -> Option<&[u8]> {
    let open = key.iter().position(|&byte| byte == b'{')?;
    let rest = &key[open + 1..];
    let length = rest.iter().position(|&byte| byte == b'}')?;
    (length > 0).then(|| &rest[..length])
}

/// Returns the CRC16 in its XMODEM form: polynomial 0x1021, start value 0, no reflection.
///
/// It takes eight bytes at a time: the remainder of a sum is the sum of the remainders, so that there is a table for
/// each of the eight positions.
#[inline]
fn crc16(bytes: &[u8]) -> u16 {
    let (eights, rest) = bytes.as_chunks::<8>();
    let crc = eights.iter().fold(0, |crc, &[a, b, c, d, e, f, g, h]| {
        let [high, low] = u16::to_be_bytes(crc);
        let bytes = [h, g, f, e, d, c, b ^ low, a ^ high].into_iter();
        bytes.zip(&CRC16_TABLES).fold(0, |crc, (byte, table)| crc ^ table[usize::from(byte)])
    });
    rest.iter()
        .fold(crc, |crc, &byte| (crc << 8) ^ CRC16_TABLES[0][((crc >> 8) as u8 ^ byte) as usize])
}

/// `CRC16_TABLES[n][byte]`: the remainder of the byte with `n` zero bytes behind it.
static CRC16_TABLES: [[u16; 256]; 8] = crc16_tables();

const fn crc16_tables() -> [[u16; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut shift = 0;
        while shift < 64 {
            crc = if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
            shift += 1;
            if shift % 8 == 0 {
                tables[shift / 8 - 1][byte] = crc;
            }
        }
        byte += 1;
    }
    tables
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Slot> for u16 {
    fn from(slot: Slot) -> u16 {
        slot.0
    }
}

impl TryFrom<u16> for Slot {
    type Error = InvalidSlot;

    fn try_from(number: u16) -> Result<Slot, InvalidSlot> {
        Slot::new(number).ok_or(InvalidSlot(number))
    }
}

/// The error for a number that is not below 16384.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("slot {} is out of range; slots are 0 to {}", .0, Slot::LAST)]
pub struct InvalidSlot(pub u16);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_crc16_xmodem() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        assert_eq!(crc16(b""), 0);
        let bitwise = |bytes: &[u8]| {
            bytes.iter().fold(0_u16, |crc, &byte| {
                (0..8).fold(crc ^ (u16::from(byte) << 8), |crc, _| {
                    (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 }
                })
            })
        };
        let bytes: Vec<u8> = (0..300_u32).map(|n| (n * 167) as u8).collect();
        for length in 0..bytes.len() {
            assert_eq!(crc16(&bytes[..length]), bitwise(&bytes[..length]), "{length} bytes");
        }
    }

    #[test]
    fn keys_land_where_redis_puts_them() {
        assert_eq!(Slot::of_key(b"foo").get(), 12182);
        assert_eq!(Slot::of_key(b"").get(), 0);
    }

    #[test]
    fn a_hash_tag_alone_decides_the_slot() {
        assert_eq!(Slot::of_key(b"{user1000}.following"), Slot::of_key(b"user1000"));
        assert_eq!(Slot::of_key(b"foo{bar}{zap}"), Slot::of_key(b"bar"));
        assert_eq!(Slot::of_key(b"foo{{bar}}zap"), Slot::of_key(b"{bar"));
    }

    #[test]
    fn a_hash_tag_is_found_at_every_position() {
        for (before, after) in (0..20).flat_map(|before| (0..20).map(move |after| (before, after)))
        {
            let key = [&vec![0xfb; before][..], b"{t}", &vec![b'z'; after]].concat();
            assert_eq!(Slot::of_key(&key), Slot::of_key(b"t"), "{before}, {after}");
        }
    }

    #[test]
    fn an_empty_or_open_hash_tag_is_no_hash_tag() {
        assert_eq!(Slot::of_key(b"foo{}{bar}").get(), 8363);
        assert_eq!(hash_tag(b"foo{bar"), None);
        assert_eq!(hash_tag(b"}foo{"), None);
    }

    #[test]
    fn a_slot_is_below_16384() {
        assert_eq!(Slot::new(16383), Some(Slot::LAST));
        assert_eq!(Slot::new(16384), None);
        assert_eq!(Slot::all().count(), SLOT_COUNT);
    }
}
