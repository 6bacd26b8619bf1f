//! Changes of a list, and their encoding.
//!
//! ```text
//! edit      = [kind: u8] then
//!   push    = [length][member], as often as there are members
//!   insert  = [position][member]          set = [position][member]          remove = [first position][how many]
//!   each    = [first position], then the distance from each position to the next
//! ```
//!
//! Lengths, positions and distances are LEB128.

use crate::primitives::varint::{ByteReader, put_length};
use crate::value::ByteStrings;

/// One change of a list. Positions count from 0 at the head; positions beyond the end are ignored.
#[derive(Clone, Copy, Debug)]
pub enum ListEdit<'a> {
    /// Inserts each member at the head in turn, so that the last one becomes the head (LPUSH).
    PushFront(ByteStrings<'a>),
    /// Appends members.
    PushBack(ByteStrings<'a>),
    /// Inserts a member before the one at `position`, or appends it.
    Insert {
        /// The position of the new member afterwards.
        position: usize,
        /// The new member.
        member: &'a [u8],
    },
    /// Replaces a member.
    Set {
        /// The position of the member.
        position: usize,
        /// The new member.
        member: &'a [u8],
    },
    /// Removes `count` members, starting at `position`.
    Remove {
        /// The position of the first one.
        position: usize,
        /// The number of members.
        count: usize,
    },
    /// Removes the members at several positions.
    RemoveEach(ListPositions<'a>),
}

/// An iterator over positions in a list, in ascending order.
#[derive(Clone, Copy, Debug)]
pub enum ListPositions<'a> {
    /// Positions found by a command: ascending, without duplicates.
    Given(&'a [usize]),
    /// Encoded positions, and the last position that was returned.
    Encoded(&'a [u8], Option<usize>),
}

const PUSH_FRONT: u8 = 1;
const PUSH_BACK: u8 = 2;
const INSERT: u8 = 3;
const SET: u8 = 4;
const REMOVE: u8 = 5;
const REMOVE_EACH: u8 = 6;

impl<'a> ListEdit<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            ListEdit::PushFront(members) => {
                out.push(PUSH_FRONT);
                members.encode(out);
            }
            ListEdit::PushBack(members) => {
                out.push(PUSH_BACK);
                members.encode(out);
            }
            ListEdit::Insert { position, member } => {
                out.push(INSERT);
                put_length(out, position);
                out.extend_from_slice(member);
            }
            ListEdit::Set { position, member } => {
                out.push(SET);
                put_length(out, position);
                out.extend_from_slice(member);
            }
            ListEdit::Remove { position, count } => {
                out.push(REMOVE);
                put_length(out, position);
                put_length(out, count);
            }
            ListEdit::RemoveEach(positions) => {
                out.push(REMOVE_EACH);
                let mut before = 0;
                for position in positions {
                    put_length(out, position - before);
                    before = position;
                }
            }
        }
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<ListEdit<'a>> {
        let (kind, rest) = bytes.split_first()?;
        let mut reader = ByteReader(rest);
        let edit = match *kind {
            PUSH_FRONT => return ByteStrings::decode(rest).map(ListEdit::PushFront),
            PUSH_BACK => return ByteStrings::decode(rest).map(ListEdit::PushBack),
            INSERT => ListEdit::Insert { position: reader.length()?, member: reader.0 },
            SET => ListEdit::Set { position: reader.length()?, member: reader.0 },
            REMOVE => {
                let edit = ListEdit::Remove { position: reader.length()?, count: reader.length()? };
                return reader.0.is_empty().then_some(edit);
            }
            REMOVE_EACH => return decode_positions(rest).map(ListEdit::RemoveEach),
            _ => return None,
        };
        Some(edit)
    }
}

/// Starts an encoded edit that appends members. Each member follows after its length.
pub(super) fn begin_push_back(out: &mut Vec<u8>) {
    out.push(PUSH_BACK);
}

fn decode_positions(bytes: &[u8]) -> Option<ListPositions<'_>> {
    let mut reader = ByteReader(bytes);
    let mut before = None;
    while !reader.0.is_empty() {
        before = Some(next_position(&mut reader, before)?);
    }
    Some(ListPositions::Encoded(bytes, None))
}

/// Reads a position. Returns `None` unless it is larger than `before`.
fn next_position(reader: &mut ByteReader<'_>, before: Option<usize>) -> Option<usize> {
    let distance = reader.length()?;
    match before {
        None => Some(distance),
        Some(_) if distance == 0 => None,
        Some(before) => before.checked_add(distance),
    }
}

impl Iterator for ListPositions<'_> {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        match self {
            ListPositions::Given(positions) => {
                let (first, rest) = positions.split_first()?;
                *positions = rest;
                Some(*first)
            }
            ListPositions::Encoded(bytes, before) => {
                let mut reader = ByteReader(bytes);
                *before = Some(next_position(&mut reader, *before)?);
                *bytes = reader.0;
                *before
            }
        }
    }
}
