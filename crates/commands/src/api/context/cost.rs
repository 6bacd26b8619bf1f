//! Decides which commands are too slow for a worker thread.
//!
//! A command declares its [`Cost`] before it changes anything. On a worker, a cost above the limit fails with
//! [`Error::NeedsOffload`], and the DataNode runs the command again on an offload thread, where any cost is allowed.

use std::sync::Arc;

use annulet_catalogue::{Flags, Keys};
use annulet_resp::{Args, Error};
use annulet_store::value::{Collection, Hash, List, Set, SortedSet, Stream, Type};
use annulet_store::{EntryRef, Value};

use super::Context;
use crate::api::group::Group;
use crate::api::spec::{Outcome, Spec};

/// The work that a command is about to do, at most.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cost {
    /// Bytes that are read or copied in sequence.
    Bytes(usize),
    /// Cells of the table of LCS.
    LcsCells(usize),
    /// Members that are visited in sequence.
    Members(usize),
    /// Bytes of a DUMP payload, which may be compressed, that are decoded.
    PayloadBytes(usize),
    /// Members that are looked up, sorted or removed in order.
    Lookups(usize),
    /// Members that are inserted or removed at random positions.
    Edits(usize),
    /// Commands of a transaction.
    Commands(usize),
    /// Pending entries of a consumer group that are claimed.
    PendingEntries(usize),
    /// HyperLogLogs that are merged.
    Sketches(usize),
    /// Work whose amount is not known.
    Unknown,
}

impl Cost {
    /// Returns whether the work may take more than a few milliseconds.
    #[inline]
    pub(crate) const fn is_high(self) -> bool {
        match self {
            Self::Bytes(count) => count > 8 * 1024 * 1024,
            Self::LcsCells(count) => count > 1_000_000,
            Self::Members(count) => count > 50_000,
            Self::PayloadBytes(count) => count > 40_000,
            Self::Lookups(count) => count > 10_000,
            Self::Edits(count) | Self::Commands(count) => count > 4_096,
            Self::PendingEntries(count) => count > 1_000,
            Self::Sketches(count) => count > 100,
            Self::Unknown => true,
        }
    }
}

impl Spec {
    /// Returns whether the reply may hold a copy of a value. A pop only moves the value there, and so does SET with its option GET.
    pub fn may_copy_into_reply(&self) -> bool {
        let copies = self.flags.intersects(Flags::ACCESS.and(Flags::SORTS))
            && !self.flags.intersects(Flags::DELETE.and(Flags::VARIABLE));
        match (self.group, self.keys) {
            (Group::Bitmap, _) => false,
            // LMOVE and its relatives.
            (Group::List, Keys::Two(..)) => true,
            _ => copies || self.runs_other_commands(),
        }
    }

    /// Returns whether a request is too slow for a worker thread by the number or the size of its arguments alone.
    pub fn is_slow_with(&self, args: Args<'_>) -> bool {
        let args_len = args.len();
        let cost = match (self.group, self.keys) {
            (Group::List, Keys::At(_)) => Cost::Members(args_len),
            (Group::SortedSet | Group::Geo | Group::Stream, _) => Cost::Edits(args_len),
            _ => Cost::Lookups(args_len),
        };
        cost.is_high() || Cost::Bytes(args.iter().map(<[u8]>::len).sum()).is_high()
    }
}

impl Context<'_> {
    /// Makes a command that would take more than a few milliseconds fail with [`Error::NeedsOffload`], before it has changed
    /// anything.
    #[inline]
    pub fn limit_cost(&mut self) {
        self.is_cost_limited = true;
    }

    /// Makes a command that is about to copy more than `bytes` fail with [`Error::NeedsOffload`], before it has done anything.
    pub fn limit_declared_bytes(&mut self, bytes: u32) {
        self.declared_bytes_max = bytes;
    }

    /// Returns about how many bytes a command may copy from a key into its reply without [declaring](Self::limit_declared_bytes) them.
    /// That is a string or one member of a collection. A script or a transaction may take the whole value.
    pub fn undeclared_bytes(&mut self, spec: &Spec, key: &[u8]) -> usize {
        self.inspect(key).map_or(0, |entry| {
            let is_whole = spec.runs_other_commands() || entry.value().type_of() == Type::String;
            entry.memory_bytes() as usize / if is_whole { 1 } else { len(entry.value()).max(1) }
        })
    }

    /// Returns the bytes that a command may take for a collection that it builds. That is half of the memory that the keys leave free.
    pub(crate) fn result_bytes_max(&self) -> u64 {
        self.temporary_bytes_max().saturating_mul(4)
    }

    /// Fails if a collection of `bytes` could get the node killed. Call it before the command changes anything.
    pub(crate) fn check_result(&self, bytes: u64) -> Outcome {
        let text = "OOM the result needs more memory than the node has free, and the command did not run. Lower maxmemory, or give the node more memory";
        (bytes <= self.result_bytes_max())
            .then_some(())
            .ok_or_else(|| Error::Restriction(text.to_owned()))
    }

    /// Returns whether [`limit_cost`](Self::limit_cost) was called.
    pub(crate) fn is_cost_limited(&self) -> bool {
        self.is_cost_limited
    }

    /// Declares the cost of a command. Call it before the command changes anything.
    ///
    /// # Errors
    /// [`Error::NeedsOffload`] if the cost is high and [limited](Self::limit_cost), or above the [limit in bytes](Self::limit_declared_bytes).
    #[inline]
    pub(crate) fn budget(&mut self, cost: Cost) -> Outcome {
        let is_too_large = matches!(cost, Cost::Bytes(bytes) if u32::try_from(bytes).unwrap_or(u32::MAX) > self.declared_bytes_max);
        if cost.is_high() && self.is_cost_limited || is_too_large {
            return Err(Error::NeedsOffload);
        }
        Ok(())
    }

    /// Calls [`budget`](Self::budget) for `count` members of a collection, and for their bytes at the average size. A missing key
    /// or another type costs nothing.
    pub(crate) fn budget_members<T: Collection>(
        &mut self,
        key: &[u8],
        cost: fn(usize) -> Cost,
        count: impl FnOnce(T::View<'_>) -> usize,
    ) -> Outcome {
        let Some(entry) = self.inspect(key) else { return Ok(()) };
        let count = entry.value().view::<T>().map_or(0, count);
        let member_bytes = entry.memory_bytes() as usize / len(entry.value()).max(1);
        self.budget(cost(count))?;
        self.budget(Cost::Bytes(count.saturating_mul(member_bytes)))
    }

    /// Returns the number of members of a collection, or of bytes of a string; 0 if there is no such key.
    pub(crate) fn value_len(&mut self, key: &[u8]) -> usize {
        self.inspect(key).map_or(0, |entry| len(entry.value()))
    }

    /// Returns the length of a string in bytes; 0 for any other key.
    pub(crate) fn string_len(&mut self, key: &[u8]) -> usize {
        self.inspect(key).and_then(|entry| entry.value().string_len()).unwrap_or(0)
    }

    /// Returns the memory of a key and its value in bytes; 0 if there is no such key.
    pub(crate) fn value_bytes(&mut self, key: &[u8]) -> usize {
        self.inspect(key).map_or(0, EntryRef::memory_bytes) as usize
    }

    /// Returns the cost of changing a string of `length` bytes in place, and of making it longer by `added` bytes.
    #[inline]
    pub(crate) fn string_write_cost(&mut self, key: &[u8], length: usize, added: usize) -> Cost {
        let copy = Cost::Bytes(length + added);
        // A string is copied if a reply shares it, or if its capacity does not suffice.
        let is_reusable = |value: &Arc<Vec<u8>>| {
            Arc::strong_count(value) == 1 && value.capacity() - value.len() >= added
        };
        if copy.is_high()
            && self.inspect(key).and_then(EntryRef::shared_value).is_some_and(is_reusable)
        {
            return Cost::Bytes(added);
        }
        copy
    }

    /// Returns the entry of a key without counting a hit or a miss, and without marking it as used.
    fn inspect(&mut self, key: &[u8]) -> Option<EntryRef<'_>> {
        let slot = self.index(key);
        self.locked[slot].peek(self.now, self.db, key)
    }
}

fn len(value: Value<'_>) -> usize {
    let len = match value.type_of() {
        Type::String => value.string_len(),
        Type::Hash => value.view::<Hash>().map(|hash| hash.len()),
        Type::List => value.view::<List>().map(|list| list.len()),
        Type::Set => value.view::<Set>().map(|set| set.len()),
        Type::SortedSet => value.view::<SortedSet>().map(|set| set.len()),
        Type::Stream => value.view::<Stream>().map(|stream| stream.len() as usize),
    };
    len.unwrap_or(0)
}
