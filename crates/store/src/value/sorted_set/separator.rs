//! The separators between the pages of a sorted set.

use std::sync::Arc;

use super::rows::Row;
use super::score::sort_key;
use crate::value::capacity;

/// Separates two pages: all rows of the first are below it, all rows of the second are at or above it.
#[derive(Clone, Default)]
pub(super) struct Separator {
    /// The [`sort_key`] of a score.
    score: u64,
    member: MemberPrefix,
}

/// A prefix of a member, just long enough to distinguish it from the member before.
#[derive(Clone)]
enum MemberPrefix {
    Short { len: u8, bytes: [u8; SHORT_BYTES_MAX] },
    Long(Arc<[u8]>),
}

/// Longest prefix that is stored in the separator itself, without an allocation.
const SHORT_BYTES_MAX: usize = 22;

impl Separator {
    /// Returns the shortest separator between two neighbouring rows.
    pub(super) fn between(last: Row<'_>, first: Row<'_>) -> Separator {
        let is_shared = |(last, first): &(&u8, &u8)| last == first;
        let len = match sort_key(last.score) == sort_key(first.score) {
            true => last.member.iter().zip(first.member).take_while(is_shared).count() + 1,
            false => 0,
        };
        let prefix = first.member.get(..len).unwrap_or(first.member);
        Separator { score: sort_key(first.score), member: prefix.into() }
    }

    /// Returns the bytes of the separator's allocations.
    pub(super) fn heap_bytes(&self) -> usize {
        match &self.member {
            MemberPrefix::Short { .. } => 0,
            MemberPrefix::Long(bytes) => capacity::arc_bytes(bytes.len()),
        }
    }

    /// Returns whether `row` is at or above the separator.
    #[inline]
    pub(super) fn is_reached_by(&self, row: Row<'_>) -> bool {
        let score = sort_key(row.score);
        if self.score == score { self.row().member <= row.member } else { self.score < score }
    }

    pub(super) fn row(&self) -> Row<'_> {
        let member = match &self.member {
            MemberPrefix::Short { len, bytes } => &bytes[..usize::from(*len)],
            MemberPrefix::Long(bytes) => bytes,
        };
        Row { score: self.score, member }
    }
}

impl Default for MemberPrefix {
    fn default() -> MemberPrefix {
        MemberPrefix::Short { len: 0, bytes: [0; SHORT_BYTES_MAX] }
    }
}

impl From<&[u8]> for MemberPrefix {
    fn from(prefix: &[u8]) -> MemberPrefix {
        let mut bytes = [0; SHORT_BYTES_MAX];
        let Some(short) = bytes.get_mut(..prefix.len()) else {
            return MemberPrefix::Long(prefix.into());
        };
        short.copy_from_slice(prefix);
        MemberPrefix::Short { len: prefix.len() as u8, bytes }
    }
}
