//! Compares the tree with a vector of the same members.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::primitives::heap::class_bytes;

const PAGE_MEMBERS_MAX: usize = 4;

/// Ordered numbers. Each number serves as its own separator.
#[derive(Clone, Default)]
struct Numbers(Vec<u32>);

impl Numbers {
    fn insert(&mut self, at: usize, number: u32) -> Option<Numbers> {
        self.0.insert(at, number);
        (self.0.len() > PAGE_MEMBERS_MAX).then(|| Numbers(self.0.split_off(self.0.len() / 2)))
    }
}

impl Page for Numbers {
    type Separator = u32;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn heap_bytes(&self) -> usize {
        class_bytes(4 * self.0.capacity())
    }

    fn separator(before: &Numbers, page: &Numbers) -> u32 {
        // Any separator between the neighbours is valid.
        let last = before.0[before.0.len() - 1];
        let first = page.0[0];
        if last < first { last + 1 } else { first }
    }

    fn separator_heap_bytes(separator: &u32) -> usize {
        *separator as usize % 3
    }

    fn should_merge(&self, next: &Numbers) -> bool {
        self.0.len() + next.0.len() < PAGE_MEMBERS_MAX
    }

    fn append(&mut self, next: &Numbers) {
        self.0.extend(&next.0);
    }

    fn remove(&mut self, range: Range<usize>) {
        self.0.drain(range);
    }
}

impl Node<Numbers> {
    /// Checks the counters and separators of all nodes below. Returns the bytes and the depth.
    fn check(&self, from: u32, to: u32) -> (usize, usize) {
        match self {
            Node::Page(page) => {
                assert!(page.0.iter().all(|number| (from..to).contains(number)));
                (arc_bytes(size_of::<Numbers>()) + page.heap_bytes(), 0)
            }
            Node::Inner(inner) => {
                let (bytes, depth) = inner.check(from, to);
                (arc_bytes(size_of::<InnerNode<Numbers>>()) + bytes, depth + 1)
            }
        }
    }
}

impl InnerNode<Numbers> {
    fn check(&self, from: u32, to: u32) -> (usize, usize) {
        let children: Vec<_> = self.children().collect();
        assert_eq!(self.len(), children.iter().map(|(_, _, node)| node.len()).sum::<usize>());
        let mut bytes = 0;
        let mut depths = BTreeSet::new();
        for (child, (len, separator, node)) in children.iter().enumerate() {
            assert!(**len > 0);
            assert_eq!(**len, node.len());
            let from = if child == 0 { from } else { **separator };
            let to = children.get(child + 1).map_or(to, |(_, separator, _)| **separator);
            let (below, depth) = node.check(from, to);
            bytes += below + Numbers::separator_heap_bytes(separator);
            depths.insert(depth);
        }
        assert_eq!(bytes, self.bytes_below());
        assert_eq!(depths.len(), 1, "all pages lie equally deep");
        (bytes, depths.into_iter().next().unwrap())
    }
}

#[derive(Clone, Debug)]
enum Step {
    Insert(u32),
    Append,
    RemoveAt(usize),
    RemoveRange(usize, usize),
    Clone,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        12 => (0..1000_u32).prop_map(Step::Insert),
        6 => Just(Step::Append),
        8 => (0..300_usize).prop_map(Step::RemoveAt),
        1 => (0..300_usize, 0..100_usize).prop_map(|(from, len)| Step::RemoveRange(from, from + len)),
        1 => Just(Step::Clone),
    ];
    prop::collection::vec(step, 0..600)
}

fn insert(tree: &mut Tree<Numbers>, number: u32) {
    tree.edit_by(
        |separator| *separator <= number,
        |page, _| match page.0.binary_search(&number) {
            Ok(_) => ((), None),
            Err(at) => ((), page.insert(at, number)),
        },
    );
}

fn numbers(tree: &Tree<Numbers>) -> Vec<u32> {
    tree.pages_from(0).flat_map(|(page, _)| page.0.iter().copied()).collect()
}

proptest! {
    #[test]
    fn a_tree_has_the_members_of_a_vector_that_is_changed_alike(steps in steps()) {
        let mut tree = Tree::<Numbers>::default();
        let mut model = Vec::<u32>::new();
        let mut clones = Vec::new();
        for step in steps {
            match step {
                Step::Insert(number) => {
                    insert(&mut tree, number);
                    if let Err(at) = model.binary_search(&number) {
                        model.insert(at, number);
                    }
                }
                Step::Append => {
                    let number = model.last().map_or(0, |last| last + 1);
                    tree.push(Numbers(vec![number]));
                    model.push(number);
                }
                Step::RemoveAt(at) if at < model.len() => {
                    let removed = tree.edit_at(at, |page, start| (page.0.remove(at - start), None));
                    prop_assert_eq!(removed, model.remove(at));
                }
                Step::RemoveAt(_) => {}
                Step::RemoveRange(from, to) => {
                    tree.remove(from..to);
                    let to = to.min(model.len());
                    model.drain(from.min(to)..to);
                }
                Step::Clone => clones.push((tree.clone(), model.clone())),
            }
            prop_assert_eq!(tree.len(), model.len());
            prop_assert_eq!(tree.heap_bytes(), tree.root.check(0, u32::MAX).0);
        }
        clones.push((tree, model));
        for (tree, model) in clones {
            prop_assert_eq!(numbers(&tree), &model[..]);
            for (position, number) in model.iter().enumerate() {
                let (page, start) = tree.page_at(position);
                prop_assert_eq!(page.0[position - start], *number);
                let (page, start) = tree.page_by(|separator| separator <= number);
                prop_assert_eq!(page.0[position - start], *number);
            }
        }
    }
}

#[test]
fn what_comes_in_order_fills_its_nodes() {
    let mut tree = Tree::default();
    (0..10_000).for_each(|number| tree.push(Numbers(vec![number])));
    let mut node = &tree.root;
    let mut children = 1;
    while let Node::Inner(inner) = node {
        children *= inner.children().count();
        node = inner.child(0);
    }
    // 6^5 pages below the first child, and the root has two children.
    assert_eq!(children, 2 * 6_usize.pow(5));
}
