//! The two ends of a list, and popping elements from them.

use annulet_store::value::{List, ListEdit};

use crate::api::prelude::*;

/// One end of a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ListEnd {
    /// The head.
    Left,
    /// The tail.
    Right,
}

impl ListEnd {
    /// Reads LEFT or RIGHT.
    pub(super) fn parse(word: &[u8]) -> Result<Self, Error> {
        if word.eq_ignore_ascii_case(b"left") {
            Ok(Self::Left)
        } else if word.eq_ignore_ascii_case(b"right") {
            Ok(Self::Right)
        } else {
            Err(Error::Syntax)
        }
    }
}

/// Pops up to `count` elements from one end of the list. `write` gets their number first, then each in order. Returns false,
/// and writes nothing, when there is no such key. Nothing is popped if `write` fails.
pub(super) fn pop(
    cx: &mut Context<'_>,
    key: &[u8],
    end: ListEnd,
    count: usize,
    write: impl FnOnce(usize, &mut dyn Iterator<Item = &[u8]>) -> Outcome,
) -> Result<bool, Error> {
    if count > 1 {
        cx.budget_members::<List>(key, Cost::Members, |list| count.min(list.len()))?;
    }
    let mut list = cx.edit::<List>(key)?;
    let len = list.view().len();
    if len == 0 {
        return Ok(false);
    }
    let count = count.min(len);
    let position = match end {
        ListEnd::Left => 0,
        ListEnd::Right => len - count,
    };
    let mut members = list.view().range(position..position + count);
    match end {
        ListEnd::Left => write(count, &mut members)?,
        ListEnd::Right => write(count, &mut members.rev())?,
    }
    if count > 0 {
        list.remove(count, ListEdit::Remove { position, count });
    }
    Ok(true)
}

/// Writes the elements that are about to be popped. If the reply has no room for all of them, this fails before it copies too many.
pub(super) fn write_popped(
    members: &mut dyn Iterator<Item = &[u8]>,
    reply: &mut Reply<'_>,
) -> Outcome {
    for member in members {
        reply.check_room(Reply::bulk_bytes(member))?;
        reply.bulk(member);
    }
    Ok(())
}
