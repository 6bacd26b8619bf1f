//! Migrates a slot with hashes of all sizes while they change: the target must end with the same fields and deadlines.

use std::collections::BTreeMap;

use annulet_store::value::{Hash, HashEdit, Type};
use annulet_store::{Db, Entries, ExportProgress, Keyspace, LogLimits, UnixMillis};
use proptest::prelude::*;

use crate::{key, slot};

const NOW: UnixMillis = UnixMillis(1_000_000);
const KEYS: usize = 8;

#[derive(Clone, Debug)]
enum Step {
    Set {
        key: usize,
        fields: std::ops::Range<usize>,
        length: usize,
    },
    Remove {
        key: usize,
        fields: std::ops::Range<usize>,
    },
    /// Copies value and deadline of a key to another key.
    Copy {
        from: usize,
        to: usize,
        expires: bool,
    },
    PutString {
        key: usize,
        length: usize,
    },
    Delete {
        key: usize,
    },
    SetExpiry {
        key: usize,
    },
    ClearExpiry {
        key: usize,
    },
    Flush,
    Chunk {
        bytes_max: usize,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let number = || 0..KEYS;
    let fields = || {
        (0..4_000_usize, prop_oneof![6 => 0..20_usize, 1 => 0..3_000_usize])
            .prop_map(|(first, count)| first..first + count)
    };
    prop_oneof![
        10 => (number(), fields(), prop_oneof![9 => 0..60_usize, 1 => 60..9_000_usize])
            .prop_map(|(key, fields, length)| Step::Set { key, fields, length }),
        5 => (number(), fields()).prop_map(|(key, fields)| Step::Remove { key, fields }),
        3 => (number(), number(), any::<bool>())
            .prop_map(|(from, to, expires)| Step::Copy { from, to, expires }),
        1 => (number(), 0..100_000_usize)
            .prop_map(|(key, length)| Step::PutString { key, length }),
        2 => number().prop_map(|key| Step::Delete { key }),
        2 => number().prop_map(|key| Step::SetExpiry { key }),
        1 => number().prop_map(|key| Step::ClearExpiry { key }),
        1 => Just(Step::Flush),
        12 => prop_oneof![0..3_000_usize, 3_000..100_000_usize]
            .prop_map(|bytes_max| Step::Chunk { bytes_max }),
    ]
}

fn run(source: &mut Entries<'_>, step: &Step) {
    let db = Db::default();
    match step {
        Step::Set { key: at, fields, length } => {
            // A key that holds a string refuses changes of a hash.
            let key = key(*at);
            let Ok(mut hash) = source.edit::<Hash>(NOW, db, &key) else { return };
            for field in fields.clone() {
                let name = field.to_string();
                let value = vec![field as u8; *length];
                let field = name.as_bytes();
                let value = &value[..];
                hash.apply(HashEdit::Set { field, value, keeps_deadline: false });
            }
        }
        Step::Remove { key: at, fields } => {
            let key = key(*at);
            let Ok(mut hash) = source.edit::<Hash>(NOW, db, &key) else { return };
            for field in fields.clone() {
                hash.apply(HashEdit::Remove { field: field.to_string().as_bytes() });
            }
        }
        Step::Copy { from, to, expires } => {
            let collection =
                source.peek(NOW, db, &key(*from)).and_then(|entry| entry.value().collection());
            let Some(collection) = collection else { return };
            let expires_at = expires.then_some(UnixMillis(NOW.0 + 5_000));
            source.put_collection(NOW, db, &key(*to), collection, expires_at);
        }
        Step::PutString { key: at, length } => {
            source.put(NOW, db, &key(*at), &vec![7; *length], None);
        }
        Step::Delete { key: at } => drop(source.remove(NOW, db, &key(*at))),
        Step::SetExpiry { key: at } => {
            source.set_expiry(NOW, db, &key(*at), UnixMillis(NOW.0 + 9_000));
        }
        Step::ClearExpiry { key: at } => drop(source.clear_expiry(NOW, db, &key(*at))),
        Step::Flush => drop(source.flush(None)),
        Step::Chunk { .. } => {}
    }
}

type Fields = BTreeMap<Vec<u8>, Vec<u8>>;

/// Returns all entries of the slot, and checks the memory counter.
fn contents(entries: &Entries<'_>) -> BTreeMap<Vec<u8>, (Type, Option<UnixMillis>, Fields)> {
    let mut contents = BTreeMap::new();
    entries.for_each(NOW, Db::default(), |key, entry| {
        let mut fields = Fields::new();
        if let Some(hash) = entry.value().view::<Hash>() {
            assert!(!hash.is_empty(), "a hash without fields is no key");
            fields.extend(hash.iter(NOW).map(|field| (field.name.to_vec(), field.value.to_vec())));
            assert_eq!(fields.len(), hash.len());
        } else {
            let value = entry.value().as_string().expect("a string");
            fields.insert(Vec::new(), value.to_vec());
        }
        let held = (entry.value().type_of(), entry.expires_at(), fields);
        contents.insert(key.to_vec(), held);
    });
    contents
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, ..ProptestConfig::default() })]

    #[test]
    fn a_target_ends_with_the_same_hashes(
        before in prop::collection::vec(step(), 0..40),
        steps in prop::collection::vec(step(), 0..80),
    ) {
        // Two large steps can exceed the default limit of the log, which would end the export.
        let limits = LogLimits { slot_bytes_max: usize::MAX, total_bytes_max: usize::MAX };
        let owner = Keyspace::new(1, |_| ()).with_log_limits(limits);
        let target = Keyspace::new(1, |_| ());
        let mut source = owner.lock(slot());
        let mut target = target.lock(slot());
        let mut source = source.entries();
        let mut target = target.entries();
        before.iter().for_each(|step| run(&mut source, step));
        source.start_export();
        let mut frame = Vec::new();
        for step in &steps {
            run(&mut source, step);
            if let Step::Chunk { bytes_max } = step {
                frame.clear();
                source.export_chunk(*bytes_max, &mut frame, &mut Default::default()).expect("the log has room");
                target.apply(&frame, UnixMillis(0)).expect("what was sent is right");
            }
        }
        loop {
            frame.clear();
            let progress = source.export_chunk(10_000, &mut frame, &mut Default::default()).expect("the log has room");
            target.apply(&frame, UnixMillis(0)).expect("what was sent is right");
            if progress == ExportProgress::UpToDate {
                break;
            }
        }
        prop_assert_eq!(source.unsent_bytes(), 0);
        source.complete_export();
        prop_assert_eq!(contents(&target), contents(&source));
        source.stop_export();
        drop(source.flush(None));
        prop_assert!(source.used_bytes() < 10_000, "{} bytes are left in the account", source.used_bytes());
    }
}

/// Copies a slot while `replace` gives a new value to a key whose large hash was sent in part and then lost all its
/// fields. The target must end with the same entries.
fn assert_replaced_like_the_source(replace: impl FnOnce(&mut Entries<'_>)) {
    let owner = Keyspace::new(1, |_| ());
    let target = Keyspace::new(1, |_| ());
    let mut source = owner.lock(slot());
    let mut target = target.lock(slot());
    let mut source = source.entries();
    let mut target = target.entries();
    run(&mut source, &Step::Set { key: 0, fields: 0..5_000, length: 50 });
    run(&mut source, &Step::Set { key: 1, fields: 9_000..14_000, length: 50 });
    source.start_export();
    let mut frame = Vec::new();
    while source.peek(NOW, Db::default(), &key(0)).is_some() {
        frame.clear();
        source.export_chunk(10_000, &mut frame, &mut Default::default()).expect("the log has room");
        target.apply(&frame, UnixMillis(0)).expect("what was sent is right");
        if target.peek(NOW, Db::default(), &key(0)).is_some() {
            run(&mut source, &Step::Remove { key: 0, fields: 0..5_000 });
        }
    }
    replace(&mut source);
    let mut progress = ExportProgress::More;
    while progress == ExportProgress::More {
        frame.clear();
        progress = source
            .export_chunk(10_000, &mut frame, &mut Default::default())
            .expect("the log has room");
        target.apply(&frame, UnixMillis(0)).expect("what was sent is right");
    }
    assert_eq!(source.unsent_bytes(), 0);
    assert!(contents(&target) == contents(&source), "the target has other fields");
}

#[test]
fn a_hash_replaces_one_that_was_emptied_while_it_was_sent() {
    assert_replaced_like_the_source(|source| {
        run(source, &Step::Copy { from: 1, to: 0, expires: true });
    });
}

#[test]
fn a_string_is_appended_to_a_hash_that_was_emptied_while_it_was_sent() {
    assert_replaced_like_the_source(|source| {
        source.append(NOW, Db::default(), &key(0), b"text");
    });
}
