//! Several byte strings packed into one: a small list, a page of a large list, or the members in a page of a sorted
//! set.
//!
//! ```text
//! packed  = empty | [strings][lengths][bytes of the lengths: u8]
//! length  = 255 for every full 255 bytes, then the rest
//! ```
//!
//! The lengths are stored together, so that a member is found by adding up a few bytes. They follow the members, so
//! that a member is appended without moving the others.

use std::ops::Range;

use super::capacity;

/// The value of a length byte that is followed by another byte of the same length.
const CONTINUED: u8 = u8::MAX;
/// Maximum number of bytes of all lengths together.
pub(super) const LENGTHS_BYTES_MAX: usize = u8::MAX as usize;

/// Returns the number of bytes that a length takes.
pub(super) fn length_bytes(length: usize) -> usize {
    length / usize::from(CONTINUED) + 1
}

/// The order in which new members are inserted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InsertOrder {
    /// The given order.
    Given,
    /// The reverse order, as when each member is inserted at the head in turn.
    Reversed,
}

/// A view of packed members. Without lengths it is a single large member with its own page.
#[derive(Clone, Copy, Default)]
pub(super) struct PackedStrings<'a> {
    members: &'a [u8],
    lengths: &'a [u8],
}

/// The total size of the members, and of their lengths, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct PackedSizes {
    pub(super) members: usize,
    pub(super) lengths: usize,
}

impl PackedSizes {
    /// Returns the sizes after adding a member.
    pub(super) fn with(self, member: &[u8]) -> PackedSizes {
        let members = self.members + member.len();
        let lengths = self.lengths + length_bytes(member.len());
        PackedSizes { members, lengths }
    }

    pub(super) fn total(self) -> usize {
        self.members + self.lengths
    }
}

/// The offsets of one member.
struct MemberOffsets {
    /// Offset of the member's first byte among the members.
    member: usize,
    /// Offset of the member's length among the lengths.
    length: usize,
}

impl<'a> PackedStrings<'a> {
    /// Makes a view of bytes that [`insert`] has written.
    pub(super) fn new(bytes: &'a [u8]) -> PackedStrings<'a> {
        let Some((count, rest)) = bytes.split_last() else { return PackedStrings::default() };
        let (members, lengths) = rest.split_at(rest.len().saturating_sub(usize::from(*count)));
        PackedStrings { members, lengths }
    }

    /// Makes a view of a single member, which must not be empty.
    pub(super) fn single(member: &'a [u8]) -> PackedStrings<'a> {
        PackedStrings { members: member, lengths: &[] }
    }

    pub(super) fn len(self) -> usize {
        match self.lengths.is_empty() {
            true => usize::from(!self.members.is_empty()),
            false => {
                self.lengths.iter().map(|byte| u8::from(*byte != CONTINUED)).sum::<u8>().into()
            }
        }
    }

    /// Returns the members after the first `count`.
    pub(super) fn after(self, count: usize) -> PackedStrings<'a> {
        if self.lengths.is_empty() {
            return if count == 0 { self } else { PackedStrings::default() };
        }
        let MemberOffsets { member, length } = self.place(count);
        PackedStrings {
            members: self.members.get(member..).unwrap_or_default(),
            lengths: &self.lengths[length..],
        }
    }

    /// Returns the first `count` members.
    pub(super) fn first(self, count: usize) -> PackedStrings<'a> {
        if self.lengths.is_empty() {
            return if count > 0 { self } else { PackedStrings::default() };
        }
        let MemberOffsets { member, length } = self.place(count);
        PackedStrings {
            members: self.members.get(..member).unwrap_or_default(),
            lengths: &self.lengths[..length],
        }
    }

    /// Returns the offsets of member number `index`, or the end if there are fewer members.
    fn place(self, index: usize) -> MemberOffsets {
        // The first and the last position need no search: there are at most as many members as length bytes.
        if index == 0 {
            return MemberOffsets { member: 0, length: 0 };
        }
        if index >= self.lengths.len() {
            return MemberOffsets { member: self.members.len(), length: self.lengths.len() };
        }
        let longest = self.lengths[..index].iter().fold(0, |longest, byte| longest.max(*byte));
        let length = if longest < CONTINUED { index } else { self.end_of_length(index - 1) };
        // Fits into 16 bits: at most 255 times 255.
        let member = self.lengths[..length].iter().map(|byte| u16::from(*byte)).sum::<u16>();
        MemberOffsets { member: member.into(), length }
    }

    /// Returns the offset after the length of member number `index`.
    fn end_of_length(self, index: usize) -> usize {
        let ends = self.lengths.iter().enumerate().filter(|(_, byte)| **byte != CONTINUED);
        ends.map(|(at, _)| at + 1).nth(index).unwrap_or(self.lengths.len())
    }

    /// Returns the sizes of the members and of their lengths.
    pub(super) fn sizes(self) -> PackedSizes {
        PackedSizes { members: self.members.len(), lengths: self.lengths.len() }
    }

    /// Returns the single member of a view without lengths, once.
    fn rest(&mut self) -> Option<&'a [u8]> {
        let member = std::mem::take(&mut self.members);
        (self.lengths.is_empty() && !member.is_empty()).then_some(member)
    }
}

impl<'a> Iterator for PackedStrings<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let mut length = 0;
        while let Some((byte, lengths)) = self.lengths.split_first() {
            (self.lengths, length) = (lengths, length + usize::from(*byte));
            if *byte != CONTINUED {
                let member;
                (member, self.members) = self.members.split_at_checked(length)?;
                return Some(member);
            }
        }
        self.rest()
    }
}

impl DoubleEndedIterator for PackedStrings<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let Some((byte, mut lengths)) = self.lengths.split_last() else { return self.rest() };
        let mut length = usize::from(*byte);
        while let Some((&CONTINUED, before)) = lengths.split_last() {
            (lengths, length) = (before, length + usize::from(CONTINUED));
        }
        self.lengths = lengths;
        let member;
        (self.members, member) =
            self.members.split_at_checked(self.members.len().checked_sub(length)?)?;
        Some(member)
    }
}

/// Inserts members before member number `index`. The lengths must not exceed [`LENGTHS_BYTES_MAX`] afterwards.
pub(super) fn insert<'m>(
    bytes: &mut Vec<u8>,
    index: usize,
    new: impl Iterator<Item = &'m [u8]>,
    new_sizes: PackedSizes,
    order: InsertOrder,
) {
    let packed = PackedStrings::new(bytes);
    let place = packed.place(index);
    let sizes = packed.sizes();
    let reversed = order == InsertOrder::Reversed;
    let members = new_sizes.members;
    let lengths = new_sizes.lengths;
    if bytes.is_empty() {
        bytes.push(0);
    }
    let end = bytes.len();
    let new_end = end + members + lengths;
    capacity::reserve(bytes, members + lengths);
    bytes.resize(new_end, 0);
    // Moves the parts behind the gap, last part first, so that nothing is overwritten.
    let length_at = sizes.members + place.length;
    bytes.copy_within(length_at..end, length_at + members + lengths);
    bytes.copy_within(place.member..length_at, place.member + members);
    bytes[new_end - 1] += lengths as u8;
    let mut member_at = place.member;
    let mut length_at = length_at + members;
    if reversed {
        (member_at, length_at) = (member_at + members, length_at + lengths);
    }
    for member in new {
        let length_end = length_bytes(member.len());
        if reversed {
            (member_at, length_at) = (member_at - member.len(), length_at - length_end);
        }
        bytes[member_at..member_at + member.len()].copy_from_slice(member);
        let length = &mut bytes[length_at..length_at + length_end];
        if length_end > 1 {
            length.fill(CONTINUED);
        }
        length[length_end - 1] = (member.len() % usize::from(CONTINUED)) as u8;
        if !reversed {
            (member_at, length_at) = (member_at + member.len(), length_at + length_end);
        }
    }
}

/// Returns whether member number `index` has `length` bytes.
pub(super) fn has_length(bytes: &[u8], index: usize, length: usize) -> bool {
    PackedStrings::new(bytes).after(index).next().is_some_and(|member| member.len() == length)
}

/// Replaces a member by one of equal length.
pub(super) fn overwrite(bytes: &mut [u8], index: usize, member: &[u8]) {
    let at = PackedStrings::new(bytes).place(index).member;
    bytes[at..at + member.len()].copy_from_slice(member);
}

/// Removes members. Keeps the capacity.
pub(super) fn remove(bytes: &mut Vec<u8>, range: Range<usize>) {
    let packed = PackedStrings::new(bytes);
    let from = packed.place(range.start);
    let to = packed.place(range.end);
    let sizes = packed.sizes();
    if let Some(count) = bytes.last_mut() {
        *count -= (to.length - from.length) as u8;
    }
    bytes.drain(sizes.members + from.length..sizes.members + to.length);
    bytes.drain(from.member..to.member);
}
