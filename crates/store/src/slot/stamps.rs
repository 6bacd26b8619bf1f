//! Write stamps, by which a read on several nodes finds out that it has seen one moment (R37).
//!
//! The keyspace has a counter, the *tick*. Each change of a key stamps its slot with the current tick. A reader that has learned the tick
//! `T` before its read began knows that a key with a stamp below `T` has had the same value ever since.
//!
//! A slot keeps the stamp of the key that was written last, and one stamp for all its other keys. So one hot key does not count as a change
//! of its neighbours.
//!
//! Threads: only the thread that has a slot's entries writes its stamps. A reader looks at them after its read, also without the lock.
//! The lock has then ordered all earlier writes before it, and later writes only raise the stamps.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};

use annulet_ring::Slot;
use twox_hash::XxHash3_64;

use crate::primitives::cpu_cache::prefetch_value;

/// This many low bits of [`SlotStamps::latest`] are taken from the hash of a key. The other bits last for decades of ticks.
const TAG_BITS: u32 = 12;
const TAG_MASK: u64 = (1 << TAG_BITS) - 1;

/// The tick of a keyspace, and the stamps of its slots.
#[derive(Debug)]
pub struct WriteStamps {
    /// Stays 0 until a read needs the stamps. Until then, writes skip them.
    tick: Tick,
    slots: Box<[SlotStamps]>,
}

/// Has its cache lines to itself, because it changes often.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Tick(AtomicU64);

#[derive(Debug, Default)]
#[repr(align(16))]
struct SlotStamps {
    /// The stamp of the latest change, and the tag of its key.
    latest: AtomicU64,
    /// No key with another tag has a higher stamp than this.
    others: AtomicU64,
}

impl Default for WriteStamps {
    fn default() -> Self {
        Self { tick: Tick::default(), slots: Slot::all().map(|_| SlotStamps::default()).collect() }
    }
}

fn tag(key: &[u8]) -> u64 {
    XxHash3_64::oneshot(key) & TAG_MASK
}

impl WriteStamps {
    /// Raises the tick and returns it. All changes so far have a lower stamp.
    pub fn advance(&self) -> u64 {
        self.tick.0.fetch_add(1, SeqCst) + 1
    }

    /// Returns the tick, which is 0 until the first call of [`advance`](Self::advance).
    #[inline]
    pub fn tick(&self) -> u64 {
        self.tick.0.load(SeqCst)
    }

    /// Prefetches the stamps of some slots, unless no read has needed any stamps yet.
    #[inline]
    pub fn prefetch(&self, slots: impl Iterator<Item = Slot>) {
        if self.tick() != 0 {
            slots.for_each(|slot| prefetch_value(&self.slots[slot.index()]));
        }
    }

    /// Returns whether a key may have changed since the tick reached `since`. Without a key, that concerns any key of the slot.
    #[inline]
    pub fn has_changed(&self, since: u64, slot: Slot, key: Option<&[u8]>) -> bool {
        let stamps = &self.slots[slot.index()];
        let latest = stamps.latest.load(Acquire);
        latest >> TAG_BITS >= since
            && key.is_none_or(|key| {
                latest & TAG_MASK == tag(key) || stamps.others.load(Relaxed) >= since
            })
    }

    /// Stamps one key of a slot, or all its keys. The caller has the slot's entries.
    pub(crate) fn stamp(&self, slot: Slot, key: Option<&[u8]>) {
        let stamps = &self.slots[slot.index()];
        let tick = self.tick();
        let before = stamps.latest.load(Relaxed);
        let tag = key.map(tag);
        match tag {
            None => stamps.others.store(tick, Relaxed),
            Some(tag) if tag != before & TAG_MASK => {
                stamps.others.store(before >> TAG_BITS, Relaxed)
            }
            Some(_) => {}
        }
        // A reader that sees the new tag also sees the stamp that the former key has left in `others`.
        stamps.latest.store(tick << TAG_BITS | tag.unwrap_or(0), Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_is_no_change_of_its_neighbours() {
        let stamps = WriteStamps::default();
        let changed =
            |since, key: &str| stamps.has_changed(since, Slot::FIRST, Some(key.as_bytes()));
        let before = stamps.advance();
        stamps.stamp(Slot::FIRST, Some(b"cold"));
        let since = stamps.advance();
        assert!(changed(before, "cold") && !changed(since, "cold"));
        stamps.stamp(Slot::FIRST, Some(b"hot"));
        stamps.stamp(Slot::FIRST, Some(b"hot"));
        assert!(changed(since, "hot") && !changed(since, "cold") && changed(before, "cold"));
        stamps.stamp(Slot::FIRST, Some(b"other"));
        assert!(changed(since, "hot"));
        let since = stamps.advance();
        stamps.stamp(Slot::FIRST, None);
        assert!(changed(since, "cold"));
    }
}
