//! Keys and values that a decoder stores in a table.

use mlua::{IntoLua, Lua, Table, Value};

/// A decoded key or value.
///
/// A string in a [`Value`] needs a handle of mlua, which costs about as much as the string. mlua stores a `&str` without a handle,
/// but it has no such path for other bytes.
pub(crate) enum Element<'e> {
    Text(&'e str),
    Value(Value),
}

impl<'e> Element<'e> {
    /// Makes the element for a string.
    #[inline]
    pub(crate) fn string(lua: &Lua, bytes: &'e [u8]) -> mlua::Result<Self> {
        match str::from_utf8(bytes) {
            Ok(text) => Ok(Self::Text(text)),
            Err(_) => Ok(Self::Value(Value::String(lua.create_string(bytes)?))),
        }
    }

    pub(crate) fn into_value(self, lua: &Lua) -> mlua::Result<Value> {
        match self {
            Self::Text(text) => text.into_lua(lua),
            Self::Value(value) => Ok(value),
        }
    }

    /// Stores the element in `table` at `index`.
    #[inline(never)] // Keeps the stack frames of recursive callers small.
    pub(crate) fn store_at(&self, table: &Table, index: usize) -> mlua::Result<()> {
        match self {
            Self::Text(text) => table.raw_seti(index, *text),
            Self::Value(value) => table.raw_seti(index, value),
        }
    }

    /// Stores the element in `table` under `key`.
    #[inline(never)] // Keeps the stack frames of recursive callers small.
    pub(crate) fn store_under(&self, table: &Table, key: &Element<'_>) -> mlua::Result<()> {
        match (key, self) {
            (Element::Text(key), Self::Text(text)) => table.raw_set(*key, *text),
            (Element::Text(key), Self::Value(value)) => table.raw_set(*key, value),
            (Element::Value(key), Self::Text(text)) => table.raw_set(key, *text),
            (Element::Value(key), Self::Value(value)) => table.raw_set(key, value),
        }
    }
}
