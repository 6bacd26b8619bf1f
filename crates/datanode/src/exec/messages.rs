//! The encoding of the messages and keyspace events that a transaction publishes when it is applied.

use annulet_store::varint::{ByteReader, put_bytes};

use super::invocation::Invocation;
use crate::pubsub::broker::{DeliveryScope, Publication};

/// The kinds of messages that an intent can have. The payload of an intent names them by their positions here.
const SCOPES: [DeliveryScope; 3] =
    [DeliveryScope::Channel, DeliveryScope::ShardChannel, DeliveryScope::KeyEvent];

/// Encodes each message as the position of its kind in [`SCOPES`], its channel and its text. Both have their length in front.
pub(super) fn encode(messages: &[Publication]) -> Vec<u8> {
    let mut out = Vec::new();
    for Publication { audience, channel, text } in messages {
        let scope = SCOPES.iter().position(|it| it == audience);
        out.push(scope.expect("commands publish only to channels") as u8);
        put_bytes(&mut out, channel);
        put_bytes(&mut out, text);
    }
    out
}

/// Makes the encoded messages those of the running command.
pub(super) fn publish(invocation: &mut Invocation<'_>, payload: &[u8]) {
    for message in decode(payload) {
        let deferred = invocation.deferred.get_or_insert_default();
        deferred.has_published |= message.audience != DeliveryScope::KeyEvent;
        deferred.messages.push(message);
    }
}

fn decode(payload: &[u8]) -> impl Iterator<Item = Publication> {
    let mut reader = ByteReader(payload);
    std::iter::from_fn(move || {
        let audience = *SCOPES.get(reader.number()? as usize)?;
        Some(Publication {
            audience,
            channel: reader.bytes()?.into(),
            text: reader.bytes()?.into(),
        })
    })
}
