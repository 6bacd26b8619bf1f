//! Compares sorted sets with maps after random changes.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::value::ByteStrings;

type Model = BTreeMap<Vec<u8>, f64>;
/// The number of a member.
type HashSeed = u16;

/// Mostly short members, some long ones, and some very long ones with a common prefix.
fn member(seed: HashSeed) -> Vec<u8> {
    let mut member = format!("member:{seed}").into_bytes();
    if seed.is_multiple_of(23) {
        let length = [30, 255, 700, 1024, 1025, 4000][usize::from(seed / 23) % 6];
        member.splice(3..3, std::iter::repeat_n(b'-', length - member.len()));
    }
    member
}

#[derive(Clone, Debug)]
enum Step {
    Add(Vec<(f64, HashSeed)>),
    Remove(Vec<HashSeed>),
    /// First and last position, which may be beyond the end.
    RemoveBetween(usize, usize),
    /// Continues with a clone; the original must not change.
    Clone,
}

fn score() -> impl Strategy<Value = f64> {
    let special = vec![f64::NEG_INFINITY, f64::INFINITY, -0.0, 0.0, f64::MIN, f64::MAX, 5e-324];
    prop_oneof![
        8 => (-5..5_i32).prop_map(f64::from),
        4 => (1_700_000_000_000_i64..1_700_000_100_000).prop_map(|score| score as f64),
        4 => -10.0..10.0_f64,
        1 => prop::sample::select(special),
        1 => Just(-0.0),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let seed = || 0..2000_u16;
    let step = prop_oneof![
        8 => prop::collection::vec((score(), seed()), 0..200).prop_map(Step::Add),
        20 => prop::collection::vec((score(), seed()), 1..4).prop_map(Step::Add),
        10 => prop::collection::vec(seed(), 0..20).prop_map(Step::Remove),
        2 => prop::collection::vec(seed(), 500).prop_map(Step::Remove),
        2 => (0..1500_usize, 0..30_usize).prop_map(|(from, len)| Step::RemoveBetween(from, from + len)),
        1 => (0..1500_usize, 0..900_usize).prop_map(|(from, len)| Step::RemoveBetween(from, from + len)),
        2 => Just(Step::Clone),
    ];
    prop::collection::vec(step, 0..60)
}

/// Returns the members in the order of the set.
fn in_order(model: &Model) -> Vec<(&[u8], f64)> {
    let mut members: Vec<_> = model.iter().map(|(member, score)| (&member[..], *score)).collect();
    // The map is ordered by member, and the sort is stable.
    members.sort_by(|(_, one), (_, other)| one.partial_cmp(other).unwrap());
    members
}

/// Applies the change to a map, to the set, and in encoded form to a copy.
fn apply(set: &mut SortedSet, copy: &mut SortedSet, model: &mut Model, step: &Step) {
    let mut change = SortedSetChange::default();
    let mut apply = |edit: SortedSetEdit<'_>| {
        let mut bytes = Vec::new();
        SortedSet::encode(edit, &mut bytes);
        let change = set.apply(edit);
        assert_eq!(copy.apply(SortedSet::decode(&bytes).unwrap()), change);
        change
    };
    let applied = match step {
        Step::Add(new) => {
            let new: Vec<_> = new.iter().map(|(score, seed)| (*score, member(*seed))).collect();
            for (score, member) in &new {
                match model.insert(member.clone(), *score) {
                    None => change.added += 1,
                    Some(old) => change.updated += usize::from(old != *score),
                }
            }
            let new: Vec<_> = new.iter().map(|(score, member)| (*score, &member[..])).collect();
            apply(SortedSetEdit::Add(ScoredMembers::Given(&new)))
        }
        Step::Remove(seeds) => {
            let members: Vec<_> = seeds.iter().map(|seed| member(*seed)).collect();
            change.removed =
                members.iter().filter(|member| model.remove(*member).is_some()).count();
            let members: Vec<_> = members.iter().map(Vec::as_slice).collect();
            apply(SortedSetEdit::Remove(ByteStrings::Given(&members)))
        }
        Step::RemoveBetween(from, to) => {
            let members = in_order(model);
            let Some(range) = members.get(*from..=*to.min(&members.len().saturating_sub(1))) else {
                return;
            };
            let (Some(first), Some(last)) = (range.first(), range.last()) else { return };
            let edit =
                SortedSetEdit::RemoveBetween { first: (first.1, first.0), last: (last.1, last.0) };
            let applied = apply(edit);
            let gone: Vec<_> = range.iter().map(|(member, _)| member.to_vec()).collect();
            change.removed = gone.len();
            model.retain(|member, _| !gone.contains(member));
            applied
        }
        Step::Clone => return,
    };
    assert_eq!(applied, change);
}

fn check_view(view: SortedSetView<'_>, model: &Model) {
    let members = in_order(model);
    assert_eq!(view.len(), members.len());
    assert!(view.iter().eq(members.iter().copied()));
    assert!(view.iter().rev().eq(members.iter().rev().copied()));
    for (position, (member, score)) in members.iter().enumerate().step_by(7) {
        assert_eq!(view.get(position), Some((*member, *score)));
        assert_eq!(view.find(member), Some((position, *score)));
        assert_eq!(view.score(member), Some(*score));
        let below = members.partition_point(|(_, other)| other < score);
        assert_eq!(view.count_below(*score, false), below);
        let to_equal = members.partition_point(|(_, other)| other <= score);
        assert_eq!(view.count_below(*score, true), to_equal);
    }
    assert_eq!(view.score(b"nobody"), None);
}

fn check(set: &SortedSet, model: &Model) {
    check_view(set.view(), model);
    assert_eq!(set.is_gone(), model.is_empty());
    if let Some(packed) = set.packed() {
        check_view(SortedSet::view_packed(packed), model);
        check_view(SortedSet::from_packed(packed).view(), model);
    }
}

/// Copies the set in segments, as when its slot migrates to another node.
fn export(set: &SortedSet, bytes_max: usize) -> SortedSet {
    let mut copy = SortedSet::default();
    let mut position = Some(0);
    let mut edit = Vec::new();
    while let Some(from) = position {
        edit.clear();
        position = set.export_from(from, bytes_max, &mut edit);
        copy.apply(SortedSet::decode(&edit).unwrap());
    }
    copy
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_set_that_begins_with_a_bulk_load_equals_the_map(
        scores in prop::collection::btree_map(0..2000_u16, score(), 0..700),
        is_short in any::<bool>(),
        later in steps(),
    ) {
        let first = scores.iter().filter(|(seed, _)| !is_short || !seed.is_multiple_of(23));
        let first = Step::Add(first.map(|(seed, score)| (*score, *seed)).collect());
        let (mut set, mut copy, mut model) = Default::default();
        for step in [first].iter().chain(later.iter().take(5)) {
            apply(&mut set, &mut copy, &mut model, step);
            check(&set, &model);
        }
    }

    #[test]
    fn a_sorted_set_is_the_map_that_is_changed_alike(steps in steps(), bytes_max in 1..5000_usize) {
        let mut set = SortedSet::default();
        let mut target = SortedSet::default();
        let mut model = Model::default();
        let mut clones = Vec::new();
        for step in &steps {
            if let Step::Clone = step {
                clones.push((set.clone(), model.clone()));
            }
            apply(&mut set, &mut target, &mut model, step);
            check(&set, &model);
        }
        check(&target, &model);
        check(&export(&set, bytes_max), &model);
        for (set, model) in clones {
            check(&set, &model);
        }
    }

    #[test]
    fn members_with_equal_scores_are_found_by_their_bytes(seeds in prop::collection::btree_set(any::<u16>(), 0..600)) {
        let mut members: Vec<_> = seeds.into_iter().map(member).collect();
        members.sort();
        let new: Vec<_> = members.iter().map(|member| (1.5, &member[..])).collect();
        let mut set = SortedSet::default();
        set.apply(SortedSetEdit::Add(ScoredMembers::Given(&new)));
        let view = set.view();
        for (position, member) in members.iter().enumerate() {
            prop_assert_eq!(view.count_before(member, false), position);
            prop_assert_eq!(view.count_before(member, true), position + 1);
        }
        prop_assert_eq!(view.count_before(b"", false), 0);
        prop_assert_eq!(view.count_before(b"~", false), members.len());
    }

    #[test]
    fn bytes_from_elsewhere_are_an_edit_or_none(
        kind in 0..5_u8,
        bytes in prop::collection::vec(any::<u8>(), 0..60),
    ) {
        let bytes = [&[kind], &bytes[..]].concat();
        let mut set = SortedSet::default();
        set.apply(SortedSetEdit::Add(ScoredMembers::Given(&[(1.0, b"one"), (2.0, b"two")])));
        if let Some(edit) = SortedSet::decode(&bytes) {
            set.apply(edit);
            prop_assert_eq!(set.view().iter().count(), set.view().len());
        }
    }

    #[test]
    fn damaged_packed_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        let view = SortedSet::view_packed(&bytes);
        view.iter().for_each(drop);
        view.iter().rev().for_each(drop);
        let _ = (view.find(b"x"), view.count_below(1.0, true), view.count_before(b"x", true));
    }
}

#[test]
fn minus_zero_keeps_its_sign_and_nan_is_left_out() {
    let mut set = SortedSet::default();
    set.apply(SortedSetEdit::Add(ScoredMembers::Given(&[(-0.0, b"zero"), (f64::NAN, b"none")])));
    let scores: Vec<_> = set.view().iter().map(|(_, score)| score.to_bits()).collect();
    assert_eq!(scores, [(-0.0_f64).to_bits()]);
}

#[test]
fn zeros_of_both_signs_are_equal_scores_across_pages() {
    let names: Vec<_> = (0..2000).map(|number| format!("{number:04}").into_bytes()).collect();
    let zero = |number: usize| if number.is_multiple_of(3) { -0.0 } else { 0.0_f64 };
    let mut set = SortedSet::default();
    let mut add = |score, number: usize| {
        set.apply(SortedSetEdit::Add(ScoredMembers::Given(&[(score, &names[number])])))
    };
    for number in (0..2000).map(|it| it * 7 % 2000) {
        assert_eq!(add(zero(number), number).added, 1);
        assert_eq!(add(-zero(number), number), SortedSetChange::default());
    }
    let view = set.view();
    assert_eq!([view.count_below(0.0, false), view.count_below(-0.0, true)], [0, 2000]);
    assert_eq!(view.count_before(b"1500", false), 1500);
    for (number, name) in names.iter().enumerate() {
        let (position, score) = set.view().find(name).unwrap();
        assert_eq!((position, score.to_bits()), (0, zero(number).to_bits()));
        let row = (-score, &name[..]);
        assert_eq!(set.apply(SortedSetEdit::RemoveBetween { first: row, last: row }).removed, 1);
    }
}

#[test]
fn a_bulk_load_takes_about_as_much_memory_as_single_inserts() {
    for len in [4, 100, 128, 129, 1000, BULK_ROWS_MAX + 10] {
        let members = Vec::from_iter((0..len).map(|number| format!("member:{number}")));
        let pairs = Vec::from_iter((1..).map(f64::from).zip(members.iter().map(String::as_bytes)));
        let [mut at_once, mut one_by_one] = [(); 2].map(|()| SortedSet::default());
        assert_eq!(at_once.apply(SortedSetEdit::Add(ScoredMembers::Given(&pairs))).added, len);
        for pair in pairs.chunks(1) {
            one_by_one.apply(SortedSetEdit::Add(ScoredMembers::Given(pair)));
        }
        assert!(at_once.view().iter().eq(one_by_one.view().iter()));
        assert_eq!(at_once.packed().is_some(), one_by_one.packed().is_some(), "{len}");
        assert!(at_once.heap_bytes() <= one_by_one.heap_bytes() * 21 / 20, "{len}");
    }
}
