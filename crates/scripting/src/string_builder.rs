//! Strings that functions in Rust make for a script.

use mlua::{Lua, LuaString};

use crate::engine::EngineState;
use crate::interrupt;

/// A string is counted against the memory limit again when it has grown by this many bytes.
const RESERVATION_BYTES_MIN: usize = 4096;

/// A string that is being made, part by part. A table may name one long string, or one large table, thousands of times.
pub(crate) struct StringBuilder<'b> {
    pub(crate) bytes: Vec<u8>,
    lua: &'b Lua,
    state: &'b EngineState,
    /// The part of `bytes` that counts against the memory limit.
    reserved_bytes: usize,
}

impl<'b> StringBuilder<'b> {
    pub(crate) fn new(lua: &'b Lua, state: &'b EngineState) -> Self {
        Self { bytes: Vec::new(), lua, state, reserved_bytes: 0 }
    }

    /// Checks whether one more part may follow.
    ///
    /// # Errors
    /// When Lua could not hold the string, or the script must stop.
    pub(crate) fn check(&mut self) -> mlua::Result<()> {
        let grown = self.bytes.len() - self.reserved_bytes;
        if grown >= RESERVATION_BYTES_MIN {
            self.state.memory.reserve(self.lua, grown)?;
            self.reserved_bytes += grown;
        }
        interrupt::charge(self.lua, 0)
    }

    /// Makes the string in Lua.
    pub(crate) fn finish(mut self) -> mlua::Result<LuaString> {
        self.check()?;
        interrupt::expect_value(self.lua, self.bytes.len())?;
        let create = || self.lua.create_string(&self.bytes);
        self.state.memory.allocating(self.lua, self.bytes.len(), create)
    }
}

impl Drop for StringBuilder<'_> {
    fn drop(&mut self) {
        self.state.memory.release(self.reserved_bytes);
    }
}
