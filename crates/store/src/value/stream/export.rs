//! Copies a stream as a sequence of edits.
//!
//! A position counts the items that were copied before: entries, then for each group the group itself, its consumers
//! and their deliveries.

use super::edit::{SEVERAL, StreamEdit, StreamPage};
use super::id_lists::StreamDeliveries;
use super::{StreamGroup, StreamView};

/// Maximum number of deliveries in one edit.
const DELIVERIES_MAX: usize = 256;

/// Appends one edit with the items from `position` on. Returns the position for the next call, `None` at the end.
pub(super) fn export_from(
    stream: StreamView<'_>,
    position: u64,
    bytes_max: usize,
    out: &mut Vec<u8>,
) -> Option<u64> {
    let end = out.len().saturating_add(bytes_max);
    let mut writer = EditWriter { out, end, first: position, position };
    writer.out.push(SEVERAL);
    while let Some(page) = stream.entries.page_at(writer.position as usize) {
        let members = page.end as u64 - writer.position;
        writer.put(StreamEdit::AddPage { page: StreamPage(page.bytes) }, members);
        if writer.is_full() {
            return Some(writer.position);
        }
    }
    let mut start = stream.len();
    for group in stream.groups() {
        if !writer.group(group, &mut start) {
            return Some(writer.position);
        }
    }
    let counters = StreamEdit::SetCounters {
        last_id: stream.last_id(),
        entries_added: stream.entries_added(),
        max_deleted_id: stream.max_deleted_id(),
    };
    writer.put(counters, 0);
    None
}

/// The edit that is being written.
struct EditWriter<'a> {
    out: &'a mut Vec<u8>,
    /// The length of `out` at which the edit is full.
    end: usize,
    /// The position of the edit's first item.
    first: u64,
    /// The position of the next item.
    position: u64,
}

impl EditWriter<'_> {
    fn is_full(&self) -> bool {
        self.out.len() >= self.end && self.position > self.first
    }

    /// Appends an edit that contains `members` items.
    fn put(&mut self, edit: StreamEdit<'_>, members: u64) {
        edit.encode(self.out);
        self.position += members;
    }

    /// Writes the remaining items of a group that begins at position `start`, and moves `start` to its end. Returns
    /// false when the edit is full.
    fn group(&mut self, group: &StreamGroup, start: &mut u64) -> bool {
        let name = group.name();
        if self.position == *start {
            let last_id = group.last_id();
            let entries_read = group.entries_read();
            self.put(StreamEdit::SetGroup { group: name, last_id, entries_read }, 1);
        }
        *start += 1;
        for consumer in group.consumers() {
            if self.is_full() {
                return false;
            }
            if self.position == *start {
                let seen = consumer.seen();
                let active = consumer.active();
                let consumer = consumer.name();
                self.put(StreamEdit::SetConsumer { group: name, consumer, seen, active }, 1);
            }
            *start += 1;
            let end = *start + consumer.pending_len();
            while self.position < end {
                if self.is_full() {
                    return false;
                }
                let rest =
                    group.deliveries_from_position(consumer, (self.position - *start) as usize);
                let some: Vec<_> = rest.take(DELIVERIES_MAX).collect();
                let deliveries = StreamDeliveries::Given(&some);
                let consumer = consumer.name();
                self.put(
                    StreamEdit::Deliver { group: name, consumer, deliveries },
                    some.len() as u64,
                );
            }
            *start = end;
        }
        true
    }
}
