//! Eviction: which entries are removed, and the memory counters.

use annulet_ring::Slot;
use annulet_store::value::{Set, SetEdit};
use annulet_store::{
    Db, DbKind, EvictionGoal, EvictionOrder, EvictionRule, Evictor, ExportProgress, Keyspace,
    UnixMillis,
};

const COLDEST: EvictionRule =
    EvictionRule { volatile_only: false, skips_spilled: false, first: EvictionOrder::Coldest };

fn key(number: u64) -> Vec<u8> {
    format!("key:{number}").into_bytes()
}

fn put(keyspace: &Keyspace<()>, now: UnixMillis, number: u64, expires_at: Option<UnixMillis>) {
    let key = key(number);
    let mut guard = keyspace.lock(Slot::of_key(&key));
    guard.entries().put(now, Db::default(), &key, &[b'v'; 100], expires_at);
}

fn get(keyspace: &Keyspace<()>, now: UnixMillis, number: u64) -> bool {
    let key = key(number);
    keyspace.lock(Slot::of_key(&key)).entries().get(now, Db::default(), &key).is_some()
}

/// Returns whether a key exists, without updating its access time.
fn peek(keyspace: &Keyspace<()>, now: UnixMillis, number: u64) -> bool {
    let key = key(number);
    keyspace.lock(Slot::of_key(&key)).entries().peek(now, Db::default(), &key).is_some()
}

fn exact_bytes(keyspace: &Keyspace<()>) -> u64 {
    Slot::all().map(|slot| keyspace.lock(slot).entries().used_bytes()).sum()
}

/// Evicts until the keyspace takes at most `bytes_max`. Returns false if that is impossible.
fn evict(
    keyspace: &Keyspace<()>,
    evictor: &mut Evictor,
    (rule, now): (EvictionRule, UnixMillis),
    bytes_max: u64,
) -> bool {
    while keyspace.used_bytes() > bytes_max {
        let evicted = {
            let wanted = EvictionGoal { bytes: keyspace.used_bytes() - bytes_max, samples: 16 };
            evictor.round(keyspace, rule, now, |slot| keyspace.try_lock(slot), wanted)
        };
        if evicted.is_exhausted {
            return false;
        }
    }
    true
}

#[test]
fn the_account_of_memory_follows_every_change() {
    let keyspace = Keyspace::new(1, |_| ());
    let now = UnixMillis(1_000_000);
    for number in 0..50_000 {
        put(&keyspace, now, number % 30_000, None);
    }
    assert!(keyspace.used_bytes().abs_diff(exact_bytes(&keyspace)) <= 16 * 1024);
    let half = exact_bytes(&keyspace) / 2;
    assert!(evict(&keyspace, &mut Evictor::new(DbKind::Sharded, 7), (COLDEST, now), half));
    assert!(keyspace.used_bytes().abs_diff(exact_bytes(&keyspace)) <= 16 * 1024);
    for slot in Slot::all() {
        drop(keyspace.lock(slot).entries().flush(None));
    }
    assert!(keyspace.used_bytes() <= 16 * 1024);
}

#[test]
fn keys_that_are_used_stay_and_keys_that_are_not_go() {
    let keyspace = Keyspace::new(1, |_| ());
    let mut evictor = Evictor::new(DbKind::Sharded, 7);
    let second = |second: u64| UnixMillis(1_000_000 + 1000 * second);
    for number in 0..2_000 {
        put(&keyspace, second(0), number, None);
    }
    let bytes_max = 10 * keyspace.used_bytes();
    for round in 1..60 {
        for number in 0..2_000 {
            get(&keyspace, second(round), number);
        }
        // Keys that are accessed only once.
        for number in 0..2_000 {
            put(&keyspace, second(round), 1_000 * 1_000 * round + number, None);
        }
        assert!(evict(&keyspace, &mut evictor, (COLDEST, second(round)), bytes_max));
    }
    let kept = (0..2_000).filter(|&number| get(&keyspace, second(60), number)).count();
    assert!(kept > 1_950, "{kept} of 2000");
}

#[test]
fn only_keys_with_a_deadline_go_if_the_rule_says_so_and_the_next_to_expire_first() {
    let keyspace = Keyspace::new(1, |_| ());
    let now = UnixMillis(1_000_000);
    for number in 0..10_000 {
        let deadline = UnixMillis(now.0 + 1 + 1000 * number);
        put(&keyspace, now, number, (number >= 5_000).then_some(deadline));
    }
    let rule = EvictionRule {
        volatile_only: true,
        skips_spilled: false,
        first: EvictionOrder::SoonestToExpire,
    };
    let bytes_max = keyspace.used_bytes() * 3 / 4;
    assert!(evict(&keyspace, &mut Evictor::new(DbKind::Sharded, 7), (rule, now), bytes_max));
    assert!((0..5_000).all(|number| get(&keyspace, now, number)));
    let left = |numbers: std::ops::Range<u64>| {
        numbers.filter(|&number| get(&keyspace, now, number)).count()
    };
    assert!(left(9_000..10_000) > 2 * left(5_000..6_000), "the later, the longer it stays");
    assert!(
        !evict(&keyspace, &mut Evictor::new(DbKind::Sharded, 7), (rule, now), 0),
        "the others stay"
    );
    assert_eq!(left(0..10_000), 5_000);
}

#[test]
fn a_few_large_values_are_evicted_one_by_one_and_the_coldest_first() {
    let keyspace = Keyspace::new(1, |_| ());
    let second = |second: u64| UnixMillis(1_000_000 + 1000 * second);
    for number in 0..40 {
        let key = key(number);
        let mut guard = keyspace.lock(Slot::of_key(&key));
        guard.entries().put(second(number), Db::default(), &key, &[b'v'; 100_000], None);
    }
    let mut evictor = Evictor::new(DbKind::Sharded, 7);
    for left in (0..40).rev() {
        let bytes_max = keyspace.used_bytes() - 50_000;
        assert!(evict(&keyspace, &mut evictor, (COLDEST, second(50)), bytes_max), "{left}");
        let kept = (0..40).filter(|&number| peek(&keyspace, second(50), number));
        assert_eq!(kept.clone().count(), left, "one at a time");
        let mean = kept.sum::<u64>() / left.max(1) as u64;
        assert!(
            left == 0 || mean as usize >= 39 - left / 2 - 4,
            "{left} are left, of {mean} on average"
        );
    }
    assert_eq!(exact_bytes(&keyspace), 0, "not even an empty table is left");
}

#[test]
fn cold_large_values_make_room_for_most_small_entries_that_are_hotter() {
    let keyspace = Keyspace::new(1, |_| ());
    let second = |second: u64| UnixMillis(1_000_000 + 1000 * second);
    for number in 0..20 {
        let key = key(1_000_000 + number);
        let mut guard = keyspace.lock(Slot::of_key(&key));
        guard.entries().put(second(0), Db::default(), &key, &[b'v'; 1_000_000], None);
    }
    for number in 0..10_000 {
        put(&keyspace, second(90), number, None);
    }
    let bytes_max = keyspace.used_bytes() - 10_000_000;
    assert!(evict(
        &keyspace,
        &mut Evictor::new(DbKind::Sharded, 7),
        (COLDEST, second(100)),
        bytes_max
    ));
    let kept = (0..10_000).filter(|&number| peek(&keyspace, second(100), number)).count();
    assert!(kept > 8_000, "{kept} of 10000");
}

#[test]
fn a_round_passes_unsharded_databases_without_looking_at_their_keys() {
    let keyspace = Keyspace::new(1, |_| ());
    let now = UnixMillis(1_000_000);
    let db = Db::unsharded(0).unwrap();
    let mut guard = keyspace.lock(db.slot().unwrap());
    (0..100_000).for_each(|number| guard.entries().put(now, db, &key(number), b"value", None));
    drop(guard);
    let wanted = EvictionGoal { bytes: 1_000, samples: 16 };
    let evicted = Evictor::new(DbKind::Sharded, 7).round(
        &keyspace,
        COLDEST,
        now,
        |slot| keyspace.try_lock(slot),
        wanted,
    );
    assert!(evicted.is_exhausted, "nothing can be evicted");
    (0..1_000).for_each(|number| put(&keyspace, now, number, None));
    let bytes = keyspace.used_bytes() - 50_000;
    assert!(
        evict(&keyspace, &mut Evictor::new(DbKind::Sharded, 7), (COLDEST, now), bytes),
        "other keys can be"
    );
}

#[test]
fn the_two_kinds_of_databases_are_counted_and_evicted_separately_also_in_one_slot() {
    let keyspace = Keyspace::new(1, |_| ());
    let now = UnixMillis(1_000_000);
    let db = Db::unsharded(0).unwrap();
    let slot = db.slot().unwrap();
    let neighbour = (0..1_000_000).map(key).find(|key| Slot::of_key(key) == slot).unwrap();
    let mut guard = keyspace.lock(slot);
    let mut entries = guard.entries();
    entries.put(now, Db::default(), &neighbour, &[0; 200_000], None);
    for number in 0..10_000 {
        entries.put(now, db, &key(number), &[0; 100], None);
        entries.edit::<Set>(now, db, b"set").unwrap().apply(SetEdit::Add(&key(number)));
    }
    drop(guard);
    let is_exact = || keyspace.used_bytes_of(DbKind::Sharded).abs_diff(200_000) < 40_000;
    assert!(is_exact() && keyspace.used_bytes_of(DbKind::Unsharded) > 1_000_000);
    assert!(!evict(&keyspace, &mut Evictor::new(DbKind::Unsharded, 7), (COLDEST, now), 0));
    assert!(is_exact() && keyspace.used_bytes_of(DbKind::Unsharded) < 20_000);
    keyspace.lock(slot).entries().put(now, db, b"large", &[0; 200_000], None);
    drop(keyspace.lock(slot).entries().detach());
    assert!(keyspace.used_bytes_of(DbKind::Unsharded) < 20_000);
}

#[test]
fn frequencies_order_keys_by_their_accesses_within_a_second_too_or_are_unknown() {
    let keyspace = Keyspace::new(1, |_| ());
    let now = UnixMillis(1_000_000);
    let frequency = |number, seconds: u64| {
        let key = key(number);
        let later = UnixMillis(now.0 + 1000 * seconds);
        keyspace.lock(Slot::of_key(&key)).entries().frequency(later, Db::default(), &key)
    };
    put(&keyspace, now, 0, None);
    assert_eq!(frequency(0, 0), None);
    keyspace.track_frequency(DbKind::Sharded, true);
    let frequencies = [0, 5, 50, 500, 8_000].map(|reads| {
        put(&keyspace, now, reads + 1, None);
        (0..reads).for_each(|_| assert!(get(&keyspace, now, reads + 1)));
        frequency(reads + 1, 10).unwrap()
    });
    assert!(frequencies.is_sorted_by(|less, more| less < more), "{frequencies:?}");
    assert_eq!(frequency(8_001, 3600), Some(0), "it fades");
}

#[test]
fn idle_times_and_frequencies_move_with_values_of_every_size_to_a_node_whose_clock_is_corrected_later()
 {
    let [source, target] = [(); 2].map(|()| Keyspace::new(1, |_| ()));
    let written = UnixMillis(1_000_000);
    let db = Db::unsharded(0).unwrap();
    let now = UnixMillis(1_020_000);
    let [mut source, mut target] = [&source, &target].map(|keyspace| {
        keyspace.track_frequency(DbKind::Unsharded, true);
        keyspace.lock(db.slot().unwrap())
    });
    let mut source = source.entries();
    let mut target = target.entries();
    let keys = [0, 1, 2, 3].map(key);
    for (pair, size) in keys.chunks(2).zip([1, 200]) {
        source.put(written, db, &pair[0], &vec![0; 1000 * size], None);
        let mut set = source.edit::<Set>(written, db, &pair[1]).unwrap();
        (0..size).for_each(|member| _ = set.apply(SetEdit::Add(&[member as u8; 1000])));
    }
    keys.iter().cycle().take(400).for_each(|key| assert!(source.get(written, db, key).is_some()));
    source.start_export();
    let mut progress = ExportProgress::More;
    while progress == ExportProgress::More {
        let mut chunk = Vec::new();
        progress = source.export_chunk(70_000, &mut chunk, &mut Default::default()).unwrap();
        target.apply(&chunk, UnixMillis(70_000)).unwrap();
    }
    for key in &keys {
        assert_eq!(target.peek(now, db, key).unwrap().idle(now), 20);
        assert_eq!(target.frequency(now, db, key), source.frequency(now, db, key));
    }
}

#[test]
fn rarely_read_large_values_go_before_small_ones_and_a_large_key_in_steady_use_stays() {
    const SMALL_KEYS: u64 = 5_000;
    const STEADY: u64 = 1 << 40;
    let keyspace = Keyspace::new(1, |_| ());
    let mut evictor = Evictor::new(DbKind::Sharded, 7);
    let put_large = |now, number| {
        let key = key(number);
        keyspace.lock(Slot::of_key(&key)).entries().put(
            now,
            Db::default(),
            &key,
            &[0; 100_000],
            None,
        );
    };
    let mut misses = 0;
    put_large(UnixMillis(0), STEADY);
    // The large values turn the cache over in 35 seconds, and each small key is read every 50 seconds.
    for second in 0..1_000 {
        let now = UnixMillis(1000 * second);
        for number in (second % 50..SMALL_KEYS).step_by(50).filter(|it| !get(&keyspace, now, *it)) {
            misses += u64::from(second >= 500);
            put(&keyspace, now, number, None);
        }
        put_large(now, SMALL_KEYS + second);
        assert!(second % 5 > 0 || get(&keyspace, now, STEADY), "second {second}");
        assert!(evict(&keyspace, &mut evictor, (COLDEST, now), 4_500_000));
    }
    assert!(misses < SMALL_KEYS, "{misses} of {} reads of small keys", 10 * SMALL_KEYS);
}
