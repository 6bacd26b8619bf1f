//! Makes a Lua value of a command's reply, as Redis does for `redis.call`.

use annulet_resp::parse_integer;
use mlua::{Lua, Table, Value};

use crate::element::Element;
use crate::interrupt;

/// Deepest nesting of a reply. Replies of commands have a few levels.
const DEPTH_MAX: usize = 128;

/// The reply of a command, as Lua sees it.
pub(crate) enum CommandReply {
    Value(Value),
    /// The line of an error reply, without `-`.
    Error(Vec<u8>),
}

/// Reads a reply that is an integer, which needs no memory in Lua. Returns `None` for any other reply.
pub(crate) fn parse_integer_reply(reply: &[u8]) -> Option<Value> {
    let digits = reply.strip_prefix(b":")?.strip_suffix(b"\r\n")?;
    Some(Value::Number(parse_integer(digits)? as f64))
}

/// Reads a whole reply.
///
/// # Errors
/// When Lua has no memory left, the script must stop, or `reply` is not one reply.
pub(crate) fn parse_reply(lua: &Lua, reply: &[u8]) -> mlua::Result<CommandReply> {
    if let Some(line) = reply.strip_prefix(b"-") {
        return Ok(CommandReply::Error(line.trim_ascii_end().to_vec()));
    }
    ReplyParser { lua, rest: reply, depth: 0 }.value().map(CommandReply::Value)
}

struct ReplyParser<'r> {
    lua: &'r Lua,
    rest: &'r [u8],
    depth: usize,
}

impl<'r> ReplyParser<'r> {
    fn value(&mut self) -> mlua::Result<Value> {
        self.element()?.into_value(self.lua)
    }

    fn element(&mut self) -> mlua::Result<Element<'r>> {
        interrupt::charge(self.lua, 0)?;
        let line = self.line()?;
        let (&marker, line) = line.split_first().ok_or_else(malformed)?;
        let value = match marker {
            b'+' => tagged(self.lua, "ok", self.string(line)?),
            b'-' => tagged(self.lua, "err", self.string(line)?),
            b':' => Ok(Value::Number(integer(line)? as f64)),
            b'$' => match self.bulk(line)? {
                Some(bytes) => return Element::string(self.lua, bytes),
                None => Ok(Value::Boolean(false)),
            },
            b'_' => Ok(Value::Nil),
            b'#' => Ok(Value::Boolean(line == b"t")),
            b',' => tagged(self.lua, "double", Value::Number(double(line)?)),
            b'(' => tagged(self.lua, "big_number", self.string(line)?),
            b'=' => self.verbatim(line),
            b'*' | b'>' | b'~' | b'%' if self.depth >= DEPTH_MAX => Err(malformed()),
            b'*' | b'>' | b'~' | b'%' => {
                self.depth += 1;
                let value = self.aggregate(marker, line);
                self.depth -= 1;
                value
            }
            _ => Err(malformed()),
        };
        value.map(Element::Value)
    }

    fn aggregate(&mut self, marker: u8, line: &[u8]) -> mlua::Result<Value> {
        let Ok(len) = usize::try_from(integer(line)?) else {
            return Ok(Value::Boolean(false));
        };
        match marker {
            b'~' => {
                let members = self.lua.create_table()?;
                for _ in 0..len {
                    members.raw_set(self.value()?, true)?;
                }
                tagged(self.lua, "set", Value::Table(members))
            }
            b'%' => {
                let fields = self.lua.create_table()?;
                for _ in 0..len {
                    let name = self.value()?;
                    fields.raw_set(name, self.value()?)?;
                }
                tagged(self.lua, "map", Value::Table(fields))
            }
            _ => self.array(len).map(Value::Table),
        }
    }

    fn array(&mut self, len: usize) -> mlua::Result<Table> {
        // An element takes four bytes at least.
        let array = self.lua.create_table_with_capacity(len.min(self.rest.len() / 4), 0)?;
        for index in 1..=len {
            self.element()?.store_at(&array, index)?;
        }
        Ok(array)
    }

    fn verbatim(&mut self, line: &[u8]) -> mlua::Result<Value> {
        let bytes = self.bulk(line)?.ok_or_else(malformed)?;
        let (format, text) = bytes.split_at_checked(4).ok_or_else(malformed)?;
        let parts = self.lua.create_table_with_capacity(0, 2)?;
        parts.raw_set("string", self.string(text)?)?;
        parts.raw_set("format", self.string(&format[..3])?)?;
        tagged(self.lua, "verbatim_string", Value::Table(parts))
    }

    fn string(&self, bytes: &[u8]) -> mlua::Result<Value> {
        self.lua.create_string(bytes).map(Value::String)
    }

    /// Reads the bytes whose length is in `line`; `None` for a negative one.
    fn bulk(&mut self, line: &[u8]) -> mlua::Result<Option<&'r [u8]>> {
        let Ok(len) = usize::try_from(integer(line)?) else { return Ok(None) };
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or_else(malformed)?;
        self.rest = rest.strip_prefix(b"\r\n").ok_or_else(malformed)?;
        Ok(Some(bytes))
    }

    /// Reads the bytes up to the next line end.
    fn line(&mut self) -> mlua::Result<&'r [u8]> {
        let end = self.rest.iter().position(|&byte| byte == b'\r').ok_or_else(malformed)?;
        let (line, rest) = self.rest.split_at(end);
        self.rest = rest.strip_prefix(b"\r\n").ok_or_else(malformed)?;
        Ok(line)
    }
}

fn integer(line: &[u8]) -> mlua::Result<i64> {
    parse_integer(line).ok_or_else(malformed)
}

fn double(line: &[u8]) -> mlua::Result<f64> {
    let text = str::from_utf8(line).ok().and_then(|text| text.parse().ok());
    text.ok_or_else(malformed)
}

fn malformed() -> mlua::Error {
    mlua::Error::runtime("the command's reply cannot be read")
}

/// Returns a table with the one field `tag`, which is how Lua sees a reply such as a status or an error.
pub(crate) fn tagged(lua: &Lua, tag: &str, value: Value) -> mlua::Result<Value> {
    let table = lua.create_table_with_capacity(0, 1)?;
    table.raw_set(tag, value)?;
    Ok(Value::Table(table))
}

/// Returns the table that stands for an error reply with this line.
pub(crate) fn error_table(lua: &Lua, line: &[u8]) -> mlua::Result<Value> {
    tagged(lua, "err", Value::String(lua.create_string(line)?))
}
