//! Collections: hashes, lists, sets, sorted sets and streams.
//!
//! A change of a collection is an *edit*. The target of an export receives the same edits as bytes and applies them with
//! the same function, so both nodes end with equal values.
//!
//! Threads: a collection has no lock and no clock. Other threads read clones of it, which share its pages.
//!
//! Invariant: an edit never changes a clone, since a shared page is copied first.

mod any_collection;
mod byte_strings;
mod capacity;
mod copy_on_write;
mod hash;
mod hash_edit;
mod inverse;
mod list;
mod member_hash;
mod member_scan;
mod members;
mod packed_rows;
mod packed_strings;
mod paged_table;
mod row_edit;
mod row_page;
mod rows;
mod serialize;
mod set;
mod set_edit;
mod sorted_set;
mod stream;
mod tree;

pub(crate) use any_collection::TypeVisitor;
pub use any_collection::{AnyCollection, CollectionType, Type};
pub use byte_strings::ByteStrings;
pub(crate) use copy_on_write::{MOVED_BYTES_MAX, take_copied_bytes};
pub use hash::{Field, Hash, HashView};
pub use hash_edit::{HashChange, HashEdit, HashRows};
pub use list::{List, ListEdit, ListPositions, ListRange, ListView};
pub use member_hash::set_member_seed;
pub use set::{Set, SetView};
pub use set_edit::{EncodedMembers, SetChange, SetEdit};
pub use sorted_set::{
    ScoredMembers, SortedSet, SortedSetChange, SortedSetEdit, SortedSetRange, SortedSetView,
};
pub use stream::{
    Stream, StreamConsumer, StreamDeliveries, StreamDelivery, StreamEdit, StreamEdits, StreamEntry,
    StreamFields, StreamGroup, StreamId, StreamIds, StreamPage, StreamRange, StreamRangeBack,
    StreamTrim, StreamView,
};

/// A hash, a list, a set, a sorted set or a stream.
///
/// A small collection is one byte string in the entry's own allocation. A large one consists of pages, which clones
/// share and copy before a change: cloning takes microseconds for any number of members.
pub trait Collection: CollectionType + Clone + Default + Send + Sync + 'static {
    /// A borrowed view for reading.
    type View<'v>: Copy;
    /// One change, with arguments borrowed from the request.
    type Edit<'a>: Copy;
    /// The result of a change, for the reply.
    type Change;

    /// Makes a collection from its [`packed`](Self::packed) bytes.
    fn from_packed(bytes: &[u8]) -> Self;

    /// Returns the bytes of a small collection, `None` for a large one.
    fn packed(&self) -> Option<&[u8]>;

    /// Returns a view of [`packed`](Self::packed) bytes without copying them.
    fn view_packed(bytes: &[u8]) -> Self::View<'_>;

    /// Returns a view for reading.
    fn view(&self) -> Self::View<'_>;

    /// Returns whether the key must be deleted because the collection is empty. Empty streams stay.
    fn is_gone(&self) -> bool;

    /// Makes a change.
    fn apply(&mut self, edit: Self::Edit<'_>) -> Self::Change;

    /// Returns the encoded edit that undoes an edit which is about to be applied. `None` if there is no cheap one, or if the edit
    /// might empty the collection.
    fn inverse(&self, _: Self::Edit<'_>) -> Option<Vec<u8>> {
        None
    }

    /// Returns whether an edit with this result has changed the key, as Redis sees it.
    fn has_changed(_: &Self::Change) -> bool {
        true
    }

    /// Returns whether WATCH ignores an edit with this result, as it does in Redis.
    fn is_ignored_by_watch(_: Self::Edit<'_>, _: &Self::Change) -> bool {
        false
    }

    /// Returns the bytes of the collection's allocations. Takes constant time.
    fn heap_bytes(&self) -> u64;

    /// Returns whether an unchanged clone shares all pages.
    fn is_shared(&self) -> bool;

    /// Copies the page at `position` to new allocations, if a clone shares it. Returns the position of the next page, `None` at the end.
    /// The first position is 0, and any other one is valid.
    fn reallocate(&mut self, position: usize) -> Option<usize>;

    /// Appends the encoding of an edit to `out`.
    fn encode(edit: Self::Edit<'_>, out: &mut Vec<u8>);

    /// Decodes an edit, `None` if the bytes are invalid.
    fn decode(bytes: &[u8]) -> Option<Self::Edit<'_>>;

    /// Appends one encoded edit that adds the members from `position` on, at least one and about `bytes_max` bytes.
    /// Returns the position for the next call, `None` at the end. The first position is 0; other positions have a
    /// meaning only for the type.
    fn export_from(&self, position: u64, bytes_max: usize, out: &mut Vec<u8>) -> Option<u64>;
}
