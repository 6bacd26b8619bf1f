//! Commands on lists.

mod edit;
mod ends;
mod lmove;
mod lpos;
mod mpop;
mod pop;
mod push;
mod read;

use std::ops::Range;

use crate::api::spec::Spec;

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &edit::LINSERT,
    &edit::LREM,
    &edit::LSET,
    &edit::LTRIM,
    &mpop::BLMPOP,
    &mpop::BLPOP,
    &mpop::BRPOP,
    &mpop::LMPOP,
    &lpos::SPEC,
    &lmove::BLMOVE,
    &lmove::BRPOPLPUSH,
    &lmove::LMOVE,
    &lmove::RPOPLPUSH,
    &pop::LPOP,
    &pop::RPOP,
    &push::LPUSH,
    &push::LPUSHX,
    &push::RPUSH,
    &push::RPUSHX,
    &read::LINDEX,
    &read::LLEN,
    &read::LRANGE,
];

/// Returns the position that an index names, which counts from the end if it is negative.
fn position(index: i64, len: usize) -> Option<usize> {
    let position = if index < 0 { index.checked_add(len as i64)? } else { index };
    usize::try_from(position).ok().filter(|position| *position < len)
}

/// Returns the positions from one index to another that the list has.
pub(crate) fn range(start: i64, stop: i64, len: usize) -> Range<usize> {
    let from_end = |index: i64| if index < 0 { index.saturating_add(len as i64) } else { index };
    let start = usize::try_from(from_end(start).max(0)).unwrap_or(usize::MAX).min(len);
    let end = usize::try_from(from_end(stop).saturating_add(1)).unwrap_or(0).min(len);
    start..end.max(start)
}
