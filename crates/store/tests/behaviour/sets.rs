//! Compares sets with sets of the standard library after random changes.

use std::collections::BTreeSet;

use annulet_store::value::{Collection, EncodedMembers, Set, SetEdit};
use proptest::prelude::*;

type Model = BTreeSet<Vec<u8>>;

#[derive(Clone, Debug)]
enum Step {
    Add(Vec<u8>),
    Remove(Vec<u8>),
    /// Adds this many members, starting at a number.
    AddMany(u16, u16),
    RemoveMany(u16, u16),
    /// Continues with a clone; the original must not change.
    Clone,
}

fn numbered(number: u16) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn member() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => (0..600_u16).prop_map(numbered),
        1 => prop::collection::vec(any::<u8>(), 0..3),
        1 => (0..5_u8, 200..2100_usize).prop_map(|(byte, length)| vec![byte; length]),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => member().prop_map(Step::Add),
        10 => member().prop_map(Step::Remove),
        2 => (0..600_u16, 0..600_u16).prop_map(|(from, count)| Step::AddMany(from, count)),
        2 => (0..600_u16, 0..600_u16).prop_map(|(from, count)| Step::RemoveMany(from, count)),
        1 => Just(Step::Clone),
    ]
}

/// Applies the decoded encoding of an edit, as the target of a copy does.
fn apply(set: &mut Set, edit: SetEdit<'_>) -> usize {
    let mut bytes = Vec::new();
    Set::encode(edit, &mut bytes);
    set.apply(Set::decode(&bytes).unwrap()).0
}

fn run(set: &mut Set, model: &mut Model, step: &Step) {
    let (changed, expected) = match step {
        Step::Add(member) => {
            (apply(set, SetEdit::Add(member)), model.insert(member.clone()).into())
        }
        Step::Remove(member) => (apply(set, SetEdit::Remove(member)), model.remove(member).into()),
        Step::AddMany(from, count) | Step::RemoveMany(from, count) => {
            let members = (*from..from + count).map(numbered);
            let mut bytes = Vec::new();
            members.clone().for_each(|member| EncodedMembers::push(&mut bytes, &member));
            let many = EncodedMembers::new(&bytes);
            match step {
                Step::AddMany(..) => {
                    let expected = members.filter(|member| model.insert(member.clone())).count();
                    (apply(set, SetEdit::AddMany(many)), expected)
                }
                _ => {
                    let expected = members.filter(|member| model.remove(member)).count();
                    (apply(set, SetEdit::RemoveMany(many)), expected)
                }
            }
        }
        Step::Clone => (0, 0),
    };
    assert_eq!(changed, expected);
}

fn contents<'v>(members: impl Iterator<Item = &'v [u8]>) -> Model {
    let mut model = Model::new();
    for member in members {
        assert!(model.insert(member.to_vec()), "{member:?} is shown twice");
    }
    model
}

fn check(set: &Set, model: &Model) {
    let view = set.view();
    assert_eq!(contents(view.iter()), *model);
    assert_eq!(view.len(), model.len());
    assert_eq!(contents((0..view.len()).map(|number| view.nth(number).unwrap())), *model);
    assert!(model.iter().all(|member| view.contains(member)));
    assert!(!view.contains(b"no such member"));
    if let Some(packed) = set.packed() {
        assert_eq!(contents(Set::view_packed(packed).iter()), *model);
    }
    if view.is_integers() {
        let number = |member: &[u8]| std::str::from_utf8(member).unwrap().parse::<i64>().unwrap();
        assert!(view.iter().map(number).is_sorted());
    }
}

/// Copies the set in segments of about 500 bytes.
fn check_copy(set: &Set, model: &Model) {
    let mut copy = Set::default();
    let mut position = Some(0);
    while let Some(from) = position {
        let mut segment = Vec::new();
        position = set.export_from(from, 500, &mut segment);
        let edit = Set::decode(&segment).unwrap();
        let SetEdit::AddMany(members) = edit else { panic!("{edit:?}") };
        assert_eq!(copy.apply(edit).0, members.iter().count(), "nothing is copied twice");
    }
    check(&copy, model);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn a_set_is_a_set_whatever_is_done_to_it(steps in prop::collection::vec(step(), 0..80)) {
        let mut set = Set::default();
        let mut model = Model::new();
        let mut originals = Vec::new();
        for step in &steps {
            if matches!(step, Step::Clone) {
                originals.push((set.clone(), model.clone()));
            }
            run(&mut set, &mut model, step);
        }
        originals.push((set, model));
        for (set, model) in &originals {
            check(set, model);
            check_copy(set, model);
        }
    }

    #[test]
    fn damaged_edits_are_refused_or_harmless(bytes in prop::collection::vec(0..20_u8, 0..40)) {
        if let Some(edit) = Set::decode(&bytes) {
            let mut set = Set::default();
            set.apply(edit);
            check(&set, &contents(set.view().iter()));
        }
    }

    /// Members, and with them pages, are added and removed between the steps.
    #[test]
    fn a_scan_shows_all_that_stays(
        fixed in 0..1000_u16,
        changes in prop::collection::vec((0..1000_u16, any::<bool>()), 0..20),
    ) {
        let mut set = Set::default();
        (0..fixed).for_each(|number| _ = set.apply(SetEdit::Add(&numbered(number))));
        let mut seen = Model::new();
        let mut position = Some(0);
        let mut changes = changes.iter().cycle();
        let mut steps = 0;
        while let Some(from) = position {
            position = set.view().scan(from, |member| _ = seen.insert(member.to_vec()));
            steps += 1;
            let Some((count, adds)) = changes.next() else { continue };
            for number in fixed..fixed + count {
                let member = numbered(number);
                let edit = if *adds { SetEdit::Add(&member) } else { SetEdit::Remove(&member) };
                set.apply(edit);
            }
        }
        prop_assert!((0..fixed).all(|number| seen.contains(&numbered(number))));
        prop_assert!(steps < 2000);
    }
}

#[test]
fn a_small_set_keeps_its_order_and_integers_are_ascending() {
    let mut set = Set::default();
    let mut shown_after = |member: &str| {
        set.apply(SetEdit::Add(member.as_bytes()));
        let members = set.view().iter().map(|member| String::from_utf8_lossy(member).into_owned());
        members.collect::<Vec<_>>().join(" ")
    };
    for member in ["10", "-3", "9", "0", "-20"] {
        shown_after(member);
    }
    assert_eq!(shown_after("9223372036854775807"), "-20 -3 0 9 10 9223372036854775807");
    assert_eq!(shown_after("b"), "-20 -3 0 9 10 9223372036854775807 b");
    assert_eq!(shown_after("1"), "-20 -3 0 9 10 9223372036854775807 b 1");
}
