//! Replies of a server as typed values.

use bytes::Bytes;

use crate::{Error, ServerError};

/// A reply, or a part of one. Byte strings share the buffer in which they were received: copy those that are kept for
/// long.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// Null, in either protocol version.
    Null,
    /// `#t` or `#f` (RESP3).
    Boolean(bool),
    /// `:1`
    Integer(i64),
    /// `,1.5` (RESP3)
    Double(f64),
    /// An integer beyond 64 bits, in decimal (RESP3).
    BigNumber(Bytes),
    /// A status line as `+OK`.
    Simple(Bytes),
    /// A byte string; verbatim strings (RESP3) lose their format tag.
    Bulk(Bytes),
    /// An error inside an array; an error that is the whole reply is a [`crate::CallError::Server`].
    Error(ServerError),
    /// A list.
    Array(Vec<Value>),
    /// Pairs in the order of the server (RESP3).
    Map(Vec<(Value, Value)>),
    /// Members in the order of the server (RESP3).
    Set(Vec<Value>),
    /// A message out of band (RESP3).
    Push(Vec<Value>),
}

/// A message of a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The channel on which the message was published.
    pub channel: Bytes,
    /// The pattern that matched the channel, if the subscription has one.
    pub pattern: Option<Bytes>,
    /// The published data.
    pub payload: Bytes,
}

impl Value {
    /// Returns the bytes of a byte string or a status line.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Simple(bytes) | Self::Bulk(bytes) | Self::BigNumber(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns the text of a byte string or a status line, when it is UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        self.as_bytes().and_then(|bytes| std::str::from_utf8(bytes).ok())
    }

    /// Returns the number of an integer reply.
    pub fn as_integer(&self) -> Option<i64> {
        match self {
            Self::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// Returns the elements of an array, a set or a push.
    pub fn as_elements(&self) -> Option<&[Self]> {
        match self {
            Self::Array(elements) | Self::Set(elements) | Self::Push(elements) => Some(elements),
            _ => None,
        }
    }

    /// Returns the message, if this value is one of SUBSCRIBE in either protocol version, or of PSUBSCRIBE or SSUBSCRIBE in
    /// RESP3.
    pub fn as_message(&self) -> Option<Message> {
        let [kind, between @ .., Self::Bulk(channel), Self::Bulk(payload)] = self.as_elements()?
        else {
            return None;
        };
        let pattern = match (self, kind.as_bytes()?, between) {
            (_, b"message", []) | (Self::Push(_), b"smessage", []) => None,
            (Self::Push(_), b"pmessage", [Self::Bulk(pattern)]) => Some(pattern.clone()),
            _ => return None,
        };
        Some(Message { channel: channel.clone(), pattern, payload: payload.clone() })
    }

    /// Converts an error reply to `Err`.
    pub(crate) fn into_result(self) -> Result<Self, Error> {
        match self {
            Self::Error(error) => Err(Error::Server(error)),
            value => Ok(value),
        }
    }

    /// Whether the message confirms the beginning or the end of a subscription.
    pub(crate) fn is_subscription_change(&self, verb: &str) -> bool {
        self.as_elements().and_then(<[Self]>::first).and_then(Self::as_str) == Some(verb)
    }
}
