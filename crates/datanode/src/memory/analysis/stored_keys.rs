//! Draws a sample of the keys that a node owns, for the memory of each prefix. It does not count as an access to them.
//!
//! A slot gives keys in proportion to its memory, so a slot with a large key is not overlooked.

use std::ops::Range;

use annulet_cluster::analysis::{KeySample, Observation};
use annulet_net::{clock, task};
use annulet_ring::Slot;
use annulet_store::{Db, UnixMillis};
use smallvec::SmallVec;

use super::key_sample;
use crate::memory::Memory;

/// About this many keys are drawn.
const KEYS: f64 = 16_384.0;
/// A slot gives at least this many keys or none, because one step of a scan returns about as many.
const SLOT_KEYS_MIN: f64 = 32.0;
/// A key is large if it takes 1/128 of the memory of all keys.
const LARGE_KEY_SHARE: u64 = 128;
/// In a slot that may have a large key, this many times as many entries are searched for it.
const LARGE_KEY_SEARCH: f64 = 16.0;

/// A sample of a node's keys.
pub(super) struct StoredKeys {
    pub(super) samples: Vec<KeySample>,
    /// The memory of all keys that the sample stands for.
    pub(super) key_bytes: u64,
    /// The memory of the slots that were left out because a slow command had them.
    pub(super) busy_bytes: u64,
}

/// Draws the sample. Takes milliseconds, so no worker may call it.
pub(super) fn draw(memory: &Memory) -> StoredKeys {
    let mut busy_bytes = 0;
    let measure = |slot| {
        let Some(guard) = memory.slots.lock(slot) else {
            let stats = memory.slots.stats(slot);
            busy_bytes += if stats.serves { stats.bytes + stats.saved_bytes } else { 0 };
            return None;
        };
        let mut guard = Some(guard).filter(|it| it.companion().serves())?;
        let entries = guard.entries();
        let bytes = entries.entry_bytes() + entries.saved_bytes();
        let is_visible =
            |db: &Db| entries.len(*db) > 0 && memory.commands.databases.current(*db) == *db;
        let databases = || SmallVec::<Db, 8>::from_iter(Db::all().filter(is_visible));
        (bytes > 0).then(|| (slot, entries.total_len() as f64, bytes, databases()))
    };
    let slots = Vec::from_iter(
        Slot::all().filter(|it| !memory.topology.is_remote(*it)).filter_map(measure),
    );
    let total_bytes: u64 = slots.iter().map(|(_, _, bytes, _)| bytes).sum();
    let mut samples = Vec::new();
    let mut credit = 0.5;
    for (slot, keys, bytes, databases) in slots {
        let share = KEYS * bytes as f64 / total_bytes as f64;
        let wanted = share.max(SLOT_KEYS_MIN).min(keys);
        let probability = (share / wanted).min(1.0);
        credit += probability;
        if credit < 1.0 {
            continue;
        }
        credit -= 1.0;
        // In an unsharded database, one list may take more memory than thousands of other keys.
        let large_bytes = total_bytes / LARGE_KEY_SHARE;
        let passes: &[_] = match bytes > large_bytes {
            true => &[(0..large_bytes, wanted), (large_bytes..u64::MAX, wanted * LARGE_KEY_SEARCH)],
            false => &[(0..u64::MAX, wanted)],
        };
        let mut drawn = [Vec::new(), Vec::new()];
        for db in databases {
            for ((sizes, wanted), drawn) in passes.iter().zip(&mut drawn) {
                let (found, examined) = scan(memory, slot, db, sizes, *wanted as usize);
                let weight = keys / examined.max(1) as f64 / probability;
                drawn.extend(found.into_iter().map(|sample| KeySample { weight, ..sample }));
            }
        }
        // A large key stands for further ones only as far as the slot has memory for them.
        let [small, mut large] = drawn;
        let left_bytes = bytes as f64 / probability - estimated_bytes(&small);
        let factor = (left_bytes / estimated_bytes(&large).max(1.0)).min(1.0);
        large.iter_mut().for_each(|it| it.weight = (it.weight * factor).max(1.0));
        samples.extend(small.into_iter().chain(large));
    }
    StoredKeys { samples, key_bytes: total_bytes, busy_bytes }
}

/// Returns the memory of the keys for which the samples stand.
fn estimated_bytes(samples: &[KeySample]) -> f64 {
    let bytes = |sample: &KeySample| match sample.observation {
        Observation::Stored { bytes, .. } => sample.weight * bytes as f64,
        Observation::Read { .. } | Observation::Miss(_) | Observation::Command { .. } => 0.0,
    };
    samples.iter().map(bytes).sum()
}

/// Examines about `wanted` entries of a slot. Returns those of `db` whose bytes are in `sizes`, and the number of examined entries.
fn scan(
    memory: &Memory,
    slot: Slot,
    db: Db,
    sizes: &Range<u64>,
    wanted: usize,
) -> (Vec<KeySample>, usize) {
    let mut found = Vec::new();
    let mut examined = 0;
    let mut next = Some(0);
    while let Some(position) = next.filter(|_| examined < wanted) {
        let Some(mut guard) = memory.slots.lock(slot) else { break };
        let now = UnixMillis(clock::unix_millis());
        let step = guard.entries().scan(now, db, position, |key, entry| {
            let bytes = entry.memory_bytes();
            if sizes.contains(&bytes) {
                let has_ttl = entry.expires_at().is_some();
                found.push(key_sample(db, key, 0.0, Observation::Stored { bytes, has_ttl }));
            }
        });
        drop(guard);
        examined += step.examined;
        next = step.next;
        task::pace();
    }
    (found, examined)
}
