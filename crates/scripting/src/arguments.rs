//! The arguments of a library function, checked as Lua's own functions check theirs.

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use crate::{interrupt, raise};

/// Most arguments and results of one call together: the size of the stack that Lua gives a function.
const STACK_VALUES_MAX: usize = 8000;

/// The arguments of a call from a script.
pub(crate) struct Arguments<'l> {
    lua: &'l Lua,
    values: MultiValue,
}

impl<'l> Arguments<'l> {
    pub(crate) fn new(lua: &'l Lua, values: MultiValue) -> Self {
        Self { lua, values }
    }

    pub(crate) fn lua(&self) -> &'l Lua {
        self.lua
    }

    pub(crate) fn all(&self) -> &MultiValue {
        &self.values
    }

    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the argument at `index`, from 0; nil where there is none.
    pub(crate) fn get(&self, index: usize) -> &Value {
        self.values.get(index).unwrap_or(&Value::Nil)
    }

    /// Returns the string at `index`. A number is converted.
    pub(crate) fn string(&self, index: usize) -> mlua::Result<LuaString> {
        match self.get(index) {
            Value::String(text) => Ok(text.clone()),
            number @ (Value::Number(_) | Value::Integer(_)) => {
                let text = self.lua.coerce_string(number.clone())?;
                text.ok_or_else(|| self.wrong_type(index, "string"))
            }
            _ => Err(self.wrong_type(index, "string")),
        }
    }

    /// Returns the number at `index`. A string is converted.
    pub(crate) fn number(&self, index: usize) -> mlua::Result<f64> {
        match self.get(index) {
            Value::Number(number) => Ok(*number),
            Value::Integer(number) => Ok(*number as f64),
            text @ Value::String(digits) => {
                interrupt::charge(self.lua, digits.as_bytes().len())?;
                let number = self.lua.coerce_number(text.clone())?;
                number.ok_or_else(|| self.wrong_type(index, "number"))
            }
            _ => Err(self.wrong_type(index, "number")),
        }
    }

    /// Returns the number at `index` as a `long` of C: see [`to_long`].
    pub(crate) fn long(&self, index: usize) -> mlua::Result<i64> {
        self.number(index).map(to_long)
    }

    /// Returns the number at `index` as an `int` of C: the low 32 bits of the `long`.
    pub(crate) fn int(&self, index: usize) -> mlua::Result<i32> {
        Ok(self.long(index)? as i32)
    }

    /// Returns the table at `index`.
    pub(crate) fn table(&self, index: usize) -> mlua::Result<&Table> {
        self.get(index).as_table().ok_or_else(|| self.wrong_type(index, "table"))
    }

    /// Returns the argument at `index`, which may be nil but not missing.
    pub(crate) fn any(&self, index: usize) -> mlua::Result<&Value> {
        self.values.get(index).ok_or_else(|| self.bad(index, "value expected"))
    }

    /// Checks that Lua's stack has room for one more than `results`; `reason` is part of the error.
    pub(crate) fn check_stack(&self, results: usize, reason: &str) -> mlua::Result<()> {
        match self.len() + results < STACK_VALUES_MAX {
            true => Ok(()),
            false => Err(raise::text(self.lua, format!("stack overflow ({reason})"))),
        }
    }

    /// Returns the error for an argument of another type than `expected`.
    pub(crate) fn wrong_type(&self, index: usize, expected: &str) -> mlua::Error {
        let found = self.values.get(index).map_or("no value", type_name);
        self.bad(index, &format!("{expected} expected, got {found}"))
    }

    /// Returns the error for an argument that is invalid for this `reason`.
    pub(crate) fn bad(&self, index: usize, reason: &str) -> mlua::Error {
        let called = self.lua.inspect_stack(0, |frame| {
            let names = frame.names();
            (names.name.map(|name| name.into_owned()), names.name_what == Some("method"))
        });
        let (name, is_method) = called.unwrap_or_default();
        let name = name.unwrap_or_else(|| "?".to_owned());
        // The value before the colon of a method does not count.
        let text = match (index + 1).checked_sub(usize::from(is_method)) {
            Some(0) => format!("calling '{name}' on bad self ({reason})"),
            number => {
                format!("bad argument #{} to '{name}' ({reason})", number.unwrap_or_default())
            }
        };
        raise::text(self.lua, text)
    }
}

/// Returns the name that Lua has for the type of `value`.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Nil => "nil",
        Value::Boolean(_) => "boolean",
        Value::Number(_) | Value::Integer(_) => "number",
        Value::String(_) => "string",
        Value::Table(_) => "table",
        Value::Function(_) => "function",
        Value::Thread(_) => "thread",
        _ => "userdata",
    }
}

/// Cuts off the fraction. What does not fit, and what is no number, becomes the smallest integer, as in C on x86.
pub(crate) fn to_long(number: f64) -> i64 {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if (-LIMIT..LIMIT).contains(&number) { number as i64 } else { i64::MIN }
}

/// Returns `text` up to its first NUL byte, where functions that Redis has in C stop reading.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}
