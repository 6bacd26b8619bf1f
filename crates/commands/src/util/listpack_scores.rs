//! The sign of the score `-0`. Valkey loses it in a small sorted set, whose listpack stores whole numbers as integers, and keeps it in
//! a large one. The store always keeps the sign, so the commands that write a small set drop it.

use annulet_store::value::{Collection, ScoredMembers, SortedSet, SortedSetEdit};

/// The most members of a sorted set in a listpack.
const MEMBERS_MAX: usize = 128;
/// The longest member of a sorted set in a listpack, in bytes.
const MEMBER_BYTES_MAX: usize = 64;

/// Returns whether a score is `-0`.
pub(crate) fn is_negative_zero(score: f64) -> bool {
    score == 0.0 && score.is_sign_negative()
}

/// Returns whether Valkey keeps a sorted set of these members in a listpack.
pub(crate) fn fits_listpack<'a>(members: impl Iterator<Item = &'a [u8]>) -> bool {
    members.enumerate().all(|(index, it)| index < MEMBERS_MAX && it.len() <= MEMBER_BYTES_MAX)
}

/// Returns a new sorted set with the scores that Valkey stores for it.
pub(crate) fn with_stored_scores(set: SortedSet) -> SortedSet {
    let members = || set.view().iter();
    if !fits_listpack(members().map(|(member, _)| member))
        || !members().any(|(_, score)| is_negative_zero(score))
    {
        return set;
    }
    let pairs = Vec::from_iter(members().map(|(member, score)| (score + 0.0, member)));
    let mut stored = SortedSet::default();
    stored.apply(SortedSetEdit::Add(ScoredMembers::Given(&pairs)));
    stored
}
