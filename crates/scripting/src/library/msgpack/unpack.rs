//! `cmsgpack.unpack` and its relatives, which read some of the values and say where the next one begins.

use mlua::{Lua, MultiValue, Value};

use crate::arguments::Arguments;
use crate::element::Element;
use crate::{interrupt, raise};

/// Deepest nesting.
const DEPTH_MAX: usize = 1000;
const TOO_MANY: &str = "too many return values at once; use unpack_one or unpack_limit instead.";

/// `unpack(data)`: all values.
pub(super) fn unpack(args: &Arguments<'_>) -> mlua::Result<MultiValue> {
    values(args, 0, 0)
}

/// `unpack_one(data, offset)`: the next offset, and one value.
pub(super) fn unpack_one(args: &Arguments<'_>) -> mlua::Result<MultiValue> {
    values(args, optional(args, 1)?, 1)
}

/// `unpack_limit(data, limit, offset)`: the next offset, and as many values as `limit` says.
pub(super) fn unpack_limit(args: &Arguments<'_>) -> mlua::Result<MultiValue> {
    let limit = args.long(1)?;
    values(args, optional(args, 2)?, limit)
}

fn optional(args: &Arguments<'_>, index: usize) -> mlua::Result<i64> {
    if args.get(index).is_nil() { Ok(0) } else { args.long(index) }
}

/// Reads `limit` values, or all without a limit and an offset. The next offset comes first if there is a limit or an offset; it is -1 at the end.
fn values(args: &Arguments<'_>, offset: i64, limit: i64) -> mlua::Result<MultiValue> {
    let lua = args.lua();
    let data = args.string(0)?;
    let data = data.as_bytes();
    let len = data.len();
    let (Ok(start), Ok(count)) = (usize::try_from(offset), usize::try_from(limit)) else {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {len}.");
        return Err(raise::text(lua, text));
    };
    let Some(rest) = data.get(start..) else {
        let text = format!("Start offset {offset} greater than input length {len}.");
        return Err(raise::text(lua, text));
    };
    let mut reader = Decoder { lua, rest, depth: 0 };
    let mut values = MultiValue::new();
    let reads_all = count == 0 && start == 0;
    while !reader.rest.is_empty() && (reads_all || values.len() < count) {
        args.check_stack(values.len(), TOO_MANY)?;
        let element = reader.element().map_err(|problem| problem.raise(lua))?;
        values.push_back(element.into_value(lua)?);
    }
    if !reads_all {
        let next = if reader.rest.is_empty() { -1 } else { (len - reader.rest.len()) as i64 };
        values.push_front(Value::Integer(next));
    }
    Ok(values)
}

enum DecodeError {
    Missing,
    BadFormat,
    TooDeep,
    /// A key that Lua does not take.
    Key(&'static str),
    Lua(mlua::Error),
}

impl DecodeError {
    fn raise(self, lua: &Lua) -> mlua::Error {
        let text = match self {
            Self::Missing => "Missing bytes in input.",
            Self::BadFormat => "Bad data format in input.",
            Self::TooDeep => {
                interrupt::note_limit();
                "stack overflow (in function mp_decode_to_lua_array)"
            }
            Self::Key(text) => return raise::plain(text),
            Self::Lua(error) => return error,
        };
        raise::text(lua, text)
    }
}

impl From<mlua::Error> for DecodeError {
    fn from(error: mlua::Error) -> Self {
        Self::Lua(error)
    }
}

struct Decoder<'r> {
    lua: &'r Lua,
    rest: &'r [u8],
    depth: usize,
}

impl<'r> Decoder<'r> {
    fn element(&mut self) -> Result<Element<'r>, DecodeError> {
        interrupt::charge(self.lua, 0)?;
        let [marker] = self.array()?;
        let value = match marker {
            0x00..=0x7F => Value::Integer(i64::from(marker)),
            0xE0..=0xFF => Value::Integer(i64::from(marker.cast_signed())),
            0x80..=0x8F => self.map(usize::from(marker & 0x0F))?,
            0x90..=0x9F => self.list(usize::from(marker & 0x0F))?,
            0xA0..=0xBF => return self.string(usize::from(marker & 0x1F)),
            0xC0 => Value::Nil,
            0xC2 => Value::Boolean(false),
            0xC3 => Value::Boolean(true),
            0xCA => Value::Number(f64::from(f32::from_be_bytes(self.array()?))),
            0xCB => Value::Number(f64::from_be_bytes(self.array()?)),
            0xCC => Value::Integer(i64::from(u8::from_be_bytes(self.array()?))),
            0xCD => Value::Integer(i64::from(u16::from_be_bytes(self.array()?))),
            0xCE => Value::Integer(i64::from(u32::from_be_bytes(self.array()?))),
            0xD0 => Value::Integer(i64::from(i8::from_be_bytes(self.array()?))),
            0xD1 => Value::Integer(i64::from(i16::from_be_bytes(self.array()?))),
            0xD2 => Value::Integer(i64::from(i32::from_be_bytes(self.array()?))),
            // lua-cmsgpack reads both as signed.
            0xCF | 0xD3 => Value::Integer(i64::from_be_bytes(self.array()?)),
            0xD9 => return self.len::<1>().and_then(|len| self.string(len)),
            0xDA => return self.len::<2>().and_then(|len| self.string(len)),
            0xDB => return self.len::<4>().and_then(|len| self.string(len)),
            0xDC => self.len::<2>().and_then(|len| self.list(len))?,
            0xDD => self.len::<4>().and_then(|len| self.list(len))?,
            0xDE => self.len::<2>().and_then(|len| self.map(len))?,
            0xDF => self.len::<4>().and_then(|len| self.map(len))?,
            _ => return Err(DecodeError::BadFormat),
        };
        Ok(Element::Value(value))
    }

    fn list(&mut self, len: usize) -> Result<Value, DecodeError> {
        self.enter()?;
        // Not sized in advance: the length of a list with nils depends on how its table has grown.
        let list = self.lua.create_table()?;
        for index in 1..=len {
            self.element()?.store_at(&list, index)?;
        }
        self.depth -= 1;
        Ok(Value::Table(list))
    }

    fn map(&mut self, len: usize) -> Result<Value, DecodeError> {
        self.enter()?;
        let map = self.lua.create_table()?;
        for _ in 0..len {
            let key = self.element()?;
            let value = self.element()?;
            match key {
                Element::Value(Value::Nil) => return Err(DecodeError::Key("table index is nil")),
                Element::Value(Value::Number(number)) if number.is_nan() => {
                    return Err(DecodeError::Key("table index is NaN"));
                }
                _ => value.store_under(&map, &key)?,
            }
        }
        self.depth -= 1;
        Ok(Value::Table(map))
    }

    fn enter(&mut self) -> Result<(), DecodeError> {
        self.depth += 1;
        if self.depth > DEPTH_MAX { Err(DecodeError::TooDeep) } else { Ok(()) }
    }

    fn string(&mut self, len: usize) -> Result<Element<'r>, DecodeError> {
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(DecodeError::Missing)?;
        self.rest = rest;
        Ok(Element::string(self.lua, bytes)?)
    }

    /// Reads a length of `N` bytes.
    fn len<const N: usize>(&mut self) -> Result<usize, DecodeError> {
        let bytes: [u8; N] = self.array()?;
        Ok(bytes.iter().fold(0, |len, &byte| len << 8 | usize::from(byte)))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Missing)?;
        self.rest = rest;
        Ok(*bytes)
    }
}
