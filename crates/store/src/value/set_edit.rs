//! Changes of a set, and their encoding.
//!
//! ```text
//! edit   = [1][member] (added) | [2][member] (removed) | [3][member]... (added) | [4][member]... (removed)
//! member = [length, LEB128][bytes]
//! ```

use crate::primitives::varint::{ByteReader, put_bytes};

/// One change of a set.
#[derive(Clone, Copy, Debug)]
pub enum SetEdit<'a> {
    /// Adds a member.
    Add(&'a [u8]),
    /// Removes a member.
    Remove(&'a [u8]),
    /// Adds several members.
    AddMany(EncodedMembers<'a>),
    /// Removes several members.
    RemoveMany(EncodedMembers<'a>),
}

/// The number of members that an edit has added or removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetChange(pub usize);

const ADD: u8 = 1;
const REMOVE: u8 = 2;
const ADD_MANY: u8 = 3;
const REMOVE_MANY: u8 = 4;

/// Encoded members of a set.
#[derive(Clone, Copy, Debug)]
pub struct EncodedMembers<'a>(ByteReader<'a>);

impl Default for EncodedMembers<'_> {
    fn default() -> Self {
        EncodedMembers::new(&[])
    }
}

impl<'a> EncodedMembers<'a> {
    /// Wraps members that [`push`](Self::push) has written. Ignores everything after the first invalid byte.
    pub fn new(members: &'a [u8]) -> Self {
        EncodedMembers(ByteReader(members))
    }

    /// Appends a member to `members`.
    pub fn push(members: &mut Vec<u8>, member: &[u8]) {
        put_bytes(members, member);
    }

    /// Returns the members.
    pub fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.0;
        std::iter::from_fn(move || rest.bytes())
    }
}

impl<'a> SetEdit<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        let (kind, one, many) = match self {
            SetEdit::Add(member) => (ADD, Some(member), EncodedMembers::default()),
            SetEdit::Remove(member) => (REMOVE, Some(member), EncodedMembers::default()),
            SetEdit::AddMany(members) => (ADD_MANY, None, members),
            SetEdit::RemoveMany(members) => (REMOVE_MANY, None, members),
        };
        out.push(kind);
        one.into_iter().chain(many.iter()).for_each(|member| put_bytes(out, member));
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader(bytes);
        let kind = reader.byte()?;
        let members = EncodedMembers(reader);
        let first = reader.bytes();
        let is_one = first.is_some() && reader.is_empty();
        while !reader.is_empty() {
            reader.bytes()?;
        }
        match kind {
            ADD if is_one => first.map(SetEdit::Add),
            REMOVE if is_one => first.map(SetEdit::Remove),
            ADD_MANY => Some(SetEdit::AddMany(members)),
            REMOVE_MANY => Some(SetEdit::RemoveMany(members)),
            _ => None,
        }
    }
}
