//! The binary encoding of writes, for the log of a slot and for moving a slot to another node.
//!
//! ```text
//! effect        = [kind u8][database u8][deadline u64?][key]?[number, LEB128]?[bytes]?
//! access        = [kind u8][statistics u32]
//! touch         = [kind u8][database u8][key][statistics u32]
//! open          = [kind u8][bytes]
//! close         = [kind u8][origin u64][number, LEB128]
//! key, bytes    = [length, LEB128][bytes]
//! ```
//!
//! An effect is a result, not a command: applied to equal entries it gives equal entries at any time. Deadlines are
//! Unix times in milliseconds. Numbers of a fixed size are little endian, and LEB128 is valid only in its shortest form.
//!
//! An export sends a long string as a `Put` with its first segment, a `Reserve`, and an `Append` for each further segment. It sends
//! a large collection as several edits. Other effects may come between these parts.

use crate::log::TransactionId;
use crate::primitives::access_stats::AccessStats;
use crate::primitives::varint::put_number;
use crate::primitives::varint::{ByteReader, number_bytes, put_bytes, put_deadline, put_length};
use crate::primitives::{Db, UnixMillis};
use crate::value::Type;

/// One change of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// Sets value and deadline of a key and replaces what it held.
    Put {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The whole value.
        value: &'a [u8],
        /// The deadline, or `None` for a key that does not expire.
        expires_at: Option<UnixMillis>,
    },
    /// Appends to a string. A missing key is created with the suffix as its value.
    Append {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The appended bytes.
        suffix: &'a [u8],
    },
    /// Overwrites a part of a string, which has at least `offset + part.len()` bytes.
    WriteAt {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The offset of the part in the value.
        offset: usize,
        /// The new bytes.
        part: &'a [u8],
    },
    /// Announces the final length of a string that is sent in segments, so that memory can be reserved. Changes nothing.
    Reserve {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The length of the whole value in bytes.
        length: usize,
    },
    /// Deletes a key that was deleted, has expired or was evicted.
    Delete {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
    },
    /// Sets the deadline of a key.
    Expire {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The deadline.
        at: UnixMillis,
    },
    /// Removes the deadline of a key.
    Persist {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
    },
    /// Changes a collection. A missing key is created.
    Edit {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The type of the value.
        of: Type,
        /// The change as [`Collection::encode`](crate::value::Collection::encode) writes it.
        edit: &'a [u8],
    },
    /// Sets a key to the value and the deadline of another key of the slot. Only in change records, for large values.
    Copy {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The database of the other key.
        source_db: Db,
        /// The other key.
        source: &'a [u8],
    },
    /// Sets idle time and frequency of the key of the preceding effect, which must be in the same chunk.
    Access {
        /// The second of the last access (24 bits), and the heat (8 bits).
        statistics: u32,
    },
    /// Sets idle time and frequency of a key, if it exists. This is no write: it has no sequence number, and may be lost.
    Touch {
        /// The database.
        db: Db,
        /// The key.
        key: &'a [u8],
        /// The second of the last access (24 bits), and the heat (8 bits).
        statistics: u32,
    },
    /// Deletes all keys of one database, or of all.
    Flush {
        /// The database, or `None` for all.
        db: Option<Db>,
    },
    /// Adds an intent or a decision to the slot's ledger.
    Open {
        /// The encoded [`LedgerRecord`](crate::LedgerRecord).
        record: &'a [u8],
    },
    /// Removes an intent or a decision from the slot's ledger.
    Close {
        /// The attempt whose record is removed, or `None` for all.
        id: Option<TransactionId>,
    },
}

/// The bytes are not valid effects, or belong to another slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("corrupt effect at byte {offset}")]
pub struct CorruptEffects {
    /// Offset of the first bad effect.
    pub offset: usize,
}

const PUT: u8 = 1;
const PUT_EXPIRING: u8 = 2;
const APPEND: u8 = 3;
const DELETE: u8 = 4;
const EXPIRE: u8 = 5;
const PERSIST: u8 = 6;
const FLUSH: u8 = 7;
const WRITE_AT: u8 = 8;
const RESERVE: u8 = 9;
const COPY: u8 = 10;
pub(super) const TOUCH: u8 = 11;
const OPEN: u8 = 12;
const CLOSE: u8 = 13;
const CLOSE_ALL: u8 = 14;
const ACCESS: u8 = 15;
/// The kind of [`Effect::Edit`] is this number plus the number of the type.
const EDIT: u8 = 16;
/// The database byte of an [`Effect::Flush`] of all databases.
const ALL_DATABASES: u8 = 0xff;

const DEADLINE_BYTES: usize = size_of::<u64>();

impl<'a> Effect<'a> {
    /// Returns the effect that sends the access statistics of a key to another node.
    pub(crate) fn access(access: AccessStats) -> Self {
        Effect::Access { statistics: access.bits() }
    }

    /// Appends the encoded effect to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match *self {
            Effect::Put { db, key, value, expires_at: None } => {
                out.extend_from_slice(&[PUT, db.code()]);
                put_bytes(out, key);
                put_bytes(out, value);
            }
            Effect::Put { db, key, value, expires_at: Some(deadline) } => {
                out.extend_from_slice(&[PUT_EXPIRING, db.code()]);
                put_deadline(out, deadline);
                put_bytes(out, key);
                put_bytes(out, value);
            }
            Effect::Append { db, key, suffix } => {
                out.extend_from_slice(&[APPEND, db.code()]);
                put_bytes(out, key);
                put_bytes(out, suffix);
            }
            Effect::WriteAt { db, key, offset, part } => {
                out.extend_from_slice(&[WRITE_AT, db.code()]);
                put_bytes(out, key);
                put_length(out, offset);
                put_bytes(out, part);
            }
            Effect::Reserve { db, key, length } => {
                out.extend_from_slice(&[RESERVE, db.code()]);
                put_bytes(out, key);
                put_length(out, length);
            }
            Effect::Delete { db, key } => {
                out.extend_from_slice(&[DELETE, db.code()]);
                put_bytes(out, key);
            }
            Effect::Expire { db, key, at } => {
                out.extend_from_slice(&[EXPIRE, db.code()]);
                put_deadline(out, at);
                put_bytes(out, key);
            }
            Effect::Persist { db, key } => {
                out.extend_from_slice(&[PERSIST, db.code()]);
                put_bytes(out, key);
            }
            Effect::Edit { db, key, of, edit } => {
                out.extend_from_slice(&[EDIT + of as u8, db.code()]);
                put_bytes(out, key);
                put_bytes(out, edit);
            }
            Effect::Copy { db, key, source_db, source } => {
                out.extend_from_slice(&[COPY, db.code()]);
                put_bytes(out, key);
                out.push(source_db.code());
                put_bytes(out, source);
            }
            Effect::Access { statistics } => {
                out.push(ACCESS);
                out.extend_from_slice(&statistics.to_le_bytes());
            }
            Effect::Touch { db, key, statistics } => {
                out.extend_from_slice(&[TOUCH, db.code()]);
                put_bytes(out, key);
                out.extend_from_slice(&statistics.to_le_bytes());
            }
            Effect::Flush { db } => {
                out.extend_from_slice(&[FLUSH, db.map_or(ALL_DATABASES, Db::code)]);
            }
            Effect::Open { record } => {
                out.push(OPEN);
                put_bytes(out, record);
            }
            Effect::Close { id: Some(id) } => {
                out.push(CLOSE);
                out.extend_from_slice(&id.origin.to_le_bytes());
                put_number(out, id.number);
            }
            Effect::Close { id: None } => out.push(CLOSE_ALL),
        }
    }

    /// Returns whether the encoded effects of a change record only tell which keys are in use. The record of a command never begins
    /// with [`Effect::Touch`]. That of an import may, but the slot's next term is logged behind it, and replies wait for that.
    #[inline]
    pub fn is_access_report(effects: &[u8]) -> bool {
        effects.first() == Some(&TOUCH)
    }

    /// Returns the effects in `bytes`, in order. Ends after the first error.
    pub fn decode(bytes: &'a [u8]) -> EffectDecoder<'a> {
        EffectDecoder { bytes, offset: 0 }
    }

    /// Returns the database and key that are changed, `None` if the effect names no key.
    pub fn identity(&self) -> Option<(Db, &'a [u8])> {
        match *self {
            Effect::Put { db, key, .. }
            | Effect::Append { db, key, .. }
            | Effect::WriteAt { db, key, .. }
            | Effect::Reserve { db, key, .. }
            | Effect::Delete { db, key }
            | Effect::Expire { db, key, .. }
            | Effect::Edit { db, key, .. }
            | Effect::Copy { db, key, .. }
            | Effect::Touch { db, key, .. }
            | Effect::Persist { db, key } => Some((db, key)),
            Effect::Access { .. }
            | Effect::Flush { .. }
            | Effect::Open { .. }
            | Effect::Close { .. } => None,
        }
    }

    /// Returns the database and key whose value is needed to apply the effect.
    pub(crate) fn input(&self) -> Option<(Db, &'a [u8])> {
        match *self {
            Effect::Append { db, key, .. }
            | Effect::WriteAt { db, key, .. }
            | Effect::Reserve { db, key, .. }
            | Effect::Edit { db, key, .. } => Some((db, key)),
            Effect::Copy { source_db, source, .. } => Some((source_db, source)),
            Effect::Put { .. }
            | Effect::Delete { .. }
            | Effect::Expire { .. }
            | Effect::Persist { .. }
            | Effect::Access { .. }
            | Effect::Touch { .. }
            | Effect::Flush { .. }
            | Effect::Open { .. }
            | Effect::Close { .. } => None,
        }
    }

    /// Returns the key that is changed, `None` if the effect names no key.
    pub fn key(&self) -> Option<&'a [u8]> {
        self.identity().map(|(_, key)| key)
    }

    /// Returns the number of bytes that `encode` writes.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let bytes = |bytes: &[u8]| number_bytes(bytes.len() as u64) + bytes.len();
        let rest = match *self {
            Effect::Put { value, expires_at, .. } => {
                expires_at.map_or(0, |_| DEADLINE_BYTES) + bytes(value)
            }
            Effect::Append { suffix, .. } => bytes(suffix),
            Effect::Edit { edit, .. } => bytes(edit),
            Effect::Copy { source, .. } => 1 + bytes(source),
            Effect::WriteAt { offset, part, .. } => number_bytes(offset as u64) + bytes(part),
            Effect::Reserve { length, .. } => number_bytes(length as u64),
            Effect::Access { statistics } => return 1 + size_of_val(&statistics),
            Effect::Touch { statistics, .. } => size_of_val(&statistics),
            Effect::Expire { .. } => DEADLINE_BYTES,
            Effect::Open { record } => return 1 + bytes(record),
            Effect::Close { id } => return 1 + id.map_or(0, |id| 8 + number_bytes(id.number)),
            Effect::Delete { .. } | Effect::Persist { .. } | Effect::Flush { .. } => 0,
        };
        2 + self.key().map_or(0, bytes) + rest
    }
}

/// Iterator over encoded effects. Borrows from the input and allocates nothing.
#[derive(Clone, Debug)]
pub struct EffectDecoder<'a> {
    bytes: &'a [u8],
    offset: usize,
}

impl EffectDecoder<'_> {
    /// Returns the offset of the next effect.
    pub fn offset(&self) -> usize {
        self.offset
    }
}

impl<'a> Iterator for EffectDecoder<'a> {
    type Item = Result<Effect<'a>, CorruptEffects>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.bytes[self.offset..];
        if rest.is_empty() {
            return None;
        }
        let mut reader = ByteReader(rest);
        let Some(effect) = reader.effect() else {
            let corrupt = CorruptEffects { offset: self.offset };
            self.offset = self.bytes.len();
            return Some(Err(corrupt));
        };
        self.offset = self.bytes.len() - reader.0.len();
        Some(Ok(effect))
    }
}

impl<'a> ByteReader<'a> {
    fn effect(&mut self) -> Option<Effect<'a>> {
        let [kind] = self.array()?;
        match kind {
            ACCESS => {
                return Some(Effect::Access { statistics: u32::from_le_bytes(self.array()?) });
            }
            OPEN => return Some(Effect::Open { record: self.bytes()? }),
            CLOSE => {
                let origin = u64::from_le_bytes(self.array()?);
                return Some(Effect::Close {
                    id: Some(TransactionId { origin, number: self.number()? }),
                });
            }
            CLOSE_ALL => return Some(Effect::Close { id: None }),
            _ => {}
        }
        let [db] = self.array()?;
        if kind == FLUSH {
            let db = if db == ALL_DATABASES { None } else { Some(Db::of_code(db)?) };
            return Some(Effect::Flush { db });
        }
        let db = Db::of_code(db)?;
        let effect = match kind {
            PUT => Effect::Put { db, key: self.bytes()?, value: self.bytes()?, expires_at: None },
            PUT_EXPIRING => {
                let expires_at = Some(self.deadline()?);
                Effect::Put { db, key: self.bytes()?, value: self.bytes()?, expires_at }
            }
            APPEND => Effect::Append { db, key: self.bytes()?, suffix: self.bytes()? },
            WRITE_AT => {
                let key = self.bytes()?;
                let offset = self.length()?;
                Effect::WriteAt { db, key, offset, part: self.bytes()? }
            }
            RESERVE => Effect::Reserve { db, key: self.bytes()?, length: self.length()? },
            DELETE => Effect::Delete { db, key: self.bytes()? },
            EXPIRE => {
                let at = self.deadline()?;
                Effect::Expire { db, key: self.bytes()?, at }
            }
            PERSIST => Effect::Persist { db, key: self.bytes()? },
            COPY => {
                let key = self.bytes()?;
                let [source_db] = self.array()?;
                Effect::Copy { db, key, source_db: Db::of_code(source_db)?, source: self.bytes()? }
            }
            TOUCH => {
                let key = self.bytes()?;
                Effect::Touch { db, key, statistics: u32::from_le_bytes(self.array()?) }
            }
            EDIT.. => {
                let of = Type::of(kind - EDIT).filter(|of| *of != Type::String)?;
                Effect::Edit { db, key: self.bytes()?, of, edit: self.bytes()? }
            }
            _ => return None,
        };
        Some(effect)
    }
}
