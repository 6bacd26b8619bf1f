//! A page of packed rows, shared by clones of a hash or set.

use std::sync::Arc;

use smallvec::SmallVec;

use super::capacity::arc_bytes;
use super::copy_on_write::{count_if_shared, moved};
use super::rows::{ExternalBytes, Rows, Splice};
use crate::primitives::heap::class_bytes;

/// Packed rows behind a reference count. Takes two words, since a large set has one page for some dozen members.
#[derive(Clone)]
pub(super) enum Page {
    /// All keys and values are in the rows.
    Inline(Arc<[u8]>),
    /// Some keys or values have their own allocations.
    Mixed(Arc<MixedPage>),
}

#[derive(Clone, Default)]
pub(super) struct MixedPage {
    rows: Vec<u8>,
    own: Vec<ExternalBytes>,
}

const _: () = assert!(size_of::<Page>() == 2 * size_of::<usize>());

impl Page {
    /// Makes a page with these rows.
    pub(super) fn new(rows: &[u8], own: Vec<ExternalBytes>) -> Page {
        match own.is_empty() {
            true => Page::Inline(rows.into()),
            false => Page::Mixed(Arc::new(MixedPage { rows: rows.to_vec(), own })),
        }
    }

    /// Returns the page's rows.
    #[inline]
    pub(super) fn rows<const VALUES: bool>(&self) -> Rows<'_, VALUES> {
        match self {
            Page::Inline(rows) => Rows::new(rows, &[]),
            Page::Mixed(mixed) => Rows::new(&mixed.rows, &mixed.own),
        }
    }

    /// Applies a change. A page shared with a clone is copied first.
    pub(super) fn splice(&mut self, splice: &Splice) {
        match self {
            Page::Inline(rows) if splice.own.is_empty() => splice_inline(rows, splice),
            Page::Inline(rows) => {
                let mut mixed = MixedPage { rows: rows.to_vec(), own: Vec::new() };
                mixed.splice(splice);
                *self = Page::Mixed(Arc::new(mixed));
            }
            Page::Mixed(mixed) => {
                count_if_shared(mixed, |mixed| mixed.rows.len());
                let mixed = Arc::make_mut(mixed);
                mixed.splice(splice);
                if mixed.own.is_empty() {
                    *self = Page::Inline(mixed.rows.as_slice().into());
                }
            }
        }
    }

    /// Copies the page to new allocations.
    pub(super) fn reallocate(&mut self) {
        let bytes = self.heap_bytes();
        match self {
            Page::Inline(rows) => count_if_shared(rows, |_| bytes),
            Page::Mixed(mixed) => count_if_shared(mixed, |_| bytes),
        }
        let (rows, own) = self.rows::<true>().parts();
        *self = Page::new(rows, own.iter().map(moved).collect());
    }

    /// Splits the rows by `is_high`. Returns those for which it is false, those for which it is true, and the number of
    /// the latter.
    pub(super) fn split<const VALUES: bool>(
        &self,
        is_high: impl Fn(&[u8]) -> bool,
    ) -> (Page, Page, usize) {
        let mut parts: [(SmallVec<u8, 2048>, Vec<ExternalBytes>); 2] = Default::default();
        let mut rows = self.rows::<VALUES>();
        let mut high = 0;
        while let Some((row, bytes, own)) = rows.next_packed() {
            let is_high = is_high(row.key);
            high += usize::from(is_high);
            let part = &mut parts[usize::from(is_high)];
            part.0.extend_from_slice_copy(bytes);
            part.1.extend_from_slice(own);
        }
        let [low, upper] = parts.map(|(rows, own)| Page::new(&rows, own));
        (low, upper, high)
    }

    /// Appends the rows of another page.
    pub(super) fn append<const VALUES: bool>(&mut self, other: &Page) {
        let (rows, own) = self.rows::<VALUES>().parts();
        let (more_rows, more_own) = other.rows::<VALUES>().parts();
        *self = Page::new(&[rows, more_rows].concat(), [own, more_own].concat());
    }

    /// Returns the bytes of the page's rows, without keys and values that have their own allocations.
    pub(super) fn row_bytes(&self) -> usize {
        match self {
            Page::Inline(rows) => rows.len(),
            Page::Mixed(mixed) => mixed.rows.len(),
        }
    }

    /// Returns the bytes of the page's allocations.
    #[inline]
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Page::Inline(rows) => arc_bytes(rows.len()),
            Page::Mixed(mixed) => {
                let own: usize = mixed.own.iter().map(|bytes| arc_bytes(bytes.len())).sum();
                arc_bytes(size_of::<MixedPage>())
                    + class_bytes(mixed.rows.capacity())
                    + class_bytes(mixed.own.capacity() * size_of::<ExternalBytes>())
                    + own
            }
        }
    }
}

impl MixedPage {
    fn splice(&mut self, splice: &Splice) {
        self.rows.reserve_exact(splice.bytes.len().saturating_sub(splice.at.len()));
        self.rows.splice(splice.at.clone(), splice.bytes.iter().copied());
        self.own.reserve_exact(splice.own.len().saturating_sub(splice.own_at.len()));
        for replaced in self.own.splice(splice.own_at.clone(), splice.own.iter().cloned()) {
            count_if_shared(&replaced, <[u8]>::len);
        }
    }
}

fn splice_inline(rows: &mut Arc<[u8]>, splice: &Splice) {
    if splice.at.len() == splice.bytes.len()
        && let Some(rows) = Arc::get_mut(rows)
    {
        return rows[splice.at.clone()].copy_from_slice(&splice.bytes);
    }
    count_if_shared(rows, <[u8]>::len);
    *rows = concat([&rows[..splice.at.start], &splice.bytes, &rows[splice.at.end..]]);
}

/// Joins the parts in a new allocation, copying each byte once.
fn concat(parts: [&[u8]; 3]) -> Arc<[u8]> {
    let mut joined = Arc::new_uninit_slice(parts.iter().map(|part| part.len()).sum());
    let Some(mut rest) = Arc::get_mut(&mut joined) else { unreachable!("a new Arc is not shared") };
    for part in parts {
        let target;
        (target, rest) = rest.split_at_mut(part.len());
        // SAFETY: `target` has the length of `part`, and a new allocation overlaps nothing.
        unsafe {
            target.as_mut_ptr().cast::<u8>().copy_from_nonoverlapping(part.as_ptr(), part.len())
        };
    }
    // SAFETY: the parts have filled all bytes.
    unsafe { joined.assume_init() }
}
