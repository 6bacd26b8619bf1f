//! Ids and entries in replies.

use std::fmt;

use annulet_store::value::{StreamEntry, StreamId};

use crate::api::prelude::*;

/// An id as text: twice 20 digits and a dash at most.
struct IdText {
    bytes: [u8; 41],
    len: usize,
}

impl fmt::Write for IdText {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = self.len + text.len();
        self.bytes.get_mut(self.len..end).ok_or(fmt::Error)?.copy_from_slice(text.as_bytes());
        self.len = end;
        Ok(())
    }
}

/// Writes an id.
pub(super) fn id(id: StreamId, reply: &mut Reply<'_>) {
    let mut text = IdText { bytes: [0; 41], len: 0 };
    // It has room for every id.
    let _ = fmt::Write::write_fmt(&mut text, format_args!("{id}"));
    reply.bulk(&text.bytes[..text.len]);
}

/// Writes ids.
pub(super) fn ids(ids: &[StreamId], reply: &mut Reply<'_>) {
    reply.array(ids.len());
    ids.iter().for_each(|one| id(*one, reply));
}

/// Writes an entry: its id, and names and values in turn.
pub(super) fn entry(entry: StreamEntry<'_>, reply: &mut Reply<'_>) {
    reply.array(2);
    id(entry.id, reply);
    reply.array(2 * entry.fields.len());
    for (name, value) in entry.fields {
        reply.bulk(name);
        reply.bulk(value);
    }
}

/// Returns how many bytes [`entry`] writes at most.
pub(super) fn entry_bytes(entry: StreamEntry<'_>) -> usize {
    const ID_AND_HEADERS_BYTES: usize = 64;
    let fields = entry
        .fields
        .into_iter()
        .map(|(name, value)| Reply::bulk_bytes(name) + Reply::bulk_bytes(value));
    ID_AND_HEADERS_BYTES + fields.sum::<usize>()
}

/// Writes entries.
pub(super) fn entries<'v>(
    entries: impl Iterator<Item = StreamEntry<'v>> + Clone,
    reply: &mut Reply<'_>,
) {
    reply.array(entries.clone().count());
    entries.for_each(|one| entry(one, reply));
}

/// Returns how many items a COUNT allows; 0 stands for all.
pub(super) fn count_or_all(count: i64) -> usize {
    match count {
        ..=0 => usize::MAX,
        count => count as usize,
    }
}

/// Returns the error for a consumer group that does not exist.
pub(super) fn no_group(key: &[u8], group: &[u8]) -> Error {
    let key = typed(key);
    let group = typed(group);
    Error::Other(format!("NOGROUP No such key '{key}' or consumer group '{group}'"))
}

/// Returns the error of XGROUP and XINFO for a consumer group that does not exist.
pub(super) fn no_group_of_key(key: &[u8], group: &[u8]) -> Error {
    let key = typed(key);
    let group = typed(group);
    Error::Other(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}
