//! A value for each slot, in parts that copies share.

use crate::{SLOT_COUNT, Slot};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

/// Slots of one part. Changing one slot copies this many values; copying the map counts one reference for each part.
const PART_SLOTS: usize = 64;

/// A value for each slot. Copying is cheap: the copy shares the values until one of the two changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SlotMap<T> {
    parts: Box<[Arc<[T]>]>,
}

impl<T: Clone> SlotMap<T> {
    /// Creates a map with the same value for every slot.
    pub fn filled(value: T) -> SlotMap<T> {
        let part: Arc<[T]> = vec![value; PART_SLOTS].into();
        SlotMap { parts: vec![part; SLOT_COUNT / PART_SLOTS].into() }
    }

    /// Returns the values in the order of slots.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.parts.iter().flat_map(|part| part.iter())
    }

    /// Returns the values in the order of slots, mutably. Copies all parts that other maps share.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.parts.iter_mut().flat_map(|part| Arc::make_mut(part).iter_mut())
    }
}

impl<T: Clone + Default> Default for SlotMap<T> {
    fn default() -> SlotMap<T> {
        SlotMap::filled(T::default())
    }
}

impl<T> Index<Slot> for SlotMap<T> {
    type Output = T;

    fn index(&self, slot: Slot) -> &T {
        &self.parts[slot.index() / PART_SLOTS][slot.index() % PART_SLOTS]
    }
}

impl<T: Clone> IndexMut<Slot> for SlotMap<T> {
    fn index_mut(&mut self, slot: Slot) -> &mut T {
        &mut Arc::make_mut(&mut self.parts[slot.index() / PART_SLOTS])[slot.index() % PART_SLOTS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_that_changes_leaves_the_others_and_the_copies_alone() {
        let before = SlotMap::filled(0_u32);
        let mut map = before.clone();
        for (number, slot) in Slot::all().enumerate().step_by(7) {
            map[slot] = number as u32 + 1;
        }
        for (number, slot) in Slot::all().enumerate() {
            let expected = if number % 7 == 0 { number as u32 + 1 } else { 0 };
            assert_eq!((map[slot], before[slot]), (expected, 0));
        }
        assert_eq!(map.iter().count(), SLOT_COUNT);
    }

    #[test]
    fn what_does_not_change_is_in_common() {
        let before = SlotMap::filled(0_u32);
        let mut map = before.clone();
        map[Slot::FIRST] = 1;
        let in_common = map.parts.iter().zip(&before.parts).filter(|(a, b)| Arc::ptr_eq(a, b));
        assert_eq!(in_common.count(), SLOT_COUNT / PART_SLOTS - 1);
    }

    #[test]
    fn every_value_can_be_changed_by_slot() {
        let mut map = SlotMap::filled(0);
        map.iter_mut().enumerate().for_each(|(number, value)| *value = number);
        assert!(Slot::all().all(|slot| map[slot] == slot.index()));
    }
}
