//! Compares paged hash tables with maps of the standard library.

use proptest::prelude::*;

use super::*;
use crate::value::members::MembersView;
use crate::value::row_edit::NewDeadline;

/// Recomputes all counters.
fn recounted<const VALUES: bool>(table: &PagedTable<VALUES>) -> PagedTable<VALUES> {
    let mut counted = table.clone();
    let pages = || table.groups.iter().flat_map(|group| &group.list.pages);
    counted.pages = pages().count();
    counted.rows = pages().map(|counted| counted.page.rows::<VALUES>().count()).sum();
    counted.row_bytes = pages().map(|counted| counted.page.row_bytes()).sum();
    counted.heap_bytes = pages().map(|counted| counted.page.heap_bytes()).sum::<usize>()
        + table.groups.iter().map(|group| group.list.heap_bytes()).sum::<usize>();
    let deadlines = table.rows().filter_map(|row| row.deadline);
    counted.soonest = deadlines.min().unwrap_or(NEVER);
    counted
}

fn check<const VALUES: bool>(table: &PagedTable<VALUES>) {
    let figures = |table: &PagedTable<VALUES>| {
        (table.pages, table.rows, table.row_bytes, table.heap_bytes, table.soonest)
    };
    assert_eq!(figures(table), figures(&recounted(table)));
    for group in table.groups.iter() {
        assert_eq!(group.rows, group.list.pages.iter().map(|page| page.rows as usize).sum());
    }
    // There are neither too many nor too few pages.
    let load = table.rows.div_ceil(PAGE_ROWS).max(table.row_bytes.div_ceil(PAGE_BYTES));
    assert!(table.pages <= 2 * load + 2 && load <= table.pages + 1, "{load} {}", table.pages);
}

#[derive(Clone, Debug)]
enum Step {
    Put { from: u16, count: u16, length: usize, deadline: Option<u64> },
    Remove { from: u16, count: u16 },
    Clone,
    DropClones,
}

fn step() -> impl Strategy<Value = Step> {
    let length = prop_oneof![4 => 0..30_usize, 1 => 200..1000_usize];
    prop_oneof![
        4 => (0..9000_u16, 0..2000_u16, length, prop::option::of(1..1000_u64))
            .prop_map(|(from, count, length, deadline)| Step::Put { from, count, length, deadline }),
        3 => (0..9000_u16, 0..4000_u16).prop_map(|(from, count)| Step::Remove { from, count }),
        2 => Just(Step::Clone),
        1 => Just(Step::DropClones),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    #[test]
    fn what_is_counted_on_the_way_is_what_is_there(steps in prop::collection::vec(step(), 0..20)) {
        let mut table = PagedTable::<true>::new();
        let mut clones = Vec::new();
        for step in steps {
            match step {
                Step::Put { from, count, length, deadline } => {
                    let value = vec![b'v'; length];
                    let deadline = NewDeadline::Is(deadline.map(UnixMillis));
                    for number in from..from + count {
                        table.edit(&number.to_le_bytes(), RowEdit::Put { value: &value, deadline });
                    }
                }
                Step::Remove { from, count } => {
                    for number in from..from + count {
                        table.edit(&number.to_le_bytes(), RowEdit::Remove);
                    }
                }
                Step::Clone => clones.push(table.clone()),
                Step::DropClones => clones.clear(),
            }
            check(&table);
            clones.iter().for_each(check);
        }
    }
}

#[test]
fn a_table_without_its_long_rows_has_few_pages() {
    let mut table = PagedTable::<true>::new();
    let value = vec![b'v'; 507];
    for number in 0..1000_u16 {
        let put = RowEdit::Put { value: &value, deadline: NewDeadline::Is(None) };
        table.edit(&number.to_le_bytes(), put);
    }
    assert!(table.pages > 400);
    for number in 0..1000_u16 {
        table.edit(&number.to_le_bytes(), RowEdit::Remove);
        check(&table);
    }
    assert_eq!(table.pages, 1);
}

#[test]
fn a_table_that_is_filled_from_a_copy_has_no_crowded_page_on_the_way() {
    const ROWS: u32 = 20_000;
    let mut table = PagedTable::<false>::new();
    let put = RowEdit::Put { value: b"", deadline: NewDeadline::Is(None) };
    for number in 0..ROWS {
        table.edit(&number.to_le_bytes(), put);
    }
    let mut copy = PagedTable::<false>::new();
    let mut position = Some(0);
    let mut fullest = 0;
    while let Some(from) = position {
        position = MembersView::Paged(&table).export(from, |row| {
            copy.edit(row.key, put);
            !copy.len().is_multiple_of(7)
        });
        let pages = copy.groups.iter().flat_map(|group| &group.list.pages);
        fullest = fullest.max(pages.map(|page| page.rows).max().unwrap_or(0));
    }
    assert_eq!(copy.len(), ROWS as usize);
    assert!(fullest < 10 * PAGE_ROWS as u32, "{fullest} rows in one page");
}

#[test]
fn while_a_table_grows_it_never_has_fewer_pages_of_any_size() {
    let mut table = PagedTable::<false>::new();
    let mut before = [0; 4];
    for number in 0..80_000_u32 {
        table.edit(
            &number.to_le_bytes(),
            RowEdit::Put { value: b"", deadline: NewDeadline::Is(None) },
        );
        if number >= 10_000 && number % 5000 == 0 {
            let mut sizes = [0; 4];
            for page in table.groups.iter().flat_map(|group| &group.list.pages) {
                sizes[(page.rows as usize / 8).clamp(1, 4) - 1] += 1;
            }
            let is_kept = |(now, before): (&i32, &i32)| now * 10 >= before * 9;
            assert!(sizes.iter().zip(&before).all(is_kept), "{before:?}, then {sizes:?}");
            before = sizes;
        }
    }
}
