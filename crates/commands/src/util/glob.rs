//! The patterns of KEYS, SCAN and CONFIG GET: `*`, `?`, `[a-z]`, `[^x]` and `\` before a byte that stands for itself.
//!
//! The results are those of Redis, byte for byte. The part between two stars is a *segment*, which matches texts of one length: the
//! first segment lies at the beginning of the text, the last one at its end, and each of the others at the first match after the
//! previous segment. So the time grows with the length of the text, not with the product of both lengths; patterns that would break
//! this are refused.

mod segment;

use annulet_resp::Error;

use self::segment::Segment;

/// Longest pattern with special characters, in bytes.
const PATTERN_BYTES_MAX: usize = 1024 * 1024;
/// Longest segment between two stars that has a `?` or a class, in bytes of text. A segment without these is found in linear time
/// however long it is.
const SEARCHED_BYTES_MAX: usize = 1024;
/// A pattern with more stars matches nothing, as in Redis, which limits its recursion so. Stars at the end do not count.
const STARS_MAX: usize = 1000;
/// Longest [`LiteralPrefix`], in bytes.
const PREFIX_BYTES_MAX: usize = 64;

/// A pattern over bytes.
#[derive(Debug)]
pub struct Glob<'p> {
    first: Segment<'p>,
    /// The part of the pattern after its first star; `None` if it has no star.
    tail: Option<WildcardTail<'p>>,
}

#[derive(Debug)]
struct WildcardTail<'p> {
    middle: Vec<Segment<'p>>,
    last: Segment<'p>,
    /// Whether the pattern is a single star, the only one with a star that matches the empty text.
    is_all: bool,
}

/// Progress of the comparison of one text with a pattern.
#[derive(Clone, Copy, Debug, Default)]
pub struct MatchState {
    /// Number of segments found.
    segments: usize,
    /// Position from which the next segment is searched.
    at: usize,
}

impl<'p> Glob<'p> {
    /// Parses a pattern that distinguishes upper and lower case.
    ///
    /// # Errors
    /// When comparing the pattern would take too long.
    pub fn new(pattern: &'p [u8]) -> Result<Self, Error> {
        Self::parse(pattern, false)
    }

    /// Parses a pattern that ignores case, for texts in lower case.
    ///
    /// # Errors
    /// When comparing the pattern would take too long.
    pub fn ignoring_case(pattern: &'p [u8]) -> Result<Self, Error> {
        Self::parse(pattern, true)
    }

    fn parse(pattern: &'p [u8], ignore_case: bool) -> Result<Self, Error> {
        if pattern.len() > PATTERN_BYTES_MAX
            && pattern.iter().any(|byte| segment::is_special(*byte))
        {
            return Err(too_complex(format!("it is longer than {PATTERN_BYTES_MAX} bytes")));
        }
        let (first, mut rest) = Segment::parse(pattern, ignore_case);
        if rest.is_empty() {
            return Ok(Self { first, tail: None });
        }
        let mut middle = Vec::new();
        let mut last = Segment::default();
        while !rest.is_empty() {
            let stars = rest.iter().take_while(|byte| **byte == b'*').count();
            if !last.is_empty() {
                middle.push(std::mem::take(&mut last));
            }
            (last, rest) = Segment::parse(&rest[stars..], ignore_case);
        }
        if middle.iter().any(|segment| segment.len() > SEARCHED_BYTES_MAX && !segment.is_literal())
        {
            return Err(too_complex(format!(
                "more than {SEARCHED_BYTES_MAX} characters with ? or [] among them stand between two *"
            )));
        }
        let is_all = pattern == b"*";
        Ok(Self { first, tail: Some(WildcardTail { middle, last, is_all }) })
    }

    /// Returns whether the pattern matches the whole of `text`.
    pub fn matches(&self, text: &[u8]) -> bool {
        let mut state = MatchState::default();
        loop {
            if let Some(matches) = self.resume(&mut state, text, usize::MAX) {
                return matches;
            }
        }
    }

    /// Continues the comparison of a text, for about as long as it takes to read `bytes` bytes. Returns `None` when it is not
    /// finished. Pass a new `state` with the first call for a text.
    pub fn resume(&self, state: &mut MatchState, text: &[u8], bytes: usize) -> Option<bool> {
        let Some(tail) = &self.tail else {
            return Some(self.first.len() == text.len() && self.first.is_at(text, 0));
        };
        if text.is_empty() {
            return Some(tail.is_all);
        }
        let Some(end) = text.len().checked_sub(tail.last.len()) else { return Some(false) };
        if state.at == 0 {
            let fits = self.first.len() <= end
                && tail.stars() <= STARS_MAX
                && self.first.is_at(text, 0)
                && tail.last.is_at(text, end);
            if !fits {
                return Some(false);
            }
            state.at = self.first.len();
        }
        let mut bytes_left = bytes;
        while let Some(segment) = tail.middle.get(state.segments) {
            let begin = state.at;
            match segment.find(&text[begin..end], bytes_left) {
                segment::SearchResult::At(offset) => {
                    state.at = begin + offset + segment.len();
                    state.segments += 1;
                }
                segment::SearchResult::NotBefore(offset) => state.at = begin + offset,
                segment::SearchResult::Nowhere => return Some(false),
            }
            bytes_left = bytes_left.saturating_sub((state.at - begin) * segment.weight());
            if bytes_left == 0 && state.segments < tail.middle.len() {
                return None;
            }
        }
        Some(true)
    }
}

impl WildcardTail<'_> {
    /// Returns the number of groups of stars that are followed by something else.
    fn stars(&self) -> usize {
        self.middle.len() + usize::from(!self.last.is_empty())
    }
}

/// Bytes with which every text begins that matches a case-sensitive pattern. They are few enough to be compared while a slot is locked,
/// which spares most keys the copy for a full comparison.
#[derive(Clone, Copy, Default)]
pub(crate) struct LiteralPrefix<'p>(&'p [u8]);

impl<'p> LiteralPrefix<'p> {
    pub(crate) fn of(pattern: &'p [u8]) -> Self {
        let start = pattern.iter().take(PREFIX_BYTES_MAX);
        Self(&pattern[..start.take_while(|byte| !segment::is_special(**byte)).count()])
    }

    /// Returns false only if `text` does not match the pattern.
    #[inline]
    pub(crate) fn may_match(self, text: &[u8]) -> bool {
        // `starts_with` calls memcmp, whose wide loads would often fetch a further cache line of the entry.
        self.0.iter().zip(text).all(|(expected, byte)| expected == byte)
    }
}

fn too_complex(reason: String) -> Error {
    Error::Restriction(format!("ERR the pattern is too complex: {reason}"))
}

#[cfg(test)]
mod tests;
