//! A part of a pattern without stars: it matches texts of one length.

use std::borrow::Cow;

use memchr::memmem;

/// A part of a pattern without stars.
#[derive(Debug)]
pub(super) enum Segment<'p> {
    /// Bytes that stand for themselves.
    Literal(Cow<'p, [u8]>),
    /// What each byte of the text must be, with at least one that may differ.
    Mixed(Vec<PatternToken>),
}

/// What one byte of the text must be.
#[derive(Debug, PartialEq)]
pub(super) enum PatternToken {
    Byte(u8),
    Any,
    Class(Box<CharClass>),
}

/// A set of bytes.
#[derive(Debug, Default, PartialEq)]
pub(super) struct CharClass([u64; 4]);

/// The result of a search for a segment.
pub(super) enum SearchResult {
    At(usize),
    /// The search ran out of time. The segment does not begin before this position.
    NotBefore(usize),
    Nowhere,
}

impl Default for Segment<'_> {
    fn default() -> Self {
        Self::Literal(Cow::Borrowed(&[]))
    }
}

/// Returns whether a byte has a special meaning in a pattern.
pub(super) fn is_special(byte: u8) -> bool {
    matches!(byte, b'*' | b'?' | b'[' | b'\\')
}

impl<'p> Segment<'p> {
    /// Parses the segment with which `pattern` begins; returns it and the rest, which is empty or begins with a star. With
    /// `ignore_case` the segment matches texts in lower case.
    pub(super) fn parse(pattern: &'p [u8], ignore_case: bool) -> (Self, &'p [u8]) {
        let plain = pattern.iter().position(|byte| is_special(*byte)).unwrap_or(pattern.len());
        if !ignore_case && matches!(pattern.get(plain), None | Some(b'*')) {
            let (literal, rest) = pattern.split_at(plain);
            return (Self::Literal(Cow::Borrowed(literal)), rest);
        }
        let fold = |byte: u8| if ignore_case { byte.to_ascii_lowercase() } else { byte };
        let mut elements = Vec::new();
        let mut rest = pattern;
        loop {
            let element = match rest {
                [] | [b'*', ..] => break,
                [b'?', ..] => PatternToken::Any,
                [b'[', inside @ ..] => {
                    let (class, behind) = CharClass::parse(inside, ignore_case);
                    elements.push(PatternToken::Class(Box::new(class)));
                    rest = behind;
                    continue;
                }
                [b'\\', escaped, ..] => {
                    rest = &rest[1..];
                    PatternToken::Byte(fold(*escaped))
                }
                [byte, ..] => PatternToken::Byte(fold(*byte)),
            };
            elements.push(element);
            rest = &rest[1..];
        }
        let literal = elements.iter().map(|element| match element {
            PatternToken::Byte(byte) => Some(*byte),
            PatternToken::Any | PatternToken::Class(_) => None,
        });
        match literal.collect::<Option<Vec<u8>>>() {
            Some(literal) => (Self::Literal(Cow::Owned(literal)), rest),
            None => (Self::Mixed(elements), rest),
        }
    }

    /// Returns the length of the texts that it matches, in bytes.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Literal(literal) => literal.len(),
            Self::Mixed(elements) => elements.len(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(super) fn is_literal(&self) -> bool {
        matches!(self, Self::Literal(_))
    }

    /// Returns the most bytes of text that are read to compare the segment at one position.
    pub(super) fn weight(&self) -> usize {
        match self {
            Self::Literal(_) => 1,
            Self::Mixed(elements) => elements.len(),
        }
    }

    /// Returns whether the text matches from `start` on; it must be long enough.
    pub(super) fn is_at(&self, text: &[u8], start: usize) -> bool {
        let part = &text[start..start + self.len()];
        match self {
            Self::Literal(literal) => part == &**literal,
            Self::Mixed(elements) => {
                elements.iter().zip(part).all(|(element, byte)| element.holds(*byte))
            }
        }
    }

    /// Searches for the first match, for about as long as it takes to read `bytes` bytes.
    pub(super) fn find(&self, text: &[u8], bytes: usize) -> SearchResult {
        let Some(last) = text.len().checked_sub(self.len()) else { return SearchResult::Nowhere };
        // Checks at least as many positions as the segment is long, since preparing the search costs as much.
        let places = (bytes / self.weight()).max(self.len()).max(1);
        let end = last.min(places - 1);
        let found = match self {
            Self::Literal(literal) => memmem::find(&text[..end + self.len()], literal),
            Self::Mixed(_) => (0..=end).find(|start| self.is_at(text, *start)),
        };
        match found {
            Some(start) => SearchResult::At(start),
            None if end == last => SearchResult::Nowhere,
            None => SearchResult::NotBefore(end + 1),
        }
    }
}

impl PatternToken {
    fn holds(&self, byte: u8) -> bool {
        match self {
            Self::Byte(own) => *own == byte,
            Self::Any => true,
            Self::Class(class) => class.holds(byte),
        }
    }
}

impl CharClass {
    /// Parses a class after its opening bracket; returns it and the rest. A class that is not closed ends with the pattern. A
    /// range may be in either order, and its ends are compared as signed numbers, as Redis does on x86.
    fn parse(mut pattern: &[u8], ignore_case: bool) -> (Self, &[u8]) {
        let fold = |byte: u8| if ignore_case { byte.to_ascii_lowercase() } else { byte };
        let mut class = Self::default();
        let is_inverted = pattern.first() == Some(&b'^');
        if is_inverted {
            pattern = &pattern[1..];
        }
        loop {
            pattern = match pattern {
                [] => break,
                // An escaped byte keeps its case here.
                [b'\\', escaped, rest @ ..] => {
                    class.add(*escaped);
                    rest
                }
                [b']', rest @ ..] => {
                    pattern = rest;
                    break;
                }
                [first, b'-', last, rest @ ..] => {
                    let first = *first as i8;
                    let last = *last as i8;
                    let low = first.min(last) as u8;
                    let high = first.max(last) as u8;
                    let range = fold(low) as i8..=fold(high) as i8;
                    range.for_each(|byte| class.add(byte as u8));
                    rest
                }
                [byte, rest @ ..] => {
                    class.add(fold(*byte));
                    rest
                }
            };
        }
        if is_inverted {
            class.0.iter_mut().for_each(|word| *word = !*word);
        }
        (class, pattern)
    }

    fn add(&mut self, byte: u8) {
        self.0[usize::from(byte / 64)] |= 1 << (byte % 64);
    }

    fn holds(&self, byte: u8) -> bool {
        self.0[usize::from(byte / 64)] >> (byte % 64) & 1 == 1
    }
}
