//! The inverses of the common edits of single members, for the undo log.
//!
//! They spare a script the copy of a page and the nodes above it, which takes some 20 microseconds in a collection of a million
//! members. Each function returns the encoded edit that undoes `edit`, or `None` if the collection must be cloned instead.

use super::packed_rows::PACKED_ROWS_MAX;
use super::{
    ByteStrings, Collection, Hash, HashEdit, HashRows, HashView, List, ListEdit, ListView,
    ScoredMembers, Set, SetEdit, SetView, SortedSet, SortedSetEdit, SortedSetView,
};

/// Smaller collections are cloned: that is cheap, and an edit might remove their key or change their encoding.
const LEN_MIN: usize = PACKED_ROWS_MAX + 1;
/// Longer members are shared by a clone instead of being copied.
const MEMBER_BYTES_MAX: usize = 16 * 1024;

fn is_worthwhile(len: usize, member_bytes: usize) -> bool {
    len >= LEN_MIN && member_bytes <= MEMBER_BYTES_MAX
}

fn encoded<T: Collection>(edit: T::Edit<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    T::encode(edit, &mut out);
    out
}

pub(super) fn of_hash(hash: HashView<'_>, edit: HashEdit<'_>) -> Option<Vec<u8>> {
    let field = match edit {
        HashEdit::Set { field, .. }
        | HashEdit::SetDeadline { field, .. }
        | HashEdit::Remove { field } => field,
        HashEdit::SetMany(_) => return None,
    };
    let old = hash.stored_field(field);
    is_worthwhile(hash.len(), field.len() + old.map_or(0, |old| old.value.len())).then(|| {
        let Some(old) = old else { return encoded::<Hash>(HashEdit::Remove { field }) };
        let mut out = encoded::<Hash>(HashEdit::SetMany(HashRows::default()));
        HashRows::push(&mut out, old);
        out
    })
}

pub(super) fn of_set(set: SetView<'_>, edit: SetEdit<'_>) -> Option<Vec<u8>> {
    let (SetEdit::Add(member) | SetEdit::Remove(member)) = edit else { return None };
    let inverse = if set.contains(member) { SetEdit::Add } else { SetEdit::Remove };
    is_worthwhile(set.len(), member.len()).then(|| encoded::<Set>(inverse(member)))
}

pub(super) fn of_list(list: ListView<'_>, edit: ListEdit<'_>) -> Option<Vec<u8>> {
    let (inverse, bytes) = match edit {
        ListEdit::PushFront(new) => (ListEdit::Remove { position: 0, count: new.count() }, 0),
        ListEdit::PushBack(new) => {
            (ListEdit::Remove { position: list.len(), count: new.count() }, 0)
        }
        ListEdit::Remove { position, count: 1 } => {
            let member = list.get(position)?;
            (ListEdit::Insert { position, member }, member.len())
        }
        _ => return None,
    };
    is_worthwhile(list.len(), bytes).then(|| encoded::<List>(inverse))
}

pub(super) fn of_sorted_set(set: SortedSetView<'_>, edit: SortedSetEdit<'_>) -> Option<Vec<u8>> {
    let member = match edit {
        SortedSetEdit::Add(ScoredMembers::Given(&[(_, member)]))
        | SortedSetEdit::Remove(ByteStrings::Given(&[member])) => member,
        SortedSetEdit::RemoveBetween { first, last } if first == last => first.1,
        _ => return None,
    };
    is_worthwhile(set.len(), member.len()).then(|| match set.score(member) {
        Some(score) => {
            encoded::<SortedSet>(SortedSetEdit::Add(ScoredMembers::Given(&[(score, member)])))
        }
        None => encoded::<SortedSet>(SortedSetEdit::Remove(ByteStrings::Given(&[member]))),
    })
}
