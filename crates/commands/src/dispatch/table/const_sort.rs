//! Puts the rows of all families into one array, sorted by name, when the program is compiled.

use std::cmp::Ordering;

use crate::api::spec::Spec;
use crate::families::string;

/// Returns the number of rows.
pub(super) const fn count(families: &[&[&Spec]]) -> usize {
    let mut count = 0;
    let mut family = 0;
    while family < families.len() {
        count += families[family].len();
        family += 1;
    }
    count
}

/// Returns all rows in the order of their names.
///
/// # Panics
/// When two rows have the same name, with that name. It is called at compile time alone.
pub(super) const fn sorted<const COUNT: usize>(
    families: &[&'static [&'static Spec]],
) -> [&'static Spec; COUNT] {
    // A placeholder until the rows are inserted.
    let mut rows = [&string::get::SPEC; COUNT];
    let mut len = 0;
    let mut family = 0;
    while family < families.len() {
        let mut row = 0;
        while row < families[family].len() {
            insert(&mut rows, len, families[family][row]);
            len += 1;
            row += 1;
        }
        family += 1;
    }
    rows
}

/// Copies the rows into one array.
pub(super) const fn copied<const COUNT: usize>(rows: &[&Spec; COUNT]) -> [Spec; COUNT] {
    let mut copies = [string::get::SPEC; COUNT];
    let mut row = 0;
    while row < COUNT {
        copies[row] = *rows[row];
        row += 1;
    }
    copies
}

/// Returns references to the rows.
pub(super) const fn references<const COUNT: usize>(
    rows: &'static [Spec; COUNT],
) -> [&'static Spec; COUNT] {
    let mut references = [&rows[0]; COUNT];
    let mut row = 0;
    while row < COUNT {
        references[row] = &rows[row];
        row += 1;
    }
    references
}

/// Puts one more row where it belongs among the first `len`, which are sorted.
const fn insert(rows: &mut [&'static Spec], len: usize, new: &'static Spec) {
    let mut low = 0;
    let mut high = len;
    while low < high {
        let middle = usize::midpoint(low, high);
        match compare(rows[middle].name.as_bytes(), new.name.as_bytes()) {
            Ordering::Less => low = middle + 1,
            Ordering::Greater => high = middle,
            Ordering::Equal => panic!("{}", new.name),
        }
    }
    let mut at = len;
    while at > low {
        rows[at] = rows[at - 1];
        at -= 1;
    }
    rows[low] = new;
}

/// Returns the names of rows, in their order.
pub(super) const fn names<const COUNT: usize>(
    rows: &[&'static Spec; COUNT],
) -> [&'static str; COUNT] {
    let mut names = [""; COUNT];
    let mut row = 0;
    while row < COUNT {
        names[row] = rows[row].name;
        row += 1;
    }
    names
}

const fn compare(left: &[u8], right: &[u8]) -> Ordering {
    let mut at = 0;
    while at < left.len() && at < right.len() {
        if left[at] < right[at] {
            return Ordering::Less;
        }
        if left[at] > right[at] {
            return Ordering::Greater;
        }
        at += 1;
    }
    if left.len() < right.len() {
        Ordering::Less
    } else if left.len() > right.len() {
        Ordering::Greater
    } else {
        Ordering::Equal
    }
}
