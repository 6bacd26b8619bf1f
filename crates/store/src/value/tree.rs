//! A B+ tree of pages that counts its members. Lists search it by position, sorted sets by score and member, streams by
//! id.
//!
//! The tree knows the number of members of each page and, if the members are ordered, a [`Separator`](Page::Separator) that
//! separates each page from the one before. Each type implements [`Page`] with its own format. All changes of members
//! go through [`Tree::edit_at`] and [`Tree::edit_by`], which find one page and call a function to change it.
//!
//! Clones share all nodes. A change after a clone copies the path from the root to one page.
//!
//! ```text
//! let (page, start) = tree.page_by(|separator| *separator <= id);   // the page for `id`, and its first position
//! tree.edit_by(|separator| *separator <= id, |page, start| {
//!     let next = page.insert(id, fields);                  // the right half, if the page was full
//!     ((), next)
//! });
//! ```

mod inner_node;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use super::capacity::arc_bytes;
use super::copy_on_write::count_if_shared;
use inner_node::{InnerNode, PageSearch, PositionSearch, SeparatorSearch};

/// A leaf of a [`Tree`] with some members.
///
/// A page has at least one member, except for the only page of an empty tree.
pub(crate) trait Page: Clone + Default {
    /// Separates a page from the one before: members before are below it, members of the page are at or above it. `()`
    /// for lists, which are searched by position only.
    type Separator: Clone + Default;

    /// Neighbours with more members than this together are not merged. Checked without loading either page.
    const MERGED_LEN_MAX: usize = usize::MAX;

    /// Returns the number of members.
    fn len(&self) -> usize;

    /// Returns the bytes of the page's allocations, without `Self`. Computed from capacities, which can differ in a
    /// clone.
    fn heap_bytes(&self) -> usize;

    /// Returns the separator between two neighbours.
    fn separator(before: &Self, page: &Self) -> Self::Separator;

    /// Returns the bytes of a separator's allocations. Must be equal for a clone.
    fn separator_heap_bytes(_mark: &Self::Separator) -> usize {
        0
    }

    /// Returns whether to merge this page with its right neighbour. Called after removals. The merged page should have
    /// room for further insertions.
    fn should_merge(&self, next: &Self) -> bool;

    /// Appends the members of its right neighbour.
    fn append(&mut self, next: &Self);

    /// Removes some of the members, but not all.
    fn remove(&mut self, range: Range<usize>);

    /// Moves the members that a clone of the page would share.
    fn move_members(&mut self) {}
}

/// A page, or an inner node with children. All pages have the same depth.
#[derive(Clone)]
enum Node<P: Page> {
    Page(Arc<P>),
    Inner(Arc<InnerNode<P>>),
}

/// A new right neighbour of a node, and the separator between them.
type Sibling<P> = (<P as Page>::Separator, Node<P>);

/// A B+ tree of pages. Positions count members from 0.
#[derive(Clone, Default)]
pub(crate) struct Tree<P: Page> {
    root: Node<P>,
}

impl<P: Page> Tree<P> {
    /// Makes a tree of one page.
    pub(crate) fn new(page: P) -> Tree<P> {
        Tree { root: Node::Page(Arc::new(page)) }
    }

    /// Returns the number of members.
    pub(crate) fn len(&self) -> usize {
        self.root.len()
    }

    /// Returns the bytes of the tree's allocations, including those shared with clones.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.root.bytes()
    }

    /// Returns the page that holds the member at `position`, and the position of its first member. Returns the last
    /// page for a position beyond the end.
    pub(crate) fn page_at(&self, position: usize) -> (&P, usize) {
        self.root.find(&PositionSearch(position))
    }

    /// Returns the last page whose separator satisfies `is_reached`, or the first page, and the position of its first
    /// member. `is_reached` must be true for all separators before some point and false after it.
    pub(crate) fn page_by(&self, is_reached: impl Fn(&P::Separator) -> bool) -> (&P, usize) {
        self.root.find(&SeparatorSearch(is_reached))
    }

    /// Returns whether an unchanged clone shares all pages.
    pub(crate) fn is_shared(&self) -> bool {
        match &self.root {
            Node::Page(page) => Arc::strong_count(page) > 1,
            Node::Inner(inner) => Arc::strong_count(inner) > 1,
        }
    }

    /// Returns the page if it is the only one.
    pub(crate) fn only_page(&self) -> Option<&P> {
        match &self.root {
            Node::Page(page) => Some(page),
            Node::Inner(_) => None,
        }
    }

    /// Returns the pages from the one that holds `position` on, each with the position of its first member. Each page
    /// takes a search.
    pub(crate) fn pages_from(&self, position: usize) -> impl Iterator<Item = (&P, usize)> {
        let mut next = position;
        std::iter::from_fn(move || {
            let (page, start) = (next < self.len()).then(|| self.page_at(next))?;
            next = start + page.len();
            Some((page, start))
        })
    }

    /// Calls `change` with the page that [`page_at`](Self::page_at) returns and the position of its first member. A
    /// page in the result becomes the right neighbour: the right part of a split page, or a page with new members.
    /// `change` may remove all members. In an ordered tree all members must stay between the separators.
    pub(crate) fn edit_at<R>(
        &mut self,
        position: usize,
        change: impl FnOnce(&mut P, usize) -> (R, Option<P>),
    ) -> R {
        self.edit(&PositionSearch(position), change)
    }

    /// Calls `change` with the page that [`page_by`](Self::page_by) returns, in the same way as
    /// [`edit_at`](Self::edit_at).
    pub(crate) fn edit_by<R>(
        &mut self,
        is_reached: impl Fn(&P::Separator) -> bool,
        change: impl FnOnce(&mut P, usize) -> (R, Option<P>),
    ) -> R {
        self.edit(&SeparatorSearch(is_reached), change)
    }

    /// Copies the page with the member at `position` and the path to it, if a clone shares them. Returns the position after that page.
    pub(crate) fn reallocate(&mut self, position: usize) -> Option<usize> {
        let end = self.edit_at(position, |page, start| {
            page.move_members();
            (start + page.len(), None)
        });
        (end < self.len()).then_some(end)
    }

    /// Appends a page, whose members must follow all others.
    pub(crate) fn push(&mut self, page: P) {
        self.edit_at(self.len(), |_, _| ((), Some(page)));
    }

    /// Removes the members in a range of positions. Drops whole subtrees, and changes the pages at both ends.
    pub(crate) fn remove(&mut self, range: Range<usize>) {
        let range = range.start..range.end.min(self.len());
        if range.is_empty() {
            return;
        }
        if range.len() == self.len() {
            *self = Tree::default();
            return;
        }
        self.root.remove(range);
        self.lower_root();
    }

    fn edit<R>(
        &mut self,
        search: &impl PageSearch<P>,
        change: impl FnOnce(&mut P, usize) -> (R, Option<P>),
    ) -> R {
        let (result, next) = self.root.edit(search, 0, change);
        match next {
            Some((separator, right)) => {
                let left = std::mem::take(&mut self.root);
                self.root = Node::Inner(Arc::new(InnerNode::of(left, separator, right)));
            }
            None => self.lower_root(),
        }
        result
    }

    /// Removes inner nodes at the root that have only one child.
    fn lower_root(&mut self) {
        while let Node::Inner(inner) = &self.root
            && let Some(child) = inner.only_child()
        {
            self.root = child.clone();
        }
    }
}

impl<P: Page> Default for Node<P> {
    fn default() -> Node<P> {
        Node::Page(Arc::default())
    }
}

/// Returns a page to be changed. A page that a clone shares is copied first.
fn page_mut<P: Page>(page: &mut Arc<P>) -> &mut P {
    count_if_shared(page, P::heap_bytes);
    Arc::make_mut(page)
}

impl<P: Page> Node<P> {
    fn len(&self) -> usize {
        match self {
            Node::Page(page) => page.len(),
            Node::Inner(inner) => inner.len(),
        }
    }

    /// Returns the number of members of a page, or of children of an inner node.
    fn width(&self) -> usize {
        match self {
            Node::Page(page) => page.len(),
            Node::Inner(inner) => inner.children_len(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Node::Page(page) => arc_bytes(size_of::<P>()) + page.heap_bytes(),
            Node::Inner(inner) => arc_bytes(size_of::<InnerNode<P>>()) + inner.bytes_below(),
        }
    }

    fn find(&self, search: &impl PageSearch<P>) -> (&P, usize) {
        let mut node = self;
        let mut start = 0;
        loop {
            match node {
                Node::Page(page) => return (page, start),
                Node::Inner(inner) => {
                    let (child, first) = search.child(inner, start);
                    (node, start) = (inner.child(child), first);
                }
            }
        }
    }

    /// Changes one page. Returns a new neighbour with its separator if the parent must insert it.
    fn edit<R>(
        &mut self,
        search: &impl PageSearch<P>,
        start: usize,
        change: impl FnOnce(&mut P, usize) -> (R, Option<P>),
    ) -> (R, Option<Sibling<P>>) {
        let page = match self {
            Node::Page(page) => page_mut(page),
            Node::Inner(inner) => return Arc::make_mut(inner).edit(search, start, change),
        };
        let (result, next) = change(page, start);
        match next {
            Some(next) if page.len() == 0 => *page = next,
            Some(next) if next.len() > 0 => {
                let separator = P::separator(page, &next);
                return (result, Some((separator, Node::Page(Arc::new(next)))));
            }
            _ => {}
        }
        (result, None)
    }

    /// Removes some of the members, but not all.
    fn remove(&mut self, range: Range<usize>) {
        match self {
            Node::Page(page) => page_mut(page).remove(range),
            Node::Inner(inner) => Arc::make_mut(inner).remove(range),
        }
    }

    /// Appends the members of the right neighbour, whose separator is `separator`.
    fn append(&mut self, separator: P::Separator, next: &Node<P>) {
        match (self, next) {
            (Node::Page(page), Node::Page(next)) => page_mut(page).append(next),
            (Node::Inner(inner), Node::Inner(next)) => Arc::make_mut(inner).append(separator, next),
            // Unreachable, since all pages have the same depth.
            _ => {}
        }
    }
}
