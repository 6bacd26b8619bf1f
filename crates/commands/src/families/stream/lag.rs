//! The progress of a consumer group: the number of entries that it has read, and of those that it has not.
//!
//! Both include entries that were deleted later. They are unknown when a deletion makes them ambiguous.

use annulet_store::value::{StreamGroup, StreamId, StreamView};

/// Returns the number of entries that the group has not read, `None` if it is not known.
pub(super) fn lag(stream: StreamView<'_>, group: &StreamGroup) -> Option<u64> {
    let added = stream.entries_added();
    if added == 0 {
        return Some(0);
    }
    let read = group.entries_read().filter(|_| !has_gaps(stream, group.last_id()));
    let read = read.or_else(|| entries_up_to(stream, group.last_id()))?;
    // Redis counts with signs: XSETID may lower the one, ENTRIESREAD raise the other.
    Some(added.wrapping_sub(read))
}

/// Returns the number of entries that a group has read after the one with `id`. Before, it had read `before` entries up to
/// `last_id`.
pub(super) fn entries_read(
    stream: StreamView<'_>,
    last_id: StreamId,
    before: Option<u64>,
    id: StreamId,
) -> Option<u64> {
    let has_begun = stream.first_entry().is_some_and(|first| first.id <= last_id);
    match before {
        Some(read) if has_begun && !has_gaps(stream, last_id) => Some(read.wrapping_add(1)),
        _ if stream.entries_added() > 0 => entries_up_to(stream, id),
        _ => before,
    }
}

/// Returns whether an entry from `start` on may have been deleted.
fn has_gaps(stream: StreamView<'_>, start: StreamId) -> bool {
    let deleted = stream.max_deleted_id();
    deleted != StreamId::MIN
        && start <= deleted
        && stream.first_entry().is_some_and(|first| first.id <= deleted)
}

/// Returns the number of entries up to `id` that the stream ever had, if that is known.
fn entries_up_to(stream: StreamView<'_>, id: StreamId) -> Option<u64> {
    let added = stream.entries_added();
    if added == 0 {
        return Some(0);
    }
    let Some(first) = stream.first_entry().map(|entry| entry.id) else {
        return (id <= stream.last_id()).then_some(added);
    };
    let deleted = stream.max_deleted_id();
    if id != StreamId::MIN && id < deleted {
        return None;
    }
    if id >= stream.last_id() {
        return (id == stream.last_id()).then_some(added);
    }
    if deleted != StreamId::MIN && deleted >= first {
        return None;
    }
    let trimmed = added.wrapping_sub(stream.len());
    match id.cmp(&first) {
        std::cmp::Ordering::Less => Some(trimmed),
        std::cmp::Ordering::Equal => Some(trimmed.wrapping_add(1)),
        std::cmp::Ordering::Greater => None,
    }
}
