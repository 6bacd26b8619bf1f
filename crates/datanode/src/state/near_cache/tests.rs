//! Tests of the near cache alone. The test plays the owner and the clock.

use super::*;

const SIZE: usize = 1 << 20;

fn new_cache() -> NearCache {
    let cache = NearCache::default();
    cache.set_bytes_max(SIZE);
    cache
}

fn read(cache: &NearCache, name: u32, now_ms: u64) -> bool {
    let key = CacheKey {
        slot: Slot::FIRST,
        db: Db::default(),
        version: Version::Resp2,
        request: &name.to_le_bytes()[..],
    };
    cache.look_up(key, || now_ms, |_| {})
}

/// Reads twice, and returns the number of the lease that the cache asks for.
fn ask(cache: &NearCache, name: u32, now_ms: u64) -> Option<u64> {
    read(cache, name, now_ms);
    read(cache, name, now_ms);
    cache.take_acquisitions().pop().map(|it| it.number)
}

fn grant(cache: &NearCache, number: u64, asked_ms: u64, bytes: usize) {
    cache.complete(
        number,
        asked_ms,
        Some(CachedReply { bytes: vec![0; bytes].into(), lookups: (1, 0) }),
    );
}

#[test]
fn a_lease_counts_from_its_request_and_from_that_of_its_latest_renewal() {
    let cache = new_cache();
    let number = ask(&cache, 1, 0).unwrap();
    grant(&cache, number, 0, 1);
    assert!(read(&cache, 1, 199) && !read(&cache, 1, 200));
    cache.extend(number, 150);
    cache.extend(number, 100);
    assert!(read(&cache, 1, 349) && !read(&cache, 1, 350));
}

#[test]
fn a_reply_that_its_recall_has_overtaken_fills_no_entry() {
    let cache = new_cache();
    let first = ask(&cache, 1, 0).unwrap();
    cache.recall(first, 0);
    let second = ask(&cache, 1, 10).unwrap();
    grant(&cache, first, 0, 1);
    cache.extend(first, 0);
    assert!(!read(&cache, 1, 10));
    grant(&cache, second, 10, 1);
    cache.recall(first, 10);
    assert!(read(&cache, 1, 10));
}

#[test]
fn keys_that_are_written_between_all_reads_get_few_leases() {
    for (keys, leases_max) in [(1, 9), (1000, 50)] {
        let cache = new_cache();
        let mut leases = 0;
        for now_ms in 0..10_000 {
            if now_ms % TICK_MS == 0 {
                cache.tick(now_ms);
            }
            if let Some(number) = ask(&cache, now_ms as u32 % keys, now_ms) {
                grant(&cache, number, now_ms, 1);
                cache.recall(number, now_ms);
                leases += 1;
            }
        }
        assert!((2..=leases_max).contains(&leases), "{keys} keys got {leases} leases");
    }
}

#[test]
fn a_full_cache_keeps_its_limit_takes_a_hotter_key_and_empties_when_idle() {
    const HOT: u32 = 1000;
    let cache = new_cache();
    for tick in 0..200 {
        let now_ms = tick * TICK_MS;
        let hot = std::iter::repeat_n(HOT, if tick < 50 { 0 } else { 100 });
        for name in hot.chain(0..200) {
            if let Some(number) = ask(&cache, name, now_ms) {
                grant(&cache, number, now_ms, 20_000);
            }
        }
        assert!(cache.memory_bytes() <= SIZE);
        cache.tick(now_ms).iter().for_each(|(_, it)| cache.extend(it.number, now_ms));
    }
    assert!(read(&cache, HOT, 200 * TICK_MS));
    (0..=IDLE_TICKS_MAX).for_each(|_| _ = cache.tick(0));
    assert_eq!(cache.memory_bytes(), 0);
}

#[test]
fn a_key_bypasses_the_cache_while_local_clients_write_it_often() {
    let cache = new_cache();
    let cached_reads =
        |period| (0..1000).filter(|it| cache.note_command(b"key", it % period == 0)).count();
    assert!(cached_reads(10) < 20);
    assert!(cached_reads(100) > 600);
}
