//! Changes of a sorted set, and their encoding.
//!
//! ```text
//! edit      = [kind: u8] then
//!   add     = [score: f64][length][member], as often as there are members
//!   remove  = [length][member], as often as there are members
//!   between = [score: f64][length][member][score: f64][length][member]
//! ```
//!
//! Lengths are LEB128. NaN scores are invalid.

use crate::primitives::varint::{ByteReader, put_bytes};
use crate::value::ByteStrings;

/// One change of a sorted set. Edits identify members by name, not by position.
#[derive(Clone, Copy, Debug)]
pub enum SortedSetEdit<'a> {
    /// Sets the score of each member, and adds missing members.
    Add(ScoredMembers<'a>),
    /// Removes members. Missing members are ignored.
    Remove(ByteStrings<'a>),
    /// Removes the members from `first` to `last`, both included.
    RemoveBetween {
        /// Score and name of the first member.
        first: (f64, &'a [u8]),
        /// Score and name of the last member.
        last: (f64, &'a [u8]),
    },
}

/// The number of members that an edit has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SortedSetChange {
    /// New members.
    pub added: usize,
    /// Members with a new score.
    pub updated: usize,
    /// Removed members.
    pub removed: usize,
}

/// An iterator over scores and members. A score is never NaN.
#[derive(Clone, Copy, Debug)]
pub enum ScoredMembers<'a> {
    /// Arguments of a request.
    Given(&'a [(f64, &'a [u8])]),
    /// The encoded form in an edit.
    Encoded(&'a [u8]),
}

const ADD: u8 = 1;
const REMOVE: u8 = 2;
const REMOVE_BETWEEN: u8 = 3;

impl<'a> SortedSetEdit<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            SortedSetEdit::Add(members) => {
                begin_add(out);
                members.for_each(|(score, member)| encode_member(score, member, out));
            }
            SortedSetEdit::Remove(members) => {
                out.push(REMOVE);
                members.encode(out);
            }
            SortedSetEdit::RemoveBetween { first, last } => {
                out.push(REMOVE_BETWEEN);
                encode_member(first.0, first.1, out);
                encode_member(last.0, last.1, out);
            }
        }
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<SortedSetEdit<'a>> {
        let (kind, bytes) = bytes.split_first()?;
        let mut reader = ByteReader(bytes);
        match *kind {
            ADD => {
                while !reader.0.is_empty() {
                    read_member(&mut reader)?;
                }
                Some(SortedSetEdit::Add(ScoredMembers::Encoded(bytes)))
            }
            REMOVE => ByteStrings::decode(bytes).map(SortedSetEdit::Remove),
            REMOVE_BETWEEN => {
                let first = read_member(&mut reader)?;
                let last = read_member(&mut reader)?;
                reader.0.is_empty().then_some(SortedSetEdit::RemoveBetween { first, last })
            }
            _ => None,
        }
    }
}

/// Starts an encoded edit that adds members. [`encode_member`] appends each of them.
pub(super) fn begin_add(out: &mut Vec<u8>) {
    out.push(ADD);
}

pub(super) fn encode_member(score: f64, member: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&score.to_le_bytes());
    put_bytes(out, member);
}

fn read_member<'a>(reader: &mut ByteReader<'a>) -> Option<(f64, &'a [u8])> {
    let score = f64::from_le_bytes(reader.array()?);
    (!score.is_nan()).then_some((score, reader.bytes()?))
}

impl<'a> Iterator for ScoredMembers<'a> {
    type Item = (f64, &'a [u8]);

    fn next(&mut self) -> Option<(f64, &'a [u8])> {
        match self {
            ScoredMembers::Given(members) => {
                let (first, rest) = members.split_first()?;
                *members = rest;
                Some(*first)
            }
            ScoredMembers::Encoded(bytes) => {
                let mut reader = ByteReader(bytes);
                let member = read_member(&mut reader)?;
                *bytes = reader.0;
                Some(member)
            }
        }
    }
}
