//! The encoding of effects.

use annulet_store::{Db, Effect, UnixMillis, WatchToken};
use proptest::prelude::*;

use crate::{contents, db, key, keyspace, slot};

/// An effect that owns its arguments.
#[derive(Clone, Debug)]
struct Owned {
    kind: u8,
    db: Db,
    key: Vec<u8>,
    value: Vec<u8>,
    deadline: u64,
    number: usize,
}

impl Owned {
    fn effect(&self) -> Effect<'_> {
        let Owned { db, ref key, ref value, .. } = *self;
        let deadline = UnixMillis(self.deadline);
        match self.kind {
            0 => Effect::Put { db, key, value, expires_at: None },
            1 => Effect::Put { db, key, value, expires_at: Some(deadline) },
            2 => Effect::Append { db, key, suffix: value },
            3 => Effect::Delete { db, key },
            4 => Effect::Expire { db, key, at: deadline },
            5 => Effect::Persist { db, key },
            6 => Effect::Flush { db: Some(db) },
            7 => Effect::WriteAt { db, key, offset: self.number, part: value },
            8 => Effect::Reserve { db, key, length: self.number },
            9 => Effect::Access { statistics: self.deadline as u32 },
            10 => Effect::Touch { db, key, statistics: self.deadline as u32 },
            _ => Effect::Flush { db: None },
        }
    }
}

fn owned() -> impl Strategy<Value = Owned> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..200);
    let number = || prop_oneof![0..300_usize, 0..=usize::MAX >> 1];
    (0..12_u8, 0..16_u8, bytes(), bytes(), any::<u64>(), number()).prop_map(
        |(kind, database, key, value, deadline, number)| Owned {
            kind,
            db: db(database),
            key,
            value,
            deadline,
            number,
        },
    )
}

proptest! {
    #[test]
    fn effects_survive_the_way_and_every_truncation_is_refused(
        all in prop::collection::vec(owned(), 1..6),
    ) {
        let mut bytes = Vec::new();
        let mut ends = vec![0];
        for one in &all {
            one.effect().encode(&mut bytes);
            ends.push(bytes.len());
        }
        let decoded: Result<Vec<_>, _> = Effect::decode(&bytes).collect();
        let expected: Vec<_> = all.iter().map(Owned::effect).collect();
        prop_assert_eq!(decoded, Ok(expected));
        for length in 0..bytes.len() {
            let whole = ends.iter().filter(|end| **end <= length).count() - 1;
            let mut decode = Effect::decode(&bytes[..length]);
            for one in &all[..whole] {
                prop_assert_eq!(decode.next(), Some(Ok(one.effect())));
            }
            match decode.next() {
                None => prop_assert_eq!(length, ends[whole]),
                Some(Err(corrupt)) => prop_assert_eq!(corrupt.offset, ends[whole]),
                Some(Ok(effect)) => prop_assert!(false, "cut at {}: {:?}", length, effect),
            }
            prop_assert!(decode.next().is_none(), "an error ends the effects");
        }
    }

    #[test]
    fn a_target_takes_random_bytes_without_harm(
        bytes in prop::collection::vec(prop_oneof![0..11_u8, any::<u8>()], 0..300),
    ) {
        let keyspace = keyspace();
        let mut guard = keyspace.lock(slot());
        let mut entries = guard.entries();
        let _ = entries.apply(&bytes, UnixMillis(0));
        contents(&entries);
    }

    #[test]
    fn a_damaged_byte_never_leads_out_of_the_slot(
        numbers in prop::collection::vec(0..50_usize, 1..5),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = Vec::new();
        for number in numbers {
            let put = Effect::Put { db: db(0), key: &key(number), value: b"v", expires_at: None };
            put.encode(&mut bytes);
        }
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let keyspace = keyspace();
        let mut guard = keyspace.lock(slot());
        let mut entries = guard.entries();
        let _ = entries.apply(&bytes, UnixMillis(0));
        for (_, key) in contents(&entries).into_keys() {
            prop_assert_eq!(annulet_ring::Slot::of_key(&key), slot());
        }
    }
}

#[test]
fn lengths_that_nobody_writes_are_refused() {
    const DELETE: u8 = 4;
    let cases: [&[u8]; 6] = [
        &[DELETE, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f], // 2^63 - 1 bytes
        &[DELETE, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01], // 2^64 - 1
        &[DELETE, 0, 0x81, 0x00, b'k'],                                     // longer than needed
        &[DELETE, 32, 1, b'k'],                                             // no such database
        &[0, 0, 1, b'k'],                                                   // no such effect
        &[7, 32],                                                           // FLUSH of no database
    ];
    for bytes in cases {
        let error = Effect::decode(bytes).next().unwrap().unwrap_err();
        assert_eq!(error.offset, 0, "{bytes:?}");
        assert_eq!(error.to_string(), "corrupt effect at byte 0");
    }
    let right = [DELETE, 0, 1, b'k'];
    assert_eq!(
        Effect::decode(&right).next(),
        Some(Ok(Effect::Delete { db: db(0), key: b"k" })),
        "the same without the fault"
    );
}

#[test]
fn a_key_of_another_slot_is_refused_where_it_stands() {
    let mut bytes = Vec::new();
    Effect::Put { db: db(0), key: &key(1), value: b"v", expires_at: None }.encode(&mut bytes);
    let offset = bytes.len();
    Effect::Put { db: db(0), key: b"elsewhere", value: b"v", expires_at: None }.encode(&mut bytes);
    let keyspace = keyspace();
    let mut guard = keyspace.lock(slot());
    let error = guard.entries().apply(&bytes, UnixMillis(0)).unwrap_err();
    assert_eq!((error.offset, contents(&guard.entries()).len()), (offset, 1));
}

/// These bytes must never change (docs/internals/namenode.md#versions).
#[test]
fn effects_have_the_bytes_of_the_first_release() {
    let db = db(1);
    let key = b"k";
    let at = UnixMillis(9);
    let source_db = Db::unsharded(2).unwrap();
    let recorded: [(Effect<'_>, &[u8]); 13] = [
        (Effect::Put { db, key, value: b"v", expires_at: None }, b"\x01\x01\x01k\x01v"),
        (
            Effect::Put { db, key, value: b"v", expires_at: Some(at) },
            b"\x02\x01\x09\0\0\0\0\0\0\0\x01k\x01v",
        ),
        (Effect::Append { db, key, suffix: b"v" }, b"\x03\x01\x01k\x01v"),
        (Effect::Delete { db, key }, b"\x04\x01\x01k"),
        (Effect::Expire { db, key, at }, b"\x05\x01\x09\0\0\0\0\0\0\0\x01k"),
        (Effect::Persist { db, key }, b"\x06\x01\x01k"),
        (Effect::Flush { db: Some(db) }, b"\x07\x01"),
        (Effect::Flush { db: None }, b"\x07\xff"),
        (Effect::WriteAt { db, key, offset: 300, part: b"v" }, b"\x08\x01\x01k\xac\x02\x01v"),
        (Effect::Reserve { db, key, length: 300 }, b"\x09\x01\x01k\xac\x02"),
        (Effect::Copy { db, key, source_db, source: b"s" }, b"\x0a\x01\x01k\x12\x01s"),
        (Effect::Touch { db, key, statistics: 9 }, b"\x0b\x01\x01k\x09\0\0\0"),
        (Effect::Access { statistics: 9 }, b"\x0f\x09\0\0\0"),
    ];
    for (effect, bytes) in recorded {
        let mut encoded = Vec::new();
        effect.encode(&mut encoded);
        assert_eq!(encoded, bytes, "{effect:?}");
        assert_eq!(Vec::from_iter(Effect::decode(bytes)), [Ok(effect)]);
    }
}

#[test]
fn watchers_have_the_bytes_of_the_first_release() {
    let token = b"\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x01";
    assert_eq!(WatchToken::decode(token), Some(WatchToken { node: 2, number: 3 }));
    let recorded = [&b"\x01\x01\0\0\0k"[..], token].concat();
    let keyspace = keyspace();
    let mut guard = keyspace.lock(db(1).slot_of(b"k"));
    guard.entries().import_watchers(&recorded).unwrap();
    let mut exported = Vec::new();
    guard.entries().export_watchers(&mut exported);
    assert_eq!(exported, [&recorded[..recorded.len() - 1], &[0]].concat());
}
