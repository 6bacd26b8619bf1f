//! The entries of a stream: a tree of pages.

use super::StreamId;
use super::page::{EntryPage, PageEntries, StreamEntry};
use crate::value::tree::{Page, Tree};

/// The entries of a large stream in order. Positions count from 0.
#[derive(Clone, Default)]
pub(super) struct Entries(pub(super) Tree<EntryPage>);

impl Entries {
    /// Makes a tree with a single page.
    pub(super) fn of_page(page: EntryPage) -> Self {
        Self(Tree::new(page))
    }

    /// Returns the page if it is the only one.
    pub(super) fn only_page(&self) -> Option<&EntryPage> {
        self.0.only_page()
    }

    /// Returns whether an unchanged clone shares all pages.
    pub(super) fn is_shared(&self) -> bool {
        self.0.is_shared()
    }

    pub(super) fn view(&self) -> EntriesView<'_> {
        EntriesView::Pages(&self.0)
    }

    /// Returns the bytes of all allocations.
    pub(super) fn heap_bytes(&self) -> u64 {
        self.0.heap_bytes() as u64
    }

    /// Appends an entry, whose id must be above all others.
    pub(super) fn push(&mut self, entry: StreamEntry<'_>) {
        self.0.edit_at(usize::MAX, |page, _| {
            if page.push(entry) {
                return ((), None);
            }
            page.shrink();
            let mut next = EntryPage::default();
            next.push(entry);
            ((), Some(next))
        });
    }

    /// Removes an entry. Returns false when there is none with this id.
    pub(super) fn remove(&mut self, id: StreamId) -> bool {
        self.0.edit_by(
            |base| *base <= id,
            |page, _| {
                let place = page.entries().position(|entry| entry.id == id);
                if let Some(place) = place {
                    page.remove(place..place + 1);
                }
                (place.is_some(), None)
            },
        )
    }

    /// Removes all entries up to `last`. Returns their number.
    pub(super) fn remove_through(&mut self, last: StreamId) -> u64 {
        let (page, start) = self.0.page_by(|base| *base <= last);
        let removed = start + page.entries().take_while(|entry| entry.id <= last).count();
        self.0.remove(0..removed);
        removed as u64
    }
}

/// A view of the entries of a small or large stream.
#[derive(Clone, Copy)]
pub(super) enum EntriesView<'v> {
    /// A single page with this number of entries.
    Page(usize, &'v [u8]),
    Pages(&'v Tree<EntryPage>),
}

/// A view of one page.
#[derive(Clone, Copy)]
pub(super) struct PageView<'v> {
    pub(super) bytes: &'v [u8],
    /// The position of the page's first entry.
    pub(super) start: usize,
    /// The position after the page's last entry.
    pub(super) end: usize,
}

impl<'v> PageView<'v> {
    fn new((page, start): (&'v EntryPage, usize)) -> Self {
        Self { bytes: page.bytes(), start, end: start + page.len() }
    }

    pub(super) fn entries(self) -> PageEntries<'v> {
        PageEntries::new(self.bytes)
    }
}

impl<'v> EntriesView<'v> {
    /// Returns the number of entries.
    pub(super) fn len(self) -> usize {
        match self {
            Self::Page(len, _) => len,
            Self::Pages(pages) => pages.len(),
        }
    }

    /// Returns the page that holds `id`, or would hold it.
    pub(super) fn page_of(self, id: StreamId) -> PageView<'v> {
        match self {
            Self::Page(end, bytes) => PageView { bytes, start: 0, end },
            Self::Pages(pages) => PageView::new(pages.page_by(|base| *base <= id)),
        }
    }

    /// Returns the page that holds the entry at `position`, `None` beyond the end.
    pub(super) fn page_at(self, position: usize) -> Option<PageView<'v>> {
        if position >= self.len() {
            return None;
        }
        Some(match self {
            Self::Page(end, bytes) => PageView { bytes, start: 0, end },
            Self::Pages(pages) => PageView::new(pages.page_at(position)),
        })
    }

    /// Returns all pages that have entries, in order.
    pub(super) fn pages(self) -> impl Iterator<Item = PageView<'v>> {
        std::iter::successors(self.page_at(0), move |page| self.page_at(page.end))
    }

    /// Returns the entries from `first` to `last`, in order.
    pub(super) fn range(self, first: StreamId, last: StreamId) -> StreamRange<'v> {
        let page = self.page_of(first);
        StreamRange { entries: self, page: page.entries(), next: page.end, first, last }
    }

    /// Returns the entries from `last` down to `first`.
    pub(super) fn range_back(self, first: StreamId, last: StreamId) -> StreamRangeBack<'v> {
        let page = self.page_of(last);
        let mut range = StreamRangeBack { entries: self, page, found: Vec::new(), first, last };
        range.find();
        range
    }
}

/// An iterator over the entries between two ids, in order.
#[derive(Clone)]
pub struct StreamRange<'v> {
    entries: EntriesView<'v>,
    page: PageEntries<'v>,
    /// The position of the next page.
    next: usize,
    first: StreamId,
    last: StreamId,
}

impl<'v> Iterator for StreamRange<'v> {
    type Item = StreamEntry<'v>;

    fn next(&mut self) -> Option<StreamEntry<'v>> {
        loop {
            let first = self.first;
            if let Some(entry) = self.page.find(|entry| entry.id >= first) {
                return Some(entry).filter(|entry| entry.id <= self.last);
            }
            let page = self.entries.page_at(self.next)?;
            (self.page, self.next) = (page.entries(), page.end);
        }
    }
}

/// An iterator over the entries between two ids, in reverse order.
#[derive(Clone)]
pub struct StreamRangeBack<'v> {
    entries: EntriesView<'v>,
    page: PageView<'v>,
    /// The entries of the current page that are left, the next one last. Each item reads the page from its entry on.
    found: Vec<PageEntries<'v>>,
    first: StreamId,
    last: StreamId,
}

impl StreamRangeBack<'_> {
    /// Collects the entries of the current page that are in the range.
    fn find(&mut self) {
        let mut entries = self.page.entries();
        loop {
            let from_here = entries;
            let Some(entry) = entries.next().filter(|entry| entry.id <= self.last) else { return };
            if entry.id >= self.first {
                self.found.push(from_here);
            }
        }
    }
}

impl<'v> Iterator for StreamRangeBack<'v> {
    type Item = StreamEntry<'v>;

    fn next(&mut self) -> Option<StreamEntry<'v>> {
        while self.found.is_empty() {
            if self.page.entries().base() <= self.first {
                return None;
            }
            self.page = self.entries.page_at(self.page.start.checked_sub(1)?)?;
            self.find();
        }
        self.found.pop()?.next()
    }
}

#[cfg(test)]
impl Entries {
    /// Checks the counters against a recount.
    pub(super) fn assert_counts(&self) {
        for page in self.view().pages() {
            assert_eq!(page.entries().count(), page.end - page.start);
        }
    }
}
