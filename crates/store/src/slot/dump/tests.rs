//! A dump shows the moment at which it began, whatever is written meanwhile.

use std::collections::BTreeMap;

use super::*;
use crate::keyspace::Keyspace;
use crate::value::{ByteStrings, List, ListEdit};

const NOW: UnixMillis = UnixMillis(1_000);
const DB: Db = Db::unsharded(0).unwrap();
const KEYS: u64 = 5_000;

/// The deadline and the elements of each key.
type Content = BTreeMap<Vec<u8>, (Option<UnixMillis>, Vec<Vec<u8>>)>;

fn elements(value: Value<'_>) -> Vec<Vec<u8>> {
    match value.view::<List>() {
        Some(list) => list.iter().map(<[u8]>::to_vec).collect(),
        None => vec![value.as_string().unwrap().to_vec()],
    }
}

fn content(entries: &Entries<'_>) -> Content {
    let mut content = Content::new();
    entries.for_each(NOW, DB, |key, entry| {
        content.insert(key.to_vec(), (entry.expires_at(), elements(entry.value())));
    });
    content
}

/// Makes the write that `draw` selects.
fn write(entries: &mut Entries<'_>, draw: u64) {
    let key = format!("key:{}", draw / 16 % KEYS);
    let list = format!("list:{}", draw / 16 % 40);
    let key = key.as_bytes();
    let list = list.as_bytes();
    let value = [draw as u8; 300];
    match draw % 16 {
        0 => _ = entries.remove(NOW, DB, key),
        1 => _ = entries.append(NOW, DB, key, b"more"),
        2 => _ = entries.write_at(NOW, DB, key, 2, b"x"),
        3 => _ = entries.set_expiry(NOW, DB, key, UnixMillis(2_000 + draw % 100)),
        4 => _ = entries.clear_expiry(NOW, DB, key),
        5 if draw.is_multiple_of(25) => entries.put(NOW, DB, key, &value.repeat(400), None),
        6 => entries.put(NOW, DB, key, b"", None),
        7..10 => {
            let edit = ListEdit::PushBack(ByteStrings::Given(&[&value[..]; 4]));
            entries.edit::<List>(NOW, DB, list).unwrap().apply(edit);
        }
        10 => {
            let mut list = entries.edit::<List>(NOW, DB, list).unwrap();
            let count = list.view().len().min(2);
            list.apply(ListEdit::Remove { position: 0, count });
        }
        _ => entries.put(NOW, DB, key, &value, None),
    }
}

fn with_entries(seed: u64, test: impl FnOnce(&mut Entries<'_>)) {
    let keyspace = Keyspace::new(seed, |_| ());
    let mut guard = keyspace.lock(DB.slot().unwrap());
    let mut entries = guard.entries();
    for _ in 0..4 * KEYS {
        let draw = entries.random(NOW);
        write(&mut entries, draw);
    }
    test(&mut entries);
    entries.stop_dump();
    assert_eq!(entries.shared.dump_usage.bytes.load(Relaxed), 0);
    assert!(!entries.shared.dump_usage.has_exempt.load(Relaxed));
}

fn chunk(entries: &mut Entries<'_>, token: u64) -> Result<u64, DumpError> {
    entries.dump_chunk(NOW, DbKind::Unsharded, token, &mut Vec::new())
}

/// Begins a dump, and reads its first chunk.
fn begin(entries: &mut Entries<'_>) -> u64 {
    let token = entries.begin_dump(NOW, DbKind::Unsharded, 1, 300_000).unwrap();
    chunk(entries, token).unwrap()
}

#[test]
fn a_dump_has_each_entry_once_and_as_it_was_at_the_beginning() {
    for seed in 0..4 {
        with_entries(seed, |entries| {
            let expected = content(entries);
            let mut dumped = Content::new();
            let mut decoder = DumpDecoder::default();
            let mut token = entries.begin_dump(NOW, DB.kind(), 1, u64::MAX).unwrap();
            for round in 0.. {
                let mut out = Vec::new();
                token = entries.dump_chunk(NOW, DB.kind(), token, &mut out).unwrap();
                assert!(out.len() < 2 * CHUNK_BYTES_MAX);
                for entry in decoder.decode(&out, token == 0).unwrap() {
                    let state = (entry.expires_at, elements(entry.value()));
                    assert!(dumped.insert(entry.key, state).is_none());
                }
                if token == 0 {
                    assert!(round > 20);
                    break;
                }
                if round % 3 == 0 {
                    entries.begin_undo();
                }
                for _ in 0..100 {
                    let draw = entries.random(NOW);
                    write(entries, draw);
                }
                entries.rollback(NOW);
                if seed == 0 && round == 10 {
                    // The table shrinks.
                    for key in content(entries).keys() {
                        entries.remove(NOW, DB, key);
                    }
                }
            }
            assert!(dumped == expected);
        });
    }
}

#[test]
fn a_dump_that_cannot_be_complete_is_aborted() {
    let causes: [fn(&mut Entries<'_>, u64); 6] = [
        |entries, token| _ = chunk(entries, token),
        |entries, _| {
            _ = entries.begin_dump(UnixMillis(NOW.0 + CLAIM_MS), DbKind::Unsharded, 2, 300_000)
        },
        |entries, _| entries.stop_idle_dump(UnixMillis(NOW.0 + IDLE_MS_MAX + 1)),
        |entries, _| (0..KEYS).for_each(|number| write(entries, number * 16 + 15)),
        |entries, _| drop(entries.detach()),
        |entries, _| _ = entries.apply(&[], UnixMillis(0)),
    ];
    for cause in causes {
        with_entries(1, |entries| {
            let token = begin(entries);
            entries.stop_idle_dump(UnixMillis(NOW.0 + IDLE_MS_MAX));
            let token = chunk(entries, token).unwrap();
            cause(entries, token);
            assert_eq!(chunk(entries, token), Err(DumpError::Aborted));
        });
    }
}

#[test]
fn the_dumps_of_a_keyspace_keep_one_old_value_beyond_their_limit() {
    fn push(entries: &mut Entries<'_>, db: Db, key: &[u8], count: usize) {
        let elements = vec![&[0; 1000][..]; count];
        let edit = ListEdit::PushBack(ByteStrings::Given(&elements));
        entries.edit::<List>(NOW, db, key).unwrap().apply(edit);
    }
    let writes: [fn(&mut Entries<'_>, Db, &[u8]); 3] = [
        |entries, db, key| _ = entries.remove(NOW, db, key),
        |entries, db, key| entries.put(NOW, db, key, b"", None),
        |entries, db, key| push(entries, db, key, 1),
    ];
    // The cursor is at the only key, or has yet to reach the keys after the first block.
    for (write, keys) in writes.into_iter().flat_map(|write| [(write, 0), (write, KEYS)]) {
        let keyspace = Keyspace::new(1, |_| ());
        let survives = [0, 1, 2].map(|number| {
            let db = Db::unsharded(number).unwrap();
            let mut guard = keyspace.lock(db.slot().unwrap());
            let entries = &mut guard.entries();
            (0..keys).for_each(|key| entries.put(NOW, db, &key.to_le_bytes(), &[0; 1000], None));
            push(entries, db, b"large", 1000);
            let token = begin(entries);
            write(entries, db, b"large");
            chunk(entries, token).is_ok()
        });
        assert_eq!(survives, [true, false, false]);
    }
}

#[test]
fn a_backup_that_falls_behind_holds_the_writers_and_learns_which_slot_to_read() {
    let keyspace = Keyspace::new(1, |_| ());
    let db = Db::default();
    let kind = DbKind::Sharded;
    let [quiet, busy] = [b"{a}", b"{b}"].map(|tag| Slot::of_key(tag));
    let fill = |slot, tag: &str| {
        let mut guard = keyspace.lock(slot);
        (0..600).for_each(|key| {
            guard.entries().put(NOW, db, format!("{tag}{key}").as_bytes(), &[0; 1000], None)
        });
    };
    let begin =
        |slot, backup| keyspace.lock(slot).entries().begin_dump(NOW, kind, backup, 1_000_000);
    let read = |slot, token| {
        keyspace.lock(slot).entries().dump_chunk(NOW, kind, token, &mut Vec::new()).unwrap()
    };
    fill(quiet, "{a}");
    fill(busy, "{b}");
    let [mut first, mut second] = [quiet, busy].map(|slot| begin(slot, 1).unwrap());
    first = read(quiet, first);
    assert_eq!(begin(Slot::FIRST, 2), Err(DumpError::Busy));
    assert!(!keyspace.holds_writes_for_backup(NOW));

    fill(busy, "{b}");
    assert!(keyspace.holds_writes_for_backup(NOW));
    assert!(
        !keyspace.holds_writes_for_backup(UnixMillis(NOW.0 + ACTIVE_MS)),
        "the backup may have gone"
    );
    assert_eq!(keyspace.lock(quiet).entries().take_urgent_dumps(), [busy]);
    while second != 0 {
        second = read(busy, second);
    }
    assert!(!keyspace.holds_writes_for_backup(NOW));
    while first != 0 {
        first = read(quiet, first);
    }
    assert_eq!(begin(Slot::FIRST, 2), Ok(0), "the next backup need not wait");
}

#[test]
fn the_older_of_two_backups_keeps_its_dumps_before_it_has_read_any() {
    for db in [Db::default(), DB] {
        let keyspace = Keyspace::new(1, |_| ());
        let mut guard = keyspace.lock(db.slot_of(b"key"));
        let entries = &mut guard.entries();
        entries.put(NOW, db, b"key", &[0; 1000], None);
        let mut begin = |backup| entries.begin_dump(NOW, db.kind(), backup, 100);
        let [younger, repeated, older] = [2, 1, 1].map(|backup| begin(backup).unwrap());
        assert_eq!(begin(2), Err(DumpError::Busy));
        entries.put(NOW, db, b"key", b"new", None);
        assert!(
            !keyspace.holds_writes_for_backup(NOW),
            "writers wait for a backup that may never read"
        );
        let read = |token| entries.dump_chunk(NOW, db.kind(), token, &mut Vec::new()).is_ok();
        assert_eq!([younger, repeated, older].map(read), [false, false, true]);
    }
}

#[test]
fn a_backup_replaces_all_dumps_of_an_older_one_that_has_gone() {
    let keyspace = Keyspace::new(1, |_| ());
    for (backup, now) in [(1, NOW), (2, UnixMillis(NOW.0 + CLAIM_MS))] {
        for key in [b"a", b"b"] {
            let mut guard = keyspace.lock(Slot::of_key(key));
            guard.entries().put(now, Db::default(), key, b"value", None);
            assert!(guard.entries().begin_dump(now, DbKind::Sharded, backup, u64::MAX).is_ok());
        }
    }
}
