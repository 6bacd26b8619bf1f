//! Measures reads and writes of 64 keys in a keyspace that is much larger than the processor's caches.
//!
//! `cargo bench -p annulet-store --bench entries`

#[path = "../../resp/benches/stopwatch/mod.rs"]
mod stopwatch;

use std::hint::black_box;

use annulet_ring::Slot;
use annulet_store::heap::AlignedAllocator;
use annulet_store::{Db, Keyspace, UnixMillis};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

const KEYS: usize = 1_000_000;
const BATCH: usize = 64;
/// Has no common factor with `KEYS`, so the keys of a batch are far apart in memory.
const STRIDE: usize = 611_953;
const NOW: UnixMillis = UnixMillis(1_700_000_000_000);
const VALUE: [u8; 64] = [b'v'; 64];
const LONGER: [u8; 72] = [b'w'; 72];

fn key(number: usize) -> [u8; 16] {
    let mut key = *b"key:000000000000";
    let mut rest = number;
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

fn put(keyspace: &Keyspace<()>, key: &[u8], value: &[u8]) {
    keyspace.lock(Slot::of_key(key)).entries().put(NOW, Db::default(), key, value, None);
}

fn get(keyspace: &Keyspace<()>, key: &[u8]) {
    let mut guard = keyspace.lock(Slot::of_key(key));
    let mut entries = guard.entries();
    let value = entries.get(NOW, Db::default(), key).and_then(|entry| entry.value().as_string());
    black_box(value.map(<[u8]>::len));
}

/// Prefetches the memory of all keys, as a batch of requests does.
fn prefetch(keyspace: &Keyspace<()>, keys: &[[u8; 16]]) {
    let db = Db::default();
    let mut places = [None; BATCH];
    for (place, key) in places.iter_mut().zip(keys) {
        let slot = Slot::of_key(key);
        keyspace.prefetch_slot(slot);
        *place = Some((slot, keyspace.hash(slot, db, key)));
    }
    places.iter().flatten().for_each(|(slot, hash)| keyspace.prefetch_bucket(*slot, *hash));
    places.iter().flatten().for_each(|(slot, hash)| keyspace.prefetch_entry(*slot, *hash));
}

fn main() {
    let keyspace = Keyspace::new(7, |_| ());
    (0..KEYS).for_each(|number| put(&keyspace, &key(number), &VALUE));
    let mut next = 0;
    let mut bench = |name: &str, ask: bool, run: &dyn Fn(&[u8])| {
        stopwatch::measure(name, BATCH, || {
            next = (next + BATCH) % KEYS;
            let keys: [_; BATCH] = std::array::from_fn(|at| key((next + at) * STRIDE % KEYS));
            if ask {
                prefetch(&keyspace, &keys);
            }
            keys.iter().for_each(|key| run(key));
        });
    };
    bench("get", false, &|key| get(&keyspace, key));
    bench("get, asked for ahead", true, &|key| get(&keyspace, key));
    bench("put in place", false, &|key| put(&keyspace, key, &VALUE));
    bench("put in place, asked for ahead", true, &|key| put(&keyspace, key, &VALUE));
    bench("put of another length and back", true, &|key| {
        put(&keyspace, key, &LONGER);
        put(&keyspace, key, &VALUE);
    });
    bench("remove and put", true, &|key| {
        black_box(keyspace.lock(Slot::of_key(key)).entries().remove(NOW, Db::default(), key));
        put(&keyspace, key, &VALUE);
    });
}
