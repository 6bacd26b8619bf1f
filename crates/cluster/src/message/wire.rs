//! Encodes and decodes control messages: a verb and a JSON body.
//!
//! The verb is the name of an enum variant for serde, and the body is the content of that variant.

use serde::Serialize;
use serde::de::value::{BytesDeserializer, MapAccessDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, Error, MapAccess};

use super::{Config, MalformedMessage, ToNameNode, ToNode};
use crate::settings::Settings;

/// The longest part of an unknown verb that is shown.
const VERB_SHOWN_CHARS_MAX: usize = 32;

/// A received message, which serde reads as a map with one entry: from the verb to the body.
struct ReceivedMessage<'a> {
    verb: &'a [u8],
    body: &'a [u8],
}

impl<'de> MapAccess<'de> for ReceivedMessage<'de> {
    type Error = serde_json::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> serde_json::Result<Option<K::Value>> {
        let variant = seed.deserialize(BytesDeserializer::<Self::Error>::new(self.verb));
        variant.map(Some).map_err(|_| Error::custom("no such verb"))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> serde_json::Result<V::Value> {
        let mut body = serde_json::Deserializer::from_slice(self.body);
        let content = seed.deserialize(&mut body)?;
        body.end().map(|()| content)
    }
}

/// The body of a message without fields. It is `{}`, so that a later release can add fields.
pub(super) mod empty_body {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    struct EmptyBody {}

    pub(crate) fn serialize<S: Serializer>(output: S) -> Result<S::Ok, S::Error> {
        EmptyBody {}.serialize(output)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<(), D::Error> {
        EmptyBody::deserialize(input).map(drop)
    }
}

impl Config {
    /// Returns the configuration as JSON.
    pub fn encode(&self) -> String {
        json(self)
    }

    /// Decodes what [`encode`](Self::encode) has returned.
    ///
    /// # Errors
    /// When the JSON is no configuration.
    pub fn decode(json: &[u8]) -> Result<Self, MalformedMessage> {
        parse(b"CONFIG", json)
    }
}

impl Settings {
    /// Returns the settings as JSON.
    pub fn encode(&self) -> String {
        json(self)
    }

    /// Decodes what [`encode`](Self::encode) has returned.
    ///
    /// # Errors
    /// When the JSON does not hold settings.
    pub fn decode(json: &[u8]) -> Result<Self, MalformedMessage> {
        parse(b"SETTINGS", json)
    }
}

impl ToNameNode {
    /// Returns the verb and the JSON body.
    pub fn encode(&self) -> (String, String) {
        encode(self)
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// When the verb is unknown or the body is not valid.
    pub fn decode(verb: &[u8], body: &[u8]) -> Result<Self, MalformedMessage> {
        decode(verb, body)
    }
}

impl ToNode {
    /// Returns the verb and the JSON body.
    pub fn encode(&self) -> (String, String) {
        encode(self)
    }

    /// Decodes a message.
    ///
    /// # Errors
    /// When the verb is unknown or the body is not valid.
    pub fn decode(verb: &[u8], body: &[u8]) -> Result<Self, MalformedMessage> {
        decode(verb, body)
    }
}

fn encode(message: &impl Serialize) -> (String, String) {
    let tagged = json(message);
    let entry = tagged.strip_prefix("{\"").and_then(|it| it.strip_suffix('}')?.split_once("\":"));
    let (verb, body) = entry.expect("serde writes a variant as a map with one entry");
    (verb.to_owned(), body.to_owned())
}

fn decode<T: DeserializeOwned>(verb: &[u8], body: &[u8]) -> Result<T, MalformedMessage> {
    T::deserialize(MapAccessDeserializer::new(ReceivedMessage { verb, body }))
        .map_err(|error| bad(verb, &error.to_string()))
}

fn json(body: &impl Serialize) -> String {
    serde_json::to_string(body).expect("our own messages have string keys only")
}

fn parse<T: DeserializeOwned>(verb: &[u8], body: &[u8]) -> Result<T, MalformedMessage> {
    serde_json::from_slice(body).map_err(|error| bad(verb, &error.to_string()))
}

fn bad(verb: &[u8], reason: &str) -> MalformedMessage {
    let verb = String::from_utf8_lossy(verb).chars().take(VERB_SHOWN_CHARS_MAX).collect();
    MalformedMessage { verb, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests;
