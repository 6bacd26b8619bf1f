//! Sets: unordered, unique members.

use super::Collection;
use super::members::{Members, MembersView};
use super::packed_rows;
use super::row_edit::{NewDeadline, RowEdit};
use super::set_edit::{EncodedMembers, SetChange, SetEdit};

/// A set. Small sets keep their members in insertion order, or in ascending order while all are integers.
#[derive(Clone, Default)]
pub struct Set(pub(super) Members<false>);

/// A view of a set for reading.
#[derive(Clone, Copy)]
pub struct SetView<'v>(MembersView<'v, false>);

impl<'v> SetView<'v> {
    /// Returns the number of members.
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns whether the set is small: one byte string.
    pub fn is_packed(self) -> bool {
        matches!(self.0, MembersView::Packed(_))
    }

    /// Returns whether the set is small and has only integers, in ascending order.
    pub fn is_integers(self) -> bool {
        matches!(self.0, MembersView::Packed(packed) if packed_rows::is_integers(packed))
    }

    /// Returns whether the set contains `member`.
    pub fn contains(self, member: &[u8]) -> bool {
        self.0.get(member).is_some()
    }

    /// Returns all members, in an order that is stable until the next change.
    pub fn iter(self) -> impl Iterator<Item = &'v [u8]> {
        self.0.rows().map(|row| row.key)
    }

    /// Returns member number `number`, below [`len`](Self::len). Different numbers give different members, so random
    /// numbers give random members. Takes about a microsecond.
    pub fn nth(self, number: usize) -> Option<&'v [u8]> {
        self.0.nth(number).map(|row| row.key)
    }

    /// Returns a random member, each with equal probability. `draw` is a random number.
    pub fn random(self, draw: u64) -> Option<&'v [u8]> {
        self.nth(draw.checked_rem(self.len() as u64)? as usize)
    }

    /// Calls `visit` for some dozen members, or for all members of a small set (SSCAN). `position` is 0 in the first
    /// call, then the result of the previous call, on any node; `None` means the end. A member that exists during the
    /// whole scan is returned at least once.
    pub fn scan(self, position: u64, mut visit: impl FnMut(&'v [u8])) -> Option<u64> {
        self.0.scan(position, |row| visit(row.key))
    }
}

impl Collection for Set {
    type View<'v> = SetView<'v>;
    type Edit<'a> = SetEdit<'a>;
    type Change = SetChange;

    fn from_packed(bytes: &[u8]) -> Self {
        Set(Members::Packed(bytes.to_vec()))
    }

    fn packed(&self) -> Option<&[u8]> {
        self.0.packed()
    }

    fn view_packed(bytes: &[u8]) -> SetView<'_> {
        SetView(MembersView::Packed(bytes))
    }

    fn view(&self) -> SetView<'_> {
        SetView(self.0.view())
    }

    fn is_gone(&self) -> bool {
        self.view().is_empty()
    }

    fn apply(&mut self, edit: SetEdit<'_>) -> SetChange {
        const ADD: RowEdit<'_> = RowEdit::Put { value: b"", deadline: NewDeadline::Is(None) };
        let mut changed = 0;
        let mut row = |member: &[u8], edit| {
            changed += usize::from(self.0.edit(member, edit).is_some());
        };
        match edit {
            SetEdit::Add(member) => row(member, ADD),
            SetEdit::Remove(member) => row(member, RowEdit::Remove),
            SetEdit::AddMany(members) => members.iter().for_each(|member| row(member, ADD)),
            SetEdit::RemoveMany(members) => {
                members.iter().for_each(|member| row(member, RowEdit::Remove));
            }
        }
        SetChange(changed)
    }

    fn has_changed(change: &SetChange) -> bool {
        *change != SetChange::default()
    }

    fn heap_bytes(&self) -> u64 {
        self.0.heap_bytes()
    }

    fn inverse(&self, edit: SetEdit<'_>) -> Option<Vec<u8>> {
        super::inverse::of_set(self.view(), edit)
    }

    fn is_shared(&self) -> bool {
        matches!(&self.0, Members::Paged(table) if table.is_shared())
    }

    fn reallocate(&mut self, position: usize) -> Option<usize> {
        let Members::Paged(table) = &mut self.0 else { return None };
        table.reallocate(position)
    }

    fn encode(edit: SetEdit<'_>, out: &mut Vec<u8>) {
        edit.encode(out);
    }

    fn decode(bytes: &[u8]) -> Option<SetEdit<'_>> {
        SetEdit::decode(bytes)
    }

    fn export_from(&self, position: u64, bytes_max: usize, out: &mut Vec<u8>) -> Option<u64> {
        let start = out.len();
        SetEdit::AddMany(EncodedMembers::default()).encode(out);
        self.0.view().export(position, |row| {
            EncodedMembers::push(out, row.key);
            out.len() - start < bytes_max
        })
    }
}
