//! Changes of a hash, and their encoding.
//!
//! ```text
//! edit  = [1][field][value] | [2][field][value] (keeps its deadline) | [3][field] (removed)
//!       | [4][deadline u64][field] | [5][field] (no deadline) | [6][row]...
//! row   = [0][field][value] | [1][deadline u64][field][value]
//! field = [length, LEB128][bytes], as is value
//! ```

use super::hash::Field;
use crate::primitives::UnixMillis;
use crate::primitives::varint::{ByteReader, put_bytes, put_deadline};

/// One change of a hash. Deadlines are Unix times.
#[derive(Clone, Copy, Debug)]
pub enum HashEdit<'a> {
    /// Sets the value of a field.
    Set {
        /// The field's name.
        field: &'a [u8],
        /// The new value.
        value: &'a [u8],
        /// Whether the field keeps its deadline (HINCRBY) or loses it (HSET).
        keeps_deadline: bool,
    },
    /// Sets values and deadlines of several fields.
    SetMany(HashRows<'a>),
    /// Sets or removes the deadline of a field. Does nothing if the field is missing.
    SetDeadline {
        /// The field's name.
        field: &'a [u8],
        /// The deadline, or `None` if the field lives as long as the key.
        deadline: Option<UnixMillis>,
    },
    /// Removes a field.
    Remove {
        /// The field's name.
        field: &'a [u8],
    },
}

/// The number of fields that an edit has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashChange {
    /// New fields.
    pub added: usize,
    /// Removed fields.
    pub removed: usize,
    /// Fields with a new value or deadline.
    pub updated: usize,
}

impl HashChange {
    /// Returns whether the edit has changed nothing.
    pub fn is_none(self) -> bool {
        self == HashChange::default()
    }

    pub(super) fn count(&mut self, added: Option<isize>) {
        match added {
            None => {}
            Some(1..) => self.added += 1,
            Some(0) => self.updated += 1,
            Some(_) => self.removed += 1,
        }
    }
}

const SET: u8 = 1;
const SET_KEEPING_DEADLINE: u8 = 2;
const REMOVE: u8 = 3;
const SET_DEADLINE: u8 = 4;
const CLEAR_DEADLINE: u8 = 5;
const SET_MANY: u8 = 6;

/// Encoded fields with their values and deadlines.
#[derive(Clone, Copy, Debug)]
pub struct HashRows<'a> {
    rows: ByteReader<'a>,
}

impl Default for HashRows<'_> {
    fn default() -> Self {
        HashRows::new(&[])
    }
}

impl<'a> HashRows<'a> {
    /// Wraps fields that [`push`](Self::push) has written. Ignores everything after the first invalid byte.
    pub fn new(rows: &'a [u8]) -> Self {
        HashRows { rows: ByteReader(rows) }
    }

    /// Appends a field to `rows`.
    pub fn push(rows: &mut Vec<u8>, field: Field<'_>) {
        rows.push(field.deadline.is_some().into());
        if let Some(deadline) = field.deadline {
            put_deadline(rows, deadline);
        }
        put_bytes(rows, field.name);
        put_bytes(rows, field.value);
    }

    /// Returns the fields.
    pub fn iter(self) -> impl Iterator<Item = Field<'a>> {
        let HashRows { mut rows } = self;
        std::iter::from_fn(move || read_row(&mut rows))
    }
}

fn read_row<'a>(rows: &mut ByteReader<'a>) -> Option<Field<'a>> {
    let deadline = match rows.byte()? {
        0 => None,
        1 => Some(rows.deadline()?),
        _ => return None,
    };
    Some(Field { deadline, name: rows.bytes()?, value: rows.bytes()? })
}

impl<'a> HashEdit<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            HashEdit::Set { field, value, keeps_deadline } => {
                out.push(if keeps_deadline { SET_KEEPING_DEADLINE } else { SET });
                put_bytes(out, field);
                put_bytes(out, value);
            }
            HashEdit::SetMany(rows) => {
                out.push(SET_MANY);
                rows.iter().for_each(|field| HashRows::push(out, field));
            }
            HashEdit::SetDeadline { field, deadline } => {
                out.push(if deadline.is_some() { SET_DEADLINE } else { CLEAR_DEADLINE });
                if let Some(deadline) = deadline {
                    put_deadline(out, deadline);
                }
                put_bytes(out, field);
            }
            HashEdit::Remove { field } => {
                out.push(REMOVE);
                put_bytes(out, field);
            }
        }
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = ByteReader(bytes);
        let edit = match reader.byte()? {
            kind @ (SET | SET_KEEPING_DEADLINE) => HashEdit::Set {
                field: reader.bytes()?,
                value: reader.bytes()?,
                keeps_deadline: kind == SET_KEEPING_DEADLINE,
            },
            SET_MANY => {
                let rows = HashRows { rows: reader };
                while !reader.is_empty() {
                    read_row(&mut reader)?;
                }
                HashEdit::SetMany(rows)
            }
            SET_DEADLINE => {
                let deadline = Some(reader.deadline()?);
                HashEdit::SetDeadline { field: reader.bytes()?, deadline }
            }
            CLEAR_DEADLINE => HashEdit::SetDeadline { field: reader.bytes()?, deadline: None },
            REMOVE => HashEdit::Remove { field: reader.bytes()? },
            _ => return None,
        };
        reader.is_empty().then_some(edit)
    }
}
