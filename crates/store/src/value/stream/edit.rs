//! Changes of a stream, and their encoding.
//!
//! ```text
//! edit    = [kind u8][fields of the kind, in declaration order]
//! option  = 0 | 1 [value]
//! ```
//!
//! Numbers, byte strings and ids are encoded as in `varint.rs`. Edits contain all ids and times, so they have the same
//! effect on every node.

use super::id::put_id;
use super::page::PageEntries;
use super::{StreamDeliveries, StreamFields, StreamId, StreamIds};
use crate::primitives::UnixMillis;
use crate::primitives::varint::{ByteReader, put_bytes, put_number};

/// One change of a stream. Changes of a missing group do nothing.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum StreamEdit<'a> {
    /// Appends an entry. Does nothing unless the id is above the stream's last one. Returns 1 if it was appended.
    Add {
        /// The entry's id.
        id: StreamId,
        /// The entry's fields.
        fields: StreamFields<'a>,
    },
    /// Removes entries. Returns the number of removed entries.
    Remove {
        /// The ids of the entries.
        ids: StreamIds<'a>,
    },
    /// Removes all entries up to `last`. Returns their number.
    Trim {
        /// The last entry to be removed.
        last: StreamId,
    },
    /// Sets the counters of the stream.
    SetCounters {
        /// The highest id so far. New entries must have higher ids.
        last_id: StreamId,
        /// Number of entries that were ever added.
        entries_added: u64,
        /// The highest id among removed entries, except trimmed ones.
        max_deleted_id: StreamId,
    },
    /// Creates a consumer group, or sets how far an existing one has read. Returns 1 if it was created.
    SetGroup {
        /// The group's name.
        group: &'a [u8],
        /// The last entry that counts as delivered.
        last_id: StreamId,
        /// Number of entries that were ever added up to `last_id`, if known.
        entries_read: Option<u64>,
    },
    /// Removes a consumer group. Returns 1 if it existed.
    RemoveGroup {
        /// The group's name.
        group: &'a [u8],
    },
    /// Records that a consumer sent a command, and creates the consumer if it is missing. Returns 1 if it was created.
    SetConsumer {
        /// The name of the group.
        group: &'a [u8],
        /// The name of the consumer.
        consumer: &'a [u8],
        /// When the consumer sent the command.
        seen: UnixMillis,
        /// When the consumer received entries; `None` keeps the previous time.
        active: Option<UnixMillis>,
    },
    /// Removes a consumer and its deliveries. Returns the number of deliveries.
    RemoveConsumer {
        /// The name of the group.
        group: &'a [u8],
        /// The name of the consumer.
        consumer: &'a [u8],
    },
    /// Assigns deliveries to a consumer, also those that belong to another one.
    Deliver {
        /// The name of the group.
        group: &'a [u8],
        /// The name of the consumer.
        consumer: &'a [u8],
        /// Entry, time and count of each delivery.
        deliveries: StreamDeliveries<'a>,
    },
    /// Removes deliveries. Returns the number of those that were pending.
    Acknowledge {
        /// The name of the group.
        group: &'a [u8],
        /// The ids of the entries.
        ids: StreamIds<'a>,
    },
    /// Appends the entries of a page, as [`Add`](Self::Add) does. Returns their number.
    AddPage {
        /// The page.
        page: StreamPage<'a>,
    },
    /// Makes several changes in order. Returns the sum of their results.
    Several(StreamEdits<'a>),
}

/// Consecutive entries in the format of a stream's pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamPage<'a>(pub(super) &'a [u8]);

/// A sequence of encoded edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEdits<'a> {
    bytes: &'a [u8],
}

const ADD: u8 = 1;
const REMOVE: u8 = 2;
const TRIM: u8 = 3;
const SET_COUNTERS: u8 = 4;
const SET_GROUP: u8 = 5;
const REMOVE_GROUP: u8 = 6;
const SET_CONSUMER: u8 = 7;
const REMOVE_CONSUMER: u8 = 8;
const DELIVER: u8 = 9;
const ACKNOWLEDGE: u8 = 10;
const ADD_PAGE: u8 = 11;
/// The kind of [`StreamEdit::Several`]: the rest of the bytes are edits.
pub(super) const SEVERAL: u8 = 12;

impl<'a> StreamEdit<'a> {
    pub(super) fn encode(self, out: &mut Vec<u8>) {
        match self {
            Self::Add { id, fields } => {
                out.push(ADD);
                put_id(out, id);
                put_fields(out, fields);
            }
            Self::Remove { ids } => {
                out.push(REMOVE);
                ids.encode(out);
            }
            Self::Trim { last } => {
                out.push(TRIM);
                put_id(out, last);
            }
            Self::SetCounters { last_id, entries_added, max_deleted_id } => {
                out.push(SET_COUNTERS);
                put_id(out, last_id);
                put_number(out, entries_added);
                put_id(out, max_deleted_id);
            }
            Self::AddPage { page } => {
                out.push(ADD_PAGE);
                put_bytes(out, page.0);
            }
            Self::Several(edits) => {
                out.push(SEVERAL);
                edits.for_each(|edit| edit.encode(out));
            }
            _ => self.encode_of_group(out),
        }
    }

    /// Appends the encoding of an edit that concerns a group.
    fn encode_of_group(self, out: &mut Vec<u8>) {
        let mut begin = |kind, names: &[&[u8]]| {
            out.push(kind);
            names.iter().for_each(|name| put_bytes(out, name));
        };
        match self {
            Self::SetGroup { group, last_id, entries_read } => {
                begin(SET_GROUP, &[group]);
                put_id(out, last_id);
                put_option(out, entries_read);
            }
            Self::RemoveGroup { group } => begin(REMOVE_GROUP, &[group]),
            Self::SetConsumer { group, consumer, seen, active } => {
                begin(SET_CONSUMER, &[group, consumer]);
                put_number(out, seen.0);
                put_option(out, active.map(|active| active.0));
            }
            Self::RemoveConsumer { group, consumer } => begin(REMOVE_CONSUMER, &[group, consumer]),
            Self::Deliver { group, consumer, deliveries } => {
                begin(DELIVER, &[group, consumer]);
                deliveries.encode(out);
            }
            Self::Acknowledge { group, ids } => {
                begin(ACKNOWLEDGE, &[group]);
                ids.encode(out);
            }
            Self::Add { .. }
            | Self::Remove { .. }
            | Self::Trim { .. }
            | Self::SetCounters { .. }
            | Self::AddPage { .. }
            | Self::Several(_) => {}
        }
    }

    /// Decodes an edit, `None` if the bytes are invalid.
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Self> {
        if let Some((&SEVERAL, edits)) = bytes.split_first() {
            let mut rest = ByteReader(edits);
            while !rest.0.is_empty() {
                Self::read(&mut rest)?;
            }
            return Some(Self::Several(StreamEdits { bytes: edits }));
        }
        let mut bytes = ByteReader(bytes);
        Self::read(&mut bytes).filter(|_| bytes.0.is_empty())
    }

    /// Reads the next edit of a sequence, which cannot be a [`Several`](Self::Several).
    fn read(from: &mut ByteReader<'a>) -> Option<Self> {
        let edit = match from.byte()? {
            ADD => Self::Add { id: from.id()?, fields: fields(from)? },
            REMOVE => Self::Remove { ids: StreamIds::decode(from)? },
            TRIM => Self::Trim { last: from.id()? },
            SET_COUNTERS => Self::SetCounters {
                last_id: from.id()?,
                entries_added: from.number()?,
                max_deleted_id: from.id()?,
            },
            SET_GROUP => Self::SetGroup {
                group: from.bytes()?,
                last_id: from.id()?,
                entries_read: option(from)?,
            },
            REMOVE_GROUP => Self::RemoveGroup { group: from.bytes()? },
            SET_CONSUMER => Self::SetConsumer {
                group: from.bytes()?,
                consumer: from.bytes()?,
                seen: UnixMillis(from.number()?),
                active: option(from)?.map(UnixMillis),
            },
            REMOVE_CONSUMER => {
                Self::RemoveConsumer { group: from.bytes()?, consumer: from.bytes()? }
            }
            DELIVER => Self::Deliver {
                group: from.bytes()?,
                consumer: from.bytes()?,
                deliveries: StreamDeliveries::decode(from)?,
            },
            ACKNOWLEDGE => {
                Self::Acknowledge { group: from.bytes()?, ids: StreamIds::decode(from)? }
            }
            ADD_PAGE => Self::AddPage { page: page(from)? },
            _ => return None,
        };
        Some(edit)
    }
}

impl<'a> Iterator for StreamEdits<'a> {
    type Item = StreamEdit<'a>;

    fn next(&mut self) -> Option<StreamEdit<'a>> {
        let mut rest = ByteReader(self.bytes);
        let edit = StreamEdit::read(&mut rest);
        self.bytes = rest.0;
        edit
    }
}

fn put_option(out: &mut Vec<u8>, number: Option<u64>) {
    out.push(number.is_some().into());
    if let Some(number) = number {
        put_number(out, number);
    }
}

fn option(from: &mut ByteReader<'_>) -> Option<Option<u64>> {
    match from.byte()? {
        0 => Some(None),
        1 => Some(Some(from.number()?)),
        _ => None,
    }
}

fn put_fields(out: &mut Vec<u8>, fields: StreamFields<'_>) {
    put_number(out, fields.len() as u64);
    for (name, value) in fields {
        put_bytes(out, name);
        put_bytes(out, value);
    }
}

fn fields<'a>(from: &mut ByteReader<'a>) -> Option<StreamFields<'a>> {
    let len = from.number()?;
    let all = from.0;
    for _ in 0..len {
        from.bytes()?;
        from.bytes()?;
    }
    Some(StreamFields::pairs(len as usize, ByteReader(&all[..all.len() - from.0.len()])))
}

/// Reads a page and checks that all its entries are valid.
fn page<'a>(from: &mut ByteReader<'a>) -> Option<StreamPage<'a>> {
    let bytes = from.bytes()?;
    let mut entries = PageEntries::new(bytes);
    while !entries.is_at_end() {
        let fields = entries.next()?.fields;
        if fields.len() != fields.count() {
            return None;
        }
    }
    Some(StreamPage(bytes))
}
