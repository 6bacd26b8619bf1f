//! Inner nodes of the tree. The values that a search compares are in separate arrays.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use super::{Node, Page, Sibling};

/// Maximum number of children of an inner node. Few in unit tests, so that small trees are deep.
const CHILDREN_MAX: usize = if cfg!(test) { 6 } else { 64 };
/// Two neighbours with at most this many children together are merged.
const MERGED_CHILDREN_MAX: usize = CHILDREN_MAX / 4 * 3;

/// A search for a page: selects the child of each inner node.
pub(super) trait PageSearch<P: Page> {
    /// Returns the child to descend to and the position of its first member. `start` is the position of the node's
    /// first member.
    fn child(&self, inner: &InnerNode<P>, start: usize) -> (usize, usize);
}

/// Finds the page that holds the member at a position, or the last page beyond the end.
pub(super) struct PositionSearch(pub(super) usize);

impl<P: Page> PageSearch<P> for PositionSearch {
    fn child(&self, inner: &InnerNode<P>, start: usize) -> (usize, usize) {
        let last = inner.lens.len() - 1;
        let last_start = start + inner.len - inner.lens[last];
        if self.0 >= last_start {
            return (last, last_start);
        }
        let mut next = start;
        for (child, len) in inner.lens.iter().enumerate() {
            if self.0 < next + len {
                return (child, next);
            }
            next += len;
        }
        (last, last_start)
    }
}

/// Finds the last page whose separator satisfies the function, or the first page.
pub(super) struct SeparatorSearch<F>(pub(super) F);

impl<P: Page, F: Fn(&P::Separator) -> bool> PageSearch<P> for SeparatorSearch<F> {
    fn child(&self, inner: &InnerNode<P>, start: usize) -> (usize, usize) {
        let child = inner.separators[1..].partition_point(&self.0);
        (child, start + inner.lens[..child].iter().sum::<usize>())
    }
}

/// A node with children. The arrays have equal lengths and are stored in the node itself.
#[derive(Clone)]
pub(super) struct InnerNode<P: Page> {
    /// Number of members in all pages below.
    len: usize,
    /// Bytes of all allocations below.
    bytes: usize,
    lens: SmallVec<usize, CHILDREN_MAX>,
    /// The first separator is unused: the separator of the node itself, in its parent, applies instead.
    separators: SmallVec<P::Separator, CHILDREN_MAX>,
    nodes: SmallVec<Node<P>, CHILDREN_MAX>,
}

impl<P: Page> InnerNode<P> {
    fn new() -> InnerNode<P> {
        let (lens, separators, nodes) = Default::default();
        InnerNode { len: 0, bytes: 0, lens, separators, nodes }
    }

    /// Makes a node of two children with a separator between them.
    pub(super) fn of(left: Node<P>, separator: P::Separator, right: Node<P>) -> InnerNode<P> {
        let mut inner = InnerNode::new();
        inner.put(0, P::Separator::default(), left);
        inner.put(1, separator, right);
        inner
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn children_len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn bytes_below(&self) -> usize {
        self.bytes
    }

    pub(super) fn child(&self, child: usize) -> &Node<P> {
        &self.nodes[child]
    }

    /// Returns the number of members, the separator and the node of each child.
    #[cfg(test)]
    pub(super) fn children(&self) -> impl Iterator<Item = (&usize, &P::Separator, &Node<P>)> {
        self.lens
            .iter()
            .zip(&self.separators)
            .zip(&self.nodes)
            .map(|((len, separator), node)| (len, separator, node))
    }

    pub(super) fn only_child(&self) -> Option<&Node<P>> {
        let [child] = &self.nodes[..] else { return None };
        Some(child)
    }

    /// Changes one page. Returns a new neighbour with its separator if the parent must insert it.
    pub(super) fn edit<R>(
        &mut self,
        search: &impl PageSearch<P>,
        start: usize,
        change: impl FnOnce(&mut P, usize) -> (R, Option<P>),
    ) -> (R, Option<Sibling<P>>) {
        let (child, start) = search.child(self, start);
        let width = self.nodes[child].width();
        let (result, next) = self.change(child, |node| node.edit(search, start, change));
        if let Some((separator, node)) = next {
            return (result, self.insert(child + 1, separator, node));
        }
        // Only a child that has become narrower can be merged. An empty one may not have, because an inner node keeps its last child.
        if self.lens[child] == 0 || self.nodes[child].width() < width {
            self.rebalance(child);
        }
        (result, None)
    }

    /// Removes some of the members, but not all.
    pub(super) fn remove(&mut self, range: Range<usize>) {
        let (first, mut start) = PositionSearch(range.start).child(self, 0);
        let mut child = first;
        let mut dropped = first..first;
        while child < self.nodes.len() && start < range.end {
            let end = start + self.lens[child];
            let part = range.start.max(start) - start..range.end.min(end) - start;
            if part.len() < end - start {
                self.change(child, |node| node.remove(part));
            } else if dropped.is_empty() {
                dropped = child..child + 1;
            } else {
                dropped.end += 1;
            }
            (child, start) = (child + 1, end);
        }
        for child in dropped.clone().rev() {
            drop(self.take(child));
        }
        // Merge the neighbours of the removed range if they have become small.
        self.rebalance(dropped.start.min(self.nodes.len() - 1));
        self.rebalance(dropped.start.saturating_sub(1).min(self.nodes.len() - 1));
    }

    /// Changes a child and updates the counters.
    fn change<R>(&mut self, child: usize, change: impl FnOnce(&mut Node<P>) -> R) -> R {
        let node = &mut self.nodes[child];
        self.bytes -= node.bytes();
        let result = change(node);
        self.bytes += node.bytes();
        self.len = self.len - self.lens[child] + node.len();
        self.lens[child] = node.len();
        result
    }

    /// Inserts a child. The node must not be full.
    fn put(&mut self, at: usize, separator: P::Separator, node: Node<P>) {
        self.len += node.len();
        self.bytes += node.bytes() + P::separator_heap_bytes(&separator);
        self.lens.insert(at, node.len());
        self.separators.insert(at, separator);
        self.nodes.insert(at, node);
    }

    fn take(&mut self, child: usize) -> (P::Separator, Node<P>) {
        let len = self.lens.remove(child);
        let separator = self.separators.remove(child);
        let node = self.nodes.remove(child);
        self.len -= len;
        self.bytes -= node.bytes() + P::separator_heap_bytes(&separator);
        (separator, node)
    }

    /// Inserts a child that is not the first. If the node is full, it is split and the right part is returned.
    fn insert(&mut self, at: usize, separator: P::Separator, node: Node<P>) -> Option<Sibling<P>> {
        if self.nodes.len() < CHILDREN_MAX {
            self.put(at, separator, node);
            return None;
        }
        // A child appended at the end starts a new node, so that ascending insertions fill every node.
        let kept = if at == CHILDREN_MAX { CHILDREN_MAX } else { CHILDREN_MAX / 2 };
        let mut right = InnerNode::new();
        while self.nodes.len() > kept {
            let (separator, node) = self.take(self.nodes.len() - 1);
            right.put(0, separator, node);
        }
        match at < kept {
            true => self.put(at, separator, node),
            false => right.put(at - kept, separator, node),
        }
        Some((right.separators[0].clone(), Node::Inner(Arc::new(right))))
    }

    /// Removes an empty child, or merges a small one with a neighbour.
    fn rebalance(&mut self, child: usize) {
        if self.nodes.len() == 1 {
            return;
        }
        if self.lens[child] == 0 {
            drop(self.take(child));
        } else if !self.merge(child) && child > 0 {
            self.merge(child - 1);
        }
    }

    /// Merges a child with its right neighbour if both are small. Returns whether it did.
    fn merge(&mut self, child: usize) -> bool {
        let Some([left, right]) = self.nodes.get(child..child + 2) else { return false };
        let should_merge = match (left, right) {
            (Node::Page(left), Node::Page(right)) => {
                self.lens[child] + self.lens[child + 1] <= P::MERGED_LEN_MAX
                    && left.should_merge(right)
            }
            (Node::Inner(left), Node::Inner(right)) => {
                left.nodes.len() + right.nodes.len() <= MERGED_CHILDREN_MAX
            }
            _ => false,
        };
        if should_merge {
            let (separator, right) = self.take(child + 1);
            self.change(child, |left| left.append(separator, &right));
        }
        should_merge
    }

    /// Appends the children of the right neighbour, whose separator is `separator`.
    pub(super) fn append(&mut self, separator: P::Separator, next: &InnerNode<P>) {
        let separators = std::iter::once(&separator).chain(&next.separators[1..]);
        for (separator, node) in separators.zip(&next.nodes) {
            self.put(self.nodes.len(), separator.clone(), node.clone());
        }
    }
}
