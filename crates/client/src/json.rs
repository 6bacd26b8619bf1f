//! Values that are serde types, stored as JSON.

mod finite;

use serde::Serialize;
use serde::de::DeserializeOwned;

use self::finite::FiniteCheck;
use crate::{Client, Error};

/// A serde type that is stored as JSON, in a string, a field, an element or a message.
///
/// [`Client::set_json`] and [`Client::get_json`] cover plain keys. For any other command, pass the result of [`Json::encode`] as
/// an argument. With redis-rs, read a reply as `Json<T>`; otherwise call [`Json::decode`].
///
/// ```no_run
#[doc = include_str!("../examples/json.rs")]
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Json<T>(pub T);

impl<T: Serialize> Json<T> {
    /// Returns the value as JSON. The value is serialized a second time if the JSON contains `null`.
    ///
    /// # Errors
    /// [`Error::Encode`] when JSON cannot represent the value, such as NaN, infinity, or a map whose keys are structs.
    pub fn encode(&self) -> Result<Vec<u8>, Error> {
        let failed = |error: serde_json::Error| Error::Encode { reason: error.to_string() };
        let json = serde_json::to_vec(&self.0).map_err(failed)?;
        // A float that is infinite or NaN has become `null`, so other JSON needs no check.
        if json.windows(4).any(|word| word == b"null") {
            self.0.serialize(FiniteCheck).map_err(failed)?;
        }
        Ok(json)
    }
}

impl<T: DeserializeOwned> Json<T> {
    /// Parses JSON, such as the payload of a [`Message`](crate::Message).
    ///
    /// # Errors
    /// [`Error::Decode`] when the bytes are not the JSON of a `T`.
    pub fn decode(bytes: impl AsRef<[u8]>) -> Result<Self, Error> {
        let value = serde_json::from_slice(bytes.as_ref());
        value.map(Self).map_err(|error| Error::Decode { reason: error.to_string() })
    }
}

impl Client {
    /// GET: returns the value of a key as a serde type, or `None` when the key does not exist.
    ///
    /// # Errors
    /// Those of [`Client::get`] and [`Json::decode`].
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<T>, Error> {
        self.get(key).await?.map(|bytes| Ok(Json::decode(bytes)?.0)).transpose()
    }

    /// SET: stores a serde type as JSON, and removes the key's expiry. To set an expiry, use [`Client::set_with`] and
    /// [`Json::encode`].
    ///
    /// # Errors
    /// Those of [`Json::encode`] and [`Client::set`].
    pub async fn set_json<T: Serialize + ?Sized>(
        &self,
        key: impl AsRef<[u8]>,
        value: &T,
    ) -> Result<(), Error> {
        let json = Json(value).encode()?;
        self.set(key, json).await
    }
}
