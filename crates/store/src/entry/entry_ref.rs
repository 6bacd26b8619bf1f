//! Read access to an entry and its value.

use std::sync::Arc;

use crate::entry::{CompressedString, Entry, SpilledValue};
use crate::primitives::{ColdBox, UnixMillis};
use crate::value::{AnyCollection, Collection, Hash, Type};

/// The value of an entry, by its type.
#[derive(Clone, Copy)]
pub enum Value<'e> {
    /// A byte string.
    String(&'e [u8]),
    /// The packed bytes of a small collection.
    Packed(Type, &'e [u8]),
    /// A large collection.
    Large(&'e AnyCollection),
    /// A value on disk, of which only the type is known until it is [loaded](crate::Entries::load).
    Spilled(&'e SpilledValue),
    /// A compressed string. [`Entries::get`](crate::Entries::get) and [`Entries::peek_plain`](crate::Entries::peek_plain) never return one.
    Compressed(CompressedString<'e>),
}

impl<'e> Value<'e> {
    /// Returns the type of the value.
    pub fn type_of(self) -> Type {
        match self {
            Value::String(_) | Value::Compressed(_) => Type::String,
            Value::Packed(of, _) => of,
            Value::Large(members) => members.type_of(),
            Value::Spilled(value) => value.value_type(),
        }
    }

    /// Returns the length of a plain or compressed string in bytes, `None` for other values.
    pub fn string_len(self) -> Option<usize> {
        match self {
            Value::Compressed(string) => Some(string.length()),
            value => value.as_string().map(<[u8]>::len),
        }
    }

    /// Returns the bytes of a plain string, `None` for other values.
    pub fn as_string(self) -> Option<&'e [u8]> {
        match self {
            Value::String(bytes) => Some(bytes),
            Value::Packed(..) | Value::Large(_) | Value::Spilled(_) | Value::Compressed(_) => None,
        }
    }

    /// Returns the packed bytes of a small collection of this type.
    pub(crate) fn packed_bytes(self, of: Type) -> Option<&'e [u8]> {
        match self {
            Value::Packed(packed, bytes) if packed == of => Some(bytes),
            _ => None,
        }
    }

    /// Returns the collection for reading, `None` for another type.
    pub fn view<T: Collection>(self) -> Option<T::View<'e>> {
        match self {
            Value::Packed(of, bytes) if of == T::TYPE => Some(T::view_packed(bytes)),
            Value::Large(members) => T::of(members).map(T::view),
            Value::String(_) | Value::Packed(..) | Value::Spilled(_) | Value::Compressed(_) => None,
        }
    }

    /// Returns whether the value is a hash with fields that expire.
    pub fn has_field_deadlines(self) -> bool {
        self.view::<Hash>().is_some_and(|hash| hash.next_deadline().is_some())
    }

    /// Returns a clone of the collection, `None` for a string. Large collections share their pages with the clone.
    pub fn collection(self) -> Option<AnyCollection> {
        match self {
            Value::String(_) | Value::Spilled(_) | Value::Compressed(_) => None,
            Value::Packed(of, bytes) => AnyCollection::from_packed(of, bytes),
            Value::Large(members) => Some(members.clone()),
        }
    }
}

/// An entry of a locked slot.
#[derive(Clone, Copy)]
pub struct EntryRef<'e> {
    pub(crate) entry: &'e Entry,
    /// A temporary copy of the entry's compressed string. It cannot be shared, because the limits for replies assume that a shared
    /// value takes no further memory.
    plain_copy: Option<&'e Vec<u8>>,
}

impl<'e> EntryRef<'e> {
    /// Refers to an entry as it is stored.
    #[inline]
    pub(crate) fn new(entry: &'e Entry) -> Self {
        Self { entry, plain_copy: None }
    }

    /// Refers to an entry with its plain value. A compressed string is decompressed into `buffer`.
    pub(crate) fn plain(entry: &'e Entry, buffer: &'e mut ColdBox<Vec<u8>>) -> Self {
        let plain_copy = entry.compressed_string().map(|string| {
            let buffer = buffer.get_or_insert_default().as_mut();
            *buffer = string.decompress();
            &*buffer
        });
        Self { entry, plain_copy }
    }

    /// Returns the value.
    pub fn value(self) -> Value<'e> {
        self.plain_copy.map_or_else(|| self.entry.value(), |string| Value::String(string))
    }

    /// Returns the value of a large string, which can be kept after the slot is unlocked. `None` for small or compressed strings, and for
    /// collections.
    pub fn shared_value(self) -> Option<&'e Arc<Vec<u8>>> {
        self.entry.shared_value()
    }

    /// Returns the whole seconds since the last access. Wraps after 192 days.
    pub fn idle(self, now: UnixMillis) -> u32 {
        self.entry.idle_seconds(now)
    }

    /// Returns the memory of the entry in bytes: key, value and its bucket in the table. A compressed value counts with its plain size,
    /// because the compressed size tells how similar the value is to those of other keys.
    pub fn memory_bytes(self) -> u64 {
        self.entry.allocated_bytes() + self.entry.saved_bytes() + size_of::<Entry>() as u64
    }

    /// Returns the deadline, `None` if the key does not expire.
    pub fn expires_at(self) -> Option<UnixMillis> {
        self.entry.expires_at()
    }
}
