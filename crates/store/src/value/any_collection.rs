//! The types of values, and a collection of any type.

use super::{Collection, Hash, List, Set, SortedSet, Stream};

/// Declares the types. To add one, add a row at the end of this file. Entries and messages between nodes contain the
/// numbers.
macro_rules! types {
    ($($(#[doc = $doc:literal])+ $type:ident = $number:literal, $name:literal;)+) => {
        /// The type of a key's value.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Type {
            /// A byte string.
            String = 0,
            $($(#[doc = $doc])+ $type = $number,)+
        }

        /// A collection of any type.
        #[derive(Clone)]
        pub enum AnyCollection {
            $($(#[doc = $doc])+ $type($type),)+
        }

        impl Type {
            /// Returns the name of the type in replies to TYPE.
            pub const fn name(self) -> &'static str {
                match self {
                    Type::String => "string",
                    $(Type::$type => $name,)+
                }
            }

            /// Returns the type with this number.
            pub(crate) const fn of(number: u8) -> Option<Type> {
                match number {
                    0 => Some(Type::String),
                    $($number => Some(Type::$type),)+
                    _ => None,
                }
            }

            /// Calls `job` with the collection type that this number stands for. Returns `None` for a string.
            pub(crate) fn with<J: TypeVisitor>(self, job: J) -> Option<J::Result> {
                match self {
                    Type::String => None,
                    $(Type::$type => Some(job.run::<$type>()),)+
                }
            }
        }

        impl AnyCollection {
            /// Returns the type of the collection.
            pub const fn type_of(&self) -> Type {
                match self {
                    $(AnyCollection::$type(_) => Type::$type,)+
                }
            }

            /// Returns the bytes of a small collection, `None` for a large one.
            pub(crate) fn packed(&self) -> Option<&[u8]> {
                match self {
                    $(AnyCollection::$type(collection) => collection.packed(),)+
                }
            }

            /// Returns whether the key must be deleted because the collection is empty. Empty streams stay.
            pub fn is_gone(&self) -> bool {
                match self {
                    $(AnyCollection::$type(collection) => collection.is_gone(),)+
                }
            }

            /// Returns the bytes of the collection's allocations.
            pub(crate) fn heap_bytes(&self) -> u64 {
                match self {
                    $(AnyCollection::$type(collection) => collection.heap_bytes(),)+
                }
            }

            /// Returns whether an unchanged clone shares all pages.
            pub(crate) fn is_shared(&self) -> bool {
                match self {
                    $(AnyCollection::$type(collection) => collection.is_shared(),)+
                }
            }

            /// See [`Collection::reallocate`].
            pub(crate) fn reallocate(&mut self, position: usize) -> Option<usize> {
                match self {
                    $(AnyCollection::$type(collection) => collection.reallocate(position),)+
                }
            }

            /// Appends an encoded edit with the members from `position` on: see [`Collection::export_from`].
            pub(crate) fn export_from(
                &self,
                position: u64,
                bytes_max: usize,
                out: &mut Vec<u8>,
            ) -> Option<u64> {
                match self {
                    $(AnyCollection::$type(collection) => {
                        collection.export_from(position, bytes_max, out)
                    })+
                }
            }
        }

        $(impl From<$type> for AnyCollection {
            fn from(collection: $type) -> AnyCollection {
                AnyCollection::$type(collection)
            }
        }

        impl CollectionType for $type {
            const TYPE: Type = Type::$type;

            fn of(any: &AnyCollection) -> Option<&$type> {
                match any {
                    AnyCollection::$type(collection) => Some(collection),
                    _ => None,
                }
            }

            fn take(any: &mut AnyCollection) -> Option<$type> {
                // A set without members has no allocation, whatever the type's own default costs.
                match std::mem::replace(any, AnyCollection::Set(Set::default())) {
                    AnyCollection::$type(collection) => Some(collection),
                    other => {
                        *any = other;
                        None
                    }
                }
            }
        })+
    };
}

/// A generic operation that is run for the collection type with a given number.
pub(crate) trait TypeVisitor {
    /// The result of the operation.
    type Result;

    fn run<T: Collection>(self) -> Self::Result;
}

/// Conversions between a collection type and [`AnyCollection`].
pub trait CollectionType: Into<AnyCollection> {
    /// The type's number and name.
    const TYPE: Type;

    /// Returns the collection if it has this type.
    fn of(any: &AnyCollection) -> Option<&Self>;

    /// Takes the collection if it has this type, and leaves something without allocations.
    fn take(any: &mut AnyCollection) -> Option<Self>;
}

impl AnyCollection {
    /// Makes a collection of this type from its packed bytes. Returns `None` for a string.
    pub(crate) fn from_packed(of: Type, bytes: &[u8]) -> Option<AnyCollection> {
        struct FromPacked<'a>(&'a [u8]);
        impl TypeVisitor for FromPacked<'_> {
            type Result = AnyCollection;

            fn run<T: Collection>(self) -> AnyCollection {
                T::from_packed(self.0).into()
            }
        }
        of.with(FromPacked(bytes))
    }
}

types! {
    /// Fields with values.
    Hash = 1, "hash";
    /// Unordered, unique members.
    Set = 2, "set";
    /// Members in insertion order.
    List = 3, "list";
    /// Members ordered by score.
    SortedSet = 4, "zset";
    /// Entries ordered by id, and consumer groups.
    Stream = 5, "stream";
}
