//! Serializes typed requests and their responses with postcard, a compact binary format for serde.
//!
//! The inner modules serialize types of crates that do not use serde. A field selects such a module with `#[serde(with = "...")]`.

use serde::de::{self, DeserializeOwned};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Serializes a request or a response.
pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("every sequence in a request or response knows its length")
}

/// Deserializes a request or a response. Returns `None` unless the bytes are exactly one value of the type.
///
/// A forged length field cannot cause a large allocation: memory use is proportional to the size of the input.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (value, rest) = postcard::take_from_bytes(bytes).ok()?;
    rest.is_empty().then_some(value)
}

/// Serializes a database as its code and the generation of its group.
pub(super) mod db {
    use annulet_store::Db;

    use super::{Deserialize, Deserializer, Serialize, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(db: &Db, to: S) -> Result<S::Ok, S::Error> {
        db.to_wire().serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Db, D::Error> {
        Db::from_wire(u16::deserialize(from)?).ok_or_else(|| de::Error::custom("no such database"))
    }
}

/// Serializes a command with its arguments as one byte string, in the RESP form that clients send.
pub(super) mod command {
    use annulet_resp::OwnedArgs;

    use super::{Deserialize, Deserializer, Serializer, de};
    use crate::peer::link::wire::parse_request;
    use crate::util::encode;

    pub(crate) fn serialize<S: Serializer>(args: &OwnedArgs, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&encode::request(args.as_args()))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<OwnedArgs, D::Error> {
        parse_request(<&[u8]>::deserialize(from)?).ok_or_else(|| de::Error::custom("not a command"))
    }
}

/// Serializes the SHA1 of a script as 40 hexadecimal digits.
pub(super) mod sha1 {
    use annulet_commands::Sha1;

    use super::{Deserialize, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(sha1: &Sha1, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(sha1.to_string().as_bytes())
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Sha1, D::Error> {
        Sha1::from_hex(<&[u8]>::deserialize(from)?).ok_or_else(|| de::Error::custom("not a SHA1"))
    }
}
