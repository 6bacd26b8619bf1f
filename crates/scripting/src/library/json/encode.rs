//! `cjson.encode(value)`

use mlua::{LuaString, Table, Value};

use super::number;
use super::settings::{InvalidNumberPolicy, Settings};
use super::{DEPTH_MAX, NULL};
use crate::arguments::{Arguments, type_name};
use crate::engine::EngineState;
use crate::string_builder::StringBuilder;
use crate::{interrupt, raise};

/// Objects within objects up to this depth are walked by Lua, which has room for 200 calls; the others more slowly.
const WALKED_BY_LUA_DEPTH: usize = 50;

/// Bytes of a string that are escaped between two checks of the memory limit. They may become six times as many.
const ESCAPED_BYTES_MAX: usize = 16 * 1024;

/// Tables with a higher index are objects.
const INDEX_MAX: i64 = i32::MAX as i64;

pub(super) fn encode(
    args: &Arguments<'_>,
    settings: Settings,
    state: &EngineState,
) -> mlua::Result<LuaString> {
    if args.len() != 1 {
        return Err(args.bad(0, "expected 1 argument"));
    }
    let builder = StringBuilder::new(args.lua(), state);
    let mut encoder = Encoder { builder, settings, depth: 0 };
    match encoder.value(args.get(0)) {
        Ok(()) => encoder.builder.finish(),
        Err(mlua::Error::RuntimeError(text)) => Err(raise::text(args.lua(), text)),
        Err(error) => Err(error),
    }
}

struct Encoder<'e> {
    builder: StringBuilder<'e>,
    settings: Settings,
    depth: usize,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value) -> mlua::Result<()> {
        self.builder.check()?;
        match value {
            Value::Nil => self.builder.bytes.extend_from_slice(b"null"),
            Value::LightUserData(null) if *null == NULL => {
                self.builder.bytes.extend_from_slice(b"null")
            }
            Value::Boolean(true) => self.builder.bytes.extend_from_slice(b"true"),
            Value::Boolean(false) => self.builder.bytes.extend_from_slice(b"false"),
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Integer(number) => self.number(*number as f64)?,
            Value::Number(number) => self.number(*number)?,
            Value::Table(table) => self.table(table)?,
            other => return Err(refused(other, "type not supported")),
        }
        Ok(())
    }

    fn table(&mut self, table: &Table) -> mlua::Result<()> {
        self.depth += 1;
        if self.depth > self.settings.encode_depth_max.min(DEPTH_MAX) {
            let depth = self.depth;
            if depth <= self.settings.encode_depth_max {
                interrupt::note_limit();
            }
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(mlua::Error::runtime(text));
        }
        // Most objects show that they are objects by their first key, so they need only one pass.
        if table.raw_len() > 0 || !self.object(table, true)? {
            match self.array_len(table)? {
                Some(len) => self.array(table, len)?,
                None => _ = self.object(table, false)?,
            }
        }
        self.depth -= 1;
        Ok(())
    }

    /// Returns the last index, if there are only indices and the gaps between them are small.
    fn array_len(&mut self, table: &Table) -> mlua::Result<Option<usize>> {
        let mut len = 0_usize;
        let mut last = 0_usize;
        let mut is_array = true;
        table.for_each(|key: Value, _: bool| {
            len += 1;
            match key {
                Value::Integer(index @ 1..=INDEX_MAX) => last = last.max(index as usize),
                _ => is_array = false,
            }
            self.builder.check()
        })?;
        if !is_array || last == 0 {
            return Ok(None);
        }
        let Settings { sparse_ratio, sparse_safe, sparse_becomes_object, .. } = self.settings;
        let is_sparse = sparse_ratio > 0 && last > len.saturating_mul(sparse_ratio);
        match is_sparse && last > sparse_safe {
            false => Ok(Some(last)),
            true if sparse_becomes_object => Ok(None),
            true => Err(mlua::Error::runtime("Cannot serialise table: excessively sparse array")),
        }
    }

    fn array(&mut self, table: &Table, len: usize) -> mlua::Result<()> {
        self.builder.bytes.push(b'[');
        let mut written = 0;
        table.for_each_value(|element: Value| {
            written += 1;
            self.element(written, &element)
        })?;
        // The faster loop above ends at the first gap.
        for index in written + 1..=len {
            self.element(index, &table.raw_get(index)?)?;
        }
        self.builder.bytes.push(b']');
        Ok(())
    }

    fn element(&mut self, index: usize, value: &Value) -> mlua::Result<()> {
        if index > 1 {
            self.builder.bytes.push(b',');
        }
        self.value(value)
    }

    /// Writes a table as an object, and returns true. With `may_be_array`, it writes nothing and returns false if the first key is an integer.
    fn object(&mut self, table: &Table, may_be_array: bool) -> mlua::Result<bool> {
        self.builder.bytes.push(b'{');
        let start = self.builder.bytes.len();
        let is_shallow = self.depth <= WALKED_BY_LUA_DEPTH;
        let mut is_object = true;
        let mut field = |key: Value, value: Value| {
            is_object &= !(may_be_array && self.builder.bytes.len() == start && key.is_integer());
            if is_object { self.field(start, &key, &value) } else { self.builder.check() }
        };
        if is_shallow {
            table.for_each(field)?;
        } else {
            for pair in table.pairs::<Value, Value>() {
                let (key, value) = pair?;
                field(key, value)?;
            }
        }
        match is_object {
            true => self.builder.bytes.push(b'}'),
            false => self.builder.bytes.truncate(start - 1),
        }
        Ok(is_object)
    }

    fn field(&mut self, start: usize, key: &Value, value: &Value) -> mlua::Result<()> {
        if self.builder.bytes.len() > start {
            self.builder.bytes.push(b',');
        }
        match key {
            Value::String(key) => self.string(&key.as_bytes())?,
            Value::Integer(_) | Value::Number(_) => {
                self.builder.bytes.push(b'"');
                self.value(key)?;
                self.builder.bytes.push(b'"');
            }
            other => return Err(refused(other, "table key must be a number or string")),
        }
        self.builder.bytes.push(b':');
        self.value(value)
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.builder.bytes.push(b'"');
        for part in text.chunks(ESCAPED_BYTES_MAX) {
            escape(&mut self.builder.bytes, part);
            self.builder.check()?;
        }
        self.builder.bytes.push(b'"');
        Ok(())
    }

    fn number(&mut self, number: f64) -> mlua::Result<()> {
        if number.is_finite() {
            number::write(&mut self.builder.bytes, number, self.settings.precision);
            return Ok(());
        }
        let text: &[u8] = match self.settings.encode_invalid {
            InvalidNumberPolicy::Error => {
                let text = "Cannot serialise number: must not be NaN or Inf";
                return Err(mlua::Error::runtime(text));
            }
            InvalidNumberPolicy::Null => b"null",
            InvalidNumberPolicy::Name if number.is_nan() => b"nan",
            InvalidNumberPolicy::Name if number > 0.0 => b"inf",
            InvalidNumberPolicy::Name => b"-inf",
        };
        self.builder.bytes.extend_from_slice(text);
        Ok(())
    }
}

fn refused(value: &Value, reason: &str) -> mlua::Error {
    mlua::Error::runtime(format!("Cannot serialise {}: {reason}", type_name(value)))
}

/// Appends text with escapes. Bytes above 127 are taken as they are.
fn escape(out: &mut Vec<u8>, text: &[u8]) {
    let mut rest = text;
    while let Some(at) = find_special(rest) {
        let byte = rest[at];
        let escaped: &[u8] = match byte {
            b'"' => b"\\\"",
            b'\\' => b"\\\\",
            b'/' => b"\\/",
            0x08 => b"\\b",
            b'\t' => b"\\t",
            b'\n' => b"\\n",
            0x0C => b"\\f",
            b'\r' => b"\\r",
            _ => b"\\u00",
        };
        out.extend_from_slice(&rest[..at]);
        out.extend_from_slice(escaped);
        if escaped == b"\\u00" {
            const DIGITS: &[u8; 16] = b"0123456789abcdef";
            let digit = |digit: u8| DIGITS[usize::from(digit)];
            out.extend([digit(byte >> 4), digit(byte & 15)]);
        }
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
}

/// Returns the position of the first byte that needs an escape.
fn find_special(text: &[u8]) -> Option<usize> {
    let is_special = |&byte: &u8| matches!(byte, 0..=0x1F | b'"' | b'/' | b'\\' | 0x7F);
    // A test of a whole block without branches compiles to vector instructions.
    let is_plain =
        |block: &&[u8; 16]| !block.iter().fold(false, |any, byte| any | is_special(byte));
    let plain = text.as_chunks().0.iter().take_while(is_plain).count() * 16;
    Some(plain + text[plain..].iter().position(is_special)?)
}
