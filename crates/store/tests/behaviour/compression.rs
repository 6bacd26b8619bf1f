//! Compressed strings: which ones are compressed, and that every reader gets their plain bytes.

use std::cell::Cell;
use std::sync::Arc;

use annulet_ring::Slot;
use annulet_store::{
    CompressionGoal, CompressionState, Compressor, Db, DbKind, DumpDecoder, Entries, EvictableKeys,
    Keyspace, MemoryValueStore, SpillArea, UnixMillis, Value,
};

use crate::{contents, db, key, sent, slot};

const WRITTEN: UnixMillis = UnixMillis(1_000_000);
const NOW: UnixMillis = UnixMillis(2_000_000);
const DEADLINE: Option<UnixMillis> = Some(UnixMillis(u64::MAX / 2));
const COMPRESS: CompressionGoal = CompressionGoal { compresses: true, room_bytes: 0 };
const KEYS: usize = 1000;

fn compressing(keys: EvictableKeys) -> (Keyspace<()>, Arc<CompressionState>) {
    let state = Arc::new(CompressionState::default());
    state.set_evictable(DbKind::Sharded, keys);
    (crate::keyspace().with_compression(Arc::clone(&state)), state)
}

fn mixed(number: usize) -> u64 {
    let number = (number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (number ^ number >> 29).wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// Returns a record of about 500 bytes. Its field names depend on `format` alone, so only a dictionary for that format shrinks them.
fn record(format: usize, number: usize) -> Vec<u8> {
    let field = |field| {
        format!("\"{:x}\":{},", mixed(100 * format + field), mixed(20 * number + field) % 1000)
    };
    (0..20).map(field).collect::<String>().into_bytes()
}

fn fill(
    keyspace: &Keyspace<()>,
    format: usize,
    numbers: std::ops::Range<usize>,
    expires_at: Option<UnixMillis>,
) {
    let mut guard = keyspace.lock(slot());
    numbers.for_each(|number| {
        guard.entries().put(WRITTEN, db(0), &key(number), &record(format, number), expires_at)
    });
    // This key is the hottest eighth of the memory, so that all others are cold.
    let hot = vec![0; guard.entries().used_bytes() as usize / 2];
    guard.entries().put(UnixMillis(u64::from(u32::MAX)), db(0), b"{tag}hot", &hot, None);
    guard.entries().get(NOW, db(0), b"{tag}hot");
}

/// Runs one pass, and returns whether it has left compressed values of unevictable keys.
fn pass(
    compressor: &mut Compressor,
    keyspace: &Keyspace<()>,
    now: UnixMillis,
    goal: CompressionGoal,
) -> bool {
    let mut has_skipped = false;
    loop {
        let round = compressor.round(keyspace, now, |slot| keyspace.try_lock(slot), || {}, goal);
        has_skipped |= round.has_skipped;
        if round.has_ended {
            return has_skipped;
        }
    }
}

fn is_compressed(entries: &mut Entries<'_>, number: usize) -> bool {
    matches!(entries.peek(NOW, db(0), &key(number)).unwrap().value(), Value::Compressed(_))
}

fn count_compressed(keyspace: &Keyspace<()>, numbers: std::ops::Range<usize>) -> usize {
    let mut guard = keyspace.lock(slot());
    numbers.filter(|number| is_compressed(&mut guard.entries(), *number)).count()
}

fn read(entries: &mut Entries<'_>, key: &[u8]) -> Vec<u8> {
    entries.get(NOW, db(0), key).unwrap().value().as_string().unwrap().to_vec()
}

#[test]
fn cold_strings_shrink_with_a_trained_dictionary_and_keep_their_bytes_and_reported_size() {
    let (keyspace, state) = compressing(EvictableKeys::All);
    fill(&keyspace, 0, 0..KEYS, None);
    let size =
        |entries: &mut Entries<'_>| entries.peek(NOW, db(0), &key(7)).unwrap().memory_bytes();
    let figures = |entries: &mut Entries<'_>| {
        (size(entries), entries.sequence(), entries.used_bytes() + state.saved_bytes())
    };
    let before = figures(&mut keyspace.lock(slot()).entries());
    pass(&mut Compressor::default(), &keyspace, NOW, COMPRESS);
    assert_eq!((state.values(), state.dictionaries()), (KEYS as u64, 1));
    assert!(state.saved_bytes() > 300 * KEYS as u64, "{state:?}");
    let mut guard = keyspace.lock(slot());
    let entries = &mut guard.entries();
    assert_eq!(figures(entries), before);
    assert!(entries.saved_bytes().abs_diff(state.saved_bytes()) <= 64 * KEYS as u64);
    assert!((0..KEYS).all(|number| read(entries, &key(number)) == record(0, number)));
    assert_eq!(state.values(), KEYS as u64, "there was no room for plain values");
    drop(entries.flush(None));
    assert_eq!(
        (state.values(), state.saved_bytes(), state.dictionaries(), entries.saved_bytes()),
        (0, 0, 0, 0)
    );
}

#[test]
fn hot_short_random_and_unevictable_values_stay_plain() {
    let (keyspace, state) = compressing(EvictableKeys::Volatile);
    fill(&keyspace, 0, 0..KEYS, None);
    fill(&keyspace, 0, 4..KEYS / 2, DEADLINE);
    let random: Vec<u8> = (0..100).flat_map(|it| mixed(it).to_le_bytes()).collect();
    let mut guard = keyspace.lock(slot());
    guard.entries().put(WRITTEN, db(0), &key(0), &random, DEADLINE);
    guard.entries().put(WRITTEN, db(0), &key(1), &[b'v'; 127], DEADLINE);
    guard.entries().put(WRITTEN, db(0), &key(2), &vec![b'v'; 256 * 1024 + 1], DEADLINE);
    guard.entries().put(NOW, db(0), &key(3), &record(0, 3), DEADLINE);
    keyspace.track_frequency(DbKind::Sharded, true);
    guard.entries().add_accesses(NOW, db(0), &key(3), 100);
    drop(guard);
    pass(&mut Compressor::default(), &keyspace, NOW, COMPRESS);
    assert_eq!(count_compressed(&keyspace, 4..KEYS / 2), KEYS / 2 - 4);
    assert_eq!(state.values(), KEYS as u64 / 2 - 4);
}

#[test]
fn a_value_that_changes_while_it_is_compressed_keeps_the_change() {
    let (keyspace, _) = compressing(EvictableKeys::Volatile);
    fill(&keyspace, 0, 0..100, DEADLINE);
    let locks = Cell::new(0);
    let lock = |slot| {
        let mut guard = keyspace.try_lock(slot)?;
        // The survey and the search come first. The third lock stores the frames.
        if locks.replace(locks.get() + 1) == 2 {
            guard.entries().write_at(NOW, db(0), &key(0), 0, b"!");
            guard.entries().clear_expiry(NOW, db(0), &key(1));
            guard.entries().remove(NOW, db(0), &key(2));
        }
        Some(guard)
    };
    assert!(Compressor::default().round(&keyspace, NOW, lock, || {}, COMPRESS).has_ended);
    assert_eq!((count_compressed(&keyspace, 0..2), count_compressed(&keyspace, 3..100)), (0, 97));
    let mut guard = keyspace.lock(slot());
    assert_eq!(read(&mut guard.entries(), &key(0))[0], b'!');
    assert!(guard.entries().peek(NOW, db(0), &key(2)).is_none());
}

#[test]
fn a_key_that_becomes_unevictable_is_decompressed_as_soon_as_there_is_room() {
    let (keyspace, state) = compressing(EvictableKeys::Volatile);
    let compressor = &mut Compressor::default();
    fill(&keyspace, 0, 0..KEYS, DEADLINE);
    pass(compressor, &keyspace, NOW, COMPRESS);
    keyspace.lock(slot()).entries().clear_expiry(NOW, db(0), &key(0));
    assert_eq!((count_compressed(&keyspace, 0..1), state.values()), (0, KEYS as u64 - 1));
    state.set_evictable(DbKind::Sharded, EvictableKeys::None);
    assert!(pass(compressor, &keyspace, NOW, COMPRESS));
    assert_eq!(state.values(), KEYS as u64 - 1);
    assert!(!pass(
        compressor,
        &keyspace,
        NOW,
        CompressionGoal { compresses: true, room_bytes: u64::MAX }
    ));
    assert_eq!(state.values(), 0);
    assert_eq!(
        contents(&keyspace.lock(slot()).entries())[&(db(0), key(9))],
        (record(0, 9), DEADLINE)
    );
}

#[test]
fn a_read_leaves_a_value_plain_only_if_it_is_hot_and_there_is_room() {
    let (keyspace, state) = compressing(EvictableKeys::All);
    fill(&keyspace, 0, 0..KEYS, None);
    pass(&mut Compressor::default(), &keyspace, UnixMillis(NOW.0 + 2_000), COMPRESS);
    let read_all = || {
        (0..KEYS).for_each(|number| drop(read(&mut keyspace.lock(slot()).entries(), &key(number))))
    };
    state.set_promotion_credit(4_000, false);
    read_all();
    assert_eq!(state.values(), KEYS as u64, "a scan changes nothing");
    let saved_bytes = state.saved_bytes();
    read_all();
    assert!((3_500..=4_000).contains(&(saved_bytes - state.saved_bytes())));
}

#[test]
fn the_dictionary_follows_the_data_and_few_dictionaries_remain() {
    let (keyspace, state) = compressing(EvictableKeys::All);
    let compressor = &mut Compressor::default();
    for format in 0..12 {
        // One key of each format stays.
        fill(&keyspace, format, format..300, None);
        let now = UnixMillis(NOW.0 + 10_000 * format as u64);
        pass(compressor, &keyspace, now, COMPRESS);
        assert!(state.saved_bytes() > 250 * 288, "format {format}: {state:?}");
        assert_eq!(state.dictionaries(), (format as u64 + 1).min(8));
    }
    assert!(
        (0..12).all(|number| read(&mut keyspace.lock(slot()).entries(), &key(number))
            == record(number, number))
    );
}

/// Fills the slot with strings of many lengths, under short and long keys, and compresses them.
fn fill_with_all_sizes(entries: &mut Entries<'_>) -> crate::Contents {
    for (number, length) in [0, 1, 200, 4_000, 4_200, 70_000, 256 * 1024].into_iter().enumerate() {
        let value: Vec<u8> = record(0, number).into_iter().cycle().take(length).collect();
        entries.put(NOW, db(0), &key(number), &value, None);
        entries.put(NOW, db(0), &[key(number), vec![b'k'; 5_000]].concat(), &value, DEADLINE);
    }
    let plain = contents(entries);
    entries.compress_all();
    assert!((0..7).all(|number| is_compressed(entries, number)));
    plain
}

/// Returns the plain entries of a slot, as a migration target gets them.
fn exported(entries: &mut Entries<'_>) -> crate::Contents {
    let target = crate::keyspace();
    let mut guard = target.lock(slot());
    entries.start_export();
    guard.entries().apply(&sent(entries), NOW).unwrap();
    entries.stop_export();
    contents(&guard.entries())
}

#[test]
fn exports_dumps_and_defragmentation_keep_the_plain_bytes() {
    let (keyspace, _) = compressing(EvictableKeys::All);
    let mut guard = keyspace.lock(slot());
    let entries = &mut guard.entries();
    let plain = fill_with_all_sizes(entries);
    drop(entries.defrag(Default::default(), usize::MAX));
    assert_eq!(exported(entries), plain);
    let mut dumped = crate::Contents::new();
    let mut decoder = DumpDecoder::default();
    let mut token = entries.begin_dump(NOW, DbKind::Sharded, 1, u64::MAX).ok();
    while let Some(previous) = token {
        let mut chunk = Vec::new();
        token = Some(entries.dump_chunk(NOW, DbKind::Sharded, previous, &mut chunk).unwrap())
            .filter(|it| *it != 0);
        // The dump keeps the entry and its dictionary.
        entries.remove(NOW, db(0), &key(6));
        for entry in decoder.decode(&chunk, token.is_none()).unwrap() {
            dumped.insert(
                (entry.db, entry.key.clone()),
                (entry.value().as_string().unwrap().to_vec(), entry.expires_at),
            );
        }
    }
    assert_eq!(dumped, plain);
}

#[test]
fn writes_to_compressed_values_reach_a_compressing_target_and_can_be_rolled_back() {
    let write = |entries: &mut Entries<'_>| {
        for number in 1..7 {
            entries.set_expiry(NOW, db(0), &key(number), UnixMillis(NOW.0 + 5));
            match number % 2 {
                0 => assert!(entries.write_at(NOW, db(0), &key(number), 0, b"!")),
                _ => _ = entries.append(NOW, db(0), &key(number), b"!"),
            }
        }
    };
    let [source, target, control] = [(); 3].map(|()| compressing(EvictableKeys::All).0);
    let [mut source, mut target, mut control] =
        [&source, &target, &control].map(|it| it.lock(slot()));
    let [source, target, control] = &mut [source.entries(), target.entries(), control.entries()];
    let plain = fill_with_all_sizes(source);
    source.begin_undo();
    write(source);
    source.rollback(NOW);
    assert_eq!(exported(source), plain);

    source.compress_all();
    let effects = sent(source);
    target.apply(&effects, NOW).unwrap();
    target.compress_all();
    write(source);
    target.apply(&sent(source), NOW).unwrap();
    control.apply(&effects, NOW).unwrap();
    write(control);
    assert_eq!([exported(source), exported(target)], [contents(control), contents(control)]);
}

#[test]
fn a_compressed_value_is_spilled_by_its_plain_size_and_comes_back_plain() {
    let (keyspace, state) = compressing(EvictableKeys::All);
    let area = SpillArea::new(Arc::new(MemoryValueStore::new(1 << 20)), 512);
    let keyspace = keyspace.with_spill_area(Some(Arc::clone(&area)));
    let mut guard = keyspace.lock(Slot::of_key(b"k"));
    let entries = &mut guard.entries();
    let value = record(0, 0).repeat(10);
    entries.put(NOW, Db::default(), b"k", &value, None);
    entries.compress_all();
    entries.spill_all();
    area.flush().unwrap();
    assert_eq!((area.values(), state.values(), entries.saved_bytes()), (1, 0, 0));
    entries.load(Db::default(), b"k").unwrap();
    assert_eq!(read(entries, b"k"), value);
}

#[test]
fn the_plain_copy_of_a_compressed_value_cannot_outlive_the_read() {
    let (keyspace, _) = compressing(EvictableKeys::All);
    let mut guard = keyspace.lock(slot());
    let mut entries = guard.entries();
    let value = vec![b'v'; 200_000];
    entries.put(WRITTEN, db(0), &key(0), &value, None);
    entries.compress_all();
    assert!(entries.get(NOW, db(0), &key(0)).unwrap().shared_value().is_none());
    assert_eq!(read(&mut entries, &key(0)), value);
}

#[test]
fn a_value_that_does_not_shrink_is_tried_again_only_after_it_has_changed() {
    let (keyspace, state) = compressing(EvictableKeys::All);
    // The middle of these values does not look random.
    let noise = |number: usize| (0..200).flat_map(move |it| mixed(200 * number + it).to_be_bytes());
    for number in 0..KEYS {
        let value: Vec<u8> =
            noise(2 * number).chain([0; 100]).chain(noise(2 * number + 1)).collect();
        keyspace.lock(slot()).entries().put(WRITTEN, db(0), &key(number), &value, None);
    }
    fill(&keyspace, 0, 0..0, None);
    let compressor = &mut Compressor::default();
    let mut count_rounds = || {
        let round =
            || compressor.round(&keyspace, NOW, |slot| keyspace.try_lock(slot), || {}, COMPRESS);
        std::iter::repeat_with(round).take_while(|round| !round.has_ended).count()
    };
    assert!(count_rounds() > 10);
    keyspace.lock(slot()).entries().put(WRITTEN, db(0), &key(0), &[b'v'; 3300], None);
    assert_eq!((count_rounds(), state.values()), (0, 1));
}

#[test]
fn every_unsharded_database_shapes_the_dictionary() {
    let (keyspace, state) = compressing(EvictableKeys::None);
    state.set_evictable(DbKind::Unsharded, EvictableKeys::All);
    let databases = || DbKind::Unsharded.databases().take(2);
    for (format, db) in databases().enumerate() {
        let mut guard = keyspace.lock(db.slot().unwrap());
        (0..5 * KEYS)
            .for_each(|it| guard.entries().put(WRITTEN, db, &key(it), &record(format, it), None));
    }
    pass(&mut Compressor::default(), &keyspace, NOW, COMPRESS);
    // Without its own field names in the dictionary, a record saves less than 200 bytes.
    assert!(state.saved_bytes() > 288 * state.values(), "{state:?}");
}

#[test]
fn keys_that_were_written_in_the_order_of_their_slots_are_compressed() {
    let (keyspace, state) = compressing(EvictableKeys::All);
    let mut keys: Vec<_> = (0..20_000).map(|number| number.to_string().into_bytes()).collect();
    keys.sort_by_cached_key(|key| Slot::of_key(key));
    for (number, key) in (0..).zip(&keys) {
        let written = UnixMillis(NOW.0 - 20_000 + number);
        keyspace.lock(Slot::of_key(key)).entries().put(written, db(0), key, &[b'v'; 200], None);
    }
    pass(&mut Compressor::default(), &keyspace, NOW, COMPRESS);
    assert!(state.values() > 15_000, "{state:?}");
}
