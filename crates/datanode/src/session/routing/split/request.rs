//! A request with several keys, and the smaller requests into which it can be split.

use annulet_commands::Keys;
use annulet_resp::{Args, OwnedArgs};
use annulet_ring::Slot;

use crate::exec::call::RequestHead;

/// A multi-key request, such as MGET, that can be split into one smaller request for each node that owns some of its keys.
pub(crate) struct SplitRequest<'a> {
    pub(crate) head: RequestHead,
    pub(crate) args: Args<'a>,
}

impl SplitRequest<'_> {
    /// Returns the arguments of a smaller request: the command's name and only the keys with the given indices. For a command such as
    /// MSET, each key is followed by its value.
    pub(crate) fn part(&self, keys: &[usize]) -> OwnedArgs {
        self.part_args(keys).collect()
    }

    pub(crate) fn part_args(&self, keys: &[usize]) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        let (first, step) = key_layout(self.head.spec.keys);
        (0..1 + keys.len() * step).map(move |at| match at.checked_sub(1) {
            None => self.args.name(),
            Some(at) if step == 1 => self.args.at(first + keys[at]),
            Some(at) => self.args.at(first + keys[at / step] * step + at % step),
        })
    }

    /// Returns the number of keys in the request.
    pub(crate) fn keys(&self) -> usize {
        self.head.spec.keys.positions(self.args).len()
    }

    /// Returns the key with this index.
    pub(crate) fn key(&self, index: usize) -> &[u8] {
        let (first, step) = key_layout(self.head.spec.keys);
        self.args.at(first + index * step)
    }

    /// Returns the slot of the key with this index.
    pub(crate) fn slot(&self, key: usize) -> Slot {
        self.head.db.slot_of(self.key(key))
    }

    /// Returns the length of the key with this index, plus the length of its value if the request has one.
    pub(crate) fn key_bytes(&self, key: usize) -> usize {
        let (first, step) = key_layout(self.head.spec.keys);
        (first + key * step..first + (key + 1) * step).map(|at| self.args.at(at).len()).sum()
    }
}

const fn key_layout(keys: Keys) -> (usize, usize) {
    match keys {
        Keys::Every { first, step } => (first as usize, step as usize),
        // Only commands with keys at equal distances are split.
        _ => (1, 1),
    }
}
