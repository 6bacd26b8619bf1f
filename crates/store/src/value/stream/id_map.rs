//! A map with stream ids as keys, whose clones share unchanged pages.

use std::ops::Range;

use super::StreamId;
use crate::primitives::heap::class_bytes;
use crate::value::tree::{Page, Tree};

/// Maximum number of members in a page.
const PAGE_LEN_MAX: usize = 64;
/// Two neighbouring pages with at most this many members together are merged.
const MERGED_LEN_MAX: usize = PAGE_LEN_MAX / 2;

/// A value of the map, which contains its own key.
pub(super) trait Member: Copy {
    /// Returns the key.
    fn id(&self) -> StreamId;
}

impl Member for StreamId {
    fn id(&self) -> StreamId {
        *self
    }
}

/// A map with stream ids as keys. Positions count members from 0, ordered by id.
#[derive(Clone)]
pub(super) struct IdMap<T: Member>(Tree<Members<T>>);

/// A page of members, ordered by id.
#[derive(Clone)]
struct Members<T>(Vec<T>);

impl<T> Default for Members<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Member> Page for Members<T> {
    type Separator = StreamId;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn heap_bytes(&self) -> usize {
        class_bytes(self.0.capacity() * size_of::<T>())
    }

    fn separator(_: &Self, page: &Self) -> StreamId {
        page.0.first().map(T::id).unwrap_or_default()
    }

    fn should_merge(&self, next: &Self) -> bool {
        self.len() + next.len() <= MERGED_LEN_MAX
    }

    fn append(&mut self, next: &Self) {
        self.0.extend_from_slice(&next.0);
    }

    fn remove(&mut self, range: Range<usize>) {
        self.0.drain(range);
    }
}

impl<T: Member> Default for IdMap<T> {
    fn default() -> Self {
        Self(Tree::default())
    }
}

impl<T: Member> IdMap<T> {
    /// Returns the number of members.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the bytes of all allocations.
    pub(super) fn heap_bytes(&self) -> u64 {
        self.0.heap_bytes() as u64
    }

    /// Returns the member with this id.
    pub(super) fn get(&self, id: StreamId) -> Option<&T> {
        let members = &self.0.page_by(|separator| *separator <= id).0.0;
        members.binary_search_by_key(&id, T::id).ok().map(|place| &members[place])
    }

    /// Returns the members from a position on.
    pub(super) fn iter_from(&self, position: usize) -> impl Iterator<Item = &T> {
        let first = position;
        self.0.pages_from(position).flat_map(move |(page, start)| {
            let before = first.saturating_sub(start).min(page.len());
            &page.0[before..]
        })
    }

    /// Returns the members from `first` to `last`.
    pub(super) fn range(&self, first: StreamId, last: StreamId) -> impl Iterator<Item = &T> {
        let (page, start) = self.0.page_by(|separator| *separator <= first);
        let position = start + page.0.partition_point(|member| member.id() < first);
        self.iter_from(position).take_while(move |member| member.id() <= last)
    }

    /// Inserts a member. Returns the previous one with its id.
    pub(super) fn insert(&mut self, member: T) -> Option<T> {
        let id = member.id();
        self.0.edit_by(
            |separator| *separator <= id,
            |Members(members), _| match members.binary_search_by_key(&id, T::id) {
                Ok(place) => (Some(std::mem::replace(&mut members[place], member)), None),
                Err(place) => (None, insert_at(members, place, member).map(Members)),
            },
        )
    }

    /// Removes and returns the member with this id.
    pub(super) fn remove(&mut self, id: StreamId) -> Option<T> {
        self.get(id)?;
        self.0.edit_by(
            |separator| *separator <= id,
            |Members(members), _| {
                let place = members.binary_search_by_key(&id, T::id).ok();
                (place.map(|place| members.remove(place)), None)
            },
        )
    }
}

/// Builds a map from members that are ordered by id.
impl<T: Member> FromIterator<T> for IdMap<T> {
    fn from_iter<I: IntoIterator<Item = T>>(members: I) -> Self {
        let mut tree = Tree::default();
        let mut members = members.into_iter().peekable();
        while members.peek().is_some() {
            tree.push(Members(members.by_ref().take(PAGE_LEN_MAX).collect()));
        }
        Self(tree)
    }
}

/// Inserts into a page. Returns the members for a new page behind it if the page was full. A full page at the end is
/// not split.
fn insert_at<T>(page: &mut Vec<T>, place: usize, member: T) -> Option<Vec<T>> {
    if page.len() < PAGE_LEN_MAX {
        page.insert(place, member);
        return None;
    }
    if place == page.len() {
        return Some(vec![member]);
    }
    let mut right = page.split_off(PAGE_LEN_MAX / 2);
    match place.checked_sub(page.len()) {
        Some(place) => right.insert(place, member),
        None => page.insert(place, member),
    }
    Some(right)
}
