//! Measures the speed and hit ratio of eviction and the pages that it frees: fills a keyspace with small keys and
//! evicts three quarters of them over time.
//!
//! `cargo run --release -p annulet-store --example evict -- 1500000`

use std::time::Duration;

use annulet_ring::Slot;
use annulet_store::heap::AlignedAllocator;
use annulet_store::{
    Db, DbKind, EvictionGoal, EvictionOrder, EvictionRule, Evictor, Keyspace, UnixMillis,
};
use tikv_jemalloc_ctl::{epoch, stats};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

const START_MS: u64 = 1_700_000_000_000;
/// Simulated time in which the keys are written.
const FILLING_MS: u64 = 100_000;
/// Bytes evicted in one step.
const STEP_BYTES: u64 = 1_000_000;
/// Simulated time between two steps.
const STEP_MS: u64 = 50;

fn main() {
    let keys: u64 = std::env::args().nth(1).and_then(|keys| keys.parse().ok()).unwrap_or(1_500_000);
    for first in [EvictionOrder::Coldest, EvictionOrder::Random] {
        for samples in [16, 5, 2] {
            run(keys, first, samples);
        }
    }
}

/// Returns the processor time of this thread, which excludes other processes.
fn thread_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanoseconds = stat.split(' ').next().and_then(|first| first.parse().ok());
    Duration::from_nanos(nanoseconds.unwrap_or(0))
}

fn key(number: u64) -> Vec<u8> {
    format!("key:{number:010}").into_bytes()
}

fn run(keys: u64, first: EvictionOrder, samples: u32) {
    let keyspace = Keyspace::new(7, |_| ());
    for number in 0..keys {
        let key = key(number);
        let now = UnixMillis(START_MS + number * FILLING_MS / keys);
        keyspace.lock(Slot::of_key(&key)).entries().put(
            now,
            Db::default(),
            &key,
            b"0123456789",
            None,
        );
    }
    let rule = EvictionRule { volatile_only: false, skips_spilled: false, first };
    let mut evictor = Evictor::new(DbKind::Sharded, 7);
    let before = keyspace.used_bytes();
    let mut now = UnixMillis(START_MS + FILLING_MS);
    let mut took = Duration::ZERO;
    let mut evicted = 0;
    while keyspace.used_bytes() > before / 4 {
        let start = thread_time();
        let target = keyspace.used_bytes() - STEP_BYTES;
        while keyspace.used_bytes() > target {
            let wanted = EvictionGoal { bytes: keyspace.used_bytes() - target, samples };
            evicted += evictor
                .round(&keyspace, rule, now, |slot| keyspace.try_lock(slot), wanted)
                .garbage
                .len();
        }
        took += thread_time() - start;
        now.0 += STEP_MS;
    }
    let freed = before - keyspace.used_bytes();
    let left = (0..keys).step_by(97).filter(|number| {
        let key = key(*number);
        keyspace.lock(Slot::of_key(&key)).entries().peek(now, Db::default(), &key).is_some()
    });
    let age = left.clone().sum::<u64>() * 100 / keys.max(1) / left.count().max(1) as u64;
    let _ = epoch::advance();
    let megabytes = |bytes: Result<usize, _>| bytes.map_or(0, |bytes| bytes / 1_000_000);
    println!(
        "{first:?}, {samples:2} samples: {evicted} entries, {:.0} MB/s, {:.0} ns each; mean age of what is left {age} of 100, {} MB in {} MB of pages",
        freed as f64 / took.as_secs_f64() / 1e6,
        took.as_nanos() as f64 / evicted as f64,
        megabytes(stats::allocated::read()),
        megabytes(stats::active::read()),
    );
}
