//! Writes the value that a script returned as a reply, as Redis does.

use crate::host::with_host;
use annulet_resp::{Reply, Version};
use mlua::{Lua, LuaString, Table, Value};

use crate::arguments::{to_long, until_nul};
use crate::error_reply::{write_error, write_line};
use crate::interrupt;

/// Deepest nesting of a reply. Deeper tables, and those that hold themselves, end in an error there.
const DEPTH_MAX: usize = 1000;

/// Names of the fields that make a table something else than an array, made once.
pub(crate) struct ReplyFieldNames {
    err: LuaString,
    ok: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim_string: LuaString,
    map: LuaString,
    set: LuaString,
    format: LuaString,
    string: LuaString,
}

impl ReplyFieldNames {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Self> {
        Ok(Self {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
            format: lua.create_string("format")?,
            string: lua.create_string("string")?,
        })
    }
}

/// Writes values of one script.
pub(crate) struct ReplyWriter<'w, 'r> {
    pub(crate) lua: &'w Lua,
    pub(crate) field_names: &'w ReplyFieldNames,
    pub(crate) reply: &'w mut Reply<'r>,
    /// The version that the script has chosen with `redis.setresp`: below RESP3, truth values are numbers and null.
    pub(crate) script_version: Version,
    /// The reply may not grow beyond this position.
    pub(crate) position_max: usize,
    pub(crate) depth: usize,
}

impl ReplyWriter<'_, '_> {
    /// Writes one value with all that it holds.
    ///
    /// # Errors
    /// When the reply gets too long, maps are nested too deeply, or the script must stop; the caller drops what was written.
    pub(crate) fn value(&mut self, value: &Value) -> mlua::Result<()> {
        if self.reply.position() > self.position_max {
            return Err(mlua::Error::runtime("the reply of the script is too long"));
        }
        interrupt::charge(self.lua, 0)?;
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Integer(number) => self.reply.integer(*number),
            Value::Number(number) => self.reply.integer(to_long(*number)),
            Value::Boolean(value) => match (self.script_version, value) {
                (Version::Resp3, value) => self.reply.boolean(*value),
                (Version::Resp2, true) => self.reply.integer(1),
                (Version::Resp2, false) => self.reply.null(),
            },
            Value::Table(_) if self.depth >= DEPTH_MAX => {
                self.error(b"ERR reached lua stack limit");
            }
            Value::Table(table) => {
                self.depth += 1;
                self.table(table)?;
                self.depth -= 1;
            }
            _ => self.reply.null(),
        }
        Ok(())
    }

    fn error(&mut self, line: &[u8]) {
        with_host(|host| host.error_returned(line));
        write_error(self.reply, line);
    }

    fn table(&mut self, table: &Table) -> mlua::Result<()> {
        let field_names = self.field_names;
        let field = |name: &LuaString| table.raw_get::<Value>(name).unwrap_or(Value::Nil);
        if let Value::String(line) = field(&field_names.err) {
            self.error(&line.as_bytes());
        } else if let Value::String(text) = field(&field_names.ok) {
            write_line(self.reply, b'+', &text.as_bytes());
        } else if let Some(number) = number(&field(&field_names.double)) {
            self.reply.double(number);
        } else if let Value::String(digits) = field(&field_names.big_number) {
            self.big_number(&digits.as_bytes());
        } else if let Some((format, text)) = self.verbatim(&field(&field_names.verbatim_string)) {
            self.write_verbatim(&format.as_bytes(), &text.as_bytes());
        } else if let Value::Table(fields) = field(&field_names.map) {
            self.reply.map(count(self.lua, &fields)?);
            fields.for_each(|name: Value, value: Value| {
                self.value(&name)?;
                self.value(&value)
            })?;
        } else if let Value::Table(members) = field(&field_names.set) {
            self.reply.set(count(self.lua, &members)?);
            members.for_each(|member: Value, _: bool| self.value(&member))?;
        } else {
            // The elements from 1 up to the first nil.
            let mut len = 0;
            table.for_each_value(|_: bool| {
                len += 1;
                interrupt::charge(self.lua, 0)
            })?;
            self.reply.array(len);
            table.for_each_value(|element: Value| self.value(&element))?;
        }
        Ok(())
    }

    fn big_number(&mut self, digits: &[u8]) {
        match self.reply.version() {
            Version::Resp3 => write_line(self.reply, b'(', digits),
            Version::Resp2 => {
                let is_end = |byte: u8| matches!(byte, b'\r' | b'\n');
                let digits: Vec<_> =
                    digits.iter().map(|&byte| if is_end(byte) { b' ' } else { byte }).collect();
                self.reply.bulk(&digits);
            }
        }
    }

    fn verbatim(&self, value: &Value) -> Option<(LuaString, LuaString)> {
        let parts = value.as_table()?;
        let part = |name: &LuaString| match parts.raw_get(name) {
            Ok(Value::String(text)) => Some(text),
            _ => None,
        };
        Some((part(&self.field_names.format)?, part(&self.field_names.string)?))
    }

    fn write_verbatim(&mut self, format: &[u8], text: &[u8]) {
        if self.reply.version() == Version::Resp2 {
            return self.reply.bulk(text);
        }
        // Three bytes, with spaces for those that are missing.
        let mut head = *b"   :";
        for (target, byte) in head[..3].iter_mut().zip(until_nul(format)) {
            *target = *byte;
        }
        self.reply.raw(format!("={}\r\n", head.len() + text.len()).as_bytes());
        self.reply.raw(&head);
        self.reply.raw(text);
        self.reply.raw(b"\r\n");
    }
}

/// Returns the number of fields of a table.
fn count(lua: &Lua, table: &Table) -> mlua::Result<usize> {
    let mut len = 0;
    table.for_each(|_: bool, _: bool| {
        len += 1;
        interrupt::charge(lua, 0)
    })?;
    Ok(len)
}

fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => Some(*number),
        Value::Integer(number) => Some(*number as f64),
        _ => None,
    }
}
