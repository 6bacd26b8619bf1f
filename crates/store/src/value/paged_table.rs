//! A hash table of pages that grows and shrinks by one page at a time (spiral storage).
//!
//! The hash of a key gives its *place*, a number with the highest bit set. Each page holds the places of one range. With
//! `n` pages the ranges are numbered from `n` to `2n - 1`, and the highest bits of a place are the number of its range.
//! A new page splits range `n` into the ranges `2n` and `2n + 1`, and its removal joins them again. So a change touches
//! at most two pages, however large the table is.
//!
//! Low places are more frequent than high ones, so that range `n` always has the most rows, and pages of all sizes exist
//! in the same proportions at any time. If all places were equally frequent, the usual sizes of pages would change while
//! the table grows, and the allocator would keep a quarter of the memory free for sizes that have become rare.
//!
//! Pages are in groups, and both have reference counts. A clone shares everything; the first write after it copies the
//! list of groups, one group and one page.

use std::sync::Arc;

use super::capacity::arc_bytes;
use super::member_hash::member_hash;
use super::row_edit::{NewDeadline, RowEdit, SplicePlan};
use super::row_page::Page;
use super::rows::{Row, Rows};
use crate::primitives::UnixMillis;
use crate::primitives::cpu_cache::prefetch_all;
use crate::primitives::heap::class_bytes;
use crate::primitives::varint::{ByteReader, put_bytes, put_length};

/// A page is added when there are more rows per page than this.
const PAGE_ROWS: usize = 24;
/// A page is added when there are more bytes of rows per page than this.
const PAGE_BYTES: usize = 1024;
/// Longer keys and values have their own allocations.
const INLINE_BYTES_MAX: usize = 512;
const GROUP_PAGES: usize = 128;
const HIGHEST_BIT: u64 = 1 << 63;
/// Stands for "no deadline" in `soonest`.
const NEVER: UnixMillis = UnixMillis(u64::MAX);

/// A hash table of pages that grows and shrinks by one page at a time.
#[derive(Clone)]
pub(super) struct PagedTable<const VALUES: bool> {
    groups: Arc<Vec<PageGroup>>,
    pages: usize,
    rows: usize,
    /// Bytes of all rows, without keys and values that have their own allocations.
    row_bytes: usize,
    /// Bytes of all allocations except the list of groups.
    heap_bytes: usize,
    soonest: UnixMillis,
}

#[derive(Clone)]
struct PageGroup {
    list: Arc<GroupPages>,
    rows: usize,
    soonest: UnixMillis,
}

#[derive(Clone, Default)]
struct GroupPages {
    pages: Vec<CountedPage>,
    /// The earliest deadline in each page. Empty until a row gets a deadline.
    soonest: Vec<UnixMillis>,
}

#[derive(Clone)]
struct CountedPage {
    page: Page,
    rows: u32,
}

fn earliest(deadlines: impl Iterator<Item = UnixMillis>) -> UnixMillis {
    deadlines.min().unwrap_or(NEVER)
}

/// Returns the place of a hash. The lowest places are twice as frequent as the highest ones.
#[inline]
pub(super) fn place(hash: u64) -> u64 {
    // In units of 2^63, `x` is evenly distributed from 1 to 2, and the place is (x² + 2) / 3. The highest bits of the
    // hash are left out, since they are the tags of the rows.
    let x = u128::from(HIGHEST_BIT | (hash << 7));
    let square = ((x * x) >> u64::BITS) as u64;
    HIGHEST_BIT | (square / 3 * 2 + u64::MAX / 3)
}

/// Returns the number of the range that holds a place in a table of `pages` pages, and log2 of the range's length.
#[inline]
fn range_of(place: u64, pages: usize) -> (usize, u32) {
    let lg_length = (pages as u64).leading_zeros();
    match (place >> lg_length) as usize {
        range if range < pages => ((place >> (lg_length - 1)) as usize, lg_length - 1),
        range => (range, lg_length),
    }
}

/// Returns the number of the page for a range. When a range is split, the lower half stays in its page, and the upper
/// half goes to a new one at the end.
#[inline]
fn page_of(range: usize) -> usize {
    range >> range.trailing_zeros() >> 1
}

/// Returns the number of the page for rows with this hash in a table of `pages` pages.
#[inline]
fn home(hash: u64, pages: usize) -> usize {
    page_of(range_of(place(hash), pages).0)
}

impl GroupPages {
    fn heap_bytes(&self) -> usize {
        arc_bytes(size_of::<Self>())
            + class_bytes(self.pages.capacity() * size_of::<CountedPage>())
            + class_bytes(self.soonest.capacity() * size_of::<UnixMillis>())
    }

    fn set_soonest(&mut self, page: usize, soonest: UnixMillis) {
        if soonest == NEVER && self.soonest.is_empty() {
            return;
        }
        if self.soonest.len() < self.pages.len() {
            self.soonest.resize(self.pages.len(), NEVER);
        }
        self.soonest[page] = soonest;
    }
}

impl<const VALUES: bool> PagedTable<VALUES> {
    pub(super) fn new() -> Self {
        let mut table = Self {
            groups: Arc::default(),
            pages: 0,
            rows: 0,
            row_bytes: 0,
            heap_bytes: 0,
            soonest: NEVER,
        };
        table.push_page();
        table
    }

    pub(super) fn len(&self) -> usize {
        self.rows
    }

    /// Returns the bytes of all rows, without keys and values that have their own allocations.
    pub(super) fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Returns whether an unchanged clone shares all pages.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.groups) > 1
    }

    pub(super) fn heap_bytes(&self) -> usize {
        arc_bytes(size_of::<Vec<PageGroup>>())
            + class_bytes(self.groups.capacity() * size_of::<PageGroup>())
            + self.heap_bytes
    }

    /// Returns the earliest deadline of a row.
    pub(super) fn soonest(&self) -> Option<UnixMillis> {
        Some(self.soonest).filter(|soonest| *soonest != NEVER)
    }

    fn page(&self, number: usize) -> &CountedPage {
        &self.groups[number / GROUP_PAGES].list.pages[number % GROUP_PAGES]
    }

    /// Returns the page that holds a place, and the first place after its range, or `None` for the last range.
    pub(super) fn page_at(&self, place: u64) -> (&Page, Option<u64>) {
        let (range, lg_length) = range_of(place, self.pages);
        let end = (range as u64 + 1) << lg_length;
        (&self.page(page_of(range)).page, Some(end).filter(|end| *end != 0))
    }

    /// Returns the pages from number `first` on, with their numbers.
    pub(super) fn pages_from(&self, first: usize) -> impl Iterator<Item = (usize, &Page)> {
        (first..self.pages).map(|number| (number, &self.page(number).page))
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Row<'_>> {
        let hash = member_hash(key);
        let rows: Rows<'_, VALUES> = self.page(home(hash, self.pages)).page.rows();
        prefetch_all(rows.parts().0);
        rows.find(hash, key).map(|found| found.row)
    }

    /// Returns all rows, in no particular order.
    pub(super) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        let pages = self.groups.iter().flat_map(|group| &group.list.pages);
        pages.flat_map(|counted| counted.page.rows::<VALUES>())
    }

    /// Returns row number `number` in the order of [`rows`](Self::rows).
    pub(super) fn nth(&self, mut number: usize) -> Option<Row<'_>> {
        let mut passed = |rows: usize| {
            let is_here = number < rows;
            if !is_here {
                number -= rows;
            }
            is_here
        };
        let group = self.groups.iter().find(|group| passed(group.rows))?;
        let page = group.list.pages.iter().find(|page| passed(page.rows as usize))?;
        page.page.rows::<VALUES>().nth(number)
    }

    /// Returns the rows whose deadlines are not after `now`.
    pub(super) fn due(&self, now: UnixMillis) -> impl Iterator<Item = Row<'_>> {
        let groups = self.groups.iter().filter(move |group| group.soonest <= now);
        let pages = groups.flat_map(|group| group.list.pages.iter().zip(&group.list.soonest));
        let pages = pages.filter(move |(_, soonest)| **soonest <= now).map(|(page, _)| page);
        let rows = pages.flat_map(|counted| counted.page.rows::<VALUES>());
        rows.filter(move |row| row.is_due(now))
    }

    /// Appends the number of pages and all rows, without their deadlines.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_length(out, self.pages);
        for row in self.rows() {
            put_bytes(out, row.key);
            put_bytes(out, row.value);
        }
    }

    /// Decodes what [`encode`](Self::encode) has written. Each row gets its former page and its place in it.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader(bytes);
        let mut table = Self::new();
        (1..reader.length()?).for_each(|_| table.push_page());
        while !reader.is_empty() {
            let key = reader.bytes()?;
            let value = reader.bytes()?;
            table.edit_page(key, RowEdit::Put { value, deadline: NewDeadline::Is(None) });
        }
        Some(table)
    }

    /// Copies the page with this number to new allocations. Returns the number of the next one.
    pub(super) fn reallocate(&mut self, number: usize) -> Option<usize> {
        if number < self.pages {
            self.change_page(number, 0, false, Page::reallocate);
        }
        Some(number + 1).filter(|next| *next < self.pages)
    }

    /// Makes a change. Returns by how much the number of rows has changed, `None` if nothing has.
    pub(super) fn edit(&mut self, key: &[u8], edit: RowEdit<'_>) -> Option<isize> {
        self.edit_page(key, edit).inspect(|_| self.resize())
    }

    /// Makes a change like [`edit`](Self::edit), but keeps the number of pages.
    #[inline(always)]
    fn edit_page(&mut self, key: &[u8], edit: RowEdit<'_>) -> Option<isize> {
        let hash = member_hash(key);
        let number = home(hash, self.pages);
        let rows: Rows<'_, VALUES> = self.page(number).page.rows();
        prefetch_all(rows.parts().0);
        // Borrowed, since a plan is expensive to move.
        let Some(plan) = &SplicePlan::new(rows, hash, key, edit, INLINE_BYTES_MAX) else {
            return None;
        };
        self.change_page(number, plan.added, plan.changes_deadlines, |page| {
            page.splice(&plan.splice);
        });
        Some(plan.added)
    }

    /// Changes one page and updates the counters.
    #[inline(always)]
    fn change_page(
        &mut self,
        number: usize,
        added: isize,
        changes_deadlines: bool,
        change: impl FnOnce(&mut Page),
    ) {
        let group = &mut Arc::make_mut(&mut self.groups)[number / GROUP_PAGES];
        let list_before = group.list.heap_bytes();
        let list = Arc::make_mut(&mut group.list);
        let counted = &mut list.pages[number % GROUP_PAGES];
        self.row_bytes -= counted.page.row_bytes();
        self.heap_bytes -= list_before + counted.page.heap_bytes();
        change(&mut counted.page);
        self.row_bytes += counted.page.row_bytes();
        self.heap_bytes += counted.page.heap_bytes();
        counted.rows = counted.rows.wrapping_add_signed(added as i32);
        group.rows = group.rows.wrapping_add_signed(added);
        self.rows = self.rows.wrapping_add_signed(added);
        let before = group.soonest;
        if changes_deadlines {
            let soonest = earliest(counted.page.rows::<VALUES>().filter_map(|row| row.deadline));
            list.set_soonest(number % GROUP_PAGES, soonest);
            group.soonest = earliest(list.soonest.iter().copied());
        }
        self.heap_bytes += list.heap_bytes();
        if group.soonest <= self.soonest {
            self.soonest = group.soonest;
        } else if before == self.soonest {
            self.soonest = earliest(self.groups.iter().map(|group| group.soonest));
        }
    }

    /// Adds a page if the pages are full, or removes some if they are half empty.
    #[inline(always)]
    fn resize(&mut self) {
        let full = (self.rows / PAGE_ROWS).max(self.row_bytes / PAGE_BYTES);
        if full >= self.pages {
            return self.split();
        }
        // A row may be as long as a page, and without it the table may have two pages too many.
        for _ in 0..2 {
            if 2 * full + 1 < self.pages {
                self.merge();
            }
        }
    }

    /// Adds a page and moves the rows in the upper half of the first range to it.
    #[cold]
    fn split(&mut self) {
        let source = page_of(self.pages);
        let target = self.pages;
        let page = self.page(source).page.clone();
        let is_upper = |key: &[u8]| home(member_hash(key), target + 1) == target;
        let (low, high, moved) = page.split::<VALUES>(is_upper);
        let has_deadlines = self.soonest != NEVER;
        self.change_page(source, -(moved as isize), has_deadlines, |page| *page = low);
        self.push_page();
        self.change_page(target, moved as isize, has_deadlines, |page| *page = high);
    }

    /// Removes the last page and returns its rows to the page from which it was split.
    #[cold]
    fn merge(&mut self) {
        let last = self.pages - 1;
        let target = page_of(last);
        let CountedPage { page, rows } = self.page(last).clone();
        let has_deadlines = self.soonest != NEVER;
        self.change_page(last, -(rows as isize), has_deadlines, |page| {
            *page = Page::new(&[], Vec::new())
        });
        self.pop_page();
        self.change_page(target, rows as isize, has_deadlines, |target| {
            target.append::<VALUES>(&page)
        });
    }

    /// Adds an empty page at the end.
    fn push_page(&mut self) {
        let groups = Arc::make_mut(&mut self.groups);
        if self.pages.is_multiple_of(GROUP_PAGES) {
            let list = Arc::<GroupPages>::default();
            self.heap_bytes += list.heap_bytes();
            groups.push(PageGroup { list, rows: 0, soonest: NEVER });
        }
        let Some(group) = groups.last_mut() else { return };
        self.heap_bytes -= group.list.heap_bytes();
        let list = Arc::make_mut(&mut group.list);
        let page = Page::new(&[], Vec::new());
        self.heap_bytes += page.heap_bytes();
        list.pages.push(CountedPage { page, rows: 0 });
        if !list.soonest.is_empty() {
            list.soonest.push(NEVER);
        }
        self.heap_bytes += list.heap_bytes();
        self.pages += 1;
    }

    /// Removes the last page, which must be empty.
    fn pop_page(&mut self) {
        let groups = Arc::make_mut(&mut self.groups);
        let Some(group) = groups.last_mut() else { return };
        self.heap_bytes -= group.list.heap_bytes();
        let list = Arc::make_mut(&mut group.list);
        self.heap_bytes -= list.pages.pop().map_or(0, |counted| counted.page.heap_bytes());
        list.soonest.truncate(list.pages.len());
        self.pages -= 1;
        match list.pages.is_empty() {
            true => drop(groups.pop()),
            false => self.heap_bytes += list.heap_bytes(),
        }
    }
}

#[cfg(test)]
mod tests;
