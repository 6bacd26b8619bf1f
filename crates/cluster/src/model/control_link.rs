//! Control links between the processes, and values that many states share.

use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

use super::explore::fingerprint;
use crate::coordinator::LinkId;
use crate::message::{ToNameNode, ToNode};

/// A value that many states share, with its hash.
#[derive(Debug)]
pub(super) struct HashedRc<T>(Arc<(u64, T)>);

impl<T: Hash> HashedRc<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Arc::new((fingerprint(&value) as u64, value)))
    }
}

impl<T> HashedRc<T> {
    pub(super) fn hash_code(&self) -> u64 {
        self.0.0
    }
}

impl<T> Clone for HashedRc<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Deref for HashedRc<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.1
    }
}

impl<T> Hash for HashedRc<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.0.hash(state);
    }
}

/// A log of actions for people. It does not count when states are compared.
#[derive(Debug, Clone, Default)]
pub(super) struct ActionLog(Option<Vec<String>>);

impl ActionLog {
    pub(super) fn begin(&mut self) {
        self.0 = Some(Vec::new());
    }

    pub(super) fn tell(&mut self, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.0 {
            lines.push(line());
        }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        self.0.clone().unwrap_or_default()
    }
}

impl Hash for ActionLog {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// A connection between a DataNode and the NameNode. When one end is closed, the other may not have noticed yet.
#[derive(Debug, Clone, Hash)]
pub(super) struct ControlLink {
    pub(super) id: LinkId,
    /// The number of the DataNode.
    pub(super) node: usize,
    pub(super) up: VecDeque<HashedRc<ToNameNode>>,
    pub(super) down: VecDeque<HashedRc<ToNode>>,
    pub(super) node_open: bool,
    pub(super) name_open: bool,
    /// Whether the other end is a NameNode from which another one has taken over.
    pub(super) is_deposed: bool,
}

impl ControlLink {
    pub(super) fn new(id: LinkId, node: usize) -> Self {
        Self {
            id,
            node,
            up: VecDeque::new(),
            down: VecDeque::new(),
            node_open: true,
            name_open: true,
            is_deposed: false,
        }
    }
}

/// The content of a slot: the numbers of the writes, 1 to 15, in the order in which they ran.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct SlotContent(u64);

impl SlotContent {
    pub(super) fn push(&mut self, write: u8) {
        self.0 = self.0 << 4 | u64::from(write);
    }

    pub(super) fn append(&mut self, other: SlotContent) {
        let digits = (0..16).rev().map(|place| (other.0 >> (4 * place) & 15) as u8);
        digits.filter(|&write| write != 0).for_each(|write| self.push(write));
    }

    /// Whether `whole` results from this by further writes.
    pub(super) fn is_prefix_of(self, whole: SlotContent) -> bool {
        (0..16).any(|place| whole.0 >> (4 * place) == self.0)
    }

    pub(super) fn digest(self) -> u64 {
        self.0
    }
}
