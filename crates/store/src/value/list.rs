//! Lists.
//!
//! A small list is one byte string (see `value/packed_strings.rs`). A large list is a tree of such strings, its pages.
//! Members above 1 KB have their own page.

mod edit;
mod page;
#[cfg(test)]
mod tests;

use std::ops::Range;

use super::packed_strings::{InsertOrder, PackedStrings};
use super::tree::{Page as _, Tree};
use super::{ByteStrings, Collection};
use crate::primitives::varint::put_bytes;
pub use edit::{ListEdit, ListPositions};
use page::Page;

/// A list of byte strings. Positions count from 0 at the head.
#[derive(Clone, Default)]
pub struct List {
    pages: Tree<Page>,
}

/// A view of a list for reading.
#[derive(Clone, Copy)]
pub struct ListView<'v>(Pages<'v>);

#[derive(Clone, Copy)]
enum Pages<'v> {
    Packed(PackedStrings<'v>),
    Tree(&'v Tree<Page>),
}

/// An iterator over a range of a list, from both ends.
#[derive(Clone)]
pub struct ListRange<'v> {
    list: ListView<'v>,
    /// The positions that are left.
    range: Range<usize>,
    /// The rest of the current page at the front, and at the back.
    front: PackedStrings<'v>,
    back: PackedStrings<'v>,
}

impl Collection for List {
    type View<'v> = ListView<'v>;
    type Edit<'a> = ListEdit<'a>;
    /// The length of the list after the change.
    type Change = usize;

    fn from_packed(bytes: &[u8]) -> List {
        List { pages: Tree::new(Page::from_packed(bytes)) }
    }

    fn packed(&self) -> Option<&[u8]> {
        self.pages.only_page()?.packed()
    }

    fn view_packed(bytes: &[u8]) -> ListView<'_> {
        ListView(Pages::Packed(PackedStrings::new(bytes)))
    }

    fn view(&self) -> ListView<'_> {
        ListView(Pages::Tree(&self.pages))
    }

    fn is_gone(&self) -> bool {
        self.pages.len() == 0
    }

    fn apply(&mut self, edit: ListEdit<'_>) -> usize {
        match edit {
            ListEdit::PushFront(members) => self.push_front(members),
            ListEdit::PushBack(members) => self.insert(self.pages.len(), members),
            ListEdit::Insert { position: 0, member } => {
                self.push_front(ByteStrings::Given(&[member]));
            }
            ListEdit::Insert { position, member } => {
                self.insert(position.min(self.pages.len()), ByteStrings::Given(&[member]));
            }
            ListEdit::Set { position, member } => self.set(position, member),
            ListEdit::Remove { position, count } => self.remove(position, count),
            ListEdit::RemoveEach(positions) => self.remove_each(positions),
        }
        self.pages.len()
    }

    fn heap_bytes(&self) -> u64 {
        self.pages.heap_bytes() as u64
    }

    fn inverse(&self, edit: ListEdit<'_>) -> Option<Vec<u8>> {
        super::inverse::of_list(self.view(), edit)
    }

    fn is_shared(&self) -> bool {
        self.pages.is_shared()
    }

    fn reallocate(&mut self, position: usize) -> Option<usize> {
        self.pages.reallocate(position)
    }

    fn encode(edit: ListEdit<'_>, out: &mut Vec<u8>) {
        edit.encode(out);
    }

    fn decode(bytes: &[u8]) -> Option<ListEdit<'_>> {
        ListEdit::decode(bytes)
    }

    /// `position` is a position in the list.
    fn export_from(&self, position: u64, bytes_max: usize, out: &mut Vec<u8>) -> Option<u64> {
        edit::begin_push_back(out);
        let len = self.pages.len();
        let from = usize::try_from(position).map_or(len, |position| position.min(len));
        let begin = out.len();
        for (copied, member) in self.view().range(from..len).enumerate() {
            if copied > 0 && out.len() - begin + member.len() > bytes_max {
                return Some((from + copied) as u64);
            }
            put_bytes(out, member);
        }
        None
    }
}

impl List {
    fn push_front(&mut self, mut new: ByteStrings<'_>) {
        while !new.is_empty() {
            self.pages.edit_at(0, |page, _| {
                if page.insert(0, &mut new, InsertOrder::Reversed) > 0 {
                    return ((), None);
                }
                let first = Page::of(&mut new, InsertOrder::Reversed);
                ((), Some(std::mem::replace(page, first)))
            });
        }
    }

    /// Inserts members before the one at `position`, which is 0 only if the list is empty.
    fn insert(&mut self, mut position: usize, mut new: ByteStrings<'_>) {
        while !new.is_empty() {
            let inserted = self.pages.edit_at(position, |page, start| {
                (page.insert(position - start, &mut new, InsertOrder::Given), None)
            });
            position += inserted;
            if inserted > 0 {
                continue;
            }
            // The page is full: insert at the end of the page before, in a new page between them, or after a split.
            position += self.pages.edit_at(position.saturating_sub(1), |page, start| {
                let index = position - start;
                if index < page.len() {
                    return (0, Some(page.split_off(index)));
                }
                match page.insert(index, &mut new, InsertOrder::Given) {
                    0 => {
                        let next = Page::of(&mut new, InsertOrder::Given);
                        (next.len(), Some(next))
                    }
                    inserted => (inserted, None),
                }
            });
        }
    }

    fn set(&mut self, position: usize, member: &[u8]) {
        if position >= self.pages.len() {
            return;
        }
        let is_replaced = self
            .pages
            .edit_at(position, |page, start| (page.replace(position - start, member), None));
        if !is_replaced {
            self.pages.remove(position..position + 1);
            self.apply(ListEdit::Insert { position, member });
        }
    }

    fn remove(&mut self, position: usize, count: usize) {
        // Usually all members are in one page: then this edit removes them, and nothing is left for the tree to remove.
        let removed = self.pages.edit_at(position, |page, start| {
            let index = position - start;
            let len = page.len();
            let range = index.min(len)..index.saturating_add(count).min(len);
            page.remove(range.clone());
            (range.len(), None)
        });
        if removed < count {
            self.pages.remove(position..position.saturating_add(count - removed));
        }
    }

    fn remove_each(&mut self, positions: ListPositions<'_>) {
        let mut positions = positions.peekable();
        let mut removed = 0;
        while let Some(first) = positions.next_if(|position| position - removed < self.pages.len())
        {
            self.pages.edit_at(first - removed, |page, start| {
                let end = start + page.len() + removed;
                let mut next = Some(first);
                while let Some(position) = next {
                    let index = position - removed - start;
                    page.remove(index..index + 1);
                    removed += 1;
                    next = positions.next_if(|position| *position < end);
                }
                ((), None)
            });
        }
    }
}

impl<'v> ListView<'v> {
    /// Returns the number of members.
    pub fn len(self) -> usize {
        match self.0 {
            Pages::Packed(members) => members.len(),
            Pages::Tree(pages) => pages.len(),
        }
    }

    /// Returns whether the list is empty.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns the member at a position.
    pub fn get(self, position: usize) -> Option<&'v [u8]> {
        self.members_from(position).next()
    }

    /// Returns the members in a range of positions. Positions beyond the end are ignored.
    pub fn range(self, range: Range<usize>) -> ListRange<'v> {
        let end = range.end.min(self.len());
        let (front, back) = Default::default();
        ListRange { list: self, range: range.start.min(end)..end, front, back }
    }

    /// Returns all members.
    pub fn iter(self) -> ListRange<'v> {
        self.range(0..usize::MAX)
    }

    /// Returns the page that holds `position`, and the index of the member in it.
    fn page(self, position: usize) -> (PackedStrings<'v>, usize) {
        match self.0 {
            Pages::Packed(members) => (members, position),
            Pages::Tree(pages) => {
                let (page, start) = pages.page_at(position);
                (page.members(), position - start)
            }
        }
    }

    fn members_from(self, position: usize) -> PackedStrings<'v> {
        let (page, index) = self.page(position);
        page.after(index)
    }
}

impl<'v> Iterator for ListRange<'v> {
    type Item = &'v [u8];

    #[inline]
    fn next(&mut self) -> Option<&'v [u8]> {
        let position = self.range.next()?;
        self.front.next().or_else(|| {
            self.front = self.list.members_from(position);
            self.front.next()
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.range.size_hint()
    }
}

impl DoubleEndedIterator for ListRange<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let position = self.range.next_back()?;
        self.back.next_back().or_else(|| {
            let (page, index) = self.list.page(position);
            self.back = page.first(index + 1);
            self.back.next_back()
        })
    }
}

impl ExactSizeIterator for ListRange<'_> {}
