//! Estimates which keys get the most commands, from the calls that are timed anyway.
//!
//! Keys are hashed into small groups, and each group is a Misra-Gries summary. No thread waits for another: a sample that meets a held
//! lock is dropped.

use std::hash::BuildHasher;

use annulet_cluster::message::HotKey;
use annulet_ring::{NodeId, Slot};
use annulet_store::Db;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use smallvec::SmallVec;

const GROUPS: usize = 64;
/// A key is certain to be found if it has more than a fifth of the calls in its group.
const CANDIDATES_PER_GROUP: usize = 4;
/// A key with fewer samples is not reported, because they may be chance.
const SAMPLES_MIN: u64 = 4;
/// The bytes of a key that are kept.
const KEY_BYTES_MAX: usize = 64;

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
    key: SmallVec<u8, KEY_BYTES_MAX>,
    is_cut: bool,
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
            let is_cut = key.len() > KEY_BYTES_MAX;
            let key = SmallVec::from(&key[..key.len().min(KEY_BYTES_MAX)]);
            group.push(KeySamples { hash, votes, count: 1, calls, db, slot, key, is_cut });
        }
    }

    /// Returns the frequent keys of a window of `window_ms` on `node`, in no order, and begins the next window.
    pub(crate) fn take(&self, node: &NodeId, window_ms: u64) -> Vec<HotKey> {
        let all = self.0.iter().flat_map(|group| std::mem::take(&mut *group.lock()));
        let describe = |it: KeySamples| HotKey {
            key: format!("{}{}", it.key.escape_ascii(), if it.is_cut { "..." } else { "" }),
            db: it.db.number(),
            slot: it.slot,
            node: node.to_string(),
            commands_per_second: it.calls * 1000 / window_ms,
        };
        all.filter(|it| it.count >= SAMPLES_MIN).map(describe).collect()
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
                1 => vec![b'k'; 100],
                _ => call.to_le_bytes().to_vec(),
            };
            hot.add(Slot::FIRST, Db::default(), &key, 64);
        }
        let node = NodeId::new("a").unwrap();
        let mut keys = hot.take(&node, 2000);
        keys.sort_by_key(|it| it.key.len());
        assert_eq!(
            Vec::from_iter(keys.iter().map(|it| &*it.key)),
            ["\\x1b[2J", &("k".repeat(64) + "...")]
        );
        assert!(
            keys.iter().all(|it| (31_000..=32_000).contains(&it.commands_per_second)),
            "{keys:?}"
        );
        assert_eq!(hot.take(&node, 2000), []);
    }
}
