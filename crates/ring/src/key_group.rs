//! The patterns of a *key group*: keys of a sharded database that lie together in [one slot](crate::Slot::of_database).

use std::fmt::{self, Write};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::slot::has_hash_tag;

/// The most patterns in the group of one database.
pub const GROUP_PATTERNS_MAX: usize = 64;
/// The longest pattern, in bytes.
pub const PATTERN_BYTES_MAX: usize = 128;

/// A prefix such as `rq:*`, or the exact name of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct KeyPattern(Box<str>);

/// Why a text is no [`KeyPattern`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum InvalidPattern {
    /// The text is empty or only `*`.
    #[error("a pattern is a prefix such as 'rq:*', or the name of a key")]
    Empty,
    /// The text is too long.
    #[error("a pattern has at most {PATTERN_BYTES_MAX} bytes; use a prefix")]
    TooLong,
    /// The text has a `*` before its end.
    #[error("a pattern may have a * only at its end, as in 'rq:*'")]
    InnerStar,
    /// The text has a hash tag.
    #[error("keys with a {{hash tag}} stay in the slot of their tag, and join no group")]
    HashTag,
}

impl KeyPattern {
    /// Returns the pattern as it was written. Unlike its display, this may have control characters.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the pattern is a prefix.
    pub fn is_prefix(&self) -> bool {
        self.0.ends_with('*')
    }

    /// Returns the prefix or the name. It is not empty.
    fn text(&self) -> &[u8] {
        self.0.strip_suffix('*').unwrap_or(&self.0).as_bytes()
    }

    /// Returns whether a key has this prefix or name. A key with a hash tag matches no pattern.
    #[inline(never)]
    pub fn matches(&self, key: &[u8]) -> bool {
        let fits = if self.is_prefix() { key.starts_with(self.text()) } else { key == self.text() };
        fits && !has_hash_tag(key)
    }

    /// Returns whether this pattern matches every key that `other` matches.
    pub fn covers(&self, other: &Self) -> bool {
        self == other || self.is_prefix() && other.text().starts_with(self.text())
    }
}

impl FromStr for KeyPattern {
    type Err = InvalidPattern;

    fn from_str(text: &str) -> Result<Self, InvalidPattern> {
        match text.strip_suffix('*').unwrap_or(text) {
            "" => Err(InvalidPattern::Empty),
            _ if text.len() > PATTERN_BYTES_MAX => Err(InvalidPattern::TooLong),
            start if start.contains('*') => Err(InvalidPattern::InnerStar),
            _ if has_hash_tag(text.as_bytes()) => Err(InvalidPattern::HashTag),
            _ => Ok(Self(text.into())),
        }
    }
}

impl TryFrom<String> for KeyPattern {
    type Error = InvalidPattern;

    fn try_from(text: String) -> Result<Self, InvalidPattern> {
        text.parse()
    }
}

impl From<KeyPattern> for String {
    fn from(pattern: KeyPattern) -> Self {
        pattern.0.into()
    }
}

/// Formats the pattern for a log or a terminal. The bytes of a control character become `\xNN`.
impl fmt::Display for KeyPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|it| match it.is_control() {
            true => it.to_string().bytes().try_for_each(|byte| write!(f, "\\x{byte:02x}")),
            false => f.write_char(it),
        })
    }
}

/// The patterns of one database, prepared so that a key which matches none of them is rejected in a few instructions.
#[derive(Debug)]
pub struct KeyGroup {
    patterns: Box<[KeyPattern]>,
    /// The first position at which the patterns differ, or at which one of them ends.
    branch: usize,
    /// For each byte, one bit for each pattern that has this byte at that position.
    candidates: [u64; 256],
    /// For each pattern, a position near its end and its byte there. Most prefixes end in a colon, which tells nothing.
    probes: Box<[(u8, u8)]>,
}

impl KeyGroup {
    /// Prepares some patterns.
    ///
    /// # Panics
    /// When there are more than [`GROUP_PATTERNS_MAX`].
    pub fn new(patterns: &[KeyPattern]) -> Self {
        let texts = || patterns.iter().map(KeyPattern::text);
        let first = texts().next().unwrap_or_default();
        let shared = |text: &[u8]| text.iter().zip(first).take_while(|(a, b)| a == b).count();
        let probe = |text: &[u8]| text.len().saturating_sub(2);
        let branch = texts().map(|text| shared(text).min(probe(text))).min().unwrap_or(0);
        assert!(patterns.len() <= GROUP_PATTERNS_MAX);
        let mut candidates = [0; 256];
        texts()
            .enumerate()
            .for_each(|(index, text)| candidates[usize::from(text[branch])] |= 1 << index);
        let probes = texts().map(|text| (probe(text) as u8, text[probe(text)])).collect();
        Self { patterns: patterns.into(), branch, candidates, probes }
    }

    /// Returns the patterns.
    pub fn patterns(&self) -> &[KeyPattern] {
        &self.patterns
    }

    /// Returns whether a key is in the group.
    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.position(key).is_some()
    }

    /// Returns the index of the first pattern that a key matches.
    #[inline]
    pub fn position(&self, key: &[u8]) -> Option<usize> {
        let mut candidates = self.candidates[usize::from(*key.get(self.branch)?)];
        while candidates != 0 {
            let index = candidates.trailing_zeros() as usize;
            let (at, byte) = self.probes[index];
            if key.get(usize::from(at)) == Some(&byte) && self.patterns[index].matches(key) {
                return Some(index);
            }
            candidates &= candidates - 1;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_pattern_is_a_prefix_or_a_name_and_takes_no_key_with_a_hash_tag() {
        let [prefix, name] = ["rq:*", "rq:q\u{6}"].map(|it| it.parse::<KeyPattern>().unwrap());
        assert!(prefix.matches(b"rq:") && prefix.matches(b"rq:{}") && !prefix.matches(b"rq:{a}"));
        assert!(name.matches(b"rq:q\x06") && !name.matches(b"rq:q\x061"));
        assert!(prefix.covers(&name) && !name.covers(&prefix));
        assert_eq!(name.to_string(), r"rq:q\x06");
        for wrong in ["", "*", "a*b", "a**", "{a}:*", &"a".repeat(129)] {
            assert!(wrong.parse::<KeyPattern>().is_err(), "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn a_group_has_the_keys_of_its_patterns(
            texts in prop::collection::vec("[ab:]{1,4}[*]?", 0..5),
            key in "[ab:{}]{0,6}",
        ) {
            let patterns: Vec<KeyPattern> = texts.iter().map(|it| it.parse().unwrap()).collect();
            let expected = patterns.iter().any(|it| it.matches(key.as_bytes()));
            prop_assert_eq!(KeyGroup::new(&patterns).contains(key.as_bytes()), expected);
        }
    }
}
