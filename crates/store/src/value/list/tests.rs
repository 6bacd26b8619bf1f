//! Compares lists with vectors after random changes.

use proptest::prelude::*;

use super::*;

/// The length of a member and its first byte. Each following byte is one higher.
type HashSeed = (usize, u8);

fn member(&(length, first): &HashSeed) -> Vec<u8> {
    (0..length).map(|at| first.wrapping_add(at as u8)).collect()
}

fn members(seeds: &[HashSeed]) -> Vec<Vec<u8>> {
    seeds.iter().map(member).collect()
}

#[derive(Clone, Debug)]
enum Step {
    PushFront(Vec<HashSeed>),
    PushBack(Vec<HashSeed>),
    Insert(usize, HashSeed),
    Set(usize, HashSeed),
    Remove(usize, usize),
    RemoveEach(Vec<usize>),
    /// Continues with a clone; the original must not change.
    Clone,
}

/// Mostly short members, some at the limits of a length byte and of a page, and some large ones.
fn seed() -> impl Strategy<Value = HashSeed> {
    let length = prop_oneof![
        20 => 0..20_usize,
        3 => 20..300_usize,
        1 => prop::sample::select(vec![254, 255, 256, 510, 511, 1023, 1024, 1025, 3000]),
    ];
    (length, any::<u8>())
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let seeds = || prop::collection::vec(seed(), 0..150);
    let position = || 0..1500_usize;
    let positions = prop::collection::btree_set(position(), 0..200);
    let step = prop_oneof![
        4 => seeds().prop_map(Step::PushFront),
        4 => seeds().prop_map(Step::PushBack),
        20 => (position(), seed()).prop_map(|(position, seed)| Step::Insert(position, seed)),
        8 => (position(), seed()).prop_map(|(position, seed)| Step::Set(position, seed)),
        8 => (position(), 0..8_usize).prop_map(|(position, count)| Step::Remove(position, count)),
        1 => (position(), 0..900_usize).prop_map(|(position, count)| Step::Remove(position, count)),
        2 => positions.prop_map(|positions| Step::RemoveEach(positions.into_iter().collect())),
        2 => Just(Step::Clone),
    ];
    prop::collection::vec(step, 0..60)
}

/// Makes the change on a vector.
fn apply_to_model(model: &mut Vec<Vec<u8>>, step: &Step) {
    let len = model.len();
    match step {
        Step::PushFront(seeds) => {
            model.splice(0..0, members(seeds).into_iter().rev());
        }
        Step::PushBack(seeds) => model.extend(members(seeds)),
        Step::Insert(position, seed) => model.insert(*position.min(&len), member(seed)),
        Step::Set(position, seed) => {
            if let Some(old) = model.get_mut(*position) {
                *old = member(seed);
            }
        }
        Step::Remove(position, count) => {
            model.drain(*position.min(&len)..(position + count).min(len));
        }
        Step::RemoveEach(positions) => {
            for position in positions.iter().rev().filter(|position| **position < len) {
                model.remove(*position);
            }
        }
        Step::Clone => {}
    }
}

/// Applies the edit to the list, and its decoded encoding to the copy.
fn apply(list: &mut List, copy: &mut List, step: &Step) {
    let owned = match step {
        Step::PushFront(seeds) | Step::PushBack(seeds) => members(seeds),
        Step::Insert(_, seed) | Step::Set(_, seed) => vec![member(seed)],
        Step::Remove(..) | Step::RemoveEach(_) | Step::Clone => Vec::new(),
    };
    let members: Vec<_> = owned.iter().map(Vec::as_slice).collect();
    let member = members.first().copied().unwrap_or_default();
    let edit = match step {
        Step::PushFront(_) => ListEdit::PushFront(ByteStrings::Given(&members)),
        Step::PushBack(_) => ListEdit::PushBack(ByteStrings::Given(&members)),
        Step::Insert(position, _) => ListEdit::Insert { position: *position, member },
        Step::Set(position, _) => ListEdit::Set { position: *position, member },
        Step::Remove(position, count) => ListEdit::Remove { position: *position, count: *count },
        Step::RemoveEach(positions) => ListEdit::RemoveEach(ListPositions::Given(positions)),
        Step::Clone => return,
    };
    let mut bytes = Vec::new();
    List::encode(edit, &mut bytes);
    let len = list.apply(edit);
    assert_eq!(copy.apply(List::decode(&bytes).unwrap()), len);
}

fn check(list: &List, model: &[Vec<u8>]) {
    let view = list.view();
    assert_eq!(view.len(), model.len());
    assert!(view.iter().eq(model));
    assert!(view.iter().rev().eq(model.iter().rev()));
    for position in (0..model.len() + 2).step_by(7) {
        assert_eq!(view.get(position), model.get(position).map(Vec::as_slice));
    }
    let from = model.len() / 3;
    let to = model.len() / 2;
    assert!(view.range(from..to).eq(&model[from..to]));
    assert!(view.range(from..to).rev().eq(model[from..to].iter().rev()));
    assert_eq!(list.is_gone(), model.is_empty());
    if let Some(packed) = list.packed() {
        assert!(List::view_packed(packed).iter().eq(model));
        assert!(List::from_packed(packed).view().iter().eq(model));
    }
}

/// Copies the list in segments, as when its slot migrates to another node.
fn export(list: &List, bytes_max: usize) -> List {
    let mut copy = List::default();
    let mut position = Some(0);
    let mut edit = Vec::new();
    while let Some(from) = position {
        edit.clear();
        position = list.export_from(from, bytes_max, &mut edit);
        copy.apply(List::decode(&edit).unwrap());
    }
    copy
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_list_is_the_vector_that_is_changed_alike(steps in steps(), bytes_max in 1..5000_usize) {
        let mut list = List::default();
        let mut target = List::default();
        let mut model = Vec::new();
        let mut clones = Vec::new();
        for step in &steps {
            if let Step::Clone = step {
                clones.push((list.clone(), model.clone()));
            }
            apply(&mut list, &mut target, step);
            apply_to_model(&mut model, step);
            check(&list, &model);
        }
        check(&target, &model);
        check(&export(&list, bytes_max), &model);
        for (list, model) in clones {
            check(&list, &model);
        }
    }

    #[test]
    fn bytes_from_elsewhere_are_an_edit_or_none(
        kind in 0..8_u8,
        bytes in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        let bytes = [&[kind], &bytes[..]].concat();
        let mut list = List::default();
        list.apply(ListEdit::PushBack(ByteStrings::Given(&[b"one", b"two", b"three"])));
        if let Some(edit) = List::decode(&bytes) {
            list.apply(edit);
            prop_assert_eq!(list.view().iter().count(), list.view().len());
        }
    }

    #[test]
    fn damaged_packed_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        let view = List::view_packed(&bytes);
        view.iter().for_each(drop);
        view.iter().rev().for_each(drop);
        view.get(3);
    }
}
