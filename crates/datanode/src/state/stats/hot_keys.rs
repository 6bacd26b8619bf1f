//! Estimates which keys get the most commands, from the calls that are timed anyway.
//!
//! Keys are hashed into small groups, and each group is a Misra-Gries summary. No thread waits for another: a sample that meets a held
//! lock is dropped.

use std::hash::BuildHasher;

use annulet_cluster::message::HotKey;
use annulet_ring::{NodeId, SHOWN_BYTES_MAX, Slot, printable};
use annulet_store::Db;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use smallvec::SmallVec;

const GROUPS: usize = 64;
/// A key is certain to be found if it has more than a fifth of the calls in its group.
const CANDIDATES_PER_GROUP: usize = 4;

/// Returns whether the rate of a key or a slot rests on enough samples to be reported. Fast commands need about 1,000 calls per second for
/// that. Each slow call is a sample, and a batch of coalesced reads is one sample with its exact number of calls.
pub(super) fn is_reliable(samples: u64, calls: u64) -> bool {
    samples >= 32 || calls >= 2000
}

/// The beginning of a sampled key. It has one byte more than is shown, so that [`printable`] marks a cut.
pub(super) type SampledKey = SmallVec<u8, 64>;

/// Returns the part of a key that a [`SampledKey`] keeps.
pub(super) fn kept_part(key: &[u8]) -> &[u8] {
    &key[..key.len().min(SHOWN_BYTES_MAX + 1)]
}

/// The sampled commands of a node in the current window, by key.
#[derive(Debug)]
pub(crate) struct HotKeys(Box<[Mutex<Vec<KeySamples>>]>);

#[derive(Debug)]
struct KeySamples {
    hash: u64,
    /// The calls of this key, less those that other keys have cancelled. At 0 the key is dropped.
    votes: u64,
    count: u64,
    /// The number of calls that the samples stand for.
    calls: u64,
    db: Db,
    slot: Slot,
    key: SampledKey,
}

impl Default for HotKeys {
    fn default() -> Self {
        Self((0..GROUPS).map(|_| Mutex::default()).collect())
    }
}

impl HotKeys {
    /// Adds a sample that stands for `calls` calls.
    pub(super) fn add(&self, slot: Slot, db: Db, key: &[u8], calls: u64) {
        let hash = FixedState::with_seed(db.code().into()).hash_one(key);
        let Some(mut group) = self.0[hash as usize % GROUPS].try_lock() else { return };
        if let Some(known) = group.iter_mut().find(|it| it.hash == hash) {
            known.votes += calls;
            known.calls += calls;
            known.count += 1;
            return;
        }
        let mut votes = calls;
        if group.len() == CANDIDATES_PER_GROUP {
            let cancelled = group.iter().map(|it| it.votes).fold(votes, u64::min);
            votes -= cancelled;
            group.iter_mut().for_each(|it| it.votes -= cancelled);
            group.retain(|it| it.votes > 0);
        }
        if votes > 0 {
            group.push(KeySamples {
                hash,
                votes,
                count: 1,
                calls,
                db,
                slot,
                key: kept_part(key).into(),
            });
        }
    }

    /// Returns the frequent keys of a window of `window_ms` on `node`, in no order, and begins the next window.
    pub(crate) fn take(&self, node: &NodeId, window_ms: u64) -> Vec<HotKey> {
        let all = self.0.iter().flat_map(|group| std::mem::take(&mut *group.lock()));
        let describe = |it: KeySamples| HotKey {
            key: printable(&it.key),
            db: it.db.number(),
            slot: it.slot,
            node: node.to_string(),
            commands_per_second: it.calls * 1000 / window_ms,
        };
        all.filter(|it| is_reliable(it.count, it.calls)).map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_one_percent_of_the_calls_of_a_slot_are_found() {
        let hot = HotKeys::default();
        for call in 0..100_000_u32 {
            let key = match call % 100 {
                0 => b"\x1b[2J".to_vec(),
                1 => vec![b'k'; 2 * SHOWN_BYTES_MAX],
                _ => call.to_le_bytes().to_vec(),
            };
            hot.add(Slot::FIRST, Db::default(), &key, 64);
        }
        let node = NodeId::new("a").unwrap();
        let mut keys = hot.take(&node, 2000);
        keys.sort_by_key(|it| it.key.len());
        assert_eq!(
            Vec::from_iter(keys.iter().map(|it| &*it.key)),
            ["\\x1b[2J", &("k".repeat(SHOWN_BYTES_MAX) + "...")]
        );
        assert!(
            keys.iter().all(|it| (31_000..=32_000).contains(&it.commands_per_second)),
            "{keys:?}"
        );
        assert_eq!(hot.take(&node, 2000), []);
    }

    #[test]
    fn a_few_samples_make_no_key_hot_but_many_slow_calls_do() {
        let hot = HotKeys::default();
        (0..6).for_each(|_| hot.add(Slot::FIRST, Db::default(), b"lucky", 64));
        (0..100).for_each(|_| hot.add(Slot::FIRST, Db::default(), b"slow", 1));
        let keys = hot.take(&NodeId::new("a").unwrap(), 2000);
        assert_eq!(
            Vec::from_iter(keys.iter().map(|it| (&*it.key, it.commands_per_second))),
            [("slow", 50)]
        );
    }
}
