//! The encoding of a whole collection, for another node or for the spill file.
//!
//! ```text
//! collection  = [type u8]([length, LEB128][edit])...    the edits create the collection from an empty one
//! with layout = [PACKED][packed bytes] | [PAGED][pages, LEB128]([key][value])... | [EDITS][collection]
//! ```

use super::members::Members;
use super::paged_table::PagedTable;
use super::{AnyCollection, Collection, Hash, Set, Type, TypeVisitor};
use crate::primitives::varint::{ByteReader, put_bytes};

const PACKED: u8 = 0;
const PAGED: u8 = 1;
const EDITS: u8 = 2;

impl AnyCollection {
    /// Appends the encoded collection to `out`. Its first byte, the type, is not 0.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.type_of() as u8);
        let mut edit = Vec::new();
        let mut position = Some(0);
        while let Some(from) = position {
            edit.clear();
            position = self.export_from(from, usize::MAX, &mut edit);
            put_bytes(out, &edit);
        }
    }

    /// Decodes what [`encode`](Self::encode) has written; `None` if the bytes are invalid.
    pub fn decode(bytes: &[u8]) -> Option<AnyCollection> {
        let (of, edits) = bytes.split_first()?;
        Type::of(*of)?.with(CollectionDecoder { edits: ByteReader(edits) })?
    }

    /// Appends an encoding for this process only, which also keeps the order of the members of a hash or set: HKEYS and HVALS must
    /// agree if the value is spilled between them. Hash fields must have no deadlines.
    pub(crate) fn encode_with_layout(&self, out: &mut Vec<u8>) {
        match (self, self.packed()) {
            (_, Some(packed)) => {
                out.push(PACKED);
                out.extend_from_slice(packed);
            }
            (Self::Hash(Hash(Members::Paged(table))), None) => {
                out.push(PAGED);
                table.encode(out);
            }
            (Self::Set(Set(Members::Paged(table))), None) => {
                out.push(PAGED);
                table.encode(out);
            }
            (_, None) => {
                out.push(EDITS);
                self.encode(out);
            }
        }
    }

    /// Decodes what [`encode_with_layout`](Self::encode_with_layout) has written for this type. Packed bytes are not validated.
    pub(crate) fn decode_with_layout(of: Type, bytes: &[u8]) -> Option<AnyCollection> {
        match (bytes.split_first()?, of) {
            ((&PACKED, packed), _) => Self::from_packed(of, packed),
            ((&PAGED, rows), Type::Hash) => {
                Some(Hash(Members::Paged(PagedTable::decode(rows)?.into())).into())
            }
            ((&PAGED, rows), Type::Set) => {
                Some(Set(Members::Paged(PagedTable::decode(rows)?.into())).into())
            }
            ((&EDITS, edits), _) => Self::decode(edits),
            _ => None,
        }
    }
}

struct CollectionDecoder<'a> {
    edits: ByteReader<'a>,
}

impl TypeVisitor for CollectionDecoder<'_> {
    type Result = Option<AnyCollection>;

    fn run<T: Collection>(self) -> Option<AnyCollection> {
        let CollectionDecoder { mut edits } = self;
        let mut collection = T::default();
        while !edits.is_empty() {
            collection.apply(T::decode(edits.bytes()?)?);
        }
        Some(collection.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::primitives::UnixMillis;
    use crate::value::{CollectionType, Hash, HashEdit, Set, SetEdit};

    #[test]
    fn a_decoded_collection_is_equal_and_keeps_its_deadlines() {
        let mut set = Set::default();
        let members: Vec<_> = (0..10_000).map(|number: u32| format!("member:{number}")).collect();
        for member in &members {
            set.apply(SetEdit::Add(member.as_bytes()));
        }
        let mut bytes = Vec::new();
        AnyCollection::from(set).encode(&mut bytes);
        let decoded = AnyCollection::decode(&bytes).expect("a set");
        let decoded = Set::of(&decoded).expect("a set").view();
        assert!(
            decoded.len() == 10_000 && members.iter().all(|it| decoded.contains(it.as_bytes()))
        );
        bytes.truncate(bytes.len() - 1);
        assert!(AnyCollection::decode(&bytes).is_none());
        assert!(AnyCollection::decode(&[]).is_none());
        assert!(AnyCollection::decode(&[0]).is_none(), "a string is none");

        let mut hash = Hash::default();
        let field = b"field".as_slice();
        hash.apply(HashEdit::Set { field, value: b"value", keeps_deadline: false });
        hash.apply(HashEdit::SetDeadline { field, deadline: Some(UnixMillis(1_000)) });
        bytes.clear();
        AnyCollection::from(hash).encode(&mut bytes);
        let decoded = AnyCollection::decode(&bytes).expect("a hash");
        let deadline = Hash::of(&decoded).expect("a hash").view().next_deadline();
        assert_eq!(deadline, Some(UnixMillis(1_000)));
    }
}
