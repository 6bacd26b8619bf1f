//! Pages of a large list: several packed members, or a single large one.

use std::ops::Range;
use std::sync::Arc;

use crate::value::copy_on_write::moved;
use crate::value::packed_strings::{
    self, InsertOrder, LENGTHS_BYTES_MAX, PackedSizes, PackedStrings,
};
use crate::value::{ByteStrings, capacity, tree};

/// Maximum size of packed members. The allocator takes 128 bytes to describe eight allocations of this size, or two of
/// 2 KB.
const PAGE_BYTES_MAX: usize = 3584;
/// Maximum size of a small list. A small list is copied for each change.
const SMALL_BYTES_MAX: usize = 2048;
/// Longer members have their own page and allocation, so that they are never copied.
const PACKED_MEMBER_BYTES_MAX: usize = 1024;

/// A page of a list: packed members, or a single large one.
#[derive(Clone)]
pub(super) enum Page {
    Packed { bytes: Vec<u8>, len: usize },
    Large(Arc<[u8]>),
}

impl Default for Page {
    fn default() -> Page {
        Page::Packed { bytes: Vec::new(), len: 0 }
    }
}

impl Page {
    /// Makes a page from the bytes of a small list.
    pub(super) fn from_packed(packed: &[u8]) -> Page {
        let mut bytes = Vec::new();
        capacity::reserve(&mut bytes, packed.len());
        bytes.extend_from_slice(packed);
        Page::Packed { len: PackedStrings::new(packed).len(), bytes }
    }

    /// Makes a page with as many of the members in `new` as fit.
    pub(super) fn of(new: &mut ByteStrings<'_>, order: InsertOrder) -> Page {
        let mut page = Page::default();
        if page.insert(0, new, order) == 0
            && let Some(member) = new.next()
        {
            page = Page::Large(member.into());
        }
        page
    }

    /// Returns the page's bytes if they fit the packed encoding.
    pub(super) fn packed(&self) -> Option<&[u8]> {
        match self {
            Page::Packed { bytes, .. } if bytes.len() <= SMALL_BYTES_MAX => Some(bytes),
            Page::Packed { .. } | Page::Large(_) => None,
        }
    }

    pub(super) fn members(&self) -> PackedStrings<'_> {
        match self {
            Page::Packed { bytes, .. } => PackedStrings::new(bytes),
            Page::Large(member) => PackedStrings::single(member),
        }
    }

    /// Inserts as many members of `new` as fit before member number `index`. Returns their number.
    pub(super) fn insert(
        &mut self,
        index: usize,
        new: &mut ByteStrings<'_>,
        order: InsertOrder,
    ) -> usize {
        let Page::Packed { bytes, len } = self else { return 0 };
        let old = PackedStrings::new(bytes).sizes();
        let mut count = 0;
        let mut sizes = PackedSizes::default();
        for member in *new {
            let with = sizes.with(member);
            if member.len() > PACKED_MEMBER_BYTES_MAX
                || old.lengths + with.lengths > LENGTHS_BYTES_MAX
                || old.total() + with.total() >= PAGE_BYTES_MAX
            {
                break;
            }
            (count, sizes) = (count + 1, with);
        }
        if count > 0 {
            let needed = bytes.len() + sizes.total() + 1;
            if needed > bytes.capacity() && (index == 0 || index == *len) {
                // Members are mostly added at the ends of a list, one by one: room for more saves reallocations.
                capacity::reserve(bytes, PAGE_BYTES_MAX.min(2 * needed) - bytes.len());
            }
            packed_strings::insert(bytes, index, new.by_ref().take(count), sizes, order);
            *len += count;
        }
        count
    }

    /// Replaces a member. Returns false when the new one does not fit into this page.
    pub(super) fn replace(&mut self, index: usize, member: &[u8]) -> bool {
        match self {
            Page::Large(old) if member.len() > PACKED_MEMBER_BYTES_MAX => {
                *old = member.into();
                return true;
            }
            Page::Packed { bytes, .. }
                if packed_strings::has_length(bytes, index, member.len()) =>
            {
                packed_strings::overwrite(bytes, index, member);
                return true;
            }
            _ => {}
        }
        // Insert first: if the new member does not fit, the old one stays.
        let new = [member];
        let is_inserted = self.insert(index, &mut ByteStrings::Given(&new), InsertOrder::Given) > 0;
        if is_inserted {
            tree::Page::remove(self, index + 1..index + 2);
        }
        is_inserted
    }

    /// Removes the members from number `index` on and returns them as a page.
    pub(super) fn split_off(&mut self, index: usize) -> Page {
        let Page::Packed { bytes, len } = self else { return Page::default() };
        let mut right = Vec::new();
        let right_members = PackedStrings::new(bytes).after(index);
        packed_strings::insert(
            &mut right,
            0,
            right_members,
            right_members.sizes(),
            InsertOrder::Given,
        );
        let right = Page::Packed { bytes: right, len: *len - index };
        packed_strings::remove(bytes, index..*len);
        capacity::shrink(bytes);
        *len = index;
        right
    }
}

impl tree::Page for Page {
    type Separator = ();

    fn len(&self) -> usize {
        match self {
            Page::Packed { len, .. } => *len,
            Page::Large(_) => 1,
        }
    }

    fn heap_bytes(&self) -> usize {
        match self {
            Page::Packed { bytes, .. } => capacity::bytes(bytes),
            Page::Large(member) => capacity::arc_bytes(member.len()),
        }
    }

    fn separator(_: &Page, _: &Page) {}

    fn should_merge(&self, next: &Page) -> bool {
        let (Page::Packed { bytes, .. }, Page::Packed { bytes: next, .. }) = (self, next) else {
            return false;
        };
        let lengths = |bytes| PackedStrings::new(bytes).sizes().lengths;
        bytes.len() + next.len() <= PAGE_BYTES_MAX / 4 * 3
            && lengths(bytes) + lengths(next) <= LENGTHS_BYTES_MAX / 4 * 3
    }

    fn append(&mut self, next: &Page) {
        if let Page::Packed { bytes, len } = self {
            let members = next.members();
            packed_strings::insert(bytes, *len, members, members.sizes(), InsertOrder::Given);
            *len += next.len();
        }
    }

    fn remove(&mut self, range: Range<usize>) {
        match self {
            Page::Packed { bytes, len } => {
                // Members are mostly popped from the ends of a list, one by one, until the page is empty. Shrinking it
                // on the way would copy the rest several times.
                let is_at_end = range.start == 0 || range.end == *len;
                *len -= range.len();
                packed_strings::remove(bytes, range);
                if !is_at_end {
                    capacity::shrink(bytes);
                }
            }
            Page::Large(_) if range.is_empty() => {}
            Page::Large(_) => *self = Page::default(),
        }
    }

    fn move_members(&mut self) {
        if let Page::Large(member) = self {
            *member = moved(member);
        }
    }
}
