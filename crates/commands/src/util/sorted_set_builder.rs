//! Builds a new sorted set within a limit on its memory.

use annulet_store::value::{Collection, ScoredMembers, SortedSet, SortedSetEdit};

/// Members are added in chunks, because the store builds whole pages of the first one. A chunk ends when it takes this many bytes.
const CHUNK_BYTES: usize = 512 * 1024;

/// Returns the set of these members and scores. `check` gets the set's size in bytes after each chunk.
///
/// # Errors
/// The first error of `check`.
pub(crate) fn build_sorted_set<M: AsRef<[u8]>, E>(
    members: impl Iterator<Item = (M, f64)>,
    check: impl Fn(u64) -> Result<(), E>,
) -> Result<SortedSet, E> {
    let mut set = SortedSet::default();
    let mut members = members.peekable();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    while let Some(member) = members.next() {
        bytes += size_of_val(&member) + member.0.as_ref().len();
        chunk.push(member);
        if bytes >= CHUNK_BYTES || members.peek().is_none() {
            let pairs = Vec::from_iter(chunk.iter().map(|(it, score)| (*score, it.as_ref())));
            set.apply(SortedSetEdit::Add(ScoredMembers::Given(&pairs)));
            check(set.heap_bytes())?;
            chunk.clear();
            bytes = 0;
        }
    }
    Ok(set)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_members_exceed_the_limit_by_little() {
        const LIMIT: u64 = 4 << 20;
        let members = (0..1000).map(|number| (format!("{}{number}", "-".repeat(100_000)), 1.0));
        let check = |bytes| if bytes > LIMIT { Err(bytes) } else { Ok(()) };
        let refused_bytes = build_sorted_set(members, check).err().unwrap();
        assert!(refused_bytes < LIMIT + 3 * CHUNK_BYTES as u64, "{refused_bytes}");
    }

    #[test]
    fn every_chunk_is_added() {
        let members = (0..50_000).map(|number| (number.to_string(), f64::from(number)));
        let set = build_sorted_set(members.clone(), |_| Ok::<_, ()>(())).unwrap();
        let stored = set.view().iter().map(|(member, score)| (member.to_vec(), score));
        assert!(stored.eq(members.map(|(member, score)| (member.into_bytes(), score))));
    }
}
