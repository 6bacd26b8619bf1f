//! Finds a pattern of Lua 5.1 at one place of a text.

use mlua::{Lua, MultiValue, Value};

use crate::{interrupt, raise};

/// Most captures of a pattern.
const CAPTURES_MAX: usize = 32;
/// Most repetitions and captures that may follow one another: each takes a call on the stack.
const DEPTH_MAX: usize = 1000;
/// Steps between two checks whether the script must stop.
const STEPS_PER_POLL: usize = 10_000;
/// Bytes of a class or a capture that are compared in one step.
const BYTES_PER_STEP: usize = 16;

/// A part of the text that a pattern asked for.
#[derive(Clone, Copy)]
struct Capture {
    start: usize,
    end: PatternCaptureState,
}

#[derive(Clone, Copy)]
enum PatternCaptureState {
    /// The bracket is still open.
    Open,
    At(usize),
    /// `()` asks for the position only.
    Position,
}

pub(super) struct Matcher<'m> {
    lua: &'m Lua,
    text: &'m [u8],
    pattern: &'m [u8],
    captures: Vec<Capture>,
    depth: usize,
    steps: usize,
}

/// Where a pattern was found.
pub(super) struct Match {
    pub(super) start: usize,
    pub(super) end: usize,
    captures: Vec<Capture>,
}

impl Match {
    /// Returns all captures. Without any, returns the whole match if `or_whole` says so.
    pub(super) fn captures(
        &self,
        lua: &Lua,
        text: &[u8],
        or_whole: bool,
    ) -> mlua::Result<MultiValue> {
        let len = self.captures.len().max(usize::from(or_whole));
        (0..len).map(|index| self.capture(lua, text, index)).collect()
    }

    /// Returns the capture at `index`, from 0; the first is the whole match if there are none.
    pub(super) fn capture(&self, lua: &Lua, text: &[u8], index: usize) -> mlua::Result<Value> {
        let whole = Capture { start: self.start, end: PatternCaptureState::At(self.end) };
        let capture = match self.captures.get(index) {
            Some(capture) => *capture,
            None if index == 0 => whole,
            None => return Err(raise::text(lua, "invalid capture index")),
        };
        match capture.end {
            PatternCaptureState::At(end) => {
                lua.create_string(&text[capture.start..end]).map(Value::String)
            }
            PatternCaptureState::Position => Ok(Value::Number((capture.start + 1) as f64)),
            PatternCaptureState::Open => Err(raise::text(lua, "unfinished capture")),
        }
    }
}

impl<'m> Matcher<'m> {
    pub(super) fn new(lua: &'m Lua, text: &'m [u8], pattern: &'m [u8]) -> Self {
        Self { lua, text, pattern, captures: Vec::new(), depth: 0, steps: 0 }
    }

    /// Matches the whole pattern from `start` on.
    ///
    /// # Errors
    /// When the pattern is wrong or too complex, or the host stops the script.
    pub(super) fn find_at(&mut self, start: usize) -> mlua::Result<Option<Match>> {
        self.captures.clear();
        let end = self.run(start, 0)?;
        Ok(end.map(|end| Match { start, end, captures: self.captures.clone() }))
    }

    /// Matches the rest of the pattern from `item` on; returns where the match ends.
    fn run(&mut self, at: usize, item: usize) -> mlua::Result<Option<usize>> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            interrupt::note_limit();
            return Err(self.error("pattern too complex"));
        }
        let end = self.items(at, item);
        self.depth -= 1;
        end
    }

    fn items(&mut self, mut at: usize, mut item: usize) -> mlua::Result<Option<usize>> {
        loop {
            self.step(0)?;
            let pattern = self.pattern;
            match pattern.get(item..).unwrap_or_default() {
                [] => return Ok(Some(at)),
                [b'(', b')', ..] => return self.open(at, item + 2, PatternCaptureState::Position),
                [b'(', ..] => return self.open(at, item + 1, PatternCaptureState::Open),
                [b')', ..] => return self.close(at, item + 1),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'%', b'b', rest @ ..] => {
                    let &[open, close, ..] = rest else {
                        return Err(self.error("unbalanced pattern"));
                    };
                    let Some(end) = self.balanced(at, open, close)? else { return Ok(None) };
                    (at, item) = (end, item + 4);
                }
                [b'%', b'f', rest @ ..] => {
                    if rest.first() != Some(&b'[') {
                        return Err(self.error("missing '[' after '%f' in pattern"));
                    }
                    let end = self.class_end(item + 2)?;
                    let set = &pattern[item + 2..end];
                    self.step(set.len())?;
                    let before = if at == 0 { 0 } else { self.text[at - 1] };
                    let here = self.text.get(at).copied().unwrap_or(0);
                    if in_set(before, set) || !in_set(here, set) {
                        return Ok(None);
                    }
                    item = end;
                }
                [b'%', digit @ b'0'..=b'9', ..] => {
                    let Some(end) = self.back_reference(at, *digit)? else { return Ok(None) };
                    (at, item) = (end, item + 2);
                }
                _ => {
                    let end = self.class_end(item)?;
                    let class = &pattern[item..end];
                    self.step(class.len())?;
                    match pattern.get(end) {
                        Some(b'?') => {
                            if self.is_single(at, class)
                                && let Some(end) = self.run(at + 1, end + 1)?
                            {
                                return Ok(Some(end));
                            }
                            item = end + 1;
                        }
                        Some(b'*') => return self.greedy(at, class, end + 1, 0),
                        Some(b'+') => return self.greedy(at, class, end + 1, 1),
                        Some(b'-') => return self.lazy(at, class, end + 1),
                        _ if self.is_single(at, class) => (at, item) = (at + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    /// Matches as many characters of `class` as possible, and at least `min`, before the rest of the pattern.
    fn greedy(
        &mut self,
        at: usize,
        class: &[u8],
        rest: usize,
        min: usize,
    ) -> mlua::Result<Option<usize>> {
        let mut len = 0;
        while self.is_single(at + len, class) {
            self.step(class.len())?;
            len += 1;
        }
        for len in (min..=len).rev() {
            if let Some(end) = self.run(at + len, rest)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Matches as few characters of `class` as possible before the rest of the pattern.
    fn lazy(&mut self, mut at: usize, class: &[u8], rest: usize) -> mlua::Result<Option<usize>> {
        loop {
            if let Some(end) = self.run(at, rest)? {
                return Ok(Some(end));
            }
            if !self.is_single(at, class) {
                return Ok(None);
            }
            self.step(class.len())?;
            at += 1;
        }
    }

    fn open(
        &mut self,
        at: usize,
        rest: usize,
        end: PatternCaptureState,
    ) -> mlua::Result<Option<usize>> {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(self.error("too many captures"));
        }
        let len = self.captures.len();
        self.captures.push(Capture { start: at, end });
        let found = self.run(at, rest)?;
        if found.is_none() {
            self.captures.truncate(len);
        }
        Ok(found)
    }

    fn close(&mut self, at: usize, rest: usize) -> mlua::Result<Option<usize>> {
        let open = self
            .captures
            .iter()
            .rposition(|capture| matches!(capture.end, PatternCaptureState::Open));
        let open = open.ok_or_else(|| self.error("invalid pattern capture"))?;
        self.captures[open].end = PatternCaptureState::At(at);
        let found = self.run(at, rest)?;
        if found.is_none() {
            self.captures[open].end = PatternCaptureState::Open;
        }
        Ok(found)
    }

    /// Matches what stands between `open` and the `close` that belongs to it.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> mlua::Result<Option<usize>> {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1_usize;
        for (offset, &byte) in self.text[at + 1..].iter().enumerate() {
            self.step(0)?;
            if byte == close {
                level -= 1;
                if level == 0 {
                    return Ok(Some(at + offset + 2));
                }
            } else if byte == open {
                level += 1;
            }
        }
        Ok(None)
    }

    /// Matches the text of an earlier capture again.
    fn back_reference(&mut self, at: usize, digit: u8) -> mlua::Result<Option<usize>> {
        let capture = usize::from(digit - b'0').checked_sub(1);
        let capture = capture.and_then(|index| self.captures.get(index));
        let Some(&Capture { start, end }) = capture else {
            return Err(self.error("invalid capture index"));
        };
        match end {
            PatternCaptureState::At(end) => {
                self.step(end - start)?;
                let text = &self.text[start..end];
                Ok(self.text[at..].starts_with(text).then_some(at + text.len()))
            }
            // A position has no text that could be repeated.
            PatternCaptureState::Position => Ok(None),
            PatternCaptureState::Open => Err(self.error("invalid capture index")),
        }
    }

    /// Returns where the class that begins at `item` ends.
    fn class_end(&self, item: usize) -> mlua::Result<usize> {
        match self.pattern[item] {
            b'%' if item + 1 == self.pattern.len() => {
                Err(self.error("malformed pattern (ends with '%')"))
            }
            b'%' => Ok(item + 2),
            b'[' => {
                let mut end = item + 1 + usize::from(self.pattern.get(item + 1) == Some(&b'^'));
                // A bracket at the beginning stands for itself.
                loop {
                    let Some(&byte) = self.pattern.get(end) else {
                        return Err(self.error("malformed pattern (missing ']')"));
                    };
                    end += 1 + usize::from(byte == b'%' && end + 1 < self.pattern.len());
                    if self.pattern.get(end) == Some(&b']') {
                        return Ok(end + 1);
                    }
                }
            }
            _ => Ok(item + 1),
        }
    }

    fn is_single(&self, at: usize, class: &[u8]) -> bool {
        let Some(&byte) = self.text.get(at) else { return false };
        match class {
            [b'.'] => true,
            [b'%', class] => in_class(byte, *class),
            [b'[', ..] => in_set(byte, class),
            [literal] => *literal == byte,
            _ => false,
        }
    }

    /// Notes a step that has compared so many bytes of the pattern or of a capture.
    fn step(&mut self, bytes: usize) -> mlua::Result<()> {
        self.steps += 1 + bytes / BYTES_PER_STEP;
        if self.steps >= STEPS_PER_POLL {
            self.steps = 0;
            interrupt::poll(self.lua)?;
        }
        Ok(())
    }

    fn error(&self, text: &str) -> mlua::Error {
        raise::text(self.lua, text)
    }
}

/// Returns whether `byte` is in a class such as `d`; a capital letter means all other bytes.
fn in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == class,
    };
    is_in != class.is_ascii_uppercase()
}

/// Returns whether `byte` is in a set, which is given with its brackets.
fn in_set(byte: u8, set: &[u8]) -> bool {
    let set = &set[1..set.len() - 1];
    let (is_negated, mut set) = match set.strip_prefix(b"^") {
        Some(rest) => (true, rest),
        None => (false, set),
    };
    while let Some((&first, rest)) = set.split_first() {
        let is_in = match (first, rest) {
            (b'%', [class, rest @ ..]) => {
                set = rest;
                in_class(byte, *class)
            }
            (first, [b'-', last, rest @ ..]) => {
                set = rest;
                (first..=*last).contains(&byte)
            }
            (first, rest) => {
                set = rest;
                first == byte
            }
        };
        if is_in {
            return !is_negated;
        }
    }
    is_negated
}
