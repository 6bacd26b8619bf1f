//! Assertions on replies. The message of a failure names the request, the node and the virtual time.

use std::fmt;
use std::time::Duration;

use serde_json::Value as Json;

use super::runner;
use crate::raw_client::RawReply;

/// The most characters of a request or reply that a message shows.
const SHOWN_CHARS_MAX: usize = 400;

/// The null reply of RESP2 and RESP3.
pub(super) const NIL: RawReply = RawReply::Null;

/// Returns the reply `+OK`.
pub(super) fn ok() -> RawReply {
    RawReply::Simple("OK".to_owned())
}

/// Returns an error reply.
pub(super) fn error(text: &str) -> RawReply {
    RawReply::Error(text.to_owned())
}

/// Returns a push of RESP3.
pub(super) fn push(items: impl IntoIterator<Item = impl Into<RawReply>>) -> RawReply {
    RawReply::Push(items.into_iter().map(Into::into).collect())
}

impl From<&str> for RawReply {
    fn from(text: &str) -> Self {
        Self::Bulk(text.into())
    }
}

impl From<&String> for RawReply {
    fn from(text: &String) -> Self {
        text.as_str().into()
    }
}

impl From<String> for RawReply {
    fn from(text: String) -> Self {
        Self::Bulk(text.into())
    }
}

impl From<i64> for RawReply {
    fn from(number: i64) -> Self {
        Self::Integer(number)
    }
}

impl<T: Into<Self>, const COUNT: usize> From<[T; COUNT]> for RawReply {
    fn from(items: [T; COUNT]) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }
}

/// A reply or a message, with where it came from.
#[derive(Debug, Clone)]
#[must_use = "check the reply, at least with `succeeds`"]
pub(super) struct Reply {
    origin: String,
    at: Duration,
    pub(super) value: RawReply,
}

impl Reply {
    pub(super) fn new(origin: String, value: RawReply) -> Self {
        Self { origin, at: runner::now(), value }
    }

    /// Checks the whole reply. A text stands for a bulk string, a number for an integer, and an array for an array.
    #[track_caller]
    pub(super) fn is(&self, expected: impl Into<RawReply>) {
        let expected = expected.into();
        assert!(self.value == expected, "{self}; expected {}", abbreviate(expected.to_string()));
    }

    /// Checks that the reply is `+OK`.
    #[track_caller]
    pub(super) fn ok(&self) {
        self.is(ok());
    }

    /// Checks that the reply is no error.
    #[track_caller]
    pub(super) fn succeeds(&self) {
        assert!(self.error_code().is_none(), "{self}; expected no error");
    }

    /// Checks that the reply is an error with this code, such as `TRYAGAIN`.
    #[track_caller]
    pub(super) fn fails(&self, code: &str) {
        assert!(self.error_code() == Some(code), "{self}; expected the error {code}");
    }

    /// Checks that the reply is an error that contains a text.
    #[track_caller]
    pub(super) fn fails_with(&self, part: &str) {
        let is_so = matches!(&self.value, RawReply::Error(text) if text.contains(part));
        assert!(is_so, "{self}; expected an error with {part:?}");
    }

    /// Checks that the reply contains a text anywhere.
    #[track_caller]
    pub(super) fn contains(&self, part: &str) {
        assert!(self.value.to_string().contains(part), "{self}; expected {part:?} in it");
    }

    /// Returns the first word of an error; `None` for other replies.
    pub(super) fn error_code(&self) -> Option<&str> {
        let RawReply::Error(text) = &self.value else { return None };
        text.split(' ').next()
    }

    /// Returns the number of an integer reply.
    #[track_caller]
    pub(super) fn integer(&self) -> i64 {
        let RawReply::Integer(number) = self.value else { panic!("{self}; expected an integer") };
        number
    }

    /// Returns the text of a simple string or a bulk string.
    #[track_caller]
    pub(super) fn text(&self) -> String {
        match &self.value {
            RawReply::Simple(text) => text.clone(),
            RawReply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            _ => panic!("{self}; expected a string"),
        }
    }

    /// Parses a string as JSON.
    #[track_caller]
    pub(super) fn json(&self) -> Json {
        let Ok(json) = serde_json::from_str(&self.text()) else { panic!("{self}; expected JSON") };
        json
    }

    /// Returns the items of an array or a push.
    #[track_caller]
    pub(super) fn items(&self) -> Vec<Self> {
        let (RawReply::Array(items) | RawReply::Push(items)) = &self.value else {
            panic!("{self}; expected an array");
        };
        let item = |(index, value): (usize, &RawReply)| Self {
            origin: format!("item {index} of {}", self.origin),
            at: self.at,
            value: value.clone(),
        };
        items.iter().enumerate().map(item).collect()
    }

    /// Returns one item of an array or a push.
    #[track_caller]
    pub(super) fn item(&self, index: usize) -> Self {
        let Some(item) = self.items().into_iter().nth(index) else { panic!("{self}; too short") };
        item
    }

    /// Returns the texts of an array of strings.
    #[track_caller]
    pub(super) fn texts(&self) -> Vec<String> {
        self.items().iter().map(Self::text).collect()
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = abbreviate(self.value.to_string());
        write!(f, "at {:?}, {} gave {value}", self.at, self.origin)
    }
}

/// Cuts a long text for a message.
pub(super) fn abbreviate(text: String) -> String {
    match text.char_indices().nth(SHOWN_CHARS_MAX) {
        Some((end, _)) => format!("{}... ({} bytes)", &text[..end], text.len()),
        None => text,
    }
}
