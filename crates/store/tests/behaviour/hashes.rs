//! Compares hashes with maps of the standard library after random changes.

use std::collections::BTreeMap;

use annulet_store::UnixMillis;
use annulet_store::value::{Collection, Field, Hash, HashEdit, HashRows};
use proptest::prelude::*;

use super::{DAWN, db, key, keyspace, slot};

type Model = BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixMillis>)>;

#[derive(Clone, Debug)]
enum Step {
    Set {
        field: Vec<u8>,
        value: Vec<u8>,
        keeps_deadline: bool,
    },
    SetDeadline {
        field: Vec<u8>,
        deadline: Option<u64>,
    },
    Remove {
        field: Vec<u8>,
    },
    /// Sets this many fields, starting at a number.
    Fill {
        from: u16,
        count: u16,
    },
    Clear {
        from: u16,
        count: u16,
    },
    /// Continues with a clone; the original must not change.
    Clone,
}

fn numbered(number: u16) -> Vec<u8> {
    format!("field:{number}").into_bytes()
}

fn field() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => (0..600_u16).prop_map(numbered),
        1 => prop::collection::vec(any::<u8>(), 0..3),
        1 => (0..5_u8, 200..2100_usize).prop_map(|(byte, length)| vec![byte; length]),
    ]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => prop::collection::vec(any::<u8>(), 0..20),
        1 => (any::<u8>(), 200..3000_usize).prop_map(|(byte, length)| vec![byte; length]),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (field(), value(), any::<bool>())
            .prop_map(|(field, value, keeps_deadline)| Step::Set { field, value, keeps_deadline }),
        8 => (field(), prop::option::of(1..1000_u64))
            .prop_map(|(field, deadline)| Step::SetDeadline { field, deadline }),
        8 => field().prop_map(|field| Step::Remove { field }),
        2 => (0..600_u16, 0..600_u16).prop_map(|(from, count)| Step::Fill { from, count }),
        2 => (0..600_u16, 0..600_u16).prop_map(|(from, count)| Step::Clear { from, count }),
        1 => Just(Step::Clone),
    ]
}

/// Applies the decoded encoding of an edit, as the target of a copy does.
fn apply(hash: &mut Hash, edit: HashEdit<'_>) -> (usize, usize) {
    let mut bytes = Vec::new();
    Hash::encode(edit, &mut bytes);
    let change = hash.apply(Hash::decode(&bytes).unwrap());
    (change.added, change.removed)
}

fn set(hash: &mut Hash, model: &mut Model, field: &[u8], value: &[u8], keeps_deadline: bool) {
    let old = model.get(field).map(|(_, deadline)| *deadline);
    let (added, _) = apply(hash, HashEdit::Set { field, value, keeps_deadline });
    assert_eq!(added == 1, old.is_none());
    let deadline = old.flatten().filter(|_| keeps_deadline);
    model.insert(field.to_vec(), (value.to_vec(), deadline));
}

fn remove(hash: &mut Hash, model: &mut Model, field: &[u8]) {
    let (_, removed) = apply(hash, HashEdit::Remove { field });
    assert_eq!(removed == 1, model.remove(field).is_some());
}

fn run(hash: &mut Hash, model: &mut Model, step: &Step) {
    match step {
        Step::Set { field, value, keeps_deadline } => {
            set(hash, model, field, value, *keeps_deadline);
        }
        Step::SetDeadline { field, deadline } => {
            let deadline = deadline.map(UnixMillis);
            apply(hash, HashEdit::SetDeadline { field, deadline });
            if let Some(row) = model.get_mut(field) {
                row.1 = deadline;
            }
        }
        Step::Remove { field } => remove(hash, model, field),
        Step::Fill { from, count } => (*from..from + count)
            .for_each(|number| set(hash, model, &numbered(number), b"filled", true)),
        Step::Clear { from, count } => {
            (*from..from + count).for_each(|number| remove(hash, model, &numbered(number)));
        }
        Step::Clone => {}
    }
}

fn contents<'v>(fields: impl Iterator<Item = Field<'v>>) -> Model {
    let mut model = Model::new();
    for Field { name, value, deadline } in fields {
        let twice = model.insert(name.to_vec(), (value.to_vec(), deadline));
        assert!(twice.is_none(), "{name:?} is shown twice");
    }
    model
}

fn check(hash: &Hash, model: &Model) {
    let view = hash.view();
    assert_eq!(contents(view.iter(DAWN)), *model);
    assert_eq!(view.len(), model.len());
    assert_eq!(contents((0..view.len()).map(|number| view.nth(number).unwrap())), *model);
    assert_eq!(view.next_deadline(), model.values().filter_map(|(_, deadline)| *deadline).min());
    let due = |(_, deadline): &&(_, Option<UnixMillis>)| deadline.is_some_and(|at| at.0 <= 500);
    assert_eq!(view.due(UnixMillis(500), usize::MAX).len(), model.values().filter(due).count());
    if let Some(packed) = hash.packed() {
        assert_eq!(contents(Hash::view_packed(packed).iter(DAWN)), *model);
        assert_eq!(contents(Hash::from_packed(packed).view().iter(DAWN)), *model);
    }
    for (name, (value, deadline)) in model {
        let field = Field { name, value, deadline: *deadline };
        assert_eq!(view.field(DAWN, name), Some(field));
    }
}

/// Copies the hash in segments of about 1,000 bytes.
fn check_copy(hash: &Hash, model: &Model) {
    let mut copy = Hash::default();
    let mut position = Some(0);
    while let Some(from) = position {
        let mut segment = Vec::new();
        position = hash.export_from(from, 1000, &mut segment);
        let edit = Hash::decode(&segment).unwrap();
        let HashEdit::SetMany(rows) = edit else { panic!("{edit:?}") };
        let rows = rows.iter().count();
        assert_eq!(copy.apply(edit).added, rows, "nothing is copied twice");
    }
    check(&copy, model);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn a_hash_is_a_map_whatever_is_done_to_it(steps in prop::collection::vec(step(), 0..80)) {
        let mut hash = Hash::default();
        let mut model = Model::new();
        let mut originals = Vec::new();
        for step in &steps {
            if matches!(step, Step::Clone) {
                originals.push((hash.clone(), model.clone()));
            }
            run(&mut hash, &mut model, step);
        }
        originals.push((hash, model));
        for (hash, model) in &originals {
            check(hash, model);
            check_copy(hash, model);
        }
    }

    #[test]
    fn damaged_edits_are_refused_or_harmless(bytes in prop::collection::vec(0..20_u8, 0..40)) {
        if let Some(edit) = Hash::decode(&bytes) {
            let mut hash = Hash::default();
            hash.apply(edit);
            check(&hash, &contents(hash.view().iter(DAWN)));
        }
    }
}

#[test]
fn a_small_hash_keeps_the_order_in_which_fields_came() {
    let mut rows = Vec::new();
    let names = [b"z".as_slice(), b"a", b"m"];
    for name in names {
        HashRows::push(&mut rows, Field { name, value: b"1", deadline: None });
    }
    let mut hash = Hash::default();
    hash.apply(HashEdit::SetMany(HashRows::new(&rows)));
    hash.apply(HashEdit::Set { field: b"a", value: b"longer", keeps_deadline: false });
    let shown: Vec<_> = hash.view().iter(DAWN).map(|field| field.name).collect();
    assert_eq!(shown, names);
}

#[test]
fn a_slot_with_one_large_hash_is_not_nearly_empty() {
    let keyspace = keyspace();
    let mut guard = keyspace.lock(slot());
    let entries = &mut guard.entries();
    entries.put(DAWN, db(0), &key(0), b"small", None);
    assert!(entries.is_nearly_empty());
    for number in 0..1000 {
        let edit = HashEdit::Set { field: &key(number), value: b"", keeps_deadline: false };
        entries.edit::<Hash>(DAWN, db(0), &key(1)).unwrap().apply(edit);
    }
    assert!(!entries.is_nearly_empty());
}
