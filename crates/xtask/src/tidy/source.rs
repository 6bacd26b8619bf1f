//! Splits a Rust file into code, comments and tests.

use std::ops::Range;

use super::{File, Finding};

/// A Rust file, and copies of its text that keep only its code, or only its comments: other bytes are spaces.
pub(crate) struct Source<'a> {
    pub(crate) file: &'a File,
    /// The code of the product: without comments, literals and `#[cfg(test)]` items.
    pub(crate) code: String,
    /// The code without comments and literals, but with `#[cfg(test)]` items.
    pub(crate) code_with_tests: String,
    /// The comments, including those of tests.
    pub(crate) comments: String,
    /// Number of lines of `#[cfg(test)]` items.
    pub(crate) test_lines: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TokenClass {
    Code,
    Comment,
    Literal,
}

impl<'a> Source<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        let classes = classify(file.text.as_bytes());
        let code_with_tests = mask(&file.text, |at| classes[at] == TokenClass::Code);
        let comments = mask(&file.text, |at| classes[at] == TokenClass::Comment);
        let tests = test_items(&code_with_tests);
        let test_lines =
            tests.iter().map(|item| code_with_tests[item.clone()].lines().count()).sum();
        let code = mask(&code_with_tests, |at| !tests.iter().any(|item| item.contains(&at)));
        Self { file, code, code_with_tests, comments, test_lines }
    }

    /// Whether the whole file is test code, to which budgets and the import rules do not apply.
    pub(crate) fn is_test(&self) -> bool {
        let path = &self.file.path;
        path.ends_with("/tests.rs")
            || ["/tests/", "/benches/", "/examples/"].iter().any(|folder| path.contains(folder))
    }

    /// Creates a finding at byte `at` of the file.
    pub(crate) fn finding(&self, at: usize, message: String) -> Finding {
        let line =
            self.file.text.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count() + 1;
        Finding { path: self.file.path.clone(), line, message }
    }
}

/// Whether `byte` may be part of an identifier.
pub(crate) fn is_word(byte: u8) -> bool {
    byte == b'_' || byte.is_ascii_alphanumeric()
}

/// Returns the offsets of `word` in `code` as a whole word.
pub(crate) fn words<'c>(code: &'c str, word: &'c str) -> impl Iterator<Item = usize> + 'c {
    let bytes = code.as_bytes();
    code.match_indices(word).map(|(at, _)| at).filter(move |&at| {
        let before = at.checked_sub(1).is_some_and(|at| is_word(bytes[at]));
        let after = bytes.get(at + word.len()).is_some_and(|byte| is_word(*byte));
        !before && !after
    })
}

/// Returns the offset after the bracket that closes the one at `open`, or the end of the code.
pub(crate) fn closing(code: &str, open: usize) -> usize {
    let mut depth = 0_usize;
    for (at, byte) in code.bytes().enumerate().skip(open) {
        match byte {
            b'(' | b'[' | b'{' => depth += 1,
            b')' | b']' | b'}' => depth = depth.saturating_sub(1),
            _ => continue,
        }
        if depth == 0 {
            return at + 1;
        }
    }
    code.len()
}

/// Returns the offset of the `{` that opens the body of the item at `at`; `None` when the item ends with `;`.
pub(crate) fn body(code: &str, mut at: usize) -> Option<usize> {
    let bytes = code.as_bytes();
    while at < bytes.len() {
        match bytes[at] {
            b'{' => return Some(at),
            b';' => return None,
            b'(' | b'[' => at = closing(code, at),
            _ => at += 1,
        }
    }
    None
}

fn test_items(code: &str) -> Vec<Range<usize>> {
    let items = code.match_indices("#[cfg(test)]").map(|(start, attribute)| {
        let rest = start + attribute.len();
        let end = match body(code, rest) {
            Some(open) => closing(code, open),
            None => code[rest..].find(';').map_or(code.len(), |semicolon| rest + semicolon + 1),
        };
        start..end
    });
    items.collect()
}

fn mask(text: &str, keep: impl Fn(usize) -> bool) -> String {
    let bytes = text.bytes().enumerate();
    let kept =
        bytes.map(|(at, byte)| if byte == b'\n' || keep(at) { byte } else { b' ' }).collect();
    String::from_utf8(kept).unwrap_or_default()
}

fn classify(text: &[u8]) -> Vec<TokenClass> {
    let mut classes = Vec::with_capacity(text.len());
    while classes.len() < text.len() {
        let at = classes.len();
        let (class, end) = token(text, at);
        classes.resize(end.clamp(at + 1, text.len()), class);
    }
    classes
}

/// Returns the class of the token at `at`, and its end.
fn token(text: &[u8], at: usize) -> (TokenClass, usize) {
    let rest = &text[at..];
    if rest.starts_with(b"//") {
        let length = rest.iter().position(|byte| *byte == b'\n').unwrap_or(rest.len());
        return (TokenClass::Comment, at + length);
    }
    if rest.starts_with(b"/*") {
        return (TokenClass::Comment, at + block_comment(rest));
    }
    let in_word = at.checked_sub(1).is_some_and(|before| is_word(text[before]));
    let prefix = match rest {
        [b'b' | b'c', b'r', ..] if !in_word => 2,
        [b'b' | b'c' | b'r', ..] if !in_word => 1,
        _ => 0,
    };
    let raw = prefix > 0 && rest[prefix - 1] == b'r';
    let hashes =
        if raw { rest[prefix..].iter().take_while(|byte| **byte == b'#').count() } else { 0 };
    let opening = prefix + hashes;
    match rest.get(opening) {
        Some(b'"') if raw => (TokenClass::Literal, at + raw_string(rest, opening, hashes)),
        Some(b'"') => (TokenClass::Literal, at + quoted(rest, opening, b'"')),
        Some(b'\'') if is_char(&rest[opening..]) => {
            (TokenClass::Literal, at + quoted(rest, opening, b'\''))
        }
        _ => (TokenClass::Code, at + 1),
    }
}

fn block_comment(rest: &[u8]) -> usize {
    let mut depth = 0_usize;
    let mut at = 0;
    while at < rest.len() {
        match &rest[at..] {
            [b'/', b'*', ..] => (depth, at) = (depth + 1, at + 2),
            [b'*', b'/', ..] if depth == 1 => return at + 2,
            [b'*', b'/', ..] => (depth, at) = (depth - 1, at + 2),
            _ => at += 1,
        }
    }
    at
}

fn raw_string(rest: &[u8], opening: usize, hashes: usize) -> usize {
    let closing = [b"\"".as_slice(), &vec![b'#'; hashes]].concat();
    let body = &rest[opening + 1..];
    let length = body.windows(closing.len()).position(|window| window == closing);
    length.map_or(rest.len(), |length| opening + 1 + length + closing.len())
}

fn quoted(rest: &[u8], opening: usize, quote: u8) -> usize {
    let mut at = opening + 1;
    while at < rest.len() {
        match rest[at] {
            b'\\' => at += 2,
            byte if byte == quote => return at + 1,
            _ => at += 1,
        }
    }
    rest.len()
}

/// Distinguishes the literal `'a'` from the lifetime `'a`; `rest` begins with the quote.
fn is_char(rest: &[u8]) -> bool {
    match rest {
        [_, b'\\', ..] => true,
        [_, first, ..] => {
            let length = match first {
                0..=0x7f => 1,
                0xc0..=0xdf => 2,
                0xe0..=0xef => 3,
                _ => 4,
            };
            rest.get(1 + length) == Some(&b'\'')
        }
        _ => false,
    }
}
