//! Hashes: fields with values, each with an optional deadline.

use super::Collection;
use super::hash_edit::{HashChange, HashEdit, HashRows};
use super::members::{Members, MembersView};
use super::row_edit::{NewDeadline, RowEdit};
use super::rows::Row;
use crate::primitives::UnixMillis;

/// A hash. Small hashes keep their fields in insertion order.
///
/// A hash has no clock. Expired fields are hidden by the methods of [`HashView`] that take the time, and stay until an
/// edit removes them; [`HashView::due`] lists them. Commands that write remove them first, so that an expired field
/// counts as new.
#[derive(Clone, Default)]
pub struct Hash(pub(super) Members<true>);

/// A view of a hash for reading.
#[derive(Clone, Copy)]
pub struct HashView<'v>(MembersView<'v, true>);

/// One field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'v> {
    /// The name.
    pub name: &'v [u8],
    /// The value.
    pub value: &'v [u8],
    /// The field's deadline, or `None` if it lives as long as the key.
    pub deadline: Option<UnixMillis>,
}

impl<'v> Field<'v> {
    fn new(row: Row<'v>) -> Self {
        Field { name: row.key, value: row.value, deadline: row.deadline }
    }

    /// Returns whether the field's deadline has passed.
    pub fn is_expired(&self, now: UnixMillis) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

impl<'v> HashView<'v> {
    /// Returns the number of fields, including expired ones that are not removed yet.
    pub fn len(self) -> usize {
        self.0.len()
    }

    /// Returns the number of fields that have not expired. Slower while expired fields are not removed yet.
    pub fn live_len(self, now: UnixMillis) -> usize {
        match self.next_deadline() {
            Some(deadline) if deadline <= now => self.len() - self.0.count_due(now),
            Some(_) | None => self.len(),
        }
    }

    /// Returns whether there are no fields, expired or not.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns whether the hash is small: one byte string, with the fields in insertion order.
    pub fn is_packed(self) -> bool {
        matches!(self.0, MembersView::Packed(_))
    }

    /// Returns a field, expired or not.
    pub(super) fn stored_field(self, name: &[u8]) -> Option<Field<'v>> {
        self.0.get(name).map(Field::new)
    }

    /// Returns a field that has not expired.
    pub fn field(self, now: UnixMillis, name: &[u8]) -> Option<Field<'v>> {
        self.stored_field(name).filter(|field| !field.is_expired(now))
    }

    /// Returns the value of a field that has not expired.
    pub fn get(self, now: UnixMillis, name: &[u8]) -> Option<&'v [u8]> {
        self.field(now, name).map(|field| field.value)
    }

    /// Returns whether there is a field with this name that has not expired.
    pub fn contains(self, now: UnixMillis, name: &[u8]) -> bool {
        self.field(now, name).is_some()
    }

    /// Returns all fields that have not expired, in an order that is stable until the next change.
    pub fn iter(self, now: UnixMillis) -> impl Iterator<Item = Field<'v>> {
        self.0.rows().map(Field::new).filter(move |field| !field.is_expired(now))
    }

    /// Returns field number `number`, below [`len`](Self::len), expired or not. Different numbers give different
    /// fields, so random numbers give random fields. Takes about a microsecond.
    pub fn nth(self, number: usize) -> Option<Field<'v>> {
        self.0.nth(number).map(Field::new)
    }

    /// Returns a random field that has not expired, each with equal probability unless more than half of the fields
    /// have expired. `draw` is a random number.
    pub fn random(self, now: UnixMillis, draw: u64) -> Option<Field<'v>> {
        const TRIES: u64 = 16;
        let len = self.len() as u64;
        if len == 0 {
            return None;
        }
        let number = |attempt: u64| draw.wrapping_add(attempt.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let fields = (0..TRIES).filter_map(|attempt| self.nth((number(attempt) % len) as usize));
        fields.into_iter().find(|field| !field.is_expired(now)).or_else(|| self.iter(now).next())
    }

    /// Calls `visit` for some dozen fields that have not expired, or for all fields of a small hash (HSCAN). `position`
    /// is 0 in the first call, then the result of the previous call, on any node; `None` means the end. A field that
    /// exists during the whole scan is returned at least once.
    pub fn scan(
        self,
        now: UnixMillis,
        position: u64,
        mut visit: impl FnMut(Field<'v>),
    ) -> Option<u64> {
        self.0.scan(position, |row| {
            let field = Field::new(row);
            if !field.is_expired(now) {
                visit(field);
            }
        })
    }

    /// Returns the earliest deadline of a field.
    #[inline]
    pub fn next_deadline(self) -> Option<UnixMillis> {
        self.0.soonest()
    }

    /// Returns up to `max` expired fields that must be removed.
    pub fn due(self, now: UnixMillis, max: usize) -> Vec<Field<'v>> {
        self.0.due(now, max).into_iter().map(Field::new).collect()
    }
}

impl Collection for Hash {
    type View<'v> = HashView<'v>;
    type Edit<'a> = HashEdit<'a>;
    type Change = HashChange;

    fn from_packed(bytes: &[u8]) -> Self {
        Hash(Members::Packed(bytes.to_vec()))
    }

    fn packed(&self) -> Option<&[u8]> {
        self.0.packed()
    }

    fn view_packed(bytes: &[u8]) -> HashView<'_> {
        HashView(MembersView::Packed(bytes))
    }

    fn view(&self) -> HashView<'_> {
        HashView(self.0.view())
    }

    fn is_gone(&self) -> bool {
        self.view().is_empty()
    }

    fn apply(&mut self, edit: HashEdit<'_>) -> HashChange {
        let mut change = HashChange::default();
        let mut row = |name: &[u8], edit: RowEdit<'_>| change.count(self.0.edit(name, edit));
        match edit {
            HashEdit::Set { field, value, keeps_deadline } => {
                let deadline =
                    if keeps_deadline { NewDeadline::Kept } else { NewDeadline::Is(None) };
                row(field, RowEdit::Put { value, deadline });
            }
            HashEdit::SetMany(fields) => fields.iter().for_each(|field| {
                let deadline = NewDeadline::Is(field.deadline);
                row(field.name, RowEdit::Put { value: field.value, deadline });
            }),
            HashEdit::SetDeadline { field, deadline } => row(field, RowEdit::SetDeadline(deadline)),
            HashEdit::Remove { field } => row(field, RowEdit::Remove),
        }
        change
    }

    fn is_ignored_by_watch(edit: HashEdit<'_>, change: &HashChange) -> bool {
        matches!(edit, HashEdit::Remove { .. }) && change.is_none()
    }

    fn heap_bytes(&self) -> u64 {
        self.0.heap_bytes()
    }

    fn inverse(&self, edit: HashEdit<'_>) -> Option<Vec<u8>> {
        super::inverse::of_hash(self.view(), edit)
    }

    fn is_shared(&self) -> bool {
        matches!(&self.0, Members::Paged(table) if table.is_shared())
    }

    fn reallocate(&mut self, position: usize) -> Option<usize> {
        let Members::Paged(table) = &mut self.0 else { return None };
        table.reallocate(position)
    }

    fn encode(edit: HashEdit<'_>, out: &mut Vec<u8>) {
        edit.encode(out);
    }

    fn decode(bytes: &[u8]) -> Option<HashEdit<'_>> {
        HashEdit::decode(bytes)
    }

    fn export_from(&self, position: u64, bytes_max: usize, out: &mut Vec<u8>) -> Option<u64> {
        let start = out.len();
        HashEdit::SetMany(HashRows::default()).encode(out);
        self.0.view().export(position, |row| {
            HashRows::push(out, Field::new(row));
            out.len() - start < bytes_max
        })
    }
}
