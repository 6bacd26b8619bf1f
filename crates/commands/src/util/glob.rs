//! The patterns of KEYS, SCAN and CONFIG GET: `*`, `?`, `[a-z]`, `[^x]` and `\` before a byte that stands for itself.
//!
//! The results are those of Redis, byte for byte. The part between two stars is a *run*, which matches texts of one length: the
//! first run lies at the beginning of the text, the last one at its end, and each of the others at the first match after the
//! previous run. So the time grows with the length of the text, not with the product of both lengths; patterns that would break
//! this are refused.

mod run;

use annulet_resp::Error;

use self::run::Run;

/// Longest pattern with special characters, in bytes.
const PATTERN_BYTES_MAX: usize = 1024 * 1024;
/// Longest run between two stars that has a `?` or a class, in bytes of text. A run without these is found in linear time
/// however long it is.
const SEARCHED_BYTES_MAX: usize = 1024;
/// A pattern with more stars matches nothing, as in Redis, which limits its recursion so. Stars at the end do not count.
const STARS_MAX: usize = 1000;

/// A pattern over bytes.
#[derive(Debug)]
pub struct Glob<'p> {
    first: Run<'p>,
    /// The part of the pattern behind its first star; `None` if it has no star.
    starred: Option<Starred<'p>>,
}

#[derive(Debug)]
struct Starred<'p> {
    middle: Vec<Run<'p>>,
    last: Run<'p>,
    /// Whether the pattern is a single star, the only one with a star that matches the empty text.
    is_all: bool,
}

/// Progress of the comparison of one text with a pattern.
#[derive(Clone, Copy, Debug, Default)]
pub struct MatchState {
    /// Number of runs found.
    runs: usize,
    /// Position from which the next run is searched.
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
        if pattern.len() > PATTERN_BYTES_MAX && pattern.iter().any(|byte| run::is_special(*byte)) {
            return Err(too_complex(format!("it is longer than {PATTERN_BYTES_MAX} bytes")));
        }
        let (first, mut rest) = Run::parse(pattern, ignore_case);
        if rest.is_empty() {
            return Ok(Self { first, starred: None });
        }
        let (mut middle, mut last) = (Vec::new(), Run::default());
        while !rest.is_empty() {
            let stars = rest.iter().take_while(|byte| **byte == b'*').count();
            if !last.is_empty() {
                middle.push(std::mem::take(&mut last));
            }
            (last, rest) = Run::parse(&rest[stars..], ignore_case);
        }
        if middle.iter().any(|run| run.len() > SEARCHED_BYTES_MAX && !run.is_literal()) {
            return Err(too_complex(format!(
                "more than {SEARCHED_BYTES_MAX} characters with ? or [] among them stand between two *"
            )));
        }
        let is_all = pattern == b"*";
        Ok(Self { first, starred: Some(Starred { middle, last, is_all }) })
    }

    /// Returns whether the pattern matches the whole of `text`.
    pub fn matches(&self, text: &[u8]) -> bool {
        let mut matching = MatchState::default();
        loop {
            if let Some(matches) = self.go_on(&mut matching, text, usize::MAX) {
                return matches;
            }
        }
    }

    /// Continues the comparison of a text, for about as long as it takes to read `bytes` bytes. Returns `None` when it is not
    /// finished. Pass a new `matching` with the first call for a text.
    pub fn go_on(&self, matching: &mut MatchState, text: &[u8], bytes: usize) -> Option<bool> {
        let Some(starred) = &self.starred else {
            return Some(self.first.len() == text.len() && self.first.is_at(text, 0));
        };
        if text.is_empty() {
            return Some(starred.is_all);
        }
        let Some(end) = text.len().checked_sub(starred.last.len()) else { return Some(false) };
        if matching.at == 0 {
            let fits = self.first.len() <= end
                && starred.stars() <= STARS_MAX
                && self.first.is_at(text, 0)
                && starred.last.is_at(text, end);
            if !fits {
                return Some(false);
            }
            matching.at = self.first.len();
        }
        let mut bytes_left = bytes;
        while let Some(run) = starred.middle.get(matching.runs) {
            let begin = matching.at;
            match run.find(&text[begin..end], bytes_left) {
                run::Found::At(offset) => {
                    matching.at = begin + offset + run.len();
                    matching.runs += 1;
                }
                run::Found::NotBefore(offset) => matching.at = begin + offset,
                run::Found::Nowhere => return Some(false),
            }
            bytes_left = bytes_left.saturating_sub((matching.at - begin) * run.weight());
            if bytes_left == 0 && matching.runs < starred.middle.len() {
                return None;
            }
        }
        Some(true)
    }
}

impl Starred<'_> {
    /// Returns the number of groups of stars that are followed by something else.
    fn stars(&self) -> usize {
        self.middle.len() + usize::from(!self.last.is_empty())
    }
}

fn too_complex(reason: String) -> Error {
    Error::Other(format!("ERR the pattern is too complex: {reason}"))
}

#[cfg(test)]
mod tests;
