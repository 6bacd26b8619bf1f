//! `cjson.decode(text)`

use mlua::{Lua, Value};

use super::number;
use super::settings::Settings;
use super::{DEPTH_MAX, NULL};
use crate::arguments::Arguments;
use crate::element::Element;
use crate::{interrupt, raise};

pub(super) fn decode(args: &Arguments<'_>, settings: Settings) -> mlua::Result<Value> {
    if args.len() != 1 {
        return Err(args.bad(0, "expected 1 argument"));
    }
    let text = args.string(0)?;
    let text = text.as_bytes();
    if matches!(*text, [0, _, ..] | [_, 0, ..]) {
        return Err(raise::text(args.lua(), "JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut decoder =
        Decoder { lua: args.lua(), text: &text, at: 0, settings, depth: 0, unescaped: Vec::new() };
    let decoded = decoder.document();
    decoded.map_err(|problem| match problem {
        DecodeError::Text(text) => raise::text(args.lua(), text),
        DecodeError::Lua(error) => error,
    })
}

/// A piece of JSON.
#[derive(Clone, Copy)]
enum Token<'t> {
    ObjectStart,
    ObjectEnd,
    ArrayStart,
    ArrayEnd,
    Colon,
    Comma,
    /// A string without escapes.
    String(&'t [u8]),
    /// A string with escapes, whose bytes are in [`Decoder::unescaped`].
    Unescaped,
    Number(f64),
    Boolean(bool),
    Null,
    End,
    /// What is wrong with the text.
    Invalid(&'static str),
}

impl Token<'_> {
    /// Returns the name of the token in errors.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectStart => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayStart => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::String(_) | Self::Unescaped => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(reason) => reason,
        }
    }
}

enum DecodeError {
    Text(String),
    Lua(mlua::Error),
}

impl From<mlua::Error> for DecodeError {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

struct Decoder<'d> {
    lua: &'d Lua,
    text: &'d [u8],
    at: usize,
    settings: Settings,
    depth: usize,
    /// The bytes of the last string with escapes.
    unescaped: Vec<u8>,
}

impl<'d> Decoder<'d> {
    fn document(&mut self) -> Result<Value, DecodeError> {
        let (token, at) = self.token();
        let value = self.element(token, at)?.into_value(self.lua)?;
        match self.token() {
            (Token::End, _) => Ok(value),
            (token, at) => Err(unexpected("the end", &token, at)),
        }
    }

    fn element(&mut self, token: Token<'d>, at: usize) -> Result<Element<'d>, DecodeError> {
        interrupt::charge(self.lua, 0)?;
        Ok(Element::Value(match token {
            Token::String(text) => return Ok(Element::string(self.lua, text)?),
            Token::Unescaped => Value::String(self.lua.create_string(&self.unescaped)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::LightUserData(NULL),
            Token::ArrayStart | Token::ObjectStart => {
                self.depth += 1;
                if self.depth > self.settings.decode_depth_max.min(DEPTH_MAX) {
                    let depth = self.depth;
                    if depth <= self.settings.decode_depth_max {
                        interrupt::note_limit();
                    }
                    return Err(DecodeError::Text(format!(
                        "Found too many nested data structures ({depth}) at character {}",
                        at + 1
                    )));
                }
                let value =
                    if matches!(token, Token::ArrayStart) { self.array() } else { self.object() };
                self.depth -= 1;
                value?
            }
            token => return Err(unexpected("value", &token, at)),
        }))
    }

    fn array(&mut self) -> Result<Value, DecodeError> {
        let array = self.lua.create_table()?;
        let (mut token, mut at) = self.token();
        if matches!(token, Token::ArrayEnd) {
            return Ok(Value::Table(array));
        }
        for index in 1.. {
            self.element(token, at)?.store_at(&array, index)?;
            match self.token() {
                (Token::ArrayEnd, _) => break,
                (Token::Comma, _) => (token, at) = self.token(),
                (token, at) => return Err(unexpected("comma or array end", &token, at)),
            }
        }
        Ok(Value::Table(array))
    }

    fn object(&mut self) -> Result<Value, DecodeError> {
        let object = self.lua.create_table()?;
        let (mut token, mut at) = self.token();
        if matches!(token, Token::ObjectEnd) {
            return Ok(Value::Table(object));
        }
        loop {
            if !matches!(token, Token::String(_) | Token::Unescaped) {
                return Err(unexpected("object key string", &token, at));
            }
            let key = self.element(token, at)?;
            match self.token() {
                (Token::Colon, _) => {}
                (token, at) => return Err(unexpected("colon", &token, at)),
            }
            (token, at) = self.token();
            self.element(token, at)?.store_under(&object, &key)?;
            match self.token() {
                (Token::ObjectEnd, _) => return Ok(Value::Table(object)),
                (Token::Comma, _) => (token, at) = self.token(),
                (token, at) => return Err(unexpected("comma or object end", &token, at)),
            }
        }
    }

    /// Returns the next token and where it begins. A NUL byte is the end.
    fn token(&mut self) -> (Token<'d>, usize) {
        let rest = &self.text[self.at..];
        self.at +=
            rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        let at = self.at;
        let Some(&first) = self.text.get(at).filter(|&&byte| byte != 0) else {
            return (Token::End, at);
        };
        let (token, len) = match first {
            b'{' => (Token::ObjectStart, 1),
            b'}' => (Token::ObjectEnd, 1),
            b'[' => (Token::ArrayStart, 1),
            b']' => (Token::ArrayEnd, 1),
            b':' => (Token::Colon, 1),
            b',' => (Token::Comma, 1),
            b'"' => return self.string(),
            b'+' if !self.settings.decode_invalid => (Token::Invalid("invalid token"), 0),
            b'-' | b'+' | b'0'..=b'9' => self.number(),
            _ => self.word(),
        };
        self.at += len;
        (token, at)
    }

    fn number(&self) -> (Token<'d>, usize) {
        let text = &self.text[self.at..];
        match number::read(text) {
            Some((number, len)) if self.settings.decode_invalid || !is_invalid(text) => {
                (Token::Number(number), len)
            }
            _ => (Token::Invalid("invalid number"), 0),
        }
    }

    fn word(&self) -> (Token<'d>, usize) {
        let text = &self.text[self.at..];
        if text.starts_with(b"true") {
            (Token::Boolean(true), 4)
        } else if text.starts_with(b"false") {
            (Token::Boolean(false), 5)
        } else if text.starts_with(b"null") {
            (Token::Null, 4)
        } else if self.settings.decode_invalid && matches!(text[0], b'n' | b'N' | b'i' | b'I') {
            match number::read(text) {
                Some((number, len)) => (Token::Number(number), len),
                None => (Token::Invalid("invalid token"), 0),
            }
        } else {
            (Token::Invalid("invalid token"), 0)
        }
    }

    /// Reads the string whose quote stands at `at`. An error is where the wrong character is.
    fn string(&mut self) -> (Token<'d>, usize) {
        let start = self.at;
        let mut at = start + 1;
        self.unescaped.clear();
        loop {
            let rest = &self.text[at..];
            let plain = memchr::memchr3(b'"', b'\\', 0, rest).unwrap_or(rest.len());
            let (plain, rest) = rest.split_at(plain);
            at += plain.len();
            if self.unescaped.is_empty() && rest.starts_with(b"\"") {
                self.at = at + 1;
                return (Token::String(plain), start);
            }
            self.unescaped.extend_from_slice(plain);
            match rest.first() {
                Some(b'"') => {
                    self.at = at + 1;
                    return (Token::Unescaped, start);
                }
                Some(b'\\') => match escape(&self.text[at + 1..], &mut self.unescaped) {
                    Ok(len) => at += 1 + len,
                    Err(error) => return (error.token(), at),
                },
                _ => return (Token::Invalid("unexpected end of string"), at),
            }
        }
    }
}

/// What is wrong with the characters after a backslash in a string.
#[derive(Clone, Copy)]
enum EscapeError {
    UnknownCode,
    InvalidUnicode,
}

impl EscapeError {
    /// Returns the token that reports this error in the words of cjson.
    fn token(self) -> Token<'static> {
        Token::Invalid(match self {
            Self::UnknownCode => "invalid escape code",
            Self::InvalidUnicode => "invalid unicode escape code",
        })
    }
}

/// Appends what the escape before `text` stands for; returns its length without the backslash.
fn escape(text: &[u8], string: &mut Vec<u8>) -> Result<usize, EscapeError> {
    string.push(match text.first() {
        Some(&byte @ (b'"' | b'\\' | b'/')) => byte,
        Some(b'b') => 0x08,
        Some(b't') => b'\t',
        Some(b'n') => b'\n',
        Some(b'f') => 0x0C,
        Some(b'r') => b'\r',
        Some(b'u') => {
            let (character, len) = unicode(text).ok_or(EscapeError::InvalidUnicode)?;
            string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Ok(len);
        }
        _ => return Err(EscapeError::UnknownCode),
    });
    Ok(1)
}

/// Reads `u00e9`, or a pair of surrogates with the backslash between: the character and its length.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 4)?;
        let digit = |unit: u32, &byte: &u8| Some(unit * 16 + char::from(byte).to_digit(16)?);
        digits.iter().try_fold(0, digit)
    };
    let first = unit(1)?;
    if !(0xD800..0xDC00).contains(&first) {
        return Some((char::from_u32(first)?, 5));
    }
    let second = unit(7).filter(|unit| text[5..7] == *b"\\u" && (0xDC00..0xE000).contains(unit))?;
    let character = char::from_u32(0x1_0000 + ((first - 0xD800) << 10) + (second - 0xDC00))?;
    Some((character, 11))
}

/// Returns whether a number is one that JSON does not have.
fn is_invalid(text: &[u8]) -> bool {
    match text {
        [b'-', rest @ ..] => is_invalid_unsigned(rest),
        rest => is_invalid_unsigned(rest),
    }
}

fn is_invalid_unsigned(text: &[u8]) -> bool {
    matches!(text, [b'0', b'x' | b'X' | b'0'..=b'9', ..] | [b'n' | b'N' | b'i' | b'I', ..])
}

fn unexpected(expected: &str, found: &Token<'_>, at: usize) -> DecodeError {
    DecodeError::Text(format!(
        "Expected {expected} but found {} at character {}",
        found.name(),
        at + 1
    ))
}
